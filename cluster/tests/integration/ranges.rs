//! Scans and deletions of ranges.

use crate::corruptible::{Fixture, KEY, corruption, plain_error};
use crate::observed::ObservedStore;
use crate::simulated::{Driver, Simulation, WaitOn};
use crate::{config, route};
use futures_util::FutureExt;
use raftyard_cluster::Direction::{Backward, Forward};
use raftyard_cluster::testing::{Journal, MemoryStore};
use raftyard_cluster::{Cluster, ClusterConfig, KeyRange, QuarantineReason, RequestError, Scan};
use raftyard_node::errors::Cause;
use raftyard_node::testing::TestCluster;
use raftyard_node::{Bytes, NodeId, ReadMode};
use raftyard_testkit::wait_until;
use std::fs::DirEntry;
use std::io;
use std::time::Duration;

const ALL: KeyRange = KeyRange { start: Bytes::new(), end: None };

/// Starts a cluster in which each letter of `keys` has a value.
fn start(config: &ClusterConfig, keys: &str) -> (Simulation, Vec<Cluster>) {
    let simulation = Simulation::default();
    let (nodes, _) = simulation.open_all(config.initial_nodes.len() as u64, config);
    for node in &nodes {
        simulation.settled(node, "the cluster has started", |_| true);
    }

    for key in keys.bytes() {
        nodes[0].propose_exactly_once(vec![key], "x").wait_on(&simulation).unwrap();
    }
    (simulation, nodes)
}

/// The settings of a cluster in which node 3 has the only replica of the keys from "p" on.
fn unreplicated() -> ClusterConfig {
    let mut config = config(3, "hp");
    config.replicas = 1;
    config
}

fn keys_of(scan: &mut Scan, driver: &impl Driver) -> Vec<Bytes> {
    std::iter::from_fn(|| scan.next_async().wait_on(driver)).map(|pair| pair.unwrap().0).collect()
}

fn all_keys(node: &Cluster, driver: &impl Driver) -> Vec<Bytes> {
    keys_of(&mut node.scan(ALL, Forward), driver)
}

#[test]
fn a_scan_returns_exactly_the_keys_between_any_two_bounds() {
    let padded = |length: usize| Bytes::from([b"a", &vec![0xff; length - 1][..]].concat());
    let keys = ["".into(), "\0".into(), padded(4096), padded(5000), "b".into(), "b\0".into(), vec![0xff; 4096].into()];

    let mut config = config(1, "");
    config.initial_splits = [1, 2, 4, 6].map(|index| keys[index].clone()).into();
    let (simulation, nodes) = start(&config, "");
    for key in &keys {
        nodes[0].propose(key.clone(), "x").wait_on(&simulation).unwrap();
    }

    for start in &keys {
        for end in keys.iter().cloned().map(Some).chain([None]) {
            let range = KeyRange { start: start.clone(), end };
            let expected = keys.iter().filter(|key| range.contains(key));
            let scan = |direction| keys_of(&mut nodes[0].scan(range.clone(), direction), &simulation);

            assert!(expected.clone().eq(&scan(Forward)), "{range}");
            assert!(expected.rev().eq(&scan(Backward)), "{range}");
        }
    }
}

#[test]
fn a_scan_continues_on_another_node_after_a_merge_and_a_split() {
    for (direction, expected) in [(Forward, ["a", "c", "n", "z"]), (Backward, ["z", "n", "c", "a"])] {
        let (simulation, nodes) = start(&config(2, "m"), "acnz");
        let page = nodes[0].scan_page(ALL, direction, usize::MAX).wait_on(&simulation).unwrap();
        assert!(page.pairs.iter().map(|(key, _)| key).eq(&expected[..2]));

        let merged = nodes[0].merge(&route(&nodes[0], "a"), &route(&nodes[0], "z")).wait_on(&simulation).unwrap();
        let mut limited = nodes[1].scan(page.rest.unwrap(), direction).limit(1);
        assert_eq!(keys_of(&mut limited, &simulation), expected[2..3]);

        nodes[0].split(&merged, "b").wait_on(&simulation).unwrap();
        let mut last = nodes[1].scan(limited.rest().unwrap(), direction);
        assert_eq!(keys_of(&mut last, &simulation), expected[3..]);
        assert_eq!(last.rest(), None);
    }
}

#[test]
fn the_rest_of_a_scan_starts_after_the_last_pair_that_it_has_returned() {
    let (simulation, nodes) = start(&config(1, ""), "abc");
    let page = nodes[0].scan_page(ALL, Forward, 0).wait_on(&simulation).unwrap();
    assert_eq!((page.pairs.len(), page.rest), (0, Some(ALL)));
    assert_eq!(nodes[0].scan(ALL, Forward).limit(0).next(), None);

    let mut scan = nodes[0].scan(ALL, Backward);
    scan.next_async().wait_on(&simulation).unwrap().unwrap();
    assert_eq!(scan.rest(), Some(KeyRange::new("", "c")));
}

#[test]
fn a_page_fits_into_one_frame_unless_it_has_a_single_pair() {
    // A frame can have 64 KiB of a reply.
    let (simulation, nodes) = start(&unreplicated(), "");
    for (key, kib) in [("p", 15), ("q", 15), ("r", 15), ("s", 60), ("t", 40), ("t", 40)] {
        nodes[2].propose(key, vec![7; kib << 10]).wait_on(&simulation).unwrap();
    }

    let mut range = KeyRange::new("p", "z");
    for expected in [2, 1, 1] {
        let page = nodes[0].scan_page(range, Forward, usize::MAX).wait_on(&simulation).unwrap();
        assert_eq!(page.pairs.len(), expected);
        range = page.rest.unwrap();
    }

    let page = nodes[0].scan_page(range, Forward, usize::MAX).wait_on(&simulation).unwrap();
    assert_eq!(page.pairs, [("t".into(), vec![7; 80 << 10].into())]);
}

#[test]
fn a_page_passes_through_a_peer_with_smaller_frames() {
    let mut simulation = Simulation::default();
    simulation.entry_bytes_max.insert(2, 24 << 10);
    let (nodes, _) = simulation.open_all(3, &unreplicated());
    simulation.settled(&nodes[0], "the cluster has started", |_| true);

    for key in ["p", "q", "r"] {
        nodes[2].propose(key, vec![7; 15 << 10]).wait_on(&simulation).unwrap();
    }
    let last_page = || nodes[0].scan_page(ALL, Backward, usize::MAX).wait_on(&simulation).unwrap();
    assert_eq!(last_page().pairs.len(), 2);

    simulation.cut_link(1, 3);
    assert_eq!(last_page().pairs.len(), 2);
    assert_eq!(all_keys(&nodes[0], &simulation), ["p", "q", "r"]);
}

#[test]
fn both_requests_work_on_a_new_cluster_with_serial_reads() {
    let simulation = Simulation::default();
    let store = || ObservedStore { has_serial_reads: true, ..ObservedStore::default() };
    let nodes = [1, 2, 3].map(|id| simulation.open(id, &config(3, "m"), &store()));
    assert!(all_keys(&nodes[2], &simulation).is_empty());

    for key in ["a", "b", "n", "z"] {
        nodes[0].propose_exactly_once(key, "x").wait_on(&simulation).unwrap();
    }
    nodes[1].delete_range(KeyRange::new("b", "z")).wait_on(&simulation).unwrap();

    assert_eq!(keys_of(&mut nodes[2].scan(ALL, Backward), &simulation), ["z", "a"]);
}

#[test]
fn a_page_whose_partition_splits_meanwhile_is_read_again() {
    let network = TestCluster::with_settings(1, |builder| builder.proposal_timeout(Duration::from_secs(600)));
    let store = ObservedStore::default();
    let node = store.open(&network, 1, &config(1, ""));
    crate::identity(&node);

    let gate = store.gate.write().unwrap();
    std::thread::scope(|scope| {
        let page = scope.spawn(|| node.with_timeout(Duration::from_secs(600)).scan_page(ALL, Backward, 9).wait());
        wait_until("the store scans", || !store.calls().queries.is_empty());
        node.split(&route(&node, "a"), "m").wait().unwrap();
        drop(gate);

        assert_eq!(page.join().unwrap().unwrap().rest, Some(KeyRange::new("", "m")));
    });
}

#[test]
fn an_unavailable_partition_fails_both_requests_where_it_starts() {
    let (simulation, nodes) = start(&unreplicated(), "aiz");
    let requests = nodes[0].with_timeout(Duration::from_millis(300));
    simulation.cut_off(3, true);

    let mut scan = requests.scan(ALL, Forward);
    let results: Vec<_> = std::iter::from_fn(|| scan.next_async().wait_on(&simulation)).collect();
    assert!(matches!(results[..], [Ok(_), Ok(_), Err(RequestError::Unavailable(_))]), "{results:?}");

    let untouched = requests.delete_range(scan.rest().unwrap()).wait_on(&simulation).unwrap_err();
    assert!(untouched.is_retryable(), "{untouched}");
    let partial = requests.delete_range(ALL).wait_on(&simulation).unwrap_err();
    assert!(
        matches!(&partial, RequestError::Unknown(problem) if problem.to_string().contains("before \"p\"")),
        "{partial}"
    );

    simulation.cut_off(3, false);
    assert_eq!(all_keys(&nodes[0], &simulation), ["z"]);
}

#[test]
fn a_deletion_removes_exactly_its_range() {
    let (simulation, nodes) = start(&unreplicated(), "abhipqz");
    let delete = |range| nodes[0].delete_range(range).wait_on(&simulation);

    for empty in [KeyRange::new("b", "b"), KeyRange::new("z", "a"), KeyRange::new("", "")] {
        delete(empty).unwrap();
    }
    assert_eq!(delete(KeyRange::new("a", vec![b'z'; 4097])).unwrap_err().root_cause(), Cause::TooLarge);
    assert_eq!(all_keys(&nodes[1], &simulation).len(), 7);

    delete(KeyRange::new("b", "q")).unwrap();
    assert_eq!(all_keys(&nodes[1], &simulation), ["a", "q", "z"]);
}

#[test]
fn a_repeated_attempt_deletes_no_later_write_and_continues_where_the_first_attempt_ended() {
    let (simulation, nodes) = start(&config(3, "m"), "az");
    let leader = nodes[0].leader_of(b"a").unwrap().0;
    let client = leader % 3 + 1;
    let node = |id: u64| &nodes[id as usize - 1];

    // The attempt is applied, but its response is lost.
    let deletion = node(client).delete_range(ALL).start();
    simulation.run_for(Duration::from_millis(2));
    simulation.cut_off(client, true);
    simulation.wait_until("the key is deleted", || node(leader).read("a", "").wait_on(&simulation).unwrap().is_empty());
    simulation.cut_off(client, false);

    node(leader).propose_exactly_once("b", "x").wait_on(&simulation).unwrap();
    node(leader).merge(&route(node(leader), "a"), &route(node(leader), "z")).wait_on(&simulation).unwrap();

    deletion.wait_on(&simulation).unwrap();
    assert_eq!(all_keys(node(leader), &simulation), ["b"]);
}

#[test]
fn the_sizes_follow_a_deletion() {
    let mut config = config(1, "m");
    config.split_bytes = 4000;
    config.merge_bytes = 1000;
    config.merge_after = Duration::from_secs(3600);
    let (simulation, nodes) = start(&config, "");
    let expect_bytes = |bytes| {
        simulation.settled(&nodes[0], "the size", |status| status.partitions[1].usage.map(|it| it.bytes) == Some(bytes))
    };

    nodes[0].propose("z", vec![7; 1999]).wait_on(&simulation).unwrap();
    expect_bytes(2000);
    simulation.run_for(Duration::from_secs(1));

    nodes[0].delete_range(ALL).wait_on(&simulation).unwrap();
    expect_bytes(0);
}

#[test]
fn partitions_merge_after_a_deletion() {
    let mut config = config(3, "hp");
    config.split_bytes = 4000;
    config.merge_bytes = 1000;
    config.merge_after = Duration::from_secs(2);
    let (simulation, nodes) = start(&config, "az");

    for key in ["b", "i", "q"] {
        nodes[0].propose_exactly_once(key, vec![7; 2000]).wait_on(&simulation).unwrap();
    }
    simulation.run_for(2 * config.merge_after);
    simulation.settled(&nodes[0], "no merge", |status| status.partitions.len() == 3);

    nodes[0].delete_range(KeyRange::new("b", "z")).wait_on(&simulation).unwrap();
    simulation.settled(&nodes[0], "both merges", |status| status.partitions.len() == 1);
    assert_eq!(all_keys(&nodes[1], &simulation), ["a", "z"]);
}

#[test]
fn a_deletion_does_not_change_a_partition_that_a_backup_is_copying() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("backup");
    let (simulation, nodes) = start(&config(3, "cm"), "nz");
    for key in ["a", "b", "c", "d", "e"] {
        nodes[0].propose(key, vec![7; 60 << 10]).wait_on(&simulation).unwrap();
    }

    // The backup pauses in its first two partitions, because it runs only while it is polled.
    let mut backup = nodes[0].backup(&path);
    let has_chunks = |file: io::Result<DirEntry>| file.unwrap().metadata().unwrap().len() > 1000;
    simulation.wait_until("the first chunks", || {
        assert!((&mut backup).now_or_never().is_none());
        directory.path().read_dir().unwrap().any(has_chunks)
    });

    nodes[1].delete_range(KeyRange::new("b", "z")).wait_on(&simulation).unwrap();
    backup.wait_on(&simulation).unwrap();

    let (simulation, restored) = start(&config(1, ""), "");
    restored[0].restore(&path).wait_on(&simulation).unwrap();
    assert_eq!(all_keys(&restored[0], &simulation), ["a", "b", "c", "d", "e", "z"]);
}

#[test]
fn a_deletion_survives_a_power_failure() {
    let network = TestCluster::new(1);
    let journal = Journal::default();
    let store = || journal.recover(MemoryStore::default()).unwrap();
    let open = || Cluster::open(network.builder(NodeId(1)), config(1, ""), store()).unwrap();

    let node = open();
    crate::identity(&node);
    node.propose_exactly_once("a", "old").wait().unwrap();
    node.delete_range(ALL).wait().unwrap();
    node.propose_exactly_once("a", "new").wait().unwrap();
    network.lose_power(node.into_node());

    assert_eq!(open().scan(ALL, Forward).collect::<Vec<_>>(), [Ok(("a".into(), "new".into()))]);
}

#[test]
fn a_store_that_cannot_scan_is_not_suspected_and_can_delete() {
    let fixture = Fixture::simulated(3);
    fixture.store(1).faults().lacks_scans = true;

    let error = fixture.node(2).scan_page(ALL, Forward, 1).wait_on(&fixture).unwrap_err();
    assert!(matches!(error, RequestError::Failed(_)) && error.root_cause() == Cause::Unsupported, "{error}");
    assert!(!error.to_string().contains("upgrade"), "{error}");

    fixture.node(2).delete_range(ALL).wait_on(&fixture).unwrap();
    assert_eq!(fixture.value_on(1), "");
    assert_eq!([1, 2, 3].map(|id| fixture.store(id).faults().queries), [1, 0, 0]);
}

#[test]
fn keys_in_the_wrong_order_fail_the_scan() {
    let fixture = Fixture::simulated(1);
    fixture.store(1).faults().scans_only_forwards = true;

    let error = fixture.node(1).scan_page(ALL, Backward, 9).wait_on(&fixture).unwrap_err();
    assert!(error.to_string().contains("out of order"), "{error}");
}

#[test]
fn a_scan_avoids_a_faulty_replica_and_a_deletion_leaves_it_quarantined() {
    let faults: [(fn() -> _, _); 2] =
        [(corruption, QuarantineReason::Corrupt), (plain_error, QuarantineReason::Unreadable)];

    for (error, reason) in faults {
        let mut config = config(3, "");
        config.partitions.read_mode = ReadMode::Follower;
        let fixture = Fixture::simulated_with(config);
        fixture.hold_replacements(3);
        fixture.store(3).faults().error = Some(error);

        assert_eq!(all_keys(fixture.node(3), &fixture), ["a", KEY]);
        fixture.expect_quarantined(&[(3, reason)]);

        fixture.node(1).delete_range(ALL).wait_on(&fixture).unwrap();
        let queries = fixture.store(3).faults().queries;
        assert!(all_keys(fixture.node(3), &fixture).is_empty());
        assert_eq!(fixture.store(3).faults().queries, queries);
    }
}
