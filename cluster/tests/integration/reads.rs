//! Reads run concurrently with writes, are not repeated after the store has failed on them, and can be served by followers.

use crate::observed::ObservedStore;
use crate::{config, route, settled, spec};
use raftyard_cluster::{Cluster, OpenError, RequestError};
use raftyard_node::errors::Cause;
use raftyard_node::testing::TestCluster;
use raftyard_node::{NodeId, ReadMode};
use raftyard_testkit::{eventually, wait_until};
use std::time::Duration;

/// A network whose requests do not time out during a test.
fn patient_network(nodes: u64) -> TestCluster {
    TestCluster::with_settings(nodes, |builder| builder.proposal_timeout(Duration::from_secs(600)))
}

#[test]
fn long_queries_delay_neither_the_writes_nor_the_other_reads_of_their_partition() {
    let (network, store) = (patient_network(1), ObservedStore::default());
    let cluster = store.open(&network, 1, &config(1, ""));
    cluster.propose("a", "1").wait().unwrap();
    let gate = store.gate.write().unwrap();
    // These are more queries than the node has apply threads.
    let scans = [(); 6].map(|()| cluster.read("a", "scan").start());
    wait_until("all scans to run", || store.calls().queries.len() == scans.len());
    cluster.propose("b", "2").wait().unwrap();
    assert_eq!(cluster.read("a", "").wait().unwrap(), "12");
    drop(gate);
    assert_eq!(scans.map(|scan| scan.wait().unwrap()), ["12"; 6]);
    assert_eq!(store.calls().queries.len(), 7);
}

#[test]
fn a_store_without_concurrent_reads_is_not_written_to_during_a_query() {
    let (network, store) = (patient_network(1), ObservedStore { has_serial_reads: true, ..ObservedStore::default() });
    let cluster = store.open(&network, 1, &config(1, "m"));
    cluster.propose("a", "1").wait().unwrap();
    let gate = store.gate.write().unwrap();
    let scan = cluster.read("a", "scan").start();
    wait_until("the scan to run", || store.calls().queries.len() == 1);
    let write = cluster.propose("b", "2").start();
    cluster.propose("z", "another partition").wait().unwrap();
    drop(gate);
    assert_eq!((scan.wait().unwrap(), write.wait().unwrap()), ("1".into(), "2".into()));
}

#[test]
fn a_query_whose_partition_splits_meanwhile_runs_again_on_the_new_range() {
    let (network, store) = (patient_network(1), ObservedStore::default());
    let cluster = store.open(&network, 1, &config(1, ""));
    cluster.propose("a", "left").wait().unwrap();
    let gate = store.gate.write().unwrap();
    let scan = cluster.read("a", "scan").start();
    wait_until("the scan to run", || store.calls().queries.len() == 1);
    cluster.split(&route(&cluster, "a"), "m").wait().unwrap();
    cluster.propose("z", "right").wait().unwrap();
    drop(gate);
    assert_eq!(scan.wait().unwrap(), "left");
}

#[test]
fn a_query_on_which_the_store_fails_runs_once_and_stops_no_replica() {
    for (has_serial_reads, has_short_queries) in [(false, false), (true, false), (false, true)] {
        let network = patient_network(1);
        let store = ObservedStore { has_serial_reads, has_short_queries, ..ObservedStore::default() };
        let cluster = store.open(&network, 1, &config(1, ""));
        cluster.propose("a", "1").wait().unwrap();
        for (query, cause) in [("error", "a block is corrupt"), ("panic", "the store panicked")] {
            let error = cluster.read("a", query).wait().unwrap_err();
            assert!(
                matches!(&error, RequestError::Failed(problem) if problem.to_string().contains(cause)),
                "{error:?}"
            );
            assert_eq!(error.root_cause(), Cause::MachineFailed);
            assert_eq!(cluster.node().group(route(&cluster, "a").group()).status().wait().unwrap().failure, None);
        }
        assert_eq!(store.calls().queries, ["error", "panic"]);
    }
}

#[test]
fn a_forwarded_query_that_takes_too_long_is_not_repeated() {
    let network = TestCluster::with_settings(3, |builder| builder.proposal_timeout(Duration::from_secs(8)));
    let store = ObservedStore::default();
    let share = || ObservedStore { inner: Default::default(), ..store.clone() };
    let nodes: Vec<_> = (1..=3).map(|id| share().open(&network, id, &config(3, ""))).collect();
    nodes[0].propose_exactly_once("a", "1").wait().unwrap();
    let leader = eventually("a leader", || nodes[0].leader_of(b"a"));
    let _gate = store.gate.write().unwrap();
    let error = nodes[leader.0 as usize % 3].read("a", "scan").wait().unwrap_err();
    assert!(
        matches!(&error, RequestError::Failed(problem) if problem.to_string().contains("proposal_timeout")),
        "{error:?}"
    );
    assert_eq!(store.calls().queries, ["scan"]);
}

#[test]
fn follower_reads_are_served_by_the_node_that_receives_them() {
    let (network, mut config, stores) =
        (TestCluster::new(3), config(3, ""), [(); 3].map(|()| ObservedStore::default()));
    config.partitions.read_mode = ReadMode::Follower;
    let nodes: Vec<_> = (1..).zip(&stores).map(|(id, store)| store.open(&network, id, &config)).collect();
    settled(&nodes[0], "all replicas", |_| true);
    let mut expected = String::new();
    for (node, store) in nodes.iter().zip(&stores) {
        // An election sends a read to another replica.
        wait_until("a local read", || {
            nodes[0].propose_exactly_once("a", "x").wait().unwrap();
            expected.push('x');
            store.calls().queries.clear();
            assert_eq!(node.read("a", "").wait().unwrap(), expected);
            store.calls().queries.len() == 1
        });
    }
}

#[test]
fn a_node_without_a_replica_remembers_the_voter_that_has_served_its_follower_read() {
    let (network, mut config) = (TestCluster::new(4), config(3, ""));
    config.partitions.read_mode = ReadMode::Follower;
    let stores = [(); 4].map(|()| ObservedStore::default());
    let nodes: Vec<_> = (1..).zip(&stores).map(|(id, store)| store.open(&network, id, &config)).collect();
    nodes[0].add_node(spec(4)).wait().unwrap();
    nodes[0].drain_node(NodeId(4)).wait().unwrap();
    settled(&nodes[3], "a node without replicas", |status| crate::replicas_on(status, 4) == 0);

    // The link fails during the first attempt. A voter whose link has failed earlier would not be tried at all.
    let mut gates: Vec<_> = stores.iter().map(|store| store.gate.write().unwrap()).collect();
    let has_query = |index: &usize| !stores[*index].calls().queries.is_empty();
    let served = std::thread::scope(|scope| {
        let read = scope.spawn(|| nodes[3].read("a", "scan").wait());
        let first = eventually("the first attempt", || (0..3).find(has_query));

        network.cut_link(nodes[first].node().id(), NodeId(4), true);
        let _blocked = gates.swap_remove(first);
        drop(gates);

        read.join().unwrap().unwrap();
        (0..3)
            .filter(|index| *index != first)
            .filter(has_query)
            .map(|index| nodes[index].node().id())
            .collect::<Vec<_>>()
    });

    assert!(nodes[3].leader_of(b"a").is_some_and(|node| served.contains(&node)), "{served:?}");
}

#[test]
fn lease_reads_without_leases_are_rejected_at_startup() {
    let (network, mut config) = (TestCluster::new(1), config(1, ""));
    config.partitions.read_mode = ReadMode::Lease;
    let opened = Cluster::open(network.builder(NodeId(1)).leases(false), config, ObservedStore::default());
    assert!(matches!(&opened, Err(OpenError::Config(text)) if text.contains("read_mode")), "{opened:?}");
}

#[test]
fn a_node_without_a_replica_learns_the_leader_from_a_successful_first_attempt() {
    let (network, mut config) = (TestCluster::new(2), config(1, ""));
    config.replicas = 1;
    let first = ObservedStore::default();
    let config = crate::bootstrap(1, &config, &first);
    let nodes = [first.open(&network, 1, &config), ObservedStore::default().open(&network, 2, &config)];
    nodes[0].propose_exactly_once("a", "x").wait().unwrap();
    nodes[0].add_node(spec(2)).wait().unwrap();
    nodes[0].drain_node(NodeId(2)).wait().unwrap();
    settled(&nodes[1], "a node without replicas", |status| crate::replicas_on(status, 2) == 0);
    route(&nodes[1], "a");
    nodes[1].propose("a", "y").wait().unwrap();
    assert_eq!(nodes[1].leader_of(b"a"), Some(NodeId(1)));
}

fn store_with_short_queries() -> ObservedStore {
    ObservedStore { has_short_queries: true, ..ObservedStore::default() }
}

#[test]
fn a_short_query_sees_the_last_write_on_the_callers_thread_of_every_voter() {
    let network = TestCluster::new(3);
    let mut config = config(3, "");
    config.partitions.read_mode = ReadMode::Follower;
    let stores = [(); 3].map(|()| store_with_short_queries());
    let nodes: Vec<_> = (1..).zip(&stores).map(|(id, store)| store.open(&network, id, &config)).collect();

    let mut expected = String::new();
    for (node, store) in nodes.iter().zip(&stores) {
        // A read during an election is retried on a read thread.
        wait_until("a read on this thread", || {
            nodes[0].propose_exactly_once("a", "x").wait().unwrap();
            expected.push('x');
            assert_eq!(node.read("a", "").wait().unwrap(), expected);
            store.calls().reader == Some(std::thread::current().id())
        });
    }
}

#[test]
fn a_store_without_concurrent_reads_has_no_short_queries() {
    let network = patient_network(1);
    let store = ObservedStore { has_serial_reads: true, ..store_with_short_queries() };
    let cluster = store.open(&network, 1, &config(1, ""));

    cluster.propose("a", "1").wait().unwrap();
    assert_eq!(cluster.read("a", "").wait().unwrap(), "1");
    assert_ne!(store.calls().reader, Some(std::thread::current().id()));
}

#[test]
fn a_short_query_is_discarded_if_its_range_or_its_replica_may_have_changed() {
    // A split of the other partition only opens a replica.
    for split_key in ["c", "x"] {
        let network = patient_network(1);
        let store = store_with_short_queries();
        let cluster = store.open(&network, 1, &config(1, "m"));
        cluster.propose("a", "left").wait().unwrap();
        cluster.propose("n", "other").wait().unwrap();

        std::thread::scope(|scope| {
            let gate = store.gate.write().unwrap();
            let scan = scope.spawn(|| cluster.read("a", "scan").wait());
            wait_until("the scan to run", || store.calls().queries.len() == 1);

            cluster.split(&route(&cluster, split_key), split_key).wait().unwrap();
            cluster.propose(split_key, "right").wait().unwrap();
            drop(gate);
            assert_eq!(scan.join().unwrap().unwrap(), "left");
        });
        assert_eq!(store.calls().queries.len(), 2);
    }
}

#[test]
fn a_short_query_fails_if_its_node_stops_meanwhile() {
    let network = patient_network(1);
    let store = store_with_short_queries();
    let cluster = store.open(&network, 1, &config(1, ""));
    cluster.propose("a", "1").wait().unwrap();

    let gate = store.gate.write().unwrap();
    let scan = cluster.read("a", "scan");
    let scan = std::thread::spawn(|| scan.wait());
    wait_until("the scan to run", || store.calls().queries.len() == 1);

    cluster.shutdown().unwrap();
    drop(gate);
    assert_eq!(scan.join().unwrap().unwrap_err().root_cause(), Cause::Stopped);
}
