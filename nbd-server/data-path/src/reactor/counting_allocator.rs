//! An allocator with which tests show that the data thread allocates nothing (P8). No program
//! installs it. It is here because the crate of those tests forbids unsafe code.

#![allow(unsafe_code)]

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::sync::atomic::{AtomicU64, Ordering};

thread_local! {
    static COUNTED: Cell<bool> = const { Cell::new(false) };
}

static ALLOCATIONS: AtomicU64 = AtomicU64::new(0);

/// Counts the calling thread's allocations from now on.
pub fn count_this_thread() {
    COUNTED.set(true);
}

/// Returns the number of allocations of all counted threads.
pub fn allocations() -> u64 {
    ALLOCATIONS.load(Ordering::Relaxed)
}

/// Returns the number of allocations that the calling thread makes in `work`.
#[cfg(test)]
pub(crate) fn allocations_of(work: impl FnOnce()) -> u64 {
    #[global_allocator]
    static ALLOCATOR: Counting = Counting;
    // The tests share the counter.
    static TURN: std::sync::Mutex<()> = std::sync::Mutex::new(());
    let _turn = TURN.lock();
    let before = allocations();
    COUNTED.set(true);
    work();
    COUNTED.set(false);
    allocations() - before
}

/// The system's allocator, with a counter.
#[derive(Debug)]
pub struct Counting;

fn count() {
    if COUNTED.try_with(Cell::get).unwrap_or(false) {
        ALLOCATIONS.fetch_add(1, Ordering::Relaxed);
    }
}

// SAFETY: everything is passed on to the system's allocator as it came.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        count();
        // SAFETY: the caller keeps the contract of this very function.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        // SAFETY: the caller keeps the contract of this very function.
        unsafe { System.dealloc(pointer, layout) }
    }

    unsafe fn realloc(&self, pointer: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        count();
        // SAFETY: the caller keeps the contract of this very function.
        unsafe { System.realloc(pointer, layout, size) }
    }
}
