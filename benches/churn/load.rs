//! Generates the workload, and tracks the entries that the log must contain.

use bytes::Bytes;
use raftyard_benches::log::{Failure, Log};
use raftyard_raft::GroupId;
use raftyard_testkit::Rng;

/// Size of the pool of random bytes from which entries are sliced.
const POOL_BYTES: u64 = 4 << 20;
const VALUE_BYTES_MIN: u64 = 64;
/// One in this many groups is nearly idle: it receives a thousandth of the usual writes.
const IDLE_ONE_IN: u64 = 16;

pub(crate) struct Load {
    rng: Rng,
    pool: Bytes,
    value_bytes_max: u64,
    keep: u64,
    /// For each group, the first retained index and the next index to write.
    groups: Vec<(u64, u64)>,
    /// Number of entries written.
    pub(crate) entries: u64,
    /// Total payload bytes written.
    pub(crate) bytes: u64,
}

impl Load {
    pub(crate) fn new(groups: u64, keep: u64, value_bytes_max: u64) -> Load {
        let mut rng = Rng::new(1);
        let pool: Vec<u8> = (0..POOL_BYTES / 8).flat_map(|_| rng.next_u64().to_le_bytes()).collect();
        let groups = vec![(1, 1); groups as usize];
        Load { rng, pool: pool.into(), value_bytes_max, keep, groups, entries: 0, bytes: 0 }
    }

    /// Writes `entries` entries to random groups as one durable write.
    pub(crate) fn turn(&mut self, log: &mut Log, entries: u64) -> Result<(), Failure> {
        for _ in 0..entries {
            while !log.has_room() {
                log.turn()?;
            }
            let mut group = self.rng.below(self.groups.len() as u64);
            if group.is_multiple_of(IDLE_ONE_IN)
                && self.groups[group as usize].1 > self.keep
                && self.rng.below(1000) > 0
            {
                group = (group + 1) % self.groups.len() as u64;
            }
            let (first, next) = self.groups[group as usize];
            let data = self.data(group, next);
            self.entries += 1;
            self.bytes += data.len() as u64;
            log.record((group + 1, next, data));
            self.groups[group as usize].1 += 1;
            if next + 1 - first >= 2 * self.keep {
                log.compact(group + 1, next - self.keep);
                self.groups[group as usize].0 = next - self.keep + 1;
            }
        }
        log.turn()?;
        Ok(())
    }

    /// Derives the data of an entry from its group and index.
    fn data(&self, group: u64, index: u64) -> Bytes {
        let mut rng = Rng::new(group << 32 ^ index);
        let len = VALUE_BYTES_MIN + rng.below(self.value_bytes_max - VALUE_BYTES_MIN + 1);
        let at = rng.below(POOL_BYTES - len) as usize;
        self.pool.slice(at..at + len as usize)
    }

    /// Reads all entries back and checks them. Returns their number.
    pub(crate) fn verify(&self, log: &mut Log) -> Result<u64, Failure> {
        let Log { wal, disk, .. } = log;
        let loaded = wal.load(disk)?;
        let mut verified = 0;
        for (position, (first, next)) in self.groups.iter().enumerate() {
            let group = position as u64;
            let entries = &loaded[&GroupId(group + 1)];
            let expected = (*first..*next).map(|index| (index, self.data(group, index)));
            if !entries.iter().map(|entry| (entry.index.0, entry.data.clone())).eq(expected) {
                return Err(format!("group {} differs from the written entries", group + 1).into());
            }
            verified += entries.len() as u64;
        }
        Ok(verified)
    }
}
