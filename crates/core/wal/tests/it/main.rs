//! Tests of the WAL's public interface, on healthy and faulty disks.

#![allow(clippy::disallowed_methods, reason = "tests do not run in the simulator")]

mod basics;
mod crashes;
mod corruption;
mod tail_copies;
mod fault_disk;
mod full_disk;
mod misdirected_io;
mod model;
