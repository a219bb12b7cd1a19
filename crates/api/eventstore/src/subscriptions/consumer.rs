//! The streaming gRPC call of a consumer, which delivers events and receives acknowledgements.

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
    self, DeliveryOutcome, DeliveryPosition, DeliverySource, IN_FLIGHT_MAX, InFlightEvent, NodeSession,
    PersistentSubscription, Settlement, SubscriptionCommand, SubscriptionName, SubscriptionResult,
};
use quorate_net::fairness;
use quorate_net::grpc::{self, Code};
use quorate_net::listener::{Body, BodySender, MemoryReservation, ShutdownSignal, body_channel};

use super::dispatch::Dispatcher;
use super::latencies::AckTimer;
use super::{name, not_found, rejection_error, status};
use crate::access::{Requirement, StreamPermission};
use crate::error::{EventStoreError, STOPPED};
use crate::record::event_id;
use crate::render::{EventFormat, event_id_in_stream};
use crate::virtual_streams::is_virtual_stream;
use crate::{CallContext, MESSAGE_TIMEOUT, RequestMessages};

/// The interval at which a node renews its session.
pub(super) const RENEW_INTERVAL: Duration = Duration::from_secs(4);

/// The node's session, shared by all consumers that it serves, and the time of its last renewal.
pub(crate) struct SessionRenewal {
    session: NodeSession,
    renewed_at: Mutex<Instant>,
}

impl Default for SessionRenewal {
    fn default() -> Self {
        Self { session: quorate_tls::random().to_be_bytes(), renewed_at: Mutex::new(Instant::now()) }
    }
}

impl SessionRenewal {
    pub(super) fn session(&self) -> NodeSession {
        self.session
    }

    /// Returns true to exactly one caller per renewal interval.
    pub(super) fn is_due(&self) -> bool {
        let mut renewed_at = self.renewed_at.lock().unwrap_or_else(PoisonError::into_inner);
        let is_due = renewed_at.elapsed() >= RENEW_INTERVAL;
        if is_due {
            *renewed_at = Instant::now();
        }
        is_due
    }
}

/// The state that a call keeps about its consumer.
struct ConnectedConsumer {
    name: SubscriptionName,
    subscription: u64,
    number: u64,
    format: EventFormat,
    dispatcher: Dispatcher,
    /// The events that were sent, each with its retry count at the time.
    sent: BTreeMap<DeliveryPosition, u32>,
    /// The delivery positions, by the event ID that the client uses in acknowledgements.
    positions: HashMap<EventId, DeliveryPosition>,
    _admission: MemoryReservation,
    /// Present if the subscription has extra statistics enabled.
    timer: Option<AckTimer>,
}

/// Returns the virtual stream that an event was read from, or `None` if it was read from its own stream.
pub(super) fn virtual_stream_of(
    subscription: &PersistentSubscription,
    position: DeliveryPosition,
) -> Option<&str> {
    let source = subscription.name.source.as_str();
    (position.source == DeliverySource::Subscribed && is_virtual_stream(source)).then_some(source)
}

fn encode_response(content: read_resp::Content) -> bytes::Bytes {
    grpc::framed(&ReadResp { content: Some(content) })
}

impl CallContext {
    pub(crate) async fn consume(
        self,
        mut messages: RequestMessages,
        connection: &str,
        stopping: ShutdownSignal,
    ) -> Response<Body> {
        let mut consumer = match self.connect_consumer(&mut messages, connection).await {
            Ok(consumer) => consumer,
            Err(error) => return error.response(),
        };
        let (outgoing, body) = body_channel();
        fairness::spawn(async move {
            let result = tokio::select! {
                result = self.serve_consumer(&mut consumer, &mut messages, &outgoing) => result,
                () = stopping.wait() => Err(STOPPED.into()),
                () = outgoing.disconnected() => Ok(()),
            };
            outgoing.finish(result.map_or_else(|error| error.trailers(), |()| grpc::trailers_ok()));
            // Leave, so that in-flight events are redelivered immediately. If this fails, the consumer times
            // out.
            let leave =
                SubscriptionCommand::Leave { consumers: vec![(consumer.subscription, consumer.number)] };
            drop(self.propose_as_node(leave).await);
        });
        grpc::response(body)
    }

    async fn connect_consumer(
        &self,
        messages: &mut RequestMessages,
        connection: &str,
    ) -> Result<ConnectedConsumer, EventStoreError> {
        let first = tokio::time::timeout(MESSAGE_TIMEOUT, messages.next()).await;
        let first = first
            .map_err(|_| EventStoreError::invalid("timed out waiting for the first message of the call"))??;
        let options =
            match first.map(grpc::decode::<ReadReq>).transpose()?.and_then(|request| request.content) {
                Some(read_req::Content::Options(options)) => options,
                _ => {
                    return Err(EventStoreError::invalid(
                        "the first message of the call must contain the options",
                    ));
                }
            };
        let stream = match options.stream_option {
            Some(StreamOption::StreamIdentifier(stream)) => Some(stream),
            Some(StreamOption::All(_)) => None,
            None => return Err(EventStoreError::invalid("the request does not specify a stream")),
        };
        let name = name(stream, options.group_name)?;
        let uuid = options.uuid_option.and_then(|option| option.content);
        let structured_ids = matches!(uuid, Some(uuid_option::Content::Structured(_)));
        let capacity = u32::try_from(options.buffer_size).unwrap_or(0).clamp(1, IN_FLIGHT_MAX);
        let command = SubscriptionCommand::Connect {
            subscription: name.clone(),
            session: self.renewal.session,
            capacity,
            description: status::consumer_description(
                self.caller.name.as_deref(),
                self.handle.identity().member,
                connection,
            ),
        };
        let requirements = [Requirement::Stream(StreamPermission::Read, name.source.clone())];
        let admission = self.responses.admit_consumer()?;
        let result = self.propose_subscription_command(&requirements, command).await?;
        let SubscriptionResult::Connected { subscription, consumer: number } = result else {
            return Err(rejection_error(result, &name));
        };
        let row = subscriptions::get_subscription(&self.handle.store().read(), subscription)
            .ok_or_else(|| not_found(&name))?;
        let settings = super::settings::options(&row).settings.unwrap_or_default();
        let format = EventFormat { structured_ids, resolve_links: settings.resolve_links };
        let dispatcher = Dispatcher::new(subscription, &row);
        Ok(ConnectedConsumer {
            name,
            subscription,
            number,
            format,
            dispatcher,
            sent: BTreeMap::new(),
            positions: HashMap::new(),
            _admission: admission,
            timer: settings.extra_statistics.then(|| self.latencies.start(number)),
        })
    }

    async fn serve_consumer(
        &self,
        consumer: &mut ConnectedConsumer,
        messages: &mut RequestMessages,
        outgoing: &BodySender,
    ) -> Result<(), EventStoreError> {
        let subscription_id = format!("{}::{}", consumer.name.source, consumer.name.name);
        let confirmation = read_resp::SubscriptionConfirmation { subscription_id };
        outgoing.push(encode_response(read_resp::Content::SubscriptionConfirmation(confirmation)));
        let mut visible = self.handle.visible();
        let mut tick = tokio::time::interval(RENEW_INTERVAL / 4);
        let requirements = [Requirement::Stream(StreamPermission::Read, consumer.name.source.clone())];
        let mut call = self.clone();
        loop {
            // Mark the notification as seen before reading, so that no event is missed in between.
            visible.borrow_and_update();
            call = call.reauthorize(&requirements).await?;
            let has_more = call.deliver(consumer, outgoing).await?;
            if self.renewal.is_due() {
                self.propose_as_node(SubscriptionCommand::Renew { session: self.renewal.session }).await?;
            }
            if call.run_dispatch(&mut consumer.dispatcher, consumer.number).await? {
                continue;
            }
            tokio::select! {
                first = messages.next() => {
                    let mut received = vec![first?];
                    // Batch the messages that have already arrived into the same log entry.
                    while received.last().is_some_and(Option::is_some)
                        && let Some(more) = messages.next().now_or_never()
                    {
                        received.push(more?);
                    }
                    let is_closed = received.last().is_some_and(Option::is_none);
                    self.handle_acks(consumer, received.into_iter().flatten()).await?;
                    if is_closed {
                        return Ok(());
                    }
                }
                changed = visible.changed() => changed.map_err(|_| STOPPED)?,
                true = outgoing.wait_until_below(self.responses.queued_bytes_max(outgoing)), if has_more => {}
                _ = tick.tick() => {}
            }
        }
    }

    /// Sends the consumer's in-flight events that have not been sent yet. Returns true if more are waiting
    /// for the client to read the queued ones.
    async fn deliver(
        &self,
        consumer: &mut ConnectedConsumer,
        outgoing: &BodySender,
    ) -> Result<bool, EventStoreError> {
        let (subscription, in_flight) = {
            let tables = self.handle.store().read();
            let subscription = subscriptions::get_subscription(&tables, consumer.subscription)
                .ok_or_else(|| not_found(&consumer.name))?;
            let row = subscriptions::consumer(&tables, consumer.subscription, consumer.number);
            let row = row.ok_or_else(|| {
                let reason = "was updated, or this node's session expired";
                EventStoreError::subscription_error(
                    "persistent-subscription-dropped",
                    Code::Canceled,
                    reason,
                    &consumer.name,
                )
            })?;
            (subscription, row.in_flight)
        };
        let previously_sent = std::mem::take(&mut consumer.sent);
        let (mut unreadable, mut has_more) = (Vec::new(), false);
        for InFlightEvent { position, retries, .. } in in_flight {
            if previously_sent.get(&position) == Some(&retries) {
                consumer.sent.insert(position, retries);
                continue;
            }
            has_more |= self.responses.is_full(outgoing);
            if has_more {
                continue;
            }
            match self.render_delivery(consumer.format, &subscription, position, retries).await? {
                Some((id, event)) => {
                    consumer.positions.insert(id, position);
                    if let Some(timer) = &mut consumer.timer {
                        timer.sent_at.insert(position, Instant::now());
                    }
                    consumer.sent.insert(position, retries);
                    self.responses.push(outgoing, encode_response(read_resp::Content::Event(event)))?;
                }
                None => unreadable.push(Settlement { position, outcome: DeliveryOutcome::Ack }),
            }
        }
        if consumer.positions.len() > 4 * IN_FLIGHT_MAX as usize {
            let sent = &consumer.sent;
            consumer.positions.retain(|_, position| sent.contains_key(position));
            if let Some(timer) = &mut consumer.timer {
                timer.sent_at.retain(|position, _| sent.contains_key(position));
            }
        }
        self.settle(consumer, unreadable).await.map(|()| has_more)
    }

    /// Renders an event and returns it with the ID that the client will acknowledge it by. Returns `None` if
    /// the event is no longer readable. A link that does not resolve is delivered without an event.
    pub(super) async fn render_delivery(
        &self,
        format: EventFormat,
        subscription: &PersistentSubscription,
        position: DeliveryPosition,
        retries: u32,
    ) -> Result<Option<(EventId, read_resp::ReadEvent)>, EventStoreError> {
        let _pin = self.handle.store().pin();
        let Some(stored) = self.subscription_event(subscription, position).await? else { return Ok(None) };
        let virtual_stream = virtual_stream_of(subscription, position);
        let format = EventFormat {
            resolve_links: format.resolve_links || position.source == DeliverySource::Parked,
            ..format
        };
        let mut rendered = self.render_event(&stored, virtual_stream, format).await?;
        // If the target exists but this consumer may not read it, deliver the link instead.
        if rendered.event.is_none()
            && self.as_node().render_event(&stored, virtual_stream, format).await?.event.is_some()
        {
            rendered.event = rendered.link.take();
        }
        let event = read_resp::ReadEvent {
            event: rendered.event,
            link: rendered.link,
            position: Some(read_event::Position::CommitPosition(stored.position)),
            count: Some(read_event::Count::RetryCount(i32::try_from(retries).unwrap_or(i32::MAX))),
        };
        Ok(Some((event_id_in_stream(&stored, virtual_stream), event)))
    }

    async fn settle(
        &self,
        consumer: &ConnectedConsumer,
        settled: Vec<Settlement>,
    ) -> Result<(), EventStoreError> {
        if settled.is_empty() {
            return Ok(());
        }
        let (subscription, consumer) = (consumer.subscription, consumer.number);
        self.propose_as_node(SubscriptionCommand::Settle { subscription, consumer, settled }).await.map(drop)
    }

    async fn handle_acks(
        &self,
        consumer: &mut ConnectedConsumer,
        received: impl Iterator<Item = bytes::Bytes>,
    ) -> Result<(), EventStoreError> {
        let (mut settled, mut should_stop) = (Vec::new(), false);
        for message in received {
            let (ids, outcome) = match grpc::decode::<ReadReq>(message)?.content {
                Some(read_req::Content::Ack(ack)) => (ack.ids, DeliveryOutcome::Ack),
                Some(read_req::Content::Nack(nack)) => {
                    let outcome = match nack.action() {
                        Action::Park => {
                            let reason =
                                nack.reason.chars().take(subscriptions::PARK_REASON_BYTES_MAX).collect();
                            DeliveryOutcome::Park(reason)
                        }
                        Action::Skip => DeliveryOutcome::Ack,
                        Action::Unknown | Action::Retry => DeliveryOutcome::Retry,
                        Action::Stop => {
                            should_stop = true;
                            DeliveryOutcome::Retry
                        }
                    };
                    (nack.ids, outcome)
                }
                _ => {
                    return Err(EventStoreError::invalid(
                        "only the first message of the call may contain options",
                    ));
                }
            };
            let positions = ids.into_iter().filter_map(|id| consumer.positions.remove(&event_id(Some(id))?));
            settled.extend(positions.map(|position| Settlement { position, outcome: outcome.clone() }));
        }
        if let Some(timer) = &mut consumer.timer {
            settled.iter().for_each(|event| timer.record_response(event.position));
        }
        self.settle(consumer, settled).await?;
        if should_stop {
            let detail = "dropped the consumer because it sent the action 'stop'";
            return Err(EventStoreError::subscription_error(
                "persistent-subscription-dropped",
                Code::Canceled,
                detail,
                &consumer.name,
            ));
        }
        Ok(())
    }
}
