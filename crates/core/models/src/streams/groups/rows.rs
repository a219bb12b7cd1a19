//! Rows of the groups' tables, written by postcard, and their keys.

use std::ops::ControlFlow;

use quorate_store::{ROW_BYTES_MAX, TableId, Tables};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::ROOM_MAX;
use super::command::{Begin, GroupName, Lane, Place, Rules, Session};
use crate::streams::append::{read, written};

/// A value of these tables is at most this long, in all of its rows.
const VALUE_BYTES_MAX: usize = 200 * ROW_BYTES_MAX;
/// What a group is called and was made with, together.
pub const GROUP_BYTES_MAX: usize = 64 * 1024;

// Each event that a consumer holds takes less than 32 bytes.
const _: () = assert!(ROOM_MAX as usize * 32 + ROW_BYTES_MAX <= VALUE_BYTES_MAX);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Group {
    pub name: GroupName,
    pub rules: Rules,
    /// As it was told.
    pub begin: Begin,
    /// Of each lane, the first event that was never given.
    pub next: [u64; 2],
    /// What was parked is given again below this revision.
    pub replayed: u64,
    /// Events that were settled.
    pub settled: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Consumer {
    pub session: Session,
    pub room: u32,
    pub about: String,
    /// Events that it was given and has not settled, in that order.
    pub held: Vec<Held>,
    /// Events that it settled.
    pub settled: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Held {
    pub place: Place,
    /// How often it was given before.
    pub tries: u32,
    /// Cluster time; 0: it may take as long as it does.
    pub until: u64,
}

/// An event that nobody holds any more.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Waiting {
    pub tries: u32,
    /// It is to be parked: why.
    pub parks: Option<String>,
    /// The log index that let go of it: tells one parking of the same place from the next.
    pub since: u64,
}

impl Consumer {
    /// When something of it runs out first.
    pub(super) fn due(&self) -> Option<u64> {
        self.held.iter().map(|held| held.until).filter(|until| *until > 0).min()
    }

    #[must_use]
    pub fn has_room(&self) -> bool {
        self.held.len() < self.room as usize
    }
}

pub(super) fn consumer_key(group: u64, consumer: u64) -> [u8; 16] {
    let mut key = [0; 16];
    key[..8].copy_from_slice(&group.to_be_bytes());
    key[8..].copy_from_slice(&consumer.to_be_bytes());
    key
}

/// The group and the consumer of a key.
pub(super) fn read_key(key: [u8; 16]) -> (u64, u64) {
    let number = |at: usize| u64::from_be_bytes(key[at..at + 8].try_into().expect("keys have their length"));
    (number(0), number(8))
}

pub(super) fn waiting_key(group: u64, Place { lane, at }: Place) -> [u8; 17] {
    let mut key = [0; 17];
    key[..8].copy_from_slice(&group.to_be_bytes());
    key[8] = lane as u8;
    key[9..].copy_from_slice(&at.to_be_bytes());
    key
}

pub(super) fn read_place(key: [u8; 17]) -> Place {
    let at = u64::from_be_bytes(key[9..17].try_into().expect("keys have their length"));
    Place { lane: if key[8] == Lane::Source as u8 { Lane::Source } else { Lane::Parked }, at }
}

/// The key of the part `number` of a value that has more than one row: they lie behind its first one.
fn part_key(key: &[u8], number: usize) -> Vec<u8> {
    [key, &[u8::try_from(number).expect("a value has few parts")]].concat()
}

/// A value by its key, that of its first row.
pub(super) fn get<T: DeserializeOwned>(tables: &Tables, table: TableId, key: &[u8]) -> Option<T> {
    Some(whole(tables, table, key, tables.get(table, key)?.row))
}

/// Visits the values of a table whose keys have `N` bytes.
pub(super) fn scan<const N: usize, T: DeserializeOwned>(
    tables: &Tables,
    table: TableId,
    (from, to): (&[u8], Option<&[u8]>),
    visit: &mut dyn FnMut([u8; N], T) -> ControlFlow<()>,
) {
    tables.scan(table, from, to, &mut |key, first| match <[u8; N]>::try_from(key) {
        Ok(key) => visit(key, whole(tables, table, &key, first.row)),
        // A further row of the value before.
        Err(_) => ControlFlow::Continue(()),
    });
}

/// A value by its first row. Where a row is as long as rows may be, another one follows.
fn whole<T: DeserializeOwned>(tables: &Tables, table: TableId, key: &[u8], first: &[u8]) -> T {
    if first.len() < ROW_BYTES_MAX {
        return read(first);
    }
    let mut whole = first.to_vec();
    for number in 0.. {
        let Some(part) = tables.get(table, &part_key(key, number)) else { break };
        whole.extend_from_slice(part.row);
        if part.row.len() < ROW_BYTES_MAX {
            break;
        }
    }
    read(&whole)
}

pub(super) fn put<T: Serialize>(tables: &mut Tables, table: TableId, key: &[u8], value: &T) {
    let whole = written(value);
    assert!(whole.len() <= VALUE_BYTES_MAX, "values are bounded before they are written");
    let (first, rest) = whole.split_at(whole.len().min(ROW_BYTES_MAX));
    let before = parts(tables, table, key);
    tables.put(table, key, first, None);
    let parts = rest.chunks(ROW_BYTES_MAX);
    let count = parts.len();
    for (number, part) in parts.enumerate() {
        tables.put(table, &part_key(key, number), part, None);
    }
    for number in count..before {
        tables.remove(table, &part_key(key, number));
    }
}

/// How many rows a value has behind its first one.
fn parts(tables: &Tables, table: TableId, key: &[u8]) -> usize {
    let is_long = tables.get(table, key).is_some_and(|first| first.row.len() == ROW_BYTES_MAX);
    if !is_long {
        return 0;
    }
    (0..).take_while(|number| tables.get(table, &part_key(key, *number)).is_some()).count()
}

/// False: there is none.
pub(super) fn remove(tables: &mut Tables, table: TableId, key: &[u8]) -> bool {
    for number in 0..parts(tables, table, key) {
        tables.remove(table, &part_key(key, number));
    }
    tables.remove(table, key)
}
