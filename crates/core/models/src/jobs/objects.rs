//! Things with a name: each is a row by its number, with a body for what clients say of it, and a row by its name.
//!
//! Invariant: a thing has exactly one row in each of the two tables.

use std::fmt;
use std::ops::ControlFlow;

use quorate_store::{Location, Tables};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::ids::Number;
use super::rows;
use super::tables::{JOBS_NAMES, JOBS_OBJECTS};

/// Kinds of things; the numbers are in the tables.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum What {
    Colony = 1,
    Executor = 2,
    User = 3,
    Location = 4,
    Function = 5,
    Cron = 6,
    Generator = 7,
    File = 8,
    Snapshot = 9,
    Definition = 10,
    Blueprint = 11,
    Change = 12,
}

impl What {
    /// All that lie in a colony.
    pub(super) const IN_COLONY: [Self; 11] = [
        Self::Executor,
        Self::User,
        Self::Location,
        Self::Function,
        Self::Cron,
        Self::Generator,
        Self::File,
        Self::Snapshot,
        Self::Definition,
        Self::Blueprint,
        Self::Change,
    ];
}

impl fmt::Display for What {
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
            Self::Definition => "blueprint definition",
            Self::Blueprint => "blueprint",
            Self::Change => "change of a blueprint",
        })
    }
}

pub trait Object: Serialize + DeserializeOwned {
    const WHAT: What;
    /// The colony that it lies in; 0 for colonies.
    fn colony(&self) -> Number;
    /// What it is found by, in its colony. No two of a kind have the same.
    fn key(&self, number: Number) -> Vec<u8>;
}

/// A thing as the tables have it.
#[derive(Clone, Debug, PartialEq)]
pub struct Found<O> {
    pub number: Number,
    pub is: O,
    /// JSON, or what its kind says.
    pub body: Option<Location>,
}

fn name_prefix(what: What, colony: Number) -> Vec<u8> {
    let mut key = vec![what as u8];
    key.extend_from_slice(&colony.key());
    key
}

fn name_key<O: Object>(object: &O, number: Number) -> Vec<u8> {
    let mut key = name_prefix(O::WHAT, object.colony());
    key.extend(object.key(number));
    key
}

/// The thing of this number, if it is of that kind.
#[must_use]
pub fn get<O: Object>(tables: &Tables, number: Number) -> Option<Found<O>> {
    let entry = tables.get(JOBS_OBJECTS, &number.key())?;
    let (what, row) = entry.row.split_first()?;
    (*what == O::WHAT as u8).then(|| Found { number, is: rows::read(row), body: entry.body })
}

/// The thing with this key.
#[must_use]
pub fn find<O: Object>(tables: &Tables, colony: Number, key: &[u8]) -> Option<Found<O>> {
    let mut name = name_prefix(O::WHAT, colony);
    name.extend_from_slice(key);
    let entry = tables.get(JOBS_NAMES, &name)?;
    get(tables, Number::of_key(entry.row))
}

/// Visits the things of a colony whose keys begin with `prefix`, in the order of their keys.
pub fn list<O: Object>(
    tables: &Tables,
    colony: Number,
    prefix: &[u8],
    mut visit: impl FnMut(Found<O>) -> ControlFlow<()>,
) {
    let mut from = name_prefix(O::WHAT, colony);
    from.extend_from_slice(prefix);
    tables.scan(JOBS_NAMES, &from, rows::end_of(&from).as_deref(), &mut |_, entry| {
        get(tables, Number::of_key(entry.row)).map_or(ControlFlow::Continue(()), &mut visit)
    });
}

/// How many things of a kind a colony has.
#[must_use]
pub fn number_of_objects(tables: &Tables, what: What, colony: Number) -> u64 {
    let from = name_prefix(what, colony);
    tables.count(JOBS_NAMES, &from, rows::end_of(&from).as_deref())
}

fn row<O: Object>(object: &O) -> Vec<u8> {
    [&[O::WHAT as u8][..], &rows::write(object)].concat()
}

pub(super) fn add<O: Object>(tables: &mut Tables, number: Number, object: &O, body: &[u8]) {
    rows::put_with_body(tables, JOBS_OBJECTS, &number.key(), &row(object), body);
    tables.put(JOBS_NAMES, &name_key(object, number), &number.key(), None);
}

/// Sets the row of a thing that is there, under the same name; its body stays.
pub(super) fn change<O: Object>(tables: &mut Tables, number: Number, object: &O) {
    let body = tables.get(JOBS_OBJECTS, &number.key()).and_then(|entry| entry.body);
    tables.put(JOBS_OBJECTS, &number.key(), &row(object), body);
}

pub(super) fn remove<O: Object>(tables: &mut Tables, found: &Found<O>) {
    rows::remove(tables, JOBS_OBJECTS, &found.number.key());
    super::aliases::remove(tables, found.number);
    tables.remove(JOBS_NAMES, &name_key(&found.is, found.number));
}

/// The numbers of up to `max` things of a kind.
pub(super) fn some_of(tables: &Tables, what: What, colony: Number, max: usize) -> Vec<Number> {
    let prefix = name_prefix(what, colony);
    let keys = rows::keys_below(tables, JOBS_NAMES, &prefix, max);
    let number = |key: &Vec<u8>| tables.get(JOBS_NAMES, key).map(|entry| Number::of_key(entry.row));
    keys.iter().filter_map(number).collect()
}
