//! What people write down for a member: command lines, environment variables and files, read and checked.
//!
//! One module for each mode of the `quorate` binary: [`server`] with etcd's flags, [`etcd2`] with those of etcd 0.4,
//! [`balsa`] with its variables, [`eventstore`] with the options of all generations of that system. Each ends in the settings that the crate `quorate` starts from. Nothing is opened,
//! logged or printed here, and of files only those are read that hold settings.
//!
//! Invariant: whatever is written down gets an answer in words: a setting takes effect, is refused by its name, or a
//! [`Notice`] says that it has no meaning here.

#![forbid(unsafe_code)]

pub mod balsa;
pub mod colonies;
pub mod etcd2;
pub mod eventstore;
mod go_flags;
mod go_values;
mod help;
mod notice;
pub mod server;
pub mod traces;

pub use go_flags::ReadError;
pub use go_values::length_of_time as duration;
pub use notice::{Notice, Severity};

/// What `--console` does, in every mode.
pub const CONSOLE_HELP: &str = "Serves the console for browsers, with the TLS and the users of the client ports: at 127.0.0.1:2384, or at \
                                the PORT or HOST:PORT that is given.";
