//! Gives the engine's errors the kinds that a cluster acts on.

use raftyard_cluster::StoreErrorKind;
use std::io;

pub(crate) fn classify(error: impl Into<lsm_tree::Error>) -> io::Error {
    let corrupt = |cause: String| StoreErrorKind::Corrupt.error(format!("a file is corrupt or missing: {cause}"));

    match error.into() {
        lsm_tree::Error::Io(error) => match error.kind() {
            // A seek fails with `InvalidInput` if a file is shorter than its trailer.
            io::ErrorKind::NotFound | io::ErrorKind::UnexpectedEof | io::ErrorKind::InvalidInput => {
                corrupt(error.to_string())
            }
            _ => error,
        },
        error => corrupt(format!("{error:?}")),
    }
}

/// Returns an error of the same kind with another message.
pub(crate) fn reword(error: &io::Error, message: String) -> io::Error {
    match StoreErrorKind::of(error) {
        Some(kind) => kind.error(message),
        None => io::Error::new(error.kind(), message),
    }
}

pub(crate) fn duplicate(error: &io::Error) -> io::Error {
    reword(error, error.to_string())
}

pub(crate) fn is_no_space(error: &io::Error) -> bool {
    StoreErrorKind::of(error) == Some(StoreErrorKind::NoSpace)
}

pub(crate) fn is_corrupt(error: &io::Error) -> bool {
    StoreErrorKind::of(error) == Some(StoreErrorKind::Corrupt)
}
