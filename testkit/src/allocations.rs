//! A counting allocator. It counts only on the calling thread and only on request, so that it barely affects timings.
#![allow(unsafe_code, reason = "`GlobalAlloc` is an unsafe trait")]

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::thread::LocalKey;

/// The allocator. A binary must install it with `#[global_allocator]`, or all counts are zero.
pub struct CountingAllocator;

type Counter = LocalKey<Cell<usize>>;

// These thread-locals neither allocate nor have destructors, so an allocator can use them.
thread_local! {
    static ON: Cell<bool> = const { Cell::new(false) };
    static ALLOCATIONS: Cell<usize> = const { Cell::new(0) };
    static FREED: Cell<usize> = const { Cell::new(0) };
}

// SAFETY: every call is forwarded unchanged to the system allocator, and counting does not touch the allocated memory.
unsafe impl GlobalAlloc for CountingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        add(&ALLOCATIONS, 1);
        // SAFETY: the caller keeps the contract of `GlobalAlloc::alloc`, which is the same.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        add(&FREED, layout.size());
        // SAFETY: the caller keeps the contract of `GlobalAlloc::dealloc`, which is the same.
        unsafe { System.dealloc(pointer, layout) }
    }

    unsafe fn realloc(&self, pointer: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        add(&ALLOCATIONS, 1);
        // SAFETY: the caller keeps the contract of `GlobalAlloc::realloc`, which is the same.
        unsafe { System.realloc(pointer, layout, size) }
    }
}

fn add(counter: &'static Counter, by: usize) {
    if ON.get() {
        counter.set(counter.get() + by);
    }
}

/// Returns the number of allocations and reallocations that `run` makes.
pub fn count(run: impl FnOnce()) -> usize {
    during(&ALLOCATIONS, run)
}

/// Returns the number of bytes that `run` frees.
pub fn freed_bytes(run: impl FnOnce()) -> usize {
    during(&FREED, run)
}

fn during(counter: &'static Counter, run: impl FnOnce()) -> usize {
    counter.set(0);
    ON.set(true);
    run();
    ON.set(false);
    counter.get()
}
