//! Storage of named objects. Each has one row keyed by number, with the client's document as its body, and
//! one row keyed by name.
//!
//! Invariant: an object has exactly one row in each of the two tables.

use std::fmt;
use std::ops::ControlFlow;

use quorate_store::{BodyLocation, Tables};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::ids::ObjectNumber;
use super::rows;
use super::scan::{KeyRange, ScanCursor};
use super::tables::{JOBS_GROUPS, JOBS_NAMES, JOBS_OBJECTS};

/// The kind of a named object. The discriminants are stored in the tables.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum ObjectKind {
    Colony = 1,
    Executor = 2,
    User = 3,
    Location = 4,
    Function = 5,
    Cron = 6,
    Generator = 7,
    File = 8,
    Snapshot = 9,
    BlueprintDefinition = 10,
    Blueprint = 11,
    BlueprintChange = 12,
}

impl ObjectKind {
    /// All kinds that belong to a colony.
    pub(super) const IN_COLONY: [Self; 11] = [
        Self::Executor,
        Self::User,
        Self::Location,
        Self::Function,
        Self::Cron,
        Self::Generator,
        Self::File,
        Self::Snapshot,
        Self::BlueprintDefinition,
        Self::Blueprint,
        Self::BlueprintChange,
    ];
}

impl fmt::Display for ObjectKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Colony => "colony",
            Self::Executor => "executor",
            Self::User => "user",
            Self::Location => "location",
            Self::Function => "function",
            Self::Cron => "cron",
            Self::Generator => "generator",
            Self::File => "file",
            Self::Snapshot => "snapshot",
            Self::BlueprintDefinition => "blueprint definition",
            Self::Blueprint => "blueprint",
            Self::BlueprintChange => "change of a blueprint",
        })
    }
}

/// A row type that is stored as a named object.
pub trait NamedObject: Serialize + DeserializeOwned {
    const KIND: ObjectKind;
    /// Returns the colony that contains the object, or 0 if the object is a colony.
    fn colony(&self) -> ObjectNumber;
    /// Returns the object's lookup key, which is unique among objects of its kind in the colony.
    fn key(&self, number: ObjectNumber) -> Vec<u8>;
    /// Returns a second key, which several objects may share and by which they can be counted.
    fn group(&self) -> Option<Vec<u8>> {
        None
    }
}

/// An object read from the tables, with its number and the location of its body.
#[derive(Clone, Debug, PartialEq)]
pub struct StoredObject<O> {
    pub number: ObjectNumber,
    pub value: O,
    /// The body: JSON, unless the object's kind specifies another format.
    pub body: Option<BodyLocation>,
}

/// The length of the kind and the colony, with which every key of the names table starts.
pub(super) const NAME_PREFIX_BYTES: usize = 9;

/// Returns the common start, in the names table, of the objects whose own keys start with `prefix`.
pub(super) fn name_prefix(kind: ObjectKind, colony: ObjectNumber, prefix: &[u8]) -> Vec<u8> {
    [&[kind as u8][..], &colony.key(), prefix].concat()
}

fn name_key<O: NamedObject>(object: &O, number: ObjectNumber) -> Vec<u8> {
    name_prefix(O::KIND, object.colony(), &object.key(number))
}

fn group_key<O: NamedObject>(object: &O, number: ObjectNumber) -> Option<Vec<u8>> {
    Some([&name_prefix(O::KIND, object.colony(), &object.group()?)[..], &number.key()].concat())
}

pub(super) fn number_by_name_key(tables: &Tables, key: &[u8]) -> Option<ObjectNumber> {
    tables.get(JOBS_NAMES, key).map(|entry| ObjectNumber::from_key(entry.row))
}

/// Returns the object with this number, unless its colony has been removed.
#[must_use]
pub fn visible_object<O: NamedObject>(tables: &Tables, number: ObjectNumber) -> Option<StoredObject<O>> {
    get::<O>(tables, number).filter(|stored| {
        O::KIND == ObjectKind::Colony || super::access::colony_exists(tables, stored.value.colony())
    })
}

/// Returns the object with this number, if it is of kind `O`.
#[must_use]
pub fn get<O: NamedObject>(tables: &Tables, number: ObjectNumber) -> Option<StoredObject<O>> {
    let entry = tables.get(JOBS_OBJECTS, &number.key())?;
    let (kind, row) = entry.row.split_first()?;
    (*kind == O::KIND as u8).then(|| StoredObject { number, value: rows::decode(row), body: entry.body })
}

/// Returns the object with this key.
#[must_use]
pub fn find<O: NamedObject>(tables: &Tables, colony: ObjectNumber, key: &[u8]) -> Option<StoredObject<O>> {
    get(tables, number_by_name_key(tables, &name_prefix(O::KIND, colony, key))?)
}

/// Visits a colony's objects whose keys start with `prefix`, in key order. Use [`visit_objects`] for
/// the kinds that ordinary clients can create.
pub fn list<O: NamedObject>(
    tables: &Tables,
    colony: ObjectNumber,
    prefix: &[u8],
    mut visit: impl FnMut(StoredObject<O>) -> ControlFlow<()>,
) {
    let from = name_prefix(O::KIND, colony, prefix);
    tables.scan(JOBS_NAMES, &from, rows::prefix_end(&from).as_deref(), &mut |_, entry| {
        get(tables, ObjectNumber::from_key(entry.row)).map_or(ControlFlow::Continue(()), &mut visit)
    });
}

/// Visits the next page of a colony's objects whose keys start with `prefix`, in key order or its reverse.
pub fn visit_objects<O: NamedObject>(
    tables: &Tables,
    colony: ObjectNumber,
    prefix: &[u8],
    is_reversed: bool,
    cursor: &mut ScanCursor,
    mut visit: impl FnMut(StoredObject<O>) -> ControlFlow<()>,
) {
    let from = name_prefix(O::KIND, colony, prefix);
    let range = KeyRange { table: JOBS_NAMES, end: rows::prefix_end(&from), from, is_reversed };
    cursor.next_page(tables, range, |_, entry| {
        get(tables, ObjectNumber::from_key(entry.row)).map_or(ControlFlow::Continue(()), &mut visit)
    });
}

/// Returns the number of objects of one kind in a colony.
#[must_use]
pub fn count_objects(tables: &Tables, kind: ObjectKind, colony: ObjectNumber) -> u64 {
    count_with_prefix(tables, kind, colony, b"")
}

pub(super) fn count_with_prefix(
    tables: &Tables,
    kind: ObjectKind,
    colony: ObjectNumber,
    prefix: &[u8],
) -> u64 {
    rows::count_with_prefix(tables, JOBS_NAMES, &name_prefix(kind, colony, prefix))
}

/// Returns the number of a colony's objects whose [`NamedObject::group`] starts with `prefix`.
pub(super) fn count_grouped<O: NamedObject>(tables: &Tables, colony: ObjectNumber, prefix: &[u8]) -> u64 {
    rows::count_with_prefix(tables, JOBS_GROUPS, &name_prefix(O::KIND, colony, prefix))
}

fn row<O: NamedObject>(object: &O) -> Vec<u8> {
    [&[O::KIND as u8][..], &rows::encode(object)].concat()
}

pub(super) fn add<O: NamedObject>(tables: &mut Tables, number: ObjectNumber, object: &O, body: &[u8]) {
    if let Some(key) = group_key(object, number) {
        if let Some(old_key) = get::<O>(tables, number).and_then(|before| group_key(&before.value, number)) {
            tables.remove(JOBS_GROUPS, &old_key);
        }
        tables.put(JOBS_GROUPS, &key, &[], None);
    }
    rows::put_with_body(tables, JOBS_OBJECTS, &number.key(), &row(object), body);
    tables.put(JOBS_NAMES, &name_key(object, number), &number.key(), None);
}

/// Updates the row of an existing object. The name and group must not change, and the body is preserved.
pub(super) fn update<O: NamedObject>(tables: &mut Tables, number: ObjectNumber, object: &O) {
    let body = tables.get(JOBS_OBJECTS, &number.key()).and_then(|entry| entry.body);
    tables.put(JOBS_OBJECTS, &number.key(), &row(object), body);
}

pub(super) fn remove<O: NamedObject>(tables: &mut Tables, stored: &StoredObject<O>) {
    rows::remove(tables, JOBS_OBJECTS, &stored.number.key());
    super::aliases::remove(tables, stored.number);
    tables.remove(JOBS_NAMES, &name_key(&stored.value, stored.number));
    if let Some(key) = group_key(&stored.value, stored.number) {
        tables.remove(JOBS_GROUPS, &key);
    }
}
