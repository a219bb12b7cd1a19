//! The `quorate stream`, `quorate subscription` and `quorate projection` commands, which are clients of the
//! Event Store API.

#![forbid(unsafe_code)]

mod append;
mod event;
mod metadata;
pub mod projection;
mod reading;
mod session;
pub mod stream;
pub mod subscription;
