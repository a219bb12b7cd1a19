//! Generators: workflows that start when enough arguments have been packed, or after a timeout.

use bytes::Bytes;
use quorate_store::Tables;

use super::apply_context::{ActionResult, ActionStop, ApplyContext};
use super::command::{NewGenerator, WorkflowTemplate};
use super::deadlines::DeadlineKind;
use super::graph::{START_INPUT_BYTES_MAX, StartInput};
use super::ids::ObjectNumber;
use super::lifecycle::{self, Initiator};
use super::memory::{self, Growth};
use super::object_rows::Generator;
use super::objects::{self, ObjectKind, StoredObject};
use super::process::deadline;
use super::result::JobsResult;
use super::tables::JOBS_PACKED;
use super::tasks::Task;
use super::workflows::{self, WorkflowStart};
use super::{access, colonies, expiry, numbering, rows};

/// The maximum number of arguments that a generator passes to one workflow.
pub const GENERATOR_ARGUMENTS_MAX: usize = 10_000;
/// How long a generator that has timed out waits if its colony is full.
const FULL_COLONY_RETRY_SECS: i32 = 10;

fn argument_key(generator: ObjectNumber, number: ObjectNumber) -> Vec<u8> {
    [generator.key(), number.key()].concat()
}

pub(super) fn add_generator(context: &mut ApplyContext<'_>, new: &NewGenerator) -> ActionResult {
    let (colony, member) = access::check_member(context.tables, &new.colony, context.sender, true)?;
    colonies::check_name_is_free(context.tables, ObjectKind::Generator, colony.number, &new.name)?;
    let generator = Generator {
        colony: colony.number,
        name: new.name.clone(),
        creator: context.sender,
        creator_name: member.name().clone(),
        trigger: new.trigger.max(1),
        timeout_secs: new.timeout_secs,
        packed: 0,
        first_pack: 0,
        last_run: 0,
        deadline: 0,
    };
    let number = numbering::next_number(context);
    objects::add(context.tables, number, &generator, &rows::encode(&new.workflow));
    Ok(JobsResult::Stored(number))
}

fn generator(tables: &Tables, number: ObjectNumber) -> Result<StoredObject<Generator>, ActionStop> {
    objects::get(tables, number).ok_or_else(|| ActionStop::not_found(ObjectKind::Generator))
}

fn update_generator(tables: &mut Tables, before: &StoredObject<Generator>, after: Generator) {
    DeadlineKind::Generator.of(after.colony, before.number).set(
        tables,
        before.value.deadline,
        after.deadline,
    );
    objects::update(tables, before.number, &after);
}

/// Packs one argument, and starts the workflow if there are enough. `argument` is a JSON string, including
/// its quotes.
pub(super) fn pack(context: &mut ApplyContext<'_>, number: ObjectNumber, argument: &str) -> ActionResult {
    let generator = generator(context.tables, number)?;
    context.member_of(generator.value.colony)?;
    lifecycle::check_capacity(context, generator.value.colony, 1)?;
    let reaches_trigger = generator.value.packed + 1 >= generator.value.trigger;
    let batch = if reaches_trigger { Some(load_batch(context, &generator)?) } else { None };
    let after = add_argument(context, &generator, argument);
    if let Some(mut batch) = batch {
        if batch.arguments.len() == generator.value.packed as usize {
            batch.arguments.push(Bytes::copy_from_slice(argument.as_bytes()));
        }
        start_generator(context, &StoredObject { value: after, ..generator }, &batch);
    }
    Ok(JobsResult::Done)
}

/// Stores an argument and returns the updated generator.
pub(super) fn add_argument(
    context: &mut ApplyContext<'_>,
    generator: &StoredObject<Generator>,
    argument: &str,
) -> Generator {
    let number = numbering::next_number(context);
    rows::put_with_body(
        context.tables,
        JOBS_PACKED,
        &argument_key(generator.number, number),
        &[],
        argument.as_bytes(),
    );
    let mut after = Generator { packed: generator.value.packed + 1, ..generator.value.clone() };
    if generator.value.packed == 0 {
        after.first_pack = context.now();
        after.deadline = timeout_deadline(context, &after);
    }
    update_generator(context.tables, generator, after.clone());
    after
}

fn timeout_deadline(context: &ApplyContext<'_>, generator: &Generator) -> u64 {
    deadline(context.timestamps.cluster_time.0, i32::try_from(generator.timeout_secs).unwrap_or(i32::MAX))
}

/// A generator's workflow, and the oldest packed arguments with which it starts.
struct ArgumentBatch {
    template: WorkflowTemplate,
    arguments: Vec<Bytes>,
}

/// Loads as many arguments as one workflow can take, and at least one. Only imported generators can have more;
/// the rest waits for the next workflow.
fn load_batch(
    context: &ApplyContext<'_>,
    generator: &StoredObject<Generator>,
) -> Result<ArgumentBatch, ActionStop> {
    let keys =
        rows::keys_with_prefix(context.tables, JOBS_PACKED, &generator.number.key(), GENERATOR_ARGUMENTS_MAX);
    let mut locations: Vec<_> =
        keys.iter().filter_map(|key| context.tables.get(JOBS_PACKED, key)?.body).collect();
    let fitting = rows::take_within_bytes(locations.iter().copied(), START_INPUT_BYTES_MAX as u64).count();
    locations.truncate(fitting.max(1));
    let mut arguments = context.bodies(locations.into_iter().chain(generator.body))?;
    let template = WorkflowTemplate::decode(&arguments.pop().expect("a generator has a body"));
    Ok(ArgumentBatch { template, arguments })
}

fn start_generator(
    context: &mut ApplyContext<'_>,
    generator: &StoredObject<Generator>,
    batch: &ArgumentBatch,
) {
    let initiator = Initiator { id: generator.value.creator, name: generator.value.creator_name.clone() };
    let arguments: Vec<_> = batch.arguments.iter().map(|body| String::from_utf8_lossy(body)).collect();
    let input = StartInput::Arguments(format!("[{}]", arguments.join(",")));
    let start = WorkflowStart { cron: None, input: Some(input) };
    workflows::start_graph(context, generator.value.colony, &batch.template.jobs, &initiator, start);
    context.charge(arguments.len());
    for key in rows::keys_with_prefix(context.tables, JOBS_PACKED, &generator.number.key(), arguments.len()) {
        rows::remove(context.tables, JOBS_PACKED, &key);
    }
    let packed = generator.value.packed - arguments.len() as u32;
    let (first_pack, deadline) =
        if packed == 0 { (0, 0) } else { (context.now(), timeout_deadline(context, &generator.value)) };
    let after =
        Generator { packed, first_pack, last_run: context.now(), deadline, ..generator.value.clone() };
    update_generator(context.tables, generator, after);
}

/// Starts a generator whose timeout has passed according to the leader.
pub(super) fn flush_generator(context: &mut ApplyContext<'_>, number: ObjectNumber) -> ActionResult {
    let Some(generator) = objects::get::<Generator>(context.tables, number) else {
        return Ok(JobsResult::Done);
    };
    let is_due = (1..=context.timestamps.cluster_time.0).contains(&generator.value.deadline);
    if !access::colony_exists(context.tables, generator.value.colony) {
        drop_generator(context, &generator);
    } else if is_due && generator.value.packed > 0 {
        let colony = generator.value.colony;
        if lifecycle::check_capacity(context, colony, 1).is_ok()
            && memory::check_share(context, colony, Growth::Data).is_ok()
        {
            let batch = load_batch(context, &generator)?;
            start_generator(context, &generator, &batch);
        } else {
            let deadline = deadline(context.timestamps.cluster_time.0, FULL_COLONY_RETRY_SECS);
            update_generator(context.tables, &generator, Generator { deadline, ..generator.value.clone() });
            context.charge(4);
        }
    }
    expiry::yield_to_other_colonies(context, generator.value.colony);
    Ok(JobsResult::Done)
}

pub(super) fn remove_generator(context: &mut ApplyContext<'_>, number: ObjectNumber) -> ActionResult {
    let generator = generator(context.tables, number)?;
    context.member_of(generator.value.colony)?;
    drop_generator(context, &generator);
    Ok(JobsResult::Done)
}

pub(super) fn drop_generator(context: &mut ApplyContext<'_>, generator: &StoredObject<Generator>) {
    let colony = generator.value.colony;
    DeadlineKind::Generator.of(colony, generator.number).set(context.tables, generator.value.deadline, 0);
    objects::remove(context.tables, generator);
    Task::RemoveArguments { generator: generator.number }.start(context, colony);
}
