//! A global allocator that books each piece of memory to an owner, for the simulator.
//!
//! A thread says for whom it works ([`Owner::works`]); what it allocates meanwhile is that owner's until it is freed, by whomever.
//! The owner's number stands in one byte behind each piece. Invariant: as long as all of an owner's work and all frees happen on one
//! thread, [`Owner::held_bytes`] there is exactly what was asked for and not given back.
//!
//! The sums are those of a thread, so that worlds on several threads do not disturb each other, and nothing is shared.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;

/// Whose memory it is. There are 255 of them besides [`Owner::NOBODY`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Owner(pub u8);

thread_local! {
    // Neither needs a destructor or an allocation, so an allocator may use them at any time of a thread's life.
    static WORKS_FOR: Cell<u8> = const { Cell::new(0) };
    static HELD_BYTES: [Cell<i64>; 256] = const { [const { Cell::new(0) }; 256] };
}

impl Owner {
    /// Who owns what is allocated while a thread works for no one.
    pub const NOBODY: Self = Self(0);

    /// This thread works for the owner until the answer is dropped.
    #[must_use]
    pub fn works(self) -> Work {
        Work { before: WORKS_FOR.replace(self.0) }
    }

    /// What was allocated for it on this thread, less what was freed on it.
    #[must_use]
    pub fn held_bytes(self) -> i64 {
        HELD_BYTES.with(|held| held[usize::from(self.0)].get())
    }
}

/// See [`Owner::works`].
#[derive(Debug)]
pub struct Work {
    before: u8,
}

impl Drop for Work {
    fn drop(&mut self) {
        WORKS_FOR.set(self.before);
    }
}

/// Whether [`Books`] is the allocator of this process.
#[must_use]
pub fn is_booked() -> bool {
    let before = Owner::NOBODY.held_bytes();
    let _work = Owner::NOBODY.works();
    let piece = std::hint::black_box(Box::new(0u64));
    Owner::NOBODY.held_bytes() == before + size_of_val(&*piece) as i64
}

fn book(owner: u8, bytes: i64) {
    HELD_BYTES.with(|held| {
        let held = &held[usize::from(owner)];
        held.set(held.get().wrapping_add(bytes));
    });
}

/// The allocator: `#[global_allocator] static BOOKS: Books = Books;`
pub struct Books;

impl Books {
    /// The piece with room for its owner's number behind it.
    fn with_owner(bytes: usize, align: usize) -> Option<Layout> {
        Layout::from_size_align(bytes.checked_add(1)?, align).ok()
    }

    /// Notes whose the new piece is.
    ///
    /// # Safety
    ///
    /// `at` is null, or `bytes + 1` bytes there may be written.
    unsafe fn begin(at: *mut u8, bytes: usize, owner: u8) -> *mut u8 {
        if !at.is_null() {
            // SAFETY: the caller promises that the byte behind the piece may be written.
            unsafe { at.add(bytes).write(owner) };
            book(owner, bytes as i64);
        }
        at
    }
}

// SAFETY: each piece comes from `System` with the alignment that was asked for and one byte more than its caller knows of; it goes
// back with the same layout. Nothing here allocates or unwinds: the thread's cells are constants at first and have no destructors.
unsafe impl GlobalAlloc for Books {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        let Some(wide) = Self::with_owner(layout.size(), layout.align()) else { return std::ptr::null_mut() };
        // SAFETY: `wide` is not empty, and what it gives is one byte longer than `layout`.
        unsafe { Self::begin(System.alloc(wide), layout.size(), WORKS_FOR.get()) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        let Some(wide) = Self::with_owner(layout.size(), layout.align()) else { return std::ptr::null_mut() };
        // SAFETY: as in `alloc`; the byte that is written lies behind those that must be zero.
        unsafe { Self::begin(System.alloc_zeroed(wide), layout.size(), WORKS_FOR.get()) }
    }

    unsafe fn realloc(&self, at: *mut u8, layout: Layout, bytes: usize) -> *mut u8 {
        let wide = Self::with_owner(layout.size(), layout.align());
        let (Some(wide), Some(wider)) = (wide, Self::with_owner(bytes, layout.align())) else {
            return std::ptr::null_mut();
        };
        // SAFETY: `at` came from here with `layout`, so from `System` with `wide`, and its owner stands behind it. A piece that
        // can't be moved stays as it is, with its owner and what was booked for it.
        unsafe {
            let owner = at.add(layout.size()).read();
            let moved = System.realloc(at, wide, wider.size());
            if !moved.is_null() {
                book(owner, -(layout.size() as i64));
            }
            Self::begin(moved, bytes, owner)
        }
    }

    unsafe fn dealloc(&self, at: *mut u8, layout: Layout) {
        // SAFETY: `at` came from here with `layout`, so from `System` with one byte more, in which its owner stands; that layout was
        // valid then.
        unsafe {
            book(at.add(layout.size()).read(), -(layout.size() as i64));
            System.dealloc(at, Layout::from_size_align_unchecked(layout.size() + 1, layout.align()));
        }
    }
}
