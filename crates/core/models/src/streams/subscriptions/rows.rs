//! The rows and keys of the subscription tables. Rows are encoded with postcard.

use std::ops::ControlFlow;

use quorate_store::{ROW_BYTES_MAX, TableId, Tables};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use sha3::{Digest as _, Sha3_256};

use super::IN_FLIGHT_MAX;
use super::command::{
    DeliveryPosition, DeliverySource, NodeSession, SubscriptionName, SubscriptionSettings, SubscriptionStart,
};
use crate::streams::append::{decode_row, encode_row};

/// The maximum size of one value, which may span several rows.
const VALUE_BYTES_MAX: usize = 200 * ROW_BYTES_MAX;
/// The maximum combined size of a subscription's source, name and settings document.
pub const SUBSCRIPTION_BYTES_MAX: usize = 64 * 1024;

// Each in-flight event of a consumer takes less than 32 bytes.
const _: () = assert!(IN_FLIGHT_MAX as usize * 32 + ROW_BYTES_MAX <= VALUE_BYTES_MAX);

/// The stored state of a persistent subscription.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PersistentSubscription {
    pub name: SubscriptionName,
    pub settings: SubscriptionSettings,
    /// The configured start position.
    pub start: SubscriptionStart,
    /// For each source, the offset of the first event that was never delivered.
    pub next: [u64; 2],
    /// Parked events below this revision are to be redelivered.
    pub replayed: u64,
    /// The number of settled events.
    pub settled: u64,
    /// The number of events that are in flight or waiting.
    pub unsettled: u64,
}

/// A client connected to a persistent subscription.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Consumer {
    pub session: NodeSession,
    pub capacity: u32,
    pub description: String,
    /// The events delivered to the consumer and not yet settled, in delivery order.
    pub in_flight: Vec<InFlightEvent>,
    /// The number of events that the consumer has settled.
    pub settled: u64,
}

/// An event that has been delivered to a consumer and not yet settled.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct InFlightEvent {
    pub position: DeliveryPosition,
    /// The number of earlier deliveries.
    pub retries: u32,
    /// The deadline in cluster time, or 0 for none.
    pub deadline: u64,
}

/// An event that is waiting to be redelivered or parked.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WaitingEvent {
    pub retries: u32,
    /// If set, the event is to be parked for this reason.
    pub park_reason: Option<String>,
    /// The log index at which the event started waiting. It distinguishes repeated parkings of the same
    /// event.
    pub since: u64,
}

impl Consumer {
    /// Returns the earliest deadline of the consumer's in-flight events.
    pub(super) fn next_deadline(&self) -> Option<u64> {
        self.in_flight.iter().map(|event| event.deadline).filter(|deadline| *deadline > 0).min()
    }

    #[must_use]
    pub fn has_capacity(&self) -> bool {
        self.in_flight.len() < self.capacity as usize
    }
}

/// Returns the key under which the number of a subscription is stored.
pub(super) fn name_key(name: &SubscriptionName) -> [u8; 32] {
    Sha3_256::digest(encode_row(name)).into()
}

pub(super) fn consumer_key(subscription: u64, consumer: u64) -> [u8; 16] {
    let mut key = [0; 16];
    key[..8].copy_from_slice(&subscription.to_be_bytes());
    key[8..].copy_from_slice(&consumer.to_be_bytes());
    key
}

/// Decodes the subscription number and consumer number from a key.
pub(super) fn decode_consumer_key(key: [u8; 16]) -> (u64, u64) {
    let number = |offset: usize| {
        u64::from_be_bytes(key[offset..offset + 8].try_into().expect("the key has a fixed length"))
    };
    (number(0), number(8))
}

pub(super) fn waiting_key(
    subscription: u64,
    DeliveryPosition { source, offset }: DeliveryPosition,
) -> [u8; 17] {
    let mut key = [0; 17];
    key[..8].copy_from_slice(&subscription.to_be_bytes());
    key[8] = source as u8;
    key[9..].copy_from_slice(&offset.to_be_bytes());
    key
}

pub(super) fn decode_position(key: [u8; 17]) -> DeliveryPosition {
    let offset = u64::from_be_bytes(key[9..17].try_into().expect("the key has a fixed length"));
    DeliveryPosition {
        source: if key[8] == DeliverySource::Subscribed as u8 {
            DeliverySource::Subscribed
        } else {
            DeliverySource::Parked
        },
        offset,
    }
}

/// Returns the key of continuation row `number` of a value. Continuation rows sort directly after the first
/// row.
fn part_key(key: &[u8], number: usize) -> Vec<u8> {
    [key, &[u8::try_from(number).expect("a value has fewer than 256 parts")]].concat()
}

/// Returns the value whose first row has this key.
pub(super) fn get<T: DeserializeOwned>(tables: &Tables, table: TableId, key: &[u8]) -> Option<T> {
    Some(decode_value(tables, table, key, tables.get(table, key)?.row))
}

/// Visits the values of a table whose keys have `N` bytes.
pub(super) fn scan<const N: usize, T: DeserializeOwned>(
    tables: &Tables,
    table: TableId,
    (from, to): (&[u8], Option<&[u8]>),
    visit: &mut dyn FnMut([u8; N], T) -> ControlFlow<()>,
) {
    tables.scan(table, from, to, &mut |key, first| match <[u8; N]>::try_from(key) {
        Ok(key) => visit(key, decode_value(tables, table, &key, first.row)),
        // This is a continuation row of the previous value.
        Err(_) => ControlFlow::Continue(()),
    });
}

/// Decodes a value, given its first row. A row of maximum length may be followed by a continuation row.
fn decode_value<T: DeserializeOwned>(tables: &Tables, table: TableId, key: &[u8], first: &[u8]) -> T {
    if first.len() < ROW_BYTES_MAX {
        return decode_row(first);
    }
    let mut bytes = first.to_vec();
    for number in 0.. {
        let Some(part) = tables.get(table, &part_key(key, number)) else { break };
        bytes.extend_from_slice(part.row);
        if part.row.len() < ROW_BYTES_MAX {
            break;
        }
    }
    decode_row(&bytes)
}

pub(super) fn put<T: Serialize>(tables: &mut Tables, table: TableId, key: &[u8], value: &T) {
    let bytes = encode_row(value);
    assert!(bytes.len() <= VALUE_BYTES_MAX, "value sizes must be checked before writing");
    let (first, rest) = bytes.split_at(bytes.len().min(ROW_BYTES_MAX));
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

/// Returns the number of continuation rows of a value.
fn parts(tables: &Tables, table: TableId, key: &[u8]) -> usize {
    let is_long = tables.get(table, key).is_some_and(|first| first.row.len() == ROW_BYTES_MAX);
    if !is_long {
        return 0;
    }
    (0..).take_while(|number| tables.get(table, &part_key(key, *number)).is_some()).count()
}

/// Removes a value and returns whether it existed.
pub(super) fn remove(tables: &mut Tables, table: TableId, key: &[u8]) -> bool {
    for number in 0..parts(tables, table, key) {
        tables.remove(table, &part_key(key, number));
    }
    tables.remove(table, key)
}
