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

/// Commands and answers are freed on other threads than made them, which costs the system's allocator a tenth of a core's time.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    cli::run(std::env::args_os())
}
