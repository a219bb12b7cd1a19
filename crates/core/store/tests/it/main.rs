//! Tests of the store's public interface: durability, corruption detection and space reclamation.

mod corruption;
mod crash;
mod durability;
mod erasing;
mod fault_disk;
mod full_disk;
mod locking;
mod many_bodies;
mod paged;
mod paged_corruption;
mod paged_support;
mod random_histories;
mod rewriting;
mod rollback;
mod support;
mod transfer;
