//! The keys and values of `--store lsm`.
//!
//! A stored record consists of the log index of its write, the value, and a checksum that also covers the key. A reader
//! can therefore tell which write it has received, and whether the record is intact and belongs to its key.

use crc32c::{crc32c, crc32c_append};
use raftyard_node::entries::LogIndex;

/// The number of the partition, followed by a hash of the record's number.
pub(super) type Key = [u8; 8];

/// Returns the key of a record. Popular records have low numbers, and must not share the blocks of a table.
pub(super) fn key_of(record: u32, partitions: u32) -> Key {
    // Multiplication by an odd number is a permutation.
    let hash = record.wrapping_mul(0x9E37_79B1);
    (u64::from(record % partitions) << 32 | u64::from(hash)).to_be_bytes()
}

pub(super) fn encode(key: &[u8], version: LogIndex, value: &[u8]) -> Vec<u8> {
    let mut record = Vec::with_capacity(size_of::<u64>() + value.len() + size_of::<u32>());
    record.extend_from_slice(&version.0.to_le_bytes());
    record.extend_from_slice(value);
    record.extend_from_slice(&checksum(key, &record));
    record
}

/// Returns the index of a record's write. A missing or corrupt record has index zero, which counts as a stale read
/// because every record is preloaded.
pub(super) fn version_of(key: &[u8], record: &[u8]) -> LogIndex {
    let intact = record.split_last_chunk().filter(|(body, stored)| **stored == checksum(key, body));
    let version = intact.and_then(|(body, _)| body.first_chunk().copied());
    LogIndex(version.map_or(0, u64::from_le_bytes))
}

fn checksum(key: &[u8], body: &[u8]) -> [u8; 4] {
    crc32c_append(crc32c(key), body).to_le_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_intact_record_of_the_same_key_has_a_version() {
        let key = key_of(1, 4);
        let mut record = encode(&key, LogIndex(7), b"a value");
        assert_eq!(version_of(&key, &record), LogIndex(7));
        assert_eq!(version_of(&key_of(5, 4), &record), LogIndex(0));
        assert_eq!(version_of(&key, &[]), LogIndex(0));

        record[9] ^= 1;
        assert_eq!(version_of(&key, &record), LogIndex(0));
    }
}
