//! The benchmark cases for both logs, and their load generator.

use bytes::Bytes;
use raftyard_testkit::Rng;
use serde::Serialize;
use std::fmt;

/// Number of groups in the cases with many groups.
pub(crate) const GROUPS_MANY: u64 = 10_000;
/// Number of entries per durable write in the batched cases. Each entry belongs to a different group.
const ENTRIES_BATCHED: u64 = 64;
/// Size of the pool of random bytes from which payloads are sliced. It is larger than a compressor's window, but small enough
/// to stay in the CPU cache, like an entry that has just arrived from a socket.
const POOL_BYTES: usize = 1 << 20;

/// One benchmark case.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct Case {
    /// Each writer waits until its write is durable before it starts the next.
    pub(crate) writers: u64,
    pub(crate) value_bytes: usize,
    /// Number of groups, which are divided among the writers. A value of 1 means one group per writer, because raft-engine
    /// allows concurrent writes only to different groups.
    pub(crate) groups: u64,
    /// Number of entries per write. Each entry belongs to a different group.
    pub(crate) entries: u64,
}

impl fmt::Display for Case {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let plural = if self.writers == 1 { "writer" } else { "writers" };
        write!(f, "{} {plural}, {} B, ", self.writers, self.value_bytes)?;
        match (self.entries, self.groups) {
            (1, 1) => f.write_str("a group each"),
            (1, groups) => write!(f, "{groups} groups"),
            (entries, groups) => write!(f, "batches of {entries}, {groups} groups"),
        }
    }
}

/// Returns all cases, in the order of the report.
pub(crate) fn all() -> Vec<Case> {
    let mut cases = Vec::new();
    for value_bytes in [128, 1024] {
        for groups in [1, GROUPS_MANY] {
            for writers in [1, 16, 64] {
                cases.push(Case { writers, value_bytes, groups, entries: 1 });
            }
        }
    }
    for writers in [1, 16, 64] {
        cases.push(Case { writers, value_bytes: 128, groups: GROUPS_MANY, entries: ENTRIES_BATCHED });
    }
    cases
}

impl Case {
    /// Bytes of payload in one write.
    pub(crate) fn payload_bytes(&self) -> u64 {
        self.entries * self.value_bytes as u64
    }
}

/// Random bytes from which payloads are sliced. They must not repeat within a batch, because raft-engine compresses batches.
#[derive(Clone)]
pub(crate) struct Payloads(Bytes);

impl Payloads {
    pub(crate) fn new() -> Payloads {
        let mut rng = Rng::new(1);
        let words = (0..POOL_BYTES / 8).flat_map(|_| rng.next_u64().to_le_bytes());
        Payloads(words.collect::<Vec<_>>().into())
    }

    fn slice_random(&self, rng: &mut Rng, len: usize) -> Bytes {
        let at = rng.below((POOL_BYTES - len) as u64) as usize;
        self.0.slice(at..at + len)
    }
}

/// Generates the entries of one writer, for groups that no other writer uses.
pub(crate) struct Writer {
    payloads: Payloads,
    rng: Rng,
    value_bytes: usize,
    first_group: u64,
    stride: u64,
    /// The next index of each of its groups.
    next: Vec<u64>,
    /// The group of the next entry, as an index into `next`.
    position: usize,
}

impl Writer {
    pub(crate) fn new(case: &Case, number: u64, payloads: &Payloads) -> Writer {
        let groups = if case.groups == 1 { 1 } else { (case.groups - number).div_ceil(case.writers) };
        Writer {
            payloads: payloads.clone(),
            rng: Rng::new(0x5eed ^ number << 32),
            value_bytes: case.value_bytes,
            first_group: 1 + number,
            stride: case.writers,
            next: vec![1; groups as usize],
            position: 0,
        }
    }

    /// Chooses the first group of the next write. The write's entries belong to consecutive groups.
    pub(crate) fn start_write(&mut self) {
        self.position = self.rng.index(self.next.len());
    }

    /// Group, index and payload of the next entry.
    pub(crate) fn next_entry(&mut self) -> (u64, u64, Bytes) {
        let group = self.first_group + self.stride * self.position as u64;
        let index = self.next[self.position];
        self.next[self.position] += 1;
        self.position = if self.position + 1 == self.next.len() { 0 } else { self.position + 1 };
        (group, index, self.payloads.slice_random(&mut self.rng, self.value_bytes))
    }

    /// The groups of the next entries.
    pub(crate) fn next_groups(&self, entries: usize) -> impl Iterator<Item = u64> {
        let positions = (self.position..self.next.len()).chain(0..self.position).take(entries);
        positions.map(|position| self.first_group + self.stride * position as u64)
    }

    /// Returns the number of groups of this writer.
    pub(crate) fn groups(&self) -> usize {
        self.next.len()
    }
}
