//! Loads memory into the CPU cache before it is needed. This affects only performance.

/// The size of a cache line.
const LINE_BYTES: usize = 64;
/// Only the start of a larger value is prefetched, because the rest would evict other useful data.
const BYTES_MAX: usize = 1024;

/// The state of this many groups probably stays in the CPU's cache, so prefetching it would only add instructions.
pub const CACHED_GROUPS: usize = 128;

/// Asks the CPU to load `value` into its cache, without waiting. Prefetching many scattered values before using them
/// lets their cache misses overlap.
#[inline]
pub fn prefetch<T: ?Sized>(value: &T) {
    let first = std::ptr::from_ref(value).cast::<i8>();
    let bytes = size_of_val(value).min(BYTES_MAX);
    // The offsets do not depend on the address, so the loop is unrolled for a type of known size.
    for line in 0..bytes.div_ceil(LINE_BYTES) {
        prefetch_line(first.wrapping_add(line * LINE_BYTES));
    }
    if bytes > align_of_val(value) {
        prefetch_line(first.wrapping_add(bytes - 1));
    }
}

/// Like [`prefetch`], but only for the cache line in which `value` starts.
#[inline]
pub fn prefetch_start<T: ?Sized>(value: &T) {
    prefetch_line(std::ptr::from_ref(value).cast());
}

#[inline]
fn prefetch_line(address: *const i8) {
    #[cfg(target_arch = "x86_64")]
    #[expect(unsafe_code, reason = "there is no safe way to prefetch")]
    // SAFETY: a prefetch has no effect that the program can observe, and never faults, regardless of the address.
    unsafe {
        std::arch::x86_64::_mm_prefetch::<{ std::arch::x86_64::_MM_HINT_T0 }>(address);
    }
    #[cfg(not(target_arch = "x86_64"))]
    let _ = address;
}
