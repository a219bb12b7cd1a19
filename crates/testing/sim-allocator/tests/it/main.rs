//! Tests that an allocation is charged to the thread's current owner until it is freed.

use quorate_sim_allocator::{MemoryOwner, TrackingAllocator, is_installed, live_bytes, take_peak_bytes};

#[global_allocator]
static ALLOCATOR: TrackingAllocator = TrackingAllocator;

const FIRST: MemoryOwner = MemoryOwner(1);
const SECOND: MemoryOwner = MemoryOwner(255);

#[test]
fn allocation_is_charged_to_its_first_owner_until_freed() {
    assert!(is_installed());
    let buffer = {
        let _scope = FIRST.enter();
        vec![7u8; 1000]
    };
    assert_eq!((FIRST.live_bytes(), SECOND.live_bytes()), (1000, 0));
    let buffer = {
        let _scope = SECOND.enter();
        let mut buffer = buffer;
        buffer.reserve_exact(4000);
        assert!(buffer.iter().all(|byte| *byte == 7));
        buffer
    };
    assert_eq!(
        (FIRST.live_bytes(), SECOND.live_bytes()),
        (5000, 0),
        "a reallocation keeps its original owner"
    );
    let _scope = SECOND.enter();
    drop(buffer);
    assert_eq!((FIRST.live_bytes(), SECOND.live_bytes()), (0, 0));
}

#[test]
fn nested_scope_restores_the_outer_owner() {
    let _outer = FIRST.enter();
    let inner = SECOND.enter();
    let inner_box = Box::new([0u8; 64]);
    drop(inner);
    let outer_box = Box::new([0u8; 32]);
    assert_eq!((FIRST.live_bytes(), SECOND.live_bytes()), (32, 64));
    drop((inner_box, outer_box));
    assert_eq!((FIRST.live_bytes(), SECOND.live_bytes()), (0, 0));
}

#[test]
fn allocations_are_zeroed_and_aligned_as_requested() {
    #[repr(align(4096))]
    struct Page([u8; 4096]);
    let _scope = FIRST.enter();
    for _ in 0..100 {
        let page = Box::new(Page([1; 4096]));
        let zeroed = vec![0u8; 300_000];
        assert!(std::ptr::from_ref(&*page).addr().is_multiple_of(4096) && page.0[4095] == 1);
        assert!(zeroed.iter().all(|byte| *byte == 0));
        assert_eq!(FIRST.live_bytes(), 304_096);
    }
    assert_eq!(FIRST.live_bytes(), 0);
}

#[test]
fn peak_includes_memory_that_was_freed_again() {
    let before = live_bytes();
    take_peak_bytes();
    drop(std::hint::black_box(vec![7u8; 1000]));
    assert_eq!((take_peak_bytes(), take_peak_bytes()), (before + 1000, before));
}
