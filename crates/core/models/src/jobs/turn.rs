//! One command on its way through the tables, or a slice of it.
//!
//! Invariant: an action looks at everything that could refuse it, or that has to be loaded, before it changes anything.

use bytes::Bytes;
use quorate_store::{Location, Tables};

use super::access::{self, Denied, Member};
use super::command::{Action, Command, Outcome};
use super::feed::Event;
use super::ids::{Identity, Number, Salt};
use super::objects::{self, Found, What};
use super::parties::Colony;
use super::process::Process;
use super::query::{Meta, meta, process_of};
use super::reply::{Refusal, Reply};
use super::rows;
use super::tables::JOBS_META;
use crate::{Cursor, SLICE_RECORDS_MAX, Stamps};

/// Who lists so many to remove them has more than a slice takes: the next one lists the rest.
pub(super) const BEYOND_A_SLICE: usize = SLICE_RECORDS_MAX + 1;

/// Why an action goes no further for now.
#[derive(Debug)]
pub(super) enum Stop {
    Refused(Refusal),
    /// A slice is done.
    More,
    /// Nothing was changed: these bodies have to be loaded first.
    Need(Vec<Location>),
}

impl<E: Into<Refusal>> From<E> for Stop {
    fn from(refusal: E) -> Self {
        Self::Refused(refusal.into())
    }
}

pub(super) type Done = Result<Reply, Stop>;

pub(super) struct Turn<'a> {
    pub tables: &'a mut Tables,
    pub stamps: &'a Stamps,
    pub cursor: &'a Cursor,
    pub events: &'a mut Vec<Event>,
    /// Who wants it.
    pub by: Identity,
    pub meta: Meta,
    /// Records that this slice may still remove.
    left: usize,
}

impl<'a> Turn<'a> {
    pub fn new(
        tables: &'a mut Tables,
        stamps: &'a Stamps,
        cursor: &'a Cursor,
        events: &'a mut Vec<Event>,
        by: Identity,
    ) -> Self {
        let meta = meta(tables).unwrap_or_default();
        Self { tables, stamps, cursor, events, by, meta, left: SLICE_RECORDS_MAX }
    }

    pub fn carry_out(&mut self, command: &Command) -> Done {
        let before = self.meta.clone();
        let outcome = match &command.action {
            Action::Found { salt } => self.found(*salt),
            _ if !self.meta.is_founded() => Err(Refusal::NoOwner.into()),
            action => self.act(action),
        };
        if self.meta != before {
            self.tables.put(JOBS_META, b"", &rows::write(&self.meta), None);
        }
        outcome
    }

    fn act(&mut self, action: &Action) -> Done {
        match action {
            Action::Found { .. } => unreachable!("taken before"),
            Action::Configure(settings) => self.configure(*settings),
            Action::ChangeServer { to } => {
                access::server_owner(self.tables, self.by)?;
                self.meta.server = *to;
                Ok(Reply::Done)
            }
            Action::AddColony { name, id } => self.add_colony(name, *id),
            Action::RemoveColony { name } => self.remove_colony(name),
            Action::ChangeColony { name, to } => self.change_colony(name, |colony| colony.id = *to),
            Action::Pause { colony, paused } => self.pause(colony, *paused),
            Action::AddExecutor { colony, executor, document } => {
                self.add_executor(colony, executor, document)
            }
            Action::JudgeExecutor { colony, name, approved } => self.judge_executor(colony, name, *approved),
            Action::RemoveExecutor { colony, name } => self.remove_executor(colony, name),
            Action::DescribeExecutor { colony, name, document } => {
                self.describe_executor(colony, name, document)
            }
            Action::AddUser { colony, user, document } => self.add_user(colony, user, document),
            Action::RemoveUser { colony, name } => self.remove_user(colony, name),
            Action::ChangeMember { colony, to } => self.change_member(colony, *to),
            Action::AddLocation { colony, location, document } => {
                self.add_location(colony, location, document)
            }
            Action::RemoveLocation { colony, name } => self.remove_location(colony, name),
            Action::AddFunction { colony, function, document } => {
                self.add_function(colony, function, document)
            }
            Action::RemoveFunction { function } => self.remove_function(*function),
            Action::Submit { colony, job } => self.submit(colony, job),
            Action::Assign { colony, attempt, offer } => self.assign(colony, *attempt, *offer),
            Action::GiveBack { process, attempt } => self.give_back(*process, *attempt),
            Action::SetOutput { process, out } => self.set_output(*process, out),
            Action::Close { process, outcome } => self.close(*process, outcome),
            Action::Cancel { process } => self.cancel(*process),
            Action::RemoveProcesses(which) => self.remove_processes(which),
            Action::AddAttribute { process, kind, key, value } => {
                self.add_attribute(*process, (*kind, key), value)
            }
            Action::AddLog { process, message } => self.add_log(*process, message),
            Action::AddExecutorLog { colony, executor, message } => {
                self.add_executor_log(colony, executor, message)
            }
            Action::Say { process, channel, sequence, in_reply_to, kind, payload } => {
                self.say(*process, channel, (*sequence, *in_reply_to), kind, payload)
            }
            Action::SubmitGraph { colony, jobs } => self.submit_graph(colony, jobs),
            Action::AddChild(child) => self.add_child(child),
            Action::CancelGraph { graph } => self.cancel_graph(*graph),
            Action::RemoveGraphs(which) => self.remove_graphs(which),
            Action::AddCron(new) => self.add_cron(new),
            Action::RunCron { cron } => self.run_cron(*cron),
            Action::RemoveCron { cron } => self.remove_cron(*cron),
            Action::AddGenerator(new) => self.add_generator(new),
            Action::Pack { generator, argument } => self.pack(*generator, argument),
            Action::RemoveGenerator { generator } => self.remove_generator(*generator),
            Action::AddFile { colony, file, document } => self.add_file(colony, file, document),
            Action::RemoveFile { file } => self.remove_file(*file),
            Action::RemoveFiles { colony, label, name } => self.remove_files(colony, label, name),
            Action::AddSnapshot { colony, label, name } => self.add_snapshot(colony, label, name),
            Action::RemoveSnapshot { snapshot } => self.remove_snapshot(*snapshot),
            Action::RemoveSnapshots { colony } => self.remove_snapshots(colony),
            Action::AddDefinition { colony, definition, document } => {
                self.add_definition(colony, definition, document)
            }
            Action::RemoveDefinition { colony, name } => self.remove_definition(colony, name),
            Action::AddBlueprint(new) => self.add_blueprint(new),
            Action::UpdateBlueprint(new) => self.update_blueprint(new),
            Action::DescribeBlueprint { colony, name, document } => {
                self.describe_blueprint(colony, name, document)
            }
            Action::RemoveBlueprint { colony, name, job } => {
                self.remove_blueprint(colony, name, job.as_ref())
            }
            Action::Expire { .. } => self.expire(),
            Action::Fire { cron, planned, next } => self.fire(*cron, *planned, *next),
            Action::Flush { generator, .. } => self.flush(*generator),
            Action::SetPolicy(policy) => self.set_policy(*policy),
            Action::Written { through } => self.written(*through),
            Action::Renew => self.renew(),
            Action::Import(batch) => self.import(batch),
            Action::SetSpace { bytes_max } => self.set_space(*bytes_max),
            Action::UseNonce(nonce) => self.use_nonce(nonce),
        }
    }

    fn found(&mut self, salt: Salt) -> Done {
        if self.meta.is_founded() {
            // The id may have been changed since; those that are started with the first one still belong here.
            let owns = [self.meta.founder, self.meta.server].contains(&self.by);
            return if owns { Ok(Reply::Done) } else { Err(Refusal::AnotherOwner.into()) };
        }
        self.meta = Meta { founder: self.by, server: self.by, salt, ..Meta::default() };
        Ok(Reply::Done)
    }

    pub fn now(&self) -> u64 {
        self.stamps.wall_time.0
    }

    /// Counts a record that is removed; a slice ends where it has removed enough.
    pub fn spend(&mut self) -> Result<(), Stop> {
        self.left = self.left.checked_sub(1).ok_or(Stop::More)?;
        Ok(())
    }

    /// Removes what one command could make, and what must not be left half: the slice ends behind it at the earliest.
    pub fn at_once(&mut self, remove: impl FnOnce(&mut Self) -> Result<(), Stop>) -> Result<(), Stop> {
        let left = std::mem::replace(&mut self.left, usize::MAX);
        let removed = remove(self);
        self.left = left.saturating_sub(usize::MAX - self.left);
        removed
    }

    /// A process, and the member of its colony that the caller is.
    pub fn process_and_member(&self, number: Number) -> Result<(Process, Member), Stop> {
        let process = process_of(self.tables, number).ok_or(Refusal::NoProcess)?;
        let member = self.member_of(process.colony)?;
        Ok((process, member))
    }

    /// The member of a colony that the caller is.
    pub fn member_of(&self, colony: Number) -> Result<Member, Stop> {
        Ok(access::member_of(self.tables, &self.colony(colony)?, self.by, true)?)
    }

    pub fn colony(&self, number: Number) -> Result<Found<Colony>, Denied> {
        objects::get(self.tables, number).ok_or_else(|| Denied::NoColony(Default::default()))
    }

    /// The bodies at these places.
    pub fn bodies(&self, places: impl IntoIterator<Item = Location>) -> Result<Vec<Bytes>, Stop> {
        let (mut bodies, mut needed) = (Vec::new(), Vec::new());
        for at in places {
            match rows::body(self.tables, self.cursor, at) {
                Ok(body) => bodies.push(body),
                Err(at) => needed.push(at),
            }
        }
        if needed.is_empty() { Ok(bodies) } else { Err(Stop::Need(needed)) }
    }

    pub fn missing(what: What) -> Stop {
        Refusal::Missing(what).into()
    }

    /// The outcome of a process, in place of one before.
    pub fn put_outcome(&mut self, number: Number, outcome: &Outcome) {
        let (Outcome::Success { out: text } | Outcome::Failure { errors: text }) = outcome;
        if !text.is_empty() {
            let key = number.key();
            rows::put_with_body(self.tables, super::tables::JOBS_OUTCOMES, &key, &[], &rows::write(outcome));
        }
    }
}
