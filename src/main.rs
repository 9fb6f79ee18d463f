//! The `raftyard` program. [`cli`] dispatches each command to the crate that implements it.

#![forbid(unsafe_code)]

mod cli;

use std::process::ExitCode;

/// Commands and replies are freed on a different thread than the thread that allocated them. With the system allocator,
/// that costs a tenth of a core's time.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    cli::run(std::env::args_os())
}
