//! The `raftyard` program. Everything it does is in [`cli`] and below; this file only starts it.

#![forbid(unsafe_code)]

mod bench;
mod cli;
#[cfg(feature = "serve")]
mod durable;
mod numbers;
#[cfg(feature = "serve")]
mod serve;

use std::process::ExitCode;

/// Commands and replies are freed on a different thread than the thread that allocated them. With the system allocator,
/// that costs a tenth of a core's time.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    cli::run(std::env::args_os())
}
