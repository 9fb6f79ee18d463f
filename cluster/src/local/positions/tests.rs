use super::*;
use crate::local::fixtures::Concurrent;
use crate::local::gate::Scope;
use crate::local::{Hosted, Local, NodeMetadata, Transaction, load_records};
use crate::partition::{Members, Record};
use crate::range::{Descriptor, KeyRange};
use crate::store::PartitionStore;
use crate::testing::MemoryStore;
use raftyard_node::NodeId;
use raftyard_node::testing::TestCluster;
use raftyard_testkit::Rng;
use std::sync::Arc;

/// A node that stores partitions without a log.
struct Partitions {
    local: Arc<Local>,
    store: MemoryStore,
    members: Members,
}

impl Partitions {
    fn new() -> Partitions {
        let store = MemoryStore::default();
        let (local, _) = Local::load(NodeId(1), false, Box::new(store.clone())).unwrap();
        let members = Members::initial(TestCluster::new(1).group_of_all(GroupId(2)).configuration);
        Partitions { local, store, members }
    }

    /// Gives the store format 2.
    fn upgrade(&self) {
        let promise = |transaction: &mut Transaction<'_>| {
            transaction.store_metadata(&NodeMetadata::default());
            Ok(())
        };
        self.local.write(promise).unwrap();
    }

    fn restart(&mut self) {
        self.local = Local::load(NodeId(1), false, Box::new(self.store.clone())).unwrap().0;
    }

    /// Sets the applied indexes in one write. `None` deletes a partition.
    fn write(&self, changes: impl IntoIterator<Item = (u64, Option<u64>)>) {
        let write = |transaction: &mut Transaction<'_>| {
            for (group, index) in changes {
                let Some(index) = index else {
                    transaction.delete(GroupId(group))?;
                    continue;
                };
                if transaction.get(GroupId(group)).is_none() {
                    let range = KeyRange { start: vec![group as u8].into(), end: Some(vec![group as u8 + 1].into()) };
                    let descriptor = Descriptor { group: GroupId(group), range, generation: 1, next: None };
                    transaction.create(Record::new(descriptor, self.members.clone(), 1));
                }
                let position = LogPosition { index: LogIndex(index), term: Term(1) };
                transaction.advance(Hosted { position, ..transaction.get(GroupId(group)).unwrap() });
            }
            Ok(())
        };
        self.local.write(write).unwrap();
    }

    fn stored_indexes(&self) -> OrderedMap<u64, u64> {
        let table = load_records(self.store.records().unwrap()).unwrap().table;
        table.values().map(|hosted| (hosted.record.group().0, hosted.position().index.0)).collect()
    }
}

#[test]
fn a_restart_finds_the_last_position_of_every_partition() {
    for seed in 0..24 {
        let (mut partitions, mut rng, mut expected) = (Partitions::new(), Rng::new(seed), OrderedMap::new());
        // A decrease causes a checkpoint, so it must be rare in some runs.
        let (has_deltas, rarity) = (seed % 3 > 0, if seed % 2 == 0 { 20 } else { 1000 });
        for step in 0..200 {
            if has_deltas && step == 20 {
                partitions.upgrade();
            }
            if rng.below(30) == 0 {
                partitions.restart();
            }
            let mut changes = Vec::new();
            for _ in 0..=rng.below(8) {
                // The groups belong to two blocks, and some of them are rarely written to.
                let groups = if rng.below(30) == 0 { 20 } else { 10 };
                let group = BLOCK_GROUPS - 5 + rng.below(groups);
                let index = match rng.below(rarity) {
                    0 => None,
                    1 => Some(1),
                    _ => Some(expected.get(&group).map_or(1, |index| index + 1)),
                };
                expected.remove(&group);
                expected.extend(index.map(|index| (group, index)));
                changes.push((group, index));
            }
            partitions.write(changes);
            assert_eq!(partitions.stored_indexes(), expected, "seed {seed}");
        }
        partitions.write(expected.into_keys().map(|group| (group, None)));
        let remaining = partitions.store.records().unwrap().len();
        assert_eq!(remaining, 1 + usize::from(has_deltas), "only the node's own records remain, with seed {seed}");
    }
}

#[test]
fn in_format_2_most_writes_change_one_record_and_the_records_do_not_accumulate() {
    let (partitions, groups) = (Partitions::new(), BLOCK_GROUPS..4 * BLOCK_GROUPS);
    partitions.upgrade();
    let mut changed = Vec::new();
    for index in 1..200 {
        let before = partitions.store.records().unwrap();
        partitions.write(groups.clone().map(|group| (group, Some(index))));
        let after = partitions.store.records().unwrap();
        changed.push(after.iter().filter(|record| !before.contains(record)).count());
        assert!(after.len() < groups.clone().count() + 40);
    }
    assert!(changed.iter().filter(|count| **count == 1).count() > 190, "{changed:?}");
}

#[test]
fn a_routine_checkpoint_deletes_the_deltas_only_if_writes_can_overlap() {
    for is_concurrent in [false, true] {
        let mut partitions = Partitions::new();
        partitions.upgrade();
        if is_concurrent {
            partitions.local = Local::load(NodeId(1), false, Box::new(Concurrent::of(&partitions.store))).unwrap().0;
        }

        let mut record_counts = Vec::new();
        for index in 2..300 {
            partitions.write([(2, Some(index)), (3, Some(index))]);
            record_counts.push(partitions.store.records().unwrap().len());
        }
        assert_eq!(record_counts.is_sorted(), !is_concurrent);

        partitions.local.forget(GroupId(2)).unwrap();
        partitions.write([(2, Some(1))]);
        assert_eq!(partitions.stored_indexes(), [(2, 1), (3, 299)].into());
    }
}

#[test]
fn a_write_to_many_partitions_changes_one_record_per_block() {
    let (partitions, groups) = (Partitions::new(), BLOCK_GROUPS..4 * BLOCK_GROUPS);
    partitions.write(groups.clone().map(|group| (group, Some(1))));
    let before = partitions.store.records().unwrap();
    partitions.write(groups.map(|group| (group, Some(2))));
    let after = partitions.store.records().unwrap();
    assert_eq!(after.iter().filter(|record| !before.contains(record)).count(), 3);
}

#[test]
fn a_block_with_an_invalid_group_id_is_corrupt() {
    for (number, offset) in [(u64::MAX, 0), (1, BLOCK_GROUPS as u8)] {
        let block: Block = vec![(offset, LogIndex(1), Term(1))];
        let error = StoredPositions::default().read_block(number, &encode(&block)).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::InvalidData);
    }
}

#[test]
fn a_concurrent_write_stores_only_the_positions_of_its_own_partitions() {
    let partitions = Partitions::new();
    partitions.write((2..8).map(|group| (group, Some(1))));
    let changes = [2, 3, 4].map(|group| (GroupId(group), Some(LogPosition { index: LogIndex(2), term: Term(1) })));
    let mut records = Changes::new();
    store(&partitions.local.table(), &changes, false, &mut records);
    assert!(records.keys().eq(&changes.map(|(group, _)| Key::Position(group))));
}

#[test]
fn checkpoints_and_deletions_overlap_with_a_write_that_lowers_a_position() {
    let partitions = Partitions::new();
    partitions.upgrade();
    partitions.write((2..7).map(|group| (group, Some(9))));
    let (local, _) = Local::load(NodeId(1), false, Box::new(Concurrent::of(&partitions.store))).unwrap();
    let at = |index| LogPosition { index: LogIndex(index), term: Term(1) };

    let write_batch = |groups: [u64; 2], index| {
        let groups = groups.map(GroupId);
        local.write_in(&|| Scope::Batch(groups.to_vec()), |transaction| {
            groups.into_iter().for_each(|group| transaction.set_position(group, at(index)));
            transaction.reserve_delta(groups.len())
        })
    };
    let write_others = || {
        write_batch([5, 6], 10)?;
        local.forget(GroupId(6))?;
        (10..=1000).try_for_each(|index| write_batch([3, 4], index))
    };

    let lower = |transaction: &mut Transaction<'_>| {
        transaction.advance(Hosted { position: at(1), ..transaction.get(GroupId(2)).unwrap() });
        transaction.commit_with(|records| {
            write_others()?;
            assert_eq!(partitions.stored_indexes()[&2], 9);
            partitions.store.begin()?.commit(records)
        })
    };
    local.write_group(GroupId(2), lower).unwrap();

    assert_eq!(partitions.stored_indexes(), [(2, 1), (3, 1000), (4, 1000), (5, 10)].into());
    assert!(partitions.store.records().unwrap().len() < 300, "the deltas accumulate");
}

#[test]
fn lowering_a_position_deletes_a_delta_that_its_core_has_not_reported() {
    let mut partitions = Partitions::new();
    partitions.upgrade();
    partitions.write([(2, Some(9)), (3, Some(9))]);
    partitions.local = Local::load(NodeId(1), false, Box::new(Concurrent::of(&partitions.store))).unwrap().0;

    let groups = [2, 3].map(GroupId);
    let at = |index| LogPosition { index: LogIndex(index), term: Term(1) };
    let batch = |transaction: &mut Transaction<'_>| {
        groups.into_iter().for_each(|group| transaction.set_position(group, at(10)));
        transaction.reserve_delta(groups.len())
    };
    partitions.local.write_in(&|| Scope::Batch(groups.to_vec()), batch).unwrap();

    let lower = |transaction: &mut Transaction<'_>| {
        transaction.advance(Hosted { position: at(1), ..transaction.get(GroupId(2)).unwrap() });
        Ok(())
    };
    partitions.local.write_group(GroupId(2), lower).unwrap();

    assert_eq!(partitions.stored_indexes(), [(2, 1), (3, 10)].into());
}
