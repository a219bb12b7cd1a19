//! What a face reads of groups.

use std::ops::ControlFlow;

use quorate_store::{TableId, Tables};
use serde::de::DeserializeOwned;

use super::command::{GroupName, Lane, Place};
use super::rows::{self, Consumer, Group, Waiting, consumer_key, get, read_key, read_place};
use crate::streams::tables::{GROUPS, GROUPS_CONSUMERS, GROUPS_WAITING};

/// All groups, by their numbers.
#[must_use]
pub fn groups(tables: &Tables) -> Vec<(u64, Group)> {
    let mut found = Vec::new();
    rows::scan(tables, GROUPS, (b"", None), &mut |key, group| {
        found.push((u64::from_be_bytes(key), group));
        ControlFlow::Continue(())
    });
    found
}

#[must_use]
pub fn find(tables: &Tables, name: &GroupName) -> Option<(u64, Group)> {
    let mut found = None;
    rows::scan(tables, GROUPS, (b"", None), &mut |key, group: Group| {
        if group.name != *name {
            return ControlFlow::Continue(());
        }
        found = Some((u64::from_be_bytes(key), group));
        ControlFlow::Break(())
    });
    found
}

#[must_use]
pub fn group(tables: &Tables, number: u64) -> Option<Group> {
    get(tables, GROUPS, &number.to_be_bytes())
}

/// Up to `max` values of a group, each with its key.
fn below<const N: usize, T: DeserializeOwned>(
    tables: &Tables,
    table: TableId,
    group: u64,
    max: usize,
) -> Vec<([u8; N], T)> {
    let (from, to) = (group.to_be_bytes(), (group + 1).to_be_bytes());
    let mut found = Vec::new();
    rows::scan(tables, table, (&from, Some(&to)), &mut |key, value| {
        found.push((key, value));
        if found.len() < max { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    });
    found
}

/// The consumers of a group, in the order in which they came.
#[must_use]
pub fn consumers(tables: &Tables, group: u64) -> Vec<(u64, Consumer)> {
    let found = below(tables, GROUPS_CONSUMERS, group, usize::MAX).into_iter();
    found.map(|(key, consumer)| (read_key(key).1, consumer)).collect()
}

#[must_use]
pub fn consumer(tables: &Tables, group: u64, consumer: u64) -> Option<Consumer> {
    get(tables, GROUPS_CONSUMERS, &consumer_key(group, consumer))
}

/// The one that was there first of those that are.
#[must_use]
pub fn first_consumer(tables: &Tables, group: u64) -> Option<u64> {
    let (from, to) = (group.to_be_bytes(), (group + 1).to_be_bytes());
    let mut first = None;
    tables.scan(GROUPS_CONSUMERS, &from, Some(&to), &mut |key, _| {
        first = key.try_into().ok().map(|key| read_key(key).1);
        ControlFlow::Break(())
    });
    first
}

/// Up to `max` events that nobody holds any more.
#[must_use]
pub fn waiting(tables: &Tables, group: u64, max: usize) -> Vec<(Place, Waiting)> {
    let found = below(tables, GROUPS_WAITING, group, max).into_iter();
    found.map(|(key, waiting)| (read_place(key), waiting)).collect()
}

/// The first event that is not settled.
#[must_use]
pub fn checkpoint(tables: &Tables, number: u64, group: &Group) -> u64 {
    let held = consumers(tables, number).into_iter().flat_map(|(_, consumer)| consumer.held);
    let waiting = waiting(tables, number, 1).into_iter().map(|(place, _)| place);
    let open = held.map(|held| held.place).chain(waiting).filter(|place| place.lane == Lane::Source);
    open.map(|place| place.at).chain([group.next[0]]).min().unwrap_or(0)
}
