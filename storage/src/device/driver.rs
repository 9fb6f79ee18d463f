//! The ways in which a device can perform I/O, and the choice between them.

use super::probe::{deadlocking_kernel, probe};
use std::str::FromStr;
use std::{fmt, io};

/// How a core performs its disk and network I/O.
///
/// All drivers have the same durability, file formats and wire protocol. The nodes of a cluster may use different
/// drivers, and a node may change its driver at any restart.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum IoDriver {
    /// Uses io_uring if that works, and epoll otherwise. A running node never reports this value.
    #[default]
    Auto,
    /// Uses io_uring for sockets and files, with direct I/O.
    IoUring,
    /// Uses epoll for sockets and threads for files, with direct I/O.
    Epoll,
    /// Like `Epoll`, but writes through the page cache and calls fdatasync.
    EpollBuffered,
}

impl IoDriver {
    /// The environment variable that selects the driver if a program leaves its setting at `Auto`.
    pub const VARIABLE: &str = "RAFTYARD_IO_DRIVER";

    /// The names of all values, for error messages.
    pub const NAMES: &str = "auto, io_uring, epoll or epoll_buffered";

    /// Returns the name that settings, logs and metrics use.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            IoDriver::Auto => "auto",
            IoDriver::IoUring => "io_uring",
            IoDriver::Epoll => "epoll",
            IoDriver::EpollBuffered => "epoll_buffered",
        }
    }

    /// Reads [`VARIABLE`](Self::VARIABLE). Returns `Auto` if the variable is unset or empty.
    ///
    /// # Errors
    /// Fails if the variable does not name a driver.
    pub fn from_environment() -> io::Result<IoDriver> {
        let value = std::env::var_os(Self::VARIABLE).unwrap_or_default();

        match value.to_string_lossy().trim() {
            "" => Ok(IoDriver::Auto),
            name => name.parse(),
        }
    }

    /// Returns the driver for a tool or a test that opens a device without a node. The result is the driver in the
    /// environment if there is a valid one, and otherwise depends on whether the kernel's io_uring is usable.
    #[must_use]
    pub fn for_this_host() -> IoDriver {
        match IoDriver::from_environment().unwrap_or_default() {
            IoDriver::Auto if deadlocking_kernel().is_some() || probe().is_err() => IoDriver::Epoll,
            driver => driver,
        }
    }
}

impl fmt::Display for IoDriver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

impl FromStr for IoDriver {
    type Err = io::Error;

    /// Ignores case, quotes, spaces, dashes and underscores.
    fn from_str(text: &str) -> io::Result<IoDriver> {
        let letters = text.trim().to_ascii_lowercase().replace(['"', '\'', ' ', '-', '_'], "");

        match letters.as_str() {
            "auto" => Ok(IoDriver::Auto),
            "iouring" | "uring" => Ok(IoDriver::IoUring),
            "epoll" => Ok(IoDriver::Epoll),
            "epollbuffered" => Ok(IoDriver::EpollBuffered),
            _ => {
                let problem = format!("{text:?} is not an I/O driver; use {}", IoDriver::NAMES);
                Err(io::Error::new(io::ErrorKind::InvalidInput, problem))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::IoDriver;

    #[test]
    fn names_are_parsed_as_people_type_them() {
        for driver in [IoDriver::Auto, IoDriver::IoUring, IoDriver::Epoll, IoDriver::EpollBuffered] {
            assert_eq!(driver.name().parse().ok(), Some(driver));
        }
        assert_eq!(" \"IO-Uring\"\r\n".parse().ok(), Some(IoDriver::IoUring));

        let error = "aio".parse::<IoDriver>().unwrap_err().to_string();
        assert_eq!(error, "\"aio\" is not an I/O driver; use auto, io_uring, epoll or epoll_buffered");
    }
}
