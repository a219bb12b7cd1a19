//! The protobuf messages of Event Store and KurrentDB and, with the `client` feature, their gRPC clients.
//!
//! The code is generated from `proto/` and committed; `tests/generated.rs` regenerates it. `bytes` fields are
//! [`bytes::Bytes`], so decoding shares the buffer of the request.

#![forbid(unsafe_code)]

/// The services of Event Store and KurrentDB.
#[allow(clippy::all, missing_docs)]
pub mod eventstore {
    include!("generated/event_store.client.rs");

    /// Reading and writing streams.
    pub mod streams {
        include!("generated/event_store.client.streams.rs");
    }

    /// Persistent subscriptions, whose consumers share the events of a stream.
    pub mod persistent_subscriptions {
        include!("generated/event_store.client.persistent_subscriptions.rs");
    }

    /// Projections: scripts that fold events into state.
    pub mod projections {
        include!("generated/event_store.client.projections.rs");
    }

    /// Cluster membership information.
    pub mod gossip {
        include!("generated/event_store.client.gossip.rs");
    }

    /// Discovery of the features that a server supports.
    pub mod server_features {
        include!("generated/event_store.client.server_features.rs");
    }

    /// User management.
    pub mod users {
        include!("generated/event_store.client.users.rs");
    }

    /// Administrative operations on a node.
    pub mod operations {
        include!("generated/event_store.client.operations.rs");
    }

    /// The legacy TCP client protocol.
    pub mod tcp {
        include!("generated/event_store.client.tcp.rs");
    }

    /// Quorate's extension for importing events.
    pub mod quorate {
        include!("generated/event_store.client.quorate.rs");
    }

    /// Node statistics.
    pub mod monitoring {
        include!("generated/event_store.client.monitoring.rs");
    }
}

/// KurrentDB's addition to the Event Store services: appends to multiple streams.
#[allow(clippy::all, missing_docs)]
pub mod kurrentdb {
    include!("generated/kurrentdb.protocol.v2.streams.rs");

    /// Error details.
    pub mod errors {
        include!("generated/kurrentdb.protocol.v2.streams.errors.rs");
    }
}
