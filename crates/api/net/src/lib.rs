//! The network layer that all client APIs share: the listener with HTTP/1, HTTP/2 and WebSockets, gRPC
//! framing, fair sharing between clients, password checks, tracing spans, and parsers for forms and JSON. It
//! knows no client protocol; an API implements [`listener::Api`].
//!
//! Invariants:
//! - Only [`listener`] binds client ports.
//! - An API never blocks a network thread on disk I/O or on a lock that is held for long.
//! - No client input causes a panic.

#![forbid(unsafe_code)]

pub mod audit;
pub mod fairness;
pub mod forms;
pub mod grpc;
mod http_status;
pub mod json;
pub mod listener;
pub mod passwords;
pub mod traces;

pub use http_status::HttpStatus;
