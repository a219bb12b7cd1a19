//! Status information and metrics for persistent subscriptions.

use std::time::Instant;

use quorate_eventstore_wire::eventstore::persistent_subscriptions::SubscriptionInfo;
use quorate_eventstore_wire::eventstore::persistent_subscriptions::subscription_info::ConnectionInfo;
use quorate_ids::MemberId;
use quorate_models::streams::subscriptions::{
    self, Consumer, PersistentSubscription, SubscriptionName, SubscriptionStart,
};
use quorate_models::streams::{last_position, read_all, read_stream, stream};
use quorate_store::{MissingLeaf, Tables};
use serde_json::{Value, json};

use super::settings::{checkpoint_after_ms, describe_filter, options, strategy, timeout_ms};
use super::{ALL, parked_stream};
use crate::EventStoreState;
use crate::atom::feed::percent_encode;
use crate::computed_streams::ComputedContent;
use crate::error::EventStoreError;
use crate::http::query_parameter;
use crate::reading::{count_events, now_nanos};

fn clamped(number: impl TryInto<i32>) -> i32 {
    number.try_into().unwrap_or(i32::MAX)
}

/// Formats a position in the subscription's source.
fn format_position(subscription: &PersistentSubscription, position: i128) -> String {
    if subscription.name.source == ALL { format!("C:{position}/P:{position}") } else { position.to_string() }
}

fn start_position(subscription: &PersistentSubscription) -> String {
    match subscription.start {
        SubscriptionStart::At(position) => format_position(subscription, position.into()),
        SubscriptionStart::End => format_position(subscription, -1),
    }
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

/// The metrics of one subscription.
pub(crate) struct SubscriptionMetrics {
    pub name: SubscriptionName,
    pub consumers: i64,
    pub in_flight: i64,
    pub undelivered: i64,
    pub settled: i64,
    pub parked: i64,
    pub oldest_parked_secs: i64,
    /// The revision or position of the source's newest event, or -1.
    pub last_known: i64,
    /// The revision or position up to which all events are settled, or -1.
    pub checkpoint: i64,
}

pub(crate) async fn metrics(shared: &EventStoreState) -> Result<Vec<SubscriptionMetrics>, EventStoreError> {
    const NANOS_PER_SECOND: u64 = 1_000_000_000;
    let all = subscriptions::list_subscriptions(&shared.handle.store().read());
    let mut metrics = Vec::with_capacity(all.len());
    for (number, subscription) in all {
        let values = shared.query_tables(|tables| {
            let (end, parked) = (source_end(tables, &subscription)?, parked_count(tables, &subscription)?);
            let row = stream(tables, parked_stream(&subscription.name).as_bytes())?.unwrap_or_default();
            let oldest = read_stream(tables, &row, row.count - parked, 1, false)?.pop();
            let age_nanos = oldest.map_or(0, |oldest| now_nanos().saturating_sub(oldest.row.created));
            let consumers = subscriptions::consumers(tables, number);
            let mut undelivered = end.saturating_sub(subscription.next[0]);
            let mut first_unsettled = subscriptions::checkpoint(tables, number, &subscription);
            if subscription.name.source == ALL {
                undelivered = count_events(tables, subscription.next[0]..end)?;
                // Dashboards subtract the checkpoint from the newest position, so move it past a gap.
                let next_event = read_all(tables, first_unsettled, 1, false)?.events.pop();
                first_unsettled = next_event.map_or(first_unsettled, |event| event.position);
            }
            Ok(SubscriptionMetrics {
                name: subscription.name.clone(),
                consumers: consumers.len() as i64,
                in_flight: consumers.iter().map(|(_, consumer)| consumer.in_flight.len() as i64).sum(),
                undelivered: undelivered.cast_signed(),
                settled: subscription.settled.cast_signed(),
                parked: parked.cast_signed(),
                oldest_parked_secs: (age_nanos / NANOS_PER_SECOND).cast_signed(),
                last_known: end.wrapping_sub(1).cast_signed(),
                checkpoint: first_unsettled.wrapping_sub(1).cast_signed(),
            })
        });
        metrics.push(values.await?);
    }
    Ok(metrics)
}

fn connection(shared: &EventStoreState, number: u64, consumer: &Consumer) -> ConnectionInfo {
    let rate = shared.rates.rate(number, consumer.settled, Instant::now());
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
        observed_measurements: shared.latencies.measurements(number),
    }
}

pub(super) fn info(
    tables: &Tables,
    shared: &EventStoreState,
    number: u64,
    subscription: &PersistentSubscription,
) -> Result<SubscriptionInfo, MissingLeaf> {
    let settings = options(subscription).settings.unwrap_or_default();
    let consumers = subscriptions::consumers(tables, number);
    let in_flight: usize = consumers.iter().map(|(_, consumer)| consumer.in_flight.len()).sum();
    let waiting = subscriptions::waiting(tables, number, usize::MAX);
    let checkpoint = subscriptions::checkpoint(tables, number, subscription);
    let (end, parked) = (source_end(tables, subscription)?, parked_count(tables, subscription)?);
    let rate = shared.rates.rate(number, subscription.settled, Instant::now());
    // Most of `$all` may be filtered out, so its positions do not tell how many events are waiting.
    let undelivered =
        if subscription.name.source == ALL { 0 } else { clamped(end.saturating_sub(subscription.next[0])) };
    Ok(SubscriptionInfo {
        event_source: subscription.name.source.clone(),
        group_name: subscription.name.name.clone(),
        status: if undelivered > settings.history_buffer_size { "Behind" } else { "Live" }.to_owned(),
        read_buffer_count: undelivered.min(settings.history_buffer_size),
        connections: consumers
            .iter()
            .map(|(consumer_number, consumer)| connection(shared, *consumer_number, consumer))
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
        start_from: start_position(subscription),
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

/// Returns the current event of `$persistentsubscription-STREAM::NAME-checkpoint`, given what follows the first
/// dash.
pub(crate) fn checkpoint_event(tables: &Tables, rest: &str) -> Option<ComputedContent> {
    let id = rest.strip_suffix("-checkpoint")?;
    let (number, subscription) = id.match_indices("::").find_map(|(at, separator)| {
        let name =
            SubscriptionName { source: id[..at].to_owned(), name: id[at + separator.len()..].to_owned() };
        subscriptions::find(tables, &name)
    })?;
    let last_settled = subscriptions::checkpoint(tables, number, &subscription).checked_sub(1)?;
    let data = json!(format_position(&subscription, last_settled.into())).to_string();
    Some(ComputedContent { revision: last_settled, kind: "$SubscriptionCheckpoint", data, metadata: None })
}

/// Returns the settings of all subscriptions, as the stream `$persistentSubscriptionConfig` lists them.
pub(crate) fn config_entries(shared: &EventStoreState) -> Value {
    let all = subscriptions::list_subscriptions(&shared.handle.store().read());
    let entry = |(_, subscription): (u64, PersistentSubscription)| {
        let options = options(&subscription);
        let (filter, settings) = (describe_filter(&options), options.settings.unwrap_or_default());
        json!({
            "stream": subscription.name.source, "group": subscription.name.name, "filter": filter,
            "startPosition": start_position(&subscription),
            "resolveLinkTos": settings.resolve_links, "extraStatistics": settings.extra_statistics,
            "messageTimeout": timeout_ms(&settings), "maxRetryCount": settings.max_retry_count,
            "liveBufferSize": settings.live_buffer_size, "historyBufferSize": settings.history_buffer_size,
            "readBatchSize": settings.read_batch_size, "checkPointAfter": checkpoint_after_ms(&settings),
            "minCheckPointCount": settings.min_checkpoint_count,
            "maxCheckPointCount": settings.max_checkpoint_count,
            "maxSubscriberCount": settings.max_subscriber_count,
            "namedConsumerStrategy": strategy(&settings).name(),
        })
    };
    all.into_iter().map(entry).collect()
}

/// Renders a list for the HTTP API: an array, or one page if the query string has a `count`.
pub(super) fn list_json(base: &str, all: &[SubscriptionInfo], query: &str) -> Result<Value, EventStoreError> {
    let number = |name| {
        let number = query_parameter(query, name).map(str::parse::<usize>).transpose();
        number.map_err(|_| EventStoreError::invalid(format!("{name} must be a non-negative integer")))
    };
    let rendered =
        |offset, count| all.iter().skip(offset).take(count).map(|info| to_json(base, info)).collect();
    let (offset, Some(count)) = (number("offset")?.unwrap_or(0), number("count")?) else {
        return Ok(rendered(0, all.len()));
    };
    let link = |rel, offset| json!({ "href": format!("{base}/subscriptions?offset={offset}&count={count}"), "rel": rel });
    let mut links = vec![link("self", offset), link("first", 0)];
    links.extend((offset > 0).then(|| link("previous", offset.saturating_sub(count))));
    links.extend((offset.saturating_add(count) < all.len()).then(|| link("next", offset + count)));
    let page: Value = rendered(offset, count);
    Ok(json!({ "links": links, "offset": offset, "count": count, "total": all.len(), "subscriptions": page }))
}

/// Renders the status as JSON for the HTTP API. `base` is the node's URL.
pub(super) fn to_json(base: &str, info: &SubscriptionInfo) -> Value {
    let url = format!(
        "{base}/subscriptions/{}/{}",
        percent_encode(&info.event_source),
        percent_encode(&info.group_name)
    );
    let parked =
        parked_stream(&SubscriptionName { source: info.event_source.clone(), name: info.group_name.clone() });
    // Tools subtract these numbers, so "none" must be one less than the first revision. For `$all` they are 0.
    let revision =
        |position: &str| if position.is_empty() { -1 } else { position.parse::<i64>().unwrap_or(0) };
    json!({
        "links": [
            { "href": format!("{url}/info"), "rel": "detail" },
            { "href": format!("{url}/replayParked"), "rel": "replayParked" },
        ],
        "parkedMessageUri": format!("{base}/streams/{}", percent_encode(&parked)),
        "getMessagesUri": format!("{url}/1"),
        "lastProcessedEventNumber": revision(&info.last_checkpointed_event_position),
        "lastKnownEventNumber": revision(&info.last_known_event_position),
        "readBufferCount": info.read_buffer_count,
        "liveBufferCount": info.live_buffer_count,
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
            "startFrom": revision(&info.start_from),
            "startPosition": info.start_from,
            "preferRoundRobin": info.named_consumer_strategy == "RoundRobin",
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
            "extraStatistics": connection.observed_measurements.iter()
                .map(|measurement| json!({ "key": measurement.key, "value": measurement.value }))
                .collect::<Value>(),
        })).collect::<Vec<_>>(),
    })
}
