//! Remembers the checksums of large entries between the frames and the record that contain them.

use super::append_known;
use bytes::Bytes;
use crc32c::crc32c;
use raftyard_raft::Entry;

/// Maximum number of buffers in the cache.
const BUFFERS_MAX: usize = 64;

/// The CRC32C checksums of large buffers that are in use.
///
/// A buffer is identified by its address. The cache holds a reference to each buffer, so that its bytes cannot change and its
/// address cannot be reused. Call [`release_used`](Self::release_used) and [`clear`](Self::clear) to free that memory.
#[derive(Debug)]
pub struct ChecksumCache {
    bytes_min: usize,
    known: Vec<Known>,
}

#[derive(Debug)]
struct Known {
    buffer: Bytes,
    checksum: u32,
    /// Whether the checksum of any part of the buffer was requested.
    is_used: bool,
}

impl ChecksumCache {
    /// Creates a cache for buffers of at least `bytes_min` bytes.
    #[must_use]
    pub const fn new(bytes_min: usize) -> ChecksumCache {
        ChecksumCache { bytes_min, known: Vec::new() }
    }

    /// Returns whether any of the entries is large enough for the cache. `total_bytes` is at least the sum of their sizes.
    #[must_use]
    #[inline(always)]
    pub fn covers_any(&self, (left, right): (&[Entry], &[Entry]), total_bytes: usize) -> bool {
        total_bytes >= self.bytes_min && left.iter().chain(right).any(|entry| entry.data.len() >= self.bytes_min)
    }

    /// Returns the checksum of `data`, or `None` if `data` is too small for the cache. Reads `data` only if it is neither a known
    /// buffer nor most of the end of one. A large entry is the end of the payload in which it has arrived.
    pub fn checksum(&mut self, data: &Bytes) -> Option<u32> {
        if data.len() < self.bytes_min {
            return None;
        }
        let derived = self.known.iter_mut().rev().find_map(|Known { buffer, checksum, is_used }| {
            *is_used |= buffer.as_ptr_range().contains(&data.as_ptr());
            let (prefix, suffix) = buffer.split_at(buffer.len().checked_sub(data.len())?);
            let is_useful = suffix.as_ptr() == data.as_ptr() && prefix.len() < suffix.len();
            is_useful.then(|| append_known(0, data.len(), crc32c(prefix), *checksum))
        });
        Some(derived.unwrap_or_else(|| {
            let checksum = crc32c(data);
            self.push(Known { buffer: data.clone(), checksum, is_used: true });
            checksum
        }))
    }

    /// Adds a buffer whose checksum the caller has computed, unless the cache is full. A wrong checksum results in corrupt records.
    pub fn insert(&mut self, buffer: Bytes, checksum: u32) {
        self.push(Known { buffer, checksum, is_used: false });
    }

    fn push(&mut self, known: Known) {
        if self.known.len() < BUFFERS_MAX {
            self.known.push(known);
        }
    }

    /// Drops all buffers except those that were inserted and have not been used yet. A core calls this at the end of every turn. A
    /// received entry thus keeps its checksum while it waits for space in a batch, and a proposer's buffer is never kept.
    #[inline]
    pub fn release_used(&mut self) {
        if !self.known.is_empty() {
            self.known.retain(|known| !known.is_used);
        }
    }

    /// Drops all buffers. Call this periodically, because a received entry may never be recorded.
    pub fn clear(&mut self) {
        self.known.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::noise;
    use super::*;

    #[test]
    fn every_slice_of_a_known_buffer_gets_its_own_checksum() {
        let (buffer, mut cache) = (Bytes::from(noise(40)), ChecksumCache::new(1));
        for (start, end) in (0..40).flat_map(|start| (start + 1..=40).map(move |end| (start, end))) {
            cache.insert(buffer.clone(), crc32c(&buffer));
            assert_eq!(cache.checksum(&buffer.slice(start..end)), Some(crc32c(&buffer[start..end])), "{start}..{end}");
        }
        assert_eq!(cache.known.len(), BUFFERS_MAX);
    }

    #[test]
    fn known_buffer_and_its_end_are_not_read_again() {
        let (buffer, mut cache) = (Bytes::from(noise(1000)), ChecksumCache::new(100));
        cache.insert(buffer.clone(), crc32c(&buffer) ^ 1);
        assert_eq!(cache.checksum(&buffer), Some(crc32c(&buffer) ^ 1));
        assert_eq!(cache.checksum(&buffer.slice(10..)), Some(crc32c(&buffer[10..]) ^ 1));
        assert_eq!(cache.checksum(&buffer.slice(901..)), None);
    }

    #[test]
    fn one_buffer_too_many_causes_only_one_miss() {
        let mut cache = ChecksumCache::new(1);
        let buffers: Vec<Bytes> = (0..=BUFFERS_MAX).map(|_| noise(10).into()).collect();
        buffers.iter().for_each(|buffer| cache.insert(buffer.clone(), crc32c(buffer) ^ 1));
        let misses = buffers.iter().filter(|buffer| cache.checksum(buffer) == Some(crc32c(buffer)));
        assert_eq!(misses.count(), 1);
    }

    #[test]
    fn inserted_buffer_is_kept_until_a_part_of_it_is_used() {
        let (payload, mut cache) = (Bytes::from(noise(200)), ChecksumCache::new(1));
        cache.insert(payload.clone(), crc32c(&payload));
        cache.release_used();
        assert!(!payload.is_unique());
        cache.checksum(&payload.slice(..100));
        cache.checksum(&payload.slice(100..));
        cache.release_used();
        assert!(payload.is_unique());
    }

    #[test]
    fn many_small_entries_do_not_need_the_cache() {
        use raftyard_raft::{EntryKind, LogIndex, Term};
        let entry =
            |len| Entry { term: Term(1), index: LogIndex(1), kind: EntryKind::Command, data: noise(len).into() };
        let cache = ChecksumCache::new(100);
        assert!(!cache.covers_any((&[entry(99)], &[entry(99)]), 198));
        assert!(cache.covers_any((&[entry(1)], &[entry(100)]), 101));
    }
}
