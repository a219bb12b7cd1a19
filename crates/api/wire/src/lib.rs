//! The messages of the protocols that clients speak, as types; no behaviour.
//!
//! Generated from `proto/`, and committed; `tests/generated.rs` writes it anew. `bytes` fields are [`bytes::Bytes`], so that decoding shares the request's buffer.

#![forbid(unsafe_code)]

/// What `proto/` says, as an encoded `google.protobuf.FileDescriptorSet`: for who meets messages without their types.
pub const DESCRIPTORS: &[u8] = include_bytes!("generated/descriptors.bin");

/// A version of a key and a change of one, as etcd v3 clients know them.
#[allow(clippy::all, missing_docs)]
pub mod mvccpb {
    include!("generated/mvccpb.rs");
}

/// Users, roles and permissions of etcd v3.
#[allow(clippy::all, missing_docs)]
pub mod authpb {
    include!("generated/authpb.rs");
}

/// The services of etcd v3.
#[allow(clippy::all, missing_docs)]
pub mod etcdserverpb {
    include!("generated/etcdserverpb.rs");
}

/// etcd v3's lock service.
#[allow(clippy::all, missing_docs)]
pub mod v3lockpb {
    include!("generated/v3lockpb.rs");
}

/// etcd v3's election service.
#[allow(clippy::all, missing_docs)]
pub mod v3electionpb {
    include!("generated/v3electionpb.rs");
}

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

/// The health service that gRPC defines.
#[allow(clippy::all, missing_docs)]
pub mod health {
    include!("generated/grpc.health.v1.rs");
}

/// Traces as collectors of OpenTelemetry take them.
#[allow(clippy::all, missing_docs)]
pub mod otlp {
    include!("generated/opentelemetry.proto.collector.trace.v1.rs");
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
