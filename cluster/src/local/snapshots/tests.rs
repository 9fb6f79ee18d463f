use super::*;
use crate::NodeCondition;
use crate::environment::Host;
use crate::local::fixtures::{Concurrent, Failure};
use crate::partition::{Attempt, Content, Members, Query};
use crate::range::Descriptor;
use crate::store::PartitionStore;
use crate::store::error::StoreErrorKind;
use crate::testing::MemoryStore;
use crate::vitals::Space;
use raftyard_node::NodeId;
use raftyard_node::entries::{LogIndex, LogPosition, Term};
use raftyard_node::store::Store;
use raftyard_node::testing::TestCluster;
use raftyard_testkit::wait_until;
use std::sync::{OnceLock, Weak};
use std::time::Duration;

/// A node of a `Cluster` that has these partitions.
fn node_with(node: u64, records: &[&Record]) -> Arc<Local> {
    node_with_store(node, MemoryStore::default(), records)
}

fn node_with_store(node: u64, store: impl PartitionStore, records: &[&Record]) -> Arc<Local> {
    let (local, _) = Local::load(NodeId(node), true, Box::new(store)).unwrap();
    let create = |transaction: &mut Transaction<'_>| {
        records.iter().for_each(|record| transaction.create(Record::clone(record)));
        Ok(())
    };
    local.write(create).unwrap();
    local
}

/// A partition on nodes 1 to 3 that has all keys.
fn only_partition() -> Record {
    let descriptor = Descriptor { group: GroupId(2), range: KeyRange::default(), generation: 1, next: None };
    Record::new(descriptor, Members::initial(TestCluster::new(3).group_of_all(GroupId(2)).configuration), 1)
}

fn split(parent: &Record, key: &'static str, child: u64) -> [Record; 2] {
    parent.split(parent.descriptor.generation, &key.into(), GroupId(child), NodeId(2)).unwrap()
}

/// Returns the target and the source just before their merge commits.
fn freeze(target: &Record, source: &Record) -> [Record; 2] {
    let generation = source.descriptor.generation;
    let attempt = Attempt { target: target.group(), index: LogIndex(5), source: source.group(), generation };
    [target.with_phase(Phase::Merging(attempt)), source.freeze(attempt).unwrap()]
}

fn is_deferred(local: &Local, record: &Record) -> bool {
    matches!(local.offer(record.group(), &encode(record)).unwrap(), Offer::Later)
}

/// Installs a snapshot without data.
fn install_empty(local: &Local, record: &Record) {
    install_with_header(local, record, &encode(record));
}

fn install_with_header(local: &Local, record: &Record, header: &[u8]) {
    let sessions = crate::local::aux_state::AuxState::default().encode();
    let mut source = Source::new(&sessions, Some(MemoryStore::default().snapshot(&record.descriptor.range).unwrap()));
    let Offer::Accept(mut sink) = local.offer(record.group(), header).unwrap() else {
        panic!("the snapshot was not accepted");
    };
    while let Some(chunk) = source.next(1024).unwrap() {
        sink.write(&chunk).unwrap();
    }
    let position = LogPosition { index: LogIndex(20), term: Term(2) };
    sink.finish(&Base { position, ..Base::initial(Arc::clone(&record.members.configuration)) }).unwrap();
}

#[test]
fn a_snapshot_that_skips_a_split_waits_until_the_child_has_a_leader_and_a_sound_copy() {
    let [parent, child] = split(&only_partition(), "m", 3);
    let local = node_with(1, &[&only_partition()]);
    assert!(is_deferred(&local, &parent), "the child is unknown");
    assert!(is_deferred(&local, &child), "the local parent covers the child");
    assert!(is_deferred(&local, &parent), "the child has no leader");
    local.on_leader_change(child.group(), Some(NodeId(2)));
    assert!(is_deferred(&local, &parent), "the leader may be quarantined");

    local.activities().note_other_copies(parent.group(), parent.descriptor.generation);
    assert!(!is_deferred(&local, &parent));
}

#[test]
fn a_replica_that_was_reopened_over_its_data_defers_snapshots() {
    let record = only_partition();
    let local = node_with(1, &[&record]);
    local.open(record.group()).unwrap();
    assert!(!is_deferred(&local, &record));

    local.activities().defer_snapshots(record.group(), std::time::Duration::from_secs(1));
    assert!(is_deferred(&local, &record));
}

#[test]
fn a_snapshot_that_skips_two_merges_releases_the_pinned_source() {
    let [left, rest] = split(&only_partition(), "h", 3);
    let [middle, right] = split(&rest, "p", 4);
    let [target, source] = freeze(&left, &middle);
    let local = node_with(1, &[&target, &source, &right]);
    install_empty(&local, &left.absorb(&middle).absorb(&right));
    let phases = [2, 3, 4].map(|group| local.hosted(GroupId(group)).unwrap().record.phase);
    assert_eq!(phases, [Phase::Serving, Phase::Merged, Phase::Merged]);
}

#[test]
fn a_snapshot_that_skips_an_aborted_merge_keeps_the_source() {
    let [left, right] = split(&only_partition(), "h", 3);
    let [target, source] = freeze(&left, &right);
    let local = node_with(1, &[&target, &source]);
    install_empty(&local, &left);
    assert_eq!(local.hosted(source.group()).unwrap().record.phase, source.phase);
}

#[test]
fn a_replica_that_lags_behind_a_merge_and_a_split_keeps_its_data_until_the_child_has_a_leader() {
    for key in ["p", "h"] {
        let [left, right] = split(&only_partition(), "h", 3);
        let [target, source] = freeze(&left, &right);
        let local = node_with(1, &[&target, &source]);
        let [parent, child] = split(&left.absorb(&right), key, 4);
        assert!(is_deferred(&local, &parent) && !local.may_remove(parent.group()), "the child is unknown");
        assert!(is_deferred(&local, &child), "the source covers the child");
        assert!(is_deferred(&local, &parent) && !local.may_remove(parent.group()), "the child has no leader");
        local.on_leader_change(child.group(), Some(NodeId(2)));
        assert!(is_deferred(&local, &parent), "the leader may be quarantined");

        local.activities().note_other_copies(source.group(), parent.descriptor.generation);
        assert!(!is_deferred(&local, &parent) && local.may_remove(parent.group()));
    }
}

#[test]
fn an_obsolete_target_that_lags_behind_its_merge_does_not_wait_for_its_own_leader() {
    let [left, right] = split(&only_partition(), "h", 3);
    let [target, source] = freeze(&left, &right);
    let local = node_with(1, &[&target, &source]);
    assert!(local.may_remove(target.group()), "the merge may have been aborted");
    local.routes().learn_record(&left.absorb(&right));
    assert!(local.may_remove(target.group()));
}

#[test]
fn an_offer_sees_a_snapshot_that_was_installed_during_its_checks() {
    let (local, [_, child]) = (node_with(1, &[]), split(&only_partition(), "m", 3));
    std::thread::scope(|scope| {
        let reservations = lock(&local.reservations);
        let offer = scope.spawn(|| is_deferred(&local, &child));
        raftyard_testkit::wait_until("the offer", || local.routes().descriptor(child.group()).is_some());
        // The pause only widens the race.
        std::thread::sleep(std::time::Duration::from_millis(100));
        // This write stands for the installation of the parent's snapshot.
        local.prepare(|transaction| transaction.create(only_partition())).unwrap();
        drop(reservations);
        assert!(offer.join().unwrap());
    });
}

const MIB: u64 = 1 << 20;

/// A node without partitions, on a disk whose reserve is 100 MiB.
fn node_with_free_mib(free: u64) -> Arc<Local> {
    let space = Some(Space::new(1000 * MIB, free * MIB));
    node_with_store(1, Concurrent { space, ..Concurrent::default() }, &[])
}

fn offer_mib(local: &Local, record: &Record, mib: u64) -> io::Result<Offer> {
    let sender = node_with(2, &[record]);
    sender.open(record.group()).unwrap();
    sender.activities().note_size(record.group(), mib * MIB);

    local.offer(record.group(), &header_of(&sender, record))
}

#[test]
fn a_snapshot_starts_only_if_it_leaves_the_reserve_or_its_own_size_free() {
    for (free, mib, fits) in [(300, 200, true), (299, 200, false), (6, 3, true), (5, 3, false), (0, 0, true)] {
        match offer_mib(&node_with_free_mib(free), &only_partition(), mib) {
            Ok(offer) => assert!(fits && matches!(offer, Offer::Accept(_)), "{mib} of {free} MiB"),
            Err(error) => assert!(!fits && error.kind() == io::ErrorKind::StorageFull, "{mib} of {free} MiB"),
        }
    }
}

#[test]
fn a_snapshot_waits_while_another_snapshot_needs_the_space() {
    let [left, right] = split(&only_partition(), "m", 3);
    let local = node_with_free_mib(299);

    let first = offer_mib(&local, &left, 100).unwrap();
    assert!(matches!(offer_mib(&local, &right, 100), Ok(Offer::Later)));

    drop(first);
    assert!(matches!(offer_mib(&local, &right, 100), Ok(Offer::Accept(_))));
}

#[test]
fn a_snapshot_of_unknown_size_stops_before_it_fills_the_disk() {
    let local = node_with_free_mib(1);
    let Ok(Offer::Accept(mut sink)) = offer_mib(&local, &only_partition(), 0) else { panic!("no sink") };
    sink.write(&0_u64.to_le_bytes()).unwrap();

    let results = [(); 3].map(|()| sink.write(&vec![0; MIB as usize]).map_err(|error| error.kind()));
    assert_eq!(results, [Ok(()), Ok(()), Err(io::ErrorKind::StorageFull)]);
}

#[test]
fn a_snapshot_that_is_closed_during_a_read_returns_no_further_chunk() {
    /// Closes all snapshots while it is being read.
    struct Closing(Weak<Local>);

    impl SnapshotSource for Closing {
        fn next(&mut self, _: usize) -> io::Result<Option<Bytes>> {
            self.0.upgrade().unwrap().outgoing.close_all();
            Ok(Some("chunk".into()))
        }
    }

    let local = node_with(1, &[&only_partition()]);
    let id = local.outgoing.add(Box::new(Closing(Arc::downgrade(&local))));
    let epoch = local.integrity.epoch();
    let mut source = Guarded { local: Arc::clone(&local), record: Arc::new(only_partition()), epoch, id };

    assert_eq!(source.next(1).unwrap().unwrap(), "chunk");
    assert!(source.next(1).unwrap_err().downcast::<Withdrawn>().is_ok());
}

const SHORT_INTERVAL: Duration = Duration::from_micros(1);

/// A source whose calls, other than `next`, return only when the node reports that its store hangs.
struct Hanging(Arc<Local>);

impl Hanging {
    fn hang(&self) {
        wait_until("the store to count as hung", || self.0.monitor.condition(SHORT_INTERVAL).0 == NodeCondition::Hung);
    }
}

impl SnapshotSource for Hanging {
    fn next(&mut self, _: usize) -> io::Result<Option<Bytes>> {
        Ok(None)
    }

    fn on_accepted(&mut self, _: &[u8]) {
        self.hang();
    }
}

impl Drop for Hanging {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            self.hang();
        }
    }
}

#[test]
fn a_source_that_hangs_when_it_is_accepted_or_dropped_is_noticed() {
    let local = node_with(1, &[&only_partition()]);
    let (in_use, _released) = flume::unbounded();
    local.monitor.start(Arc::new(Host::new(&in_use, None)), SHORT_INTERVAL, SHORT_INTERVAL);

    let id = local.outgoing.add(Box::new(Hanging(Arc::clone(&local))));
    let mut source =
        Guarded { local: Arc::clone(&local), record: Arc::new(only_partition()), epoch: local.integrity.epoch(), id };
    source.on_accepted(&[]);
    drop(source);

    assert_ne!(local.monitor.condition(SHORT_INTERVAL).0, NodeCondition::Hung);
}

#[test]
fn a_snapshot_passes_on_that_commands_are_checked_and_the_previous_release_rejects_it() {
    let record = only_partition();
    let (group, range) = (record.group(), &record.descriptor.range);
    let sender = node_with(1, &[&record]);
    let header = || header_of(&sender, &record);

    // Release 0.1.5 decodes every header in this way.
    let is_accepted = |header: Bytes| decode_extended::<Record, u64>(&header).is_ok();
    assert!(is_accepted(header()));

    sender.prepare(|transaction| transaction.check_commands(group, range)).unwrap();
    assert!(!is_accepted(header()));

    let store = MemoryStore::default();
    let load = || Local::load(NodeId(2), false, Box::new(store.clone())).unwrap().0;
    let receiver = load();
    install_with_header(&receiver, &record, &header());
    assert!(receiver.checks_commands_of(b"a") && load().checks_commands_of(b"a"));
}

/// Returns the readers of the left one of two partitions whose errors quarantine it, if `change` runs while they read.
fn quarantining_readers(change: fn(&Local, &[Record; 2])) -> Vec<&'static str> {
    const LEFT: GroupId = GroupId(2);

    fn capture(local: &Local, content: Content) -> u64 {
        let record = local.hosted(LEFT).unwrap().record;
        let open = |transaction: &mut Transaction<'_>| {
            local.captures.open(transaction, 1, &record, &KeyRange::default(), content);
            Ok(1)
        };
        local.view_group(LEFT, open).unwrap()
    }
    let readers: [(_, fn(&Local)); _] = [
        ("backup", |local| drop(local.captures.read(local, capture(local, Content::Snapshot), 0, 1))),
        ("comparison", |local| drop(local.captures.hash(local, capture(local, Content::Checksum), false))),
        ("checksum", |local| drop(local.checksum(LEFT).unwrap().unwrap().step())),
        ("query", |local| drop(local.read(LEFT, &encode(&Query::Read { key: "a".into(), data: Bytes::new() })))),
        ("transfer", |local| drop(Guarded::take(local, local.hosted(LEFT).unwrap().record).unwrap().next(1))),
    ];

    let quarantines = |read: fn(&Local)| {
        let node = Arc::new(OnceLock::<Weak<Local>>::new());
        let own_node = Arc::clone(&node);
        let fail = move || {
            change(&own_node.wait().upgrade().unwrap(), &split(&only_partition(), "m", 3));
            StoreErrorKind::Corrupt.error("block 7 is bad")
        };

        let [left, right] = split(&only_partition(), "m", 3);
        let store = Concurrent { failure: Some(Failure(Arc::new(fail))), ..Concurrent::default() };
        let local = node_with_store(1, store, &[&left, &right]);
        node.set(Arc::downgrade(&local)).unwrap();

        read(&local);
        local.is_quarantined(&left)
    };
    readers.into_iter().filter(|(_, read)| quarantines(*read)).map(|(name, _)| name).collect()
}

#[test]
fn an_error_in_a_view_quarantines_only_the_data_of_that_view() {
    let after_replacement = quarantining_readers(|local, [left, _]| install_empty(local, left));
    let after_removal = quarantining_readers(|local, [left, _]| local.destroy(left.group()).unwrap());
    assert_eq!((after_replacement, after_removal), (vec![], vec![]));

    let after_other_removal = quarantining_readers(|local, [_, right]| local.destroy(right.group()).unwrap());
    assert_eq!(after_other_removal, ["backup", "comparison", "checksum", "query", "transfer"]);
}

#[test]
fn accepted_damage_ends_with_the_data_that_had_it() {
    let [left, rest] = split(&only_partition(), "h", 3);
    let [middle, right] = split(&rest, "p", 4);
    let store = Concurrent { known_damage: Some(|_| true), ..Concurrent::default() };
    let local = node_with_store(1, store, &[&left, &middle, &right]);

    local.end_quarantine(&KeyRange::default());
    install_empty(&local, &middle);
    local.quarantine_known_damage().unwrap();
    assert_eq!([&left, &middle, &right].map(|record| local.is_quarantined(record)), [false, true, false]);

    local.destroy(right.group()).unwrap();
    let create = |transaction: &mut Transaction<'_>| {
        transaction.create(right.clone());
        Ok(())
    };
    local.write(create).unwrap();
    local.quarantine_known_damage().unwrap();
    assert_eq!([&left, &right].map(|record| local.is_quarantined(record)), [false, true]);
}
