//! Administrative commands of the `quorate` binary.
//!
//! [`status`], [`member`], [`users`], [`audit`], [`erase`] and [`cluster`] are clients of the admin API. [`doctor`] diagnoses
//! a machine or a running cluster, and [`migrate`] imports the data of etcd, Colonies or Event Store.

#![forbid(unsafe_code)]

pub mod audit;
pub mod cluster;
pub mod doctor;
pub mod erase;
mod eventstore;
pub mod member;
pub mod migrate;
mod session;
pub mod status;
pub mod users;
