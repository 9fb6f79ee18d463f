//! The orders of events that the simulator's storms reach too rarely.

use super::*;
use crate::local::Local;
use crate::partition::Fence;
use crate::range::{Descriptor, KeyRange};
use crate::testing::MemoryStore;
use raftyard_node::entries::{LogIndex, Term};
use raftyard_node::testing::TestCluster;
use raftyard_node::{GroupId, NodeId};

const LEFT: GroupId = GroupId(2);
const RIGHT: GroupId = GroupId(3);

/// A node whose commands are applied without a log.
struct Replica {
    local: Arc<Local>,
    store: MemoryStore,
}

fn members(nodes: u64) -> Members {
    Members::initial(TestCluster::new(nodes).group_of_all(LEFT).configuration)
}

impl Replica {
    /// Returns a node with one partition, whose members are on nodes 1 to 3, and which has the keys `a` and `z`.
    fn new(node: u64) -> Replica {
        let store = MemoryStore::default();
        let (local, _) = Local::load(NodeId(node), false, Box::new(store.clone())).unwrap();
        let descriptor = Descriptor { group: LEFT, range: KeyRange::default(), generation: 1, next: None };
        let create = |transaction: &mut Transaction<'_>| {
            transaction.create(Record::new(descriptor, members(3), 1));
            Ok(())
        };
        local.write(create).unwrap();
        let replica = Replica { local, store };
        for key in ["a", "z"] {
            replica.with(LEFT, |partition| partition.write(&key.into(), &"value".into(), None, LogPosition::default()));
        }
        replica
    }

    fn with(&self, group: GroupId, apply: impl FnOnce(&mut Applying<'_, '_>) -> io::Result<Reply>) -> Reply {
        let change = |transaction: &mut Transaction<'_>| {
            let hosted = transaction.get(group).unwrap();
            apply(&mut Applying { transaction, hosted, has_new_record: false })
        };
        self.local.write(change).unwrap()
    }

    fn step(&self, group: GroupId, command: Command) -> Reply {
        self.with(group, |partition| {
            let index = LogIndex(partition.hosted.position.index.0 + 1);
            partition.restructure(command, LogPosition { index, term: Term(1) })
        })
    }

    fn split(&self) {
        self.step(LEFT, Command::Split { generation: 1, key: "m".into(), child: RIGHT, leader: NodeId(1) });
    }

    /// Splits the partition, begins to merge both halves, and freezes the source.
    fn freeze(&self) -> Attempt {
        self.split();
        self.step(LEFT, Command::BeginMerge { generation: 2, source: RIGHT, source_generation: 2 });
        let Phase::Merging(attempt) = self.local.hosted(LEFT).unwrap().record.phase else {
            panic!("the merge has not begun")
        };
        self.step(RIGHT, Command::Freeze(attempt));
        attempt
    }
}

#[test]
fn a_node_outside_the_child_deletes_its_half_when_it_replays_a_split() {
    let replica = Replica::new(4);
    replica.split();
    assert!(replica.local.hosted(RIGHT).is_none());
    assert_eq!(replica.store.pairs().into_keys().collect::<Vec<_>>(), ["a"]);
}

#[test]
fn a_membership_change_in_the_target_aborts_a_merge() {
    let replica = Replica::new(1);
    let attempt = replica.freeze();
    let reply = replica.with(LEFT, |partition| {
        partition.hosted.record = Arc::new(partition.hosted.record.with_members(members(4)));
        partition.restructure(Command::CommitMerge(attempt), partition.hosted.position)
    });
    assert!(matches!(reply, Reply::Rejected(Rejection::Stale(LEFT))), "{reply:?}");
}

#[test]
fn a_frozen_source_keeps_its_data_when_its_replica_is_removed() {
    let replica = Replica::new(1);
    let (attempt, pairs) = (replica.freeze(), replica.store.pairs());
    raftyard_node::store::Store::destroy(&*replica.local, RIGHT).unwrap();
    replica.local.forget(RIGHT).unwrap();
    replica.step(LEFT, Command::CommitMerge(attempt));
    replica.local.forget(RIGHT).unwrap();
    assert!(replica.local.hosted(RIGHT).is_none());
    assert_eq!(replica.store.pairs(), pairs);
}

#[test]
fn a_reopened_node_routes_by_the_last_merge_of_its_predecessor() {
    let old = Replica::new(1);
    let attempt = old.freeze();
    let (new, _) = Local::load(NodeId(1), false, Box::new(old.store.clone())).unwrap();
    new.prepare(|_| {}).unwrap();
    old.step(LEFT, Command::CommitMerge(attempt));
    raftyard_node::store::Store::open(&*new, LEFT).unwrap();
    assert_eq!(new.routes().locate_key(b"z").unwrap().group, LEFT);
}

#[test]
fn no_epoch_ends_in_a_partition_that_does_not_serve() {
    let replica = Replica::new(1);
    let session = Some(((1, 1), 1));
    replica.with(LEFT, |partition| partition.write(&"z".into(), &"value".into(), session, LogPosition::default()));

    let attempt = replica.freeze();
    assert_eq!(replica.local.session_epochs(), [(LEFT, 0)]);

    replica.step(RIGHT, Command::Unfreeze(attempt));
    assert_eq!(replica.local.session_epochs(), [(LEFT, 0), (RIGHT, 0)]);
}

#[test]
fn a_recovery_replays_the_request_ids_after_a_relink() {
    let write = |key: &'static str, generation| {
        let fence = Fence { group: LEFT, generation, epoch: 0 };
        let token = Token::Id { id: [key.as_bytes()[0]; 16], fence, bytes_max: 1000 };
        Command::WriteUnique { key: key.into(), data: "x".into(), token }
    };
    let relink = Command::Relink { generation: 1, next: RIGHT };
    let log = [write("b", 0), write("c", 1), relink, write("c", 2), write("d", 2)];

    let entry = |(index, command)| Entry {
        term: Term(1),
        index: LogIndex(index),
        kind: EntryKind::Command,
        data: encode(command),
    };
    let replica = Replica::new(1);
    replica.local.replay_ended(LEFT, &(2..).zip(&log).map(entry).collect::<Vec<_>>()).unwrap();

    let pairs = replica.store.pairs();
    assert_eq!(pairs.keys().collect::<Vec<_>>(), ["a", "c", "d", "z"]);
    assert_eq!(pairs[&b"c"[..]], "x");
}

#[test]
fn only_large_data_shares_the_memory_of_its_entry() {
    let mut scratch = Scratch::default();

    for length in [SLICED_BYTES_MIN, SLICED_BYTES_MIN - 1] {
        let entry = Bytes::from(vec![7; 1 + length]);
        let (key, data) = scratch.arguments(&entry, &entry[..1], &entry[1..]);

        assert!(key.is_unique() && *data == entry[1..]);
        assert_eq!(data.as_ptr() == entry[1..].as_ptr(), length == SLICED_BYTES_MIN);
    }
}
