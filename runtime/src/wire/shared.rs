//! Entry data that belongs in a send buffer but was not copied into it. The driver sends it from the entries' own memory.

use bytes::Bytes;
use crc32c::crc32c_append;
use raftyard_storage::checksum::{ChecksumCache, append_known};

/// The entries that are left out of a send buffer. See [`Core::share_entries`](crate::Core::share_entries).
#[derive(Debug, Default)]
pub struct SharedEntries {
    /// Invariant: the offsets never decrease.
    entries: Vec<SharedEntry>,
    bytes: usize,
}

#[derive(Debug)]
struct SharedEntry {
    /// The offset in the buffer before which the data is sent.
    offset: usize,
    data: Bytes,
    checksum: Option<u32>,
}

impl SharedEntries {
    /// Returns whether the buffer is complete without these entries.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Returns the total size of the entries.
    #[must_use]
    pub const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the bytes to send, in order: the parts of `buffer`, with the entries between them.
    ///
    /// # Panics
    /// May panic if the entries belong to another buffer.
    pub fn slices<'a>(&'a self, buffer: &'a [u8]) -> impl Iterator<Item = &'a [u8]> {
        let tail = &buffer[self.entries.last().map_or(0, |entry| entry.offset)..];
        let mut done = 0;
        let pairs = self.entries.iter().map(move |SharedEntry { offset, data, .. }| {
            [&buffer[std::mem::replace(&mut done, *offset)..*offset], data]
        });
        pairs.flatten().chain([tail])
    }

    /// Returns the CRC32C of the bytes to send from offset `start` of the buffer on. A frame must start there.
    pub(super) fn checksum_from(&self, buffer: &[u8], start: usize) -> u32 {
        let (mut checksum, mut done) = (0, start);
        // The entries of a frame follow its header and precede its body, so no entry is at the start of a frame.
        for entry in &self.entries[self.entries.partition_point(|entry| entry.offset < start)..] {
            checksum = crc32c_append(checksum, &buffer[done..entry.offset]);
            checksum = match entry.checksum {
                Some(known) => append_known(checksum, entry.data.len(), 0, known),
                None => crc32c_append(checksum, &entry.data),
            };
            done = entry.offset;
        }
        crc32c_append(checksum, &buffer[done..])
    }

    /// Adds an entry that follows the first `offset` bytes of the buffer.
    #[cold]
    pub(super) fn push(&mut self, offset: usize, data: &Bytes, checksums: &mut ChecksumCache) {
        self.bytes += data.len();
        self.entries.push(SharedEntry { offset, data: data.clone(), checksum: checksums.checksum(data) });
    }
}
