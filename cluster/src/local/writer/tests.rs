use super::*;
use crate::local::Transaction;
use crate::local::fixtures::Concurrent;
use crate::partition::{Members, Record};
use crate::range::{Descriptor, KeyRange};
use crate::store::PartitionStore;
use crate::testing::MemoryStore;
use raftyard_node::NodeId;
use raftyard_node::store::Store;
use raftyard_node::testing::TestCluster;
use std::sync::Arc;
use std::time::Duration;

const LEFT: GroupId = GroupId(2);
const RIGHT: GroupId = GroupId(3);

fn load(store: impl PartitionStore) -> Arc<Local> {
    Local::load(NodeId(1), false, Box::new(store)).unwrap().0
}

fn two_partitions() -> MemoryStore {
    let members = Members::initial(TestCluster::new(1).group_of_all(LEFT).configuration);
    let create = |transaction: &mut Transaction<'_>| {
        for (group, range) in [(LEFT, KeyRange::new("a", "m")), (RIGHT, KeyRange::new("m", "z"))] {
            let descriptor = Descriptor { group, range, generation: 1, next: None };
            transaction.create(Record::new(descriptor, members.clone(), 1));
        }
    };

    let store = MemoryStore::default();
    load(store.clone()).prepare(create).unwrap();
    store
}

#[test]
fn replicas_are_removed_from_a_full_store_that_accepts_only_deletions() {
    let store = two_partitions();
    let local = load(Concurrent { is_full: true, ..Concurrent::of(&store) });

    local.destroy(LEFT).unwrap();
    local.forget(RIGHT).unwrap();

    assert_eq!(store.records().unwrap().len(), 1, "only the owner remains");
}

#[test]
fn a_failed_view_makes_no_write_wait_for_another_partition() {
    let local = load(Concurrent::of(&two_partitions()));
    let (sender, written) = flume::bounded(1);

    std::thread::scope(|scope| {
        let long_write = |_: &mut Transaction<'_>| {
            scope.spawn(|| {
                assert!(local.snapshot(RIGHT).is_err());
                assert!(local.checksum(RIGHT).is_err());
                sender.send(local.probe()).unwrap();
            });
            written.recv_timeout(Duration::from_secs(30)).map_err(io::Error::other)?
        };
        local.write_group(LEFT, long_write).unwrap();
    });
}

#[test]
fn a_new_copy_is_not_quarantined_for_the_damage_of_its_predecessor() {
    static IS_REPLACED: AtomicBool = AtomicBool::new(false);
    static HAS_ANSWERED: AtomicBool = AtomicBool::new(false);

    let known_damage = |range: &KeyRange| {
        let is_damaged = range.contains(b"x") || !IS_REPLACED.load(Ordering::SeqCst);
        HAS_ANSWERED.store(true, Ordering::SeqCst);
        is_damaged
    };
    let local = load(Concurrent { known_damage: Some(known_damage), ..Concurrent::of(&two_partitions()) });

    std::thread::scope(|scope| {
        let replace = |_: &mut Transaction<'_>| {
            scope.spawn(|| local.quarantine_known_damage().unwrap());
            raftyard_testkit::wait_until("the store has answered", || HAS_ANSWERED.load(Ordering::SeqCst));

            IS_REPLACED.store(true, Ordering::SeqCst);
            Ok(())
        };
        local.write_group(LEFT, replace).unwrap();
    });

    let quarantined = local.quarantined_partitions();
    assert!(quarantined.iter().map(|(partition, _)| partition.group).eq([RIGHT]), "{quarantined:?}");
}

#[test]
fn the_events_of_overlapping_writes_do_not_overlap() {
    static IN_HANDLER: Mutex<()> = Mutex::new(());

    let slow_handler = || {
        let _guard = IN_HANDLER.try_lock().unwrap();
        std::thread::sleep(Duration::from_millis(50));
    };
    let local = &load(Concurrent { on_event: Some(slow_handler), ..Concurrent::of(&two_partitions()) });

    std::thread::scope(|scope| {
        for group in [LEFT, RIGHT] {
            scope.spawn(move || local.destroy(group).unwrap());
        }
    });
}
