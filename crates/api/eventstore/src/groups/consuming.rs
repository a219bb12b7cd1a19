//! A consumer's call: it gets what the group gives it, and says what became of it.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use ::http::Response;
use futures_util::FutureExt as _;
use quorate_eventstore_wire::eventstore::persistent_subscriptions::read_req::nack::Action;
use quorate_eventstore_wire::eventstore::persistent_subscriptions::read_req::options::StreamOption;
use quorate_eventstore_wire::eventstore::persistent_subscriptions::read_resp::{self, read_event};
use quorate_eventstore_wire::eventstore::persistent_subscriptions::{ReadReq, ReadResp, read_req};
use quorate_eventstore_wire::eventstore::streams::read_req::options::uuid_option;
use quorate_models::streams::EventId;
use quorate_models::streams::subscriptions::{
    self, PersistentSubscription, SubscriptionCommand, SubscriptionName, SubscriptionResult, InFlightEvent, DeliverySource, DeliveryOutcome, DeliveryPosition, IN_FLIGHT_MAX, NodeSession, Settlement,
};
use quorate_net::grpc::{self, Code};
use quorate_net::listener::{Body, Outgoing, Stopping, outgoing};

use super::dealing::Dealer;
use super::{missing, name, refused, told};
use crate::access::{Need, Right};
use crate::reading::{QUEUED_BYTES_MAX, is_full};
use crate::record::{event_id, is_list};
use crate::refused::{Refused, STOPPED};
use crate::shown::{Form, id_in};
use crate::{Call, Incoming, MESSAGE_TIMEOUT};

/// A node says so often that it lives.
pub(super) const RENEW_EVERY: Duration = Duration::from_secs(4);
/// Of a reason that is kept with a parked event.
const REASON_CHARS_MAX: usize = 256;

/// When this node said last that it lives, for all consumers that it serves.
pub(crate) struct Renewal {
    session: NodeSession,
    at: Mutex<Instant>,
}

impl Default for Renewal {
    fn default() -> Self {
        Self { session: quorate_tls::random().to_be_bytes(), at: Mutex::new(Instant::now()) }
    }
}

impl Renewal {
    pub(super) fn session(&self) -> NodeSession {
        self.session
    }

    /// True once in a while, for one of those that ask.
    pub(super) fn is_due(&self) -> bool {
        let mut at = self.at.lock().unwrap_or_else(PoisonError::into_inner);
        let is_due = at.elapsed() >= RENEW_EVERY;
        if is_due {
            *at = Instant::now();
        }
        is_due
    }
}

/// One consumer, as its call knows it.
struct Consumer {
    name: SubscriptionName,
    group: u64,
    number: u64,
    form: Form,
    dealer: Dealer,
    /// What was sent: how often it had been given before.
    sent: BTreeMap<DeliveryPosition, u32>,
    /// What clients call events by.
    places: HashMap<EventId, DeliveryPosition>,
}

/// The list that an event of a group was read from; `None`: it was read from its own stream.
pub(super) fn list_of(group: &PersistentSubscription, place: DeliveryPosition) -> Option<&str> {
    let source = group.name.source.as_str();
    (place.source == DeliverySource::Subscribed && is_list(source)).then_some(source)
}

fn message(content: read_resp::Content) -> bytes::Bytes {
    grpc::framed(&ReadResp { content: Some(content) })
}

impl Call {
    pub(crate) async fn consume(
        self,
        mut messages: Incoming,
        connection: &str,
        stopping: Stopping,
    ) -> Response<Body> {
        let mut consumer = match self.connect(&mut messages, connection).await {
            Ok(consumer) => consumer,
            Err(refused) => return refused.response(),
        };
        let (outgoing, body) = outgoing();
        tokio::spawn(async move {
            let ended = tokio::select! {
                ended = self.serve(&mut consumer, &mut messages, &outgoing) => ended,
                () = stopping.begun() => Err(STOPPED.into()),
                () = outgoing.gone() => Ok(()),
            };
            outgoing.finish(ended.map_or_else(|refused| refused.trailers(), |()| grpc::trailers_ok()));
            // Others get at once what it held. Where that fails, its time runs out.
            let leave = SubscriptionCommand::Leave { consumers: vec![(consumer.group, consumer.number)] };
            drop(self.tell_group(leave).await);
        });
        grpc::response(body)
    }

    async fn connect(&self, messages: &mut Incoming, connection: &str) -> Result<Consumer, Refused> {
        let first = tokio::time::timeout(MESSAGE_TIMEOUT, messages.next()).await;
        let first = first.map_err(|_| Refused::invalid("the call says nothing"))??;
        let options =
            match first.map(grpc::decode::<ReadReq>).transpose()?.and_then(|request| request.content) {
                Some(read_req::Content::Options(options)) => options,
                _ => return Err(Refused::invalid("the call begins with its options")),
            };
        let stream = match options.stream_option {
            Some(StreamOption::StreamIdentifier(stream)) => Some(stream),
            Some(StreamOption::All(_)) => None,
            None => return Err(Refused::invalid("the request names no stream")),
        };
        let name = name(stream, options.group_name)?;
        let uuid = options.uuid_option.and_then(|option| option.content);
        let structured_ids = matches!(uuid, Some(uuid_option::Content::Structured(_)));
        let room = u32::try_from(options.buffer_size).unwrap_or(0).clamp(1, IN_FLIGHT_MAX);
        let connect = SubscriptionCommand::Connect {
            subscription: name.clone(),
            session: self.renewal.session,
            capacity,
            description: told::about(self.caller.name.as_deref(), self.handle.identity().member, connection),
        };
        let needs = [Need::Stream(Right::Read, name.source.clone())];
        let reply = self.ask_group(&needs, connect).await?;
        let SubscriptionResult::Connected { subscription, consumer: number } = reply else {
            return Err(refused(reply, &name));
        };
        let row = subscriptions::get_subscription(&self.handle.store().read(), group).ok_or_else(|| missing(&name))?;
        let settings = super::settings::options(&row).settings.unwrap_or_default();
        let form = Form { structured_ids, resolves: settings.resolve_links };
        let dealer = Dealer::new(group, &row);
        Ok(Consumer { name, group, number, form, dealer, sent: BTreeMap::new(), places: HashMap::new() })
    }

    async fn serve(
        &self,
        consumer: &mut Consumer,
        messages: &mut Incoming,
        outgoing: &Outgoing,
    ) -> Result<(), Refused> {
        let subscription_id = format!("{}::{}", consumer.name.source, consumer.name.name);
        let confirmation = read_resp::SubscriptionConfirmation { subscription_id };
        outgoing.push(message(read_resp::Content::SubscriptionConfirmation(confirmation)));
        let mut visible = self.handle.visible();
        let mut tick = tokio::time::interval(RENEW_EVERY / 4);
        let needs = [Need::Stream(Right::Read, consumer.name.source.clone())];
        let mut call = self.clone();
        loop {
            // Seen before the look, so that nothing is missed in between.
            visible.borrow_and_update();
            call = call.still(&needs).await?;
            let has_more = call.deliver(consumer, outgoing).await?;
            if self.renewal.is_due() {
                self.tell_group(SubscriptionCommand::Renew { session: self.renewal.session }).await?;
            }
            if call.deal(&mut consumer.dealer, consumer.number).await? {
                continue;
            }
            tokio::select! {
                first = messages.next() => {
                    let mut said = vec![first?];
                    // What came meanwhile goes into the log with it.
                    while said.last().is_some_and(Option::is_some)
                        && let Some(more) = messages.next().now_or_never()
                    {
                        said.push(more?);
                    }
                    let is_over = said.last().is_some_and(Option::is_none);
                    self.hear(consumer, said.into_iter().flatten()).await?;
                    if is_over {
                        return Ok(());
                    }
                }
                changed = visible.changed() => changed.map_err(|_| STOPPED)?,
                true = outgoing.below(QUEUED_BYTES_MAX), if has_more => {}
                _ = tick.tick() => {}
            }
        }
    }

    /// Sends what the consumer was given and has not seen. True: more of it waits until the client has read this.
    async fn deliver(&self, consumer: &mut Consumer, outgoing: &Outgoing) -> Result<bool, Refused> {
        let (group, held) = {
            let tables = self.handle.store().read();
            let group = subscriptions::get_subscription(&tables, consumer.group).ok_or_else(|| missing(&consumer.name))?;
            let row = subscriptions::consumer(&tables, consumer.group, consumer.number);
            let row = row.ok_or_else(|| {
                let what = "was changed, or this node was not heard of";
                Refused::group("persistent-subscription-dropped", Code::Canceled, what, &consumer.name)
            })?;
            (group, row.in_flight)
        };
        let before = std::mem::take(&mut consumer.sent);
        let (mut gone, mut has_more) = (Vec::new(), false);
        for InFlightEvent { position, retries, .. } in held {
            if before.get(&place) == Some(&tries) {
                consumer.sent.insert(place, tries);
                continue;
            }
            has_more |= is_full(outgoing);
            if has_more {
                continue;
            }
            match self.shown_to(consumer.form, &group, place, tries).await? {
                Some((id, event)) => {
                    consumer.places.insert(id, place);
                    consumer.sent.insert(place, tries);
                    outgoing.push(message(read_resp::Content::Event(event)));
                }
                None => gone.push(Settlement { position, outcome: DeliveryOutcome::Ack }),
            }
        }
        if consumer.places.len() > 4 * IN_FLIGHT_MAX as usize {
            let sent = &consumer.sent;
            consumer.places.retain(|_, place| sent.contains_key(place));
        }
        self.settle(consumer, gone).await.map(|()| has_more)
    }

    /// The event, and the id that the client will call it by; `None`: it can't be read any more.
    pub(super) async fn shown_to(
        &self,
        form: Form,
        group: &PersistentSubscription,
        place: DeliveryPosition,
        tries: u32,
    ) -> Result<Option<(EventId, read_resp::ReadEvent)>, Refused> {
        let _pin = self.handle.store().pin();
        let Some(found) = self.found(group, place).await? else { return Ok(None) };
        let list = list_of(group, place);
        let form = Form { resolves: form.resolves || place.source == DeliverySource::Parked, ..form };
        let mut shown = self.show(&found, list, form).await?;
        // What this consumer may not read is there all the same: it gets the link.
        if shown.event.is_none() && self.of_node().show(&found, list, form).await?.event.is_some() {
            shown.event = shown.link.take();
        }
        if shown.event.is_none() {
            return Ok(None);
        }
        let event = read_resp::ReadEvent {
            event: shown.event,
            link: shown.link,
            position: Some(read_event::Position::CommitPosition(found.position)),
            count: Some(read_event::Count::RetryCount(i32::try_from(tries).unwrap_or(i32::MAX))),
        };
        Ok(Some((id_in(&found, list), event)))
    }

    async fn settle(&self, consumer: &Consumer, settled: Vec<Settlement>) -> Result<(), Refused> {
        if settled.is_empty() {
            return Ok(());
        }
        let (group, consumer) = (consumer.group, consumer.number);
        self.tell_group(SubscriptionCommand::Settle { subscription, consumer, settled }).await.map(drop)
    }

    async fn hear(
        &self,
        consumer: &mut Consumer,
        said: impl Iterator<Item = bytes::Bytes>,
    ) -> Result<(), Refused> {
        let (mut settled, mut stops) = (Vec::new(), false);
        for message in said {
            let (ids, outcome) = match grpc::decode::<ReadReq>(message)?.content {
                Some(read_req::Content::Ack(ack)) => (ack.ids, DeliveryOutcome::Ack),
                Some(read_req::Content::Nack(nack)) => {
                    let outcome = match nack.action() {
                        Action::Park => {
                            let reason = nack.reason.chars().take(REASON_CHARS_MAX).collect();
                            DeliveryOutcome::Park(reason)
                        }
                        Action::Skip => DeliveryOutcome::Ack,
                        Action::Unknown | Action::Retry => DeliveryOutcome::Retry,
                        Action::Stop => {
                            stops = true;
                            DeliveryOutcome::Retry
                        }
                    };
                    (nack.ids, outcome)
                }
                _ => return Err(Refused::invalid("the call has its options once")),
            };
            let places = ids.into_iter().filter_map(|id| consumer.places.remove(&event_id(Some(id))?));
            settled.extend(places.map(|place| Settlement { position, outcome: outcome.clone() }));
        }
        self.settle(consumer, settled).await?;
        if stops {
            let what = "has no more for a consumer that says 'stop'";
            return Err(Refused::group(
                "persistent-subscription-dropped",
                Code::Canceled,
                what,
                &consumer.name,
            ));
        }
        Ok(())
    }
}
