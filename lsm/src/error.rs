//! Gives the engine's errors the kinds that a cluster acts on.

use raftyard_cluster::StoreErrorKind;
use rustix::io::Errno;
use std::any::Any;
use std::collections::TryReserveError;
use std::error::Error;
use std::fmt::Display;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};

/// Converts the error of a read. An unreadable sector counts as corruption, because another replica must replace it.
pub(crate) fn classify(error: impl Into<lsm_tree::Error>) -> io::Error {
    let error = unclassified(error.into());

    // A seek fails with `InvalidInput` if a file is shorter than its trailer.
    let is_missing =
        matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::UnexpectedEof | io::ErrorKind::InvalidInput);
    let is_unreadable = matches!(Errno::from_io_error(&error), Some(Errno::IO | Errno::BADMSG | Errno::UCLEAN));

    if is_missing || is_unreadable || error.kind() == io::ErrorKind::InvalidData {
        corrupt(format_args!("a file is corrupt, unreadable or missing: {error}"))
    } else {
        error
    }
}

/// Converts the error of a write, which says nothing about the stored data.
pub(crate) fn unclassified(error: lsm_tree::Error) -> io::Error {
    match error {
        lsm_tree::Error::Io(error) => error,
        error => io::Error::new(io::ErrorKind::InvalidData, format!("{error:?}")),
    }
}

pub(crate) fn corrupt(message: impl Display) -> io::Error {
    StoreErrorKind::Corrupt.error(message)
}

/// Runs background work, which must hand back its trees even if the engine panics.
pub(crate) fn catch_panic<T>(work: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
    catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(|panic| Err(store_panic(&*panic)))
}

pub(crate) fn store_panic(panic: &dyn Any) -> io::Error {
    io::Error::other(format!("the store has panicked: {}", panic_message(panic)))
}

/// Whether an error of the application's function comes from this host, so that the other replicas may not have it.
pub(crate) fn is_local(error: &(dyn Error + 'static)) -> bool {
    let Some(io_error) = error.downcast_ref::<io::Error>() else {
        return error.is::<TryReserveError>() || error.source().is_some_and(is_local);
    };

    io_error.raw_os_error().is_some()
        || io_error.kind() == io::ErrorKind::OutOfMemory
        || is_corrupt(io_error)
        || is_no_space(io_error)
        || io_error.get_ref().is_some_and(|inner| is_local(inner))
}

pub(crate) fn panic_message(panic: &dyn Any) -> &str {
    let formatted = panic.downcast_ref::<String>().map(String::as_str);
    formatted.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or("no message")
}

/// Returns an error of the same kind with another message.
pub(crate) fn reword(error: &io::Error, message: String) -> io::Error {
    match StoreErrorKind::of(error) {
        Some(kind) => kind.error(message),
        None => io::Error::new(error.kind(), message),
    }
}

pub(crate) fn duplicate(error: &io::Error) -> io::Error {
    error.raw_os_error().map_or_else(|| reword(error, error.to_string()), io::Error::from_raw_os_error)
}

pub(crate) fn is_no_space(error: &io::Error) -> bool {
    StoreErrorKind::of(error) == Some(StoreErrorKind::NoSpace)
}

/// Whether the process has run out of descriptors or memory, which says nothing about the disk.
pub(crate) fn is_shortage(error: &io::Error) -> bool {
    matches!(Errno::from_io_error(error), Some(Errno::MFILE | Errno::NFILE | Errno::NOMEM))
}

pub(crate) fn is_corrupt(error: &io::Error) -> bool {
    StoreErrorKind::of(error) == Some(StoreErrorKind::Corrupt)
}
