//! The `raftyard` program. [`cli`] dispatches each command to the crate that implements it.

#![deny(unsafe_code)]

mod cli;

use std::process::ExitCode;

/// Commands and replies are freed on a different thread than the thread that allocated them. With the system allocator,
/// that costs a tenth of a core's time.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    #[cfg(target_env = "gnu")]
    share_one_malloc_arena();

    cli::run(std::env::args_os())
}

/// glibc would reserve 64 MiB of address space for each thread, although only glibc itself uses that allocator. Under
/// `ulimit -v`, threads that start on demand would take the memory that the server has already promised to its keys.
#[cfg(target_env = "gnu")]
#[expect(unsafe_code)]
fn share_one_malloc_arena() {
    // SAFETY: the call takes no pointer, and no other thread is running yet.
    unsafe { libc::mallopt(libc::M_ARENA_MAX, 1) };
}
