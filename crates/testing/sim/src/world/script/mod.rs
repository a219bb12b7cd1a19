//! A world that follows a script: what goes wrong, and what is asked of whom, is said step by step instead of drawn.
//!
//! A script waits for what it needs ([`Script::until`]), in virtual time; the seed decides all that is left open: delays,
//! what a disk loses, who is elected. Everything is judged as in any other world, and in the end everything is healed, every
//! member has to serve, and all have to hold what the log says.
//!
//! Invariant: a script that cannot get what it waits for is a violation, not a success.

mod disks;
mod faults;
mod joins;
mod messages;
mod requests;
mod survivor;

use bytes::Bytes;
use quorate_ids::{LogIndex, Revision, Term};
use quorate_models::keys::{
    self, Command, KeysError, LeaseStatus, Put, RangeEnd, RangeQuery, RangeResult, KeysResult,
};
use quorate_models::{ModelId, tree};
use quorate_replica::joining::JoinPolicy;
use quorate_replica::pipeline::{StageInput, LogInput, Stage};
use quorate_replica::{ProposalResult as Replied, RequestError, ReplicaStatus};
use quorate_store::Store;

use super::clients::{Client, Delivery, Pending};
use super::newcomers::Way;
use super::tree::TreeClient;
use super::{Event, Kind, MILLI, SECOND, Settings, World};
use crate::disk::CrashKind;
use crate::nemesis::{Plan, Shape};
use crate::oracle::{Checked, Oracle, Violation, Watched, ensure};
use crate::report::{Options, Outcome};
use crate::rng::Rng;
use crate::workload::{Mix, TreeMix};
pub(super) use messages::Intercept;
pub use survivor::Left;

/// A script waits so long for anything at most.
const WAIT_NANOS_MAX: u64 = 120 * SECOND;
/// Longer than any script takes.
const FOR_GOOD_NANOS: u64 = 3_600 * SECOND;
/// Between two tries of something that has to be done in the end.
const RETRY_NANOS: u64 = 20 * MILLI;

/// What the world of a script is like; what is not said here is drawn from the seed.
#[derive(Clone, Copy)]
pub struct Setting {
    pub kind: Kind,
    /// Machines whose members found the cluster, and all machines.
    pub founders: usize,
    pub machines: usize,
    /// The founders run when the script begins.
    pub starts_founders: bool,
    /// Clients that ask for what they like all the while.
    pub load: usize,
    /// Where machines join by request: how.
    pub way: Way,
    /// And whom the members let in.
    pub admits: JoinPolicy,
    /// Changes what was drawn.
    pub tune: fn(&mut Plan, &mut Settings),
}

/// What a scripted request came to.
#[derive(Clone, Debug)]
pub enum Told {
    Answer {
        index: LogIndex,
        reply: Replied,
    },
    Read(RangeResult),
    ReadRefused(KeysError),
    Lease(LeaseStatus),
    Refused(RequestError),
    /// The member died, or nothing came.
    Nothing,
}

impl Told {
    pub(super) fn of(delivery: &Delivery) -> Option<Self> {
        Some(match delivery {
            Delivery::Answer(applied) => Self::Answer { index: applied.index, reply: applied.reply.clone() },
            // What is read then is told.
            Delivery::ReadFrom { .. } => return None,
            Delivery::Lease(answer) => Self::Lease(*answer),
            Delivery::Refused(error) => Self::Refused(error.clone()),
            Delivery::Gone | Delivery::TimedOut => Self::Nothing,
        })
    }

    /// Whether it was done.
    #[must_use]
    pub fn is_done(&self) -> bool {
        matches!(self, Self::Answer { .. } | Self::Read(_) | Self::Lease(_))
    }
}

/// A client's part of a script.
#[derive(Default)]
pub(super) struct Scripted {
    pub told: Option<Told>,
    /// Somebody waits for it.
    awaited: bool,
}

/// A request that was made.
#[derive(Debug)]
#[must_use]
pub struct Asked(usize);

/// A watch that goes where the script sends it.
#[derive(Clone, Copy)]
pub struct Watcher(usize);

/// One scripted run.
pub struct Script {
    world: World,
    starts_founders: bool,
}

/// Runs a script to its end.
#[must_use]
pub fn run(options: Options, setting: Setting, steps: fn(&mut Script) -> Checked) -> Outcome {
    let mut script = Script::new(options, setting);
    let violation = script.run(steps).err();
    script.world.outcome(violation)
}

impl Script {
    fn new(options: Options, setting: Setting) -> Self {
        let mut rng = Rng::new(options.seed);
        let mut plan = Plan::quiet(&mut rng, setting.founders, setting.machines, setting.load);
        let mut settings = Settings::draw(&mut rng);
        // Nothing is refused for want of a place in a queue.
        (settings.proposals_max, settings.reads_max, settings.apply_lag_entries_max) = (1024, 1024, 5_000);
        (setting.tune)(&mut plan, &mut settings);
        let mut world = World::with(options, setting.kind, plan, settings, rng);
        world.lockers = None;
        if let Some(newcomers) = &mut world.newcomers {
            newcomers.way = setting.way;
            newcomers.admits = setting.admits;
        }
        Self { world, starts_founders: setting.starts_founders }
    }

    fn run(&mut self, steps: fn(&mut Self) -> Checked) -> Checked {
        if self.world.newcomers.is_some() {
            self.world.events.at(0, Event::Look);
        }
        if self.starts_founders {
            for member in 0..self.world.plan.founders {
                self.world.start(member)?;
            }
        }
        self.world.begin_to_ask();
        steps(self)?;
        self.finish()
    }

    /// Everything is healed and started; all serve, and agree.
    fn finish(&mut self) -> Checked {
        self.world.intercept = None;
        self.world.end_storm();
        for member in 0..self.members() {
            self.resume(member);
            self.start(member)?;
        }
        if self.world.operator.is_some() {
            self.world.events.after(0, Event::Operator);
        }
        while !self.world.draining {
            let counts = |member: &usize| self.world.operator.is_none() || self.world.is_member(*member);
            let serving = (0..self.members()).filter(counts);
            let serving = serving.filter(|member| self.world.serving_clients(*member).is_some());
            for member in serving.collect::<Vec<_>>() {
                let read = self.ask_read(member, "k")?;
                self.hear(read)?;
            }
            self.pass(RETRY_NANOS)?;
        }
        self.world.run_to_the_end()
    }

    // ---- time ----

    /// Goes on until `condition` holds. `what` names it where it never does.
    pub fn until(&mut self, what: &str, mut condition: impl FnMut(&Self) -> bool) -> Checked {
        let deadline = self.now() + WAIT_NANOS_MAX;
        while !condition(self) {
            let goes_on = self.world.step()?;
            ensure!(
                goes_on && self.now() < deadline,
                "the script waited in vain for this: {what}{}",
                self.world.describe()
            );
        }
        self.say(|| format!("now: {what}"));
        Ok(())
    }

    /// Lets time pass, where time itself is what matters.
    pub fn pass(&mut self, nanos: u64) -> Checked {
        let until = self.now() + nanos;
        self.world.events.at(until, Event::Waited);
        while self.now() < until && self.world.step()? {}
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

    /// A number below `below` that the seed decides.
    pub fn draw(&mut self, below: u64) -> u64 {
        self.world.rng.below(below)
    }

    fn say(&self, what: impl FnOnce() -> String) {
        self.world.trace(|| format!("script: {}", what()));
    }

    // ---- what is so ----

    #[must_use]
    pub fn members(&self) -> usize {
        self.world.plan.members
    }

    /// What a member that runs says of itself.
    #[must_use]
    pub fn status(&self, member: usize) -> Option<&ReplicaStatus> {
        self.world.machines[member].running.as_ref().map(|running| &running.status)
    }

    #[must_use]
    pub fn leads(&self, member: usize) -> bool {
        self.status(member).is_some_and(|status| status.is_leader)
    }

    #[must_use]
    pub fn term(&self, member: usize) -> Term {
        self.status(member).map_or(Term(0), |status| status.term)
    }

    #[must_use]
    pub fn applied(&self, member: usize) -> LogIndex {
        let running = self.world.machines[member].running.as_ref();
        running.map_or(LogIndex::ZERO, |running| running.stages.apply.applied_index())
    }

    /// How often something was counted.
    #[must_use]
    pub fn counted(&self, what: &str) -> u64 {
        self.world.counts.get(what).copied().unwrap_or(0)
    }

    /// Waits until somebody leads the newest term, and has applied an entry of that term.
    pub fn leader(&mut self) -> Checked<usize> {
        self.leader_among(&(0..self.members()).collect::<Vec<_>>())
    }

    /// The same among these.
    pub fn leader_among(&mut self, members: &[usize]) -> Checked<usize> {
        let lead = |script: &Self| {
            let leader = script.world.leader().filter(|leader| members.contains(leader))?;
            let status = script.status(leader)?;
            let newest = members.iter().map(|member| script.term(*member)).max();
            let inherited = script.world.oracle.committed_index();
            let up =
                status.applied >= inherited && script.world.oracle.term_at(status.applied) == status.term;
            (newest == Some(status.term) && up).then_some(leader)
        };
        self.until("somebody leads", |script| lead(script).is_some())?;
        Ok(lead(self).expect("somebody leads"))
    }

    /// Has this member lead.
    pub fn elect(&mut self, member: usize) -> Checked {
        for _ in 0..100 {
            if self.leader()? == member {
                return Ok(());
            }
            self.ask_to_lead(member)?;
        }
        Err(Violation(format!("leadership does not move to member {member}")))
    }

    /// Has this member lead, whatever is applied by now.
    pub fn elect_at_once(&mut self, member: usize) -> Checked {
        for _ in 0..100 {
            if self.leads(member) {
                return Ok(());
            }
            self.ask_to_lead(member)?;
        }
        Err(Violation(format!("leadership does not move to member {member}")))
    }

    fn ask_to_lead(&mut self, member: usize) -> Checked {
        let to = self.world.id_of(member);
        for at in 0..self.members() {
            self.world.push(at, StageInput::Log(LogInput::TransferLeadership { to }))?;
        }
        let patience = self.now() + self.election_timeout_nanos();
        while self.now() < patience && !self.leads(member) {
            self.pass(MILLI)?;
        }
        Ok(())
    }

    // ---- watching ----

    /// A watch of all keys from the first revision on.
    pub fn watch(&mut self) -> Watcher {
        let client = self.client();
        let this = &mut self.world.clients[client];
        this.script = Some(Scripted { told: None, awaited: true });
        this.watched =
            Watched { key: Bytes::from_static(b"\0"), end: RangeEnd::Unbounded, next: Revision(2) };
        Watcher(client)
    }

    /// The watcher takes what this member has for it, as much as a watcher takes at a time: judged as any watch is.
    pub fn look(&mut self, watcher: Watcher, member: usize) -> Checked {
        self.world.clients[watcher.0].watches_at = member;
        self.world.watch_there(watcher.0)
    }

    /// The first revision that the watcher has not seen.
    #[must_use]
    pub fn next_of(&self, watcher: Watcher) -> Revision {
        self.world.clients[watcher.0].watched.next
    }

    /// The watcher takes from this member all that there is.
    pub fn watch_all(&mut self, watcher: Watcher, member: usize) -> Checked {
        let deadline = self.now() + WAIT_NANOS_MAX;
        while self.next_of(watcher).0 <= self.oracle().reference().revision() {
            ensure!(self.now() < deadline, "a watch at member {member} stops at {}", self.next_of(watcher));
            self.look(watcher, member)?;
            self.pass(MILLI)?;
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
