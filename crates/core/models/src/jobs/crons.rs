//! Crons: workflows that start by the clock.
//!
//! Each run is planned before: the command that starts it names the time that was planned, and finds it changed where another
//! one came first. So none fires twice, whoever leads.

use super::access;
use super::command::{NewCron, Outcome, Recurring};
use super::ids::Number;
use super::indexes::{Clock, Due};
use super::objects::{self, Found, What};
use super::parties::Cron;
use super::query::{edges, graph_of};
use super::reply::Reply;
use super::rows::{self, Name};
use super::tables::JOBS_OUTCOMES;
use super::turn::{Done, Stop, Turn};
use super::work::Initiator;
use super::workflows::{Begins, Role};
use crate::mutants::planted;

/// JSON arrays as one; empty where nothing is in any.
#[must_use]
pub fn joined<'a>(arrays: impl IntoIterator<Item = &'a str>) -> String {
    let inner = arrays.into_iter().filter_map(|array| array.trim().strip_prefix('[')?.strip_suffix(']'));
    let parts: Vec<&str> = inner.filter(|inner| !inner.trim().is_empty()).collect();
    if parts.is_empty() { String::new() } else { format!("[{}]", parts.join(",")) }
}

/// A workflow is over that a cron may have waited for.
pub(super) fn previous_is_over(turn: &mut Turn<'_>, cron: Number, graph: Number) {
    let Some(found) = objects::get::<Cron>(turn.tables, cron) else { return };
    if found.is.previous == Some(graph) && found.is.next == 0 {
        let next = turn.now();
        turn.plan(&found, Cron { next, ..found.is.clone() });
    }
}

impl Turn<'_> {
    pub(super) fn add_cron(&mut self, new: &NewCron) -> Done {
        let (colony, member) = access::member(self.tables, &new.colony, self.by, true)?;
        let by = member.name().clone();
        Ok(Reply::Made(self.create_cron(colony.number, new, by)))
    }

    pub(super) fn create_cron(&mut self, colony: Number, new: &NewCron, by_name: Name) -> Number {
        let number = self.next_number();
        let cron = Cron {
            colony,
            name: new.name.clone(),
            by: self.by,
            by_name,
            schedule: new.schedule.clone(),
            next: new.next,
            last: 0,
            previous: None,
            waits_for_previous: new.waits_for_previous,
        };
        objects::add(self.tables, number, &cron, &rows::write(&new.starts));
        self.set_deadline(Clock::Wall, Due::Cron, number, 0, cron.next);
        number
    }

    fn plan(&mut self, before: &Found<Cron>, after: Cron) {
        self.set_deadline(Clock::Wall, Due::Cron, before.number, before.is.next, after.next);
        objects::change(self.tables, before.number, &after);
    }

    fn cron(&self, number: Number) -> Result<Found<Cron>, Stop> {
        objects::get(self.tables, number).ok_or_else(|| Self::missing(What::Cron))
    }

    pub(super) fn remove_cron(&mut self, number: Number) -> Done {
        let cron = self.cron(number)?;
        self.member_of(cron.is.colony)?;
        self.drop_cron(&cron);
        Ok(Reply::Done)
    }

    pub(super) fn drop_cron(&mut self, cron: &Found<Cron>) {
        self.set_deadline(Clock::Wall, Due::Cron, cron.number, cron.is.next, 0);
        objects::remove(self.tables, cron);
    }

    pub(super) fn run_cron(&mut self, number: Number) -> Done {
        let cron = self.cron(number)?;
        self.member_of(cron.is.colony)?;
        self.check_room(cron.is.colony, 1)?;
        let next = cron.is.next;
        self.start_cron(&cron, next)?;
        Ok(Reply::Made(number))
    }

    /// The leader says that a cron is due.
    pub(super) fn fire(&mut self, number: Number, planned: u64, next: u64) -> Done {
        let Some(cron) = objects::get::<Cron>(self.tables, number) else { return Ok(Reply::Done) };
        if cron.is.next != planned {
            return Ok(Reply::Done);
        }
        let previous = cron.is.previous.filter(|_| cron.is.waits_for_previous);
        if previous.and_then(|graph| graph_of(self.tables, graph)).is_some_and(|graph| !graph.is_over()) {
            // It is due again as soon as that one is over.
            self.plan(&cron, Cron { next: 0, ..cron.is.clone() });
            return Ok(Reply::Done);
        }
        if self.check_room(cron.is.colony, 1).is_err() {
            // This run is left out, as if nobody had been there.
            self.plan(&cron, Cron { next, ..cron.is.clone() });
            return Ok(Reply::Done);
        }
        self.start_cron(&cron, next)?;
        if planted!(FireCronTwice) {
            self.start_cron(&self.cron(number)?, next)?;
        }
        Ok(Reply::Done)
    }

    fn start_cron(&mut self, cron: &Found<Cron>, next: u64) -> Result<(), Stop> {
        let leaves = cron.is.previous.map(|graph| self.leaves(graph)).unwrap_or_default();
        let outcomes = leaves.iter().filter_map(|leaf| self.tables.get(JOBS_OUTCOMES, &leaf.key())?.body);
        let starts = Recurring::read(self.bodies(cron.body)?.first().expect("a cron has a body"));
        let outcomes =
            self.bodies(rows::fitting(outcomes, rows::COPIED_BYTES_MAX / starts.roots() as u64))?;
        let outs: Vec<String> = outcomes.iter().filter_map(|body| out_of(body)).collect();
        let input = joined(outs.iter().map(String::as_str));
        let by = Initiator { id: cron.is.by, name: cron.is.by_name.clone() };
        let begins = Begins { cron: Some(cron.number), input: &input, ..Begins::default() };
        let graph = self.start_graph(cron.is.colony, &starts.jobs, &by, &begins);
        self.plan(cron, Cron { next, last: self.now(), previous: Some(graph), ..cron.is.clone() });
        Ok(())
    }

    /// The processes of a workflow that no other one depends on.
    fn leaves(&self, graph: Number) -> Vec<Number> {
        let mut members = edges(self.tables, graph, Role::Member);
        members.retain(|member| edges(self.tables, *member, Role::Child).is_empty());
        members
    }
}

fn out_of(body: &[u8]) -> Option<String> {
    match rows::read(body) {
        Outcome::Success { out } => Some(out),
        Outcome::Failure { .. } => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arrays_are_joined_whatever_is_in_them() {
        assert_eq!(joined([]), "");
        assert_eq!(joined(["[]", " [ ] "]), "");
        assert_eq!(joined(["[1,\"]\"]", "[]", "[{\"a\":[2]}]"]), "[1,\"]\",{\"a\":[2]}]");
    }
}
