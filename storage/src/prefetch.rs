//! Loads memory into the CPU cache before it is needed. This affects only performance.

/// The size of a cache line.
#[cfg(target_arch = "x86_64")]
const LINE_BYTES: usize = 64;
/// Only the start of a larger value is prefetched, because the rest would evict other useful data.
#[cfg(target_arch = "x86_64")]
const BYTES_MAX: usize = 1024;

/// Asks the CPU to load `value` into its cache, without waiting. Prefetching many scattered values before using them
/// lets their cache misses overlap.
#[inline]
pub fn prefetch<T: ?Sized>(value: &T) {
    #[cfg(target_arch = "x86_64")]
    {
        use std::arch::x86_64::{_MM_HINT_T0, _mm_prefetch};
        let first = std::ptr::from_ref(value).cast::<i8>();
        let end = first.addr() % LINE_BYTES + size_of_val(value).min(BYTES_MAX);
        for at in (0..end).step_by(LINE_BYTES) {
            #[expect(unsafe_code, reason = "there is no safe way to prefetch")]
            // SAFETY: a prefetch has no effect that the program can observe, and never faults, regardless of the
            // address.
            unsafe {
                _mm_prefetch::<_MM_HINT_T0>(first.wrapping_add(at));
            }
        }
    }
    #[cfg(not(target_arch = "x86_64"))]
    let _ = value;
}
