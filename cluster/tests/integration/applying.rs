//! What a store learns when it applies commands: their positions, and the changes of their partitions.

use crate::observed::ObservedStore;
use crate::{config, route, settled};
use raftyard_cluster::{Cluster, PartitionEvent};
use raftyard_node::testing::TestCluster;
use raftyard_node::{Node, NodeId};
use raftyard_testkit::{eventually, free_port_ranges, poll_within, wait_until};
use std::time::Duration;

#[test]
fn versions_of_a_key_rise_across_a_split_and_a_merge_of_which_the_store_is_notified() {
    let (network, store) = (TestCluster::new(1), ObservedStore::default());
    let cluster = store.open(&network, 1, &config(1, ""));
    let write = || (0..5).for_each(|_| drop(cluster.propose_exactly_once("z", "x").wait().unwrap()));
    write();
    let (left, right) = cluster.split(&route(&cluster, "z"), "m").wait().unwrap();
    write();
    let merged = cluster.merge(&left, &right).wait().unwrap();
    write();

    assert_eq!(cluster.leader_of(b"z"), Some(NodeId(1)));
    let calls = store.calls();
    let partitions: Vec<_> = calls.commands.iter().map(|(_, partition, ..)| *partition).collect();
    assert_eq!(partitions, [[left.group(); 5], [right.group(); 5], [left.group(); 5]].concat());
    let versions: Vec<_> = calls.commands.iter().map(|&(.., generation, index)| (generation, index)).collect();
    assert!(versions.is_sorted_by(|earlier, later| earlier < later), "{versions:?}");
    let (leaders, changes): (Vec<_>, Vec<_>) =
        calls.events.iter().partition(|event| matches!(event, PartitionEvent::LeaderChanged { .. }));
    let [PartitionEvent::Split { left: a, right: b, position, .. }, PartitionEvent::Merged { partition, absorbed, .. }] =
        changes[..]
    else {
        panic!("{changes:?}");
    };
    assert_eq!((a, b, partition, *absorbed), (&left, &right, &merged, right.group()));
    assert!(versions[4].1 < position.index.0 && position.index.0 < versions[10].1);
    let is_child_led = |event: &&PartitionEvent| matches!(event, PartitionEvent::LeaderChanged { partition, leader: Some(NodeId(1)), .. } if *partition == right.group());
    assert!(leaders.iter().any(is_child_led), "{leaders:?}");
}

#[test]
fn stores_are_notified_when_a_partition_moves() {
    let (network, mut config, stores) =
        (TestCluster::new(2), config(1, ""), [(); 2].map(|()| ObservedStore::default()));
    config.replicas = 1;
    let config = crate::bootstrap(1, &config, &stores[0]);
    let nodes: Vec<_> = (1..).zip(&stores).map(|(id, store)| store.open(&network, id, &config)).collect();
    nodes[0].propose_exactly_once("a", "x").wait().unwrap();
    let moved = route(&nodes[0], "a");
    nodes[0].add_node(crate::spec(2)).wait().unwrap();
    nodes[0].drain_node(NodeId(1)).wait().unwrap();
    let has =
        |node: usize, is_event: &dyn Fn(&PartitionEvent) -> bool| stores[node].calls().events.iter().any(is_event);
    wait_until("the removal", || {
        has(0, &|event| matches!(event, PartitionEvent::Removed { partition, .. } if *partition == moved))
    });
    assert!(has(1, &|event| matches!(event, PartitionEvent::Replaced { partition, .. } if *partition == moved)));
}

#[test]
fn a_store_is_notified_of_a_failed_write_that_has_taken_effect() {
    let (network, store) = (TestCluster::new(1), ObservedStore::default());
    let cluster = store.open(&network, 1, &config(1, ""));
    store.calls().fails_late = true;
    assert_eq!(cluster.propose_exactly_once("a", "slow").wait().unwrap(), "slow");
    assert!(store.calls().events.iter().any(|event| matches!(event, PartitionEvent::Replaced { .. })));
}

#[test]
fn a_concurrent_batch_recognises_the_commands_of_earlier_batches() {
    let network = TestCluster::new(1);
    let store = ObservedStore { has_concurrent_batches: true, ..ObservedStore::default() };
    let cluster = store.open(&network, 1, &config(1, ""));
    settled(&cluster, "an identity", |status| status.identity.is_some());
    let write = |id| cluster.propose_with_id(id, "key", id).wait().unwrap();
    assert_eq!(["a", "b", "a", "b"].map(write), ["a", "ab", "a", "ab"]);
    assert_eq!(store.calls().commands.len(), 2);
}

#[test]
fn each_core_commits_its_own_batches_and_a_restart_finds_all_their_positions() {
    let (directory, address) = (tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap(), free_port_ranges(1, 2)[0]);
    let (store, keys) =
        (ObservedStore { has_concurrent_batches: true, ..ObservedStore::default() }, "bcdefghijklmnopq");
    let mut config = config(1, keys);
    config.initial_nodes[0].address = address;
    let open = || {
        let builder = Node::builder(NodeId(1), directory.path().join("log")).listen(address).cores(2).pin(false);
        let builder = builder.segment_bytes(4 << 20).proposal_timeout(Duration::from_secs(600));
        Cluster::open(builder, config.clone(), store.clone()).unwrap()
    };
    let cluster = open();
    settled(&cluster, "all partitions", |status| status.identity.is_some());
    wait_until("two commits in flight", || {
        store.calls().slow_commits = 0;
        let gate = store.gate.write().unwrap();
        let writes: Vec<_> = keys.bytes().map(|key| cluster.propose(vec![key], "slow").start()).collect();
        let overlapped = poll_within(Duration::from_secs(2), || (store.calls().slow_commits > 1).then_some(()));
        drop(gate);
        writes.into_iter().for_each(|write| drop(write.wait().unwrap()));
        overlapped.is_some()
    });
    cluster.shutdown().unwrap();
    let before = store.inner.pairs();
    let cluster = open();
    keys.bytes().for_each(|key| drop(cluster.read(vec![key], "").wait().unwrap()));
    assert_eq!(store.inner.pairs(), before, "no command may be applied twice");
}

#[test]
fn data_that_a_store_keeps_holds_at_most_five_times_its_size_in_memory() {
    const APPEND_BYTES: usize = 1 << 20;

    for length in [16 << 10, 64 << 10, 256 << 10] {
        let network = TestCluster::with_settings(3, |builder| builder.append_bytes_max(APPEND_BYTES));
        let stores = [(); 3].map(|()| ObservedStore::default());
        let nodes: Vec<_> = (1..).zip(&stores).map(|(id, store)| store.open(&network, id, &config(3, ""))).collect();
        settled(&nodes[0], "all replicas", |_| true);

        let leader = eventually("a leader", || nodes[0].leader_of(b"a"));
        let writer = &nodes[leader.0 as usize - 1];
        let follower = NodeId(leader.0 % 3 + 1);

        // The follower catches up with full appends, whose entries share one allocation.
        network.cut_off(follower, true);
        let count = 2 * APPEND_BYTES / length;
        for number in 0..count {
            let key = if number == count / 2 { "kept".to_owned() } else { number.to_string() };
            writer.propose_exactly_once(key, vec![7; length]).wait().unwrap();
        }
        network.cut_off(follower, false);

        wait_until("all replicas to apply", || stores.iter().all(|store| !store.calls().kept.is_empty()));
        nodes.into_iter().for_each(|node| node.shutdown().unwrap());

        for store in stores {
            // The conversion reuses the whole allocation if the data has the last reference to it.
            let data = store.calls().kept.remove(0);
            assert!(data.is_unique());

            let held = Vec::from(data).capacity();
            assert!(held <= 5 * length, "{length} bytes hold {held} bytes");
        }
    }
}
