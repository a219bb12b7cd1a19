//! The HTTP API for creating, updating and consuming persistent subscriptions.
//!
//! A client fetches some events in one request and acknowledges them later, at any node. Each node therefore
//! has one consumer per subscription that stands for all its HTTP clients. That consumer stays connected
//! while it has events in flight, and receives events only when a client requests them.
//!
//! This follows the "competing consumers" HTTP API of EventStoreDB 5.

use std::time::{Duration, Instant};

use ::http::uri::PathAndQuery;
use ::http::{Method, Request, Response, StatusCode};
use percent_encoding::percent_decode_str;
use quorate_eventstore_wire::eventstore::persistent_subscriptions::read_resp;
use quorate_eventstore_wire::eventstore::tcp;
use quorate_models::streams::EventId;
use quorate_models::streams::subscriptions::{
    self, Consumer, DeliveryOutcome, IN_FLIGHT_MAX, InFlightEvent, PersistentSubscription, Settlement,
    SubscriptionCommand, SubscriptionName, SubscriptionResult,
};
use quorate_net::listener::{Body, RequestBody, ShutdownSignal, TEXT, not_allowed, read_full_body, reply};
use serde::Deserialize;
use serde::de::IgnoredAny;

use super::consumer::{RENEW_INTERVAL, virtual_stream_of};
use super::dispatch::Dispatcher;
use super::{MANAGE_REQUIREMENTS, not_found, parked_stream, rejection_error, settings, status};
use crate::CallContext;
use crate::access::{Requirement, StreamPermission};
use crate::atom::feed::{self, Embed, Representation};
use crate::atom::set_header;
use crate::error::EventStoreError;
use crate::http::{json_page, query_parameter, segments_after_first};
use crate::record::id_from_text;
use crate::render::{EventFormat, event_id_in_stream};

/// The suffix that marks the description of an HTTP consumer.
const HTTP_CONSUMER_SUFFIX: &str = " by HTTP";
/// The maximum number of events per request.
const COUNT_MAX: usize = 100;
/// The time after which an HTTP consumer with no events in flight is disconnected.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// The maximum size of a request body with subscription settings.
const SETTINGS_BYTES_MAX: usize = 64 * 1024;

/// A lock that serializes HTTP fetches, so that everything newly delivered to the node's consumer belongs to
/// the current request.
#[derive(Default)]
pub(crate) struct HttpConsumers(tokio::sync::Mutex<()>);

pub(super) fn is_http_consumer(consumer: &Consumer) -> bool {
    // The descriptions of other consumers have a second line, which the client controls.
    consumer.description.ends_with(HTTP_CONSUMER_SUFFIX) && !consumer.description.contains('\n')
}

/// The settings of a subscription as sent over HTTP, with defaults for omitted fields.
#[derive(Deserialize)]
#[serde(default, deny_unknown_fields)]
struct HttpSettings {
    #[serde(rename = "resolvelinktos")]
    resolve_links: bool,
    #[serde(rename = "startfrom")]
    start_from: i64,
    /// The start as text, which the settings in a status have. Only `start_from` counts.
    #[serde(rename = "startposition")]
    _start_position: IgnoredAny,
    #[serde(rename = "messagetimeoutmilliseconds")]
    timeout_ms: i32,
    #[serde(rename = "extrastatistics")]
    extra_statistics: bool,
    #[serde(rename = "maxretrycount")]
    retries_max: i32,
    #[serde(rename = "livebuffersize")]
    live_buffer: i32,
    #[serde(rename = "buffersize")]
    buffer: i32,
    #[serde(rename = "readbatchsize")]
    read_batch: i32,
    #[serde(rename = "preferroundrobin")]
    prefer_round_robin: bool,
    #[serde(rename = "checkpointaftermilliseconds")]
    checkpoint_after_ms: i32,
    #[serde(rename = "mincheckpointcount")]
    checkpoint_min: i32,
    #[serde(rename = "maxcheckpointcount")]
    checkpoint_max: i32,
    #[serde(rename = "maxsubscribercount")]
    consumers_max: i32,
    #[serde(rename = "namedconsumerstrategy")]
    strategy: String,
}

impl Default for HttpSettings {
    fn default() -> Self {
        Self {
            resolve_links: false,
            start_from: 0,
            _start_position: IgnoredAny,
            timeout_ms: 10_000,
            extra_statistics: false,
            retries_max: 10,
            live_buffer: 500,
            buffer: 500,
            read_batch: 20,
            prefer_round_robin: false,
            checkpoint_after_ms: 1000,
            checkpoint_min: 10,
            checkpoint_max: 500,
            consumers_max: 10,
            strategy: "RoundRobin".to_owned(),
        }
    }
}

impl HttpSettings {
    /// Parses the settings. Field names are case-insensitive.
    fn parse(body: &[u8]) -> Result<Self, EventStoreError> {
        let invalid = |error: serde_json::Error| {
            EventStoreError::invalid(format!("the body is not valid JSON for subscription settings: {error}"))
        };
        if body.trim_ascii().is_empty() {
            return Ok(Self::default());
        }
        quorate_net::json::from_slice_case_insensitive(body).map_err(invalid)
    }

    fn into_change_request(self, subscription: &SubscriptionName) -> tcp::ChangeGroup {
        tcp::ChangeGroup {
            subscription_group_name: subscription.name.clone(),
            event_stream_id: subscription.source.clone(),
            resolve_link_tos: self.resolve_links,
            start_from: self.start_from,
            message_timeout_milliseconds: self.timeout_ms,
            record_statistics: self.extra_statistics,
            live_buffer_size: self.live_buffer,
            read_batch_size: self.read_batch,
            buffer_size: self.buffer,
            max_retry_count: self.retries_max,
            prefer_round_robin: self.prefer_round_robin,
            checkpoint_after_time: self.checkpoint_after_ms,
            checkpoint_max_count: self.checkpoint_max,
            checkpoint_min_count: self.checkpoint_min,
            subscriber_max_count: self.consumers_max,
            named_consumer_strategy: Some(self.strategy),
        }
    }
}

fn parse_ids(text: &str) -> Result<Vec<EventId>, EventStoreError> {
    let text = percent_decode_str(text).decode_utf8_lossy();
    let id = |text: &str| {
        id_from_text(text.trim())
            .ok_or_else(|| EventStoreError::invalid(format!("{text:?} is not a valid event ID")))
    };
    text.split(',').map(id).collect()
}

/// Parses the action of a negative acknowledgement.
fn parse_nack_action(action: Option<&str>) -> Result<DeliveryOutcome, EventStoreError> {
    match action.unwrap_or_default().to_ascii_lowercase().as_str() {
        "park" => Ok(DeliveryOutcome::Park("not acknowledged, by HTTP".to_owned())),
        "skip" => Ok(DeliveryOutcome::Ack),
        "" | "retry" | "stop" | "unknown" => Ok(DeliveryOutcome::Retry),
        _ => Err(EventStoreError::invalid("the action must be park, retry, skip or stop")),
    }
}

fn event_format(subscription: &PersistentSubscription) -> EventFormat {
    let settings = settings::options(subscription).settings.unwrap_or_default();
    EventFormat { structured_ids: false, resolve_links: settings.resolve_links }
}

impl CallContext {
    /// Handles requests under `/subscriptions`.
    pub(crate) async fn handle_subscriptions_request(
        &self,
        request: Request<RequestBody>,
        stopping: &ShutdownSignal,
    ) -> Result<Response<Body>, EventStoreError> {
        let parts = segments_after_first(request.uri().path());
        let parts: Vec<&str> = parts.iter().map(String::as_str).collect();
        let named =
            |source: &str, name: &str| SubscriptionName { source: source.to_owned(), name: name.to_owned() };
        let query = request.uri().query().unwrap_or_default().to_owned();
        let done = || Ok(reply(StatusCode::OK, TEXT, ""));
        match (request.method(), &parts[..]) {
            (&Method::GET, []) => {
                let all = self.subscriptions_info(None).await?;
                Ok(json_page(&status::list_json(&self.base_url(request.headers()), &all, &query)?))
            }
            (&Method::POST, ["restart"]) => {
                // There is nothing to restart, because all subscription state is in the log.
                self.authorize(&MANAGE_REQUIREMENTS).await?;
                done()
            }
            (&Method::GET, ["viewparkedmessages", source, name, from, direction, count]) => {
                let stream = feed::percent_encode(&parked_stream(&named(source, name)));
                let path = format!("/streams/{stream}/{from}/{direction}/{count}?{query}");
                Ok(self.handle_atom_request(with_path(request, &path)?).await)
            }
            (&Method::GET, [source]) => {
                let all = self.subscriptions_info(Some(source)).await?;
                Ok(json_page(&status::list_json(&self.base_url(request.headers()), &all, "")?))
            }
            (&Method::GET, [source, name, "info"]) => {
                let info = self.subscription_info(&named(source, name)).await?;
                Ok(json_page(&status::to_json(&self.base_url(request.headers()), &info)))
            }
            (&Method::PUT | &Method::POST, [source, name]) => {
                self.create_or_update_subscription(request, named(source, name)).await
            }
            (&Method::DELETE, [source, name]) => {
                self.delete_subscription(named(source, name)).await?;
                done()
            }
            (&Method::POST, [source, name, action @ ("replayParked" | "truncateParked")]) => {
                let until = query_parameter(&query, "stopAt").map(str::parse).transpose();
                let until =
                    until.map_err(|_| EventStoreError::invalid("stopAt must be a non-negative integer"))?;
                match *action {
                    "replayParked" => self.replay_parked(named(source, name), until).await?,
                    _ => self.truncate_parked(named(source, name), until).await?,
                }
                done()
            }
            (&Method::POST, [source, name, action @ ("ack" | "nack"), rest @ ..]) if rest.len() < 2 => {
                let ids_text = rest.first().copied().or_else(|| query_parameter(&query, "ids"));
                let ids = parse_ids(
                    ids_text.ok_or_else(|| EventStoreError::invalid("the request specifies no event IDs"))?,
                )?;
                let outcome = if *action == "ack" {
                    DeliveryOutcome::Ack
                } else {
                    parse_nack_action(query_parameter(&query, "action"))?
                };
                self.settle_http_events(&named(source, name), &ids, &outcome).await?;
                Ok(reply(StatusCode::ACCEPTED, TEXT, ""))
            }
            (&Method::GET, [source, name, rest @ ..]) if rest.len() < 2 => {
                let count = rest.first().map_or(Some(1), |count| count.parse().ok());
                let count = count.filter(|count| (1..=COUNT_MAX).contains(count)).ok_or_else(|| {
                    EventStoreError::invalid(format!(
                        "Message count must be an integer between 1 and {COUNT_MAX}"
                    ))
                })?;
                let subscription = named(source, name);
                let events = self.fetch_events(&subscription, count, stopping).await?;
                let base = self.base_url(request.headers());
                let self_url = format!(
                    "{base}/subscriptions/{}/{}",
                    feed::percent_encode(source),
                    feed::percent_encode(name)
                );
                let title = format!("Messages for '{source}/{name}'");
                let (representation, embed) =
                    (Representation::from_request(&request), Embed::from_request(&request));
                Ok(feed::subscription_feed(
                    (&base, &self_url),
                    title,
                    count,
                    &events,
                    (representation, embed),
                ))
            }
            _ => Ok(not_allowed("GET, PUT, POST, DELETE")),
        }
    }

    /// Creates (`PUT`) or updates (`POST`) a subscription.
    async fn create_or_update_subscription(
        &self,
        request: Request<RequestBody>,
        subscription: SubscriptionName,
    ) -> Result<Response<Body>, EventStoreError> {
        self.authorize(&MANAGE_REQUIREMENTS).await?;
        let (head, body) = request.into_parts();
        let body = read_full_body(body, SETTINGS_BYTES_MAX, &self.config.bodies.reservation()).await;
        let body = body.map_err(|error| EventStoreError::invalid(error.to_string()))?;
        let options =
            settings::options_from_tcp(HttpSettings::parse(&body)?.into_change_request(&subscription));
        let status = if head.method == Method::PUT {
            self.create_subscription(options).await?;
            StatusCode::CREATED
        } else {
            self.update_subscription(options).await?;
            StatusCode::OK
        };
        let mut response = reply(status, TEXT, "");
        let (source, name) =
            (feed::percent_encode(&subscription.source), feed::percent_encode(&subscription.name));
        let location = format!("{}/subscriptions/{source}/{name}", self.base_url(&head.headers));
        set_header(response.headers_mut(), "location", &location);
        Ok(response)
    }

    /// Returns up to `count` events that are not in flight to another consumer.
    async fn fetch_events(
        &self,
        name: &SubscriptionName,
        count: usize,
        stopping: &ShutdownSignal,
    ) -> Result<Vec<read_resp::ReadEvent>, EventStoreError> {
        self.authorize(&[Requirement::Stream(StreamPermission::Read, name.source.clone())]).await?;
        let _guard = self.http_consumers.0.lock().await;
        self.read_index().await?;
        let entry = subscriptions::find(&self.handle.store().read(), name);
        let (number, subscription) = entry.ok_or_else(|| not_found(name))?;
        let consumer = self.http_consumer(name, number, stopping).await?;
        let mut dispatcher = Dispatcher::new(number, &subscription);
        let row = || subscriptions::consumer(&self.handle.store().read(), number, consumer);
        let (mut events, mut memory) = (Vec::new(), self.responses.page());
        while events.is_empty() {
            let before = row().ok_or_else(|| not_found(name))?;
            let capacity =
                u32::try_from(before.in_flight.len() + count).unwrap_or(u32::MAX).min(before.capacity);
            let consumers = vec![(consumer, Consumer { capacity, ..before.clone() })];
            if !self.dispatch_to(&mut dispatcher, consumers).await? {
                break;
            }
            // Another dispatcher may have won the race, so check what was actually delivered.
            let in_flight = row().map(|row| row.in_flight).unwrap_or_default().into_iter();
            let mut unreadable = Vec::new();
            for InFlightEvent { position, retries, .. } in
                in_flight.filter(|in_flight| !before.in_flight.contains(in_flight))
            {
                match self
                    .render_delivery(event_format(&subscription), &subscription, position, retries)
                    .await?
                {
                    Some((_, event)) => {
                        memory.add(&event)?;
                        events.push(event);
                    }
                    None => unreadable.push(Settlement { position, outcome: DeliveryOutcome::Ack }),
                }
            }
            if !unreadable.is_empty() {
                self.propose_as_node(SubscriptionCommand::Settle {
                    subscription: number,
                    consumer,
                    settled: unreadable,
                })
                .await?;
            }
        }
        Ok(events)
    }

    /// Returns this node's consumer for HTTP clients, connecting it if necessary.
    async fn http_consumer(
        &self,
        name: &SubscriptionName,
        subscription: u64,
        stopping: &ShutdownSignal,
    ) -> Result<u64, EventStoreError> {
        let session = self.renewal.session();
        let consumers = subscriptions::consumers(&self.handle.store().read(), subscription);
        if let Some((number, _)) =
            consumers.iter().find(|(_, row)| is_http_consumer(row) && row.session == session)
        {
            return Ok(*number);
        }
        let description = format!("@{}{HTTP_CONSUMER_SUFFIX}", self.handle.identity().member);
        let connect = SubscriptionCommand::Connect {
            subscription: name.clone(),
            session,
            capacity: IN_FLIGHT_MAX,
            description,
        };
        let admission = self.responses.admit_consumer()?;
        let result = self.propose_as_node(connect).await?;
        let SubscriptionResult::Connected { subscription, consumer } = result else {
            return Err(rejection_error(result, name));
        };
        let keep_alive = self.as_node().keep_http_consumer_alive(subscription, consumer, stopping.clone());
        tokio::spawn(async move {
            keep_alive.await;
            drop(admission);
        });
        Ok(consumer)
    }

    /// Renews the node's session for as long as the HTTP consumer has events in flight.
    async fn keep_http_consumer_alive(self, subscription: u64, consumer: u64, stopping: ShutdownSignal) {
        let leave =
            || self.propose_as_node(SubscriptionCommand::Leave { consumers: vec![(subscription, consumer)] });
        let in_flight_count = || {
            let row = subscriptions::consumer(&self.handle.store().read(), subscription, consumer);
            row.map(|row| row.in_flight.len())
        };
        let mut idle_since = None;
        loop {
            tokio::select! {
                () = tokio::time::sleep(RENEW_INTERVAL / 4) => {}
                () = stopping.wait() => {
                    // Leave, so that in-flight events are redelivered immediately. If this fails, the
                    // consumer times out.
                    drop(leave().await);
                    return;
                }
            }
            if self.renewal.is_due() {
                let renew = SubscriptionCommand::Renew { session: self.renewal.session() };
                // If this fails, the next renewal makes up for it.
                drop(self.propose_as_node(renew).await);
            }
            match in_flight_count() {
                None => return,
                Some(0) if idle_since.get_or_insert_with(Instant::now).elapsed() < IDLE_TIMEOUT => {}
                Some(0) => {
                    let _guard = self.http_consumers.0.lock().await;
                    if in_flight_count() == Some(0) && leave().await.is_ok() {
                        return;
                    }
                }
                Some(_) => idle_since = None,
            }
        }
    }

    /// Records the outcome of events, regardless of which node delivered them.
    async fn settle_http_events(
        &self,
        name: &SubscriptionName,
        ids: &[EventId],
        outcome: &DeliveryOutcome,
    ) -> Result<(), EventStoreError> {
        self.authorize(&[Requirement::Stream(StreamPermission::Read, name.source.clone())]).await?;
        self.read_index().await?;
        let (number, subscription, consumers) = {
            let tables = self.handle.store().read();
            let (number, subscription) = subscriptions::find(&tables, name).ok_or_else(|| not_found(name))?;
            (number, subscription, subscriptions::consumers(&tables, number))
        };
        for (consumer, row) in consumers.into_iter().filter(|(_, row)| is_http_consumer(row)) {
            let mut settled = Vec::new();
            for InFlightEvent { position, .. } in row.in_flight {
                let id = self
                    .subscription_event(&subscription, position)
                    .await?
                    .map(|stored| event_id_in_stream(&stored, virtual_stream_of(&subscription, position)));
                if id.is_some_and(|id| ids.contains(&id)) {
                    settled.push(Settlement { position, outcome: outcome.clone() });
                }
            }
            if !settled.is_empty() {
                self.propose_as_node(SubscriptionCommand::Settle { subscription: number, consumer, settled })
                    .await?;
            }
        }
        if let DeliveryOutcome::Park(_) = outcome {
            // There may be no other consumer to move the events to the parked stream.
            self.dispatch_to(&mut Dispatcher::new(number, &subscription), Vec::new()).await?;
        }
        Ok(())
    }
}

/// Returns the request with its path and query replaced.
fn with_path(mut request: Request<RequestBody>, path: &str) -> Result<Request<RequestBody>, EventStoreError> {
    let invalid = |_| EventStoreError::invalid("the request does not specify a valid page of parked events");
    *request.uri_mut() = PathAndQuery::try_from(path).map_err(invalid)?.into();
    Ok(request)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_have_defaults_and_are_case_insensitive() {
        let settings = HttpSettings::parse(br#"{"StartFrom": -1, "resolveLinktos": true, "bufferSize": 40}"#);
        let settings = settings.expect("all fields are known");
        assert_eq!(
            (settings.start_from, settings.resolve_links, settings.buffer, settings.retries_max),
            (-1, true, 40, 10)
        );
        assert_eq!(HttpSettings::parse(b" ").expect("an empty body is valid").strategy, "RoundRobin");
        assert!(HttpSettings::parse(br#"{"bufferSise": 40}"#).is_err());
    }

    #[test]
    fn parses_single_and_multiple_ids() {
        let id_text = "00000000-0000-0000-0000-00000000000a";
        let last = |ids: Vec<EventId>| ids.iter().map(|id| id[15]).collect::<Vec<_>>();
        assert_eq!(parse_ids(id_text).map(last).expect("the ID is valid"), [10]);
        assert_eq!(
            parse_ids(&format!("{id_text}%2c{id_text}")).map(last).expect("both IDs are valid"),
            [10, 10]
        );
        assert!(parse_ids("x").is_err() && parse_nack_action(Some("drop")).is_err());
    }
}
