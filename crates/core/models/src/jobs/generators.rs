//! Generators: workflows that start when enough arguments have been packed, or after a timeout.

use quorate_store::Tables;

use super::apply_context::{ActionResult, ActionStop, ApplyContext};
use super::command::{NewGenerator, WorkflowTemplate};
use super::ids::ObjectNumber;
use super::indexes::{self, DeadlineClock, DeadlineKind};
use super::lifecycle::{self, Initiator};
use super::object_rows::Generator;
use super::objects::{self, ObjectKind, StoredObject};
use super::process::deadline;
use super::result::JobsResult;
use super::tables::JOBS_PACKED;
use super::workflows::{self, WorkflowInput};
use super::{access, numbering, rows};

fn argument_key(generator: ObjectNumber, number: ObjectNumber) -> Vec<u8> {
    [generator.key(), number.key()].concat()
}

pub(super) fn add_generator(context: &mut ApplyContext<'_>, new: &NewGenerator) -> ActionResult {
    let (colony, member) = access::check_member(context.tables, &new.colony, context.sender, true)?;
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
    indexes::set_deadline(
        tables,
        DeadlineClock::Cluster,
        DeadlineKind::Generator,
        before.number,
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
    let template = if reaches_trigger { Some(load_packed(context, &generator)?) } else { None };
    let after = add_argument(context, &generator, argument);
    if let Some((template, mut arguments)) = template {
        arguments.push(argument.to_owned());
        start_generator(context, &StoredObject { value: after, ..generator }, &template, &arguments);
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
        let secs = i32::try_from(after.timeout_secs).unwrap_or(i32::MAX);
        after.deadline = deadline(context.timestamps.cluster_time.0, secs);
    }
    update_generator(context.tables, generator, after.clone());
    after
}

/// Loads a generator's workflow and its packed arguments.
fn load_packed(
    context: &ApplyContext<'_>,
    generator: &StoredObject<Generator>,
) -> Result<(WorkflowTemplate, Vec<String>), ActionStop> {
    let keys = rows::keys_with_prefix(context.tables, JOBS_PACKED, &generator.number.key(), usize::MAX);
    let locations = keys.iter().filter_map(|key| context.tables.get(JOBS_PACKED, key)?.body);
    let template =
        WorkflowTemplate::decode(context.bodies(generator.body)?.first().expect("a generator has a body"));
    // The API does not let clients pack this much, but imported data may exceed the limit.
    let bytes_max = rows::COPIED_BYTES_MAX / template.root_count() as u64;
    let arguments = context.bodies(rows::take_within_bytes(locations, bytes_max))?;
    let text = |body: &bytes::Bytes| String::from_utf8_lossy(body).into_owned();
    Ok((template, arguments.iter().map(text).collect()))
}

fn start_generator(
    context: &mut ApplyContext<'_>,
    generator: &StoredObject<Generator>,
    template: &WorkflowTemplate,
    arguments: &[String],
) {
    let initiator = Initiator { id: generator.value.creator, name: generator.value.creator_name.clone() };
    let arguments = format!("[{}]", arguments.join(","));
    let input_spec = WorkflowInput { arguments: &arguments, ..WorkflowInput::default() };
    workflows::start_graph(context, generator.value.colony, &template.jobs, &initiator, &input_spec);
    remove_packed(context.tables, generator.number);
    let after = Generator {
        packed: 0,
        first_pack: 0,
        last_run: context.now(),
        deadline: 0,
        ..generator.value.clone()
    };
    update_generator(context.tables, generator, after);
}

fn remove_packed(tables: &mut Tables, generator: ObjectNumber) {
    for key in rows::keys_with_prefix(tables, JOBS_PACKED, &generator.key(), usize::MAX) {
        rows::remove(tables, JOBS_PACKED, &key);
    }
}

/// Starts a generator whose timeout has passed according to the leader.
pub(super) fn flush_generator(context: &mut ApplyContext<'_>, number: ObjectNumber) -> ActionResult {
    let Some(generator) = objects::get::<Generator>(context.tables, number) else {
        return Ok(JobsResult::Done);
    };
    let is_due = (1..=context.timestamps.cluster_time.0).contains(&generator.value.deadline);
    if is_due && generator.value.packed > 0 {
        let (template, arguments) = load_packed(context, &generator)?;
        start_generator(context, &generator, &template, &arguments);
    }
    Ok(JobsResult::Done)
}

pub(super) fn remove_generator(context: &mut ApplyContext<'_>, number: ObjectNumber) -> ActionResult {
    let generator = generator(context.tables, number)?;
    context.member_of(generator.value.colony)?;
    drop_generator(context.tables, &generator);
    Ok(JobsResult::Done)
}

pub(super) fn drop_generator(tables: &mut Tables, generator: &StoredObject<Generator>) {
    remove_packed(tables, generator.number);
    indexes::set_deadline(
        tables,
        DeadlineClock::Cluster,
        DeadlineKind::Generator,
        generator.number,
        generator.value.deadline,
        0,
    );
    objects::remove(tables, generator);
}
