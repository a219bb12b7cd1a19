//! Generators: workflows that start once enough arguments have been packed for them, or after a time.

use quorate_store::Tables;

use super::command::{NewGenerator, Recurring};
use super::ids::Number;
use super::indexes::{self, Clock, Due};
use super::objects::{self, Found, What};
use super::parties::Generator;
use super::process::deadline;
use super::reply::Reply;
use super::tables::JOBS_PACKED;
use super::turn::{ApplyContext, Done, Stop};
use super::work::{self, Initiator};
use super::workflows::{self, Begins};
use super::{access, numbering, rows};

fn argument_key(generator: Number, number: Number) -> Vec<u8> {
    [generator.key(), number.key()].concat()
}

pub(super) fn add_generator(context: &mut ApplyContext<'_>, new: &NewGenerator) -> Done {
    let (colony, member) = access::member(context.tables, &new.colony, context.by, true)?;
    let generator = Generator {
        colony: colony.number,
        name: new.name.clone(),
        by: context.by,
        by_name: member.name().clone(),
        trigger: new.trigger.max(1),
        timeout_secs: new.timeout_secs,
        packed: 0,
        first_pack: 0,
        last_run: 0,
        deadline: 0,
    };
    let number = numbering::next_number(context);
    objects::add(context.tables, number, &generator, &rows::write(&new.starts));
    Ok(Reply::Made(number))
}

fn generator(tables: &Tables, number: Number) -> Result<Found<Generator>, Stop> {
    objects::get(tables, number).ok_or_else(|| Stop::missing(What::Generator))
}

fn set_generator(tables: &mut Tables, before: &Found<Generator>, after: Generator) {
    indexes::set_deadline(
        tables,
        Clock::Cluster,
        Due::Generator,
        before.number,
        before.is.deadline,
        after.deadline,
    );
    objects::change(tables, before.number, &after);
}

/// `argument` is a JSON text, in its quotes.
pub(super) fn pack(context: &mut ApplyContext<'_>, number: Number, argument: &str) -> Done {
    let generator = generator(context.tables, number)?;
    context.member_of(generator.is.colony)?;
    work::check_room(context, generator.is.colony, 1)?;
    let is_enough = generator.is.packed + 1 >= generator.is.trigger;
    let starts = if is_enough { Some(packed(context, &generator)?) } else { None };
    let after = add_argument(context, &generator, argument);
    if let Some((starts, mut arguments)) = starts {
        arguments.push(argument.to_owned());
        start_generator(context, &Found { is: after, ..generator }, &starts, &arguments);
    }
    Ok(Reply::Done)
}

/// Returns what the generator is then.
pub(super) fn add_argument(
    context: &mut ApplyContext<'_>,
    generator: &Found<Generator>,
    argument: &str,
) -> Generator {
    let packed = numbering::next_number(context);
    rows::put_with_body(
        context.tables,
        JOBS_PACKED,
        &argument_key(generator.number, packed),
        &[],
        argument.as_bytes(),
    );
    let mut after = Generator { packed: generator.is.packed + 1, ..generator.is.clone() };
    if generator.is.packed == 0 {
        after.first_pack = context.now();
        let secs = i32::try_from(after.timeout_secs).unwrap_or(i32::MAX);
        after.deadline = deadline(context.stamps.cluster_time.0, secs);
    }
    set_generator(context.tables, generator, after.clone());
    after
}

/// What a generator starts, and the arguments that it has.
fn packed(
    context: &ApplyContext<'_>,
    generator: &Found<Generator>,
) -> Result<(Recurring, Vec<String>), Stop> {
    let keys = rows::keys_below(context.tables, JOBS_PACKED, &generator.number.key(), usize::MAX);
    let places = keys.iter().filter_map(|key| context.tables.get(JOBS_PACKED, key)?.body);
    let starts = Recurring::read(context.bodies(generator.body)?.first().expect("a generator has a body"));
    // Servers let nobody pack so much, but it may have been imported.
    let bytes_max = rows::COPIED_BYTES_MAX / starts.roots() as u64;
    let arguments = context.bodies(rows::fitting(places, bytes_max))?;
    let text = |body: &bytes::Bytes| String::from_utf8_lossy(body).into_owned();
    Ok((starts, arguments.iter().map(text).collect()))
}

fn start_generator(
    context: &mut ApplyContext<'_>,
    generator: &Found<Generator>,
    starts: &Recurring,
    arguments: &[String],
) {
    let by = Initiator { id: generator.is.by, name: generator.is.by_name.clone() };
    let arguments = format!("[{}]", arguments.join(","));
    let begins = Begins { arguments: &arguments, ..Begins::default() };
    workflows::start_graph(context, generator.is.colony, &starts.jobs, &by, &begins);
    forget_packed(context.tables, generator.number);
    let after =
        Generator { packed: 0, first_pack: 0, last_run: context.now(), deadline: 0, ..generator.is.clone() };
    set_generator(context.tables, generator, after);
}

fn forget_packed(tables: &mut Tables, generator: Number) {
    for key in rows::keys_below(tables, JOBS_PACKED, &generator.key(), usize::MAX) {
        rows::remove(tables, JOBS_PACKED, &key);
    }
}

/// The leader says that a generator has waited for long enough.
pub(super) fn flush(context: &mut ApplyContext<'_>, number: Number) -> Done {
    let Some(generator) = objects::get::<Generator>(context.tables, number) else { return Ok(Reply::Done) };
    let is_due = (1..=context.stamps.cluster_time.0).contains(&generator.is.deadline);
    if is_due && generator.is.packed > 0 {
        let (starts, arguments) = packed(context, &generator)?;
        start_generator(context, &generator, &starts, &arguments);
    }
    Ok(Reply::Done)
}

pub(super) fn remove_generator(context: &mut ApplyContext<'_>, number: Number) -> Done {
    let generator = generator(context.tables, number)?;
    context.member_of(generator.is.colony)?;
    drop_generator(context.tables, &generator);
    Ok(Reply::Done)
}

pub(super) fn drop_generator(tables: &mut Tables, generator: &Found<Generator>) {
    forget_packed(tables, generator.number);
    indexes::set_deadline(tables, Clock::Cluster, Due::Generator, generator.number, generator.is.deadline, 0);
    objects::remove(tables, generator);
}
