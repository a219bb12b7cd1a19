//! The `quorate backup`, `quorate restore` and `quorate dump-log` commands.
//!
//! [`backup`] saves the full state of a running cluster or of a stopped member to a file. [`restore`] creates
//! a data directory from such a file, from an etcd snapshot, or from the data directory of a stopped etcd 3
//! member. [`dump_log`] prints the log of a stopped member.

#![forbid(unsafe_code)]

pub mod backup;
mod download;
pub mod dump_log;
mod file;
mod offline;
pub mod restore;
mod start_command;
mod summary;
mod verify;
