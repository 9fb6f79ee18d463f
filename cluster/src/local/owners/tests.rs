use super::*;
use crate::local::fixtures::Concurrent;
use crate::local::{Local, NodeMetadata, Transaction, load_records};
use crate::partition::{Fence, Members, Token};
use crate::range::Descriptor;
use crate::store::PartitionStore;
use crate::testing::MemoryStore;
use raftyard_node::NodeId;
use raftyard_node::entries::{LogIndex, LogPosition, Term};
use raftyard_node::testing::TestCluster;
use std::sync::Arc;

const GROUPS: [GroupId; 3] = [GroupId(2), GroupId(3), GroupId(4)];

/// Starts a node, which creates its partitions in its first start.
fn start(store: &MemoryStore, commits_separately: bool) -> Arc<Local> {
    let store = Concurrent { commits_separately, ..Concurrent::of(store) };
    let (local, _) = Local::load(NodeId(1), false, Box::new(store)).unwrap();
    let members = Members::initial(TestCluster::new(1).group_of_all(GROUPS[0]).configuration);

    let create = |transaction: &mut Transaction<'_>| {
        if !transaction.is_store_new() {
            return;
        }

        transaction.store_metadata(&NodeMetadata::default());
        for group in GROUPS {
            let range = KeyRange::with_prefix(vec![group.0 as u8]);
            transaction.create(Record::new(Descriptor { group, range, generation: 1, next: None }, members.clone(), 1));
        }
    };
    local.prepare(create).unwrap();
    local
}

fn token(index: u64) -> Token {
    Token::Id { id: u128::from(index).to_le_bytes(), fence: Fence::default(), bytes_max: 1 << 20 }
}

/// Stores one exactly-once command in every partition, in one write.
fn write(local: &Local, index: u64, is_checked: bool) {
    let change = |transaction: &mut Transaction<'_>| {
        for group in GROUPS {
            transaction.record_response(group, &token(index), &[group.0 as u8], b"response", is_checked);
            transaction.set_position(group, LogPosition { index: LogIndex(index), term: Term(1) });
        }
        Ok(())
    };
    local.write(change).unwrap();
}

fn has_key(store: &MemoryStore, is_wanted: impl Fn(Key) -> bool) -> bool {
    store.records().unwrap().iter().any(|(key, _)| is_wanted(decode(key).unwrap()))
}

fn has_partition_journal(store: &MemoryStore) -> bool {
    has_key(store, |key| matches!(key, Key::PartitionJournal(..)))
}

#[test]
fn a_store_that_changes_its_kind_keeps_its_positions_and_sessions() {
    let store = MemoryStore::default();
    let mut has_used_partition_journal = false;
    let mut index = 1;

    for commits_separately in [false, true, false, true, true, false] {
        let local = start(&store, commits_separately);

        for _ in 0..25 {
            index += 1;
            write(&local, index, true);
            has_used_partition_journal |= has_partition_journal(&store);
            assert!(commits_separately || index > 26 || !has_used_partition_journal);

            let loaded = load_records(store.records().unwrap()).unwrap();
            for group in GROUPS {
                let tables = loaded.aux_states.get(&group).unwrap().dedup.tables();
                assert!((2..=index).all(|id| tables.find_id(&u128::from(id).to_le_bytes()).is_some()));
                assert_eq!(loaded.table.get(group).unwrap().position().index, LogIndex(index));
            }
        }
        assert_eq!(has_key(&store, Key::is_packed), !commits_separately);
    }
    assert!(has_used_partition_journal);

    let local = start(&store, true);
    GROUPS.into_iter().for_each(|group| local.forget(group).unwrap());
    assert!(!has_key(&store, |key| key.partition().is_some()));
}

#[test]
fn commands_of_the_previous_release_cause_no_record_that_it_cannot_read() {
    let store = MemoryStore::default();
    let local = start(&store, true);

    for index in 2..50 {
        write(&local, index, false);
        assert!(!has_partition_journal(&store));
    }
}
