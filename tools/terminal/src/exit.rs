//! The exit codes of the `raftyard` program, and the error that a failed command returns.

use std::fmt::Display;

/// A failure while running.
pub const FAILED: u8 = 1;
/// The command line was not understood.
pub const USAGE: u8 = 2;
/// The benchmark ran, but its verification failed.
pub const UNVERIFIED: u8 = 3;
/// A log was read completely and contains corruption.
pub const CORRUPT: u8 = 4;
/// Interrupted by a signal, as shells count it (128 + SIGINT).
pub const INTERRUPTED: u8 = 130;

/// A command's error message, and the code with which the program exits.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub struct CommandError {
    message: String,
    exit_code: u8,
}

impl CommandError {
    /// An error with a specific exit code.
    pub fn new(error: impl Display, exit_code: u8) -> CommandError {
        CommandError { message: error.to_string(), exit_code }
    }

    /// An error with the exit code [`FAILED`].
    pub fn failed(error: impl Display) -> CommandError {
        CommandError::new(error, FAILED)
    }

    /// The code with which the program exits.
    pub fn exit_code(&self) -> u8 {
        self.exit_code
    }
}
