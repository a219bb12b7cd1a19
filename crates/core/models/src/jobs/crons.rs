//! Crons: workflows that start on a schedule.
//!
//! Every run is scheduled in advance. The command that starts a run includes the scheduled time, and has no
//! effect if another command has already changed it. A cron therefore never fires twice, even across leader
//! changes.

use quorate_store::{BodyLocation, Tables};

use super::apply_context::{ActionResult, ActionStop, ApplyContext};
use super::command::{NewCron, ProcessOutcome, WorkflowTemplate};
use super::deadlines::{self, DeadlineClock, DeadlineKind};
use super::edges::EdgeKind;
use super::graph::{START_INPUT_BYTES_MAX, StartInput};
use super::ids::ObjectNumber;
use super::lifecycle::{self, Initiator};
use super::memory::{self, Growth};
use super::object_rows::Cron;
use super::objects::{self, ObjectKind, StoredObject};
use super::query::get_graph;
use super::result::JobsResult;
use super::rows::{self, Name};
use super::tables::JOBS_OUTCOMES;
use super::workflows::{self, WorkflowStart};
use super::{access, colonies, numbering};
use crate::mutants::planted;

/// The time that a colony's crons wait for each unit of work that they have done. It limits one colony to a
/// sixteenth of the work that the leader's timer allows.
const COLONY_NANOS_PER_WORK_UNIT: u64 = 16 * super::timer::NANOS_PER_WORK_UNIT;
/// The waiting time that a colony can save up, so that crons with the same schedule start together.
const COLONY_BURST_NANOS: u64 = 1_000_000_000;
/// More than any run can cost. A colony that is postponed further into the future ran its crons while the
/// leader's clock was ahead.
const COLONY_DELAY_NANOS_MAX: u64 = 15_000_000_000;
/// The maximum number of processes in a workflow whose outputs are passed on to the next run.
const PREVIOUS_PROCESSES_MAX: usize = 4096;

/// Concatenates JSON arrays. Returns an empty string if all of them are empty.
#[must_use]
pub fn concat_json_arrays<'a>(arrays: impl IntoIterator<Item = &'a str>) -> String {
    let inner = arrays.into_iter().filter_map(|array| array.trim().strip_prefix('[')?.strip_suffix(']'));
    let parts: Vec<&str> = inner.filter(|inner| !inner.trim().is_empty()).collect();
    if parts.is_empty() { String::new() } else { format!("[{}]", parts.join(",")) }
}

/// Makes a cron due if it was waiting for this workflow to finish.
pub(super) fn on_workflow_finished(context: &mut ApplyContext<'_>, cron: ObjectNumber, graph: ObjectNumber) {
    let Some(stored) = objects::get::<Cron>(context.tables, cron) else { return };
    if stored.value.previous == Some(graph) && stored.value.next_run == 0 {
        let next = context.now();
        reschedule(context.tables, &stored, Cron { next_run: next, ..stored.value.clone() });
    }
}

pub(super) fn add_cron(context: &mut ApplyContext<'_>, new: &NewCron) -> ActionResult {
    let (colony, member) = access::check_member(context.tables, &new.colony, context.sender, true)?;
    colonies::check_name_is_free(context.tables, ObjectKind::Cron, colony.number, &new.name)?;
    let creator_name = member.name().clone();
    Ok(JobsResult::Stored(create_cron(context, colony.number, new, creator_name)))
}

pub(super) fn create_cron(
    context: &mut ApplyContext<'_>,
    colony: ObjectNumber,
    new: &NewCron,
    creator_name: Name,
) -> ObjectNumber {
    let number = numbering::next_number(context);
    let cron = Cron {
        colony,
        name: new.name.clone(),
        creator: context.sender,
        creator_name,
        schedule: new.schedule.clone(),
        next_run: new.next_run_ns,
        last_run: 0,
        previous: None,
        waits_for_previous: new.waits_for_previous,
    };
    objects::add(context.tables, number, &cron, &rows::encode(&new.workflow));
    DeadlineKind::Cron.of(colony, number).set(context.tables, 0, cron.next_run);
    // The first run was computed from a server's clock. The log's wall time would not do, because it stays
    // ahead after a clock has been corrected.
    let plausible_max = cron.next_run.saturating_add(COLONY_DELAY_NANOS_MAX);
    deadlines::postpone(context.tables, DeadlineClock::Wall, colony, |not_before| {
        if not_before > plausible_max { 0 } else { not_before }
    });
    number
}

fn reschedule(tables: &mut Tables, before: &StoredObject<Cron>, after: Cron) {
    DeadlineKind::Cron.of(after.colony, before.number).set(tables, before.value.next_run, after.next_run);
    objects::update(tables, before.number, &after);
}

fn cron(tables: &Tables, number: ObjectNumber) -> Result<StoredObject<Cron>, ActionStop> {
    objects::get(tables, number).ok_or_else(|| ActionStop::not_found(ObjectKind::Cron))
}

pub(super) fn remove_cron(context: &mut ApplyContext<'_>, number: ObjectNumber) -> ActionResult {
    let cron = cron(context.tables, number)?;
    context.member_of(cron.value.colony)?;
    drop_cron(context.tables, &cron);
    Ok(JobsResult::Done)
}

pub(super) fn drop_cron(tables: &mut Tables, cron: &StoredObject<Cron>) {
    DeadlineKind::Cron.of(cron.value.colony, cron.number).set(tables, cron.value.next_run, 0);
    objects::remove(tables, cron);
}

pub(super) fn run_cron(context: &mut ApplyContext<'_>, number: ObjectNumber) -> ActionResult {
    let cron = cron(context.tables, number)?;
    context.member_of(cron.value.colony)?;
    let next = cron.value.next_run;
    start_cron(context, &cron, next)?;
    Ok(JobsResult::Stored(number))
}

/// Starts a cron that the leader considers due.
pub(super) fn fire_cron(
    context: &mut ApplyContext<'_>,
    number: ObjectNumber,
    planned: u64,
    next: u64,
) -> ActionResult {
    let Some(cron) = objects::get::<Cron>(context.tables, number) else { return Ok(JobsResult::Done) };
    if cron.value.next_run != planned {
        return Ok(JobsResult::Done);
    }
    let colony = cron.value.colony;
    let previous = cron.value.previous.filter(|_| cron.value.waits_for_previous);
    if !access::colony_exists(context.tables, colony) {
        drop_cron(context.tables, &cron);
    } else if previous
        .and_then(|graph| get_graph(context.tables, graph))
        .is_some_and(|graph| !graph.is_finished())
    {
        // The cron becomes due again when the previous workflow finishes.
        reschedule(context.tables, &cron, Cron { next_run: 0, ..cron.value.clone() });
    } else {
        match start_cron(context, &cron, next) {
            // The colony is at its limit, so this run is skipped, as it would be during downtime.
            Err(ActionStop::Rejected(_)) => {
                reschedule(context.tables, &cron, Cron { next_run: next, ..cron.value.clone() });
            }
            started => started?,
        }
        if planted!(FireCronTwice) {
            start_cron(context, &self::cron(context.tables, number)?, next)?;
        }
    }
    context.charge(4);
    // The delay starts at the planned time, because the log's wall time can be far ahead of the leader's clock.
    let delay = context.work * COLONY_NANOS_PER_WORK_UNIT;
    deadlines::postpone(context.tables, DeadlineClock::Wall, colony, |not_before| {
        not_before.max(planned.saturating_sub(COLONY_BURST_NANOS)).saturating_add(delay)
    });
    Ok(JobsResult::Done)
}

fn start_cron(
    context: &mut ApplyContext<'_>,
    cron: &StoredObject<Cron>,
    next: u64,
) -> Result<(), ActionStop> {
    lifecycle::check_capacity(context, cron.value.colony, 1)?;
    memory::check_share(context, cron.value.colony, Growth::Data)?;
    let body = context.bodies(cron.body)?.pop().expect("a cron has a body");
    context.charge_body(&body);
    let template = WorkflowTemplate::decode(&body);
    lifecycle::check_capacity(context, cron.value.colony, template.jobs.len())?;
    let previous = cron.value.previous.map_or(Ok(Vec::new()), |graph| leaf_outcomes(context, graph));
    let outcomes = context.bodies(previous.iter().flatten().copied())?;
    let outputs: Vec<String> = outcomes.iter().filter_map(|body| output_of(body)).collect();
    let input = StartInput::Outputs(concat_json_arrays(outputs.iter().map(String::as_str)));
    let initiator = Initiator { id: cron.value.creator, name: cron.value.creator_name.clone() };
    let start = WorkflowStart { cron: Some(cron.number), input: Some(input) };
    let graph = workflows::start_graph(context, cron.value.colony, &template.jobs, &initiator, start);
    reschedule(
        context.tables,
        cron,
        Cron { next_run: next, last_run: context.now(), previous: Some(graph), ..cron.value.clone() },
    );
    // The run must not proceed with part of its input. Skipping it would stop the cron for good and leave no
    // trace, whereas a failed workflow shows the reason and has no outputs that could block the next run.
    if let Err(excess) = previous {
        let reason =
            format!("The cron cannot pass on the outputs of its previous workflow, because {excess}");
        workflows::fail_new_graph(context, graph, &reason);
    }
    Ok(())
}

/// The reason why the outputs of a workflow cannot be passed on.
#[derive(Debug, thiserror::Error)]
enum ExcessOutputs {
    #[error("that workflow has more than {} processes; add fewer children", PREVIOUS_PROCESSES_MAX)]
    Processes,
    #[error("they exceed {} MiB; pass large data as files", START_INPUT_BYTES_MAX >> 20)]
    Bytes,
}

/// Returns the outcomes of all processes of a workflow that have no children.
fn leaf_outcomes(
    context: &mut ApplyContext<'_>,
    graph: ObjectNumber,
) -> Result<Vec<BodyLocation>, ExcessOutputs> {
    if get_graph(context.tables, graph).is_none() {
        return Ok(Vec::new());
    }
    let members = EdgeKind::Member.of(graph).read(context.tables, PREVIOUS_PROCESSES_MAX + 1);
    context.charge(members.len());
    if members.len() > PREVIOUS_PROCESSES_MAX {
        return Err(ExcessOutputs::Processes);
    }
    let outcomes: Vec<BodyLocation> = members
        .iter()
        .filter(|member| EdgeKind::Child.of(**member).is_empty(context.tables))
        .filter_map(|leaf| context.tables.get(JOBS_OUTCOMES, &leaf.key())?.body)
        .collect();
    let fitting = rows::take_within_bytes(outcomes.iter().copied(), START_INPUT_BYTES_MAX as u64).count();
    if fitting == outcomes.len() { Ok(outcomes) } else { Err(ExcessOutputs::Bytes) }
}

fn output_of(body: &[u8]) -> Option<String> {
    match rows::decode(body) {
        ProcessOutcome::Success { output: out } => Some(out),
        ProcessOutcome::Failure { .. } => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_arrays_are_concatenated_regardless_of_content() {
        assert_eq!(concat_json_arrays([]), "");
        assert_eq!(concat_json_arrays(["[]", " [ ] "]), "");
        assert_eq!(concat_json_arrays(["[1,\"]\"]", "[]", "[{\"a\":[2]}]"]), "[1,\"]\",{\"a\":[2]}]");
    }
}
