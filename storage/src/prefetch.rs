//! Loads memory into the CPU cache before it is needed. This affects only performance.

/// Bytes of a line of the caches.
#[cfg(target_arch = "x86_64")]
const LINE_BYTES: usize = 64;
/// Of a larger value only the beginning is fetched: the rest would push out what others need.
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
            #[expect(unsafe_code, reason = "nothing else tells the processor what is needed next")]
            // SAFETY: a prefetch reads nothing as far as the program is concerned, and can't fail, whatever the address.
            unsafe {
                _mm_prefetch::<_MM_HINT_T0>(first.wrapping_add(at));
            }
        }
    }
    #[cfg(not(target_arch = "x86_64"))]
    let _ = value;
}
