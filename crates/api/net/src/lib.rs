//! The network layer that all client APIs share: the listener with HTTP/1, HTTP/2 and WebSockets, gRPC
//! framing, password checks, tracing spans, and parsers for forms and JSON. It knows no client protocol; an
//! API implements [`listener::Face`].
//!
//! Invariants: only [`listener`] binds client ports; a face never blocks a net thread on a disk or a lock
//! that is held for long; no bytes from a client make it panic.

#![forbid(unsafe_code)]

pub mod forms;
pub mod grpc;
mod http_status;
pub mod json;
pub mod listener;
pub mod passwords;
pub mod traces;

pub use http_status::HttpStatus;
