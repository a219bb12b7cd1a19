//! Crons: workflows that start by the clock.
//!
//! Each run is planned before: the command that starts it names the time that was planned, and finds it changed where another
//! one came first. So none fires twice, whoever leads.

use quorate_store::Tables;

use super::command::{NewCron, Outcome, Recurring};
use super::ids::Number;
use super::indexes::{self, Clock, Due};
use super::objects::{self, Found, What};
use super::parties::Cron;
use super::query::{edges, graph_of};
use super::reply::Reply;
use super::rows::{self, Name};
use super::tables::JOBS_OUTCOMES;
use super::turn::{ApplyContext, Done, Stop};
use super::work::{self, Initiator};
use super::workflows::{self, Begins, Role};
use super::{access, numbering};
use crate::mutants::planted;

/// JSON arrays as one; empty where nothing is in any.
#[must_use]
pub fn joined<'a>(arrays: impl IntoIterator<Item = &'a str>) -> String {
    let inner = arrays.into_iter().filter_map(|array| array.trim().strip_prefix('[')?.strip_suffix(']'));
    let parts: Vec<&str> = inner.filter(|inner| !inner.trim().is_empty()).collect();
    if parts.is_empty() { String::new() } else { format!("[{}]", parts.join(",")) }
}

/// A workflow is over that a cron may have waited for.
pub(super) fn previous_is_over(context: &mut ApplyContext<'_>, cron: Number, graph: Number) {
    let Some(found) = objects::get::<Cron>(context.tables, cron) else { return };
    if found.is.previous == Some(graph) && found.is.next == 0 {
        let next = context.now();
        plan(context.tables, &found, Cron { next, ..found.is.clone() });
    }
}

pub(super) fn add_cron(context: &mut ApplyContext<'_>, new: &NewCron) -> Done {
    let (colony, member) = access::member(context.tables, &new.colony, context.by, true)?;
    let by = member.name().clone();
    Ok(Reply::Made(create_cron(context, colony.number, new, by)))
}

pub(super) fn create_cron(
    context: &mut ApplyContext<'_>,
    colony: Number,
    new: &NewCron,
    by_name: Name,
) -> Number {
    let number = numbering::next_number(context);
    let cron = Cron {
        colony,
        name: new.name.clone(),
        by: context.by,
        by_name,
        schedule: new.schedule.clone(),
        next: new.next,
        last: 0,
        previous: None,
        waits_for_previous: new.waits_for_previous,
    };
    objects::add(context.tables, number, &cron, &rows::write(&new.starts));
    indexes::set_deadline(context.tables, Clock::Wall, Due::Cron, number, 0, cron.next);
    number
}

fn plan(tables: &mut Tables, before: &Found<Cron>, after: Cron) {
    indexes::set_deadline(tables, Clock::Wall, Due::Cron, before.number, before.is.next, after.next);
    objects::change(tables, before.number, &after);
}

fn cron(tables: &Tables, number: Number) -> Result<Found<Cron>, Stop> {
    objects::get(tables, number).ok_or_else(|| Stop::missing(What::Cron))
}

pub(super) fn remove_cron(context: &mut ApplyContext<'_>, number: Number) -> Done {
    let cron = cron(context.tables, number)?;
    context.member_of(cron.is.colony)?;
    drop_cron(context.tables, &cron);
    Ok(Reply::Done)
}

pub(super) fn drop_cron(tables: &mut Tables, cron: &Found<Cron>) {
    indexes::set_deadline(tables, Clock::Wall, Due::Cron, cron.number, cron.is.next, 0);
    objects::remove(tables, cron);
}

pub(super) fn run_cron(context: &mut ApplyContext<'_>, number: Number) -> Done {
    let cron = cron(context.tables, number)?;
    context.member_of(cron.is.colony)?;
    work::check_room(context, cron.is.colony, 1)?;
    let next = cron.is.next;
    start_cron(context, &cron, next)?;
    Ok(Reply::Made(number))
}

/// The leader says that a cron is due.
pub(super) fn fire(context: &mut ApplyContext<'_>, number: Number, planned: u64, next: u64) -> Done {
    let Some(cron) = objects::get::<Cron>(context.tables, number) else { return Ok(Reply::Done) };
    if cron.is.next != planned {
        return Ok(Reply::Done);
    }
    let previous = cron.is.previous.filter(|_| cron.is.waits_for_previous);
    if previous.and_then(|graph| graph_of(context.tables, graph)).is_some_and(|graph| !graph.is_over()) {
        // It is due again as soon as that one is over.
        plan(context.tables, &cron, Cron { next: 0, ..cron.is.clone() });
        return Ok(Reply::Done);
    }
    if work::check_room(context, cron.is.colony, 1).is_err() {
        // This run is left out, as if nobody had been there.
        plan(context.tables, &cron, Cron { next, ..cron.is.clone() });
        return Ok(Reply::Done);
    }
    start_cron(context, &cron, next)?;
    if planted!(FireCronTwice) {
        start_cron(context, &self::cron(context.tables, number)?, next)?;
    }
    Ok(Reply::Done)
}

fn start_cron(context: &mut ApplyContext<'_>, cron: &Found<Cron>, next: u64) -> Result<(), Stop> {
    let leaves = cron.is.previous.map(|graph| self::leaves(context.tables, graph)).unwrap_or_default();
    let outcomes = leaves.iter().filter_map(|leaf| context.tables.get(JOBS_OUTCOMES, &leaf.key())?.body);
    let starts = Recurring::read(context.bodies(cron.body)?.first().expect("a cron has a body"));
    let outcomes = context.bodies(rows::fitting(outcomes, rows::COPIED_BYTES_MAX / starts.roots() as u64))?;
    let outs: Vec<String> = outcomes.iter().filter_map(|body| out_of(body)).collect();
    let input = joined(outs.iter().map(String::as_str));
    let by = Initiator { id: cron.is.by, name: cron.is.by_name.clone() };
    let begins = Begins { cron: Some(cron.number), input: &input, ..Begins::default() };
    let graph = workflows::start_graph(context, cron.is.colony, &starts.jobs, &by, &begins);
    plan(context.tables, cron, Cron { next, last: context.now(), previous: Some(graph), ..cron.is.clone() });
    Ok(())
}

/// The processes of a workflow that no other one depends on.
fn leaves(tables: &Tables, graph: Number) -> Vec<Number> {
    let mut members = edges(tables, graph, Role::Member);
    members.retain(|member| edges(tables, *member, Role::Child).is_empty());
    members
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
