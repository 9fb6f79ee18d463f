//! State machines with their own storage, which is lost, rolled back or corrupted while the node is down. Only the affected
//! group fails, and restarting the group re-replicates it from the other members.

use raftyard::entries::{LogIndex, LogPosition, Term};
use raftyard::machine::{Base, SnapshotSink, SnapshotSource};
use raftyard::status::RoleName;
use raftyard::{Bytes, Commands, GroupConfig, GroupId, Node, NodeId, ReadMode, Responses, StateMachine};
use raftyard_testkit::cluster::{Cluster, group_config};
use raftyard_testkit::eventually;
use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The group whose storage is corrupted. It shares its node with a healthy group.
const CORRUPTED: GroupId = GroupId(1);
const HEALTHY: GroupId = GroupId(2);

/// The stored state of a node's state machines: for each group, the position of the last command and the command count.
#[derive(Clone, Default)]
struct Store(Arc<Mutex<BTreeMap<GroupId, (LogPosition, u64)>>>);

impl Store {
    fn lock_state(&self) -> MutexGuard<'_, BTreeMap<GroupId, (LogPosition, u64)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

struct Counter(GroupId, Store);

impl StateMachine for Counter {
    fn durable(&self) -> Option<Base> {
        let position = self.1.lock_state().get(&self.0).map(|(position, _)| *position).unwrap_or_default();
        Some(Base::at(position))
    }

    fn apply(&mut self, commands: Commands<'_>, _: &mut Responses) {
        for command in commands {
            let mut store = self.1.lock_state();
            let (position, count) = store.entry(self.0).or_default();
            (*position, *count) = (LogPosition { index: command.index, term: command.term }, *count + 1);
        }
    }

    fn destroy(self: Box<Self>) -> io::Result<()> {
        self.1.lock_state().remove(&self.0);
        Ok(())
    }

    fn read(&mut self, _: &Bytes) -> Bytes {
        self.1.lock_state()[&self.0].1.to_le_bytes().to_vec().into()
    }

    fn snapshot(&mut self) -> Option<Box<dyn SnapshotSource>> {
        Some(Box::new(Source(Some(self.read(&Bytes::new())))))
    }

    fn restore(&mut self) -> Option<Box<dyn SnapshotSink>> {
        Some(Box::new(Sink(self.0, self.1.clone(), Vec::new())))
    }
}

struct Source(Option<Bytes>);

impl SnapshotSource for Source {
    fn next(&mut self, _: usize) -> io::Result<Option<Bytes>> {
        Ok(self.0.take())
    }
}

struct Sink(GroupId, Store, Vec<u8>);

impl SnapshotSink for Sink {
    fn write(&mut self, chunk: &[u8]) -> io::Result<()> {
        self.2.extend_from_slice(chunk);
        Ok(())
    }

    fn finish(self: Box<Self>, base: &Base) -> io::Result<Box<dyn StateMachine>> {
        let count = u64::from_le_bytes(self.2[..].try_into().map_err(io::Error::other)?);
        self.1.lock_state().insert(self.0, (base.position, count));
        Ok(Box::new(Counter(self.0, self.1)))
    }
}

/// Three nodes, and the storage of each.
struct Fixture {
    cluster: Cluster,
    stores: [Store; 3],
    /// While set, opening a state machine of [`CORRUPTED`] panics.
    open_panics: Arc<AtomicBool>,
}

impl Fixture {
    /// Starts two groups with fifty commands each, and compacts the log of [`CORRUPTED`] on node 3.
    fn new() -> Fixture {
        let (stores, open_panics) = (<[Store; 3]>::default(), Arc::<AtomicBool>::default());
        let (shared_stores, shared_panics) = (stores.clone(), Arc::clone(&open_panics));
        let machines = move |node| {
            let (store, panics) = (shared_stores[node as usize - 1].clone(), shared_panics.load(Ordering::Relaxed));
            move |group| {
                assert!(!panics || group != CORRUPTED, "the file is corrupt");
                Counter(group, store.clone())
            }
        };
        // The tests count commands exactly, so a spurious election must not cause a retry.
        let cluster = Cluster::new(3, machines).with_default_timeouts().started();
        let config = |group| GroupConfig { preferred_leader: Some(NodeId(1)), ..group_config(group, &[1, 2, 3], &[]) };
        cluster.create_groups(&[CORRUPTED, HEALTHY].map(config));
        let fixture = Fixture { cluster, stores, open_panics };
        for group in [CORRUPTED, HEALTHY] {
            (0..50).for_each(|_| fixture.write(group));
        }
        crate::support::compact(&fixture.cluster.group(3, CORRUPTED), LogIndex(40));
        fixture
    }

    /// Applies one command through the leader.
    fn write(&self, group: GroupId) {
        self.cluster.leader(group);
    }

    /// Stops node 3, applies `corrupt` to its storage, and restarts it.
    fn restart_third(&mut self, open_panics: bool, corrupt: impl FnOnce(&Store)) -> Node {
        self.cluster.stop(3);
        corrupt(&self.stores[2]);
        self.open_panics.store(open_panics, Ordering::Relaxed);
        self.cluster.open(3).expect("the node starts")
    }
}

fn failure(node: &Node) -> String {
    let status = node.group(CORRUPTED).status().wait().expect("the group exists");
    assert_eq!(status.role, RoleName::Failed);
    status.failure.expect("the status has the failure").reason
}

fn count(node: &Node, group: GroupId) -> Option<u64> {
    let result = node.group(group).read(ReadMode::Follower, "").wait().ok()?;
    Some(u64::from_le_bytes(result.response[..].try_into().expect("8 bytes")))
}

#[test]
fn lost_or_rolled_back_storage_fails_only_its_group_and_is_repaired() {
    let older = (LogPosition { index: LogIndex(20), term: Term(1) }, 19);
    for remaining in [None, Some(older)] {
        let mut fixture = Fixture::new();
        let third = fixture.restart_third(false, |store| {
            store.lock_state().remove(&CORRUPTED);
            store.lock_state().extend(remaining.map(|remaining| (CORRUPTED, remaining)));
        });
        let reason = failure(&third);
        assert!(reason.contains("Restore a copy of the state machine's files that includes all entries"), "{reason}");
        eventually("a read of the other group", || count(&third, HEALTHY).filter(|count| *count == 50));
        third.group(CORRUPTED).restart().wait().expect("the group restarts");
        fixture.write(CORRUPTED);
        eventually("a read of the repaired group", || count(&third, CORRUPTED).filter(|count| *count == 51));
    }
}

#[test]
fn state_machine_that_cannot_be_opened_fails_only_its_group() {
    let mut fixture = Fixture::new();
    let third = fixture.restart_third(true, |_| ());
    assert_eq!(failure(&third), "the file is corrupt");
    eventually("a read of the other group", || count(&third, HEALTHY).filter(|count| *count == 50));
    assert!(third.group(CORRUPTED).restart().wait().is_err(), "the file is still corrupt");
    fixture.write(CORRUPTED);
}

/// One of the removed groups has failed, so it has no running state machine that could delete the data.
#[test]
fn removing_a_group_deletes_its_storage_but_shutdown_does_not() {
    let mut fixture = Fixture::new();
    let older = (LogPosition { index: LogIndex(20), term: Term(1) }, 19);
    let third = fixture.restart_third(false, |store| store.lock_state().extend([(CORRUPTED, older)]));
    assert_eq!(fixture.stores[2].lock_state().len(), 2);
    for (group, remaining) in [(CORRUPTED, 1), (HEALTHY, 0)] {
        third.remove_group_anyway(group).wait().expect("removed");
        assert_eq!(fixture.stores[2].lock_state().len(), remaining);
    }
    fixture.cluster.stop_all();
    assert!(
        [1, 2].iter().all(|node| fixture.stores[node - 1].lock_state().len() == 2),
        "a shutdown must not delete data"
    );
}

#[test]
fn impossible_durable_position_does_not_discard_the_log() {
    let mut fixture = Fixture::new();
    let impossible = (LogPosition { index: LogIndex(0), term: Term(1) }, 44);
    let third = fixture.restart_third(false, |store| store.lock_state().extend([(CORRUPTED, impossible)]));
    assert!(failure(&third).contains("index 0, term 1"));
    assert!(third.group(CORRUPTED).restart().wait().is_err());
    let last = third.group(CORRUPTED).status().wait().expect("the group exists").last_index;
    assert!(last >= LogIndex(50), "{last}");
}
