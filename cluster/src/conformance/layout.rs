//! The records from which a store that commits partitions separately learns the ranges of its partitions.
//!
//! Every shard is a partition, except while a step has merged two shards. A record of the node changes together with
//! the ranges, so that each such write involves both kinds of owner.

use super::outcome::{Checked, Rule, require};
use super::partitions::descriptor;
use super::workload::{Shard, range_of};
use crate::codec::encode;
use crate::erased::OrderedMap;
use crate::local::RecordKey;
use crate::partition::{Members, Phase, Record};
use crate::store::{PartitionStore, RecordChange};
use bytes::Bytes;
use raftyard_node::Configuration;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Layout {
    /// The store has no partitions yet.
    Empty,
    Divided,
    /// The shard with this number has absorbed its right neighbour.
    Merged(usize),
}

/// Makes every shard a partition, by creating all of them or by a split. Returns whether a split was needed.
pub(super) fn divide(store: &dyn PartitionStore, shards: &[Shard]) -> Checked<bool> {
    let old = take(&mut store.records()?.into_iter().collect(), shards)?;

    change(store, shards, old, Layout::Divided)?;
    Ok(matches!(old, Layout::Merged(_)))
}

/// Merges shard `left` with its right neighbour.
pub(super) fn merge(store: &dyn PartitionStore, shards: &[Shard], left: usize) -> Checked {
    change(store, shards, Layout::Divided, Layout::Merged(left))
}

/// Removes the records of the layout from `stored`, and returns that layout.
pub(super) fn take(stored: &mut OrderedMap<Bytes, Bytes>, shards: &[Shard]) -> Checked<Layout> {
    let mut found = records_of(shards, Layout::Empty);
    for record in &mut found {
        record.value = stored.remove(&record.key);
    }

    let mut layouts = [Layout::Empty, Layout::Divided].into_iter().chain((0..shards.len() - 1).map(Layout::Merged));
    let layout = layouts.find(|layout| records_of(shards, *layout) == found);
    require!(layout.is_some(), Rule::AtomicWrites, "the store has kept only a part of a split or a merge");
    Ok(layout.unwrap_or(Layout::Empty))
}

fn change(store: &dyn PartitionStore, shards: &[Shard], old: Layout, new: Layout) -> Checked {
    let stored = records_of(shards, old);
    let mut changes = records_of(shards, new);
    changes.retain(|record| !stored.contains(record));

    if !changes.is_empty() {
        store.begin()?.commit(&changes)?;
    }
    Ok(())
}

fn records_of(shards: &[Shard], layout: Layout) -> Vec<RecordChange> {
    let change =
        |key: RecordKey, value| RecordChange { key: encode(&key), value: (layout != Layout::Empty).then_some(value) };
    let mut records = vec![change(RecordKey::SeenHead, encode(&(layout == Layout::Divided)))];

    for shard in shards {
        let mut record = Record::new(descriptor(shard), Members::initial(Configuration::joining()), 1);
        match layout {
            Layout::Merged(left) if shard.number == left => record.descriptor.range = range_of(&shards[left..left + 2]),
            Layout::Merged(left) if shard.number == left + 1 => record.phase = Phase::Merged,
            _ => {}
        }
        records.push(change(RecordKey::Partition(shard.group), encode(&(record, false))));
    }
    records
}
