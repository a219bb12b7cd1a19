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
use super::tables::{JOBS_NAMES, JOBS_OBJECTS};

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
}

/// An object read from the tables, with its number and the location of its body.
#[derive(Clone, Debug, PartialEq)]
pub struct StoredObject<O> {
    pub number: ObjectNumber,
    pub value: O,
    /// The body: JSON, unless the object's kind specifies another format.
    pub body: Option<BodyLocation>,
}

fn name_prefix(kind: ObjectKind, colony: ObjectNumber) -> Vec<u8> {
    let mut key = vec![kind as u8];
    key.extend_from_slice(&colony.key());
    key
}

fn name_key<O: NamedObject>(object: &O, number: ObjectNumber) -> Vec<u8> {
    let mut key = name_prefix(O::KIND, object.colony());
    key.extend(object.key(number));
    key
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
    let mut name = name_prefix(O::KIND, colony);
    name.extend_from_slice(key);
    let entry = tables.get(JOBS_NAMES, &name)?;
    get(tables, ObjectNumber::from_key(entry.row))
}

/// Visits a colony's objects whose keys start with `prefix`, in key order.
pub fn list<O: NamedObject>(
    tables: &Tables,
    colony: ObjectNumber,
    prefix: &[u8],
    mut visit: impl FnMut(StoredObject<O>) -> ControlFlow<()>,
) {
    let mut from = name_prefix(O::KIND, colony);
    from.extend_from_slice(prefix);
    tables.scan(JOBS_NAMES, &from, rows::prefix_end(&from).as_deref(), &mut |_, entry| {
        get(tables, ObjectNumber::from_key(entry.row)).map_or(ControlFlow::Continue(()), &mut visit)
    });
}

/// Returns the number of objects of one kind in a colony.
#[must_use]
pub fn count_objects(tables: &Tables, kind: ObjectKind, colony: ObjectNumber) -> u64 {
    let from = name_prefix(kind, colony);
    tables.count(JOBS_NAMES, &from, rows::prefix_end(&from).as_deref())
}

fn row<O: NamedObject>(object: &O) -> Vec<u8> {
    [&[O::KIND as u8][..], &rows::encode(object)].concat()
}

pub(super) fn add<O: NamedObject>(tables: &mut Tables, number: ObjectNumber, object: &O, body: &[u8]) {
    rows::put_with_body(tables, JOBS_OBJECTS, &number.key(), &row(object), body);
    tables.put(JOBS_NAMES, &name_key(object, number), &number.key(), None);
}

/// Updates the row of an existing object. The name must not change, and the body is preserved.
pub(super) fn update<O: NamedObject>(tables: &mut Tables, number: ObjectNumber, object: &O) {
    let body = tables.get(JOBS_OBJECTS, &number.key()).and_then(|entry| entry.body);
    tables.put(JOBS_OBJECTS, &number.key(), &row(object), body);
}

pub(super) fn remove<O: NamedObject>(tables: &mut Tables, stored: &StoredObject<O>) {
    rows::remove(tables, JOBS_OBJECTS, &stored.number.key());
    super::aliases::remove(tables, stored.number);
    tables.remove(JOBS_NAMES, &name_key(&stored.value, stored.number));
}

/// Returns the numbers of up to `max` objects of one kind.
pub(super) fn first_numbers(
    tables: &Tables,
    kind: ObjectKind,
    colony: ObjectNumber,
    max: usize,
) -> Vec<ObjectNumber> {
    let prefix = name_prefix(kind, colony);
    let keys = rows::keys_with_prefix(tables, JOBS_NAMES, &prefix, max);
    let number = |key: &Vec<u8>| tables.get(JOBS_NAMES, key).map(|entry| ObjectNumber::from_key(entry.row));
    keys.iter().filter_map(number).collect()
}
