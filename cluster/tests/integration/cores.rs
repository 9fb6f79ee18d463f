//! Nodes with several cores.

use crate::observed::ObservedStore;
use crate::{config, identity, route, settled};
use raftyard_cluster::Cluster;
use raftyard_cluster::testing::MemoryStore;
use raftyard_node::cores::CoreId;
use raftyard_node::settings::Durability;
use raftyard_node::{Node, NodeId};
use raftyard_testkit::{TIMEOUT, eventually, free_address, free_port_ranges, poll_within, wait_until};
use std::process::Command;
use std::time::Duration;

#[test]
fn two_busy_partitions_on_one_core_are_separated_while_they_serve() {
    let directory = tempfile::tempdir().unwrap();
    let address = free_port_ranges(1, 2)[0];
    let builder = Node::builder(NodeId(1), directory.path()).listen(address).cores(2);

    let mut config = config(1, "b");
    config.initial_nodes[0].address = address;
    config.split_load = 4;
    let cluster = Cluster::open(builder.segment_bytes(4 << 20), config, MemoryStore::default()).unwrap();
    settled(&cluster, "the start", |status| status.identity.is_some());

    let keys = ["a", "b"];
    let [left, right] = keys.map(|key| route(&cluster, key).group());
    for group in [left, right] {
        cluster.node().move_group(group, CoreId(0)).wait().unwrap();
    }

    let mut rounds = 0;
    wait_until("a partition has moved", || {
        for write in keys.map(|key| cluster.propose(key, "x").start()) {
            write.wait().unwrap();
        }

        rounds += 1;
        cluster.node().core_of(left) != cluster.node().core_of(right)
    });

    for key in keys {
        assert_eq!(cluster.read(key, "").wait().unwrap(), "x".repeat(rounds));
    }
}

#[test]
fn a_directory_keeps_its_number_of_cores_unless_the_program_sets_another() {
    let directory = tempfile::tempdir().unwrap();
    let address = free_address();
    let store = MemoryStore::default();

    let mut config = config(1, "b");
    config.initial_nodes[0].address = address;
    let builder = Node::builder(NodeId(1), directory.path()).listen(address).segment_bytes(4 << 20);

    for (builder, cores) in [(builder.clone().cores(3), 3), (builder.clone(), 3), (builder.cores(1), 1)] {
        let cluster = Cluster::open(builder, config.clone(), store.clone()).unwrap();
        assert_eq!(cluster.node().cores(), cores);

        identity(&cluster);
        cluster.shutdown().unwrap();
    }
}

#[test]
fn a_moved_partition_does_not_wait_for_the_batches_of_its_former_core() {
    let directory = tempfile::tempdir().unwrap();
    let address = free_port_ranges(1, 2)[0];
    let builder = Node::builder(NodeId(1), directory.path()).listen(address).cores(2).proposal_timeout(TIMEOUT);

    let keys = ["a", "b", "c"];
    let mut config = config(1, "bc");
    config.initial_nodes[0].address = address;
    config.merge_bytes = 0;
    let store = ObservedStore { has_concurrent_batches: true, ..ObservedStore::default() };
    let cluster = Cluster::open(builder.segment_bytes(4 << 20), config, store.clone()).unwrap();
    settled(&cluster, "the start", |status| status.identity.is_some());

    let core_of = |key| cluster.node().core_of(route(&cluster, key).group());
    let pairs = [(keys[0], keys[1]), (keys[0], keys[2]), (keys[1], keys[2])];
    let (staying, moved) = pairs.into_iter().find(|(one, other)| core_of(one) == core_of(other)).unwrap();
    cluster.node().move_group(route(&cluster, moved).group(), CoreId(1 - core_of(moved).0)).wait().unwrap();

    // An exclusive transaction in the background can keep the two commits apart in one attempt.
    wait_until("two commits in flight", || {
        store.calls().slow_commits = 0;
        let gate = store.gate.write().unwrap();

        let first = cluster.propose(staying, "slow").start();
        wait_until("the first commit", || store.calls().slow_commits > 0);
        let second = cluster.propose(moved, "slow").start();
        let overlap = poll_within(Duration::from_secs(2), || (store.calls().slow_commits > 1).then_some(()));

        drop(gate);
        first.wait().unwrap();
        second.wait().unwrap();
        overlap.is_some()
    });
}

#[test]
fn nodes_with_different_numbers_of_cores_keep_every_write_when_the_numbers_change() {
    const KEYS: &str = "abcdefgh";

    let directory = tempfile::tempdir().unwrap();
    let addresses = free_port_ranges(3, 4);
    let stores = [(); 3].map(|()| ObservedStore { has_concurrent_batches: true, ..ObservedStore::default() });

    let mut config = config(3, &KEYS[1..]);
    config.merge_bytes = 0;
    for (node, address) in config.initial_nodes.iter_mut().zip(&addresses) {
        node.address = *address;
    }

    let open = |index: usize, cores: u16, placement_cores: Option<u16>| {
        let builder = Node::builder(NodeId(index as u64 + 1), directory.path().join(index.to_string()))
            .listen(addresses[index])
            .cores(cores)
            .placement_cores(placement_cores)
            .segment_bytes(1 << 20)
            .entry_bytes_max(64 << 10)
            .durability(Durability::None);
        Cluster::open(builder, config.clone(), stores[index].clone()).unwrap()
    };

    // Each node appends to every key, and the next node must read the result.
    let mut value = String::new();
    let mut write_through_all = |nodes: &[Cluster]| {
        for (writer, reader) in nodes.iter().zip(nodes.iter().cycle().skip(1)) {
            value.push('x');

            for key in KEYS.bytes().map(|key| vec![key]) {
                let id = value.len().to_string();
                let response =
                    eventually("a write", || writer.propose_with_id(id.clone(), key.clone(), "x").wait().ok());
                assert_eq!(response, value);
                assert_eq!(eventually("a read", || reader.read(key.clone(), "").wait().ok()), value);
            }
        }
    };

    let mut nodes = vec![open(0, 1, None), open(1, 3, None), open(2, 4, None)];
    nodes.iter().for_each(|node| _ = identity(node));
    write_through_all(&nodes);

    for (index, cores, placement_cores) in [(2, 2, None), (0, 3, Some(2))] {
        nodes.remove(index).shutdown_gracefully(TIMEOUT).unwrap();
        write_through_all(&nodes);

        nodes.insert(index, open(index, cores, placement_cores));
        write_through_all(&nodes);
    }

    for store in &stores {
        wait_until("equal replicas", || store.inner.pairs().into_values().eq(KEYS.bytes().map(|_| value.clone())));
    }
}

#[test]
fn a_node_warns_if_its_limit_of_open_files_is_too_low_for_its_cluster() {
    let log_with = |nodes: u64| {
        let mut command = Command::new("sh");
        command.args(["-c", "ulimit -n 700 && exec \"$0\" --ignored --exact cores::child_process"]);
        command.arg(std::env::current_exe().unwrap()).env(CHILD_NODES, nodes.to_string());

        let output = command.output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stderr).unwrap()
    };

    assert!(!log_with(3).contains("ulimit -n"));
    assert!(log_with(30).contains("ulimit -n"));
}

const CHILD_NODES: &str = "RAFTYARD_CHILD_NODES";

#[test]
#[ignore = "entry point of a child process"]
fn child_process() {
    let Ok(nodes) = std::env::var(CHILD_NODES) else { return };
    tracing_subscriber::fmt().with_writer(std::io::stderr).with_max_level(tracing::Level::WARN).init();

    let mut config = config(nodes.parse().unwrap(), "");
    let addresses = free_port_ranges(config.initial_nodes.len(), 1);
    for (node, address) in config.initial_nodes.iter_mut().zip(&addresses) {
        node.address = *address;
    }

    let directory = tempfile::tempdir().unwrap();
    let builder = Node::builder(NodeId(1), directory.path()).listen(addresses[0]).segment_bytes(4 << 20);
    Cluster::open(builder, config, MemoryStore::default()).unwrap().shutdown().unwrap();
}
