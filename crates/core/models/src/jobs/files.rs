//! File metadata. The content of a file is stored externally, at the location that its reference names.

use std::ops::ControlFlow;

use quorate_store::Tables;

use super::apply_context::{ActionResult, ActionStop, ApplyContext};
use super::command::JsonDocument;
use super::ids::ObjectNumber;
use super::object_rows::{File, Snapshot};
use super::objects::{self, NamedObject as _, ObjectKind, StoredObject};
use super::removal::ObjectRemoval;
use super::result::{JobsRejection, JobsResult};
use super::rows::{self, NAME_BYTES_MAX, Name};
use super::tables::JOBS_NAMES;
use super::{access, colonies, numbering};

/// The maximum number of file revisions under the label of a new snapshot.
const SNAPSHOT_REVISIONS_MAX: u64 = 100_000;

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
    ObjectRemoval::start(context, ObjectKind::File, colony.number, &Name::keys(&[label, name]));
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
    let numbers = latest_revisions(context.tables, colony.number, label.as_str().trim_end_matches('/'))?;
    colonies::add_object(context, &snapshot, &rows::encode(&numbers)).map(JobsResult::Stored)
}

/// Returns the latest revision of each file with the label `root` or one of its sublabels, sorted by label and
/// name.
fn latest_revisions(
    tables: &Tables,
    colony: ObjectNumber,
    root: &str,
) -> Result<Vec<ObjectNumber>, JobsRejection> {
    // A key starts with the length of the label, so the sublabels of each length form one range.
    let prefixes: Vec<Vec<u8>> = (root.len()..=NAME_BYTES_MAX)
        .map(|len| {
            let separator: &[u8] = if len == root.len() { b"" } else { b"/" };
            objects::name_prefix(
                ObjectKind::File,
                colony,
                &[&[len as u8], root.as_bytes(), separator].concat(),
            )
        })
        .collect();
    let revisions: u64 =
        prefixes.iter().map(|prefix| rows::count_with_prefix(tables, JOBS_NAMES, prefix)).sum();
    if revisions > SNAPSHOT_REVISIONS_MAX {
        return Err(JobsRejection::TooLarge { what: "file revisions", max: SNAPSHOT_REVISIONS_MAX });
    }
    let mut latest: Vec<(Vec<u8>, ObjectNumber)> = Vec::new();
    for prefix in prefixes {
        tables.scan(JOBS_NAMES, &prefix, rows::prefix_end(&prefix).as_deref(), &mut |key, entry| {
            let names = &key[objects::NAME_PREFIX_BYTES..key.len() - entry.row.len()];
            let (label, name) = names[1..].split_at(usize::from(names[0]));
            // The label's length is last, so that it only distinguishes names that contain the separator.
            let path = [label, &[0], &name[1..], &[0, names[0]]].concat();
            // The revisions of a file are adjacent, oldest first.
            latest.pop_if(|(previous, _)| *previous == path);
            latest.push((path, ObjectNumber::from_key(entry.row)));
            ControlFlow::Continue(())
        });
    }
    latest.sort_unstable();
    Ok(latest.into_iter().map(|(_, number)| number).collect())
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
    ObjectRemoval::start(context, ObjectKind::Snapshot, colony.number, b"");
    Ok(JobsResult::Done)
}
