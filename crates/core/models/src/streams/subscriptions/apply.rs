//! Applies persistent subscription commands.

use quorate_store::Tables;

use super::command::{
    DeliveryOutcome, DeliveryPosition, DeliverySource, Dispatch, NodeSession, Settlement,
    SubscriptionCommand, SubscriptionName, SubscriptionResult, SubscriptionSettings, SubscriptionStart,
};
use super::deadlines::{DeadlineOwner, SubscriptionDeadlines};
use super::query::{consumer as consumer_of, consumers, find, get_subscription, waiting};
use super::rows::{
    self, Consumer, InFlightEvent, PersistentSubscription, SUBSCRIPTION_BYTES_MAX, WaitingEvent,
    consumer_key, decode_consumer_key, get, put, remove, waiting_key,
};
use super::{IN_FLIGHT_MAX, SESSION_NANOS};
use crate::EntryTimestamps;
use crate::mutants::planted;
use crate::streams::append::{meta, put_meta};
use crate::streams::query::{last_position, stream};
use crate::streams::tables::{
    SUBSCRIPTIONS, SUBSCRIPTIONS_CONSUMERS, SUBSCRIPTIONS_SESSIONS, SUBSCRIPTIONS_WAITING,
};

/// The name of the stream of all events.
const ALL: &str = "$all";
/// The maximum length of a consumer's description.
const DESCRIPTION_CHARS_MAX: usize = 200;
/// The maximum number of deadlines that one command expires.
const EXPIRED_MAX: usize = 256;

fn fits_size_limit(name: &SubscriptionName, settings: &SubscriptionSettings) -> bool {
    name.source.len() + name.name.len() + settings.document.len() <= SUBSCRIPTION_BYTES_MAX
}

/// The context in which one subscription command is applied.
pub struct SubscriptionContext<'a> {
    pub tables: &'a mut Tables,
    pub deadlines: &'a mut SubscriptionDeadlines,
    pub timestamps: &'a EntryTimestamps,
}

impl SubscriptionContext<'_> {
    pub fn apply(&mut self, command: &SubscriptionCommand) -> SubscriptionResult {
        match command {
            SubscriptionCommand::Create { subscription, settings, start } => {
                self.create(subscription, settings, *start)
            }
            SubscriptionCommand::Update { subscription, settings, start } => {
                self.update(subscription, settings, *start)
            }
            SubscriptionCommand::Delete { subscription } => self.delete(subscription),
            SubscriptionCommand::Connect { subscription, session, capacity, description } => {
                self.connect(subscription, *session, *capacity, description)
            }
            SubscriptionCommand::Leave { consumers } => {
                consumers
                    .iter()
                    .for_each(|(subscription, consumer)| self.remove_consumer(*subscription, *consumer));
                SubscriptionResult::Done
            }
            SubscriptionCommand::Renew { session } => match self.renew(session, false) {
                true => SubscriptionResult::Done,
                false => SubscriptionResult::NotFound,
            },
            SubscriptionCommand::Dispatch(dispatch) => self.dispatch(dispatch),
            SubscriptionCommand::Settle { subscription, consumer, settled } => {
                self.settle(*subscription, *consumer, settled)
            }
            SubscriptionCommand::Parked { subscription, positions } => {
                self.mark_parked(*subscription, positions)
            }
            SubscriptionCommand::Replay { subscription, until: deadline } => {
                self.replay(subscription, *deadline)
            }
            SubscriptionCommand::Expire { term } if *term == self.timestamps.term.0 => self.expire(),
            SubscriptionCommand::Expire { .. } => SubscriptionResult::Stale,
        }
    }

    /// Resolves a start position to the offset of the first event to deliver.
    fn resolve_start(&self, name: &SubscriptionName, start: SubscriptionStart) -> u64 {
        match start {
            SubscriptionStart::At(offset) => offset,
            SubscriptionStart::End if name.source == ALL => last_position(self.tables) + 1,
            SubscriptionStart::End => stream(self.tables, name.source.as_bytes()).map_or(0, |row| row.count),
        }
    }

    fn put_subscription(&mut self, number: u64, subscription: &PersistentSubscription) {
        put(self.tables, SUBSCRIPTIONS, &number.to_be_bytes(), subscription);
    }

    fn new_number(&mut self) -> u64 {
        let mut meta = meta(self.tables);
        meta.last_subscriber_number += 1;
        put_meta(self.tables, &meta);
        meta.last_subscriber_number
    }

    fn create(
        &mut self,
        name: &SubscriptionName,
        settings: &SubscriptionSettings,
        start: SubscriptionStart,
    ) -> SubscriptionResult {
        if !fits_size_limit(name, settings) {
            return SubscriptionResult::Stale;
        }
        if find(self.tables, name).is_some() {
            return SubscriptionResult::Exists;
        }
        let next = [self.resolve_start(name, start), 0];
        let subscription = PersistentSubscription {
            name: name.clone(),
            settings: settings.clone(),
            start,
            next,
            replayed: 0,
            settled: 0,
        };
        let number = self.new_number();
        self.put_subscription(number, &subscription);
        SubscriptionResult::Done
    }

    fn update(
        &mut self,
        name: &SubscriptionName,
        settings: &SubscriptionSettings,
        start: SubscriptionStart,
    ) -> SubscriptionResult {
        let Some((number, mut subscription)) = find(self.tables, name) else {
            return SubscriptionResult::NotFound;
        };
        if !fits_size_limit(name, settings) {
            return SubscriptionResult::Stale;
        }
        self.disconnect_all(number);
        subscription.settings = settings.clone();
        if subscription.start != start {
            subscription.start = start;
            subscription.next[0] = self.resolve_start(name, start);
            self.remove_waiting(number, |position| position.source == DeliverySource::Subscribed);
        }
        self.put_subscription(number, &subscription);
        SubscriptionResult::Done
    }

    fn delete(&mut self, name: &SubscriptionName) -> SubscriptionResult {
        let Some((number, _)) = find(self.tables, name) else { return SubscriptionResult::NotFound };
        self.disconnect_all(number);
        self.remove_waiting(number, |_| true);
        remove(self.tables, SUBSCRIPTIONS, &number.to_be_bytes());
        SubscriptionResult::Done
    }

    fn remove_waiting(&mut self, subscription: u64, filter: impl Fn(DeliveryPosition) -> bool) {
        for (position, _) in waiting(self.tables, subscription, usize::MAX) {
            if filter(position) {
                remove(self.tables, SUBSCRIPTIONS_WAITING, &waiting_key(subscription, position));
            }
        }
    }

    fn disconnect_all(&mut self, subscription: u64) {
        for (consumer, _) in consumers(self.tables, subscription) {
            self.remove_consumer(subscription, consumer);
        }
    }

    fn connect(
        &mut self,
        name: &SubscriptionName,
        session: NodeSession,
        capacity: u32,
        description: &str,
    ) -> SubscriptionResult {
        let Some((number, subscription)) = find(self.tables, name) else {
            return SubscriptionResult::NotFound;
        };
        let consumers_max = subscription.settings.consumers_max as usize;
        if consumers_max > 0 && consumers(self.tables, number).len() >= consumers_max {
            return SubscriptionResult::Full;
        }
        self.renew(&session, true);
        let consumer = Consumer {
            session,
            capacity: capacity.clamp(1, IN_FLIGHT_MAX),
            description: description.chars().take(DESCRIPTION_CHARS_MAX).collect(),
            in_flight: Vec::new(),
            settled: 0,
        };
        let consumer_number = self.new_number();
        put(self.tables, SUBSCRIPTIONS_CONSUMERS, &consumer_key(number, consumer_number), &consumer);
        SubscriptionResult::Connected { subscription: number, consumer: consumer_number }
    }

    /// Renews a session, or creates it if `create` is set. Returns whether the session exists afterward.
    fn renew(&mut self, session: &NodeSession, create: bool) -> bool {
        let before: Option<u64> = get(self.tables, SUBSCRIPTIONS_SESSIONS, session);
        if before.is_none() && !create {
            return false;
        }
        let deadline = self.timestamps.cluster_time.0 + SESSION_NANOS;
        put(self.tables, SUBSCRIPTIONS_SESSIONS, session, &deadline);
        self.deadlines.reschedule(DeadlineOwner::Session(*session), before, Some(deadline));
        true
    }

    fn put_consumer(&mut self, (subscription, number): (u64, u64), before: Option<u64>, consumer: &Consumer) {
        put(self.tables, SUBSCRIPTIONS_CONSUMERS, &consumer_key(subscription, number), consumer);
        self.deadlines.reschedule(
            DeadlineOwner::Consumer(subscription, number),
            before,
            consumer.next_deadline(),
        );
    }

    /// Removes a consumer and queues its in-flight events for redelivery.
    fn remove_consumer(&mut self, subscription: u64, number: u64) {
        let Some(consumer) = consumer_of(self.tables, subscription, number) else { return };
        for event in &consumer.in_flight {
            let waiting =
                WaitingEvent { retries: event.retries, park_reason: None, since: self.timestamps.index.0 };
            put(self.tables, SUBSCRIPTIONS_WAITING, &waiting_key(subscription, event.position), &waiting);
        }
        self.deadlines.reschedule(
            DeadlineOwner::Consumer(subscription, number),
            consumer.next_deadline(),
            None,
        );
        remove(self.tables, SUBSCRIPTIONS_CONSUMERS, &consumer_key(subscription, number));
    }

    fn dispatch(&mut self, dispatch: &Dispatch) -> SubscriptionResult {
        let number = dispatch.subscription;
        let Some(mut subscription) = get_subscription(self.tables, number) else {
            return SubscriptionResult::NotFound;
        };
        let moves_forward = dispatch.from.iter().zip(&dispatch.next).all(|(from, next)| from <= next);
        if subscription.next != dispatch.from || !moves_forward {
            return SubscriptionResult::Stale;
        }
        // Validate the entire dispatch before changing anything.
        let mut recipients: Vec<(u64, Consumer, Option<u64>)> = Vec::new();
        let mut seen = std::collections::BTreeSet::new();
        let deadline = match subscription.settings.timeout_nanos {
            0 => 0,
            timeout => self.timestamps.cluster_time.0.saturating_add(timeout),
        };
        let mut redelivered_keys = Vec::new();
        for delivery in &dispatch.deliveries {
            let position = delivery.position;
            let source = position.source as usize;
            let is_new = (dispatch.from[source]..dispatch.next[source]).contains(&position.offset);
            let key = waiting_key(number, position);
            let waiting_row: Option<WaitingEvent> =
                if is_new { None } else { get(self.tables, SUBSCRIPTIONS_WAITING, &key) };
            let is_deliverable =
                is_new || waiting_row.as_ref().is_some_and(|waiting_row| waiting_row.park_reason.is_none());
            if !is_deliverable || !seen.insert(position) {
                return SubscriptionResult::Stale;
            }
            let index = match recipients.iter().position(|(consumer, ..)| *consumer == delivery.consumer) {
                Some(index) => index,
                None => {
                    let Some(consumer) = consumer_of(self.tables, number, delivery.consumer) else {
                        return SubscriptionResult::Stale;
                    };
                    let before = consumer.next_deadline();
                    recipients.push((delivery.consumer, consumer, before));
                    recipients.len() - 1
                }
            };
            let consumer = &mut recipients[index].1;
            if !consumer.has_capacity() {
                return SubscriptionResult::Stale;
            }
            consumer.in_flight.push(InFlightEvent {
                position,
                retries: waiting_row.map_or(0, |waiting_row| waiting_row.retries),
                deadline,
            });
            redelivered_keys.extend((!is_new).then_some(key));
        }
        for key in redelivered_keys {
            remove(self.tables, SUBSCRIPTIONS_WAITING, &key);
        }
        for (consumer, row, before) in recipients {
            self.put_consumer((number, consumer), before, &row);
        }
        subscription.next = dispatch.next;
        self.put_subscription(number, &subscription);
        SubscriptionResult::Done
    }

    /// Queues an unfinished event for redelivery or for parking.
    fn requeue(
        &mut self,
        subscription: u64,
        settings: &SubscriptionSettings,
        event: InFlightEvent,
        park_reason: Option<String>,
    ) {
        let retries = event.retries.saturating_add(1);
        let park_reason = park_reason.or_else(|| {
            (retries > settings.retries_max).then(|| "reached the maximum retry count".to_owned())
        });
        let waiting = WaitingEvent { retries, park_reason, since: self.timestamps.index.0 };
        put(self.tables, SUBSCRIPTIONS_WAITING, &waiting_key(subscription, event.position), &waiting);
    }

    fn settle(&mut self, number: u64, consumer: u64, settled: &[Settlement]) -> SubscriptionResult {
        let Some(mut subscription) = get_subscription(self.tables, number) else {
            return SubscriptionResult::NotFound;
        };
        let mut row = consumer_of(self.tables, number, consumer);
        let before = row.as_ref().and_then(Consumer::next_deadline);
        for Settlement { position, outcome } in settled {
            let in_flight = row.as_mut().and_then(|row| {
                let index = row.in_flight.iter().position(|event| event.position == *position)?;
                Some(row.in_flight.remove(index))
            });
            let Some(event) = in_flight else {
                // The event timed out but has not been redelivered yet, so the late acknowledgement still
                // counts.
                let key = waiting_key(number, *position);
                if *outcome == DeliveryOutcome::Ack && remove(self.tables, SUBSCRIPTIONS_WAITING, &key) {
                    subscription.settled += 1;
                }
                continue;
            };
            match outcome {
                DeliveryOutcome::Ack => {
                    subscription.settled += 1;
                    if let Some(row) = &mut row {
                        row.settled += 1;
                    }
                    if planted!(GiveSettledAgain) && position.offset % 8 == 3 {
                        self.requeue(number, &subscription.settings, event, None);
                    }
                }
                DeliveryOutcome::Retry => self.requeue(number, &subscription.settings, event, None),
                DeliveryOutcome::Park(reason) => {
                    self.requeue(number, &subscription.settings, event, Some(reason.clone()))
                }
            }
        }
        if let Some(row) = row {
            self.put_consumer((number, consumer), before, &row);
        }
        self.put_subscription(number, &subscription);
        SubscriptionResult::Done
    }

    fn mark_parked(&mut self, number: u64, positions: &[DeliveryPosition]) -> SubscriptionResult {
        for position in positions {
            let key = waiting_key(number, *position);
            let waiting: Option<WaitingEvent> = get(self.tables, SUBSCRIPTIONS_WAITING, &key);
            if waiting.is_some_and(|waiting| waiting.park_reason.is_some()) {
                remove(self.tables, SUBSCRIPTIONS_WAITING, &key);
            }
        }
        SubscriptionResult::Done
    }

    fn replay(&mut self, name: &SubscriptionName, until: u64) -> SubscriptionResult {
        let Some((number, mut subscription)) = find(self.tables, name) else {
            return SubscriptionResult::NotFound;
        };
        subscription.replayed = subscription.replayed.max(until);
        self.put_subscription(number, &subscription);
        SubscriptionResult::Done
    }

    fn expire(&mut self) -> SubscriptionResult {
        let now = self.timestamps.cluster_time.0;
        for _ in 0..EXPIRED_MAX {
            match self.deadlines.first_expired(now) {
                Some(DeadlineOwner::Consumer(subscription, consumer)) => {
                    self.expire_in_flight(subscription, consumer, now)
                }
                Some(DeadlineOwner::Session(session)) => self.end_session(session),
                None => break,
            }
        }
        SubscriptionResult::Done
    }

    fn expire_in_flight(&mut self, number: u64, consumer: u64, now: u64) {
        let (Some(subscription), Some(mut row)) =
            (get_subscription(self.tables, number), consumer_of(self.tables, number, consumer))
        else {
            return;
        };
        let before = row.next_deadline();
        let is_late = |in_flight: &InFlightEvent| in_flight.deadline > 0 && in_flight.deadline <= now;
        let (late, in_flight): (Vec<InFlightEvent>, Vec<InFlightEvent>) =
            row.in_flight.iter().copied().partition(is_late);
        row.in_flight = in_flight;
        for in_flight in late {
            self.requeue(number, &subscription.settings, in_flight, None);
        }
        self.put_consumer((number, consumer), before, &row);
    }

    fn end_session(&mut self, session: NodeSession) {
        let deadline: Option<u64> = get(self.tables, SUBSCRIPTIONS_SESSIONS, &session);
        let mut session_consumers = Vec::new();
        rows::scan(self.tables, SUBSCRIPTIONS_CONSUMERS, (b"", None), &mut |key, consumer: Consumer| {
            session_consumers.extend((consumer.session == session).then(|| decode_consumer_key(key)));
            std::ops::ControlFlow::Continue(())
        });
        for (subscription, consumer) in session_consumers {
            self.remove_consumer(subscription, consumer);
        }
        remove(self.tables, SUBSCRIPTIONS_SESSIONS, &session);
        self.deadlines.reschedule(DeadlineOwner::Session(session), deadline, None);
    }
}
