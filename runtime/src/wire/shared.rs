//! Entry data that belongs in a send buffer but was not copied into it. The driver sends it from the entries' own memory.

use bytes::Bytes;

/// The entries that are left out of a send buffer. See [`Core::share_entries`](crate::Core::share_entries).
#[derive(Debug, Default)]
pub struct SharedEntries {
    /// The data of each entry, and the offset in the buffer before which it is sent. The offsets never decrease.
    entries: Vec<(usize, Bytes)>,
    bytes: usize,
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
        self.slices_from(buffer, 0)
    }

    /// Like [`slices`](SharedEntries::slices), but starts at offset `start` of the buffer, where a frame must start.
    pub(super) fn slices_from<'a>(&'a self, buffer: &'a [u8], start: usize) -> impl Iterator<Item = &'a [u8]> {
        // The entries of a frame follow its header and precede its body, so no entry is at the start of a frame.
        let entries = &self.entries[self.entries.partition_point(|(offset, _)| *offset < start)..];
        let tail = &buffer[entries.last().map_or(start, |(offset, _)| *offset)..];
        let mut done = start;
        let pairs =
            entries.iter().map(move |(offset, data)| [&buffer[std::mem::replace(&mut done, *offset)..*offset], data]);
        pairs.flatten().chain([tail])
    }

    /// Adds an entry that follows the first `offset` bytes of the buffer.
    #[cold]
    pub(super) fn push(&mut self, offset: usize, data: &Bytes) {
        self.bytes += data.len();
        self.entries.push((offset, data.clone()));
    }
}
