//! The Colonies client that the `colonies` commands and the PostgreSQL import use.
//!
//! [`client`] sends signed calls and fails over between servers. [`session`] configures a client from flags
//! and environment variables, and prints responses as tables or JSON.

#![forbid(unsafe_code)]

pub mod client;
pub mod session;
