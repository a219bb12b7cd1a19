//! The full-cluster world: members with all their stages, disks, clocks and links, plus clients, faults and
//! oracles.
//!
//! Every stage is a plain struct that the world steps when it is scheduled. The outputs of a step are passed
//! on once the step's disk operations are complete in virtual time, after a seeded random delay, so stages
//! interleave as threads would. A crash drops the structs and everything that was in flight.

mod admissions;
mod bootstrap;
mod clients;
mod corruption;
mod erasure;
mod faults;
mod full_disk;
mod handshakes;
mod importing;
mod jobs;
mod joiner_startup;
mod joiners;
mod lease_partition;
mod leftovers;
mod links;
mod loading;
mod locks;
mod member;
mod memory;
mod monotonic_reads;
mod moves;
mod operator;
mod planted_faults;
pub mod script;
mod scrub;
mod settings;
mod snapshot_rot;
mod stages;
mod statistics;
mod streams;
mod summary;
mod tree;
mod versions;
mod watching;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use clients::{ClientResponse, SimClient};
use member::SimNode;
use quorate_ids::{ClusterId, LogIndex, MemberId};
use quorate_models::BudgetShare;
use quorate_replica::MemberList;
use quorate_replica::frame::Priority;
use quorate_replica::joining::{JoinResponse, MembershipOffer};
use quorate_replica::pipeline::{LogInput, Stage, StageInput};

use crate::clock::SimClock;
use crate::disk::{CrashKind, DiskLatency, SimDisk};
use crate::events::{EventHash, EventQueue};
use crate::nemesis::{FaultPlan, SnapshotInterruption, TransferEnd};
use crate::network::SimNetwork;
use crate::oracle::{CheckResult, Oracle, Violation, ensure};
use crate::report::{RunOptions, RunOutcome};
use crate::rng::Rng;
pub use joiners::JoinMethod;
pub use planted_faults::PlantedFault;
pub use settings::MemberSettings;

const MILLI: u64 = 1_000_000;
const SECOND: u64 = 1_000 * MILLI;
/// The time after the faults end within which every member must serve and all must agree.
const HEAL_NANOS_MAX: u64 = 60 * SECOND;
/// The time after the last client request within which every lease must expire. Leases have a TTL of at most
/// 8 s.
const LEASES_END_NANOS_MAX: u64 = 20 * SECOND;

/// A scheduled event of the full-cluster world.
enum WorldEvent {
    Wake {
        member: usize,
        epoch: u64,
        stage: Stage,
    },
    /// A stage receives an input from another stage.
    HandOff {
        member: usize,
        epoch: u64,
        input: StageInput,
    },
    Frame {
        from: usize,
        to: usize,
        origin: FrameOrigin,
        bytes: Bytes,
    },
    /// A member responds to a client.
    Respond {
        member: usize,
        epoch: u64,
        seq: u64,
        response: ClientResponse,
    },
    /// A member that has just started connects to an initial member.
    Dial {
        from: usize,
        epoch: u64,
        to: usize,
    },
    /// One member requests the member list from another.
    MemberListRequest {
        from: usize,
        from_epoch: u64,
        to: usize,
        of: MemberId,
    },
    /// A join request arrives.
    JoinRequest {
        request_id: u64,
    },
    /// The response to a join request arrives.
    JoinResponse {
        request_id: u64,
        reply: JoinResponse,
    },
    /// The connection that carries a join request breaks.
    JoinConnectionLost {
        request_id: u64,
    },
    /// An admission resumes after a pause.
    AdmissionResumed {
        admission: u64,
        epoch: u64,
    },
    /// A joining node retries its request to its peers.
    RetryJoin {
        node: usize,
        epoch: u64,
    },
    /// The record of a move to another cluster has become durable, or could not be written.
    Moved {
        member: usize,
        epoch: u64,
        request_id: u64,
        offer: MembershipOffer,
        reply: JoinResponse,
    },
    /// Members publish their attributes, and the leader adjusts the voters.
    Maintenance,
    /// The operator takes its next action.
    Operator,
    /// The operator's membership change receives a response or times out.
    ChangeOutcome {
        operation: u64,
        response: ClientResponse,
    },
    /// A client's request receives a response or times out.
    ClientOutcome {
        client: usize,
        operation: u64,
        response: ClientResponse,
    },
    Client {
        client: usize,
    },
    Watch {
        client: usize,
    },
    LockClient {
        number: usize,
    },
    Crash {
        member: usize,
        epoch: u64,
        kind: CrashKind,
        down_nanos: u64,
    },
    Restart {
        member: usize,
    },
    Fault,
    HealNetwork,
    HealDisk {
        member: usize,
    },
    FaultsEnd,
    /// A member is scrubbed for corrupt records.
    Scrub {
        member: usize,
        epoch: u64,
    },
    Deadline,
    /// A script's timer expires.
    ScriptTimer,
    /// The longest lease TTL has elapsed since the last possible renewal.
    LeasesExpired,
}

/// The state of both ends when a frame was sent, which must still hold when it arrives.
#[derive(Clone, Copy)]
struct FrameOrigin {
    from_id: MemberId,
    from_epoch: u64,
    to_id: MemberId,
    to_epoch: u64,
    priority: u8,
    breaks: u64,
    strict: bool,
}

/// One simulated run of a cluster.
pub struct World {
    options: RunOptions,
    kind: WorldKind,
    plan: FaultPlan,
    settings: MemberSettings,
    rng: Rng,
    events: EventQueue<WorldEvent>,
    hash: EventHash,
    events_processed: u64,
    network: SimNetwork,
    nodes: Vec<SimNode>,
    node_by_member_id: BTreeMap<MemberId, usize>,
    /// The operator, in worlds with membership changes.
    operator: Option<operator::Operator>,
    /// The joining nodes, in worlds where members join by request.
    joiners: Option<joiners::Joiners>,
    /// Set once members may move, so that several nodes may run the same member.
    moves: Option<moves::Moves>,
    /// The oracles of all clusters other than the original one.
    other_oracles: BTreeMap<ClusterId, Oracle>,
    /// The progress of filling the disks, in worlds with full disks.
    disk_fill: Option<full_disk::FullDiskState>,
    /// The lock clients, in seeds that have them.
    lock_clients: Option<locks::LockClients>,
    /// The members' pending requests to their peers, with the sender and its epoch.
    peer_requests: BTreeMap<u64, (usize, u64)>,
    clients: Vec<SimClient>,
    /// The client and operation that wait for each request, keyed by member, epoch and sequence number.
    pending_requests: BTreeMap<(usize, u64, u64), (usize, u64)>,
    oracle: Oracle,
    leaders: BTreeMap<(ClusterId, u64), MemberId>,
    faults_active: bool,
    /// Whether the run is in its final phase, in which clients send no more requests and all members
    /// converge.
    draining: bool,
    corrupted_member: Option<usize>,
    lease_partition: Option<lease_partition::LeasePartition>,
    /// The way in which the next snapshot transfer is interrupted.
    snapshot_interruption: Option<(SnapshotInterruption, CrashKind, u64)>,
    /// The side on which bits of the next snapshot flip.
    rot_in_snapshot: Option<TransferEnd>,
    /// Whether any snapshot bit was flipped at a receiver.
    rot_was_received: bool,
    /// The number of scrubs of all members since the faults ended.
    scrub_rounds: u32,
    /// The time of the next scrub.
    scrub_due_at: u64,
    /// The time since which the world has been settled except for leftover files.
    settled_since: Option<u64>,
    /// The time of the next check for leftover files.
    leftover_check_at: u64,
    counts: BTreeMap<&'static str, u64>,
    /// The share of the work budget that clients grant their commands. Only scripts change it.
    budget_share: BudgetShare,
    /// The script's rule for intercepting Raft messages.
    interceptor: Option<script::MessageInterceptor>,
    /// In worlds with two feature versions, the time at which a member with the older one was last seen.
    older_version_last_seen_at: u64,
    /// The time until which the clock of a running member is frozen.
    clock_frozen_until: Option<u64>,
    /// The first index in each cluster's log that the older feature version does not support.
    first_new_kind_index: BTreeMap<ClusterId, LogIndex>,
}

/// The variant of the world in which a seed runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WorldKind {
    /// The cluster keeps its initial members.
    Fixed,
    /// Members are added and removed.
    Members,
    /// Members join by request, or abandon their own cluster to join.
    Joins,
    /// The disks are small and fill up.
    Full,
}

/// Runs one seed to completion with a fixed membership.
#[must_use]
pub fn run(options: RunOptions) -> RunOutcome {
    run_with(options, WorldKind::Fixed)
}

/// Runs one seed to completion.
#[must_use]
pub fn run_with(options: RunOptions, kind: WorldKind) -> RunOutcome {
    let mut world = World::new(options, kind);
    let violation = world.run().err();
    world.outcome(violation)
}

impl World {
    fn new(options: RunOptions, kind: WorldKind) -> Self {
        let mut rng = Rng::new(options.seed);
        let plan = match kind {
            WorldKind::Fixed => FaultPlan::generate(&mut rng),
            WorldKind::Members => FaultPlan::generate_for_members(&mut rng),
            WorldKind::Joins => FaultPlan::generate_for_joins(&mut rng),
            WorldKind::Full => FaultPlan::generate_for_full_disks(&mut rng),
        };
        let mut settings = MemberSettings::generate(&mut rng);
        match kind {
            WorldKind::Full => settings = full_disk::settings(&mut rng, settings),
            WorldKind::Fixed if plan.members > 1 => settings = settings.with_large_snapshots(options.seed),
            _ => {}
        }
        let mut world = Self::from_parts(options, kind, plan, settings, rng);
        world.maybe_plan_import();
        world.set_up_users();
        world
    }

    fn from_parts(
        options: RunOptions,
        kind: WorldKind,
        plan: FaultPlan,
        settings: MemberSettings,
        mut rng: Rng,
    ) -> Self {
        let has_small_disks = kind == WorldKind::Full;
        let mut network = SimNetwork::new(rng.fork(1), rng.between(50_000, 2 * MILLI));
        network.faults = plan.network_faults(&mut rng);
        network.bandwidth_limit =
            (settings.snapshot_kib_nanos > 0).then_some((Priority::Bulk as u8, settings.snapshot_kib_nanos));
        let nodes: Vec<SimNode> = (0..plan.members)
            .map(|member| {
                let drift_ppm = if plan.clock_jumps { rng.below(1_000) as i64 - 500 } else { 0 };
                let wall_nanos = if plan.clock_jumps { rng.below(60 * SECOND) as i64 } else { 0 };
                let is_initial_member = member < plan.initial_members;
                SimNode {
                    identity: if is_initial_member {
                        bootstrap::identity(member)
                    } else {
                        bootstrap::VACANT_IDENTITY
                    },
                    joined_existing_cluster: !is_initial_member,
                    own_cluster: None,
                    accepted_offer: None,
                    requests_admission: false,
                    configured_name: None,
                    declined_id: None,
                    admission_request: None,
                    bootstrapped_again: false,
                    wiped: false,
                    durable_members: Arc::new(MemberList::default()),
                    log_end: LogIndex::ZERO,
                    registry_durable_at: 0,
                    disk: SimDisk::new(rng.fork(100 + member as u64), DiskLatency::default(), plan.direct),
                    clock: SimClock::new(rng.between(SECOND, 1_000 * SECOND), drift_ppm, wall_nanos),
                    epoch: 0,
                    running: None,
                    failed_permanently: !is_initial_member,
                    force_new_cluster: false,
                    restart_pending: false,
                    paused_until: 0,
                    crash_on_write: None,
                    written_term: 0,
                    crash_on_vote: None,
                    vote_race: None,
                    is_corrupted: false,
                    lost_log_marker_at: 0,
                    log_rot: None,
                    has_io_errors: false,
                    binary: Arc::default(),
                    failures: 0,
                    served: 0,
                    read_watermark: monotonic_reads::ReadWatermark::default(),
                }
            })
            .collect();
        let mut mix = crate::workload::WorkloadMix::generate(&mut rng);
        if has_small_disks {
            mix = full_disk::mix(mix);
            let capacities = full_disk::capacities(&mut rng, &settings, plan.members);
            nodes.iter().zip(capacities).for_each(|(node, bytes)| node.disk.set_capacity(bytes));
        }
        if settings.snapshot_kib_nanos > 0 {
            (mix.keys, mix.value_bytes_max) = (200, 60_000);
        }
        let mut tree_mix = crate::workload::TreeMix::generate(options.seed);
        if has_small_disks {
            // The tree's data would have to be deleted too in order to free space.
            tree_mix.per_mille = 0;
        }
        let jobs_mix = if has_small_disks {
            crate::workload::JobsMix::none()
        } else {
            crate::workload::JobsMix::generate(options.seed)
        };
        let mut clients: Vec<SimClient> = (0..plan.clients)
            .map(|client| {
                let tree = tree::TreeClient::new(options.seed, client, tree_mix);
                let mut sim_client =
                    SimClient::new(rng.fork(1_000 + client as u64), client, mix, plan.members, tree);
                sim_client.jobs = crate::workload::JobsWorkload::new(options.seed, client, jobs_mix);
                if !has_small_disks {
                    sim_client.streams = crate::workload::StreamsWorkload::new(options.seed, client);
                }
                sim_client
            })
            .collect();
        let staging = crate::workload::StagingWorkload::generate(options.seed, clients.len());
        clients.iter_mut().zip(staging).for_each(|(client, staging)| client.staging = staging);
        if plan.isolated_leaders && kind == WorldKind::Fixed {
            clients.extend(SimClient::lease_renewers(options.seed, plan.clients, plan.members));
        }
        Self {
            events: EventQueue::new(rng.fork(2)),
            hash: EventHash::default(),
            events_processed: 0,
            network,
            nodes,
            node_by_member_id: (0..plan.initial_members).map(|member| (member_id(member), member)).collect(),
            operator: (matches!(kind, WorldKind::Members | WorldKind::Joins))
                .then(|| operator::Operator::new(rng.fork(3), &plan)),
            joiners: (kind == WorldKind::Joins).then(|| joiners::Joiners::generate(options.seed, plan.wipes)),
            moves: None,
            other_oracles: BTreeMap::new(),
            disk_fill: has_small_disks.then(full_disk::FullDiskState::new),
            // The lock keys would have to be deleted too in order to free space.
            lock_clients: if has_small_disks {
                None
            } else {
                locks::LockClients::generate(options.seed, plan.members)
            },
            peer_requests: BTreeMap::new(),
            clients,
            pending_requests: BTreeMap::new(),
            oracle: Oracle::bootstrapped(&bootstrap::initial_members(kind, plan.initial_members)),
            leaders: BTreeMap::new(),
            faults_active: true,
            draining: false,
            corrupted_member: None,
            lease_partition: None,
            snapshot_interruption: None,
            rot_in_snapshot: None,
            rot_was_received: false,
            scrub_rounds: 0,
            scrub_due_at: 0,
            settled_since: None,
            leftover_check_at: 0,
            counts: BTreeMap::new(),
            budget_share: BudgetShare::FULL,
            interceptor: None,
            older_version_last_seen_at: 0,
            clock_frozen_until: None,
            first_new_kind_index: Default::default(),
            options,
            kind,
            plan,
            settings,
            rng,
        }
    }

    fn heal_nanos_max(&self) -> u64 {
        if self.joiners.is_some() { joiners::HEAL_NANOS_MAX } else { HEAL_NANOS_MAX }
    }

    fn trace(&self, message: impl FnOnce() -> String) {
        if self.options.trace {
            println!("{:>14.6} ms  {}", self.events.now() as f64 / 1e6, message());
        }
    }

    /// Returns false for the member that has a planted bug which the other members must detect. No client
    /// uses that member.
    fn is_checked(&self, member: usize) -> bool {
        !(self.options.mutant.affects_one_member() && member == 1)
    }

    fn count(&mut self, name: &'static str) {
        *self.counts.entry(name).or_default() += 1;
    }

    fn run(&mut self) -> CheckResult {
        self.trace(|| format!("{:?}\n{:?}", self.plan, self.settings));
        for member in 0..self.plan.initial_members {
            self.start(member)?;
        }
        if self.operator.is_some() {
            self.events.schedule_at(0, WorldEvent::Operator);
        }
        if self.joiners.is_some() {
            self.events.schedule_at(0, WorldEvent::Maintenance);
        }
        self.start_clients();
        let first = self.rng.exponential(self.plan.fault_interval_nanos);
        self.events.schedule_at(first, WorldEvent::Fault);
        self.events.schedule_at(self.plan.fault_phase_nanos, WorldEvent::FaultsEnd);
        self.run_to_completion()
    }

    /// Processes the next event. Returns false if there is none.
    fn step(&mut self) -> CheckResult<bool> {
        let Some(event) = self.events.pop() else { return Ok(false) };
        self.events_processed += 1;
        self.hash.add_number(self.events.now());
        self.handle_event(event)?;
        Ok(true)
    }

    /// Runs until the clients have stopped and all members have converged, and then checks the final state.
    fn run_to_completion(&mut self) -> CheckResult {
        while self.step()? {
            if self.draining && self.is_settled() && self.all_records_intact()? && self.has_no_leftovers()? {
                self.check_idle_memory()?;
                self.check_final_state()?;
                return self.check_no_leaks();
            }
        }
        Ok(())
    }

    fn handle_event(&mut self, event: WorldEvent) -> CheckResult {
        match event {
            WorldEvent::Wake { member, epoch, stage } => self.wake(member, epoch, stage),
            WorldEvent::HandOff { member, epoch, input } => {
                if self.nodes[member].epoch == epoch {
                    if let StageInput::Log(LogInput::Unreachable { to }) = &input {
                        self.on_connection_lost(member, *to);
                    }
                    if let StageInput::Log(LogInput::MembersReported { members, .. }) = &input {
                        self.learn_addresses(member, members);
                    }
                    self.enqueue_input(member, input)?;
                }
                Ok(())
            }
            WorldEvent::Frame { from, to, origin, bytes } => self.on_frame_arrived(from, to, origin, bytes),
            WorldEvent::Respond { member, epoch, seq, response } => match self
                .pending_requests
                .remove(&(member, epoch, seq))
            {
                Some((operator::OPERATOR_CLIENT, operation)) => self.on_change_outcome(operation, response),
                Some((joiners::OPERATOR_WRITE_CLIENT, operation)) => {
                    self.on_operator_response(operation, response)
                }
                Some((admissions::ADMISSION_CLIENT, operation)) => {
                    self.on_admission_response(operation, response)
                }
                Some((client, operation)) => self.on_response(client, operation, response),
                None => Ok(()),
            },
            WorldEvent::Dial { from, epoch, to } => self.on_dial(from, epoch, to),
            WorldEvent::MemberListRequest { from, from_epoch, to, of } => {
                self.on_member_list_request(from, from_epoch, to, of)
            }
            WorldEvent::JoinRequest { request_id } => self.on_join_request(request_id),
            WorldEvent::JoinResponse { request_id, reply } => self.on_join_response(request_id, Ok(reply)),
            WorldEvent::JoinConnectionLost { request_id } => {
                self.on_join_response(request_id, Err("the connection broke".to_owned()))
            }
            WorldEvent::AdmissionResumed { admission, epoch } => {
                self.on_admission_pause_over(admission, epoch)
            }
            WorldEvent::RetryJoin { node, epoch } => self.retry_join(node, epoch),
            WorldEvent::Moved { member, epoch, request_id, offer, reply } => {
                self.on_move_recorded(member, epoch, request_id, offer, reply)
            }
            WorldEvent::Maintenance => self.run_member_maintenance(),
            WorldEvent::Operator if self.joiners.is_some() => self.step_joiners(),
            WorldEvent::Operator => self.step_operator(),
            WorldEvent::ChangeOutcome { operation, response } => self.on_change_outcome(operation, response),
            WorldEvent::ClientOutcome { client: operator::OPERATOR_CLIENT, operation, response } => {
                self.on_change_outcome(operation, response)
            }
            WorldEvent::ClientOutcome { client: joiners::OPERATOR_WRITE_CLIENT, operation, response } => {
                self.on_operator_response(operation, response)
            }
            WorldEvent::ClientOutcome { client: admissions::ADMISSION_CLIENT, operation, response } => {
                self.on_admission_response(operation, response)
            }
            WorldEvent::ClientOutcome { client, operation, response } => {
                self.on_response(client, operation, response)
            }
            WorldEvent::LockClient { number } => self.step_lock_client(number),
            WorldEvent::Client { client } => self.step_client(client),
            WorldEvent::Watch { client } => self.run_watch_iteration(client),
            WorldEvent::Crash { member, epoch, kind, down_nanos } => {
                if self.nodes[member].epoch == epoch {
                    self.crash(member, kind, down_nanos);
                }
                Ok(())
            }
            WorldEvent::Restart { member } => {
                self.nodes[member].restart_pending = false;
                self.start(member)
            }
            WorldEvent::Fault => {
                self.inject_next_fault();
                Ok(())
            }
            WorldEvent::HealNetwork => {
                if !self.is_lease_partition_active() {
                    self.network.heal();
                }
                Ok(())
            }
            WorldEvent::HealDisk { member } => {
                self.nodes[member].disk.set_faults(crate::disk::DiskFaults::default());
                Ok(())
            }
            WorldEvent::FaultsEnd => {
                self.end_faults();
                Ok(())
            }
            WorldEvent::Scrub { member, epoch } => {
                if self.nodes[member].epoch == epoch {
                    self.scrub(member);
                }
                Ok(())
            }
            WorldEvent::LeasesExpired => {
                let alive = self.oracle.reference().leases();
                ensure!(
                    alive == 0,
                    "{alive} leases are still alive {} s after the last possible renewal",
                    LEASES_END_NANOS_MAX / SECOND
                );
                let deadline = self.oracle.tree.reference().next_deadline();
                ensure!(deadline.is_none(), "a tree node outlived its deadline {deadline:?}");
                Ok(())
            }
            WorldEvent::ScriptTimer => Ok(()),
            // The world has settled and only waits for leftover files to be removed.
            WorldEvent::Deadline if self.settled_since.is_some() => Ok(()),
            WorldEvent::Deadline => {
                let seconds = self.heal_nanos_max() / SECOND;
                Err(Violation(format!(
                    "the members have not all recovered and converged {seconds} s after the faults ended: {}",
                    self.describe()
                )))
            }
        }
    }

    /// Returns whether every member is running (or has failed for a valid reason), is idle, and has applied
    /// and published the whole log, and whether no lease remains.
    fn is_settled(&self) -> bool {
        let end = self.oracle.committed_index();
        let must_be_running = |member: usize| self.operator.is_none() || self.is_member(member);
        self.pending_requests.is_empty()
            && self.oracle.reference().leases() == 0
            && self.oracle.tree.reference().next_deadline().is_none()
            && self.oracle.staged.is_empty()
            && (self.joiners.is_none() || (self.all_joins_complete() && self.other_clusters_settled()))
            && self.nodes.iter().enumerate().all(|(member, node)| match &node.running {
                _ if !must_be_running(member) => true,
                Some(running) => {
                    running.stages.apply.applied_index() == end
                        && running.status.replayed
                        && !running.stages.apply.has_work()
                        && running.queues.iter().all(|queue| queue.waiting.is_empty())
                }
                None => node.failed_permanently && self.operator.is_none(),
            })
    }

    /// Returns the ID of the member on a node.
    fn id_of(&self, member: usize) -> MemberId {
        self.nodes[member].identity.member
    }

    /// Returns whether the committed log lists this node's member as a member of the cluster.
    fn is_member(&self, member: usize) -> bool {
        self.oracle.members.is_member(self.id_of(member))
    }
}

fn member_id(member: usize) -> MemberId {
    MemberId(member as u64 + 1)
}
