//! Administrative commands of the `quorate` binary.
//!
//! [`doctor`] diagnoses a machine or a running cluster, [`cluster`] reports the status of all members, and
//! [`migrate`] imports the data of etcd, Colonies or Event Store.

#![forbid(unsafe_code)]

pub mod cluster;
pub mod doctor;
mod eventstore;
pub mod migrate;
