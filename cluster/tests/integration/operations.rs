//! Splits and merges, on request and by policy.

use crate::observed::ObservedStore;
use crate::simulated::{Driver, Simulation, WaitOn};
use crate::{config, open_all, route, settled};
use raftyard_cluster::testing::{Journal, MemoryStore};
use raftyard_cluster::{Cluster, OperationError, Rejection, RequestError};
use raftyard_node::NodeId;
use raftyard_node::errors::Cause;
use raftyard_node::testing::TestCluster;
use raftyard_testkit::{eventually, wait_until};
use std::time::Duration;

#[test]
fn bad_requests_get_a_typed_error_and_change_nothing() {
    let (nodes, _) = open_all(&TestCluster::new(1), 1, &config(1, "hp"));
    let (cluster, rejected) = (&nodes[0], |rejection| Some(OperationError::Rejected(rejection)));
    let [first, second, third] = ["a", "h", "p"].map(|key| route(cluster, key));
    for key in ["", "a", "h", "p", "z"] {
        assert_eq!(cluster.split(&second, key).wait().err(), rejected(Rejection::KeyOutsideRange), "{key}");
    }
    assert_eq!(cluster.split(&third, vec![b'z'; 4097]).wait().err(), rejected(Rejection::KeyTooLong(4096)));
    for (left, right) in [(&first, &third), (&second, &first), (&first, &first)] {
        assert_eq!(cluster.merge(left, right).wait().err(), rejected(Rejection::NotAdjacent));
    }
    let error = cluster.propose("a", vec![1; 1 << 20]).wait().unwrap_err();
    assert!(matches!((&error, error.root_cause()), (RequestError::Failed(_), Cause::TooLarge)), "{error:?}");
    assert_eq!(cluster.local_partitions(), [first.clone(), second.clone(), third.clone()]);

    // A merge and a split at the same key restore the bounds, but not the generation.
    let merged = cluster.merge(&first, &second).wait().unwrap();
    let (left, right) = cluster.split(&merged, "h").wait().unwrap();
    assert_eq!((left.range(), right.range()), (first.range(), second.range()));
    assert_eq!(cluster.split(&first, "c").wait().err(), rejected(Rejection::Stale(first.group())));
    assert_eq!(cluster.merge(&left, &second).wait().err(), rejected(Rejection::Stale(second.group())));
    assert_eq!(cluster.local_partitions(), [left, right, third]);
}

#[test]
fn a_merge_waits_for_a_node_that_is_down_and_conflicts_with_other_operations() {
    let simulation = Simulation::default();
    let mut config = config(3, "hp");
    config.partitions.request_timeout = Duration::from_secs(3);
    let (nodes, stores) = simulation.open_all(3, &config);
    simulation.wait_until("a write", || nodes[0].propose("k", "").wait_on(&simulation).is_ok());
    let [first, second, third] = ["a", "h", "p"].map(|key| route(&nodes[0], key));
    simulation.cut_off(3, true);
    simulation.wait_until("the merge is requested", || {
        nodes[0].merge(&first, &second).wait_on(&simulation) == Err(OperationError::InProgress)
    });
    simulation.wait_until("node 1 has seen the request", || {
        nodes[0].status().wait_on(&simulation).is_ok_and(|status| status.partitions[0].is_merging)
    });
    assert_eq!(
        nodes[0].split(&route(&nodes[0], "h"), "k").wait_on(&simulation),
        Err(Rejection::Conflict(second.group()).into())
    );
    assert_eq!(
        nodes[0].merge(&route(&nodes[0], "h"), &third).wait_on(&simulation),
        Err(Rejection::Conflict(second.group()).into())
    );
    assert_eq!(nodes[1].propose_exactly_once("k", "served").wait_on(&simulation).unwrap(), "served");
    simulation.cut_off(3, false);
    simulation.settled(&nodes[0], "the merge has completed", |status| status.partitions.len() == 2);
    simulation.wait_until("all nodes have absorbed the source", || {
        nodes.iter().all(|node| node.local_partitions().len() == 2)
    });
    assert!(stores.iter().all(|store| store.pairs()[&b"k"[..]] == "served"));
}

#[test]
fn partitions_split_as_they_fill_and_merge_as_they_empty() {
    let mut config = config(1, "");
    (config.split_bytes, config.merge_bytes, config.merge_after) = (1000, 200, Duration::from_millis(100));
    let (nodes, _) = open_all(&TestCluster::new(1), 1, &config);
    let write_all = |value: &[u8]| {
        (0..40).for_each(|key| drop(nodes[0].propose_exactly_once(vec![key], value.to_vec()).wait().unwrap()))
    };
    write_all(&[7; 99]);
    let is_split = |status: &raftyard_cluster::ClusterStatus| {
        status.partitions.len() >= 4
            && status.partitions.iter().all(|partition| partition.usage.is_some_and(|usage| usage.bytes <= 1000))
    };
    settled(&nodes[0], "the partitions have split", is_split);
    assert!((0..40).all(|key| nodes[0].read(vec![key], "").wait().unwrap() == [7; 99][..]));
    write_all(b"");
    settled(&nodes[0], "the partitions have merged", |status| status.partitions.len() == 1);
}

#[test]
fn a_busy_partition_is_split() {
    let mut config = config(1, "");
    config.split_load = 10;
    let (nodes, _) = open_all(&TestCluster::new(1), 1, &config);
    wait_until("the partition is split", || {
        ["a", "b"].into_iter().cycle().take(20).for_each(|key| drop(nodes[0].propose(key, "x").wait()));
        nodes[0].local_partitions().len() == 2
    });
}

#[test]
fn a_new_leader_corrects_the_load_that_its_predecessor_has_reported() {
    let (network, store, mut config) = (TestCluster::new(1), MemoryStore::default(), config(1, ""));
    (config.split_load, config.policy_interval) = (16, Duration::from_millis(500));
    let load = |cluster: &Cluster| Some(cluster.status().wait().ok()?.partitions[0].usage?.load);
    let cluster = crate::open(&network, 1, &config, &store);
    wait_until("the load is reported", || {
        (0..20).for_each(|_| drop(cluster.read("a", "").wait()));
        load(&cluster) > Some(1)
    });
    cluster.into_node().shutdown().unwrap();
    let cluster = crate::open(&network, 1, &config, &store);
    wait_until("the load is corrected", || load(&cluster) == Some(0));
}

#[test]
fn a_power_failure_drops_unsynced_writes_and_the_log_restores_them() {
    let (network, journal) = (TestCluster::new(1), Journal::default());
    let mut config = config(1, "");
    config.partitions.sync_interval = Duration::from_secs(600);
    let open = |store: &MemoryStore| {
        Cluster::open(network.builder(NodeId(1)), config.clone(), journal.recover(store.clone()).unwrap()).unwrap()
    };
    let cluster = open(&MemoryStore::default());
    // Storing the identity syncs the store, so it must not follow the last write.
    crate::identity(&cluster);
    cluster.propose("z", "1").wait().unwrap();
    cluster.split(&route(&cluster, "z"), "m").wait().unwrap();
    settled(&cluster, "the child is listed", |status| status.partitions.len() == 2);
    cluster.propose("z", "2").wait().unwrap();
    network.lose_power(cluster.into_node());
    assert!(journal.unsynced() > 0);
    let recovered = MemoryStore::default();
    journal.recover(recovered.clone()).unwrap();
    assert_eq!(recovered.pairs()[&b"z"[..]], "1");
    assert_eq!(open(&MemoryStore::default()).read("z", "").wait().unwrap(), "12");
}

#[test]
fn dropping_a_cluster_after_a_blocking_wait_stops_its_node() {
    let (network, store) = (TestCluster::new(1), MemoryStore::default());
    let cluster = crate::open(&network, 1, &config(1, ""), &store);
    let group = cluster.node().group(route(&cluster, "a").group());
    cluster.propose("a", "1").wait().unwrap();
    drop(cluster);
    let status = futures_lite::future::block_on(futures_lite::future::poll_once(group.status()));
    assert!(matches!(status, Some(Err(_))), "{status:?}");
}

#[test]
fn a_command_whose_response_exceeds_an_entry_is_forwarded_once() {
    let mut config = config(2, "");
    config.replicas = 1;
    let (nodes, _) = open_all(&TestCluster::new(2), 2, &config);
    let status = settled(&nodes[1], "the cluster has started", |_| true);
    let host = status.partitions[0].wanted[0].0 as usize - 1;
    (0..2).for_each(|_| drop(nodes[host].propose_exactly_once("a", vec![1; 40 << 10]).wait().unwrap()));
    let group = nodes[host].node().group(route(&nodes[host], "a").group());
    let before = group.status().wait().unwrap().last_index.0;
    let response = nodes[1 - host].propose_exactly_once("a", "x").wait().unwrap();
    assert_eq!(response.len(), (80 << 10) + 1);
    let appended = group.status().wait().unwrap().last_index.0 - before;
    assert!(appended <= 3, "{appended} entries");
}

#[test]
fn a_partition_with_long_keys_is_split() {
    let mut config = config(1, "");
    (config.split_bytes, config.merge_bytes) = (20_000, 0);
    let (nodes, _) = open_all(&TestCluster::new(1), 1, &config);
    (0..8u8).for_each(|byte| drop(nodes[0].propose_exactly_once(vec![byte; 5000], "x").wait().unwrap()));
    wait_until("the partition is split", || nodes[0].local_partitions().len() > 1);
}

#[test]
fn operations_fail_permanently_once_their_node_has_stopped() {
    let cluster = open_all(&TestCluster::new(1), 1, &config(1, "m")).0.remove(0);
    let (left, right) = (route(&cluster, "a"), route(&cluster, "z"));
    // An operation does nothing until it is awaited.
    let (status, split, merge) = (cluster.status(), cluster.split(&left, "f"), cluster.merge(&left, &right));
    cluster.shutdown().unwrap();
    let (status, split, merge) = (status.wait(), split.wait(), merge.wait());
    assert!(matches!(status, Err(RequestError::Failed(_))), "{status:?}");
    assert_eq!(status.unwrap_err().root_cause(), Cause::Stopped);
    assert!(matches!(split, Err(OperationError::Request(RequestError::Failed(_)))), "{split:?}");
    assert!(matches!(merge, Err(OperationError::Request(RequestError::Failed(_)))), "{merge:?}");
}

#[test]
fn a_started_request_is_applied_before_its_caller_waits() {
    let store = MemoryStore::default();
    let cluster = Cluster::open(TestCluster::new(1).builder(NodeId(1)), config(1, ""), store.clone()).unwrap();
    cluster.propose_exactly_once("first", "1").wait().unwrap();
    let lazy = cluster.propose("lazy", "2");
    let started = [cluster.propose("a", "3").start(), cluster.propose_exactly_once("b", "4").start()];
    wait_until("both started commands are applied", || store.pairs().len() == 3);
    assert!(!store.pairs().contains_key(&b"lazy"[..]));
    assert_eq!(started.map(|request| request.wait().unwrap()), ["3", "4"]);
    assert_eq!(lazy.wait().unwrap(), "2");
}

#[test]
fn an_overloaded_partition_suggests_a_delay() {
    let network =
        TestCluster::with_settings(1, |builder| builder.proposals_max(1).proposal_timeout(Duration::from_secs(60)));
    let (store, mut config) = (ObservedStore::default(), config(1, ""));
    config.partitions.request_timeout = Duration::from_millis(300);
    let cluster = store.open(&network, 1, &config);
    eventually("a write succeeds", || cluster.propose("a", "1").wait().ok());
    let _gate = store.gate.write().unwrap();
    let _blocked = cluster.propose("a", "slow").start();
    let error = cluster.propose("a", "2").wait().unwrap_err();
    assert_eq!(error.root_cause(), Cause::Overloaded, "{error}");
    assert!(error.is_retryable() && error.retry_after().is_some(), "{error}");
}

#[test]
fn a_partition_without_a_majority_has_no_leader() {
    let mut config = config(3, "");
    config.partitions.request_timeout = Duration::from_millis(300);
    let (mut nodes, _) = open_all(&TestCluster::new(3), 3, &config);
    settled(&nodes[0], "the cluster has started", |_| true);
    nodes.truncate(1);
    let error =
        eventually("a retryable error", || nodes[0].read("a", "").wait().err().filter(RequestError::is_retryable));
    let causes = [Cause::NotLeader, Cause::LeaderChanged, Cause::NoLeader, Cause::Unreachable, Cause::TimedOut];
    assert!(causes.contains(&error.root_cause()) && error.retry_after().is_none(), "{error}");
}
