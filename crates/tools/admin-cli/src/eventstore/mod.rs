//! `quorate migrate eventstore`: copies events and persistent subscriptions from a running Event Store or
//! KurrentDB.

mod subscriptions;
mod migrate;

pub use migrate::EventStoreMigrateArgs;
