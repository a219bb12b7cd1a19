//! `quorate migrate eventstore`: copies events and persistent subscriptions from a running Event Store or KurrentDB.

mod groups;
mod migrate;

pub use migrate::Migrate;
