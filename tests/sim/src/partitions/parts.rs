//! Builds the states that a crash may leave of a store that commits partitions separately.

use bytes::Bytes;
use raftyard_cluster::testing::MemoryStore;
use raftyard_cluster::{KeyRange, PartitionStore, RecordChange, Request};
use raftyard_raft::GroupId;
use raftyard_testkit::Rng;
use std::collections::BTreeMap;
use std::io;

/// The choices below repeat after this many seeds. No other choice that depends on the seed has this period.
const SEEDS_PER_CYCLE: u64 = 13;

/// Whether the stores of a schedule commit partitions separately, in most starts of their nodes.
pub(super) const fn has_separate_commits(seed: u64) -> bool {
    seed % SEEDS_PER_CYCLE >= 9
}

/// Whether a schedule aims crashes at splits and merges. Such schedules have both kinds of store.
pub(super) const fn has_aimed_crashes(seed: u64) -> bool {
    has_separate_commits(seed) || seed % SEEDS_PER_CYCLE < 2
}

/// A partition, or `None` for the node.
type Owner = Option<GroupId>;

/// The changes of one batch, by owner.
#[derive(Debug, Default)]
pub(super) struct Parts {
    by_owner: BTreeMap<Owner, Part>,
    /// The partition of the last command.
    current: Owner,
}

#[derive(Debug, Default)]
struct Part {
    /// The key and the data of each command.
    commands: Vec<(Bytes, Bytes)>,
    cleared: Vec<KeyRange>,
    records: Vec<RecordChange>,
}

/// The separate commits since the last write that was either ordered or synced.
#[derive(Debug)]
pub(super) struct Unordered {
    /// The state before those commits.
    pub(super) base: MemoryStore,
    /// The parts of each owner, with the numbers of their writes.
    parts: BTreeMap<Owner, Vec<(u64, Part)>>,
}

impl Parts {
    pub(super) fn add_command(&mut self, command: Request<'_>) {
        // An injected flaw names no partition, and belongs to the command before it.
        if command.partition != GroupId(0) {
            self.current = Some(command.partition);
        }
        self.by_owner.entry(self.current).or_default().commands.push((command.key.clone(), command.data.clone()));
    }

    /// Adds the records, and the ranges that the batch has cleared.
    pub(super) fn complete(&mut self, cleared: &[KeyRange], records: &[RecordChange]) {
        for record in records {
            self.by_owner.entry(record.partition()).or_default().records.push(record.clone());
        }

        if let Some(part) = self.by_owner.values_mut().next() {
            part.cleared.extend_from_slice(cleared);
        }
    }

    /// Drops all parts but the first. Returns whether there were others.
    pub(super) fn tear(&mut self) -> bool {
        let first = self.by_owner.pop_first();
        let others = std::mem::replace(&mut self.by_owner, first.into_iter().collect());
        !others.is_empty()
    }

    pub(super) fn write_to(&self, store: &MemoryStore) -> io::Result<()> {
        self.by_owner.values().try_for_each(|part| part.write_to(store))
    }
}

impl Part {
    fn write_to(&self, store: &MemoryStore) -> io::Result<()> {
        let mut batch = store.begin()?;

        for (key, data) in &self.commands {
            batch.apply(Request::new(key, data, &KeyRange::default()))?;
        }
        for range in &self.cleared {
            batch.clear(range)?;
        }
        batch.commit(&self.records)
    }
}

impl Unordered {
    pub(super) const fn new(base: MemoryStore) -> Unordered {
        Unordered { base, parts: BTreeMap::new() }
    }

    pub(super) fn add(&mut self, number: u64, parts: Parts) {
        for (owner, part) in parts.by_owner {
            self.parts.entry(owner).or_default().push((number, part));
        }
    }

    /// Notes that a sync has covered the writes up to `last`.
    pub(super) fn settle(&mut self, last: u64) {
        for parts in self.parts.values_mut() {
            for (_, part) in parts.extract_if(.., |(number, _)| *number <= last) {
                part.write_to(&self.base).expect("the store is in memory");
            }
        }
    }

    /// Keeps a random prefix of each owner's parts. Also returns whether a store that commits all partitions together
    /// could not have left that state.
    pub(super) fn crash(self, rng: &mut Rng) -> (MemoryStore, bool) {
        let mut last_kept = 0;
        let mut first_lost = u64::MAX;

        for parts in self.parts.values() {
            let count = [0, parts.len(), rng.index(parts.len() + 1)][rng.index(3)];
            let (kept, lost) = parts.split_at(count);

            for (number, part) in kept {
                part.write_to(&self.base).expect("the store is in memory");
                last_kept = last_kept.max(*number);
            }
            first_lost = lost.first().map_or(first_lost, |(number, _)| first_lost.min(*number));
        }
        (self.base, first_lost <= last_kept)
    }
}
