//! The clients: each has one request under way, and one watch over its whole life.
//!
//! Invariant: each request ends once, with an answer, a refusal (it did not happen), or an unknown outcome.

use bytes::Bytes;
use quorate_ids::{LogIndex, RequestOrigin, Revision};
use quorate_models::accounts::users_state;
use quorate_models::keys::{
    self, Command, KeysError, LeaseStatus, LeaseQuery, RangeEnd, RangeQuery, KeysResult,
};
use quorate_models::tree::GetQuery;
use quorate_models::{Authorization, ModelId, Query, CommandResult as ModelReply, streams};
use quorate_replica::pipeline::{StageInput, LogInput};
use quorate_replica::{AppliedResult, ProposalResult as Replied, RequestError};
use quorate_store::Pin;

use super::founding::CLUSTER;
use super::loading::{load_range, load_reply};
use super::script::{Scripted, Told};
use super::stages::hash_of;
use super::tree::TreeClient;
use super::{Event, HEAL_NANOS_MAX, Kind, LEASES_END_NANOS_MAX, MILLI, SECOND, World, memory};
use crate::oracle::{Checked, Floor, Violation, Watched, ensure};
use crate::rng::Rng;
use crate::workload::{JobsMix, JobsWishes, Mix, Staging, StreamsWishes, TreeMix, UserWishes, Wish, Wishes};

/// A client waits for this long; members give up before.
const PATIENCE_NANOS: u64 = 12 * SECOND;
/// Operations that each member must serve after the faults ended.
const SERVED_MIN: u64 = 5;

/// What a client hears.
pub enum Delivery {
    Answer(Box<AppliedResult>),
    ReadFrom {
        index: LogIndex,
    },
    Lease(LeaseStatus),
    Refused(RequestError),
    /// The member died.
    Gone,
    TimedOut,
}

pub(super) enum Pending {
    /// The pin keeps what the answer will name: old values are read once it is here.
    Command {
        origin: RequestOrigin,
        since: u64,
        pin: Pin,
    },
    Lease {
        id: i64,
        since: u64,
    },
    Read {
        query: RangeQuery,
        floor: Floor,
    },
    TreeRead {
        get: GetQuery,
        floor: Floor,
    },
}

pub struct Client {
    pub(super) rng: Rng,
    wishes: Wishes,
    /// The member that it talks to.
    pub(super) at: usize,
    /// Counts requests.
    pub(super) operation: u64,
    pub(super) pending: Option<Pending>,
    pub(super) watched: Watched,
    pub(super) watches_at: usize,
    pub(super) tree: TreeClient,
    pub(super) jobs: JobsWishes,
    pub(super) streams: StreamsWishes,
    /// Where clients of keys say who they are.
    pub(super) users: Option<UserWishes>,
    /// Some of its commands come in pieces.
    pub(super) staging: Staging,
    /// Asks what a script has it ask, and nothing else.
    pub(super) script: Option<Scripted>,
}

impl Client {
    /// Clients that do nothing but keep leases alive; a seed without them is what it was before there were any.
    pub fn keepers(seed: u64, first: usize, members: usize) -> Vec<Self> {
        let mut rng = Rng::new(seed ^ 0x6b65_6570);
        let keeper = |client| {
            let tree = TreeClient::new(seed, client, TreeMix::none());
            Self::new(rng.fork(client as u64), client, Mix::of_leases(), members, tree)
        };
        (first..first + 3).map(keeper).collect()
    }

    /// Whether it does nothing but keep leases alive.
    pub fn keeps_leases(&self) -> bool {
        self.wishes.only_keeps()
    }

    /// It brings the keys of another store before it asks for anything else.
    pub fn begin_with_import(&mut self, rng: &mut Rng) {
        self.wishes.begin_with_import(rng);
    }

    pub fn is_importing(&self) -> bool {
        self.wishes.is_importing()
    }

    pub fn lost_touch(&mut self) {
        self.wishes.lost_touch();
    }

    pub fn new(mut rng: Rng, client: usize, mix: Mix, members: usize, tree: TreeClient) -> Self {
        let at = rng.below(members as u64) as usize;
        let (key, end) = match rng.below(3) {
            0 => (Bytes::from_static(b"k000"), RangeEnd::Single),
            1 => (Bytes::from_static(b"k"), RangeEnd::Before(Bytes::from_static(b"k1"))),
            _ => (Bytes::from_static(b"\0"), RangeEnd::Unbounded),
        };
        Self {
            wishes: Wishes::new(rng.fork(1), client, mix),
            rng,
            at,
            operation: 0,
            pending: None,
            watched: Watched { key, end, next: Revision(2) },
            watches_at: at,
            tree,
            jobs: JobsWishes::new(0, client, JobsMix::none()),
            streams: StreamsWishes::none(),
            users: None,
            staging: Staging::none(),
            script: None,
        }
    }
}

impl World {
    /// The stages of a member that clients may ask: one of the cluster that was there from the start.
    pub(super) fn serving_clients(&self, member: usize) -> Option<&super::member::Running> {
        let machine = &self.machines[member];
        machine.serving(self.events.now()).filter(|_| machine.identity.cluster == CLUSTER)
    }

    /// A client asks for something, unless it waits for an answer or nobody is to ask any more.
    pub(super) fn client_turn(&mut self, client: usize) -> Checked {
        let this = &self.clients[client];
        if self.draining || this.pending.is_some() || this.script.is_some() {
            return Ok(());
        }
        let members = self.plan.members as u64;
        let stays_with = self.stays_with(client);
        let this = &mut self.clients[client];
        if this.rng.one_in(20) {
            this.at = this.rng.below(members) as usize;
        }
        this.at = stays_with.unwrap_or(this.at);
        let member = this.at;
        let judged = !(self.options.mutant.is_one_members_own() && member == 1);
        if self.serving_clients(member).is_none() || !judged {
            let this = &mut self.clients[client];
            this.at = this.rng.below(members) as usize;
            self.events.after(10 * MILLI, Event::Client { client });
            return Ok(());
        }
        let this = &mut self.clients[client];
        this.operation += 1;
        let operation = this.operation;
        if let Some(command) = self.wish_to_empty() {
            self.clients[client].staging.end();
            return self.propose(client, operation, member, ModelId::KEYS, keys::encode(&command));
        }
        let this = &mut self.clients[client];
        if let Some(command) = this.staging.next() {
            return self.propose(client, operation, member, ModelId::STAGED, command);
        }
        // The others wait for the end of an import: whatever else its client wants, every second turn is the import's.
        let is_for_import = this.is_importing() && operation.is_multiple_of(2);
        if !is_for_import && let Some(asked) = self.ask_other_models(client, operation, member) {
            return asked;
        }
        match self.clients[client].wishes.draw() {
            Wish::Command(command) => {
                let command = self.says_who(client, member, command);
                self.propose_any(client, operation, member, ModelId::KEYS, keys::encode(&command))
            }
            Wish::KeepAlive { lease } => {
                let (seq, _) = self.next_seq(member);
                self.clients[client].pending = Some(Pending::Lease { id: lease, since: self.events.now() });
                self.ask(client, operation, member, seq);
                self.push(member, StageInput::Log(LogInput::Query { seq, query: keep_alive(lease) }))
            }
            Wish::Read { query, linearizable: true } => {
                let (seq, _) = self.next_seq(member);
                let floor = self.oracle.floor();
                self.clients[client].pending = Some(Pending::Read { query, floor });
                self.ask(client, operation, member, seq);
                self.push(member, StageInput::Log(LogInput::Read { seq }))
            }
            Wish::Read { query, linearizable: false } => {
                if self.answers_alone(member) {
                    self.read(client, member, None, &query)?;
                }
                self.think(client);
                Ok(())
            }
        }
    }

    /// Asks for something that is not about keys. `None`: the client wants nothing of the kind.
    fn ask_other_models(&mut self, client: usize, operation: u64, member: usize) -> Option<Checked> {
        if let Some(wish) = self.clients[client].tree.wishes.draw() {
            return Some(self.ask_tree(client, operation, member, wish));
        }
        if let Some(command) = self.clients[client].jobs.draw() {
            return Some(self.ask_jobs(client, operation, member, &command));
        }
        if let Some(running) = &self.machines[member].running {
            self.clients[client].streams.look(&running.stages.store.read());
        }
        let command = self.clients[client].streams.draw()?;
        let command = self.with_accounts(client, member, command);
        Some(self.propose_any(client, operation, member, ModelId::STREAMS, streams::encode(&command)))
    }

    /// Not where others change keys, too, and do not say who they are.
    pub(super) fn draw_users(&mut self) {
        if self.lockers.is_none() && self.kind != Kind::Full {
            let users = UserWishes::draw(self.options.seed, self.clients.len()).into_iter().flatten();
            self.clients.iter_mut().zip(users).for_each(|(client, users)| client.users = Some(users));
        }
    }

    fn hears_of_users(&mut self, client: usize, reply: &KeysResult) {
        let (what, current) = match reply {
            KeysResult::UsersChanged { current, .. } => ("users: changed", current),
            KeysResult::StaleAuth { current, .. } => ("users: a command came too late for them", current),
            _ => return,
        };
        self.count(what);
        self.clients[client].users.iter_mut().for_each(|users| users.heard(*current));
    }

    /// Adds the current auth revision for two clients in three. The others send bare commands, as a member does for itself.
    fn with_accounts(&self, client: usize, member: usize, command: streams::Command) -> streams::Command {
        let Some(running) = self.machines[member].running.as_ref().filter(|_| !client.is_multiple_of(3))
        else {
            return command;
        };
        let revision = users_state(&running.stages.store.read()).revision;
        let authority = Authorization { revision, user: None };
        streams::Command::Authorized { authority, command: Box::new(command) }
    }

    /// Until an import has ended nobody is asked who it is.
    fn says_who(&mut self, client: usize, member: usize, command: Command) -> Command {
        let is_importing = self.is_importing();
        let running = self.machines[member].running.as_ref().expect("a client asks a running member");
        match &mut self.clients[client].users {
            Some(users) if !is_importing => {
                users.carried(command, users_state(&running.stages.store.read()).revision)
            }
            _ => command,
        }
    }

    /// As it is, or in pieces: while the faults go on, and not where a restore has to come first.
    pub(super) fn propose_any(
        &mut self,
        client: usize,
        operation: u64,
        member: usize,
        model: ModelId,
        command: Bytes,
    ) -> Checked {
        let may_cut = self.storm && !self.is_importing();
        let now = self.events.now();
        let staging = &mut self.clients[client].staging;
        if may_cut && staging.takes(model, &command, now) {
            let begin = staging.next().expect("a command was taken");
            return self.propose(client, operation, member, ModelId::STAGED, begin);
        }
        self.propose(client, operation, member, model, command)
    }

    pub(super) fn propose(
        &mut self,
        client: usize,
        operation: u64,
        member: usize,
        model: ModelId,
        command: Bytes,
    ) -> Checked {
        let (seq, start) = self.next_seq(member);
        let origin = RequestOrigin { member: self.id_of(member), start, seq };
        let running = self.machines[member].running.as_ref().expect("a client asks a running member");
        let pin = running.stages.store.pin();
        self.clients[client].pending = Some(Pending::Command { origin, since: self.events.now(), pin });
        self.oracle.asked(origin);
        self.ask(client, operation, member, seq);
        let command = memory::taken_in(member, &command);
        self.push(member, StageInput::Log(LogInput::Propose { seq, model, command }))
    }

    pub(super) fn next_seq(&mut self, member: usize) -> (u64, u64) {
        let running = self.machines[member].running.as_mut().expect("a client asks a running member");
        running.next_seq += 1;
        (running.next_seq, running.start)
    }

    pub(super) fn ask(&mut self, client: usize, operation: u64, member: usize, seq: u64) {
        let epoch = self.machines[member].epoch;
        self.asked.insert((member, epoch, seq), (client, operation));
        self.events.after(PATIENCE_NANOS, Event::Heard { client, operation, delivery: Delivery::TimedOut });
    }

    pub(super) fn think(&mut self, client: usize) {
        let wait = self.clients[client].rng.exponential(self.settings.think_nanos);
        self.events.after(wait, Event::Client { client });
    }

    pub(super) fn heard(&mut self, client: usize, operation: u64, delivery: Delivery) -> Checked {
        if let Some(number) = client.checked_sub(super::locks::FIRST) {
            return self.locker_heard(number, operation, delivery);
        }
        let this = &mut self.clients[client];
        if this.operation != operation {
            return Ok(());
        }
        let Some(pending) = this.pending.take() else { return Ok(()) };
        if matches!(delivery, Delivery::Refused(RequestError::Overloaded)) {
            self.count("client: refused, a queue is full");
        }
        if matches!(delivery, Delivery::TimedOut) {
            self.asked.retain(|_, asked| *asked != (client, operation));
        }
        let this = &mut self.clients[client];
        let member = this.at;
        let moves = matches!(delivery, Delivery::Refused(_) | Delivery::Gone | Delivery::TimedOut);
        if let Some(script) = &mut this.script {
            script.told = Told::of(&delivery);
        }
        match (pending, delivery) {
            (Pending::Command { origin, since, pin }, Delivery::Answer(applied)) => {
                let imported = self.is_importing();
                self.answered(client, member, origin, since, *applied)?;
                drop(pin);
                if imported && !self.is_importing() {
                    self.import_ended();
                }
            }
            (Pending::Lease { id, since }, Delivery::Lease(answer)) => {
                self.oracle.counts.keep_alives += 1;
                if let LeaseStatus::Alive { ttl_seconds, .. } = answer {
                    self.oracle.lease_confirmed(id, since, ttl_seconds);
                }
            }
            (Pending::Lease { .. }, Delivery::Refused(_) | Delivery::Gone | Delivery::TimedOut) => {
                self.lost_touch(client);
            }
            (Pending::Command { origin, .. }, Delivery::Refused(error)) => {
                let certain = !matches!(
                    error,
                    RequestError::LeaderChanged | RequestError::TimedOut | RequestError::Stopped { .. }
                );
                self.trace(|| format!("client {client} {origin:?}: {error}"));
                match error {
                    RequestError::NoSpace => self.refused_for_space(),
                    RequestError::UnsupportedCommand => self.refused_as_too_new(member)?,
                    _ => {}
                }
                self.oracle.failed(origin, certain)?;
            }
            (Pending::Command { origin, .. }, Delivery::Gone | Delivery::TimedOut) => {
                self.oracle.failed(origin, false)?
            }
            (Pending::Read { query, floor }, Delivery::ReadFrom { index }) => {
                self.oracle.read_index(floor, index)?;
                self.read(client, member, Some(floor), &query)?;
                self.machines[member].served += u64::from(!self.storm);
            }
            (Pending::TreeRead { get, floor }, Delivery::ReadFrom { index }) => {
                self.oracle.read_index(floor, index)?;
                self.read_tree(client, member, Some(floor), &get)?;
                self.machines[member].served += u64::from(!self.storm);
            }
            (
                Pending::Read { .. } | Pending::TreeRead { .. },
                Delivery::Refused(_) | Delivery::Gone | Delivery::TimedOut,
            ) => {}
            _ => {
                return Err(Violation(format!(
                    "member {member} answered a request of client {client} with another kind"
                )));
            }
        }
        if moves {
            let faults_go_on = self.storm;
            self.clients[client].staging.failed(faults_go_on);
            let members = self.plan.members as u64;
            let this = &mut self.clients[client];
            this.at = this.rng.below(members) as usize;
        }
        self.spread_out(client);
        self.think(client);
        self.drain_if_served();
        Ok(())
    }

    fn answered(
        &mut self,
        client: usize,
        member: usize,
        origin: RequestOrigin,
        since: u64,
        applied: AppliedResult,
    ) -> Checked {
        if let Replied::Model(ModelReply::Staged(reply)) = applied.reply {
            let now = self.events.now();
            let excused = self.clients[client].staging.heard(&reply, applied.index, now);
            ensure!(excused, "{origin:?}, whose pieces were all taken, came to nothing at {}", applied.index);
            self.machines[member].served += u64::from(!self.storm);
            return self.oracle.answered(origin, applied.index, Some(&ModelReply::Staged(reply)));
        }
        self.clients[client].staging.end();
        let reply = match applied.reply {
            Replied::Model(ModelReply::Keys(reply)) => reply,
            Replied::Model(ModelReply::Staged(_)) => unreachable!("looked at above"),
            Replied::Model(ModelReply::Tree(reply)) => {
                let reply = self.tree_answer(client, member, since, reply)?;
                self.machines[member].served += u64::from(!self.storm);
                return self.oracle.answered(origin, applied.index, reply.as_ref());
            }
            Replied::Model(ModelReply::Jobs(reply)) => {
                self.hears_of_jobs(client, &reply);
                self.machines[member].served += u64::from(!self.storm);
                return self.oracle.answered(origin, applied.index, Some(&ModelReply::Jobs(reply)));
            }
            Replied::Model(ModelReply::Streams(reply)) => {
                self.clients[client].streams.heard(&reply);
                self.machines[member].served += u64::from(!self.storm);
                return self.oracle.answered(origin, applied.index, Some(&ModelReply::Streams(reply)));
            }
            Replied::Members(_) => {
                return Err(Violation(format!("{origin:?} was answered with a member list")));
            }
        };
        self.hears_of_users(client, &reply);
        let Some(running) = &self.machines[member].running else {
            return Err(Violation(format!("{origin:?} was answered by a member that does not run")));
        };
        if let KeysResult::LeaseGrant { id, ttl_seconds, .. } = &reply {
            self.oracle.lease_confirmed(*id, since, *ttl_seconds);
        }
        self.clients[client].wishes.heard(&reply);
        let is_put = matches!(reply, KeysResult::Put(_));
        let loaded = load_reply(&running.stages.store, reply);
        if is_put {
            self.put_answered();
        }
        self.clients[client].wishes.seen =
            self.oracle.revision_at(applied.index).max(self.clients[client].wishes.seen);
        self.machines[member].served += u64::from(!self.storm);
        match loaded {
            Ok(reply) => {
                self.oracle.answered(origin, applied.index, Some(&quorate_models::CommandResult::Keys(reply)))
            }
            Err(error) => {
                let excused = self.machines[member].damaged || self.machines[member].errors;
                self.count("client: an answer's old value could not be read");
                ensure!(
                    excused,
                    "the answer of {origin:?} at {} carries what can't be read: {error}",
                    applied.index
                );
                self.scrub_soon(member);
                self.oracle.answered(origin, applied.index, None)
            }
        }
    }

    /// Reads from a member's tables, as a face does after the read index is applied (or at once).
    fn read(&mut self, client: usize, member: usize, floor: Option<Floor>, query: &RangeQuery) -> Checked {
        let Some(running) = &self.machines[member].running else { return Ok(()) };
        let store = &running.stages.store;
        let _pin = store.pin();
        let got = keys::range(store, query).and_then(|reply| load_range(store, reply));
        if let Err(KeysError::Unreadable { reason }) = &got {
            let excused = self.machines[member].damaged || self.machines[member].errors;
            ensure!(excused, "member {member} can't read a value: {reason}");
            self.count("client: a value could not be read");
            self.scrub_soon(member);
            return Ok(());
        }
        if let Some(script) = &mut self.clients[client].script {
            script.told = Some(match &got {
                Ok(reply) => Told::Read(reply.clone()),
                Err(error) => Told::ReadRefused(error.clone()),
            });
        }
        if let Ok(reply) = &got {
            self.showed(member, Some(reply.revision), None)?;
            let this = &mut self.clients[client];
            this.wishes.seen = this.wishes.seen.max(reply.revision);
            if query.end == RangeEnd::Single && query.revision.0 == 0 && !query.count_only {
                let at = reply.kvs.first().map_or(Revision::ZERO, |kv| kv.meta.mod_revision);
                this.wishes.last_read = Some((query.key.clone(), at));
            }
        }
        self.oracle.read(member, floor, query, got)
    }

    // ---- the end ----

    /// After the faults: clients go where too little was served yet.
    fn spread_out(&mut self, client: usize) {
        if self.storm {
            return;
        }
        let least = (0..self.plan.members)
            .filter(|member| self.machines[*member].running.is_some() && self.is_judged(*member))
            .filter(|member| self.operator.is_none() || self.is_member(*member))
            .min_by_key(|member| self.machines[*member].served);
        if let Some(member) = least {
            self.clients[client].at = member;
        }
    }

    /// Once every member served enough after the faults, nobody asks for more.
    fn drain_if_served(&mut self) {
        let served = |(member, machine): (usize, &super::Machine)| {
            if self.operator.is_some() {
                return !self.is_member(member) || machine.served >= SERVED_MIN;
            }
            machine.given_up || machine.served >= SERVED_MIN || !self.is_judged(member)
        };
        let full = self.filled.as_ref().is_some_and(|filled| !filled.puts_again());
        let changing = self.operator.as_ref().is_some_and(|_| !self.is_staffed());
        // A lock takes transactions: with a member that is down for good, nobody knows whether all are upgraded. And where a
        // queue has one or two places, others may always be there before.
        let unknown_version = self.plan.rolls() && self.machines.iter().any(|machine| machine.given_up);
        let locked = unknown_version
            || self.settings.has_tiny_queues()
            || self.lockers.as_ref().is_none_or(super::locks::Lockers::are_served);
        let staging = self.clients.iter().any(|client| client.staging.is_under_way());
        if !self.storm
            && !staging
            && locked
            && !changing
            && !full
            && !self.draining
            && !self.is_importing()
            && self.machines.iter().enumerate().all(served)
        {
            self.trace(|| "all members serve again; draining".to_owned());
            self.draining = true;
            self.events.after(LEASES_END_NANOS_MAX, Event::LeasesEnd);
        }
    }

    /// All members stand at one index: they must hold the same, and it must be what the log says. Watchers get the rest.
    pub(super) fn compare_all(&mut self) -> Checked {
        let everything = RangeQuery::new(Bytes::from_static(b"\0"), RangeEnd::Unbounded);
        self.compare_others()?;
        if self.operator.is_some() {
            for member in (0..self.plan.members).filter(|member| !self.is_member(*member)).collect::<Vec<_>>()
            {
                self.machines[member].running = None;
            }
        }
        let end = self.oracle.committed_index();
        for member in 0..self.plan.members {
            let Some(running) = self.machines[member].running.as_ref().filter(|_| self.is_judged(member))
            else {
                continue;
            };
            let store = &running.stages.store;
            let tables = store.read();
            let hash = hash_of(&tables);
            drop(tables);
            self.oracle.hash(member, end, hash)?;
            self.read(0, member, Some(self.oracle.floor()), &everything)?;
        }
        self.compare_trees()?;
        self.compare_jobs()?;
        self.compare_streams()?;
        for client in 0..self.clients.len() {
            for _ in 0..HEAL_NANOS_MAX {
                let before = self.clients[client].watched.next;
                if !self.oracle.reference().has_changed_since(before) {
                    break;
                }
                self.watch_some(client)?;
                let member = self.clients[client].watches_at;
                let stuck =
                    self.clients[client].watched.next == before && self.machines[member].running.is_some();
                let machine = &self.machines[member];
                let excused = machine.damaged || machine.errors || !self.is_judged(member);
                ensure!(
                    !stuck || excused,
                    "a watch of client {client} gets nothing from {before} on from member {member}"
                );
                if stuck {
                    break;
                }
            }
        }
        Ok(())
    }
}

/// What a client asks to keep a lease alive.
pub(super) fn keep_alive(lease: i64) -> Query {
    Query::Keys(LeaseQuery { lease, renew: true })
}
