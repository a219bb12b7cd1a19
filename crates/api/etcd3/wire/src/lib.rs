//! The protobuf messages of the etcd v3 API and, with the `client` feature, its gRPC clients.
//!
//! The code is generated from `proto/` and committed; `tests/generated.rs` regenerates it. `bytes` fields are
//! [`bytes::Bytes`], so decoding shares the buffer of the request.

#![forbid(unsafe_code)]

/// The definitions in `proto/` as an encoded `google.protobuf.FileDescriptorSet`, for code that handles
/// messages without their Rust types.
pub const DESCRIPTORS: &[u8] = include_bytes!("generated/descriptors.bin");

/// The key-value and event types of etcd v3.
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

/// The lock service of etcd v3.
#[allow(clippy::all, missing_docs)]
pub mod v3lockpb {
    include!("generated/v3lockpb.rs");
}

/// The election service of etcd v3.
#[allow(clippy::all, missing_docs)]
pub mod v3electionpb {
    include!("generated/v3electionpb.rs");
}

/// The standard gRPC health service.
#[allow(clippy::all, missing_docs)]
pub mod health {
    include!("generated/grpc.health.v1.rs");
}
