//! The commands for persistent subscriptions and their results.

use serde::{Deserialize, Serialize};

/// Identifies one run of a node. The node serves consumers until its session expires.
pub type NodeSession = [u8; 16];

/// Identifies a persistent subscription by its source stream and its name.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SubscriptionName {
    /// A stream or virtual stream, or `$all` for all events.
    pub source: String,
    pub name: String,
}

/// The settings of a persistent subscription.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SubscriptionSettings {
    /// An event that is not settled within this time is redelivered. 0 disables the timeout.
    pub timeout_nanos: u64,
    /// The maximum number of retries, after which an event is parked.
    pub retries_max: u32,
    /// The maximum number of consumers, or 0 for unlimited.
    pub consumers_max: u32,
    /// Further settings of the API layer, opaque to the model.
    pub document: Vec<u8>,
}

/// The position at which a persistent subscription starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SubscriptionStart {
    At(u64),
    /// After the last existing event.
    End,
}

/// The stream from which a subscription's event is read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum DeliverySource {
    /// The stream that is subscribed to.
    Subscribed,
    /// The subscription's stream of parked events.
    Parked,
}

/// Identifies an event of a subscription by its revision, or by its position if the subscription reads
/// `$all`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct DeliveryPosition {
    pub source: DeliverySource,
    pub offset: u64,
}

/// The assignment of one event to a consumer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Delivery {
    pub position: DeliveryPosition,
    pub consumer: u64,
}

/// A batch of deliveries to the consumers of one subscription.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Dispatch {
    pub subscription: u64,
    /// The subscription's next offset in each source when the dispatch was prepared. If another dispatch has
    /// changed it, this one is stale.
    pub from: [u64; 2],
    pub next: [u64; 2],
    pub deliveries: Vec<Delivery>,
}

/// A consumer's response to a delivered event.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DeliveryOutcome {
    Ack,
    /// The event should be redelivered, to the same or another consumer.
    Retry,
    /// The event should be parked, for the given reason.
    Park(String),
}

/// The outcome of one delivered event.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settlement {
    pub position: DeliveryPosition,
    pub outcome: DeliveryOutcome,
}

/// A command that changes a persistent subscription or its consumers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SubscriptionCommand {
    Create {
        subscription: SubscriptionName,
        settings: SubscriptionSettings,
        start: SubscriptionStart,
    },
    /// Updates the settings and disconnects all consumers. The subscription keeps its position unless the
    /// start position changes.
    Update {
        subscription: SubscriptionName,
        settings: SubscriptionSettings,
        start: SubscriptionStart,
    },
    Delete {
        subscription: SubscriptionName,
    },
    /// Adds a consumer.
    Connect {
        subscription: SubscriptionName,
        session: NodeSession,
        /// The maximum number of events in flight to the consumer.
        capacity: u32,
        /// A human-readable description of the consumer.
        description: String,
    },
    /// Removes consumers, each identified by its subscription number and consumer number.
    Leave {
        consumers: Vec<(u64, u64)>,
    },
    /// Renews the session of a node that serves consumers.
    Renew {
        session: NodeSession,
    },
    Dispatch(Dispatch),
    Settle {
        subscription: u64,
        consumer: u64,
        settled: Vec<Settlement>,
    },
    /// Records that these events have been written to the stream of parked events.
    Parked {
        subscription: u64,
        positions: Vec<DeliveryPosition>,
    },
    /// Redelivers the parked events below the revision `until` of the parked stream.
    Replay {
        subscription: SubscriptionName,
        until: u64,
    },
    /// Expires in-flight events and sessions whose deadlines have passed. Proposed by the leader.
    Expire {
        term: u64,
    },
}

/// The result of a persistent subscription command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SubscriptionResult {
    Done,
    Exists,
    NotFound,
    /// The subscription, or the cluster, has reached its maximum number of consumers.
    Full,
    /// The subscription would exceed [`super::SUBSCRIPTIONS_MAX`] or [`super::ALL_SUBSCRIPTIONS_BYTES_MAX`].
    TooMany,
    Connected {
        subscription: u64,
        consumer: u64,
    },
    /// The state has changed since the command was prepared. Reread it and retry.
    Stale,
}

impl SubscriptionCommand {
    /// Returns whether the command increases disk usage.
    pub(in crate::streams) fn needs_disk_space(&self) -> bool {
        matches!(self, Self::Create { .. } | Self::Update { .. } | Self::Connect { .. } | Self::Dispatch(_))
    }
}
