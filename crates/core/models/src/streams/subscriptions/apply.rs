//! Applies persistent subscription commands.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

use quorate_store::{MissingLeaf, Tables};

use super::command::{
    DeliveryOutcome, DeliveryPosition, DeliverySource, Dispatch, NodeSession, Settlement,
    SubscriptionCommand, SubscriptionName, SubscriptionResult, SubscriptionSettings, SubscriptionStart,
};
use super::deadlines::{DeadlineOwner, SessionConsumer, SubscriptionDeadlines};
use super::limits::{
    ALL_CONSUMERS_MAX, ALL_SUBSCRIPTIONS_BYTES_MAX, CONSUMERS_MAX, EXPIRY_WORK_MAX, EXPIRY_WORK_PER_DEADLINE,
    PARK_REASON_BYTES_MAX, SUBSCRIPTIONS_MAX, SubscriptionUsage, new_deliveries_max,
};
use super::query::{consumer as consumer_of, consumer_count, consumers, find, get_subscription, waiting};
use super::rows::{
    Consumer, InFlightEvent, PersistentSubscription, SUBSCRIPTION_BYTES_MAX, WaitingEvent, consumer_key, get,
    name_key, put, remove, waiting_key,
};
use super::{IN_FLIGHT_MAX, SESSION_NANOS};
use crate::EntryTimestamps;
use crate::mutants::planted;
use crate::streams::append::{meta, put_meta};
use crate::streams::catalog::stream;
use crate::streams::query::last_position;
use crate::streams::tables::{
    SUBSCRIPTIONS, SUBSCRIPTIONS_CONSUMERS, SUBSCRIPTIONS_NAMES, SUBSCRIPTIONS_SESSIONS,
    SUBSCRIPTIONS_WAITING,
};

/// The name of the stream of all events.
const ALL: &str = "$all";
/// The maximum length of a consumer's description.
const DESCRIPTION_CHARS_MAX: usize = 200;

fn fits_size_limit(name: &SubscriptionName, settings: &SubscriptionSettings) -> bool {
    name.source.len() + name.name.len() + settings.document.len() <= SUBSCRIPTION_BYTES_MAX
}

fn truncate_reason(reason: &str) -> String {
    let end = (0..=reason.len().min(PARK_REASON_BYTES_MAX)).rfind(|end| reason.is_char_boundary(*end));
    reason[..end.unwrap_or(0)].to_owned()
}

/// A consumer that receives events in a dispatch.
struct Recipient {
    row: Consumer,
    deadline_before: Option<u64>,
}

/// The context in which one subscription command is applied.
pub struct SubscriptionContext<'a> {
    pub tables: &'a mut Tables,
    pub deadlines: &'a mut SubscriptionDeadlines,
    pub timestamps: &'a EntryTimestamps,
}

impl SubscriptionContext<'_> {
    /// Applies a command. If a leaf must be loaded first, nothing is changed.
    pub fn apply(&mut self, command: &SubscriptionCommand) -> Result<SubscriptionResult, MissingLeaf> {
        Ok(match command {
            SubscriptionCommand::Create { subscription, settings, start } => {
                self.create(subscription, settings, *start, self.resolve_start(subscription, *start)?)
            }
            SubscriptionCommand::Update { subscription, settings, start } => {
                self.update(subscription, settings, *start, self.resolve_start(subscription, *start)?)
            }
            SubscriptionCommand::Delete { subscription } => self.delete(subscription),
            SubscriptionCommand::Connect { subscription, session, capacity, description } => {
                self.connect(subscription, *session, *capacity, description)
            }
            SubscriptionCommand::Leave { consumers } => {
                for (subscription, consumer) in consumers {
                    self.remove_consumer(*subscription, *consumer);
                }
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
        })
    }

    /// Resolves a start position to the offset of the first event to deliver.
    fn resolve_start(&self, name: &SubscriptionName, start: SubscriptionStart) -> Result<u64, MissingLeaf> {
        Ok(match start {
            SubscriptionStart::At(offset) => offset,
            SubscriptionStart::End if name.source == ALL => last_position(self.tables) + 1,
            SubscriptionStart::End => stream(self.tables, name.source.as_bytes())?.map_or(0, |row| row.count),
        })
    }

    /// Stores a subscription whose usage was `before` when it was read.
    fn put_subscription(
        &mut self,
        number: u64,
        before: SubscriptionUsage,
        subscription: &PersistentSubscription,
    ) {
        put(self.tables, SUBSCRIPTIONS, &number.to_be_bytes(), subscription);
        SubscriptionUsage::record_change(self.tables, before, SubscriptionUsage::of(subscription));
    }

    /// Returns whether all subscriptions stay within their size limit if this one is stored.
    fn fits_total_size(&self, before: SubscriptionUsage, subscription: &PersistentSubscription) -> bool {
        let others = SubscriptionUsage::total(self.tables).bytes - before.bytes;
        others + SubscriptionUsage::of(subscription).bytes <= ALL_SUBSCRIPTIONS_BYTES_MAX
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
        first_offset: u64,
    ) -> SubscriptionResult {
        if !fits_size_limit(name, settings) {
            return SubscriptionResult::Stale;
        }
        if find(self.tables, name).is_some() {
            return SubscriptionResult::Exists;
        }
        let next = [first_offset, 0];
        let subscription = PersistentSubscription {
            name: name.clone(),
            settings: settings.clone(),
            start,
            next,
            replayed: 0,
            settled: 0,
            unsettled: 0,
        };
        let before = SubscriptionUsage::default();
        if self.tables.len(SUBSCRIPTIONS_NAMES) >= SUBSCRIPTIONS_MAX
            || !self.fits_total_size(before, &subscription)
        {
            return SubscriptionResult::TooMany;
        }
        let number = self.new_number();
        put(self.tables, SUBSCRIPTIONS_NAMES, &name_key(name), &number);
        self.put_subscription(number, before, &subscription);
        SubscriptionResult::Done
    }

    fn update(
        &mut self,
        name: &SubscriptionName,
        settings: &SubscriptionSettings,
        start: SubscriptionStart,
        first_offset: u64,
    ) -> SubscriptionResult {
        let Some((number, mut subscription)) = find(self.tables, name) else {
            return SubscriptionResult::NotFound;
        };
        if !fits_size_limit(name, settings) {
            return SubscriptionResult::Stale;
        }
        let before = SubscriptionUsage::of(&subscription);
        subscription.settings = settings.clone();
        if !self.fits_total_size(before, &subscription) {
            return SubscriptionResult::TooMany;
        }
        self.disconnect_all(number);
        if subscription.start != start {
            subscription.start = start;
            subscription.next[0] = first_offset;
            subscription.unsettled =
                self.retain_waiting(number, |position| position.source != DeliverySource::Subscribed);
        }
        self.put_subscription(number, before, &subscription);
        SubscriptionResult::Done
    }

    fn delete(&mut self, name: &SubscriptionName) -> SubscriptionResult {
        let Some((number, subscription)) = find(self.tables, name) else {
            return SubscriptionResult::NotFound;
        };
        for (consumer, row) in consumers(self.tables, number) {
            self.forget_consumer(number, consumer, &row);
        }
        self.retain_waiting(number, |_| false);
        remove(self.tables, SUBSCRIPTIONS, &number.to_be_bytes());
        remove(self.tables, SUBSCRIPTIONS_NAMES, &name_key(name));
        SubscriptionUsage::record_change(
            self.tables,
            SubscriptionUsage::of(&subscription),
            SubscriptionUsage::default(),
        );
        SubscriptionResult::Done
    }

    /// Removes the waiting events that `retains` rejects, and returns the number that remain.
    fn retain_waiting(&mut self, subscription: u64, retains: impl Fn(DeliveryPosition) -> bool) -> u64 {
        let mut remaining = 0;
        for (position, _) in waiting(self.tables, subscription, usize::MAX) {
            if retains(position) {
                remaining += 1;
            } else {
                remove(self.tables, SUBSCRIPTIONS_WAITING, &waiting_key(subscription, position));
            }
        }
        remaining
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
        let consumers_max = match subscription.settings.consumers_max {
            0 => CONSUMERS_MAX,
            configured => CONSUMERS_MAX.min(configured as usize),
        };
        if consumer_count(self.tables, number) >= consumers_max
            || self.deadlines.consumer_count() >= ALL_CONSUMERS_MAX
        {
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
        self.deadlines.add_consumer(SessionConsumer {
            session,
            subscription: number,
            consumer: consumer_number,
        });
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

    /// Removes a consumer and queues its in-flight events for redelivery. Returns their number.
    fn remove_consumer(&mut self, subscription: u64, number: u64) -> usize {
        let Some(consumer) = consumer_of(self.tables, subscription, number) else { return 0 };
        for event in &consumer.in_flight {
            let waiting =
                WaitingEvent { retries: event.retries, park_reason: None, since: self.timestamps.index.0 };
            put(self.tables, SUBSCRIPTIONS_WAITING, &waiting_key(subscription, event.position), &waiting);
        }
        self.forget_consumer(subscription, number, &consumer);
        consumer.in_flight.len()
    }

    /// Removes a consumer together with its in-flight events.
    fn forget_consumer(&mut self, subscription: u64, number: u64, consumer: &Consumer) {
        self.deadlines.remove_consumer(SessionConsumer {
            session: consumer.session,
            subscription,
            consumer: number,
        });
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
        let mut recipients: BTreeMap<u64, Recipient> = BTreeMap::new();
        let mut seen = BTreeSet::new();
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
            let recipient = match recipients.entry(delivery.consumer) {
                Entry::Occupied(entry) => entry.into_mut(),
                Entry::Vacant(entry) => {
                    let Some(row) = consumer_of(self.tables, number, delivery.consumer) else {
                        return SubscriptionResult::Stale;
                    };
                    entry.insert(Recipient { deadline_before: row.next_deadline(), row })
                }
            };
            let consumer = &mut recipient.row;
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
        let new_events = (dispatch.deliveries.len() - redelivered_keys.len()) as u64;
        if new_events > new_deliveries_max(self.tables, &subscription) {
            return SubscriptionResult::Stale;
        }
        for key in redelivered_keys {
            remove(self.tables, SUBSCRIPTIONS_WAITING, &key);
        }
        for (consumer, Recipient { row, deadline_before }) in recipients {
            self.put_consumer((number, consumer), deadline_before, &row);
        }
        let before = SubscriptionUsage::of(&subscription);
        subscription.unsettled += new_events;
        subscription.next = dispatch.next;
        self.put_subscription(number, before, &subscription);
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
        let deadline_before = row.as_ref().and_then(Consumer::next_deadline);
        let (before, settled_before) = (SubscriptionUsage::of(&subscription), subscription.settled);
        let in_flight = row.iter().flat_map(|row| &row.in_flight);
        let mut in_flight: BTreeMap<_, _> = in_flight.map(|event| (event.position, *event)).collect();
        for Settlement { position, outcome } in settled {
            let Some(event) = in_flight.remove(position) else {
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
                    self.requeue(number, &subscription.settings, event, Some(truncate_reason(reason)))
                }
            }
        }
        if let Some(mut row) = row {
            row.in_flight.retain(|event| in_flight.contains_key(&event.position));
            self.put_consumer((number, consumer), deadline_before, &row);
        }
        subscription.unsettled = subscription.unsettled.saturating_sub(subscription.settled - settled_before);
        self.put_subscription(number, before, &subscription);
        SubscriptionResult::Done
    }

    fn mark_parked(&mut self, number: u64, positions: &[DeliveryPosition]) -> SubscriptionResult {
        let Some(mut subscription) = get_subscription(self.tables, number) else {
            return SubscriptionResult::Done;
        };
        let before = SubscriptionUsage::of(&subscription);
        for position in positions {
            let key = waiting_key(number, *position);
            let waiting: Option<WaitingEvent> = get(self.tables, SUBSCRIPTIONS_WAITING, &key);
            if waiting.is_some_and(|waiting| waiting.park_reason.is_some()) {
                remove(self.tables, SUBSCRIPTIONS_WAITING, &key);
                subscription.unsettled = subscription.unsettled.saturating_sub(1);
            }
        }
        self.put_subscription(number, before, &subscription);
        SubscriptionResult::Done
    }

    fn replay(&mut self, name: &SubscriptionName, until: u64) -> SubscriptionResult {
        let Some((number, mut subscription)) = find(self.tables, name) else {
            return SubscriptionResult::NotFound;
        };
        let before = SubscriptionUsage::of(&subscription);
        subscription.replayed = subscription.replayed.max(until);
        self.put_subscription(number, before, &subscription);
        SubscriptionResult::Done
    }

    /// Expires deadlines in order, within a bound on the work. The leader proposes another command for the
    /// rest.
    fn expire(&mut self) -> SubscriptionResult {
        let (now, mut work) = (self.timestamps.cluster_time.0, 0);
        while work < EXPIRY_WORK_MAX
            && let Some(owner) = self.deadlines.first_expired(now)
        {
            let events = match owner {
                DeadlineOwner::Consumer(subscription, consumer) => {
                    self.expire_in_flight(subscription, consumer, now)
                }
                DeadlineOwner::Session(session) => self.shrink_session(session),
            };
            work += EXPIRY_WORK_PER_DEADLINE + events;
        }
        SubscriptionResult::Done
    }

    /// Queues a consumer's late events for redelivery. Returns the number of events that were examined.
    fn expire_in_flight(&mut self, number: u64, consumer: u64, now: u64) -> usize {
        let (Some(subscription), Some(mut row)) =
            (get_subscription(self.tables, number), consumer_of(self.tables, number, consumer))
        else {
            return 0;
        };
        let (before, examined) = (row.next_deadline(), row.in_flight.len());
        let is_late = |in_flight: &InFlightEvent| in_flight.deadline > 0 && in_flight.deadline <= now;
        let (late, in_flight): (Vec<InFlightEvent>, Vec<InFlightEvent>) =
            row.in_flight.iter().copied().partition(is_late);
        row.in_flight = in_flight;
        for in_flight in late {
            self.requeue(number, &subscription.settings, in_flight, None);
        }
        self.put_consumer((number, consumer), before, &row);
        examined
    }

    /// Removes one consumer of an expired session, or the session once it has none. Returns the number of
    /// events that were queued for redelivery.
    fn shrink_session(&mut self, session: NodeSession) -> usize {
        if let Some(SessionConsumer { subscription, consumer, .. }) =
            self.deadlines.first_consumer_of(session)
        {
            return self.remove_consumer(subscription, consumer);
        }
        let deadline: Option<u64> = get(self.tables, SUBSCRIPTIONS_SESSIONS, &session);
        remove(self.tables, SUBSCRIPTIONS_SESSIONS, &session);
        self.deadlines.reschedule(DeadlineOwner::Session(session), deadline, None);
        0
    }
}
