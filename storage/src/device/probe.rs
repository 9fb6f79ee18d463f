//! Checks once at startup whether io_uring works, so that a host without it gets one clear error message.

use io_uring::{IoUring, opcode};
use std::io;

/// How to allow io_uring where it is blocked, for error messages.
pub const ALLOW_IO_URING: &str = "in Docker or Podman, pass `--security-opt seccomp=PROFILE` with a profile that \
    allows io_uring, such as Raftyard's examples/deploy/seccomp.json; on a host, run \
    `sysctl kernel.io_uring_disabled=0`";

/// Kernels on which `io_uring_enter` is known to deadlock (axboe/liburing#1289, NixOS/nixpkgs#353709).
const DEADLOCKING_KERNELS: [&str; 4] = ["6.1.115", "6.6.57", "6.6.58", "6.6.59"];

/// The reason why io_uring cannot be used on this host.
#[derive(Debug, thiserror::Error)]
pub enum ProbeError {
    /// The kernel, a sysctl or a sandbox blocks io_uring.
    #[error("io_uring is blocked here ({0}); {ALLOW_IO_URING}")]
    Blocked(io::Error),
    /// The locked memory limit is too low.
    #[error("io_uring cannot lock enough memory ({0}): all processes of this user share one locked memory limit, \
         which is {limit}; raise it with ulimit -l, or with LimitMEMLOCK in a systemd unit", limit = memlock_limit())]
    Memlock(io::Error),
    /// The kernel lacks a required io_uring feature.
    #[error("this kernel's io_uring does not support {operation}; Linux 6.1 or later is required")]
    TooOld {
        /// The missing feature.
        operation: &'static str,
    },
    /// Any other error.
    #[error("cannot use io_uring: {0}")]
    Failed(io::Error),
}

/// Checks that io_uring supports everything that a node uses. Sets up both kinds of ring that a node needs: the ring
/// for the log's device, and the ring on which a core sleeps.
///
/// # Errors
/// Returns a [`ProbeError`] that names the cause and the remedy.
pub fn probe() -> Result<(), ProbeError> {
    let ring = IoUring::new(8).map_err(classify)?;
    let deferred: io::Result<IoUring> = IoUring::builder().setup_single_issuer().setup_defer_taskrun().build(8);
    deferred.map_err(|error| match error.raw_os_error() {
        Some(libc::EINVAL) => ProbeError::TooOld { operation: "deferred task work" },
        _ => classify(error),
    })?;
    // A seccomp filter may allow the creation of a ring, but not its use.
    ring.submit().map_err(classify)?;

    let mut known = io_uring::Probe::new();
    ring.submitter().register_probe(&mut known).map_err(classify)?;
    let needed = [
        (opcode::OpenAt::CODE, "openat"),
        (opcode::Close::CODE, "close"),
        (opcode::Write::CODE, "write"),
        (opcode::Read::CODE, "read"),
        (opcode::Fsync::CODE, "fsync"),
        (opcode::RenameAt::CODE, "renameat"),
        (opcode::UnlinkAt::CODE, "unlinkat"),
        (opcode::Send::CODE, "send"),
        (opcode::Recv::CODE, "recv"),
        (opcode::PollAdd::CODE, "poll"),
    ];
    match needed.iter().find(|(code, _)| !known.is_supported(*code)) {
        Some((_, operation)) => Err(ProbeError::TooOld { operation }),
        None => Ok(()),
    }
}

/// Returns the version of the running kernel, if its io_uring is known to deadlock. A vendor may have patched the bug.
#[must_use]
pub fn deadlocking_kernel() -> Option<&'static str> {
    let uname = rustix::system::uname();
    deadlocking_version(&format!("{} {}", uname.release().to_string_lossy(), uname.version().to_string_lossy()))
}

/// Searches the output of `uname -rv`. Debian has the upstream version only in the second part.
fn deadlocking_version(uname: &str) -> Option<&'static str> {
    let versions = || uname.split(|c: char| c != '.' && !c.is_ascii_digit());
    DEADLOCKING_KERNELS.into_iter().find(|known| versions().any(|version| version == *known))
}

/// Adds the locked memory limit to an error from setting up a ring, if that limit is the likely cause. The limit cannot be
/// checked in advance, because the kernel counts the rings of all of a user's processes against it.
#[must_use]
pub fn explain_ring_error(error: io::Error) -> io::Error {
    match error.kind() {
        kind @ io::ErrorKind::OutOfMemory => io::Error::new(kind, ProbeError::Memlock(error)),
        _ => error,
    }
}

fn memlock_limit() -> String {
    let limits = std::fs::read_to_string("/proc/self/limits").unwrap_or_default();
    let soft = limits.lines().find_map(|line| line.strip_prefix("Max locked memory")?.split_whitespace().next());
    soft.map_or("a limited amount".to_owned(), |soft| format!("{soft} bytes"))
}

fn classify(error: io::Error) -> ProbeError {
    match error.raw_os_error() {
        Some(libc::EPERM | libc::EACCES | libc::ENOSYS) => ProbeError::Blocked(error),
        Some(libc::ENOMEM) => ProbeError::Memlock(error),
        _ => ProbeError::Failed(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_deadlocking_kernel_is_recognised_in_a_vendor_version_string() {
        assert_eq!(deadlocking_version("6.6.58-gentoo #1 SMP"), Some("6.6.58"));
        assert_eq!(deadlocking_version("6.1.0-27-amd64 #1 SMP Debian 6.1.115-1"), Some("6.1.115"));
        assert_eq!(deadlocking_version("6.6.5 16.6.57 6.6.60"), None);
    }

    #[test]
    fn out_of_memory_error_names_the_locked_memory_limit() {
        let message = |errno| explain_ring_error(io::Error::from_raw_os_error(errno)).to_string();
        assert!(message(libc::ENOMEM).contains("bytes; raise it with ulimit -l"));
        assert!(!message(libc::EMFILE).contains("ulimit -l"));
    }

    #[test]
    fn ring_setup_errors_are_classified_by_errno() {
        let classified = |errno| classify(io::Error::from_raw_os_error(errno));
        assert!(matches!(classified(libc::EPERM), ProbeError::Blocked(_)));
        assert!(matches!(classified(libc::ENOSYS), ProbeError::Blocked(_)));
        assert!(matches!(classified(libc::ENOMEM), ProbeError::Memlock(_)));
        assert!(matches!(classified(libc::EINVAL), ProbeError::Failed(_)));
    }
}
