//! The log world: a simulation of only consensus and the write-ahead log, with a hash chain as the state
//! machine.
//!
//! It runs many times more elections, crashes and recoveries per second than the simulation of complete
//! members, so bugs in these layers show up here first. The oracles check that:
//!
//! - there is at most one leader per term;
//! - committed prefixes agree;
//! - nothing that was acknowledged to a client as committed is lost;
//! - a member's term and commit index never regress across a restart;
//! - a log recovers from every crash;
//! - after the faults end, all replicas commit again and agree.
//!
//! A process makes its disk calls sequentially, and is up only once the calls that open its log have
//! completed.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use quorate_consensus::{
    Config, Consensus, Entry, EntryKind, HardState, Membership, Message, RestoredState, Role,
};
use quorate_ids::{ClusterId, Incarnation, LogIndex, MemberId, Term};
use quorate_wal::{MemberIdentity, Wal, WalError, WalRecord};

use crate::disk::{CrashKind, DiskFaults, DiskLatency, SilentFault, SimDisk};
use crate::events::{EventHash, EventQueue};
use crate::nemesis::{Fault, FaultPlan};
use crate::network::{FrameOutcome, NetworkFaults, SimNetwork};
use crate::oracle::{CheckResult, Violation, ensure};
use crate::report::{RunOptions, RunOutcome, tally};
use crate::rng::Rng;

mod faults;
mod lifecycle;
mod replica;

const TICK_NANOS: u64 = 20_000_000;
const ELECTION_TICKS: usize = 10;
/// A disk injects a silent fault into the log in one of this many seeds.
const SILENT_FAULT_ONE_IN: u64 = 3;
/// The time within which the cluster must recover after the faults end.
const HEAL_NANOS_MAX: u64 = 30_000_000_000;

enum LogWorldEvent {
    Tick {
        member: usize,
        epoch: u64,
    },
    Frame {
        from: usize,
        to: usize,
        to_epoch: u64,
        bytes: Bytes,
    },
    Written {
        member: usize,
        epoch: u64,
        ready: u64,
        term: Term,
        end: Option<LogEnd>,
        messages: Vec<Message>,
    },
    Propose,
    Crash {
        member: usize,
        epoch: u64,
        kind: CrashKind,
        down_nanos: u64,
    },
    Restart {
        member: usize,
    },
    /// The disk calls that open the log have completed.
    Opened {
        member: usize,
        epoch: u64,
    },
    /// The next fault of the fault phase is due.
    Fault,
    /// A disk arms a silent fault.
    SilentFault(SilentFault),
    HealNetwork,
    HealDisk {
        member: usize,
    },
    FaultPhaseEnds,
    Deadline,
}

/// The term and index of a log's last entry. The pair never decreases, because a later leader's entries have
/// a higher term.
type LogEnd = (Term, LogIndex);

/// The records for the next WAL append, and the messages to send once they are durable.
struct PendingBatch {
    records: Vec<WalRecord>,
    hard_state: Option<HardState>,
    ready: Option<u64>,
    messages: Vec<Message>,
    must_sync: bool,
}

impl PendingBatch {
    fn new() -> Self {
        Self { records: Vec::new(), hard_state: None, ready: None, messages: Vec::new(), must_sync: false }
    }
}

/// The state of a running process. It is lost in a crash.
struct Replica {
    consensus: Consensus,
    wal: Wal,
    next_batch: PendingBatch,
    writing: bool,
    applied: LogIndex,
    waits_for_space: bool,
}

/// A simulated host: its disk, its current process, its pending faults and what the oracles know about it.
struct SimNode {
    disk: SimDisk,
    epoch: u64,
    /// The result of opening the log. It takes effect once the disk calls for it have completed.
    opening: Option<Result<(Consensus, Wal), WalError>>,
    replica: Option<Replica>,
    up: bool,
    paused_until: u64,
    crash_on_write: Option<(CrashKind, u64)>,
    crash_on_vote: Option<(CrashKind, u64)>,
    /// Until this time, the member crashes after each vote and restarts within milliseconds.
    vote_race: Option<(CrashKind, u64)>,
    /// True if stored data was corrupted. The log may then fail to open with a corruption error.
    is_corrupted: bool,
    /// True if I/O errors were injected. The log may then stop.
    has_io_errors: bool,
    /// True if the disk's only fault is one silent fault, which recovery must detect.
    has_silent_fault: bool,
    /// The term of the last hard state that is known to be durable.
    durable_term: Term,
    /// The last log end that is known to be durable. `recovered_end` is the log end recovered at the last
    /// start.
    durable_end: LogEnd,
    recovered_end: LogEnd,
}

/// One simulation run of consensus and the log.
pub struct LogWorld {
    options: RunOptions,
    plan: FaultPlan,
    rng: Rng,
    events: EventQueue<LogWorldEvent>,
    hash: EventHash,
    event_count: u64,
    network: SimNetwork,
    nodes: Vec<SimNode>,
    /// The term and data of committed entries, by index.
    committed: BTreeMap<LogIndex, (Term, Bytes)>,
    leaders: BTreeMap<Term, usize>,
    acknowledged: BTreeSet<u64>,
    proposed: BTreeMap<u64, (LogIndex, Term)>,
    next_value: u64,
    in_fault_phase: bool,
    corruptible_member: Option<usize>,
    healed_from: LogIndex,
    counts: BTreeMap<&'static str, u64>,
    segment_size_bytes: u64,
}

fn member_id(member: usize) -> MemberId {
    MemberId(member as u64 + 1)
}

/// Runs the simulation for one seed.
#[must_use]
pub fn run(options: RunOptions) -> RunOutcome {
    let mut world = LogWorld::new(options);
    let violation = world.run().err();
    world.outcome(violation)
}

impl LogWorld {
    fn new(options: RunOptions) -> Self {
        let mut rng = Rng::new(options.seed ^ 0x10_6000);
        let plan = FaultPlan { clients: 0, ..FaultPlan::generate(&mut rng) };
        let mut network = SimNetwork::new(rng.fork(1), 200_000);
        network.faults = plan.network_faults(&mut rng);
        let nodes = (0..plan.members)
            .map(|member| SimNode {
                disk: SimDisk::new(rng.fork(10 + member as u64), DiskLatency::default(), plan.direct),
                epoch: 0,
                opening: None,
                replica: None,
                up: true,
                paused_until: 0,
                crash_on_write: None,
                crash_on_vote: None,
                vote_race: None,
                is_corrupted: false,
                has_silent_fault: false,
                durable_end: LogEnd::default(),
                recovered_end: LogEnd::default(),
                has_io_errors: false,
                durable_term: Term::ZERO,
            })
            .collect();
        Self {
            events: EventQueue::new(rng.fork(2)),
            hash: EventHash::default(),
            event_count: 0,
            network,
            nodes,
            committed: BTreeMap::new(),
            leaders: BTreeMap::new(),
            acknowledged: BTreeSet::new(),
            proposed: BTreeMap::new(),
            next_value: 0,
            in_fault_phase: true,
            corruptible_member: None,
            healed_from: LogIndex::ZERO,
            counts: BTreeMap::new(),
            segment_size_bytes: *rng.pick(&[64 << 10, 256 << 10, 1 << 20]),
            options,
            plan,
            rng,
        }
    }

    fn trace(&self, message: impl FnOnce() -> String) {
        if self.options.trace {
            println!("{:>14.6} ms  {}", self.events.now() as f64 / 1e6, message());
        }
    }

    fn run(&mut self) -> CheckResult {
        self.trace(|| format!("{:?}", self.plan));
        for member in 0..self.plan.members {
            self.start(member);
        }
        self.events.schedule_at(0, LogWorldEvent::Propose);
        self.events.schedule_at(0, LogWorldEvent::Fault);
        // Use a separate generator, so that seeds without a silent fault are unaffected.
        let mut rng = Rng::new(self.options.seed ^ 0x6c69_6573);
        if rng.one_in(SILENT_FAULT_ONE_IN) {
            let (at, fault) = (rng.below(self.plan.fault_phase_nanos), *rng.pick(&SilentFault::ALL));
            self.events.schedule_at(at, LogWorldEvent::SilentFault(fault));
        }
        self.events.schedule_at(self.plan.fault_phase_nanos, LogWorldEvent::FaultPhaseEnds);
        while let Some(event) = self.events.pop() {
            self.event_count += 1;
            self.hash.add_number(self.events.now());
            if self.handle_event(event)? {
                return Ok(());
            }
        }
        Ok(())
    }

    /// Handles one event. Returns true when the run is over.
    fn handle_event(&mut self, event: LogWorldEvent) -> CheckResult<bool> {
        match event {
            LogWorldEvent::Tick { member, epoch } => self.tick(member, epoch)?,
            LogWorldEvent::Frame { from, to, to_epoch, bytes } => self.on_frame(from, to, to_epoch, bytes)?,
            LogWorldEvent::Written { member, epoch, ready, term, end, messages } => {
                self.on_written(member, epoch, ready, (term, end), messages)?;
            }
            LogWorldEvent::Propose => self.propose()?,
            LogWorldEvent::Crash { member, epoch, kind, down_nanos } => {
                if self.nodes[member].epoch == epoch && self.nodes[member].up {
                    self.crash(member, kind, down_nanos);
                }
            }
            LogWorldEvent::Restart { member } => self.start(member),
            LogWorldEvent::Opened { member, epoch } => self.on_opened(member, epoch)?,
            LogWorldEvent::Fault if self.in_fault_phase => {
                let wait = self.rng.exponential(self.plan.fault_interval_nanos);
                if let Some(fault) = self.plan.next_fault(&mut self.rng) {
                    self.inject_fault(fault);
                }
                self.events.schedule_after(wait, LogWorldEvent::Fault);
            }
            LogWorldEvent::Fault => {}
            LogWorldEvent::SilentFault(silent_fault) => self.inject_silent_fault(silent_fault),
            LogWorldEvent::HealNetwork => self.network.heal(),
            LogWorldEvent::HealDisk { member } => self.nodes[member].disk.set_faults(DiskFaults::default()),
            LogWorldEvent::FaultPhaseEnds => self.end_fault_phase(),
            LogWorldEvent::Deadline => {
                return Err(Violation(format!(
                    "not all replicas recovered within {} s after the faults ended: {}",
                    HEAL_NANOS_MAX / 1_000_000_000,
                    self.describe()
                )));
            }
        }
        Ok(!self.in_fault_phase && self.is_healed())
    }

    fn describe(&self) -> String {
        let describe_node = |m: &SimNode| match &m.replica {
            Some(r) => {
                let s = r.consensus.status();
                format!(
                    "[{:?} term {} commit {} applied {} last {} writing {}]",
                    s.role, s.term, s.commit, r.applied, s.last_index, r.writing
                )
            }
            None => format!("[down, corrupted {}]", m.is_corrupted),
        };
        self.nodes.iter().map(describe_node).collect::<Vec<_>>().join(" ")
    }

    fn propose(&mut self) -> CheckResult {
        let wait = self.rng.exponential(8_000_000);
        self.events.schedule_after(wait, LogWorldEvent::Propose);
        let leaders: Vec<usize> = (0..self.plan.members)
            .filter(|m| {
                self.nodes[*m].replica.as_ref().is_some_and(|r| r.consensus.status().role == Role::Leader)
            })
            .filter(|m| self.nodes[*m].paused_until <= self.events.now())
            .collect();
        for member in leaders {
            let count = if self.rng.one_in(10) { 20 } else { 1 };
            for _ in 0..count {
                let Some(replica) = &mut self.nodes[member].replica else { break };
                self.next_value += 1;
                let mut data = self.next_value.to_le_bytes().to_vec();
                let len = if self.rng.one_in(10) { self.rng.below(8_000) } else { self.rng.below(100) };
                data.resize(8 + len as usize, self.next_value as u8);
                if let Ok((index, term)) = replica.consensus.propose(Bytes::from(data)) {
                    self.proposed.insert(self.next_value, (index, term));
                }
            }
            self.process_ready(member)?;
        }
        Ok(())
    }

    fn outcome(&self, violation: Option<Violation>) -> RunOutcome {
        let mut faults = self.counts.clone();
        tally(&mut faults, self.network.counts.faults());
        self.nodes.iter().for_each(|node| tally(&mut faults, node.disk.counts().faults()));
        RunOutcome {
            seed: self.options.seed,
            violation: violation
                .map(|Violation(message)| format!("at {:.6} ms: {message}", self.events.now() as f64 / 1e6)),
            events: self.event_count,
            virtual_nanos: self.events.now(),
            hash: self.hash.value(),
            operations: self.acknowledged.len() as u64,
            faults,
        }
    }
}

fn encode_entry(entry: &Entry) -> Bytes {
    let mut payload = vec![entry.kind.code()];
    payload.extend_from_slice(&entry.data);
    Bytes::from(payload)
}

fn decode_entry(index: LogIndex, term: Term, payload: &Bytes) -> Entry {
    let kind = EntryKind::from_code(payload[0]).expect("the entry kind was written by `encode_entry`");
    Entry { index, term, kind, data: payload.slice(1..) }
}
