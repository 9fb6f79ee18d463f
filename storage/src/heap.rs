//! Returns the free memory of the system's allocator to the kernel. This affects only the resident size.

/// glibc gives each thread an arena, and keeps what is freed there for that arena. If several threads take turns in
/// filling a large structure, each of their arenas grows to the size of that structure.
pub fn release_free_memory() {
    #[cfg(target_env = "gnu")]
    // SAFETY: the call takes no pointer, and glibc locks each arena while it trims that arena.
    unsafe {
        libc::malloc_trim(0);
    }
}
