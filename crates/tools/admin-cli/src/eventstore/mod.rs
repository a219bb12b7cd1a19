//! `quorate migrate eventstore`: copies events and persistent subscriptions from a running Event Store or
//! KurrentDB.

mod migrate;
mod subscriptions;
mod system_projections;
mod virtual_streams;

pub use migrate::EventStoreMigrateArgs;
