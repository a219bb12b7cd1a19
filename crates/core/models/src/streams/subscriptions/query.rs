//! Reads of persistent subscriptions, for the API layer.

use std::ops::ControlFlow;

use quorate_store::{TableId, Tables};
use serde::de::DeserializeOwned;

use super::command::{DeliveryPosition, DeliverySource, SubscriptionName};
use super::rows::{
    self, Consumer, PersistentSubscription, WaitingEvent, consumer_key, decode_consumer_key, decode_position,
    get,
};
use crate::streams::tables::{
    SUBSCRIPTIONS, SUBSCRIPTIONS_CONSUMERS, SUBSCRIPTIONS_NAMES, SUBSCRIPTIONS_WAITING,
};

/// Returns all persistent subscriptions with their numbers.
#[must_use]
pub fn list_subscriptions(tables: &Tables) -> Vec<(u64, PersistentSubscription)> {
    let mut matches = Vec::new();
    rows::scan(tables, SUBSCRIPTIONS, (b"", None), &mut |key, subscription| {
        matches.push((u64::from_be_bytes(key), subscription));
        ControlFlow::Continue(())
    });
    matches
}

#[must_use]
pub fn find(tables: &Tables, name: &SubscriptionName) -> Option<(u64, PersistentSubscription)> {
    let number = get(tables, SUBSCRIPTIONS_NAMES, &rows::name_key(name))?;
    Some((number, get_subscription(tables, number)?))
}

#[must_use]
pub fn get_subscription(tables: &Tables, number: u64) -> Option<PersistentSubscription> {
    get(tables, SUBSCRIPTIONS, &number.to_be_bytes())
}

/// Returns up to `max` of a subscription's values in `table`, with their keys.
fn values_of<const N: usize, T: DeserializeOwned>(
    tables: &Tables,
    table: TableId,
    subscription: u64,
    max: usize,
) -> Vec<([u8; N], T)> {
    let (from, to) = (subscription.to_be_bytes(), (subscription + 1).to_be_bytes());
    let mut matches = Vec::new();
    rows::scan(tables, table, (&from, Some(&to)), &mut |key, value| {
        matches.push((key, value));
        if matches.len() < max { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    });
    matches
}

/// Returns the consumers of a subscription, in the order in which they connected.
#[must_use]
pub fn consumers(tables: &Tables, subscription: u64) -> Vec<(u64, Consumer)> {
    let matches = values_of(tables, SUBSCRIPTIONS_CONSUMERS, subscription, usize::MAX).into_iter();
    matches.map(|(key, consumer)| (decode_consumer_key(key).1, consumer)).collect()
}

/// Returns the number of consumers of a subscription, without decoding them.
pub(super) fn consumer_count(tables: &Tables, subscription: u64) -> usize {
    let (from, to) = (consumer_key(subscription, 0), consumer_key(subscription + 1, 0));
    let mut count = 0;
    tables.scan(SUBSCRIPTIONS_CONSUMERS, &from, Some(&to), &mut |key, _| {
        // A value that is too large for one row continues in rows with longer keys, which are not counted.
        count += usize::from(key.len() == from.len());
        ControlFlow::Continue(())
    });
    count
}

#[must_use]
pub fn consumer(tables: &Tables, subscription: u64, consumer: u64) -> Option<Consumer> {
    get(tables, SUBSCRIPTIONS_CONSUMERS, &consumer_key(subscription, consumer))
}

/// Returns the longest-connected consumer of a subscription.
#[must_use]
pub fn first_consumer(tables: &Tables, subscription: u64) -> Option<u64> {
    let (from, to) = (subscription.to_be_bytes(), (subscription + 1).to_be_bytes());
    let mut first = None;
    tables.scan(SUBSCRIPTIONS_CONSUMERS, &from, Some(&to), &mut |key, _| {
        first = key.try_into().ok().map(|key| decode_consumer_key(key).1);
        ControlFlow::Break(())
    });
    first
}

/// Returns up to `max` events that are waiting for redelivery or parking.
#[must_use]
pub fn waiting(tables: &Tables, subscription: u64, max: usize) -> Vec<(DeliveryPosition, WaitingEvent)> {
    let matches = values_of(tables, SUBSCRIPTIONS_WAITING, subscription, max).into_iter();
    matches.map(|(key, waiting)| (decode_position(key), waiting)).collect()
}

/// Returns the offset of the first event that is not settled, that is, neither acknowledged nor parked. The
/// offset is a revision, or a position if the subscription reads `$all`.
#[must_use]
pub fn checkpoint(tables: &Tables, number: u64, subscription: &PersistentSubscription) -> u64 {
    let in_flight = consumers(tables, number).into_iter().flat_map(|(_, consumer)| consumer.in_flight);
    let waiting = waiting(tables, number, 1).into_iter().map(|(position, _)| position);
    let unsettled = in_flight
        .map(|in_flight| in_flight.position)
        .chain(waiting)
        .filter(|position| position.source == DeliverySource::Subscribed);
    unsettled.map(|position| position.offset).chain([subscription.next[0]]).min().unwrap_or(0)
}
