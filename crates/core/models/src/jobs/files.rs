//! Files: what is known of them. Their content lies where their references lead.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use quorate_store::Tables;

use super::command::Kept;
use super::ids::Number;
use super::objects::{self, Found, Object as _, What};
use super::parties::{File, Snapshot};
use super::reply::{Refusal, Reply};
use super::rows::{self, Name};
use super::turn::{ApplyContext, BEYOND_A_SLICE, Done, Stop};
use super::{access, directory, numbering};

/// The newest revision of each file under a label, by name.
#[must_use]
pub fn files(tables: &Tables, colony: Number, label: &Name) -> Vec<Found<File>> {
    let mut newest = BTreeMap::new();
    objects::list::<File>(tables, colony, &Name::keys(&[label]), |file| {
        newest.insert(file.is.name.clone(), file);
        ControlFlow::Continue(())
    });
    newest.into_values().collect()
}

/// All labels that have files, and how many files each has.
#[must_use]
pub fn labels(tables: &Tables, colony: Number) -> BTreeMap<Name, usize> {
    let mut labels = BTreeMap::<Name, usize>::new();
    objects::list::<File>(tables, colony, b"", |file| {
        *labels.entry(file.is.label).or_default() += 1;
        ControlFlow::Continue(())
    });
    labels
}

pub(super) fn add_file(context: &mut ApplyContext<'_>, colony: &Name, file: &File, document: &Kept) -> Done {
    let (colony, _) = access::member(context.tables, colony, context.by, true)?;
    let file = File { colony: colony.number, added: context.now(), ..file.clone() };
    let number = numbering::next_number(context);
    objects::add(context.tables, number, &file, document.0.as_bytes());
    Ok(Reply::Made(number))
}

pub(super) fn remove_file(context: &mut ApplyContext<'_>, number: Number) -> Done {
    let file: Found<File> = objects::get(context.tables, number).ok_or_else(|| Stop::missing(What::File))?;
    context.member_of(file.is.colony)?;
    objects::remove(context.tables, &file);
    Ok(Reply::Done)
}

/// All revisions of a file.
pub(super) fn remove_files(context: &mut ApplyContext<'_>, colony: &Name, label: &Name, name: &Name) -> Done {
    let (colony, _) = access::member(context.tables, colony, context.by, true)?;
    let mut revisions = Vec::new();
    objects::list::<File>(context.tables, colony.number, &Name::keys(&[label, name]), |file| {
        revisions.push(file);
        if revisions.len() < BEYOND_A_SLICE { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    });
    for file in revisions {
        context.spend()?;
        objects::remove(context.tables, &file);
    }
    Ok(Reply::Done)
}

/// Keeps which files a label, and those below it, have now.
pub(super) fn add_snapshot(context: &mut ApplyContext<'_>, colony: &Name, label: &Name, name: &Name) -> Done {
    let (colony, _) = access::member(context.tables, colony, context.by, true)?;
    let snapshot =
        Snapshot { colony: colony.number, label: label.clone(), name: name.clone(), added: context.now() };
    if objects::find::<Snapshot>(context.tables, colony.number, &snapshot.key(Number(0))).is_some() {
        return Err(Refusal::Exists(What::Snapshot).into());
    }
    let top = label.as_str().trim_end_matches('/');
    let is_below = |one: &Name| {
        one.as_str() == top || one.as_str().strip_prefix(top).is_some_and(|rest| rest.starts_with('/'))
    };
    let labels = labels(context.tables, colony.number);
    let numbers: Vec<Number> = labels
        .keys()
        .filter(|label| is_below(label))
        .flat_map(|label| files(context.tables, colony.number, label))
        .map(|file| file.number)
        .collect();
    directory::add_object(context, &snapshot, &rows::write(&numbers)).map(Reply::Made)
}

pub(super) fn remove_snapshot(context: &mut ApplyContext<'_>, number: Number) -> Done {
    let snapshot: Found<Snapshot> =
        objects::get(context.tables, number).ok_or_else(|| Stop::missing(What::Snapshot))?;
    context.member_of(snapshot.is.colony)?;
    objects::remove(context.tables, &snapshot);
    Ok(Reply::Done)
}

pub(super) fn remove_snapshots(context: &mut ApplyContext<'_>, colony: &Name) -> Done {
    let (colony, _) = access::member(context.tables, colony, context.by, true)?;
    for number in objects::some_of(context.tables, What::Snapshot, colony.number, BEYOND_A_SLICE) {
        context.spend()?;
        if let Some(snapshot) = objects::get::<Snapshot>(context.tables, number) {
            objects::remove(context.tables, &snapshot);
        }
    }
    Ok(Reply::Done)
}
