//! The protobuf messages of Event Store and KurrentDB and, with the `client` feature, their gRPC clients.
//!
//! The code is generated from `proto/` and committed; `tests/generated.rs` regenerates it. `bytes` fields are [`bytes::Bytes`], so
//! decoding shares the buffer of the request.

#![forbid(unsafe_code)]

/// The services of Event Store and KurrentDB.
#[allow(clippy::all, missing_docs)]
pub mod eventstore {
    include!("generated/event_store.client.rs");

    /// Reading and writing.
    pub mod streams {
        include!("generated/event_store.client.streams.rs");
    }

    /// Consumers that share the events of a stream.
    pub mod persistent_subscriptions {
        include!("generated/event_store.client.persistent_subscriptions.rs");
    }

    /// Scripts that fold events into states.
    pub mod projections {
        include!("generated/event_store.client.projections.rs");
    }

    /// Who is in the cluster.
    pub mod gossip {
        include!("generated/event_store.client.gossip.rs");
    }

    /// What a server can do.
    pub mod server_features {
        include!("generated/event_store.client.server_features.rs");
    }

    /// Who may come in.
    pub mod users {
        include!("generated/event_store.client.users.rs");
    }

    /// What operators ask of a node.
    pub mod operations {
        include!("generated/event_store.client.operations.rs");
    }

    /// What clients of the first generations say over TCP.
    pub mod tcp {
        include!("generated/event_store.client.tcp.rs");
    }

    /// What Quorate has besides: importing.
    pub mod quorate {
        include!("generated/event_store.client.quorate.rs");
    }

    /// Figures of a node.
    pub mod monitoring {
        include!("generated/event_store.client.monitoring.rs");
    }
}

/// What KurrentDB has beside the services of Event Store: appends to several streams.
#[allow(clippy::all, missing_docs)]
pub mod kurrentdb {
    include!("generated/kurrentdb.protocol.v2.streams.rs");

    /// What errors carry.
    pub mod errors {
        include!("generated/kurrentdb.protocol.v2.streams.errors.rs");
    }
}
