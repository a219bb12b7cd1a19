//! Groups by HTTP: made, changed and consumed by whoever speaks nothing else.
//!
//! Who asks gets some events at once, and says later, at any node, what became of them. So a node has one consumer in each group
//! for all who ask it: that one stays while it holds something, and is given events only where somebody asks.
//!
//! Facts: the HTTP API of EventStoreDB 5, where this is called competing consumers.

use std::time::{Duration, Instant};

use ::http::uri::PathAndQuery;
use ::http::{Method, Request, Response, StatusCode};
use percent_encoding::percent_decode_str;
use quorate_eventstore_wire::eventstore::persistent_subscriptions::read_resp;
use quorate_eventstore_wire::eventstore::tcp;
use quorate_models::streams::EventId;
use quorate_models::streams::subscriptions::{
    self, Consumer, PersistentSubscription, SubscriptionCommand, SubscriptionName, SubscriptionResult, InFlightEvent, DeliveryOutcome, IN_FLIGHT_MAX, Settlement,
};
use quorate_net::listener::{Body, RequestBody, Stopping, TEXT, not_allowed, reply, whole};
use serde::Deserialize;
use serde_json::Value;

use super::consuming::{RENEW_EVERY, list_of};
use super::dealing::Dealer;
use super::{MANAGES, missing, parked_stream, refused, settings, told};
use crate::Call;
use crate::access::{Need, Right};
use crate::atom::feed::{self, Embed, Shape};
use crate::atom::put;
use crate::http::{below, json_page, of_query};
use crate::record::id_from_text;
use crate::refused::Refused;
use crate::shown::{Form, id_in};

/// How what is told of such a consumer ends.
const BY_HTTP: &str = " by HTTP";
/// Events that may be asked for at once.
const COUNT_MAX: usize = 100;
/// A consumer that holds nothing for so long is not needed.
const IDLE: Duration = Duration::from_secs(30);
/// Of the settings of a group.
const SETTINGS_BYTES_MAX: usize = 64 * 1024;

/// One who asks at a time: what the node's consumer has got since is for him.
#[derive(Default)]
pub(crate) struct ByHttp(tokio::sync::Mutex<()>);

pub(super) fn is_by_http(consumer: &Consumer) -> bool {
    // Others have a second line, which their clients chose.
    consumer.description.ends_with(BY_HTTP) && !consumer.description.contains('\n')
}

/// What a group is made with, and what holds where the request does not say.
#[derive(Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Settings {
    #[serde(rename = "resolvelinktos")]
    resolve_links: bool,
    #[serde(rename = "startfrom")]
    start_from: i64,
    #[serde(rename = "messagetimeoutmilliseconds")]
    timeout_ms: i32,
    #[serde(rename = "extrastatistics")]
    extra_statistics: bool,
    #[serde(rename = "maxretrycount")]
    tries_max: i32,
    #[serde(rename = "livebuffersize")]
    live_buffer: i32,
    #[serde(rename = "buffersize")]
    buffer: i32,
    #[serde(rename = "readbatchsize")]
    read_batch: i32,
    #[serde(rename = "preferroundrobin")]
    in_turn: bool,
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

impl Default for Settings {
    fn default() -> Self {
        Self {
            resolve_links: false,
            start_from: 0,
            timeout_ms: 10_000,
            extra_statistics: false,
            tries_max: 10,
            live_buffer: 500,
            buffer: 500,
            read_batch: 20,
            in_turn: false,
            checkpoint_after_ms: 1000,
            checkpoint_min: 10,
            checkpoint_max: 500,
            consumers_max: 10,
            strategy: "RoundRobin".to_owned(),
        }
    }
}

impl Settings {
    /// Names of settings are known in any case of their letters.
    fn read(body: &[u8]) -> Result<Self, Refused> {
        let wrong = |error: serde_json::Error| {
            Refused::invalid(format!("the body is no settings of a group in JSON: {error}"))
        };
        if body.trim_ascii().is_empty() {
            return Ok(Self::default());
        }
        quorate_net::json::in_any_case(body).map_err(wrong)
    }

    fn of(self, group: &SubscriptionName) -> tcp::ChangeGroup {
        tcp::ChangeGroup {
            subscription_group_name: group.name.clone(),
            event_stream_id: group.source.clone(),
            resolve_link_tos: self.resolve_links,
            start_from: self.start_from,
            message_timeout_milliseconds: self.timeout_ms,
            record_statistics: self.extra_statistics,
            live_buffer_size: self.live_buffer,
            read_batch_size: self.read_batch,
            buffer_size: self.buffer,
            max_retry_count: self.tries_max,
            prefer_round_robin: self.in_turn,
            checkpoint_after_time: self.checkpoint_after_ms,
            checkpoint_max_count: self.checkpoint_max,
            checkpoint_min_count: self.checkpoint_min,
            subscriber_max_count: self.consumers_max,
            named_consumer_strategy: Some(self.strategy),
        }
    }
}

fn ids(text: &str) -> Result<Vec<EventId>, Refused> {
    let text = percent_decode_str(text).decode_utf8_lossy();
    let id = |text: &str| {
        id_from_text(text.trim()).ok_or_else(|| Refused::invalid(format!("{text:?} is no event's id")))
    };
    text.split(',').map(id).collect()
}

/// What becomes of events that a consumer could not use.
fn outcome(action: Option<&str>) -> Result<DeliveryOutcome, Refused> {
    match action.unwrap_or_default().to_ascii_lowercase().as_str() {
        "park" => Ok(DeliveryOutcome::Park("not acknowledged, by HTTP".to_owned())),
        "skip" => Ok(DeliveryOutcome::Ack),
        "" | "retry" | "stop" | "unknown" => Ok(DeliveryOutcome::Retry),
        _ => Err(Refused::invalid("the action is park, retry, skip or stop")),
    }
}

fn form(group: &PersistentSubscription) -> Form {
    let settings = settings::options(group).settings.unwrap_or_default();
    Form { structured_ids: false, resolves: settings.resolve_links }
}

impl Call {
    /// `/subscriptions` and all below it.
    pub(crate) async fn groups_page(
        &self,
        request: Request<RequestBody>,
        stopping: &Stopping,
    ) -> Result<Response<Body>, Refused> {
        let parts = below(request.uri().path());
        let parts: Vec<&str> = parts.iter().map(String::as_str).collect();
        let named = |source: &str, name: &str| SubscriptionName { source: source.to_owned(), name: name.to_owned() };
        let query = request.uri().query().unwrap_or_default().to_owned();
        let done = || Ok(reply(StatusCode::OK, TEXT, ""));
        match (request.method(), &parts[..]) {
            (&Method::GET, []) => {
                let pages: Vec<Value> = self.groups_info(None).await?.iter().map(told::page).collect();
                Ok(json_page(&pages.into()))
            }
            (&Method::POST, ["restart"]) => {
                // There is nothing that could hang: groups are in the log.
                self.allow(&MANAGES).await?;
                done()
            }
            (&Method::GET, ["viewparkedmessages", source, name, from, way, count]) => {
                let stream = feed::encoded(&parked_stream(&named(source, name)));
                let path = format!("/streams/{stream}/{from}/{way}/{count}?{query}");
                Ok(self.atom(elsewhere(request, &path)?).await)
            }
            (&Method::GET, [source]) => {
                let pages: Vec<Value> =
                    self.groups_info(Some(source)).await?.iter().map(told::page).collect();
                Ok(json_page(&pages.into()))
            }
            (&Method::GET, [source, name, "info"]) => {
                Ok(json_page(&told::page(&self.group_info(&named(source, name)).await?)))
            }
            (&Method::PUT | &Method::POST, [source, name]) => {
                self.group_set(request, named(source, name)).await
            }
            (&Method::DELETE, [source, name]) => {
                self.delete_group(named(source, name)).await?;
                done()
            }
            (&Method::POST, [source, name, what @ ("replayParked" | "truncateParked")]) => {
                let until = of_query(&query, "stopAt").map(str::parse).transpose();
                let until = until.map_err(|_| Refused::invalid("stopAt is a number from 0 on"))?;
                match *what {
                    "replayParked" => self.replay_parked(named(source, name), until).await?,
                    _ => self.truncate_parked(named(source, name), until).await?,
                }
                done()
            }
            (&Method::POST, [source, name, what @ ("ack" | "nack"), further @ ..]) if further.len() < 2 => {
                let given = further.first().copied().or_else(|| of_query(&query, "ids"));
                let ids = ids(given.ok_or_else(|| Refused::invalid("the request names no events"))?)?;
                let outcome =
                    if *what == "ack" { DeliveryOutcome::Ack } else { outcome(of_query(&query, "action"))? };
                self.settle_by_http(&named(source, name), &ids, &outcome).await?;
                Ok(reply(StatusCode::ACCEPTED, TEXT, ""))
            }
            (&Method::GET, [source, name, further @ ..]) if further.len() < 2 => {
                let count = further.first().map_or(Some(1), |count| count.parse().ok());
                let count = count.filter(|count| (1..=COUNT_MAX).contains(count)).ok_or_else(|| {
                    Refused::invalid(format!("Message count must be an integer between 1 and {COUNT_MAX}"))
                })?;
                let group = named(source, name);
                let events = self.take(&group, count, stopping).await?;
                let base = self.base(request.headers());
                let own = format!("{base}/subscriptions/{}/{}", feed::encoded(source), feed::encoded(name));
                let title = format!("Messages for '{source}/{name}'");
                let (shape, embed) = (Shape::asked(&request), Embed::asked(&request));
                Ok(feed::given((&base, &own), title, count, &events, (shape, embed)))
            }
            _ => Ok(not_allowed("GET, PUT, POST, DELETE")),
        }
    }

    /// Makes a group, or changes one.
    async fn group_set(
        &self,
        request: Request<RequestBody>,
        group: SubscriptionName,
    ) -> Result<Response<Body>, Refused> {
        self.allow(&MANAGES).await?;
        let (head, body) = request.into_parts();
        let body = whole(body, SETTINGS_BYTES_MAX, &self.config.bodies.share()).await;
        let body = body.map_err(|fault| Refused::invalid(fault.to_string()))?;
        let options = settings::of_change(Settings::read(&body)?.of(&group));
        let status = if head.method == Method::PUT {
            self.create_group(options).await?;
            StatusCode::CREATED
        } else {
            self.update_group(options).await?;
            StatusCode::OK
        };
        let mut response = reply(status, TEXT, "");
        let (source, name) = (feed::encoded(&group.source), feed::encoded(&group.name));
        let at = format!("{}/subscriptions/{source}/{name}", self.base(&head.headers));
        put(response.headers_mut(), "location", &at);
        Ok(response)
    }

    /// Up to `count` events that nobody else has.
    async fn take(
        &self,
        name: &SubscriptionName,
        count: usize,
        stopping: &Stopping,
    ) -> Result<Vec<read_resp::ReadEvent>, Refused> {
        self.allow(&[Need::Stream(Right::Read, name.source.clone())]).await?;
        let _turn = self.by_http.0.lock().await;
        self.fresh().await?;
        let found = subscriptions::find(&self.handle.store().read(), name);
        let (number, group) = found.ok_or_else(|| missing(name))?;
        let consumer = self.consumer_by_http(name, number, stopping).await?;
        let mut dealer = Dealer::new(number, &group);
        let row = || subscriptions::consumer(&self.handle.store().read(), number, consumer);
        let mut events = Vec::new();
        while events.is_empty() {
            let before = row().ok_or_else(|| missing(name))?;
            let room = u32::try_from(before.in_flight.len() + count).unwrap_or(u32::MAX).min(before.capacity);
            let consumers = vec![(consumer, Consumer { capacity, ..before.clone() })];
            if !self.deal_to(&mut dealer, consumers).await? {
                break;
            }
            // Others may have been quicker.
            let held = row().map(|row| row.in_flight).unwrap_or_default().into_iter();
            let mut gone = Vec::new();
            for InFlightEvent { position, retries, .. } in held.filter(|held| !before.in_flight.contains(held)) {
                match self.shown_to(form(&group), &group, place, tries).await? {
                    Some((_, event)) => events.push(event),
                    None => gone.push(Settlement { position, outcome: DeliveryOutcome::Ack }),
                }
            }
            if !gone.is_empty() {
                self.tell_group(SubscriptionCommand::Settle { subscription: number, consumer, settled: gone }).await?;
            }
        }
        Ok(events)
    }

    /// This node's consumer for all who ask by HTTP.
    async fn consumer_by_http(
        &self,
        name: &SubscriptionName,
        group: u64,
        stopping: &Stopping,
    ) -> Result<u64, Refused> {
        let session = self.renewal.session();
        let consumers = subscriptions::consumers(&self.handle.store().read(), group);
        if let Some((number, _)) = consumers.iter().find(|(_, row)| is_by_http(row) && row.session == session)
        {
            return Ok(*number);
        }
        let about = format!("@{}{BY_HTTP}", self.handle.identity().member);
        let connect = SubscriptionCommand::Connect { subscription: name.clone(), session, capacity: IN_FLIGHT_MAX, description };
        let reply = self.tell_group(connect).await?;
        let SubscriptionResult::Connected { subscription, consumer } = reply else { return Err(refused(reply, name)) };
        tokio::spawn(self.of_node().keep_by_http(group, consumer, stopping.clone()));
        Ok(consumer)
    }

    /// Says that the consumer's node lives, for as long as it holds something.
    async fn keep_by_http(self, group: u64, consumer: u64, stopping: Stopping) {
        let leave = || self.tell_group(SubscriptionCommand::Leave { consumers: vec![(group, consumer)] });
        let held = || {
            let row = subscriptions::consumer(&self.handle.store().read(), group, consumer);
            row.map(|row| row.in_flight.len())
        };
        let mut idle = None;
        loop {
            tokio::select! {
                () = tokio::time::sleep(RENEW_EVERY / 4) => {}
                () = stopping.begun() => {
                    // Others get at once what it held. Where that fails, its time runs out.
                    drop(leave().await);
                    return;
                }
            }
            if self.renewal.is_due() {
                let renew = SubscriptionCommand::Renew { session: self.renewal.session() };
                // Where that fails, the next one says it.
                drop(self.tell_group(renew).await);
            }
            match held() {
                None => return,
                Some(0) if idle.get_or_insert_with(Instant::now).elapsed() < IDLE => {}
                Some(0) => {
                    let _turn = self.by_http.0.lock().await;
                    if held() == Some(0) && leave().await.is_ok() {
                        return;
                    }
                }
                Some(_) => idle = None,
            }
        }
    }

    /// Says what became of events, whatever node gave them.
    async fn settle_by_http(
        &self,
        name: &SubscriptionName,
        ids: &[EventId],
        outcome: &DeliveryOutcome,
    ) -> Result<(), Refused> {
        self.allow(&[Need::Stream(Right::Read, name.source.clone())]).await?;
        self.fresh().await?;
        let (number, group, consumers) = {
            let tables = self.handle.store().read();
            let (number, group) = subscriptions::find(&tables, name).ok_or_else(|| missing(name))?;
            (number, group, subscriptions::consumers(&tables, number))
        };
        for (consumer, row) in consumers.into_iter().filter(|(_, row)| is_by_http(row)) {
            let mut settled = Vec::new();
            for InFlightEvent { position, .. } in row.in_flight {
                let id = self.found(&group, place).await?.map(|found| id_in(&found, list_of(&group, place)));
                if id.is_some_and(|id| ids.contains(&id)) {
                    settled.push(Settlement { position, outcome: outcome.clone() });
                }
            }
            if !settled.is_empty() {
                self.tell_group(SubscriptionCommand::Settle { subscription: number, consumer, settled }).await?;
            }
        }
        if let DeliveryOutcome::Park(_) = outcome {
            // Nobody else may be there to put them where they can be looked at.
            self.deal_to(&mut Dealer::new(number, &group), Vec::new()).await?;
        }
        Ok(())
    }
}

/// The same request for another page.
fn elsewhere(mut request: Request<RequestBody>, path: &str) -> Result<Request<RequestBody>, Refused> {
    let wrong = |_| Refused::invalid("the request names no page of parked events");
    *request.uri_mut() = PathAndQuery::try_from(path).map_err(wrong)?.into();
    Ok(request)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_have_their_defaults_and_any_case() {
        let given = Settings::read(br#"{"StartFrom": -1, "resolveLinktos": true, "bufferSize": 40}"#);
        let given = given.expect("all are known");
        assert_eq!(
            (given.start_from, given.resolve_links, given.buffer, given.tries_max),
            (-1, true, 40, 10)
        );
        assert_eq!(Settings::read(b" ").expect("nothing is said").strategy, "RoundRobin");
        assert!(Settings::read(br#"{"bufferSise": 40}"#).is_err());
    }

    #[test]
    fn ids_come_alone_or_many_at_once() {
        let one = "00000000-0000-0000-0000-00000000000a";
        let last = |ids: Vec<EventId>| ids.iter().map(|id| id[15]).collect::<Vec<_>>();
        assert_eq!(ids(one).map(last).expect("an id"), [10]);
        assert_eq!(ids(&format!("{one}%2c{one}")).map(last).expect("two"), [10, 10]);
        assert!(ids("x").is_err() && outcome(Some("drop")).is_err());
    }
}
