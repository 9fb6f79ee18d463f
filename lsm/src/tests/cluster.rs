//! The store in a cluster of three nodes with default settings.

use super::*;
use raftyard_cluster::{Cluster, ClusterConfig, NodeSpec, RequestError};
use raftyard_node::NodeId;
use raftyard_node::errors::Cause;
use raftyard_node::testing::TestCluster;
use raftyard_testkit::eventually;
use std::sync::atomic::{AtomicU64, Ordering};

/// Adds a number to a key, deletes all keys with a prefix, or stores a value that differs between the replicas.
fn apply(command: Request<'_>, transaction: &mut Transaction<'_>) -> io::Result<Bytes> {
    static CALLS: AtomicU64 = AtomicU64::new(0);
    let number = |bytes: &[u8]| String::from_utf8_lossy(bytes).parse::<u64>().map_err(io::Error::other);

    let old = transaction.get(command.key)?.unwrap_or("0".into());
    transaction.put(command.key, "half done")?;

    match &command.data[..] {
        b"clear" => transaction.delete_range(&KeyRange::with_prefix(command.key.clone())),
        b"panic" => panic!("no such account"),
        b"stamp" => transaction.put(command.key, CALLS.fetch_add(1, Ordering::Relaxed).to_string())?,
        amount => transaction.put(command.key, (number(&old)? + number(amount)?).to_string())?,
    }
    Ok(transaction.get(command.key)?.unwrap_or_default())
}

fn count(query: Request<'_>, view: &View<'_>) -> io::Result<Bytes> {
    Ok(view.scan(&KeyRange::with_prefix(query.key.clone()), Direction::Forward).count().to_string().into())
}

fn open_cluster(network: &TestCluster, directory: &TempDir) -> [Cluster; 3] {
    let specs = [1, 2, 3].map(|id: u16| NodeSpec::new(NodeId(id.into()), ([127, 0, 0, 1], 7000 + id).into()));

    [1, 2, 3].map(|id| {
        let store = LsmStore::open(directory.path().join(id.to_string()), apply, count).unwrap();
        Cluster::open(network.builder(NodeId(id)), ClusterConfig::new(specs.clone()), store).unwrap()
    })
}

/// A change of the leader can leave the outcome unknown, but the command must never succeed.
#[track_caller]
fn assert_fails(node: &Cluster, key: &'static str, command: &'static str, text: &str) {
    let is_final = |error: &RequestError| matches!(error, RequestError::Failed(_));
    let error = eventually("a final failure", || Some(node.propose(key, command).wait().unwrap_err()).filter(is_final));

    assert!(error.root_cause() == Cause::CommandFailed && error.to_string().contains(text), "{error}");
}

#[test]
fn an_error_and_a_panic_fail_alone_before_and_after_a_restart() {
    let network = TestCluster::new(3);
    let directory = tempfile::tempdir().unwrap();

    for expected in ["5", "10"] {
        let nodes = open_cluster(&network, &directory);
        assert_fails(&nodes[0], "a", "ten", "invalid digit");
        assert_fails(&nodes[1], "a", "panic", "no such account");
        assert_eq!(nodes[2].propose_exactly_once("a", "5").wait().unwrap(), expected);

        nodes.into_iter().for_each(|node| node.shutdown().unwrap());
    }
}

#[test]
fn a_split_makes_a_request_over_both_halves_fail() {
    let network = TestCluster::new(3);
    let directory = tempfile::tempdir().unwrap();
    let [node, _second, _third] = open_cluster(&network, &directory);
    for key in ["user/1", "user/2"] {
        node.propose_exactly_once(key, "1").wait().unwrap();
    }
    assert_eq!(node.read("user/", "").wait().unwrap(), "2");

    node.split(&node.route(b"user/").unwrap(), "user/2").wait().unwrap();
    let error = node.read("user/", "").wait().unwrap_err();
    assert!(error.root_cause() == Cause::InvalidRequest && error.to_string().contains("unit"), "{error}");

    assert_fails(&node, "user/", "clear", "unit");
    assert_eq!(node.scan(KeyRange::default(), Direction::Forward).count(), 2);
}

#[test]
fn a_command_that_is_not_deterministic_is_noticed() {
    let network = TestCluster::new(3);
    let directory = tempfile::tempdir().unwrap();
    let nodes = open_cluster(&network, &directory);
    nodes[0].propose_exactly_once("a", "stamp").wait().unwrap();

    let status = || nodes[1].status().wait().ok();
    eventually("a quarantine", || status().filter(|status| !status.partitions[0].quarantined.is_empty()));
}
