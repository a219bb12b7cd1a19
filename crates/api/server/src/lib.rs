//! The protocol-independent part of a server, on which the API crates build.
//!
//! An API crate translates its settings into a [`config::ServerConfig`], validates that into a
//! [`validation::ValidatedConfig`], describes its ports in a [`server::ServerParts`], and starts a
//! [`server::Server`]. This crate also inspects data directories, exports traces, and has the helpers for
//! reading flags and environment variables ([`settings`]).

#![forbid(unsafe_code)]

pub mod advertised;
pub mod authentication;
pub mod background;
pub mod config;
pub mod console;
pub mod data_dir;
pub mod initial_cluster;
pub mod marker;
pub mod ports;
pub mod server;
pub mod settings;
mod supervisor;
pub mod tls;
pub mod traces;
pub mod url;
pub mod validation;
