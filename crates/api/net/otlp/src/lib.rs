//! The protobuf messages of the OpenTelemetry protocol (OTLP) for exporting traces.
//!
//! The code is generated from `proto/` and committed; `tests/generated.rs` regenerates it. `bytes` fields are
//! [`bytes::Bytes`], so decoding shares the buffer of the request.

#![forbid(unsafe_code)]

#[allow(clippy::all, missing_docs)]
mod generated {
    include!("generated/opentelemetry.proto.collector.trace.v1.rs");
}

pub use generated::*;
