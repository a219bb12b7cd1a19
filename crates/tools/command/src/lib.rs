//! The support code that the commands of the `quorate` binary share: argument parsing, output, logger
//! installation, signal handling and process limits.
//!
//! Much of it changes the whole process, so libraries that applications embed must not depend on this crate.

#![deny(unsafe_code)]

pub mod admin_client;
pub mod command_line;
pub mod connection;
#[allow(unsafe_code, reason = "exits the process without running exit handlers")]
mod exit_deadline;
pub mod logging;
#[allow(unsafe_code, reason = "calls the C allocator to release free memory")]
pub mod memory;
pub mod output;
pub mod print;
pub mod process;
pub mod progress;
pub mod prompt;
pub mod remote;
pub mod table;
pub mod version;

pub use quorate_admin_wire::{AdminError, ErrorCode};
