//! Administration that every mode offers in the same way: the admin API under `/quorate/v1/` (see
//! `docs/admin-api.md`), health checks, the audit log, the names of alarms, and the Prometheus metrics for the
//! store, the process and certificate expiry.

#![forbid(unsafe_code)]

mod access;
mod accounts;
pub mod alarms;
mod api;
pub mod audit;
pub mod backup;
pub mod certificates;
mod config;
mod erasure;
mod error;
pub mod health;
mod members;
pub mod metrics;
pub mod overview;
mod peer_reports;
mod ports;
pub mod process_metrics;
mod roles;
pub mod start_command;
mod status;

pub use config::{AdminConfig, ColoniesPorts};
pub use ports::{AdminPortMarker, AdminPorts};
pub use quorate_admin_wire::Mode;
