//! Receives the pairs that a store finds in a scan.

use crate::values::Slice;
use raftyard_cluster::PairVisitor;
use std::io;

/// Receives the pairs of one `scan_pairs` callback, and is valid until that callback returns. Only one thread at a time
/// may use it.
pub struct Visitor<'a> {
    visit: &'a mut PairVisitor<'a>,
    error: Option<String>,
}

/// Adds the next pair to a scan, and returns whether the scan should continue. The function copies what it needs. An
/// invalid key or value fails the scan.
#[unsafe(no_mangle)]
pub extern "C" fn raftyard_visit_pair(visitor: Option<&mut Visitor<'_>>, key: Slice, value: Slice) -> bool {
    let Some(visitor) = visitor else { return false };

    match (key.read("key"), value.read("value")) {
        (Ok(key), Ok(value)) => (visitor.visit)(key, value),
        (Err(error), _) | (_, Err(error)) => {
            visitor.error = Some(error.message);
            false
        }
    }
}

impl<'a> Visitor<'a> {
    pub(super) fn new(visit: &'a mut PairVisitor<'a>) -> Visitor<'a> {
        Visitor { visit, error: None }
    }

    pub(super) fn finish(self) -> io::Result<()> {
        match self.error {
            Some(message) => Err(io::Error::other(format!("the callback scan_pairs has failed: {message}"))),
            None => Ok(()),
        }
    }
}
