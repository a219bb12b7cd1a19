//! The nemesis, which draws random faults according to a seed's fault plan.
//!
//! Invariants:
//!
//! - Only faults that the plan enables are drawn.
//! - Every lasting fault ends.
//! - Corruption at rest affects fewer than a majority of disks, so the cluster must always survive it.

use crate::disk::{CrashKind, DiskFaults};
use crate::network::{NetworkFaults, SimNetwork};
use crate::rng::{Ppm, Rng};

const MILLI: u64 = 1_000_000;
const SECOND: u64 = 1_000 * MILLI;

/// The fault plan of one seed. Each kind of fault can be disabled, so that it does not mask the others.
#[derive(Clone, Copy, Debug)]
pub struct FaultPlan {
    /// The number of nodes. All are members from the start, unless the membership changes during the run.
    pub members: usize,
    /// The number of initial members.
    pub initial_members: usize,
    pub clients: usize,
    /// The duration of the fault injection phase.
    pub fault_phase_nanos: u64,
    /// The mean time between two faults.
    pub fault_interval_nanos: u64,
    pub crashes: bool,
    pub power_loss: bool,
    /// All members lose power at the same time.
    pub blackouts: bool,
    pub partitions: bool,
    pub lossy: bool,
    pub corrupt_frames: bool,
    pub pauses: bool,
    pub slow_disks: bool,
    pub disk_errors: bool,
    pub full_disks: bool,
    pub corruption: bool,
    pub clock_jumps: bool,
    pub transfers: bool,
    /// Two members compete for the vote of a third, which can reach both and crashes right after each vote.
    pub vote_races: bool,
    /// The leader is partitioned from the other members, but its clients can still reach it.
    pub isolated_leaders: bool,
    /// Snapshot transfers are interrupted and their data is corrupted.
    pub snapshot_faults: bool,
    /// Raft's pre-vote phase is enabled.
    pub pre_vote: bool,
    /// The file system supports O_DIRECT.
    pub direct: bool,
    /// Members lose their entire disk. Used only in worlds with changing membership.
    pub wipes: bool,
}

impl FaultPlan {
    pub fn generate(rng: &mut Rng) -> Self {
        let members = *rng.pick(&[1, 3, 3, 3, 3, 3, 5]);
        Self {
            members,
            initial_members: members,
            clients: rng.between(2, 7) as usize,
            fault_phase_nanos: rng.between(4, 20) * SECOND,
            fault_interval_nanos: *rng.pick(&[150 * MILLI, 500 * MILLI, 2 * SECOND]),
            crashes: !rng.one_in(5),
            power_loss: !rng.one_in(3),
            blackouts: rng.one_in(3),
            partitions: rng.one_in(2),
            lossy: rng.one_in(2),
            corrupt_frames: rng.one_in(4),
            pauses: rng.one_in(3),
            slow_disks: rng.one_in(3),
            disk_errors: rng.one_in(6),
            full_disks: rng.one_in(8),
            corruption: rng.one_in(6),
            clock_jumps: rng.one_in(3),
            transfers: rng.one_in(3),
            vote_races: rng.one_in(6),
            isolated_leaders: rng.one_in(5),
            snapshot_faults: rng.one_in(3),
            pre_vote: !rng.one_in(4),
            direct: rng.one_in(2),
            wipes: false,
        }
    }

    /// Returns a plan without random faults, for a scripted scenario.
    pub fn quiet(rng: &mut Rng, initial_members: usize, members: usize, clients: usize) -> Self {
        Self {
            members,
            initial_members,
            clients,
            fault_phase_nanos: 0,
            fault_interval_nanos: 0,
            crashes: false,
            power_loss: false,
            blackouts: false,
            partitions: false,
            lossy: false,
            corrupt_frames: false,
            pauses: false,
            slow_disks: false,
            disk_errors: false,
            full_disks: false,
            corruption: false,
            clock_jumps: false,
            transfers: false,
            vote_races: false,
            isolated_leaders: false,
            snapshot_faults: false,
            pre_vote: true,
            direct: rng.one_in(2),
            wipes: false,
        }
    }

    /// Returns whether some initial members start on an older version. This is derived from other fields, so
    /// that it consumes no random numbers and existing seeds are unaffected.
    #[must_use]
    pub fn is_rolling_upgrade(&self) -> bool {
        self.initial_members > 1 && self.clients % 4 == 3
    }

    /// Generates a plan for a world with changing membership. It has more nodes than initial members, and a
    /// longer fault phase to leave time for changes. Disks may also be wiped ([`Self::wipes`]).
    pub fn generate_for_members(rng: &mut Rng) -> Self {
        let plan = Self::generate(rng);
        let initial_members = *rng.pick(&[1, 2, 3, 3, 3, 4, 5]);
        Self {
            initial_members,
            members: initial_members + rng.between(2, 3) as usize,
            clients: plan.clients.min(4),
            fault_phase_nanos: rng.between(8, 25) * SECOND,
            fault_interval_nanos: *rng.pick(&[500 * MILLI, 1_500 * MILLI, 4 * SECOND]),
            blackouts: rng.one_in(2),
            vote_races: false,
            wipes: rng.one_in(2),
            corruption: plan.corruption || rng.one_in(4),
            ..plan
        }
    }

    /// Generates a plan for a world in which members join by request.
    pub fn generate_for_joins(rng: &mut Rng) -> Self {
        let plan = Self::generate_for_members(rng);
        let initial_members = *rng.pick(&[1, 1, 2, 3, 3]);
        Self { initial_members, members: initial_members + rng.between(2, 4) as usize, ..plan }
    }

    /// Generates a plan for the full-disk world, in which disks have no other faults.
    pub fn generate_for_full_disks(rng: &mut Rng) -> Self {
        let plan = Self::generate(rng);
        Self {
            fault_phase_nanos: rng.between(8, 20) * SECOND,
            fault_interval_nanos: *rng.pick(&[500 * MILLI, 1_500 * MILLI, 4 * SECOND]),
            disk_errors: false,
            full_disks: false,
            corruption: false,
            vote_races: false,
            ..plan
        }
    }

    /// Generates the network fault rates for the fault phase.
    pub fn network_faults(&self, rng: &mut Rng) -> NetworkFaults {
        if !self.lossy {
            return NetworkFaults::default();
        }
        NetworkFaults {
            loss: Ppm(rng.below(50_000) as u32),
            duplicate: Ppm(rng.below(50_000) as u32),
            corrupt: Ppm(if self.corrupt_frames { rng.below(5_000) as u32 } else { 0 }),
            late: Ppm(rng.below(100_000) as u32),
            late_nanos_max: rng.between(1, 500) * MILLI,
        }
    }

    fn crash_kind(&self, rng: &mut Rng) -> CrashKind {
        if self.power_loss && !rng.one_in(3) { CrashKind::Power } else { CrashKind::Process }
    }

    /// Draws the next fault, or returns `None` if the plan enables none.
    pub fn next_fault(&self, rng: &mut Rng) -> Option<Fault> {
        let mut kinds = Vec::new();
        let mut allow = |allowed: bool, weight: usize, kind: FaultKind| {
            if allowed {
                kinds.extend(std::iter::repeat_n(kind, weight));
            }
        };
        allow(self.crashes, 4, FaultKind::Crash);
        allow(self.crashes, 2, FaultKind::CrashWhileWriting);
        allow(self.crashes, 2, FaultKind::CrashAfterVote);
        allow(self.blackouts, 1, FaultKind::Blackout);
        allow(self.partitions, 3, FaultKind::Partition);
        allow(self.pauses, 2, FaultKind::Pause);
        allow(self.slow_disks, 2, FaultKind::SlowDisk);
        allow(self.disk_errors, 1, FaultKind::DiskErrors);
        allow(self.full_disks, 1, FaultKind::FullDisk);
        // With changing membership there is not always a disk that may be corrupted, so try more often.
        allow(
            self.corruption,
            if self.initial_members < self.members { 3 } else { 1 },
            FaultKind::Corruption,
        );
        allow(self.clock_jumps, 2, FaultKind::Clock);
        allow(self.transfers, 2, FaultKind::Transfer);
        allow(self.vote_races && self.members > 2, 4, FaultKind::VoteRace);
        allow(self.isolated_leaders && self.members > 2, 4, FaultKind::IsolatedLeader);
        allow(self.snapshot_faults && self.members > 1, 2, FaultKind::InterruptSnapshot);
        allow(self.snapshot_faults && self.members > 1, 2, FaultKind::CorruptSnapshot);
        if kinds.is_empty() {
            return None;
        }
        let member = rng.below(self.members as u64) as usize;
        let down_nanos =
            if rng.one_in(4) { rng.between(3, 8) * SECOND } else { rng.between(1, 1500) * MILLI };
        Some(match *rng.pick(&kinds) {
            FaultKind::Crash => Fault::Crash { member, kind: self.crash_kind(rng), down_nanos },
            FaultKind::CrashWhileWriting => {
                Fault::CrashWhileWriting { member, kind: self.crash_kind(rng), down_nanos }
            }
            FaultKind::CrashAfterVote => Fault::CrashAfterVote {
                member,
                kind: self.crash_kind(rng),
                down_nanos: rng.between(1, 100) * MILLI,
            },
            FaultKind::Blackout => Fault::Blackout { down_nanos },
            FaultKind::Partition => Fault::Partition {
                shape: PartitionShape::generate(rng, self.members),
                nanos: rng.between(50, 6_000) * MILLI,
            },
            FaultKind::Pause => {
                let nanos = rng.between(10, 4_000) * MILLI;
                Fault::Pause { member, nanos, is_suspended: rng.one_in(3) }
            }
            FaultKind::SlowDisk => Fault::SlowDisk {
                member,
                factor: *rng.pick(&[10, 100, 1_000]),
                stuck: rng.one_in(3),
                nanos: rng.between(50, 5_000) * MILLI,
            },
            FaultKind::DiskErrors => {
                let random_rate = |rng: &mut Rng| Ppm(rng.below(3_000) as u32);
                let faults = DiskFaults {
                    read_error: random_rate(rng),
                    write_error: random_rate(rng),
                    sync_error: random_rate(rng),
                    error_budget: 1,
                    ..DiskFaults::default()
                };
                Fault::Disk { member, faults, nanos: rng.between(100, 3_000) * MILLI }
            }
            FaultKind::FullDisk => Fault::FullDisk { member, nanos: rng.between(100, 5_000) * MILLI },
            FaultKind::Corruption => Fault::Corruption {
                kind: *rng.pick(&[
                    CorruptionKind::AnyBit,
                    CorruptionKind::BitsInRecords,
                    CorruptionKind::BitsInRecords,
                    CorruptionKind::BitInIndex,
                    CorruptionKind::BitInLog,
                    CorruptionKind::Misdirect,
                    CorruptionKind::StaleRead,
                ]),
            },
            FaultKind::IsolatedLeader => Fault::IsolatedLeader {
                nanos: rng.between(500, 4_000) * MILLI,
                with_lease_renewals: rng.one_in(2),
            },
            FaultKind::Clock => Fault::Clock {
                member,
                drift_ppm: rng.below(2_000) as i64 - 1_000,
                wall_nanos: (rng.below(7_200) as i64 - 3_600) * SECOND as i64,
                frozen_nanos: if rng.one_in(3) { rng.between(100, 5_000) * MILLI } else { 0 },
            },
            FaultKind::InterruptSnapshot => Fault::InterruptSnapshot {
                target: *rng.pick(&[
                    SnapshotInterruption::Sender,
                    SnapshotInterruption::Receiver,
                    SnapshotInterruption::Link,
                ]),
                kind: self.crash_kind(rng),
                down_nanos,
            },
            FaultKind::CorruptSnapshot => {
                Fault::CorruptSnapshot { at: *rng.pick(&[TransferEnd::Sender, TransferEnd::Receiver]) }
            }
            FaultKind::Transfer => Fault::Transfer { to: member },
            FaultKind::VoteRace => Fault::VoteRace {
                hub: member,
                kind: self.crash_kind(rng),
                delay_nanos: rng.between(1, 150) * MILLI,
                nanos: rng.between(2_000, 8_000) * MILLI,
            },
        })
    }
}

#[derive(Clone, Copy)]
enum FaultKind {
    Crash,
    CrashWhileWriting,
    CrashAfterVote,
    Blackout,
    Partition,
    Pause,
    SlowDisk,
    DiskErrors,
    FullDisk,
    Corruption,
    Clock,
    Transfer,
    VoteRace,
    IsolatedLeader,
    InterruptSnapshot,
    CorruptSnapshot,
}

/// The party that fails in the middle of a snapshot transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SnapshotInterruption {
    Sender,
    Receiver,
    Link,
}

/// One end of a snapshot transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransferEnd {
    Sender,
    Receiver,
}

/// A kind of silent disk corruption.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CorruptionKind {
    /// Flips a bit in any file.
    AnyBit,
    /// Flips bits in segment records.
    BitsInRecords,
    /// Flips a bit in a footer or manifest.
    BitInIndex,
    /// Flips a bit in the log, but not in its last write.
    BitInLog,
    Misdirect,
    StaleRead,
}

/// A fault to inject.
#[derive(Clone, Debug)]
pub enum Fault {
    Crash {
        member: usize,
        kind: CrashKind,
        down_nanos: u64,
    },
    /// The member crashes in the middle of its next disk call.
    CrashWhileWriting {
        member: usize,
        kind: CrashKind,
        down_nanos: u64,
    },
    /// The member crashes soon after its next vote is durable, and restarts before the election ends.
    CrashAfterVote {
        member: usize,
        kind: CrashKind,
        down_nanos: u64,
    },
    Blackout {
        down_nanos: u64,
    },
    Partition {
        shape: PartitionShape,
        nanos: u64,
    },
    /// The member stops running for a while. If `is_suspended` is set, its host is suspended and its
    /// monotonic clock is frozen too.
    Pause {
        member: usize,
        nanos: u64,
        is_suspended: bool,
    },
    SlowDisk {
        member: usize,
        factor: u64,
        stuck: bool,
        nanos: u64,
    },
    Disk {
        member: usize,
        faults: DiskFaults,
        nanos: u64,
    },
    FullDisk {
        member: usize,
        nanos: u64,
    },
    Corruption {
        kind: CorruptionKind,
    },
    Clock {
        member: usize,
        drift_ppm: i64,
        wall_nanos: i64,
        /// The time for which the monotonic clock is frozen while the member keeps running.
        frozen_nanos: u64,
    },
    Transfer {
        to: usize,
    },
    /// The current or next snapshot transfer is interrupted.
    InterruptSnapshot {
        target: SnapshotInterruption,
        kind: CrashKind,
        down_nanos: u64,
    },
    /// Bits of the next snapshot are flipped before they are sent, or before they are verified.
    CorruptSnapshot {
        at: TransferEnd,
    },
    /// The current leader is partitioned from the other members.
    IsolatedLeader {
        nanos: u64,
        /// If true, the partition lasts as long as leases do instead of `nanos`, and no other fault is
        /// injected meanwhile.
        with_lease_renewals: bool,
    },
    /// The other members can reach only `hub`, over slow links. It crashes whenever one of its votes becomes
    /// durable, and restarts within milliseconds.
    VoteRace {
        hub: usize,
        kind: CrashKind,
        delay_nanos: u64,
        nanos: u64,
    },
}

/// The links that a partition affects.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PartitionShape {
    /// Two groups that cannot reach each other in either direction.
    Split(Vec<bool>),
    /// One direction of one link is cut.
    OneWay {
        from: usize,
        to: usize,
    },
    /// A member can receive but not send (if `can_receive` is true), or send but not receive.
    OneWayIsolated {
        member: usize,
        can_receive: bool,
    },
    Flapping {
        from: usize,
        to: usize,
        period_nanos: u64,
    },
    Slow {
        from: usize,
        to: usize,
        delay_nanos: u64,
    },
    /// One member can neither send nor receive.
    Isolated {
        member: usize,
    },
    /// All members can reach only `hub`, over slow links.
    Star {
        hub: usize,
        delay_nanos: u64,
    },
}

impl PartitionShape {
    fn generate(rng: &mut Rng, members: usize) -> Self {
        let from = rng.below(members as u64) as usize;
        let to =
            if members > 1 { (from + 1 + rng.below(members as u64 - 1) as usize) % members } else { from };
        match rng.below(6) {
            0 => Self::OneWay { from, to },
            1 => Self::OneWayIsolated { member: from, can_receive: rng.one_in(2) },
            2 => Self::Flapping { from, to, period_nanos: rng.between(5, 400) * MILLI },
            3 => Self::Slow { from, to, delay_nanos: rng.between(5, 1_500) * MILLI },
            _ => Self::Split((0..members).map(|_| rng.one_in(2)).collect()),
        }
    }

    /// Replaces the network's current partition with this one.
    pub fn apply(&self, network: &mut SimNetwork, members: usize) {
        network.heal();
        network.counts.partitions += 1;
        for from in 0..members {
            for to in (0..members).filter(|to| *to != from) {
                let cut = match self {
                    Self::Split(side) => side[from] != side[to],
                    Self::OneWay { from: a, to: b } => (from, to) == (*a, *b),
                    Self::Isolated { member } => from == *member || to == *member,
                    Self::OneWayIsolated { member, can_receive: true } => from == *member,
                    Self::OneWayIsolated { member, can_receive: false } => to == *member,
                    Self::Flapping { from: a, to: b, period_nanos } => {
                        if (from, to) == (*a, *b) {
                            network.flap(from, to, *period_nanos);
                        }
                        false
                    }
                    Self::Star { hub, delay_nanos } => {
                        network.set_extra_delay(from, to, *delay_nanos);
                        from != *hub && to != *hub
                    }
                    Self::Slow { from: a, to: b, delay_nanos } => {
                        if (from, to) == (*a, *b) {
                            network.set_extra_delay(from, to, *delay_nanos);
                        }
                        false
                    }
                };
                if cut {
                    network.cut(from, to);
                }
            }
        }
    }
}
