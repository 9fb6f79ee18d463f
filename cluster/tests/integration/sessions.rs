//! The responses that partitions remember for exactly-once commands.

use crate::simulated::{Driver, Simulation, WaitOn};
use crate::{config, identity, open, open_all, route};
use futures_util::future::join_all;
use raftyard_cluster::testing::MemoryStore;
use raftyard_cluster::{Cluster, ClusterConfig, NodeSpec, PartitionStore, RequestError};
use raftyard_node::errors::Cause;
use raftyard_node::testing::TestCluster;
use raftyard_node::{Node, NodeId};
use raftyard_testkit::{free_address, wait_until};
use std::time::Duration;

fn record_bytes(store: &MemoryStore) -> usize {
    store.records().unwrap().iter().map(|(key, value)| key.len() + value.len()).sum()
}

#[test]
fn a_request_id_is_applied_once_through_any_node_across_a_split_a_merge_and_a_restart() {
    let (network, config) = (TestCluster::new(2), config(2, ""));
    let (mut nodes, stores) = open_all(&network, 2, &config);
    let repeat =
        |node: &Cluster| ["a", "z"].map(|key| node.propose_with_id("first", key, "x").wait().unwrap()) == ["x", "x"];
    assert!(repeat(&nodes[0]) && repeat(&nodes[1]));
    let (left, right) = nodes[0].split(&route(&nodes[0], "a"), "m").wait().unwrap();
    assert!(repeat(&nodes[1]));
    nodes[0].merge(&left, &right).wait().unwrap();
    nodes.drain(..).for_each(|node| node.shutdown().unwrap());
    let nodes = [1, 2].map(|id| open(&network, id, &config, &stores[id as usize - 1]));
    assert!(repeat(&nodes[1]));
    assert_eq!(nodes[0].propose_with_id("second", "z", "y").wait().unwrap(), "xy");
}

#[test]
fn another_command_with_a_remembered_id_fails_across_a_split_a_merge_and_a_restart() {
    let simulation = Simulation::default();
    let config = config(1, "");
    let store = MemoryStore::default();
    let check = |node: &Cluster| {
        for (key, command) in [("a", "x".to_owned()), ("z", "long".repeat(100))] {
            assert_eq!(node.propose_with_id("id", key, command.clone()).wait_on(&simulation).unwrap(), command);

            let error = node.propose_with_id("id", key, "other").wait_on(&simulation).unwrap_err();
            assert!(
                matches!(error, RequestError::Failed(_)) && error.root_cause() == Cause::RequestIdReused,
                "{error}"
            );
        }
    };

    let node = simulation.open(1, &config, &store);
    check(&node);
    let (left, right) = node.split(&node.route(b"a").unwrap(), "m").wait_on(&simulation).unwrap();
    check(&node);
    node.merge(&left, &right).wait_on(&simulation).unwrap();

    simulation.kill(1);
    check(&simulation.open(1, &config, &store));
}

#[test]
fn an_empty_request_id_is_rejected() {
    let simulation = Simulation::default();
    let node = simulation.open(1, &config(1, ""), &MemoryStore::default());

    let error = node.propose_with_id("", "a", "x").wait_on(&simulation).unwrap_err();
    assert!(matches!(error, RequestError::Failed(_)) && error.root_cause() == Cause::InvalidRequest, "{error}");
}

#[test]
fn sessions_are_bounded_in_bytes_are_not_multiplied_by_splits_and_expire() {
    let (mut config, store) = (config(1, ""), MemoryStore::default());
    config.session_bytes_max = 50_000;
    let cluster = open(&TestCluster::new(1), 1, &config, &store);
    identity(&cluster);
    let writes = (0..100).map(|number| cluster.propose_exactly_once(format!("a{number}"), vec![7; 1000]));
    assert!(futures_lite::future::block_on(join_all(writes)).iter().all(Result::is_ok));
    ('b'..='k').for_each(|key| drop(cluster.split(&route(&cluster, "z"), key.to_string()).wait().unwrap()));
    assert!((40_000..60_000).contains(&record_bytes(&store)), "{}", record_bytes(&store));
    cluster.change_settings(|settings| settings.session_timeout = Duration::from_millis(50)).wait().unwrap();
    wait_until("the sessions have expired", || record_bytes(&store) < 5_000);
}

#[test]
fn request_ids_are_never_evicted_early_and_a_raised_limit_takes_effect() {
    let simulation = Simulation::default();
    let mut config = config(1, "");
    (config.session_bytes_max, config.partitions.request_timeout) = (1, Duration::from_secs(2));
    let cluster = simulation.open(1, &config, &MemoryStore::default());
    simulation.settled(&cluster, "an identity", |_| true);
    let first = cluster.propose_with_id("1", "a", vec![7; 32]).wait_on(&simulation).unwrap();
    let error = cluster.propose_with_id("2", "b", "y").wait_on(&simulation).unwrap_err();
    assert!(error.is_retryable() && error.to_string().contains("raise session_bytes_max"), "{error}");
    assert_eq!(cluster.propose_with_id("1", "a", vec![7; 32]).wait_on(&simulation).unwrap(), first);
    cluster.change_settings(|settings| settings.session_bytes_max = 1000).wait_on(&simulation).unwrap();
    assert_eq!(cluster.propose_with_id("2", "b", "y").wait_on(&simulation).unwrap(), "y");
}

#[test]
fn a_new_id_waits_for_space_until_the_old_ids_expire() {
    let simulation = Simulation::default();
    let mut config = config(1, "");
    (config.session_bytes_max, config.session_timeout) = (1, Duration::from_secs(4));
    let cluster = simulation.open(1, &config, &MemoryStore::default());
    simulation.settled(&cluster, "an identity", |_| true);
    cluster.propose_with_id("1", "a", vec![7; 32]).wait_on(&simulation).unwrap();

    let impatient = cluster.with_timeout(Duration::from_secs(5)).propose_with_id("2", "b", "x");
    let error = impatient.wait_on(&simulation).unwrap_err();
    assert!(error.is_retryable() && error.root_cause() == Cause::SessionLimit, "{error}");

    assert_eq!(cluster.propose_with_id("3", "b", "y").wait_on(&simulation).unwrap(), "y");
}

#[test]
fn long_responses_block_no_id_and_an_id_without_its_response_is_not_applied_again() {
    let simulation = Simulation::default();
    let mut config = config(1, "");
    config.session_bytes_max = 5000;
    let store = MemoryStore::default();
    let cluster = simulation.open(1, &config, &store);
    simulation.settled(&cluster, "an identity", |_| true);

    let write = |key: u8| cluster.propose_with_id("id", vec![key], vec![7; 1000]).wait_on(&simulation);
    (1..=30).chain([26]).for_each(|key| assert_eq!(write(key).unwrap().len(), 1000));
    assert!(record_bytes(&store) < 15_000, "{}", record_bytes(&store));

    let error = write(1).unwrap_err();
    assert!(matches!(error, RequestError::Unknown(_)) && error.root_cause() == Cause::SessionLimit, "{error}");
    assert_eq!(cluster.read(vec![1], "").wait_on(&simulation).unwrap().len(), 1000);
}

#[test]
fn later_commands_drop_the_sessions_of_a_finished_burst() {
    let simulation = Simulation::default();
    let store = MemoryStore::default();
    let cluster = simulation.open(1, &config(1, ""), &store);
    simulation.settled(&cluster, "an identity", |_| true);

    let burst: Vec<_> = (1..=50).map(|key| cluster.propose_exactly_once(vec![key], vec![7; 1000]).start()).collect();
    burst.into_iter().for_each(|write| drop(write.wait_on(&simulation).unwrap()));
    assert!(record_bytes(&store) > 50_000);

    (0..20).for_each(|_| drop(cluster.propose_exactly_once("z", "").wait_on(&simulation).unwrap()));
    assert!(record_bytes(&store) < 5_000, "{}", record_bytes(&store));
}

#[test]
fn a_call_that_is_delayed_until_its_id_is_forgotten_is_not_applied_again() {
    let simulation = Simulation::default();
    let mut config = config(3, "");
    config.session_timeout = Duration::from_millis(500);
    let (nodes, stores) = simulation.open_all(3, &config);
    nodes.iter().for_each(|node| _ = simulation.settled(node, "an identity", |_| true));

    let command = vec![7; 20_000];
    simulation.cut_off(3, true);
    let delayed = nodes[2].with_timeout(Duration::MAX).propose_with_id("id", "key", command.clone()).start();

    let first = simulation.eventually("an applied command", || {
        drop(nodes[0].propose_with_id("id", "key", command.clone()).wait_on(&simulation));
        nodes[0].read("key", "").wait_on(&simulation).ok().filter(|value| !value.is_empty())
    });
    simulation.wait_until("the id is forgotten", || {
        !stores[0].pairs().is_empty() && record_bytes(&stores[0]) < command.len()
    });

    simulation.cut_off(3, false);
    let error = delayed.wait_on(&simulation).map(|value| value.len()).unwrap_err();
    assert!(matches!(error, RequestError::Unknown(_)) && error.root_cause() == Cause::SessionExpired, "{error}");
    assert_eq!(nodes[0].read("key", "").wait_on(&simulation).unwrap().len(), first.len());
}

#[test]
fn a_node_that_restarts_with_an_earlier_time_of_day_retries_after_its_leader_has_failed() {
    let simulation = Simulation::default();
    let mut config = config(3, "");
    config.partitions.sessions_max = 1;
    simulation.set_time_of_day(Duration::from_hours(365 * 24));

    let (nodes, stores) = simulation.open_all(3, &config);
    let status = simulation.settled(&nodes[0], "the start", |status| status.partitions[0].leader.is_some());
    let leader = status.partitions[0].leader.unwrap().0;
    let follower = leader % 3 + 1;

    // The second write evicts the follower's session, whose stamp becomes the horizon.
    for id in [follower, leader] {
        nodes[id as usize - 1].propose_exactly_once("a", "x").wait_on(&simulation).unwrap();
    }

    simulation.kill(follower);
    simulation.set_time_of_day(Duration::ZERO);
    let restarted = simulation.open(follower, &config, &stores[follower as usize - 1]);
    simulation.run_for(Duration::from_secs(1));
    restarted.read("a", "").wait_on(&simulation).unwrap();

    simulation.stall(leader, Duration::from_secs(1));
    let write = restarted.propose_exactly_once("a", "y");
    let response = simulation.interrupt(write, Duration::from_millis(10), || simulation.kill(leader));
    assert_eq!(response.unwrap(), "xxy");
}

#[test]
fn each_startup_on_a_data_directory_has_a_higher_rank() {
    let directory = tempfile::TempDir::new().unwrap();
    let config = ClusterConfig::new([NodeSpec::new(NodeId(1), free_address())]);
    let store = MemoryStore::default();

    let start = || {
        let builder = Node::builder(NodeId(1), directory.path()).segment_bytes(1 << 20).entry_bytes_max(64 << 10);
        let cluster = Cluster::open(builder, config.clone(), store.clone()).unwrap();

        let rank = cluster.node().detached().startup_rank();
        cluster.shutdown().unwrap();
        rank
    };
    assert_eq!([start(), start()], [1, 2]);
}
