//! Persistent subscriptions: consumers that share the events of a stream. Each event is delivered to one
//! consumer at a time, until it is *settled*, that is, acknowledged or parked.
//!
//! All state is in the log: the consumers, the deliveries and their outcomes. A leader change therefore loses
//! and repeats nothing. The model does not choose consumers. The API layer, which knows the filters and
//! strategies, proposes a *dispatch* that assigns events to consumers. A dispatch that conflicts with an
//! earlier one has no effect.
//!
//! Invariants:
//!
//! - Each event of a subscription is either settled, in flight to one consumer, waiting for redelivery, or
//!   not yet delivered.
//! - A settled event is never delivered again.
//! - A consumer whose node's session has expired holds no events once the expiry commands have caught up.

mod apply;
mod command;
mod deadlines;
mod limits;
mod query;
mod rows;

pub(super) use apply::SubscriptionContext;
pub use command::{
    Delivery, DeliveryOutcome, DeliveryPosition, DeliverySource, Dispatch, NodeSession, Settlement,
    SubscriptionCommand, SubscriptionName, SubscriptionResult, SubscriptionSettings, SubscriptionStart,
};
pub(super) use deadlines::SubscriptionDeadlines;
pub use limits::{
    ALL_CONSUMERS_MAX, ALL_SUBSCRIPTIONS_BYTES_MAX, ALL_UNSETTLED_MAX, CONSUMERS_MAX, EXPIRY_WORK_MAX,
    EXPIRY_WORK_PER_DEADLINE, PARK_REASON_BYTES_MAX, SUBSCRIPTIONS_MAX, UNSETTLED_GUARANTEED, UNSETTLED_MAX,
    new_deliveries_max,
};
pub use query::{
    checkpoint, consumer, consumers, find, first_consumer, get_subscription, list_subscriptions, waiting,
};
pub use rows::{Consumer, InFlightEvent, PersistentSubscription, SUBSCRIPTION_BYTES_MAX, WaitingEvent};

/// How long a node's session lasts after it was renewed, in nanoseconds of cluster time.
pub const SESSION_NANOS: u64 = 15_000_000_000;
/// The maximum number of events in flight to one consumer.
pub const IN_FLIGHT_MAX: u32 = 5000;
