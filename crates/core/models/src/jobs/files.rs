//! File metadata. The content of a file is stored externally, at the location that its reference names.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use quorate_store::Tables;

use super::apply_context::{ActionResult, ActionStop, ApplyContext, SLICE_OVERFLOW_COUNT};
use super::command::JsonDocument;
use super::ids::ObjectNumber;
use super::object_rows::{File, Snapshot};
use super::objects::{self, NamedObject as _, ObjectKind, StoredObject};
use super::result::{JobsRejection, JobsResult};
use super::rows::{self, Name};
use super::{access, colonies, numbering};

/// Returns the latest revision of each file with this label, sorted by name.
#[must_use]
pub fn files(tables: &Tables, colony: ObjectNumber, label: &Name) -> Vec<StoredObject<File>> {
    let mut newest = BTreeMap::new();
    objects::list::<File>(tables, colony, &Name::keys(&[label]), |file| {
        newest.insert(file.value.name.clone(), file);
        ControlFlow::Continue(())
    });
    newest.into_values().collect()
}

/// Returns every label that has files, with its file count.
#[must_use]
pub fn labels(tables: &Tables, colony: ObjectNumber) -> BTreeMap<Name, usize> {
    let mut labels = BTreeMap::<Name, usize>::new();
    objects::list::<File>(tables, colony, b"", |file| {
        *labels.entry(file.value.label).or_default() += 1;
        ControlFlow::Continue(())
    });
    labels
}

pub(super) fn add_file(
    context: &mut ApplyContext<'_>,
    colony: &Name,
    file: &File,
    document: &JsonDocument,
) -> ActionResult {
    let (colony, _) = access::check_member(context.tables, colony, context.sender, true)?;
    let file = File { colony: colony.number, added: context.now(), ..file.clone() };
    let number = numbering::next_number(context);
    objects::add(context.tables, number, &file, document.0.as_bytes());
    Ok(JobsResult::Stored(number))
}

pub(super) fn remove_file(context: &mut ApplyContext<'_>, number: ObjectNumber) -> ActionResult {
    let file: StoredObject<File> =
        objects::get(context.tables, number).ok_or_else(|| ActionStop::not_found(ObjectKind::File))?;
    context.member_of(file.value.colony)?;
    objects::remove(context.tables, &file);
    Ok(JobsResult::Done)
}

/// Removes all revisions of a file.
pub(super) fn remove_files(
    context: &mut ApplyContext<'_>,
    colony: &Name,
    label: &Name,
    name: &Name,
) -> ActionResult {
    let (colony, _) = access::check_member(context.tables, colony, context.sender, true)?;
    let mut revisions = Vec::new();
    objects::list::<File>(context.tables, colony.number, &Name::keys(&[label, name]), |file| {
        revisions.push(file);
        if revisions.len() < SLICE_OVERFLOW_COUNT {
            ControlFlow::Continue(())
        } else {
            ControlFlow::Break(())
        }
    });
    for file in revisions {
        context.charge_record()?;
        objects::remove(context.tables, &file);
    }
    Ok(JobsResult::Done)
}

/// Records which files the label and its sublabels currently contain.
pub(super) fn add_snapshot(
    context: &mut ApplyContext<'_>,
    colony: &Name,
    label: &Name,
    name: &Name,
) -> ActionResult {
    let (colony, _) = access::check_member(context.tables, colony, context.sender, true)?;
    let snapshot =
        Snapshot { colony: colony.number, label: label.clone(), name: name.clone(), added: context.now() };
    if objects::find::<Snapshot>(context.tables, colony.number, &snapshot.key(ObjectNumber(0))).is_some() {
        return Err(JobsRejection::Exists(ObjectKind::Snapshot).into());
    }
    let root = label.as_str().trim_end_matches('/');
    let is_below = |candidate: &Name| {
        candidate.as_str() == root
            || candidate.as_str().strip_prefix(root).is_some_and(|rest| rest.starts_with('/'))
    };
    let labels = labels(context.tables, colony.number);
    let numbers: Vec<ObjectNumber> = labels
        .keys()
        .filter(|label| is_below(label))
        .flat_map(|label| files(context.tables, colony.number, label))
        .map(|file| file.number)
        .collect();
    colonies::add_object(context, &snapshot, &rows::encode(&numbers)).map(JobsResult::Stored)
}

pub(super) fn remove_snapshot(context: &mut ApplyContext<'_>, number: ObjectNumber) -> ActionResult {
    let snapshot: StoredObject<Snapshot> =
        objects::get(context.tables, number).ok_or_else(|| ActionStop::not_found(ObjectKind::Snapshot))?;
    context.member_of(snapshot.value.colony)?;
    objects::remove(context.tables, &snapshot);
    Ok(JobsResult::Done)
}

pub(super) fn remove_snapshots(context: &mut ApplyContext<'_>, colony: &Name) -> ActionResult {
    let (colony, _) = access::check_member(context.tables, colony, context.sender, true)?;
    for number in
        objects::first_numbers(context.tables, ObjectKind::Snapshot, colony.number, SLICE_OVERFLOW_COUNT)
    {
        context.charge_record()?;
        if let Some(snapshot) = objects::get::<Snapshot>(context.tables, number) {
            objects::remove(context.tables, &snapshot);
        }
    }
    Ok(JobsResult::Done)
}
