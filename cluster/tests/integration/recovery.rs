//! Building a new cluster from the stores of an old one.

use crate::corruptible::corrupt;
use crate::{config, open, open_all, open_error, replicas_on, route, settled, spec};
use bytes::Bytes;
use raftyard_cluster::recovery::{Condition, RecoveryError, RecoveryPlan, Survivor};
use raftyard_cluster::simulation::stored_partitions;
use raftyard_cluster::testing::{Journal, MemoryStore};
use raftyard_cluster::{
    Cluster, ClusterConfig, KeyRange, NodeSpec, PartitionSink, PartitionStore, RecordChange, Rejection, Request, Size,
    WriteBatch,
};
use raftyard_node::NodeId;
use raftyard_node::machine::SnapshotSource;
use raftyard_node::testing::TestCluster;
use raftyard_testkit::wait_until;
use std::io;
use std::time::Duration;

fn config_of(ids: impl IntoIterator<Item = u64>) -> ClusterConfig {
    let mut config = config(0, "");
    config.initial_nodes = ids.into_iter().map(spec).collect();
    config
}

fn plan(stores: &[(u64, &MemoryStore)]) -> Result<RecoveryPlan, RecoveryError> {
    let inspect =
        |(id, store): &(u64, &MemoryStore)| Survivor::from_bytes(&Survivor::inspect(NodeId(*id), *store)?.to_bytes());
    let survivors = stores.iter().map(inspect).collect::<Result<Vec<_>, _>>()?;
    RecoveryPlan::from_bytes(&RecoveryPlan::new(&config_of(stores.iter().map(|(id, _)| *id)), survivors)?.to_bytes())
}

fn recover(stores: &[(u64, &MemoryStore)]) -> RecoveryPlan {
    let plan = plan(stores).expect("the survivors are valid");
    stores.iter().for_each(|(id, store)| plan.apply(NodeId(*id), *store).expect("the store is unchanged"));
    plan
}

fn append(cluster: &Cluster, keys: &str, text: &'static str) {
    keys.chars().for_each(|key| drop(cluster.propose_exactly_once(key.to_string(), text).wait().expect("a write")));
}

fn values(cluster: &Cluster, keys: &str) -> Vec<Bytes> {
    keys.chars().map(|key| cluster.read(key.to_string(), "").wait().expect("a read")).collect()
}

/// Returns the stores of a stopped cluster of three nodes, in which every node has the values "1" for the keys a, k and z.
fn stopped_cluster(network: &TestCluster, config: &ClusterConfig) -> Vec<MemoryStore> {
    let (nodes, stores) = open_all(network, 3, config);
    append(&nodes[0], "akz", "1");
    let copies = || stores.iter().map(|store| store.pairs().len()).sum::<usize>();
    wait_until("all replicas have the writes", || copies() == 3 * config.replicas);
    nodes.into_iter().for_each(|node| node.shutdown().expect("the node stops"));
    stores
}

#[test]
fn a_single_survivor_becomes_a_cluster_that_grows_and_bans_the_old_nodes() {
    let (network, old_config) = (TestCluster::new(6), config(3, "hp"));
    let stores = stopped_cluster(&network, &old_config);
    let plan = recover(&[(4, &stores[0])]);
    assert!(plan.ranges().all(|partition| partition.condition == Condition::Minority));
    assert!(plan.to_string().contains("\n\"h\"..\"p\" may lose acknowledged writes"), "{plan}");

    let error = Cluster::open(network.builder(NodeId(1)), old_config.clone(), stores[0].clone()).unwrap_err();
    assert!(error.to_string().contains("start the node with its new id"), "{error}");
    let recovered = open(&network, 4, &crate::join_config(&[4]), &stores[0]);
    let returned = [2, 3].map(|id| open(&network, id, &old_config, &stores[id as usize - 1]));
    append(&returned[0], "k", "old");
    append(&recovered, "k", "2");
    assert_eq!(recovered.add_node(spec(2)).wait(), Err(Rejection::NodeExists(NodeId(2)).into()));
    let added = [5, 6].map(|id| {
        recovered.add_node(spec(id)).wait().unwrap();
        open(&network, id, &config_of([4]), &MemoryStore::default())
    });
    settled(&added[1], "every partition has three replicas", |status| {
        replicas_on(status, 5) + replicas_on(status, 6) == 6
    });
    recovered.merge(&route(&recovered, "a"), &route(&recovered, "k")).wait().unwrap();
    recovered.shutdown().unwrap();
    assert_eq!(values(&added[0], "akz"), ["1", "12", "1"]);
}

#[test]
fn a_recovered_store_rejects_a_lower_application_version_and_the_old_identity() {
    let (network, mut old_config) = (TestCluster::new(2), config(1, ""));
    old_config.application_version = 2;
    let (mut nodes, stores) = open_all(&network, 1, &old_config);
    let old_identity = crate::identity(&nodes[0]);
    nodes.remove(0).shutdown().unwrap();
    recover(&[(2, &stores[0])]);
    let mut config = config_of([2]);
    assert!(open_error(&network, 2, &config, &stores[0]).contains("have already run version 2"));
    (config.application_version, config.identity) = (2, Some(old_identity));
    assert!(open_error(&network, 2, &config, &stores[0]).contains("remove the setting identity"));
    config.identity = None;
    assert_ne!(crate::identity(&open(&network, 2, &config, &stores[0])), old_identity);
}

#[test]
fn a_range_without_a_copy_is_reported_and_starts_empty() {
    let (network, mut config) = (TestCluster::new(5), config(3, "hp"));
    config.replicas = 1;
    let stores = stopped_cluster(&network, &config);
    let plan = recover(&[(4, &stores[0]), (5, &stores[2])]);
    let expected = "Partitions with a surviving majority: 2, with a minority: 0, without a copy: 1\n\
                    A majority has all acknowledged writes only if it had a leader and was then shut down cleanly\n\
                    \"h\"..\"p\" loses all of its data";
    assert_eq!(plan.to_string(), expected);
    let nodes = [(4, 0), (5, 2)].map(|(id, old)| open(&network, id, &config_of([4, 5]), &stores[old]));
    append(&nodes[1], "akz", "2");
    assert_eq!(values(&nodes[0], "akz"), ["12", "2", "12"]);
}

#[test]
fn backups_from_different_times_give_each_key_its_newest_copy() {
    let network = TestCluster::new(5);
    let (nodes, stores) = open_all(&network, 3, &config(3, ""));
    append(&nodes[0], "az", "1");
    wait_until("node 1 has the writes", || stores[0].pairs().len() == 2);
    let early = stores[0].copy();
    nodes[0].split(&route(&nodes[0], "a"), "m").wait().unwrap();
    append(&nodes[0], "az", "2");
    wait_until("node 2 has the writes", || stores[1].pairs().values().filter(|value| **value == "12").count() == 2);
    let late = stores[1].copy();
    drop(nodes);

    let survivors = [(4, &early), (5, &late)];
    assert!(recover(&survivors).ranges().all(|partition| partition.nodes == [NodeId(5)]));
    assert!(early.pairs().is_empty());
    let nodes = survivors.map(|(id, store)| open(&network, id, &config_of([4, 5]), store));
    settled(&nodes[0], "the partitions are replicated", |status| replicas_on(status, 4) == 2);
    assert_eq!(values(&nodes[0], "az"), ["12", "12"]);
}

#[test]
fn stores_that_a_recovery_has_separated_cannot_be_recovered_together() {
    let stores = stopped_cluster(&TestCluster::new(3), &config(3, ""));
    recover(&[(4, &stores[0])]);
    recover(&[(5, &stores[1])]);
    for (store, id) in [(&stores[1], 5), (&stores[2], 3)] {
        let error = plan(&[(6, &stores[0]), (7, store)]).unwrap_err();
        assert!(matches!(error, RecoveryError::DifferentClusters(NodeId(4), other) if other.0 == id), "{error}");
    }
    assert!(recover(&[(6, &stores[0])]).ranges().all(|partition| partition.condition == Condition::Majority));
}

#[test]
fn a_recovered_node_ignores_the_catalog_of_the_old_cluster() {
    let (network, mut config) = (TestCluster::new(7), config(5, "hp"));
    let (mut old, stores) = open_all(&network, 5, &config);
    append(&old[0], "akz", "1");
    wait_until("all replicas have the writes", || stores.iter().map(|store| store.pairs().len()).sum::<usize>() == 9);
    old.truncate(3);
    let plan = recover(&[(6, &stores[3]), (7, &stores[4])]);
    let before = stores[3].pairs();
    // Node 6 has the old settings, and its own catalog has no leader without node 7.
    config.partitions.request_timeout = Duration::from_secs(2);
    let status = open(&network, 6, &config, &stores[3]).status().wait();
    assert!(status.is_err(), "{plan}: {status:?}");
    assert_eq!(stores[3].pairs(), before, "{plan}");
}

#[test]
fn mistakes_are_rejected_and_change_nothing() {
    let (network, config) = (TestCluster::new(3), config(3, "hp"));
    let stores = stopped_cluster(&network, &config);
    let before = (stores[0].records().unwrap(), stores[0].pairs());
    let error = |survivors: &[(u64, &MemoryStore)]| plan(survivors).unwrap_err();
    assert!(matches!(error(&[(3, &stores[0])]), RecoveryError::NodeIdUsed(NodeId(3))));
    assert!(matches!(error(&[(4, &stores[0]), (5, &stores[0])]), RecoveryError::DuplicateStore(NodeId(1))));
    assert!(matches!(error(&[(4, &stores[0]), (5, &MemoryStore::default())]), RecoveryError::EmptyStore));
    let survivor = Survivor::inspect(NodeId(4), &stores[0]).unwrap();
    for (ids, count) in [(4..6, 1), (5..6, 1), (4..5, 2), (4..5, 0)] {
        let result = RecoveryPlan::new(&config_of(ids), vec![survivor.clone(); count]);
        assert!(matches!(result, Err(RecoveryError::Config(_))), "{result:?}");
    }

    let both = plan(&[(4, &stores[0]), (5, &stores[1])]).unwrap();
    let bytes = both.to_bytes();
    for wrong in [&bytes[..bytes.len() - 1], &[&bytes[..], b"\n"].concat(), &survivor.to_bytes(), b""] {
        assert!(matches!(RecoveryPlan::from_bytes(wrong), Err(RecoveryError::Corrupt(_))));
    }
    assert!(matches!(both.apply(NodeId(1), &stores[0]), Err(RecoveryError::UnknownNode(NodeId(1)))));
    assert!(matches!(both.apply(NodeId(5), &stores[0]), Err(RecoveryError::StoreChanged(NodeId(5)))));
    assert_eq!((stores[0].records().unwrap(), stores[0].pairs()), before);

    let restarted = [2, 3].map(|id| open(&network, id, &config, &stores[id as usize - 1]));
    append(&restarted[0], "a", "2");
    wait_until("node 2 has the write", || stores[1].pairs()[&b"a"[..]] == "12");
    drop(restarted);
    assert!(matches!(both.apply(NodeId(5), &stores[1]), Err(RecoveryError::StoreChanged(NodeId(5)))));

    let alone = recover(&[(4, &stores[0])]);
    alone.apply(NodeId(4), &stores[0]).unwrap();
    assert!(matches!(both.apply(NodeId(4), &stores[0]), Err(RecoveryError::StoreChanged(NodeId(4)))));
    assert_eq!(stores[0].pairs(), before.1);
}

#[test]
fn a_shutdown_and_a_recovery_leave_no_unsynced_writes() {
    let (network, journal) = (TestCluster::new(2), Journal::default());
    let store = || journal.recover(MemoryStore::default()).unwrap();
    let cluster = Cluster::open(network.builder(NodeId(1)), config(1, ""), store()).unwrap();
    append(&cluster, "a", "1");
    cluster.shutdown().unwrap();
    let plan = RecoveryPlan::new(&config_of([2]), [Survivor::inspect(NodeId(2), &store()).unwrap()]).unwrap();
    plan.apply(NodeId(2), &store()).unwrap();
    assert_eq!(values(&Cluster::open(network.builder(NodeId(2)), config_of([2]), store()).unwrap(), "a"), ["1"]);
}

/// Only real nodes have logs that can be read while they are stopped.
#[test]
fn a_crashed_survivor_keeps_the_writes_that_only_its_log_has() {
    let (directory, store) = (tempfile::tempdir().unwrap(), MemoryStore::default());
    let start = |id: u64, store: &MemoryStore| {
        let builder = raftyard_node::Node::builder(NodeId(id), directory.path().join(id.to_string()));
        let builder = builder.pin(false).segment_bytes(1 << 20).entry_bytes_max(64 << 10);
        let mut config = config_of([id]);
        config.initial_splits = vec!["m".into()];
        Cluster::open(builder, config, store.clone()).unwrap()
    };
    let old = start(1, &store);
    crate::identity(&old);
    append(&old, "az", "1");
    // A crash would leave this state, if the store had been synced now.
    let crashed = store.copy();
    append(&old, "abcz", "2");
    old.delete_range(KeyRange::new("b", "y")).wait().unwrap();
    append(&old, "c", "4");
    (0..2).for_each(|_| drop(old.propose_with_id("once", "a", "3").wait().unwrap()));
    let (log, other_log) = (directory.path().join("1"), directory.path().join("absent"));
    let error = Survivor::inspect_with_log(NodeId(2), &crashed, &log).unwrap_err();
    assert!(error.to_string().contains("its node is running"), "{error}");
    old.shutdown().unwrap();

    assert!(matches!(Survivor::inspect_with_log(NodeId(2), &crashed, other_log), Err(RecoveryError::Log(_))));
    let survivor =
        Survivor::from_bytes(&Survivor::inspect_with_log(NodeId(2), &crashed, &log).unwrap().to_bytes()).unwrap();
    let plan = RecoveryPlan::from_bytes(&RecoveryPlan::new(&config_of([2]), [survivor]).unwrap().to_bytes()).unwrap();
    assert_eq!(plan.to_string(), "Partitions with a surviving majority: 2, with a minority: 0, without a copy: 0");
    assert!(matches!(plan.apply(NodeId(2), &crashed), Err(RecoveryError::StoreChanged(_))));
    (0..2).for_each(|_| plan.apply_with_log(NodeId(2), crashed.clone(), &log).unwrap());
    assert_eq!(values(&start(2, &crashed), "abcz"), ["123", "", "4", "12"]);
}

#[test]
fn a_plan_warns_if_the_log_was_compacted_beyond_an_old_copy_of_the_store() {
    let (directory, store) = (tempfile::tempdir().unwrap(), MemoryStore::default());
    let builder = raftyard_node::Node::builder(NodeId(1), directory.path()).pin(false).segment_bytes(1 << 20);
    let old = Cluster::open(builder.entry_bytes_max(64 << 10), config_of([1]), store.clone()).unwrap();
    crate::identity(&old);
    append(&old, "a", "1");
    let copy = store.copy();
    append(&old, "a", "2");
    let group = old.node().group(crate::route(&old, "a").group());
    group.compact(group.status().wait().unwrap().applied_index).wait().unwrap();
    old.shutdown().unwrap();
    let survivor = Survivor::inspect_with_log(NodeId(2), &copy, directory.path()).unwrap();
    let plan = RecoveryPlan::new(&config_of([2]), [survivor]).unwrap();
    assert!(plan.to_string().contains("may lose acknowledged writes"), "{plan}");
}

#[test]
fn a_plan_lists_the_keys_that_a_skipped_merge_has_absorbed() {
    let directory = tempfile::tempdir().unwrap();
    let builder = raftyard_node::Node::builder(NodeId(1), directory.path()).pin(false).segment_bytes(1 << 20);
    let store = MemoryStore::default();
    let old = Cluster::open(builder.entry_bytes_max(64 << 10), config(1, "hp"), store.clone()).unwrap();
    crate::identity(&old);
    append(&old, "akz", "1");

    let copy = store.copy();
    let source = route(&old, "k");
    old.merge(&route(&old, "a"), &source).wait().unwrap();
    append(&old, "k", "2");
    wait_until("the source's log is gone", || old.node().group(source.group()).status().wait().is_err());
    old.shutdown().unwrap();

    let survivor = Survivor::inspect_with_log(NodeId(2), &copy, directory.path()).unwrap();
    let plan = RecoveryPlan::new(&config_of([2]), [survivor]).unwrap();
    let is_complete = plan.ranges().map(|range| range.condition == Condition::Majority && range.commands_skipped == 0);
    assert!(is_complete.eq([false, false, true]), "{plan}");
}

#[test]
fn a_quarantined_copy_is_the_last_choice_and_stays_quarantined() {
    let network = TestCluster::new(3);
    let (nodes, stores) = open_all(&network, 2, &config(2, ""));
    let is_marked = |store: &MemoryStore| stored_partitions(store.records().unwrap()).unwrap()[0].quarantine.is_some();
    nodes.iter().for_each(|node| _ = crate::identity(node));
    append(&nodes[0], "a", "1");
    let older = stores[1].copy();

    // Neither of the two copies has a majority, so the cluster replaces neither.
    append(&nodes[0], "a", "2");
    corrupt(&stores[0], "z");
    nodes[0].verify(&route(&nodes[0], "a")).wait().unwrap();
    wait_until("the mark is stored", || is_marked(&stores[0]));
    nodes.into_iter().for_each(|node| node.shutdown().unwrap());

    let both = plan(&[(3, &stores[0]), (4, &older)]).unwrap();
    let range = both.ranges().next().unwrap();
    assert_eq!(range.nodes, [NodeId(4)]);
    assert!(range.commands_skipped > 0 && both.to_string().contains("uses an older copy"), "{both}");

    let alone = recover(&[(3, &stores[0])]);
    assert!(alone.to_string().contains("stays quarantined"), "{alone}");

    let recovered = open(&network, 3, &config_of([3]), &stores[0]);
    crate::identity(&recovered);
    drop(recovered.verify(&route(&recovered, "a")).wait());
    assert!(recovered.with_timeout(Duration::from_millis(300)).read("z", "").wait().is_err());
    assert!(is_marked(&stores[0]));
}

#[test]
fn a_copy_that_an_interrupted_plan_has_passed_over_keeps_its_writes_in_the_next_plan() {
    let directory = tempfile::tempdir().unwrap();
    let addresses = raftyard_testkit::free_addresses(3);
    let mut config = config(0, "");
    config.initial_nodes = (0..3).map(|index| NodeSpec::new(NodeId(index as u64 + 1), addresses[index])).collect();

    let stores: [MemoryStore; 3] = Default::default();
    let log = |index: usize| directory.path().join(index.to_string());
    let has_value = |store: &MemoryStore, text: &str| store.pairs().values().any(|value| value == text);
    let [first, second, third] = [0, 1, 2].map(|index: usize| {
        let builder = raftyard_node::Node::builder(NodeId(index as u64 + 1), log(index)).listen(addresses[index]);
        let builder = builder.pin(false).segment_bytes(1 << 20).entry_bytes_max(64 << 10);
        Cluster::open(builder, config.clone(), stores[index].clone()).unwrap()
    });

    crate::identity(&first);
    append(&first, "a", "1");
    wait_until("node 1 has the first write", || has_value(&stores[0], "1"));
    let crashed = stores[0].copy();

    append(&first, "a", "2");
    wait_until("node 1 has the second write", || has_value(&stores[0], "12"));
    first.shutdown().unwrap();

    append(&second, "a", "3");
    wait_until("node 2 has the third write", || has_value(&stores[1], "123"));
    second.shutdown().unwrap();
    third.shutdown().unwrap();

    let older = || Survivor::inspect_with_log(NodeId(4), &crashed, log(0)).unwrap();
    let newer = Survivor::inspect_with_log(NodeId(5), &stores[1], log(1)).unwrap();
    let interrupted = RecoveryPlan::new(&config_of([4, 5]), [older(), newer]).unwrap();
    let error = interrupted.apply_with_log(NodeId(4), CannotClear(crashed.clone()), log(0)).unwrap_err();

    // The newer survivor is lost too, so the operator makes another plan.
    let plan = RecoveryPlan::new(&config_of([4]), [older()]).unwrap();
    plan.apply_with_log(NodeId(4), crashed.clone(), log(0)).unwrap();
    assert!(has_value(&crashed, "12"), "after {error}: {:?}", crashed.pairs());
}

/// A store or a batch that fails in the last write of a recovery.
struct CannotClear<T>(T);

impl PartitionStore for CannotClear<MemoryStore> {
    fn records(&self) -> io::Result<Vec<(Bytes, Bytes)>> {
        self.0.records()
    }

    fn begin(&self) -> io::Result<Box<dyn WriteBatch + '_>> {
        Ok(Box::new(CannotClear(self.0.begin()?)))
    }

    fn sync(&self) -> io::Result<()> {
        self.0.sync()
    }

    fn read(&self, query: Request<'_>) -> io::Result<Bytes> {
        self.0.read(query)
    }

    fn snapshot(&self, range: &KeyRange) -> io::Result<Box<dyn SnapshotSource + Send>> {
        self.0.snapshot(range)
    }

    fn restore(&self, range: &KeyRange) -> io::Result<Box<dyn PartitionSink>> {
        self.0.restore(range)
    }

    fn measure(&self, range: &KeyRange) -> io::Result<Size> {
        self.0.measure(range)
    }
}

impl WriteBatch for CannotClear<Box<dyn WriteBatch + '_>> {
    fn apply(&mut self, command: Request<'_>) -> io::Result<Bytes> {
        self.0.apply(command)
    }

    fn clear(&mut self, _: &KeyRange) -> io::Result<()> {
        Err(io::Error::other("the range cannot be cleared"))
    }

    fn commit(self: Box<Self>, records: &[RecordChange]) -> io::Result<()> {
        self.0.commit(records)
    }
}

#[test]
fn each_rebuild_from_the_same_copy_has_higher_generations_than_all_earlier_rebuilds() {
    let stores = stopped_cluster(&TestCluster::new(3), &config(3, ""));
    let generation_of =
        |store: &MemoryStore| stored_partitions(store.records().unwrap()).unwrap()[0].descriptor.generation();

    let mut highest = generation_of(&stores[0]);
    for id in 4..20 {
        let copy = stores[0].copy();
        recover(&[(id, &copy)]);

        assert!(generation_of(&copy) > highest + 1000);
        highest = generation_of(&copy);
    }
}
