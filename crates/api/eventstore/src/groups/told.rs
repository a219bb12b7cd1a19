//! What people are told of a group.

use std::time::Instant;

use quorate_eventstore_wire::eventstore::persistent_subscriptions::SubscriptionInfo;
use quorate_eventstore_wire::eventstore::persistent_subscriptions::subscription_info::ConnectionInfo;
use quorate_ids::MemberId;
use quorate_models::streams::subscriptions::{self, SubscriptionStart, Consumer, PersistentSubscription, SubscriptionName};
use quorate_models::streams::{last_position, stream};
use quorate_store::Tables;
use serde_json::{Value, json};

use super::settings::{checkpoint_after_ms, options, strategy, timeout_ms};
use super::{ALL, Rates, parked_stream};

fn clamped(number: impl TryInto<i32>) -> i32 {
    number.try_into().unwrap_or(i32::MAX)
}

/// A place in what the group reads, as text.
fn place(group: &PersistentSubscription, at: i128) -> String {
    if group.name.source == ALL { format!("C:{at}/P:{at}") } else { at.to_string() }
}

/// What is kept of a consumer to tell it by: its user and node, and in a second line what it calls its connection.
pub(super) fn about(user: Option<&str>, node: MemberId, connection: &str) -> String {
    format!("{}@{node}\n{connection}", user.unwrap_or_default())
}

/// Behind the last event of what a group reads.
fn end(tables: &Tables, group: &PersistentSubscription) -> u64 {
    match group.name.source.as_str() {
        ALL => last_position(tables) + 1,
        source => stream(tables, source.as_bytes()).map_or(0, |row| row.count),
    }
}

/// Events that were parked, and neither given again nor up.
fn parked(tables: &Tables, group: &PersistentSubscription) -> u64 {
    let there = stream(tables, parked_stream(&group.name).as_bytes()).unwrap_or_default().visible();
    there.end.saturating_sub(there.start.max(group.next[1]))
}

/// Of each group: its consumers, the events that they hold, those that it has not come to, and those that are parked.
pub(crate) fn figures(tables: &Tables) -> Vec<(SubscriptionName, [u64; 4])> {
    let of = |(number, group): (u64, PersistentSubscription)| {
        let consumers = subscriptions::consumers(tables, number);
        let held = consumers.iter().map(|(_, consumer)| consumer.in_flight.len() as u64).sum();
        let behind = end(tables, &group).saturating_sub(group.next[0]);
        let figures = [consumers.len() as u64, held, behind, parked(tables, &group)];
        (group.name, figures)
    };
    subscriptions::list_subscriptions(tables).into_iter().map(of).collect()
}

fn connection(rates: &Rates, number: u64, consumer: &Consumer) -> ConnectionInfo {
    let rate = rates.of(number, consumer.settled, Instant::now());
    let held = consumer.in_flight.len();
    let (who, name) = consumer.description.rsplit_once('\n').unwrap_or((&consumer.description, ""));
    let (user, node) = who.rsplit_once('@').unwrap_or(("", who));
    ConnectionInfo {
        from: node.to_owned(),
        username: if user.is_empty() { "anonymous" } else { user }.to_owned(),
        total_items: i64::try_from(consumer.settled).unwrap_or(i64::MAX),
        average_items_per_second: rate.per_second,
        count_since_last_measurement: rate.events,
        available_slots: clamped(consumer.capacity as usize - held.min(consumer.capacity as usize)),
        in_flight_messages: clamped(held),
        connection_name: if name.is_empty() { node } else { name }.to_owned(),
        ..ConnectionInfo::default()
    }
}

pub(super) fn info(tables: &Tables, rates: &Rates, number: u64, group: &PersistentSubscription) -> SubscriptionInfo {
    let settings = options(group).settings.unwrap_or_default();
    let consumers = subscriptions::consumers(tables, number);
    let in_flight: usize = consumers.iter().map(|(_, consumer)| consumer.in_flight.len()).sum();
    let waiting = subscriptions::waiting(tables, number, usize::MAX);
    let checkpoint = subscriptions::checkpoint(tables, number, group);
    let (known, parked) = (end(tables, group), parked(tables, group));
    let rate = rates.of(number, group.settled, Instant::now());
    SubscriptionInfo {
        event_source: group.name.source.clone(),
        group_name: group.name.name.clone(),
        status: "Live".to_owned(),
        connections: consumers.iter().map(|(own, consumer)| connection(rates, *own, consumer)).collect(),
        total_items: i64::try_from(group.settled).unwrap_or(i64::MAX),
        average_per_second: rate.per_second,
        count_since_last_measurement: rate.events,
        last_checkpointed_event_position: match checkpoint {
            0 => String::new(),
            next => place(group, i128::from(next) - 1),
        },
        last_known_event_position: if known == 0 {
            String::new()
        } else {
            place(group, i128::from(known) - 1)
        },
        resolve_link_tos: settings.resolve_links,
        start_from: match group.start {
            SubscriptionStart::At(at) => place(group, at.into()),
            SubscriptionStart::End => place(group, -1),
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
    }
}

/// The same for people and scripts that ask by HTTP.
pub(super) fn page(info: &SubscriptionInfo) -> Value {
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
