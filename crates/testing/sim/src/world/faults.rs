//! Fault injection, member starts and crashes, and the end of the fault phase.

use std::sync::Arc;

use quorate_disk::Disk;
use quorate_ids::LogIndex;
use quorate_models::ChangeFeeds;
use quorate_replica::ReplicaStatus;
use quorate_replica::opening::{OpenConfig, OpenError, open};
use quorate_replica::peering::feature_versions::UNSUPPORTED_KIND_MESSAGE;
use quorate_replica::peering::{LOST_DATA_DIR_MESSAGE, PeerAddresses, PeerRegistry};
use quorate_replica::pipeline::{CheckpointThresholds, LogLoopConfig, Stage, StageInput};

use super::bootstrap::{StartDecision, url};
use super::clients::ClientResponse;
use super::member::SimMember;
use super::{MILLI, SECOND, World, WorldEvent, memory};
use crate::disk::{CrashKind, DiskFaults};
use crate::nemesis::{Fault, PartitionShape, SnapshotInterruption};
use crate::network::NetworkFaults;
use crate::oracle::{CheckResult, ensure};

impl World {
    fn open_config(&mut self, member: usize) -> OpenConfig {
        let settings = self.settings;
        let consensus = quorate_consensus::Config {
            election_timeout_ticks: settings.election_ticks,
            heartbeat_ticks: 1,
            pre_vote: self.plan.pre_vote,
            ..quorate_consensus::Config::new(self.id_of(member), self.rng.draw())
        };
        let election_timeout_nanos = settings.tick_nanos * settings.election_ticks as u64;
        // With these seeds, commands find the rows of paged tables in leaves on disk.
        let is_paging = self.options.seed % 16 == 15;
        OpenConfig {
            wal: quorate_wal::Config {
                segment_size_bytes: settings.wal_segment_bytes,
                payload_bytes_max: 256 << 10,
                direct: self.plan.direct,
                ..quorate_wal::Config::default()
            },
            store: quorate_store::StoreConfig {
                memtable_bytes_max: settings.memtable_bytes_max,
                segment_bytes_max: settings.segment_bytes_max,
                body_cache_bytes: settings.body_cache_bytes,
                // With a limit of one run, checkpoints have to merge runs themselves.
                runs_max: if self.options.seed % 18 == 7 { 1 } else { 16 },
                folds_eagerly: is_paging,
                leaf_cache_bytes: if is_paging { 0 } else { 32 << 20 },
                ..quorate_store::StoreConfig::default()
            },
            consensus,
            log_loop: LogLoopConfig {
                identity: self.nodes[member].identity,
                run_id: self.rng.draw().max(1),
                tick_nanos: settings.tick_nanos,
                // Use the production value, and also values so long that slow networks and disks count as
                // fast.
                linger_nanos: settings.tick_nanos / [50, 10, 2][(self.options.seed % 5 % 3) as usize],
                linger_after_batches: 1,
                idle_after_ticks: 3,
                election_timeout_nanos,
                proposals_max: settings.proposals_max,
                proposal_bytes_max: 8 << 20,
                reads_max: settings.reads_max,
                request_timeout_nanos: 3 * SECOND + 2 * election_timeout_nanos,
                apply_lag_entries_max: settings.apply_lag_entries_max,
                apply_lag_bytes_max: 8 << 20,
                log_retained_bytes: settings.log_retained_bytes,
                join_policy: self.join_policy(),
                learners_max: self.operator.as_ref().map_or(1, |_| 2),
                promote_learners: self.operator.as_ref().is_some_and(|operator| operator.auto_promote),
                early_first_election: false,
                strict_membership: true,
                verify_bootstrap: self.operator.is_some(),
                kinds: self.command_kinds(member),
            },
            checkpoint: CheckpointThresholds {
                memtable_bytes: settings.memtable_bytes_max / 2,
                entries: settings.checkpoint_entries,
                log_bytes: 2 * settings.memtable_bytes_max,
                memtable_free_bytes_min: settings.memtable_bytes_max / 2,
            },
            reserve_bytes: settings.reserve_bytes(),
            force_new_cluster: std::mem::take(&mut self.nodes[member].force_new_cluster),
            containment: self.containment_config(member),
        }
    }

    pub(super) fn start(&mut self, member: usize) -> CheckResult {
        let now = self.events.now();
        if self.nodes[member].running.is_some() || self.nodes[member].failed_permanently {
            return Ok(());
        }
        let quiet_at = self.nodes[member].disk.process_exits_at();
        if quiet_at > now {
            self.restart_after(member, quiet_at - now);
            return Ok(());
        }
        let config = self.open_config(member);
        let (run_id, kinds) = (config.log_loop.run_id, config.log_loop.kinds);
        self.nodes[member].epoch += 1;
        self.nodes[member].disk.begin_step(now);
        let bootstrap = match self.decide_start(member, &config.wal) {
            StartDecision::Start(bootstrap) => bootstrap,
            StartDecision::Later => {
                self.restart_after(member, 500 * MILLI);
                return Ok(());
            }
            StartDecision::Never => return Ok(()),
        };
        let memory_scope = memory::owner(member, memory::STARTUP_OWNER).enter();
        let feeds = ChangeFeeds::new(self.settings.feed_bytes_max);
        let dynamic_membership = self.operator.is_some();
        let knows_it_was_removed = self.peer_reports_removal(member);
        let node = &mut self.nodes[member];
        let disk: Arc<dyn Disk> = Arc::new(node.disk.clone());
        let opened = open(&disk, &disk, config, bootstrap.as_ref(), feeds.clone(), node.now(now));
        // A failure to open the peer registry fails the start, like any other disk error.
        let registry = match dynamic_membership.then(|| PeerRegistry::open(disk)).transpose() {
            Ok(registry) => registry,
            Err(error) => {
                let is_expected = node.has_io_errors || node.is_corrupted;
                ensure!(is_expected, "the peer registry of member {member} cannot be read: {error}");
                if !self.record_failed_start(member) {
                    self.restart_after(member, 500 * MILLI);
                }
                return Ok(());
            }
        };
        drop(memory_scope);
        let ready_at = node.disk.busy_until();
        match opened {
            Ok(mut stages) => {
                if node.requests_readmission(&stages.members) || knows_it_was_removed {
                    drop(stages);
                    return self.rejoin(member);
                }
                if dynamic_membership && self.joiners.is_some() {
                    self.check_restart_identity(member, stages.identity, &stages.members)?;
                }
                let node = &mut self.nodes[member];
                ensure!(
                    stages.identity == node.identity,
                    "member {member} restarted as {:?}, expected {:?}",
                    stages.identity,
                    node.identity
                );
                let epoch = node.epoch;
                let applied = stages.apply.applied_index();
                stages.log_loop.set_advertised_urls(vec![url(member)]);
                let mut running = SimMember {
                    addresses: PeerAddresses::new(&stages.committed_members),
                    visible: stages.apply.visible(),
                    stages,
                    feeds,
                    run_id,
                    kinds,
                    queues: Default::default(),
                    next_seq: 1,
                    status: ReplicaStatus::default(),
                    leaderless_since: self.events.now(),
                    may_serve_older_data: false,
                    checkpoint: LogIndex::ZERO,
                    fetched_from: None,
                    memory_bytes_max: 0,
                    last_hashed_index: LogIndex::ZERO,
                    last_unreachable: 0,
                    ready_at,
                    last_hand_off_at: [0; 5],
                    members: Arc::default(),
                    provisional_peers: Default::default(),
                    peer_registry: registry,
                    connections: Default::default(),
                    older_peers_since: Default::default(),
                    peer_tokens: Default::default(),
                    last_write_at: 0,
                };
                for stage in Stage::ALL {
                    running.queue(stage).busy_until = ready_at;
                }
                node.running = Some(Box::new(running));
                self.trace(|| {
                    format!("m{member} starts, applied {applied}, ready at {:.3} ms", ready_at as f64 / 1e6)
                });
                self.report_registered_peers(member, ready_at)?;
                self.dial_initial_members(member, ready_at);
                for stage in Stage::ALL {
                    self.wake_at(member, epoch, stage, ready_at);
                }
                Ok(())
            }
            Err(error) => self.on_start_failed(member, &error),
        }
    }

    /// Handles a failed start. It is a violation unless an injected fault explains it.
    fn on_start_failed(&mut self, member: usize, error: &OpenError) -> CheckResult {
        self.trace(|| format!("m{member} fails to start: {error}"));
        let node = &mut self.nodes[member];
        let full = matches!(
            error,
            OpenError::Wal(quorate_wal::WalError::NoSpace { .. })
                | OpenError::StoreWrite(quorate_store::StoreError::NoSpace { .. })
        );
        ensure!(node.is_corrupted || node.has_io_errors || full, "member {member} fails to start: {error}");
        if !self.record_failed_start(member) {
            self.restart_after(member, 500 * MILLI);
        }
        Ok(())
    }

    pub(super) fn restart_after(&mut self, member: usize, nanos: u64) {
        self.nodes[member].restart_pending = true;
        self.events.schedule_after(nanos, WorldEvent::Restart { member });
    }

    pub(super) fn crash(&mut self, member: usize, kind: CrashKind, down_nanos: u64) {
        let now = self.events.now();
        if self.nodes[member].failed_permanently
            || (self.nodes[member].running.is_none() && self.nodes[member].restart_pending)
        {
            return;
        }
        self.trace(|| format!("m{member} crashes ({kind:?}), down for {:.3} ms", down_nanos as f64 / 1e6));
        let tail_copy = self.tail_copy_to_corrupt(member);
        let node = &mut self.nodes[member];
        let epoch = node.epoch;
        node.running = None;
        node.epoch += 1;
        node.paused_until = 0;
        node.crash_on_write = None;
        node.crash_on_vote = None;
        node.log_rot = None;
        node.disk.crash(now, kind);
        if let Some((path, bytes, mut rng)) = tail_copy
            && node.disk.flip_bit_within(&path, bytes, &mut rng).is_some()
        {
            self.count("disk: bit flipped in the log tail");
        }
        let node = &mut self.nodes[member];
        if kind == CrashKind::Power {
            node.clock.reboot(now, self.rng.between(SECOND, 100 * SECOND));
        }
        self.network.break_all(member);
        self.drop_admissions_of(member);
        let abandoned: Vec<_> = self
            .pending_requests
            .range((member, epoch, 0)..=(member, epoch, u64::MAX))
            .map(|(k, v)| (*k, *v))
            .collect();
        for (key, (client, operation)) in abandoned {
            self.pending_requests.remove(&key);
            let wait = self.rng.below(20 * MILLI);
            self.events.schedule_after(
                wait,
                WorldEvent::ClientOutcome { client, operation, response: ClientResponse::MemberCrashed },
            );
        }
        self.restart_after(member, down_nanos);
    }

    pub(super) fn inject_next_fault(&mut self) {
        if !self.faults_active {
            return;
        }
        let wait = self.rng.exponential(self.plan.fault_interval_nanos);
        if self.is_lease_partition_active() {
            return self.events.schedule_after(wait, WorldEvent::Fault);
        }
        if let Some(fault) = self.plan.next_fault(&mut self.rng) {
            self.trace(|| format!("fault: {fault:?}"));
            self.inject_fault(fault);
        }
        self.events.schedule_after(wait, WorldEvent::Fault);
    }

    fn inject_fault(&mut self, fault: Fault) {
        let now = self.events.now();
        match fault {
            Fault::Crash { member, kind, down_nanos } => self.crash(member, kind, down_nanos),
            Fault::CrashWhileWriting { member, kind, down_nanos } => {
                self.nodes[member].crash_on_write = Some((kind, down_nanos));
            }
            Fault::CrashAfterVote { member, kind, down_nanos } => {
                self.nodes[member].crash_on_vote = Some((kind, down_nanos));
            }
            Fault::Blackout { down_nanos } => {
                self.count("power: all members lost power");
                for member in 0..self.plan.members {
                    self.crash(member, CrashKind::Power, down_nanos);
                }
            }
            Fault::Partition { shape, nanos } => {
                shape.apply(&mut self.network, self.plan.members);
                self.events.schedule_after(nanos, WorldEvent::HealNetwork);
            }
            Fault::Pause { member, nanos, is_suspended: host_is_suspended } => {
                self.nodes[member].paused_until = now + nanos;
                self.count("member: paused");
                if host_is_suspended {
                    self.nodes[member].clock.freeze(now, nanos);
                    self.count("clock: frozen during a suspend");
                }
            }
            Fault::SlowDisk { member, factor, stuck, nanos } => {
                let disk = &self.nodes[member].disk;
                disk.set_slow(factor, now + nanos);
                if stuck {
                    disk.set_stuck(now + nanos);
                }
            }
            Fault::Disk { member, faults, nanos } => {
                self.nodes[member].has_io_errors = true;
                self.nodes[member].disk.set_faults(faults);
                self.events.schedule_after(nanos, WorldEvent::HealDisk { member });
            }
            Fault::FullDisk { member, nanos } => {
                let disk = &self.nodes[member].disk;
                let capacity_bytes = disk.used_bytes() + self.rng.below(1 << 20);
                disk.set_faults(DiskFaults { capacity_bytes, ..DiskFaults::default() });
                self.events.schedule_after(nanos, WorldEvent::HealDisk { member });
            }
            Fault::CorruptSnapshot { at } => self.rot_in_snapshot = Some(at),
            Fault::Corruption { kind: corruption_kind } => self.inject_corruption(corruption_kind),
            Fault::Clock { member, drift_ppm, wall_nanos, frozen_nanos: freeze_nanos } => {
                if freeze_nanos > 0 {
                    self.nodes[member].clock.freeze(now, freeze_nanos);
                    self.clock_frozen_until = self.clock_frozen_until.max(Some(now + freeze_nanos));
                    self.count("clock: frozen");
                }
                let clock = &mut self.nodes[member].clock;
                clock.set_drift(now, drift_ppm);
                clock.set_wall_offset(wall_nanos);
                self.count("clock: jumped");
            }
            Fault::VoteRace { hub, kind, delay_nanos, nanos } => {
                PartitionShape::Star { hub, delay_nanos }.apply(&mut self.network, self.plan.members);
                self.nodes[hub].vote_race = Some((kind, now + nanos));
                self.events.schedule_after(nanos, WorldEvent::HealNetwork);
                self.count("network: race for a vote");
            }
            Fault::IsolatedLeader { nanos, with_lease_renewals } => {
                let Some(member) = self.leader() else { return };
                if with_lease_renewals {
                    return self.begin_lease_partition(member);
                }
                PartitionShape::Isolated { member }.apply(&mut self.network, self.plan.members);
                self.events.schedule_after(nanos, WorldEvent::HealNetwork);
                self.count("network: leader isolated");
            }
            Fault::InterruptSnapshot { target, kind, down_nanos } => {
                self.snapshot_interruption = Some((target, kind, down_nanos))
            }
            Fault::Transfer { to } => {
                for member in 0..self.plan.members {
                    let epoch = self.nodes[member].epoch;
                    let input = StageInput::Log(quorate_replica::pipeline::LogInput::TransferLeadership {
                        to: self.id_of(to),
                    });
                    self.events.schedule_after(0, WorldEvent::HandOff { member, epoch, input });
                }
                self.count("leadership: transfer requested");
            }
        }
    }

    /// Returns the member that reports being the leader of the highest term.
    pub(super) fn leader(&self) -> Option<usize> {
        let leader_term = |(member, node): (usize, &super::SimNode)| {
            let status = &node.running.as_ref()?.status;
            status.is_leader.then_some((status.term, member))
        };
        self.nodes.iter().enumerate().filter_map(leader_term).max().map(|(_, member)| member)
    }

    /// Called when a snapshot chunk is sent. May interrupt the transfer, if that fault is armed.
    pub(super) fn maybe_interrupt_snapshot(&mut self, from: usize, to: usize, priority: u8) {
        let Some((target, kind, down_nanos)) = self.snapshot_interruption else { return };
        if !self.faults_active || !self.rng.one_in(3) {
            return;
        }
        self.snapshot_interruption = None;
        self.count("snapshot: transfer interrupted");
        self.trace(|| format!("the snapshot from m{from} to m{to} is interrupted: {target:?}"));
        let member = match target {
            SnapshotInterruption::Sender => from,
            SnapshotInterruption::Receiver => to,
            SnapshotInterruption::Link => return self.network.break_one(from, to, priority),
        };
        let epoch = self.nodes[member].epoch;
        let wait = self.rng.below(2 * MILLI);
        self.events.schedule_after(wait, WorldEvent::Crash { member, epoch, kind, down_nanos });
    }

    pub(super) fn end_faults(&mut self) {
        self.trace(|| "fault injection ends".to_owned());
        self.faults_active = false;
        self.begin_emptying();
        self.network.heal();
        self.network.faults = NetworkFaults::default();
        self.network.bandwidth_limit = None;
        let now = self.events.now();
        for node in &mut self.nodes {
            node.disk.set_faults(DiskFaults::default());
            node.disk.disarm_silent_faults();
            node.disk.set_slow(1, now);
            node.disk.set_stuck(now);
            node.paused_until = node.paused_until.min(now);
            node.crash_on_write = None;
            node.crash_on_vote = None;
            node.log_rot = None;
            node.vote_race = None;
        }
        self.finish_upgrade();
        self.events.schedule_after(self.heal_nanos_max(), WorldEvent::Deadline);
    }

    /// Handles a member that reports that it has stopped serving. It is a violation unless an injected fault
    /// explains it. The operator then restarts the member.
    pub(super) fn on_member_failed(&mut self, member: usize, reason: &str) -> CheckResult {
        let node = &mut self.nodes[member];
        if reason.starts_with(LOST_DATA_DIR_MESSAGE) {
            ensure!(node.wiped, "member {member} was not wiped, but reports: {reason}");
            self.trace(|| format!("m{member} refuses to start with an empty disk: {reason}"));
            self.count("member: stopped, a peer knows it with a different data directory");
            self.crash(member, CrashKind::Process, 300 * MILLI);
            return Ok(());
        }
        if reason.starts_with(quorate_replica::pipeline::RESTART_TO_SKIP_MESSAGE) {
            self.count("member: restarted to skip an entry");
            self.crash(member, CrashKind::Process, 300 * MILLI);
            return Ok(());
        }
        if reason.contains(UNSUPPORTED_KIND_MESSAGE) {
            ensure!(
                self.runs_older_binary(member),
                "member {member} runs the newest version, but reports: {reason}"
            );
            self.trace(|| format!("m{member} needs an upgrade: {reason}"));
            self.count("versions: an older member stopped");
            self.crash(member, CrashKind::Process, 300 * MILLI);
            return Ok(());
        }
        ensure!(node.is_corrupted || node.has_io_errors, "member {member} stopped serving: {reason}");
        self.trace(|| format!("m{member} stopped serving: {reason}"));
        self.count("member: stopped after an I/O error or corruption");
        let (marker_at, now) = (self.nodes[member].lost_log_marker_at, self.events.now());
        if marker_at > now {
            let epoch = self.nodes[member].epoch;
            let (kind, down_nanos) = (CrashKind::Process, 300 * MILLI);
            self.events.schedule_at(marker_at, WorldEvent::Crash { member, epoch, kind, down_nanos });
        } else {
            self.crash(member, CrashKind::Process, 300 * MILLI);
        }
        self.record_failed_start(member);
        Ok(())
    }
}
