//! Tests of the WAL's public interface, on healthy and faulty disks.

#![allow(clippy::disallowed_methods, reason = "tests do not run in the simulator")]

mod basics;
mod corruption;
mod crashes;
mod fault_disk;
mod full_disk;
mod misdirected_io;
mod model;
mod tail_copies;
