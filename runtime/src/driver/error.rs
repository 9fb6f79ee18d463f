//! The reasons why a core cannot start, or has stopped.

use crate::cause::{Cause, io_cause};
use crate::core::port::CoreId;
use crate::core::{MachineError, OpenError};
use raftyard_raft::GroupId;
use raftyard_storage::wal::WalError;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

/// The reason why a core could not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// Another process uses the port.
    #[error("{address} is in use by another process (check the setting `listen`)")]
    PortInUse {
        /// The address.
        address: SocketAddr,
    },
    /// The core can't bind to the address.
    #[error("can't listen at {address} (check the setting `listen`): {error}")]
    Bind {
        /// The address.
        address: SocketAddr,
        /// The operating system's error.
        error: io::Error,
    },
    /// The core's thread cannot be pinned to its CPU.
    #[error("core {} can't be pinned to CPU {cpu}; list only CPUs that this process may use in the setting `cpus`", core.0)]
    Pin {
        /// The core.
        core: CoreId,
        /// The CPU.
        cpu: usize,
    },
    /// The thread can't be started.
    #[error("can't start a thread: {0}")]
    Thread(io::Error),
    /// The eventfd that wakes the core can't be created.
    #[error("can't create an eventfd: {0}")]
    Notifier(io::Error),
    /// The I/O driver cannot be set up, either for the write-ahead log or for the core's event loop.
    #[error("can't set up the I/O driver: {0}")]
    Ring(io::Error),
    /// The executor for engines that run on cores cannot be created.
    #[error("can't set up the executor: {0}")]
    Executor(io::Error),
    /// The write-ahead log cannot be opened.
    #[error(transparent)]
    Wal(WalError),
    /// The core's groups cannot be recovered.
    #[error(transparent)]
    Core(OpenError),
    /// A group's engine did not open in time.
    #[error(
        "group {group} was not opened: the engine did not open within {timeout:?}; repair the engine, or raise \
         engine_open_timeout"
    )]
    EngineTimedOut {
        /// The group.
        group: GroupId,
        /// The value of `engine_open_timeout`.
        timeout: Duration,
    },
    /// The thread panicked while starting.
    #[error("the core's thread panicked while starting")]
    Panicked,
}

impl StartError {
    /// Returns the cause of the error.
    #[must_use]
    pub fn root_cause(&self) -> Cause {
        match self {
            Self::PortInUse { .. } => Cause::InUse,
            Self::Bind { .. } | Self::Pin { .. } => Cause::Host,
            Self::Thread(_) | Self::Notifier(_) | Self::Executor(_) => Cause::Host,
            Self::Ring(error) => io_cause(error, Cause::Host),
            Self::Wal(WalError::Config(_)) => Cause::InvalidSettings,
            Self::Wal(WalError::Failed(_)) => Cause::WalFailed,
            Self::Wal(_) => Cause::Storage,
            Self::EngineTimedOut { .. } => Cause::EngineTimedOut,
            Self::Core(OpenError::Machine { error: MachineError::TakesNone, .. }) => Cause::MachineMismatch,
            Self::Core(_) => Cause::Storage,
            Self::Panicked => Cause::Panicked,
        }
    }

    pub(super) fn listen(address: SocketAddr, error: io::Error) -> StartError {
        match error.kind() {
            io::ErrorKind::AddrInUse => StartError::PortInUse { address },
            _ => StartError::Bind { address, error },
        }
    }
}

/// The reason why a core stopped without a shutdown request, or why a shutdown did not complete.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum CoreLost {
    /// One of the core's tasks panicked. This is a bug in Raftyard.
    #[error("core {} has stopped because one of its tasks panicked", core.0)]
    Panicked {
        /// The core.
        core: CoreId,
    },
    /// The core's thread panicked outside any task. Either Raftyard has a bug, or the kernel did not allow the use of
    /// io_uring.
    #[error("a core's thread panicked")]
    ThreadPanicked,
    /// The data directory is an older copy, for example from a restored VM snapshot. A peer remembers a startup of this
    /// node, but the directory has no record of that startup. Restart this node by opening it again. The
    /// other nodes then re-replicate this node's groups.
    #[error("core {}: data_dir is an older copy of this node's data; restart this node so that the other nodes \
         re-replicate its groups", core.0)]
    Outdated {
        /// The core that received the peer's report.
        core: CoreId,
    },
    /// The kernel no longer accepts operations for the core's log or connections, or the executor for the core's
    /// engines cannot be created.
    #[error("core {} has stopped because its I/O driver or its executor failed: {error}", core.0)]
    Ring {
        /// The core.
        core: CoreId,
        /// The operating system's error.
        error: io::Error,
    },
    /// A shutdown has timed out while it waited for the engines. It continues in the background.
    #[error("core {} has not stopped: the engines did not close within {timeout:?} (engine_close_timeout); data_dir \
         stays locked until they close, or until the process exits", core.0)]
    EngineTimedOut {
        /// The core for which the shutdown was waiting.
        core: CoreId,
        /// The value of `engine_close_timeout`.
        timeout: Duration,
    },
}

impl CoreLost {
    /// Returns the cause of the error.
    #[must_use]
    pub fn root_cause(&self) -> Cause {
        match self {
            Self::Panicked { .. } | Self::ThreadPanicked => Cause::Panicked,
            Self::Outdated { .. } => Cause::DataLost,
            Self::Ring { error, .. } => io_cause(error, Cause::Host),
            Self::EngineTimedOut { .. } => Cause::EngineTimedOut,
        }
    }
}
