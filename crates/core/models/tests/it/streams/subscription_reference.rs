//! The simplest possible reference implementation of persistent subscriptions: it stores the state of each
//! event and scans them all each time. The simulator also uses it. It assumes that commands stay below the limits on
//! the numbers of subscriptions, consumers and unsettled events.

use std::collections::BTreeMap;

use quorate_models::EntryTimestamps;
use quorate_models::streams::subscriptions::{
    DeliveryOutcome, DeliveryPosition, DeliverySource, Dispatch, EXPIRY_WORK_MAX, EXPIRY_WORK_PER_DEADLINE,
    IN_FLIGHT_MAX, NodeSession, SESSION_NANOS, SUBSCRIPTION_BYTES_MAX, SubscriptionCommand, SubscriptionName,
    SubscriptionResult, SubscriptionSettings, SubscriptionStart,
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DeliveryState {
    InFlight { holder: u64, retries: u32, until: u64 },
    Waiting { retries: u32, is_to_park: bool },
}

#[derive(Clone, Debug)]
pub struct ReferenceSubscription {
    pub name: SubscriptionName,
    settings: SubscriptionSettings,
    start: SubscriptionStart,
    pub next: [u64; 2],
    pub events: BTreeMap<DeliveryPosition, DeliveryState>,
}

#[derive(Clone, Debug)]
struct ReferenceConsumer {
    subscription: u64,
    session: NodeSession,
    capacity: u32,
}

#[derive(Clone, Debug, Default)]
pub struct ReferenceSubscriptions {
    last_number: u64,
    pub subscriptions: BTreeMap<u64, ReferenceSubscription>,
    consumers: BTreeMap<u64, ReferenceConsumer>,
    sessions: BTreeMap<NodeSession, u64>,
    /// The number of settled events.
    pub settled: u64,
}

impl ReferenceSubscription {
    fn in_flight_count(&self, consumer: u64) -> usize {
        self.events
            .values()
            .filter(|state| matches!(state, DeliveryState::InFlight { holder, .. } if *holder == consumer))
            .count()
    }

    fn requeue(&mut self, position: DeliveryPosition, retries: u32, is_to_park: bool) {
        let retries = retries + 1;
        let is_to_park = is_to_park || retries > self.settings.retries_max;
        self.events.insert(position, DeliveryState::Waiting { retries, is_to_park });
    }
}

impl ReferenceSubscriptions {
    fn find(&self, name: &SubscriptionName) -> Option<u64> {
        self.subscriptions
            .iter()
            .find(|(_, subscription)| subscription.name == *name)
            .map(|(number, _)| *number)
    }

    fn number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    fn leave(&mut self, consumer: u64) {
        let Some(ReferenceConsumer { subscription, .. }) = self.consumers.remove(&consumer) else { return };
        let Some(subscription) = self.subscriptions.get_mut(&subscription) else { return };
        for state in subscription.events.values_mut() {
            if let DeliveryState::InFlight { holder, retries, .. } = *state
                && holder == consumer
            {
                *state = DeliveryState::Waiting { retries, is_to_park: false };
            }
        }
    }

    fn disconnect_all(&mut self, subscription: u64) {
        let affected = self.consumers.iter().filter(|(_, consumer)| consumer.subscription == subscription);
        for consumer in affected.map(|(number, _)| *number).collect::<Vec<_>>() {
            self.leave(consumer);
        }
    }

    /// Applies a command. `end` returns the offset after the last event of a source.
    pub fn apply(
        &mut self,
        command: &SubscriptionCommand,
        timestamps: &EntryTimestamps,
        end: impl Fn(&str) -> u64,
    ) -> SubscriptionResult {
        let now = timestamps.cluster_time.0;
        let first = |name: &SubscriptionName, start| match start {
            SubscriptionStart::At(offset) => offset,
            SubscriptionStart::End => end(&name.source),
        };
        match command {
            SubscriptionCommand::Create { subscription: name, settings, .. }
                if name.source.len() + name.name.len() + settings.document.len() > SUBSCRIPTION_BYTES_MAX =>
            {
                return SubscriptionResult::Stale;
            }
            SubscriptionCommand::Create { subscription: name, settings, start } => {
                if self.find(name).is_some() {
                    return SubscriptionResult::Exists;
                }
                let number = self.number();
                let next = [first(name, *start), 0];
                let (name, settings, start, events) =
                    (name.clone(), settings.clone(), *start, BTreeMap::new());
                self.subscriptions
                    .insert(number, ReferenceSubscription { name, settings, start, next, events });
            }
            SubscriptionCommand::Update { subscription: name, settings, start } => {
                let Some(number) = self.find(name) else { return SubscriptionResult::NotFound };
                self.disconnect_all(number);
                let subscription =
                    self.subscriptions.get_mut(&number).expect("the subscription was just looked up");
                subscription.settings = settings.clone();
                if subscription.start != *start {
                    (subscription.start, subscription.next[0]) = (*start, first(name, *start));
                    subscription.events.retain(|position, _| position.source != DeliverySource::Subscribed);
                }
            }
            SubscriptionCommand::Delete { subscription } => {
                let Some(number) = self.find(subscription) else { return SubscriptionResult::NotFound };
                self.disconnect_all(number);
                self.subscriptions.remove(&number);
            }
            SubscriptionCommand::Connect { subscription: name, session, capacity, .. } => {
                let Some(subscription) = self.find(name) else { return SubscriptionResult::NotFound };
                let max = self.subscriptions[&subscription].settings.consumers_max as usize;
                if max > 0
                    && self.consumers.values().filter(|item| item.subscription == subscription).count() >= max
                {
                    return SubscriptionResult::Full;
                }
                self.sessions.insert(*session, now + SESSION_NANOS);
                let consumer = self.number();
                let capacity = (*capacity).clamp(1, IN_FLIGHT_MAX);
                self.consumers
                    .insert(consumer, ReferenceConsumer { subscription, session: *session, capacity });
                return SubscriptionResult::Connected { subscription, consumer };
            }
            SubscriptionCommand::Leave { consumers } => {
                for (subscription, consumer) in consumers {
                    if self.consumers.get(consumer).is_some_and(|item| item.subscription == *subscription) {
                        self.leave(*consumer);
                    }
                }
            }
            SubscriptionCommand::Renew { session } => match self.sessions.get_mut(session) {
                Some(deadline) => *deadline = now + SESSION_NANOS,
                None => return SubscriptionResult::NotFound,
            },
            SubscriptionCommand::Dispatch(dispatch) => return self.dispatch(dispatch, now),
            SubscriptionCommand::Settle { subscription, consumer, settled } => {
                let Some(subscription) = self.subscriptions.get_mut(subscription) else {
                    return SubscriptionResult::NotFound;
                };
                for item in settled {
                    match (subscription.events.get(&item.position).copied(), &item.outcome) {
                        (Some(DeliveryState::InFlight { holder, .. }), DeliveryOutcome::Ack)
                            if holder == *consumer =>
                        {
                            subscription.events.remove(&item.position);
                            self.settled += 1;
                        }
                        (Some(DeliveryState::InFlight { holder, retries, .. }), outcome)
                            if holder == *consumer =>
                        {
                            subscription.requeue(
                                item.position,
                                retries,
                                matches!(outcome, DeliveryOutcome::Park(_)),
                            );
                        }
                        (Some(DeliveryState::Waiting { .. }), DeliveryOutcome::Ack) => {
                            subscription.events.remove(&item.position);
                            self.settled += 1;
                        }
                        _ => {}
                    }
                }
            }
            SubscriptionCommand::Parked { subscription, positions } => {
                let Some(subscription) = self.subscriptions.get_mut(subscription) else {
                    return SubscriptionResult::Done;
                };
                for position in positions {
                    if let Some(DeliveryState::Waiting { is_to_park: true, .. }) =
                        subscription.events.get(position)
                    {
                        subscription.events.remove(position);
                    }
                }
            }
            SubscriptionCommand::Replay { subscription, .. } if self.find(subscription).is_none() => {
                return SubscriptionResult::NotFound;
            }
            SubscriptionCommand::Replay { .. } => {}
            SubscriptionCommand::Expire { term } if *term != timestamps.term.0 => {
                return SubscriptionResult::Stale;
            }
            SubscriptionCommand::Expire { .. } => self.expire(now),
        }
        SubscriptionResult::Done
    }

    fn dispatch(&mut self, dispatch: &Dispatch, now: u64) -> SubscriptionResult {
        let Some(subscription) = self.subscriptions.get_mut(&dispatch.subscription) else {
            return SubscriptionResult::NotFound;
        };
        if subscription.next != dispatch.from
            || dispatch.next[0] < dispatch.from[0]
            || dispatch.next[1] < dispatch.from[1]
        {
            return SubscriptionResult::Stale;
        }
        let deadline = if subscription.settings.timeout_nanos == 0 {
            0
        } else {
            now + subscription.settings.timeout_nanos
        };
        let mut updated = subscription.clone();
        updated.next = dispatch.next;
        for item in &dispatch.deliveries {
            let consumer = self
                .consumers
                .get(&item.consumer)
                .filter(|consumer| consumer.subscription == dispatch.subscription);
            let Some(consumer) = consumer else { return SubscriptionResult::Stale };
            let source = item.position.source as usize;
            let is_new =
                item.position.offset >= dispatch.from[source] && item.position.offset < dispatch.next[source];
            let retries = match updated.events.get(&item.position) {
                None if is_new => 0,
                Some(DeliveryState::Waiting { retries, is_to_park: false }) if !is_new => *retries,
                _ => return SubscriptionResult::Stale,
            };
            if updated.in_flight_count(item.consumer) >= consumer.capacity as usize {
                return SubscriptionResult::Stale;
            }
            updated.events.insert(
                item.position,
                DeliveryState::InFlight { holder: item.consumer, retries, until: deadline },
            );
        }
        *subscription = updated;
        SubscriptionResult::Done
    }

    /// Expires deadlines one at a time, in order.
    fn expire(&mut self, now: u64) {
        let mut work = 0;
        while work < EXPIRY_WORK_MAX {
            work += EXPIRY_WORK_PER_DEADLINE;
            let mut deadlines = Vec::new();
            for (number, subscription) in &self.subscriptions {
                for state in subscription.events.values() {
                    if let DeliveryState::InFlight { holder, until: deadline, .. } = state
                        && *deadline > 0
                    {
                        deadlines.push((*deadline, 0, *number, *holder, [0; 16]));
                    }
                }
            }
            deadlines.extend(self.sessions.iter().map(|(session, deadline)| (*deadline, 1, 0, 0, *session)));
            let Some((_, kind, subscription, consumer, session)) =
                deadlines.into_iter().min().filter(|(deadline, ..)| *deadline <= now)
            else {
                return;
            };
            if kind == 1 {
                let affected = self.consumers.iter().filter(|(_, consumer)| consumer.session == session);
                match affected.map(|(number, consumer)| (consumer.subscription, *number)).min() {
                    Some((subscription, consumer)) => {
                        work += self.subscriptions[&subscription].in_flight_count(consumer);
                        self.leave(consumer);
                    }
                    None => drop(self.sessions.remove(&session)),
                }
                continue;
            }
            let subscription =
                self.subscriptions.get_mut(&subscription).expect("a subscription with events exists");
            work += subscription.in_flight_count(consumer);
            for (position, state) in subscription.events.clone() {
                if let DeliveryState::InFlight { holder, retries, until: deadline } = state
                    && holder == consumer
                    && deadline > 0
                    && deadline <= now
                {
                    subscription.requeue(position, retries, false);
                }
            }
        }
    }
}
