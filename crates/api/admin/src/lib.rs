//! Administration that every API offers in the same way: the endpoints for backups and for skipping a log
//! entry, the names of alarms, and the Prometheus metrics for the store, the process and certificate
//! expiry.

#![forbid(unsafe_code)]

pub mod alarms;
pub mod backup;
pub mod certificates;
pub mod metrics;
pub mod overview;
pub mod process_metrics;
pub mod skip_entry;
