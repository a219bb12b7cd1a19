//! The protocols that clients speak: each turns its wire format into commands and queries of a model, and nothing
//! else.
//!
//! Invariants: only [`listener`] binds client ports; a face never blocks a net thread on a disk or a lock that is held
//! for long; no bytes from a client make it panic.

#![forbid(unsafe_code)]

pub mod backup;
pub mod balsa;
pub mod certificates;
pub mod colonies;
pub mod console;
pub mod etcd2;
pub mod etcd3;
pub mod eventstore;
mod forms;
pub mod grpc;
mod http_status;
mod json;
pub mod listener;
mod overview;
mod passwords;
pub mod traces;

use quorate_member::process;

pub use http_status::HttpStatus;
