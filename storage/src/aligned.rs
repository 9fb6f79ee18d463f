//! A growable byte buffer whose address and capacity are multiples of the block size, as `O_DIRECT` requires.

use crate::io::BLOCK_BYTES;
use std::alloc::{Layout, alloc_zeroed, dealloc, handle_alloc_error};
use std::fmt;
use std::ops::{Deref, DerefMut};
use std::ptr::NonNull;

/// A byte buffer at a block-aligned address, for direct I/O. Growing the buffer copies its contents. Clearing it keeps
/// the capacity, so a reused buffer does not allocate.
pub struct AlignedBuf {
    /// Invariant: points to `capacity` initialised bytes, aligned to a block; dangling while `capacity` is 0.
    pointer: NonNull<u8>,
    /// Invariant: `len <= capacity`.
    len: usize,
    /// Invariant: a multiple of the block.
    capacity: usize,
    /// The device's registration state for this memory. Invariant: it is reset whenever the buffer is reallocated.
    mark: Option<Mark>,
}

/// Where a device's ring has registered a buffer's memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Mark {
    pub(crate) ring: u32,
    /// The row in the ring's buffer table and that row's generation. `None` if the ring has seen the buffer but not
    /// registered it.
    pub(crate) row: Option<(u16, u32)>,
}

// SAFETY: the buffer owns its memory exclusively, and nothing in it is tied to a thread.
unsafe impl Send for AlignedBuf {}
// SAFETY: a shared reference only allows reading.
unsafe impl Sync for AlignedBuf {}

impl AlignedBuf {
    /// Creates an empty buffer without allocating.
    #[must_use]
    pub const fn new() -> AlignedBuf {
        AlignedBuf { pointer: NonNull::dangling(), len: 0, capacity: 0, mark: None }
    }

    /// Creates a buffer of `len` zero bytes.
    #[must_use]
    pub fn zeroed(len: usize) -> AlignedBuf {
        let mut buffer = AlignedBuf::new();
        buffer.resize(len);
        buffer
    }

    /// Appends bytes.
    #[inline]
    pub fn extend_from_slice(&mut self, bytes: &[u8]) {
        let start = self.len;
        let end = start.checked_add(bytes.len()).expect("a buffer is smaller than the address space");
        self.reserve_total(end);
        self.len = end;
        self[start..].copy_from_slice(bytes);
    }

    /// Extends the buffer by `len` bytes and returns them for the caller to fill. Their initial contents are
    /// unspecified.
    #[inline]
    pub(crate) fn append(&mut self, len: usize) -> &mut [u8] {
        let start = self.len;
        let end = start.checked_add(len).expect("a buffer is smaller than the address space");
        self.reserve_total(end);
        self.len = end;
        &mut self[start..]
    }

    /// Sets the length. Any new bytes are zero.
    pub fn resize(&mut self, len: usize) {
        let (old, before) = (self.len, self.capacity);
        self.reserve_total(len);
        self.len = len;
        // A new allocation is already zeroed after the copied bytes.
        if len > old && self.capacity == before {
            self[old..].fill(0);
        }
    }

    /// Shortens the buffer to `len` bytes. Does nothing if the buffer is not longer than that.
    pub fn truncate(&mut self, len: usize) {
        self.len = self.len.min(len);
    }

    /// Empties the buffer and keeps its memory.
    pub fn clear(&mut self) {
        self.len = 0;
    }

    /// Pads the buffer with zeroes to the next multiple of the block size.
    pub fn pad_to_block(&mut self) {
        let padded = self.len.checked_next_multiple_of(BLOCK_BYTES);
        self.resize(padded.expect("a buffer is smaller than the address space"));
    }

    /// Returns how many bytes the buffer can hold without growing.
    #[must_use]
    pub const fn capacity(&self) -> usize {
        self.capacity
    }

    pub(crate) fn mark(&self) -> Option<Mark> {
        self.mark
    }

    pub(crate) fn set_mark(&mut self, mark: Mark) {
        self.mark = Some(mark);
    }

    // Inlined because records consist of many small fields, and a reused buffer rarely grows.
    #[inline]
    fn reserve_total(&mut self, needed: usize) {
        if needed > self.capacity {
            self.grow(needed);
        }
    }

    #[cold]
    fn grow(&mut self, needed: usize) {
        let wanted = needed.max(self.capacity.saturating_mul(2));
        // Overflow wraps in release builds, so check it. A capacity below the length would make every slice unsound.
        let capacity =
            wanted.checked_next_multiple_of(BLOCK_BYTES).expect("a buffer is smaller than the address space");
        let layout = Self::layout(capacity);
        // SAFETY: the layout's size is not zero, because the caller saw `needed > self.capacity >= 0`.
        let raw = unsafe { alloc_zeroed(layout) };
        let Some(pointer) = NonNull::new(raw) else { handle_alloc_error(layout) };
        // SAFETY: both ranges are valid for `len` bytes, because the new allocation is larger than the old allocation.
        // They do not overlap, because the destination was just allocated.
        unsafe { std::ptr::copy_nonoverlapping(self.pointer.as_ptr(), pointer.as_ptr(), self.len) };
        self.free();
        self.pointer = pointer;
        self.capacity = capacity;
        self.mark = None;
    }

    fn free(&mut self) {
        if self.capacity > 0 {
            // SAFETY: `grow` allocated the memory with the same layout.
            unsafe { dealloc(self.pointer.as_ptr(), Self::layout(self.capacity)) };
        }
    }

    fn layout(capacity: usize) -> Layout {
        Layout::from_size_align(capacity, BLOCK_BYTES).expect("a capacity below isize::MAX, aligned to a power of two")
    }
}

impl Drop for AlignedBuf {
    fn drop(&mut self) {
        self.free();
    }
}

impl Default for AlignedBuf {
    fn default() -> Self {
        AlignedBuf::new()
    }
}

impl Deref for AlignedBuf {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        // SAFETY: the buffer owns `len` bytes at the pointer, and they are initialised because they were allocated
        // zeroed. For an empty buffer, a dangling non-null pointer is allowed.
        unsafe { std::slice::from_raw_parts(self.pointer.as_ptr(), self.len) }
    }
}

impl DerefMut for AlignedBuf {
    #[inline]
    fn deref_mut(&mut self) -> &mut [u8] {
        // SAFETY: as in `deref`, and `&mut self` is the only reference.
        unsafe { std::slice::from_raw_parts_mut(self.pointer.as_ptr(), self.len) }
    }
}

impl fmt::Debug for AlignedBuf {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "AlignedBuf({} bytes)", self.len)
    }
}

#[cfg(test)]
mod tests {
    use super::AlignedBuf;

    /// Without an overflow check, release builds would round this length up to a capacity of 0.
    #[test]
    #[should_panic(expected = "smaller than the address space")]
    fn length_that_overflows_when_rounded_up_panics() {
        drop(AlignedBuf::zeroed(usize::MAX));
    }
}
