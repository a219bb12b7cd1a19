//! Executors: their admission, their removal, and what they say of themselves.

use super::access::{self, Member};
use super::command::Kept;
use super::ids::Number;
use super::indexes::{Listed, list_prefix};
use super::objects::{self, Found, What};
use super::parties::{Executor, ExecutorState};
use super::process::State;
use super::query::process_of;
use super::reply::{Refusal, Reply};
use super::rows::{self, Name};
use super::tables::{JOBS_LISTS, JOBS_OBJECTS};
use super::turn::{Done, Turn};

impl Turn<'_> {
    pub(super) fn add_executor(&mut self, colony: &Name, executor: &Executor, document: &Kept) -> Done {
        let colony = access::colony_owner(self.tables, colony, self.by)?.number;
        let before = objects::find::<Executor>(self.tables, colony, &Name::keys(&[&executor.name]));
        if before.is_some() && !self.meta.settings.may_reregister {
            return Err(Refusal::Exists(What::Executor).into());
        }
        let is_its_own = before.as_ref().is_some_and(|before| before.is.id == executor.id);
        if self.is_member(executor.id, colony) && !is_its_own {
            return Err(Refusal::Exists(What::Executor).into());
        }
        if let Some(before) = before {
            self.unregister(&before);
            objects::remove(self.tables, &before);
        }
        let new = Executor {
            colony,
            state: ExecutorState::Pending,
            commissioned: self.now(),
            heard: 0,
            running: 0,
            ..executor.clone()
        };
        let number = self.add_object(&new, document.0.as_bytes())?;
        self.admit(executor.id, colony, number);
        Ok(Reply::Made(number))
    }

    pub(super) fn judge_executor(&mut self, colony: &Name, name: &Name, approved: bool) -> Done {
        let colony = access::colony_owner(self.tables, colony, self.by)?.number;
        let executor = self.named::<Executor>(colony, name)?;
        if executor.is.state == ExecutorState::Unregistered {
            return Err(Self::missing(What::Executor));
        }
        let state = if approved { ExecutorState::Approved } else { ExecutorState::Rejected };
        objects::change(self.tables, executor.number, &Executor { state, ..executor.is });
        Ok(Reply::Done)
    }

    pub(super) fn remove_executor(&mut self, colony: &Name, name: &Name) -> Done {
        let colony = access::colony_owner(self.tables, colony, self.by)?.number;
        let executor = self.named::<Executor>(colony, name)?;
        self.unregister(&executor);
        Ok(Reply::Done)
    }

    /// An executor's own word on what it has and how much of it is taken.
    pub(super) fn describe_executor(&mut self, colony: &Name, name: &Name, document: &Kept) -> Done {
        let (colony, member) = access::member(self.tables, colony, self.by, false)?;
        let executor = self.named::<Executor>(colony.number, name)?;
        if !matches!(member, Member::Executor(member) if member.number == executor.number) {
            return Err(Refusal::NotYours.into());
        }
        let key = executor.number.key();
        let row = self.tables.get(JOBS_OBJECTS, &key).expect("it was found a moment ago").row.to_vec();
        rows::put_with_body(self.tables, JOBS_OBJECTS, &key, &row, document.0.as_bytes());
        Ok(Reply::Made(executor.number))
    }

    /// The processes that an executor runs.
    pub(super) fn run_by(&self, executor: &Found<Executor>) -> Vec<Number> {
        if executor.is.running == 0 {
            return Vec::new();
        }
        let prefix = list_prefix(Listed::Process, executor.is.colony, State::Running);
        let mut running = rows::keys_below(self.tables, JOBS_LISTS, &prefix, usize::MAX)
            .iter()
            .map(|key| Number::of_key(&key[key.len() - 8..]))
            .collect::<Vec<_>>();
        running.retain(|number| {
            process_of(self.tables, *number).is_some_and(|process| process.executor == Some(executor.number))
        });
        running
    }
}
