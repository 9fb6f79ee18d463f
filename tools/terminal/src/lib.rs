//! Helpers that the commands of the `raftyard` program share: output, signals, exit codes and settings files.
//!
//! The Rust API of this crate may change in any release.

#![forbid(unsafe_code)]

#[cfg(feature = "beacon")]
pub mod beacon_file;
pub mod exit;
pub mod flags;
pub mod html;
pub mod interrupt;
pub mod log_writer;
pub mod memory;
pub mod password;
pub mod path;
pub mod progress;
pub mod stdout;
pub mod table;
pub mod text_file;
#[cfg(feature = "tls")]
pub mod tls;
#[cfg(feature = "beacon")]
pub mod toml_file;
pub mod value;

use std::io::Write;
use std::sync::LazyLock;
use tracing::level_filters::LevelFilter;

/// Prints one line to standard error. If that fails, the exit code still reports the error.
pub fn print_error(line: &str) {
    let _ = writeln!(std::io::stderr(), "{line}");
}

/// Prints a warning about a setting. It does not depend on the log, which starts after the flags have been read.
pub fn print_warning(setting: &str, warning: &str) {
    print_error(&format!("raftyard: warning: {setting}: {warning}"));
}

/// The level that `RAFTYARD_LOG` asks for: error, warn, info, debug, trace or off.
pub fn log_level() -> Option<LevelFilter> {
    static LEVEL: LazyLock<Option<LevelFilter>> = LazyLock::new(|| {
        let text = std::env::var("RAFTYARD_LOG").ok().filter(|text| !value::bare(text).is_empty())?;
        let warning = "the value is ignored; expected error, warn, info, debug, trace or off";
        value::bare(&text).parse().inspect_err(|_| print_warning("RAFTYARD_LOG", warning)).ok()
    });
    *LEVEL
}
