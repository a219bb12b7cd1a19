//! The commands of the `quorate` binary that run a server process.
//!
//! Each module reads the settings of one mode, installs the logger, starts the server, and runs it until a
//! signal stops it.

#![forbid(unsafe_code)]

pub mod balsa;
pub mod dev;
pub mod etcd2;
pub mod eventstore;
pub mod gateway;
pub mod init;
pub mod server;
mod snet;
pub mod start;
