//! Tests of the public consensus interface. They run in-memory clusters and encode and decode every message.

mod elections;
mod hostile;
mod leadership;
mod network;
mod observing;
mod scenarios;
mod snapshots;
mod wire;
