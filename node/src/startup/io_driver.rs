//! Selects a node's I/O driver from its setting, the environment, the kernel and its filesystems.

use crate::startup::error::OpenError;
use crate::startup::preflight::{self, PreflightError};
use raftyard_runtime::cause::Cause;
use raftyard_storage::device::{self, DirectoryError, IoDriver};
use raftyard_storage::io::BLOCK_BYTES;
use std::path::PathBuf;
use std::sync::Once;

const LOG_TARGET: &str = "raftyard::preflight";
const VARIABLE: &str = IoDriver::VARIABLE;

/// The driver that a node's devices are opened with.
#[derive(Debug)]
pub(crate) struct Selection {
    /// `Auto` remains if io_uring works so far. The user's other processes share its locked memory, so a core may
    /// still fail to create its ring.
    pub(crate) driver: IoDriver,
    /// The cause and the remedy, if the node had to fall back.
    fallback: Option<String>,
}

impl Selection {
    /// Checks the kernel and the limits of this process. `needs_executor` is set if engines run on the cores.
    pub(crate) fn for_host(setting: IoDriver, needs_executor: bool, cores: u16) -> Result<Selection, OpenError> {
        let mut requested = setting;
        if requested == IoDriver::Auto {
            requested = IoDriver::from_environment().map_err(|error| invalid(format!("{VARIABLE}: {error}")))?;
        }

        if needs_executor {
            if !matches!(requested, IoDriver::Auto | IoDriver::IoUring) {
                return Err(invalid(format!(
                    "engines that run on cores need io_uring, but io_driver or {VARIABLE} is {requested}; unset it"
                )));
            }
            requested = IoDriver::IoUring;
        }

        Ok(Selection::decide(requested, device::deadlocking_kernel(), || preflight::check_io_uring(cores))?)
    }

    fn decide(
        requested: IoDriver,
        deadlocking_kernel: Option<&str>,
        check_io_uring: impl FnOnce() -> Result<(), PreflightError>,
    ) -> Result<Selection, PreflightError> {
        let deadlock = deadlocking_kernel.map(|version| {
            format!(
                "Linux {version} has a bug that can permanently hang processes that use io_uring; update the kernel"
            )
        });

        let fallback = match (requested, deadlock) {
            (IoDriver::Auto, Some(bug)) => Some(bug + ", or set io_driver = io_uring if your vendor has fixed the bug"),
            (IoDriver::Auto, None) => check_io_uring().err().map(|error| error.to_string()),
            (IoDriver::IoUring, deadlock) => {
                check_io_uring()?;
                if let Some(bug) = deadlock {
                    tracing::warn!(target: LOG_TARGET, "{bug}");
                }
                None
            }
            _ => None,
        };

        let driver = if fallback.is_some() { IoDriver::Epoll } else { requested };
        Ok(Selection { driver, fallback })
    }

    /// Switches to buffered writes if one of the directories lacks direct I/O.
    pub(crate) fn for_directories(self, directories: &[PathBuf]) -> Result<Selection, OpenError> {
        // The kernel writes whole pages. A larger page would also cover acknowledged blocks, which must never be
        // overwritten.
        let can_buffer = rustix::param::page_size() <= BLOCK_BYTES;

        if self.driver == IoDriver::EpollBuffered {
            let reason = format!("io_driver = epoll_buffered needs memory pages of {BLOCK_BYTES} bytes; use epoll");
            return if can_buffer { Ok(self) } else { Err(invalid(reason)) };
        }

        let lacks_direct_io =
            |path: &&PathBuf| matches!(device::check_direct_io(path), Err(DirectoryError::NoDirectIo));
        let Some(path) = directories.iter().find(lacks_direct_io) else { return Ok(self) };
        if self.driver == IoDriver::IoUring || !can_buffer {
            return Err(PreflightError::NoDirectIo { path: path.clone() }.into());
        }

        let earlier = self.fallback.map(|cause| cause + "; also, ").unwrap_or_default();
        let cause = format!("{earlier}{} does not support direct I/O (O_DIRECT); use ext4 or xfs", path.display());
        Ok(Selection { driver: IoDriver::EpollBuffered, fallback: Some(cause) })
    }

    /// Logs why the node had to fall back. A process that opens many nodes, such as a test, logs once per driver.
    pub(crate) fn log_fallback(&self) {
        static LOGGED: [Once; 2] = [Once::new(), Once::new()];

        let Some(cause) = &self.fallback else { return };
        LOGGED[usize::from(self.driver == IoDriver::EpollBuffered)].call_once(|| {
            tracing::warn!(target: LOG_TARGET, "falling back to the {} I/O driver: {cause}", self.driver);
        });
    }
}

fn invalid(reason: String) -> OpenError {
    OpenError::failed(Cause::InvalidSettings, format!("can't set up the I/O driver: {reason}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use raftyard_storage::device::ProbeError;

    fn old_kernel() -> Result<(), PreflightError> {
        Err(ProbeError::TooOld { operation: "send" }.into())
    }

    #[test]
    fn an_old_kernel_causes_a_fallback_unless_io_uring_is_required() {
        let selection = Selection::decide(IoDriver::Auto, None, old_kernel).unwrap();
        assert_eq!(selection.driver, IoDriver::Epoll);
        assert!(selection.fallback.unwrap().contains("Linux 6.1 or later"));

        assert!(matches!(Selection::decide(IoDriver::IoUring, None, old_kernel), Err(PreflightError::Uring(_))));
    }

    #[test]
    fn a_kernel_that_can_deadlock_causes_a_fallback_unless_io_uring_is_required() {
        let selection = Selection::decide(IoDriver::Auto, Some("6.6.58"), || Ok(())).unwrap();
        assert_eq!(selection.driver, IoDriver::Epoll);
        assert!(selection.fallback.unwrap().contains("Linux 6.6.58"));

        let selection = Selection::decide(IoDriver::IoUring, Some("6.6.58"), || Ok(())).unwrap();
        assert_eq!(selection.driver, IoDriver::IoUring);
    }

    /// Some seccomp filters kill a process that calls io_uring.
    #[test]
    fn io_uring_is_not_probed_if_epoll_is_required() {
        let selection = Selection::decide(IoDriver::Epoll, None, || panic!("io_uring was probed")).unwrap();
        assert_eq!((selection.driver, selection.fallback), (IoDriver::Epoll, None));
    }

    #[test]
    fn engines_on_cores_reject_the_epoll_driver() {
        let error = Selection::for_host(IoDriver::Epoll, true, 1).unwrap_err();
        assert_eq!(error.root_cause(), Cause::InvalidSettings, "{error}");
    }
}
