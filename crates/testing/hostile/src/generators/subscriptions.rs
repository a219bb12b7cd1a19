//! Generators for the commands of persistent subscriptions.

use quorate_models::streams::subscriptions::{
    self, Consumer, Delivery, DeliveryOutcome, DeliveryPosition, DeliverySource, Dispatch, IN_FLIGHT_MAX,
    PersistentSubscription, SUBSCRIPTION_BYTES_MAX, Settlement, SubscriptionCommand, SubscriptionName,
    SubscriptionSettings, SubscriptionStart,
};
use quorate_models::streams::{Command, NAME_BYTES_MAX};

use crate::draw::Draw;

/// A subscription and its number.
struct Existing {
    number: u64,
    row: PersistentSubscription,
}

/// A consumer and the numbers that identify it.
struct Connected {
    subscription: Existing,
    number: u64,
    row: Consumer,
}

fn existing(draw: &mut Draw<'_>) -> Option<Existing> {
    draw.pick(subscriptions::list_subscriptions(draw.tables)).map(|(number, row)| Existing { number, row })
}

fn connected(draw: &mut Draw<'_>) -> Option<Connected> {
    let subscription = existing(draw)?;
    let (number, row) = draw.pick(subscriptions::consumers(draw.tables, subscription.number))?;
    Some(Connected { subscription, number, row })
}

fn settings(draw: &mut Draw<'_>) -> SubscriptionSettings {
    SubscriptionSettings {
        timeout_nanos: draw.number(u64::MAX).saturating_mul(1_000_000_000),
        retries_max: draw.number_u32(),
        consumers_max: draw.number_u32(),
        document: draw.text(SUBSCRIPTION_BYTES_MAX / 2).into_bytes(),
    }
}

fn start(draw: &mut Draw<'_>) -> SubscriptionStart {
    if draw.flag() { SubscriptionStart::End } else { SubscriptionStart::At(draw.number(u64::MAX)) }
}

pub(super) fn create(draw: &mut Draw<'_>) -> Option<Command> {
    let source = draw.one_of(["$all", "$ce-n0", "000-n0"]).to_owned();
    let subscription = SubscriptionName { source, name: draw.name(2, NAME_BYTES_MAX) };
    let (settings, start) = (settings(draw), start(draw));
    Some(Command::Subscription(SubscriptionCommand::Create { subscription, settings, start }))
}

pub(super) fn update(draw: &mut Draw<'_>) -> Option<Command> {
    let (subscription, settings, start) = (existing(draw)?.row.name, settings(draw), start(draw));
    Some(Command::Subscription(SubscriptionCommand::Update { subscription, settings, start }))
}

pub(super) fn delete(draw: &mut Draw<'_>) -> Option<Command> {
    Some(Command::Subscription(SubscriptionCommand::Delete { subscription: existing(draw)?.row.name }))
}

pub(super) fn connect(draw: &mut Draw<'_>) -> Option<Command> {
    Some(Command::Subscription(SubscriptionCommand::Connect {
        subscription: existing(draw)?.row.name,
        session: [draw.below(3) as u8; 16],
        capacity: draw.number_u32(),
        description: draw.text(usize::MAX),
    }))
}

pub(super) fn leave(draw: &mut Draw<'_>) -> Option<Command> {
    let leaving = draw.list(100, |draw, _| connected(draw)).into_iter().flatten();
    let consumers = leaving.map(|consumer| (consumer.subscription.number, consumer.number)).collect();
    Some(Command::Subscription(SubscriptionCommand::Leave { consumers }))
}

pub(super) fn renew(draw: &mut Draw<'_>) -> Option<Command> {
    Some(Command::Subscription(SubscriptionCommand::Renew { session: connected(draw)?.row.session }))
}

/// Redelivers the events that wait, and then delivers new ones, up to the consumer's capacity.
pub(super) fn dispatch(draw: &mut Draw<'_>) -> Option<Command> {
    let Connected { subscription, number: consumer, row } = connected(draw)?;
    let free = (row.capacity as usize).saturating_sub(row.in_flight.len());
    let count = free.min(if draw.is_extreme() { IN_FLIGHT_MAX as usize } else { 4 });
    let waiting = subscriptions::waiting(draw.tables, subscription.number, count).into_iter().take(count);
    let mut positions: Vec<DeliveryPosition> =
        waiting.filter(|(_, event)| event.park_reason.is_none()).map(|(position, _)| position).collect();
    let source = if draw.one_in(4) { DeliverySource::Parked } else { DeliverySource::Subscribed };
    let (from, mut next) = (subscription.row.next, subscription.row.next);
    next[source as usize] = from[source as usize].saturating_add((count - positions.len()) as u64);
    positions.extend(
        (from[source as usize]..next[source as usize]).map(|offset| DeliveryPosition { source, offset }),
    );
    let deliveries = positions.into_iter().map(|position| Delivery { position, consumer }).collect();
    let dispatch = Dispatch { subscription: subscription.number, from, next, deliveries };
    Some(Command::Subscription(SubscriptionCommand::Dispatch(dispatch)))
}

pub(super) fn settle(draw: &mut Draw<'_>) -> Option<Command> {
    let Connected { subscription, number: consumer, row } = connected(draw)?;
    let outcome = match draw.below(3) {
        0 => DeliveryOutcome::Ack,
        1 => DeliveryOutcome::Retry,
        _ => DeliveryOutcome::Park(draw.text(1024)),
    };
    let chosen = row.in_flight.iter().rev().filter(|_| !draw.one_in(4));
    let settled =
        chosen.map(|event| Settlement { position: event.position, outcome: outcome.clone() }).collect();
    Some(Command::Subscription(SubscriptionCommand::Settle {
        subscription: subscription.number,
        consumer,
        settled,
    }))
}

pub(super) fn mark_parked(draw: &mut Draw<'_>) -> Option<Command> {
    let subscription = existing(draw)?.number;
    let waiting = subscriptions::waiting(draw.tables, subscription, IN_FLIGHT_MAX as usize);
    let positions: Vec<DeliveryPosition> = waiting.into_iter().map(|(position, _)| position).collect();
    (!positions.is_empty())
        .then_some(Command::Subscription(SubscriptionCommand::Parked { subscription, positions }))
}

pub(super) fn replay(draw: &mut Draw<'_>) -> Option<Command> {
    let (subscription, until) = (existing(draw)?.row.name, draw.number(u64::MAX));
    Some(Command::Subscription(SubscriptionCommand::Replay { subscription, until }))
}
