//! The on-disk format of a log, as specified in FORMAT.md. All fields are little-endian and at fixed offsets.
//!
//! This module encodes and decodes segment headers, batches and records for [`crate::wal`]. It does no I/O and treats
//! all input as untrusted: a decoder checks every length before using it, and returns either a valid value or an error.

pub mod batch;
pub mod checkpoint;
pub mod echo;
pub(crate) mod field;
mod migrate;
pub mod record;
pub mod segment;

use std::fmt;

/// The format version that this crate writes. Readers reject unknown versions with an error that names the version.
pub const FORMAT_VERSION: u16 = 2;
/// The oldest version this crate reads.
pub const FORMAT_VERSION_OLDEST: u16 = 1;

/// The sequence number of a batch in its log. The first batch is 1, and zero means "before the first batch".
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct BatchSeq(pub u64);

impl BatchSeq {
    /// The highest sequence number that a reader accepts.
    pub const MAX: BatchSeq = BatchSeq(u64::MAX >> 1);

    /// Returns the sequence number of the next batch.
    #[must_use]
    pub const fn next(self) -> BatchSeq {
        BatchSeq(self.0 + 1)
    }

    /// Returns the sequence number of the previous batch, or zero for the first batch.
    #[must_use]
    pub const fn previous(self) -> BatchSeq {
        BatchSeq(self.0.saturating_sub(1))
    }
}

impl fmt::Display for BatchSeq {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The random id of a data directory, generated when the directory is initialized. A wiped directory gets a new id.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StoreId(pub u128);

impl StoreId {
    /// The value that is recorded as a peer's store id when the peer is retired. Older releases treat it as a different
    /// data directory, so they also reject that peer.
    pub const RETIRED: StoreId = StoreId(u128::MAX);
}

impl fmt::Display for StoreId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

/// The major, minor and patch version of the program that wrote a file. This field has the same offset in all format
/// versions from 2 on. If a file's format is too new, the error can therefore still name a program version that reads it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Writer(pub [u16; 3]);

impl Writer {
    /// Returns the version of this program.
    #[must_use]
    pub fn this() -> Writer {
        let number = |text: &str| text.parse().unwrap_or_default();
        Writer([
            number(env!("CARGO_PKG_VERSION_MAJOR")),
            number(env!("CARGO_PKG_VERSION_MINOR")),
            number(env!("CARGO_PKG_VERSION_PATCH")),
        ])
    }

    /// Returns whether this release records the newest segment of a log in a marker.
    pub(crate) fn keeps_marker(self) -> bool {
        self.0 >= [0, 2, 0]
    }

    pub(crate) fn bytes(self) -> [u8; 8] {
        let mut bytes = [0; 8];
        for (place, number) in self.0.into_iter().enumerate() {
            bytes[2 * place..2 * place + 2].copy_from_slice(&number.to_le_bytes());
        }
        bytes
    }

    /// Returns `None` if the reserved bytes are not zero.
    pub(crate) fn read(fields: &mut field::Fields<'_>) -> Option<Writer> {
        let bytes = fields.array()?;
        (bytes[6..] == [0; 2]).then(|| Writer::from_bytes(bytes))
    }

    pub(crate) fn from_bytes(bytes: [u8; 8]) -> Writer {
        let number = |at: usize| u16::from_le_bytes([bytes[at], bytes[at + 1]]);
        Writer([number(0), number(2), number(4)])
    }
}

impl fmt::Display for Writer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [major, minor, patch] = self.0;
        write!(f, "raftyard {major}.{minor}.{patch}")
    }
}
