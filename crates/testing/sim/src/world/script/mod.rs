//! A scripted world, in which faults and requests are specified step by step instead of chosen at random.
//!
//! A script waits for conditions in virtual time ([`Script::wait_until`]). The seed decides everything that
//! the script leaves open, such as delays, which writes a disk loses and which member is elected. The same
//! checks apply as in any other world. At the end, all faults are healed, and every member must serve
//! requests and hold the state that the log implies.
//!
//! Invariant: a wait that times out is reported as a violation, never as a success.

mod disks;
mod erasures;
mod faults;
mod force_new_cluster;
mod joins;
mod messages;
mod moves;
mod requests;

use bytes::Bytes;
use quorate_ids::{LogIndex, Revision, Term};
use quorate_models::keys::{
    self, Command, KeysError, KeysResult, LeaseStatus, Put, RangeEnd, RangeQuery, RangeResult,
};
use quorate_models::{ModelId, tree};
use quorate_replica::joining::JoinPolicy;
use quorate_replica::pipeline::{LogInput, Stage, StageInput};
use quorate_replica::{ProposalResult as Replied, ReplicaStatus, RequestError};
use quorate_store::Store;

use super::clients::{ClientResponse, PendingOperation, SimClient};
use super::joiners::JoinMethod;
use super::tree::TreeClient;
use super::{MILLI, MemberSettings, SECOND, World, WorldEvent, WorldKind};
use crate::disk::CrashKind;
use crate::nemesis::{FaultPlan, PartitionShape};
use crate::oracle::{CheckResult, KeyWatchCursor, Oracle, Violation, ensure};
use crate::report::{RunOptions, RunOutcome};
use crate::rng::Rng;
use crate::workload::{TreeMix, WorkloadMix};
pub use force_new_cluster::OnDiskState;
pub(super) use messages::MessageInterceptor;

/// The timeout for every wait in a script.
const WAIT_NANOS_MAX: u64 = 120 * SECOND;
/// A duration longer than any script runs.
const FOREVER_NANOS: u64 = 3_600 * SECOND;
/// The delay between two attempts of an operation that must eventually succeed.
const RETRY_NANOS: u64 = 20 * MILLI;

/// The configuration of a scripted world. Everything else is derived from the seed.
#[derive(Clone, Copy)]
pub struct ScriptConfig {
    pub kind: WorldKind,
    /// The number of initial members.
    pub initial_members: usize,
    /// The total number of nodes.
    pub nodes: usize,
    /// Whether the initial members are running when the script begins.
    pub starts_initial_members: bool,
    /// The number of clients that send random requests in the background.
    pub background_clients: usize,
    /// How nodes join, in worlds where they join by request.
    pub join_method: JoinMethod,
    /// Which joining nodes the members admit.
    pub join_policy: JoinPolicy,
    /// Adjusts the randomly generated plan and settings.
    pub tune: fn(&mut FaultPlan, &mut MemberSettings),
}

/// The result of a scripted request.
#[derive(Clone, Debug)]
pub enum RequestOutcome {
    Applied {
        index: LogIndex,
        reply: Replied,
    },
    Read(RangeResult),
    ReadRejected(KeysError),
    Lease(LeaseStatus),
    Rejected(RequestError),
    /// The member crashed or the request timed out.
    NoResponse,
}

impl RequestOutcome {
    pub(super) fn from_response(response: &ClientResponse) -> Option<Self> {
        Some(match response {
            ClientResponse::Applied(applied) => {
                Self::Applied { index: applied.index, reply: applied.reply.clone() }
            }
            // The result is reported after the read has been executed.
            ClientResponse::ReadIndex { .. } => return None,
            ClientResponse::Lease(result) => Self::Lease(*result),
            ClientResponse::Rejected(error) => Self::Rejected(error.clone()),
            ClientResponse::MemberCrashed | ClientResponse::TimedOut => Self::NoResponse,
        })
    }

    /// Returns whether the request succeeded.
    #[must_use]
    pub fn is_success(&self) -> bool {
        matches!(self, Self::Applied { .. } | Self::Read(_) | Self::Lease(_))
    }
}

/// The state of a client that a script controls.
#[derive(Default)]
pub(super) struct ScriptedClient {
    pub outcome: Option<RequestOutcome>,
    /// Whether the script is waiting for this client's result.
    is_awaited: bool,
}

/// A handle to a request in flight.
#[derive(Debug)]
#[must_use]
pub struct PendingRequest(usize);

/// A handle to a watch whose member the script chooses.
#[derive(Clone, Copy)]
pub struct ScriptedWatch(usize);

/// A scripted run.
pub struct Script {
    world: World,
    starts_initial_members: bool,
}

/// Runs a script to completion.
#[must_use]
pub fn run(options: RunOptions, config: ScriptConfig, steps: fn(&mut Script) -> CheckResult) -> RunOutcome {
    let mut script = Script::new(options, config);
    let violation = script.run(steps).err();
    script.world.outcome(violation)
}

impl Script {
    fn new(options: RunOptions, config: ScriptConfig) -> Self {
        let mut rng = Rng::new(options.seed);
        let mut plan =
            FaultPlan::quiet(&mut rng, config.initial_members, config.nodes, config.background_clients);
        let mut settings = MemberSettings::generate(&mut rng);
        // Make the queues large enough that no request is rejected because one is full.
        (settings.proposals_max, settings.reads_max, settings.apply_lag_entries_max) = (1024, 1024, 5_000);
        (config.tune)(&mut plan, &mut settings);
        let mut world = World::from_parts(options, config.kind, plan, settings, rng);
        world.lock_clients = None;
        if let Some(joiners) = &mut world.joiners {
            joiners.method = config.join_method;
            joiners.join_policy = config.join_policy;
        }
        Self { world, starts_initial_members: config.starts_initial_members }
    }

    fn run(&mut self, steps: fn(&mut Self) -> CheckResult) -> CheckResult {
        if self.world.joiners.is_some() {
            self.world.events.schedule_at(0, WorldEvent::Maintenance);
        }
        if self.starts_initial_members {
            for member in 0..self.world.plan.initial_members {
                self.world.start(member)?;
            }
        }
        self.world.start_clients();
        steps(self)?;
        self.finish()
    }

    /// Heals all faults, starts all members, and checks that they all serve requests and agree.
    fn finish(&mut self) -> CheckResult {
        self.world.interceptor = None;
        self.world.end_faults();
        for member in 0..self.members() {
            self.resume(member);
            self.start(member)?;
        }
        if self.world.operator.is_some() {
            self.world.events.schedule_after(0, WorldEvent::Operator);
        }
        while !self.world.draining {
            let is_expected = |member: &usize| self.world.operator.is_none() || self.world.is_member(*member);
            let serving = (0..self.members()).filter(is_expected);
            let serving = serving.filter(|member| self.world.serving_clients(*member).is_some());
            for member in serving.collect::<Vec<_>>() {
                let read = self.send_read(member, "k")?;
                self.wait_for_outcome(read)?;
            }
            self.advance(RETRY_NANOS)?;
        }
        self.world.run_to_completion()
    }

    // ---- Time ----

    /// Runs the world until `condition` is true. On timeout, the violation includes `description`.
    pub fn wait_until(&mut self, description: &str, mut condition: impl FnMut(&Self) -> bool) -> CheckResult {
        let deadline = self.now() + WAIT_NANOS_MAX;
        while !condition(self) {
            let has_events = self.world.step()?;
            ensure!(
                has_events && self.now() < deadline,
                "the script timed out waiting for this condition: {description}{}",
                self.world.describe()
            );
        }
        self.trace(|| format!("condition met: {description}"));
        Ok(())
    }

    /// Advances virtual time by `nanos`. Use this only if elapsed time itself matters.
    pub fn advance(&mut self, nanos: u64) -> CheckResult {
        let deadline = self.now() + nanos;
        self.world.events.schedule_at(deadline, WorldEvent::ScriptTimer);
        while self.now() < deadline && self.world.step()? {}
        Ok(())
    }

    #[must_use]
    pub fn now(&self) -> u64 {
        self.world.events.now()
    }

    #[must_use]
    pub fn election_timeout_nanos(&self) -> u64 {
        self.world.settings.tick_nanos * self.world.settings.election_ticks as u64
    }

    /// Returns a seeded random number less than `bound`.
    pub fn random_below(&mut self, bound: u64) -> u64 {
        self.world.rng.below(bound)
    }

    fn trace(&self, message: impl FnOnce() -> String) {
        self.world.trace(|| format!("script: {}", message()));
    }

    // ---- State ----

    #[must_use]
    pub fn members(&self) -> usize {
        self.world.plan.members
    }

    /// Returns the status of a member, if it is running.
    #[must_use]
    pub fn status(&self, member: usize) -> Option<&ReplicaStatus> {
        self.world.nodes[member].running.as_ref().map(|running| &running.status)
    }

    #[must_use]
    pub fn is_leader(&self, member: usize) -> bool {
        self.status(member).is_some_and(|status| status.is_leader)
    }

    #[must_use]
    pub fn term(&self, member: usize) -> Term {
        self.status(member).map_or(Term(0), |status| status.term)
    }

    #[must_use]
    pub fn applied(&self, member: usize) -> LogIndex {
        let running = self.world.nodes[member].running.as_ref();
        running.map_or(LogIndex::ZERO, |running| running.stages.apply.applied_index())
    }

    /// Returns the value of a counter.
    #[must_use]
    pub fn counter(&self, name: &str) -> u64 {
        self.world.counts.get(name).copied().unwrap_or(0)
    }

    /// Waits until a member is the leader of the newest term and has applied an entry of that term, and
    /// returns that member.
    pub fn wait_for_leader(&mut self) -> CheckResult<usize> {
        self.wait_for_leader_among(&(0..self.members()).collect::<Vec<_>>())
    }

    /// Like [`Self::wait_for_leader`], but considers only `members`.
    pub fn wait_for_leader_among(&mut self, members: &[usize]) -> CheckResult<usize> {
        let find_leader = |script: &Self| {
            let leader = script.world.leader().filter(|leader| members.contains(leader))?;
            let status = script.status(leader)?;
            let newest = members.iter().map(|member| script.term(*member)).max();
            let inherited = script.world.oracle.committed_index();
            let is_caught_up =
                status.applied >= inherited && script.world.oracle.term_at(status.applied) == status.term;
            (newest == Some(status.term) && is_caught_up).then_some(leader)
        };
        self.wait_until("a leader is elected", |script| find_leader(script).is_some())?;
        Ok(find_leader(self).expect("a leader was elected"))
    }

    /// Makes `member` the leader and waits until it has applied an entry of its term.
    pub fn elect(&mut self, member: usize) -> CheckResult {
        for _ in 0..100 {
            if self.wait_for_leader()? == member {
                return Ok(());
            }
            self.request_leadership_transfer(member)?;
        }
        Err(Violation(format!("leadership was not transferred to member {member}")))
    }

    /// Makes `member` the leader without waiting for it to apply anything.
    pub fn elect_without_waiting(&mut self, member: usize) -> CheckResult {
        for _ in 0..100 {
            if self.is_leader(member) {
                return Ok(());
            }
            self.request_leadership_transfer(member)?;
        }
        Err(Violation(format!("leadership was not transferred to member {member}")))
    }

    fn request_leadership_transfer(&mut self, member: usize) -> CheckResult {
        let to = self.world.id_of(member);
        for at in 0..self.members() {
            self.world.enqueue_input(at, StageInput::Log(LogInput::TransferLeadership { to }))?;
        }
        let deadline = self.now() + self.election_timeout_nanos();
        while self.now() < deadline && !self.is_leader(member) {
            self.advance(MILLI)?;
        }
        Ok(())
    }

    /// Requests a member's status, which must not be older than what it served before a restart.
    pub fn request_status(&mut self, member: usize) -> CheckResult {
        self.world.check_status_report(member)
    }

    // ---- Watches ----

    /// Creates a watch on all keys that starts at the first revision.
    pub fn watch(&mut self) -> ScriptedWatch {
        let client = self.idle_client();
        let state = &mut self.world.clients[client];
        state.script = Some(ScriptedClient { outcome: None, is_awaited: true });
        state.watched =
            KeyWatchCursor { key: Bytes::from_static(b"\0"), end: RangeEnd::Unbounded, next: Revision(2) };
        ScriptedWatch(client)
    }

    /// Lets the watcher receive one batch of events from `member`. The usual watch checks apply.
    pub fn poll_watch(&mut self, watcher: ScriptedWatch, member: usize) -> CheckResult {
        self.world.clients[watcher.0].watch_member = member;
        self.world.poll_watch_on_current_member(watcher.0)
    }

    /// Returns the first revision that the watcher has not yet received.
    #[must_use]
    pub fn next_revision(&self, watcher: ScriptedWatch) -> Revision {
        self.world.clients[watcher.0].watched.next
    }

    /// Lets the watcher receive all events from `member`, up to the current revision.
    pub fn watch_all(&mut self, watcher: ScriptedWatch, member: usize) -> CheckResult {
        let deadline = self.now() + WAIT_NANOS_MAX;
        while self.next_revision(watcher).0 <= self.oracle().reference().revision() {
            ensure!(
                self.now() < deadline,
                "the watch on member {member} is stuck at revision {}",
                self.next_revision(watcher)
            );
            self.poll_watch(watcher, member)?;
            self.advance(MILLI)?;
        }
        Ok(())
    }
}

#[must_use]
pub fn put(key: &str, value: &str) -> Command {
    Command::Put(Put {
        key: Bytes::copy_from_slice(key.as_bytes()),
        value: Bytes::copy_from_slice(value.as_bytes()),
        lease: 0,
        prev_kv: false,
        ignore_value: false,
        ignore_lease: false,
    })
}
