//! Helpers that the commands of the `raftyard` program share: output, signals, exit codes and settings files.
//!
//! The Rust API of this crate may change in any release.

#![forbid(unsafe_code)]

#[cfg(feature = "beacon")]
pub mod beacon_file;
pub mod exit;
pub mod html;
pub mod interrupt;
pub mod log_writer;
pub mod memory;
pub mod numbers;
pub mod password;
pub mod progress;
pub mod stdout;
pub mod table;
#[cfg(feature = "beacon")]
pub mod toml_file;

use std::io::Write;
use tracing::level_filters::LevelFilter;

/// Prints one line to standard error. If that fails, the exit code still reports the error.
pub fn print_error(line: &str) {
    let _ = writeln!(std::io::stderr(), "{line}");
}

/// The level that `RAFTYARD_LOG` asks for: error, warn, info, debug, trace or off.
pub fn log_level() -> Option<LevelFilter> {
    std::env::var("RAFTYARD_LOG").ok()?.parse().ok()
}
