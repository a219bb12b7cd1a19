//! The subset of HTTP/2 (RFC 9113) that a server for many small calls needs.
//!
//! [`session`] is a connection without I/O: a state machine that consumes and produces frames. [`driver`]
//! connects it to a socket and timers, and [`ready_queue`] tracks which of its calls can make progress. A
//! call runs on its connection's task, and all responses of one iteration are sent in one write.
//!
//! `docs/decisions/0020-own-http2-layer.md` explains why this is not a library.

mod driver;
mod frames;
#[doc(hidden)]
pub mod fuzzing;
mod head;
mod hpack;
mod ready_queue;
mod sending;
mod session;
#[cfg(test)]
mod tests;

pub(super) use driver::serve;
pub use ready_queue::Http2Body;
