//! Records the writes of the running command, so that they can be undone and hashed.

use crate::buffer::entry_bytes;
use crate::changes::Changes;
use raftyard_cluster::KeyRange;
use xxhash_rust::xxh3::xxh3_64;

#[derive(Default)]
pub(crate) struct CommandLog {
    /// The number of operations that the batch had before the command.
    writes: usize,
    /// The number of spans that the batch had cleared before the command.
    cleared: usize,
    /// The hashes of the key and of the value of each operation.
    hashes: Vec<(u64, u64)>,
    /// The memory of all writes of the batch, including those that were undone or overwritten.
    pub(crate) written_bytes: u64,
}

impl CommandLog {
    pub(crate) fn start(&mut self, changes: &Changes) {
        self.hashes.clear();
        self.writes = changes.writes.len();
        self.cleared = changes.cleared.len();
    }

    /// Adds a write to the batch. The key has no tag.
    #[inline]
    pub(crate) fn write(&mut self, changes: &mut Changes, key: &[u8], value: Option<&[u8]>) {
        self.written_bytes += entry_bytes(key, value);
        changes.writes.push(key, value);
    }

    pub(crate) fn undo(&self, changes: &mut Changes) {
        changes.cleared.truncate(self.cleared);
        changes.writes.truncate(self.writes);
    }

    #[inline]
    pub(crate) fn hash_write(&mut self, key: &[u8], value: Option<&[u8]>) {
        self.hashes.push((xxh3_64(key), value.map_or(1, xxh3_64)));
    }

    /// Hashes the range, because the way in which it is deleted depends on the node's files.
    pub(crate) fn hash_deletion(&mut self, range: &KeyRange) {
        let end = range.end.as_deref().map_or(0, xxh3_64);
        self.hashes.push((xxh3_64(&range.start).rotate_left(1) ^ end, 1));
    }

    /// Returns a hash of the last write to each key. It does not depend on the order of the keys, so a command may
    /// iterate over a hash map.
    #[inline]
    pub(crate) fn digest(&mut self) -> u64 {
        let combine = |&(key, value): &(u64, u64)| (key | 1).wrapping_mul(value);
        if let [only] = &self.hashes[..] {
            return combine(only);
        }

        self.hashes.sort_by_key(|(key, _)| *key);
        let last_writes = self.hashes.chunk_by(|left, right| left.0 == right.0).filter_map(<[_]>::last);
        last_writes.map(combine).fold(0, u64::wrapping_add)
    }
}
