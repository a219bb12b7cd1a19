//! A thread that locks the tables twice is detected, in all builds.

use std::sync::Arc;

use quorate_disk::MemoryDisk;
use quorate_store::Store;

use crate::support::{identity, small_config};

fn new_store() -> Store {
    Store::create(Arc::new(MemoryDisk::new()), small_config(), identity(1), 0)
        .expect("a store can be created")
}

#[test]
#[should_panic(expected = "already holds the lock on the tables")]
fn a_nested_read_lock_panics_even_if_no_writer_waits() {
    let store = new_store();
    let _outer = store.read();
    let _inner = store.read();
}

#[test]
fn a_thread_may_lock_two_stores_and_release_them_in_any_order() {
    let (first, second) = (new_store(), new_store());
    let (first_guard, _second_guard) = (first.read(), second.read());
    drop(first_guard);
    drop(first.write());
    let nested = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| drop(second.read())));
    assert!(nested.is_err(), "the second store is still known to be locked");
}
