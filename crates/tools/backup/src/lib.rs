//! The `quorate backup` and `quorate restore` commands.
//!
//! [`backup`] downloads the full state of a running cluster into a file. [`restore`] creates a data directory
//! from such a file, from an etcd snapshot, or from the data directory of a stopped etcd 3 member.

#![forbid(unsafe_code)]

pub mod backup;
pub mod restore;
