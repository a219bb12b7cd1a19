//! A global allocator for the simulator that attributes each allocation to an owner.
//!
//! A thread selects the current owner with [`MemoryOwner::enter`]. Memory allocated in that scope is charged
//! to the owner until it is freed, regardless of who frees it. The owner's id is stored in one extra byte
//! after each allocation.
//!
//! Invariant: if all of an owner's allocations and frees happen on one thread, [`MemoryOwner::live_bytes`] on
//! that thread equals the bytes requested and not yet freed.
//!
//! The counters are thread-local, so worlds on different threads share nothing and do not affect each other.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;

/// The owner that an allocation is charged to. There are 255 owners besides [`MemoryOwner::UNATTRIBUTED`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct MemoryOwner(pub u8);

thread_local! {
    // No variable needs a destructor or an allocation, so the allocator can use them at any point in a
    // thread's life.
    static CURRENT_OWNER: Cell<u8> = const { Cell::new(0) };
    static LIVE_BYTES: [Cell<i64>; 256] = const { [const { Cell::new(0) }; 256] };
    static TOTAL_BYTES: Cell<i64> = const { Cell::new(0) };
    static PEAK_BYTES: Cell<i64> = const { Cell::new(0) };
}

impl MemoryOwner {
    /// The owner of memory that is allocated outside any owner's scope.
    pub const UNATTRIBUTED: Self = Self(0);

    /// Charges this thread's allocations to the owner until the returned guard is dropped.
    #[must_use]
    pub fn enter(self) -> OwnerScope {
        OwnerScope { previous: CURRENT_OWNER.replace(self.0) }
    }

    /// Returns the bytes allocated for the owner on this thread, minus the bytes freed on this thread.
    #[must_use]
    pub fn live_bytes(self) -> i64 {
        LIVE_BYTES.with(|live| live[usize::from(self.0)].get())
    }
}

/// A guard that restores the previous owner when dropped. See [`MemoryOwner::enter`].
#[derive(Debug)]
pub struct OwnerScope {
    previous: u8,
}

impl Drop for OwnerScope {
    fn drop(&mut self) {
        CURRENT_OWNER.set(self.previous);
    }
}

/// Returns whether [`TrackingAllocator`] is the global allocator of this process.
#[must_use]
pub fn is_installed() -> bool {
    let before = MemoryOwner::UNATTRIBUTED.live_bytes();
    let _scope = MemoryOwner::UNATTRIBUTED.enter();
    let probe = std::hint::black_box(Box::new(0u64));
    MemoryOwner::UNATTRIBUTED.live_bytes() == before + size_of_val(&*probe) as i64
}

/// Returns the bytes allocated on this thread for all owners, minus the bytes freed on this thread.
#[must_use]
pub fn live_bytes() -> i64 {
    TOTAL_BYTES.get()
}

/// Returns the greatest value of [`live_bytes`] since the last call on this thread.
pub fn take_peak_bytes() -> i64 {
    PEAK_BYTES.replace(TOTAL_BYTES.get())
}

fn charge(owner: u8, bytes: i64) {
    let total = TOTAL_BYTES.get().wrapping_add(bytes);
    TOTAL_BYTES.set(total);
    PEAK_BYTES.set(PEAK_BYTES.get().max(total));
    LIVE_BYTES.with(|live| {
        let live = &live[usize::from(owner)];
        live.set(live.get().wrapping_add(bytes));
    });
}

/// The allocator. Install it with `#[global_allocator]`.
pub struct TrackingAllocator;

impl TrackingAllocator {
    /// Returns the layout of an allocation extended by one byte for the owner's id.
    fn layout_with_owner(bytes: usize, align: usize) -> Option<Layout> {
        Layout::from_size_align(bytes.checked_add(1)?, align).ok()
    }

    /// Records the owner of a new allocation and charges it.
    ///
    /// # Safety
    ///
    /// `ptr` must be null or valid for writes of `bytes + 1` bytes.
    unsafe fn tag_and_charge(ptr: *mut u8, bytes: usize, owner: u8) -> *mut u8 {
        if !ptr.is_null() {
            // SAFETY: the caller guarantees that the byte after the allocation is writable.
            unsafe { ptr.add(bytes).write(owner) };
            charge(owner, bytes as i64);
        }
        ptr
    }
}

// SAFETY: every allocation comes from `System` with the requested alignment and one byte more than the caller
// requested, and is returned with the same layout. Nothing here allocates or unwinds, because the
// thread-locals are const-initialized and have no destructors.
unsafe impl GlobalAlloc for TrackingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        let Some(padded) = Self::layout_with_owner(layout.size(), layout.align()) else {
            return std::ptr::null_mut();
        };
        // SAFETY: `padded` has a non-zero size, and the resulting allocation is one byte longer than
        // `layout`.
        unsafe { Self::tag_and_charge(System.alloc(padded), layout.size(), CURRENT_OWNER.get()) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        let Some(padded) = Self::layout_with_owner(layout.size(), layout.align()) else {
            return std::ptr::null_mut();
        };
        // SAFETY: as in `alloc`. The owner byte is written after the bytes that must be zero.
        unsafe { Self::tag_and_charge(System.alloc_zeroed(padded), layout.size(), CURRENT_OWNER.get()) }
    }

    unsafe fn realloc(&self, ptr: *mut u8, layout: Layout, bytes: usize) -> *mut u8 {
        let padded = Self::layout_with_owner(layout.size(), layout.align());
        let (Some(padded), Some(new_padded)) = (padded, Self::layout_with_owner(bytes, layout.align()))
        else {
            return std::ptr::null_mut();
        };
        // SAFETY: `ptr` was allocated here with `layout`, so it came from `System` with `padded` and is
        // followed by its owner's id. If the reallocation fails, the allocation, its owner and the charged
        // bytes are unchanged.
        unsafe {
            let owner = ptr.add(layout.size()).read();
            let moved = System.realloc(ptr, padded, new_padded.size());
            if !moved.is_null() {
                charge(owner, -(layout.size() as i64));
            }
            Self::tag_and_charge(moved, bytes, owner)
        }
    }

    unsafe fn dealloc(&self, ptr: *mut u8, layout: Layout) {
        // SAFETY: `ptr` was allocated here with `layout`, so it came from `System` with one extra byte that
        // holds its owner's id. That layout was valid at the time of the allocation.
        unsafe {
            charge(ptr.add(layout.size()).read(), -(layout.size() as i64));
            System.dealloc(ptr, Layout::from_size_align_unchecked(layout.size() + 1, layout.align()));
        }
    }
}
