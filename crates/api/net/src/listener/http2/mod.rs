//! HTTP/2, as far as a server of many small calls needs it (RFC 9113).
//!
//! [`session`] is a connection without its socket: a state machine that takes frames and puts frames out. [`drive`] gives it
//! a socket and the time, [`turns`] says which of its calls can go on. A call runs on the task of its connection, and all
//! answers of a turn go out as one write.
//!
//! Why this is not a library: docs/decisions/0020-a-layer-for-http2.md.

mod drive;
mod frames;
#[doc(hidden)]
pub mod fuzzing;
mod head;
mod hpack;
mod sending;
mod session;
#[cfg(test)]
mod tests;
mod turns;

pub(super) use drive::serve;
pub use turns::Arriving;
