//! Status information and metrics for persistent subscriptions.

use std::time::Instant;

use quorate_eventstore_wire::eventstore::persistent_subscriptions::SubscriptionInfo;
use quorate_eventstore_wire::eventstore::persistent_subscriptions::subscription_info::ConnectionInfo;
use quorate_ids::MemberId;
use quorate_models::streams::subscriptions::{
    self, Consumer, PersistentSubscription, SubscriptionName, SubscriptionStart,
};
use quorate_models::streams::{last_position, stream};
use quorate_store::{MissingLeaf, Tables};
use serde_json::{Value, json};

use super::settings::{checkpoint_after_ms, options, strategy, timeout_ms};
use super::{ALL, SettlementRates, parked_stream};
use crate::EventStoreState;
use crate::error::EventStoreError;

fn clamped(number: impl TryInto<i32>) -> i32 {
    number.try_into().unwrap_or(i32::MAX)
}

/// Formats a position in the subscription's source.
fn format_position(subscription: &PersistentSubscription, position: i128) -> String {
    if subscription.name.source == ALL { format!("C:{position}/P:{position}") } else { position.to_string() }
}

/// Returns the stored description of a consumer: its user and node, and the connection name on a second line.
pub(super) fn consumer_description(user: Option<&str>, node: MemberId, connection: &str) -> String {
    format!("{}@{node}\n{connection}", user.unwrap_or_default())
}

/// Returns the position after the last event of the subscription's source.
fn source_end(tables: &Tables, subscription: &PersistentSubscription) -> Result<u64, MissingLeaf> {
    Ok(match subscription.name.source.as_str() {
        ALL => last_position(tables) + 1,
        source => stream(tables, source.as_bytes())?.map_or(0, |row| row.count),
    })
}

/// Returns the number of parked events that have been neither replayed nor discarded.
fn parked_count(tables: &Tables, subscription: &PersistentSubscription) -> Result<u64, MissingLeaf> {
    let visible = stream(tables, parked_stream(&subscription.name).as_bytes())?.unwrap_or_default().visible();
    Ok(visible.end.saturating_sub(visible.start.max(subscription.next[1])))
}

/// Returns four numbers per subscription: consumers, events in flight, events not yet dispatched, and parked
/// events.
pub(crate) async fn metrics(
    shared: &EventStoreState,
) -> Result<Vec<(SubscriptionName, [u64; 4])>, EventStoreError> {
    let all = subscriptions::list_subscriptions(&shared.handle.store().read());
    let mut metrics = Vec::with_capacity(all.len());
    for (number, subscription) in all {
        let values = shared.query_tables(|tables| {
            let lag = source_end(tables, &subscription)?.saturating_sub(subscription.next[0]);
            let consumers = subscriptions::consumers(tables, number);
            let in_flight = consumers.iter().map(|(_, consumer)| consumer.in_flight.len() as u64).sum();
            Ok([consumers.len() as u64, in_flight, lag, parked_count(tables, &subscription)?])
        });
        let values = values.await?;
        metrics.push((subscription.name, values));
    }
    Ok(metrics)
}

fn connection(rates: &SettlementRates, number: u64, consumer: &Consumer) -> ConnectionInfo {
    let rate = rates.rate(number, consumer.settled, Instant::now());
    let in_flight = consumer.in_flight.len();
    let (identity, name) = consumer.description.rsplit_once('\n').unwrap_or((&consumer.description, ""));
    let (user, node) = identity.rsplit_once('@').unwrap_or(("", identity));
    ConnectionInfo {
        from: node.to_owned(),
        username: if user.is_empty() { "anonymous" } else { user }.to_owned(),
        total_items: i64::try_from(consumer.settled).unwrap_or(i64::MAX),
        average_items_per_second: rate.per_second,
        count_since_last_measurement: rate.events,
        available_slots: clamped(consumer.capacity as usize - in_flight.min(consumer.capacity as usize)),
        in_flight_messages: clamped(in_flight),
        connection_name: if name.is_empty() { node } else { name }.to_owned(),
        ..ConnectionInfo::default()
    }
}

pub(super) fn info(
    tables: &Tables,
    rates: &SettlementRates,
    number: u64,
    subscription: &PersistentSubscription,
) -> Result<SubscriptionInfo, MissingLeaf> {
    let settings = options(subscription).settings.unwrap_or_default();
    let consumers = subscriptions::consumers(tables, number);
    let in_flight: usize = consumers.iter().map(|(_, consumer)| consumer.in_flight.len()).sum();
    let waiting = subscriptions::waiting(tables, number, usize::MAX);
    let checkpoint = subscriptions::checkpoint(tables, number, subscription);
    let (end, parked) = (source_end(tables, subscription)?, parked_count(tables, subscription)?);
    let rate = rates.rate(number, subscription.settled, Instant::now());
    Ok(SubscriptionInfo {
        event_source: subscription.name.source.clone(),
        group_name: subscription.name.name.clone(),
        status: "Live".to_owned(),
        connections: consumers
            .iter()
            .map(|(consumer_number, consumer)| connection(rates, *consumer_number, consumer))
            .collect(),
        total_items: i64::try_from(subscription.settled).unwrap_or(i64::MAX),
        average_per_second: rate.per_second,
        count_since_last_measurement: rate.events,
        last_checkpointed_event_position: match checkpoint {
            0 => String::new(),
            next => format_position(subscription, i128::from(next) - 1),
        },
        last_known_event_position: if end == 0 {
            String::new()
        } else {
            format_position(subscription, i128::from(end) - 1)
        },
        resolve_link_tos: settings.resolve_links,
        start_from: match subscription.start {
            SubscriptionStart::At(position) => format_position(subscription, position.into()),
            SubscriptionStart::End => format_position(subscription, -1),
        },
        message_timeout_milliseconds: clamped(timeout_ms(&settings)),
        extra_statistics: settings.extra_statistics,
        max_retry_count: settings.max_retry_count,
        live_buffer_size: settings.live_buffer_size,
        buffer_size: settings.history_buffer_size,
        read_batch_size: settings.read_batch_size,
        check_point_after_milliseconds: clamped(checkpoint_after_ms(&settings)),
        min_check_point_count: settings.min_checkpoint_count,
        max_check_point_count: settings.max_checkpoint_count,
        retry_buffer_count: clamped(waiting.len()),
        total_in_flight_messages: clamped(in_flight),
        outstanding_messages_count: clamped(in_flight + waiting.len()),
        named_consumer_strategy: strategy(&settings).name().to_owned(),
        max_subscriber_count: settings.max_subscriber_count,
        parked_message_count: i64::try_from(parked).unwrap_or(i64::MAX),
        ..SubscriptionInfo::default()
    })
}

/// Renders the status as JSON for the HTTP API.
pub(super) fn to_json(info: &SubscriptionInfo) -> Value {
    json!({
        "eventStreamId": info.event_source,
        "groupName": info.group_name,
        "status": info.status,
        "totalItemsProcessed": info.total_items,
        "averageItemsPerSecond": info.average_per_second,
        "countSinceLastMeasurement": info.count_since_last_measurement,
        "lastCheckpointedEventPosition": info.last_checkpointed_event_position,
        "lastKnownEventPosition": info.last_known_event_position,
        "totalInFlightMessages": info.total_in_flight_messages,
        "outstandingMessagesCount": info.outstanding_messages_count,
        "retryBufferCount": info.retry_buffer_count,
        "parkedMessageCount": info.parked_message_count,
        "connectionCount": info.connections.len(),
        "config": {
            "resolveLinktos": info.resolve_link_tos,
            "startFrom": info.start_from,
            "messageTimeoutMilliseconds": info.message_timeout_milliseconds,
            "extraStatistics": info.extra_statistics,
            "maxRetryCount": info.max_retry_count,
            "liveBufferSize": info.live_buffer_size,
            "bufferSize": info.buffer_size,
            "readBatchSize": info.read_batch_size,
            "checkPointAfterMilliseconds": info.check_point_after_milliseconds,
            "minCheckPointCount": info.min_check_point_count,
            "maxCheckPointCount": info.max_check_point_count,
            "maxSubscriberCount": info.max_subscriber_count,
            "namedConsumerStrategy": info.named_consumer_strategy,
        },
        "connections": info.connections.iter().map(|connection| json!({
            "from": connection.from,
            "username": connection.username,
            "totalItemsProcessed": connection.total_items,
            "averageItemsPerSecond": connection.average_items_per_second,
            "countSinceLastMeasurement": connection.count_since_last_measurement,
            "availableSlots": connection.available_slots,
            "inFlightMessages": connection.in_flight_messages,
            "connectionName": connection.connection_name,
        })).collect::<Vec<_>>(),
    })
}
