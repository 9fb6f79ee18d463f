//! The commands with which an operator changes a cluster, and copies it.

/// What an operator asks of a cluster.
#[derive(Debug, clap::Subcommand)]
pub(crate) enum OperatorCommand {}

/// Why that was not done.
#[derive(Debug, thiserror::Error)]
pub(crate) enum OperatorError {}

impl OperatorCommand {
    pub(crate) fn name(&self) -> &'static str {
        match *self {}
    }

    pub(crate) fn run(&self) -> Result<(), OperatorError> {
        match *self {}
    }
}

impl OperatorError {
    pub(crate) fn exit_code(&self) -> u8 {
        match *self {}
    }
}
