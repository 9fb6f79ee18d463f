//! An instance of the storage, together with the state that it should have.

use super::groups::{Engines, Groups};
use super::history::History;
use super::instance::{Instance, Kind, Storage};
use super::layout;
use super::outcome::{Checked, Failure, Rule, blame, require};
use super::partitions::Partitions;
use super::ranges::pairs_in;
use super::reference::{Reference, View, compute};
use super::workload::{Part, Shard, Workload};
use crate::store::PartitionStore;
use crate::store::error::StoreErrorKind;
use bytes::Bytes;
use std::io;
use std::ops::Range;
use std::sync::Arc;

pub(super) struct Replica<'a> {
    pub(super) instance: Box<dyn Instance>,
    pub(super) storage: Storage,
    pub(super) workload: &'a Workload,
    pub(super) reference: &'a Reference,
    /// The offset of each shard's data.
    pub(super) offsets: Vec<usize>,
    /// The highest offset that each engine has declared durable since it was opened or replaced.
    durable: Vec<usize>,
    /// The writes of a store that a crash may undo.
    history: History,
    /// The offsets at the last fsync, installation or removal. A crash that keeps a later write keeps these offsets.
    ordered: Vec<usize>,
    /// Whether the store had two merged shards when it was opened.
    pub(super) was_merged: bool,
    /// False for engines in memory.
    pub(super) has_positions: bool,
}

impl<'a> Replica<'a> {
    /// Opens the shards, and trusts the offsets that the storage reports.
    pub(super) fn open(storage: Storage, workload: &'a Workload, reference: &'a Reference) -> Checked<Replica<'a>> {
        require!(storage.kind() == workload.kind, Rule::Fixture, "the fixture opens different kinds of storage");
        let instance: Box<dyn Instance> = match &storage {
            Storage::Partitions(store) => Box::new(Partitions(Arc::clone(store))),
            Storage::Store(store) => Box::new(Groups(Arc::clone(store))),
            Storage::Engines(factory) => Box::new(Engines::open(Arc::clone(factory), &workload.shards)?),
        };

        let was_merged = match &storage {
            Storage::Partitions(store) if workload.is_separate => layout::divide(&**store, &workload.shards)?,
            _ => false,
        };

        let stored = instance.offsets(&workload.shards)?;
        let has_positions = stored.is_some();
        let offsets = stored.unwrap_or_else(|| vec![0; workload.shards.len()]);
        instance.sync()?;

        let history = History::new(&offsets);
        Ok(Replica {
            instance,
            storage,
            workload,
            reference,
            durable: offsets.clone(),
            ordered: offsets.clone(),
            offsets,
            history,
            was_merged,
            has_positions,
        })
    }

    /// Closes the shards, and returns the states in which they may be opened again.
    pub(super) fn close(mut self) -> (Storage, History) {
        if self.workload.kind == Kind::Engines {
            self.history = History::new(&self.durable);
            self.history.push(&self.durable, &self.offsets);
        }
        (self.storage, self.history)
    }

    pub(super) fn partition_store(&self) -> Option<&dyn PartitionStore> {
        match &self.storage {
            Storage::Partitions(store) => Some(&**store),
            _ => None,
        }
    }

    /// Returns up to `count` unapplied entries of each shard.
    pub(super) fn next_parts(&self, shards: &'a [Shard], count: usize) -> Vec<Part<'a>> {
        let next = |shard: &'a Shard| {
            let start = self.offsets[shard.number];
            let limit = shard.log.len().min(start + count);

            // A membership change ends a group's part of a batch.
            let change = (start..limit).find(|offset| shard.log[*offset].commands.is_empty());
            let end = change.filter(|_| self.workload.kind == Kind::Store).map_or(limit, |change| change + 1);
            (start < end).then_some(Part { shard, offsets: start..end })
        };

        shards.iter().filter_map(next).collect()
    }

    /// Writes a batch and checks its responses. The caller must then call `record_write`.
    pub(super) fn write(&self, parts: &[Part<'_>], before_commit: &mut dyn FnMut()) -> Checked {
        for (part, responses) in parts.iter().zip(self.instance.write(parts, before_commit)?) {
            responses.map_or(Ok(()), |responses| self.reference.check_responses(part, &responses))?;
        }
        Ok(())
    }

    pub(super) fn record_write(&mut self, parts: &[Part<'_>], is_one_batch: bool) {
        let before = self.offsets.clone();
        for part in parts {
            self.offsets[part.shard.number] = part.offsets.end;
        }

        // A `Store` may write each group's part of a batch separately.
        let is_atomic = is_one_batch && self.workload.kind == Kind::Partitions;
        let lowest = match (self.workload.is_separate, is_atomic) {
            (true, _) => &self.ordered,
            (false, true) => &self.offsets,
            (false, false) => &before,
        };
        self.history.push(lowest, &self.offsets);
    }

    /// Records an installation or a removal, which is durable at once for a group.
    pub(super) fn record_replacement(&mut self, shards: Range<usize>, offsets: &[usize]) -> Checked {
        self.offsets[shards.clone()].copy_from_slice(offsets);
        self.durable[shards].copy_from_slice(offsets);
        self.ordered.clone_from(&self.offsets);
        self.history.push(&self.offsets, &self.offsets);

        if self.workload.kind == Kind::Store { self.sync() } else { Ok(()) }
    }

    /// Records writes that have overlapped, each as its shards and their new offsets. A crash may keep any of them.
    pub(super) fn record_overlapping(&mut self, writes: &[(Range<usize>, Vec<usize>)]) {
        let before = self.offsets.clone();

        // The last combination has all writes.
        for kept in 0..1_usize << writes.len() {
            self.offsets.clone_from(&before);
            for (_, (shards, offsets)) in writes.iter().enumerate().filter(|(bit, _)| kept & 1 << bit != 0) {
                self.offsets[shards.clone()].copy_from_slice(offsets);
            }
            self.history.push(&self.offsets, &self.offsets);
        }
        self.ordered = before.iter().zip(&self.offsets).map(|(before, after)| *before.min(after)).collect();
    }

    pub(super) fn sync(&mut self) -> Checked {
        self.instance.sync()?;
        self.record_sync();
        Ok(())
    }

    pub(super) fn record_sync(&mut self) {
        self.history = History::new(&self.offsets);
        self.ordered.clone_from(&self.offsets);
    }

    /// Checks that a reopened instance is in a state that `history` allows. A lost durable write breaks `rule`.
    pub(super) fn check_recovery(&self, history: &History, rule: Rule) -> Checked {
        for (shard, offset) in self.workload.shards.iter().zip(&self.offsets) {
            require!(
                history.allows_shard(shard.number, *offset),
                rule,
                "{} opens at index {}, but was durable at index {}",
                self.workload.name(shard),
                shard.index(*offset),
                shard.index(history.synced(shard.number))
            );
        }

        require!(
            history.allows(&self.offsets),
            Rule::AtomicWrites,
            "the storage has kept part of a batch, or has kept a write although it has lost an earlier write"
        );
        Ok(())
    }

    pub(super) fn check_all_data(&self) -> Checked {
        self.workload.shards.iter().try_for_each(|shard| self.check_data(shard))
    }

    pub(super) fn check_positions(&mut self) -> Checked {
        let stored = self.instance.offsets(&self.workload.shards)?;
        require!(stored.is_some() == self.has_positions, Rule::Durability, "durable returns None only sometimes");

        for (shard, stored) in self.workload.shards.iter().zip(stored.unwrap_or_default()) {
            let applied = self.offsets[shard.number];
            require!(
                stored == applied || (stored < applied && self.workload.kind == Kind::Engines),
                None,
                "the stored position of {} is at index {} instead of {}",
                self.workload.name(shard),
                shard.index(stored),
                shard.index(applied)
            );
            self.durable[shard.number] = self.durable[shard.number].max(stored);
        }
        Ok(())
    }

    pub(super) fn check_data(&self, shard: &Shard) -> Checked {
        let offset = self.offsets[shard.number];

        self.compare(shard, offset).map_err(|Failure { rule, problem }| {
            let problem = format!("in {} at index {}, {problem}", self.workload.name(shard), shard.index(offset));
            Failure { rule, problem }
        })
    }

    fn compare(&self, shard: &Shard, offset: usize) -> Checked {
        let store = self.partition_store();
        let view = View {
            responses: self.read(shard)?,
            pairs: store.map_or(Ok(None), |store| pairs_in(store, &shard.range))?,
            checksum: self.instance.checksum(shard).and_then(compute).map_err(blame(Rule::PointInTime, "checksum"))?,
        };
        self.reference.check_view(shard, offset, &view)?;

        let Some(store) = store else { return Ok(()) };
        let has_data = store.has_data(&shard.range).map_err(blame(Rule::Removal, "has_data"))?;
        let has_pairs = view.pairs.is_some_and(|pairs| !pairs.is_empty());
        let shows_data = has_pairs || view.responses != self.reference.view(shard, 0).responses;

        require!(has_data || !shows_data, Rule::Removal, "has_data returns false although the range has data");
        require!(!has_data || offset > 0, Rule::Removal, "has_data returns true although the range should be empty");
        Ok(())
    }

    /// Runs the queries of a shard. A partition store may answer with `BadQuery`, for example for an absent key.
    pub(super) fn read(&self, shard: &Shard) -> io::Result<Vec<Bytes>> {
        let is_answer = |error: &io::Error| {
            self.workload.kind == Kind::Partitions && StoreErrorKind::of(error) == Some(StoreErrorKind::BadQuery)
        };
        let read = |query| match self.instance.read(shard, query) {
            Err(error) if is_answer(&error) => Ok(Bytes::from_static(b"<BadQuery>")),
            result => result,
        };

        shard.queries.iter().map(read).collect()
    }
}
