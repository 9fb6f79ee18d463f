//! Stores that run out of space.

use crate::faulty::FaultyStore;
use crate::simulated::{Driver, Simulation, WaitOn};
use crate::{config, join_config, spec};
use raftyard_cluster::simulation::stored_partitions;
use raftyard_cluster::{
    Cluster, ClusterConfig, KeyRange, NodeCondition, PartitionConfig, PartitionStore, PartitionedNode, ProblemKind,
    RequestError, Space,
};
use raftyard_node::errors::Cause;
use raftyard_node::testing::TestCluster;
use raftyard_node::{GroupId, Node, NodeId};
use raftyard_testkit::{Rng, wait_until};
use std::io::Cursor;
use std::time::Duration;

const CAPACITY: u64 = 10 << 30;

struct Fixture {
    simulation: Simulation,
    config: ClusterConfig,
    nodes: Vec<Cluster>,
    stores: [FaultyStore; 3],
}

impl Fixture {
    fn new(splits: &str) -> Fixture {
        let simulation = Simulation::default();
        let config = config(3, splits);
        let stores: [FaultyStore; 3] = Default::default();

        let nodes: Vec<_> = (1..).zip(&stores).map(|(id, store)| simulation.open(id, &config, store)).collect();
        simulation.settled(&nodes[0], "the start", |_| true);
        Fixture { simulation, config, nodes, stores }
    }

    fn set_used_percents(&self, percents: [u64; 3]) {
        self.stores.iter().zip(percents).for_each(|(store, percent)| set_used_percent(store, percent));
        self.simulation.run_for(self.config.policy_interval * 3);
    }

    fn put(&self, key: &'static str) -> Result<(), Cause> {
        self.nodes[0].propose(key, "x").wait_on(&self.simulation).map(drop).map_err(|error| error.root_cause())
    }

    fn problems(&self) -> Vec<(ProblemKind, usize)> {
        let status = self.nodes[0].status().wait_on(&self.simulation).unwrap();
        status.problems.iter().map(|problem| (problem.kind, problem.count)).collect()
    }

    fn backup(&self) -> Vec<u8> {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("backup");

        self.nodes[0].backup(&path).wait_on(&self.simulation).unwrap();
        std::fs::read(path).unwrap()
    }
}

fn set_used_percent(store: &FaultyStore, percent: u64) {
    store.faults().space = Some(Space::new(CAPACITY, CAPACITY / 100 * (100 - percent)));
}

fn flags(store: &FaultyStore) -> Vec<bool> {
    let partitions = stored_partitions(store.records().unwrap()).unwrap();
    partitions.iter().filter(|own| own.owns_keys).map(|own| own.is_full).collect()
}

#[test]
fn the_status_warns_long_before_a_write_fails() {
    let fixture = Fixture::new("");
    fixture.set_used_percents([50, 79, 81]);
    assert_eq!(fixture.problems(), [(ProblemKind::LowSpace, 1)]);

    fixture.set_used_percents([50, 89, 99]);
    assert_eq!(fixture.put("a"), Ok(()));
}

#[test]
fn a_full_partition_serves_reads_deletions_and_backups_and_resumes_with_space() {
    let fixture = Fixture::new("m");
    let Fixture { simulation, nodes, .. } = &fixture;
    ["a", "b", "z"].into_iter().for_each(|key| fixture.put(key).unwrap());

    fixture.set_used_percents([50, 92, 92]);
    assert_eq!(fixture.problems()[0], (ProblemKind::Full, 2));
    for node in nodes {
        let error = node.propose_exactly_once("z", "y").wait_on(simulation).unwrap_err();
        assert!(matches!(error, RequestError::Failed(_)) && error.root_cause() == Cause::DiskFull, "{error}");
        assert_eq!(node.read("z", "").wait_on(simulation).unwrap(), "x");
    }

    nodes[0].propose("a", "").wait_on(simulation).unwrap();
    nodes[0].delete_range(KeyRange { start: "m".into(), end: None }).wait_on(simulation).unwrap();
    fixture.backup();
    assert!(fixture.stores.iter().all(|store| store.inner.pairs().into_keys().eq(["b"])));

    fixture.set_used_percents([50, 91, 92]);
    assert_eq!(fixture.put("a"), Err(Cause::DiskFull));

    // The last store gets time to free its space too.
    fixture.set_used_percents([50, 89, 92]);
    assert_eq!(fixture.put("a"), Err(Cause::DiskFull));
    simulation.run_for(fixture.config.partitions.poll_interval * 80);
    assert_eq!(["a", "z"].map(|key| fixture.put(key)), [Ok(()); 2]);
}

#[test]
fn one_full_store_stops_the_writes_only_while_the_majority_needs_it() {
    let mut fixture = Fixture::new("");
    fixture.set_used_percents([50, 92, 50]);
    assert_eq!(fixture.put("a"), Ok(()));

    fixture.simulation.kill(3);
    fixture.simulation.wait_until("the partition is full", || flags(&fixture.stores[0]) == [true]);

    fixture.nodes[2] = fixture.simulation.open(3, &fixture.config, &fixture.stores[2]);
    fixture.simulation.wait_until("the writes resume", || fixture.put("a").is_ok());
}

#[test]
fn the_flag_survives_a_split_a_merge_a_restart_and_a_snapshot() {
    let mut fixture = Fixture::new("");
    let simulation = &fixture.simulation;
    fixture.set_used_percents([92; 3]);

    // A node that has not measured its store changes no flag, so the flags below can only have been inherited.
    fixture.stores.iter().for_each(|store| store.faults().hides_space = true);
    for (id, store) in (1..).zip(&fixture.stores) {
        simulation.kill(id);
        fixture.nodes[id as usize - 1] = simulation.open(id, &fixture.config, store);
    }
    let node = &fixture.nodes[0];
    simulation.settled(node, "the restart", |_| true);
    assert_eq!(fixture.put("a"), Err(Cause::DiskFull));

    let (left, right) = node.split(&node.route(b"a").unwrap(), "m").wait_on(simulation).unwrap();
    assert_eq!(["a", "z"].map(|key| fixture.put(key)), [Err(Cause::DiskFull); 2]);
    simulation.settled(node, "the split", |status| status.partitions.len() == 2);
    node.merge(&left, &right).wait_on(simulation).unwrap();
    assert_eq!(fixture.put("z"), Err(Cause::DiskFull));

    let store = FaultyStore::default();
    let _added = simulation.open(4, &join_config(&[1]), &store);
    node.add_node(spec(4)).wait_on(simulation).unwrap();
    node.drain_node(NodeId(3)).wait_on(simulation).unwrap();
    simulation.wait_until("the copy", || !flags(&store).is_empty());
    assert_eq!(flags(&store), [true]);
}

#[test]
fn added_nodes_take_over_a_full_partition_that_is_too_large_for_one_of_them() {
    let fixture = Fixture::new("");
    let Fixture { simulation, nodes, .. } = &fixture;
    nodes[0].pause_balancing(true).wait_on(simulation).unwrap();
    for key in 0..16 {
        nodes[0].propose(vec![key], vec![0; 1000]).wait_on(simulation).unwrap();
    }

    let stores: [FaultyStore; 2] = Default::default();
    let _added = [4, 5].map(|id| simulation.open(id, &join_config(&[1]), &stores[id as usize - 4]));
    let used = |store: &FaultyStore| store.measure(&KeyRange::default()).unwrap().bytes;
    let update_space = || {
        for store in fixture.stores.iter().chain(&stores) {
            store.faults().space = Some(Space::new(20_000, 20_000 - used(store)));
        }
    };

    simulation.wait_until("the partition is full", || {
        update_space();
        flags(&fixture.stores[0]).contains(&true)
    });
    [4, 5].into_iter().for_each(|id| nodes[0].add_node(spec(id)).wait_on(simulation).unwrap());

    simulation.wait_until("no partition is full", || {
        update_space();
        fixture.stores.iter().chain(&stores).all(|store| !flags(store).contains(&true))
    });
    assert_eq!(fixture.put("z"), Ok(()));
}

#[test]
fn a_partition_is_split_when_its_volume_has_no_space_for_another_copy() {
    for (free, count) in [(45_000, 1), (35_000, 2)] {
        let fixture = Fixture::new("");
        let Fixture { simulation, nodes, config, stores } = &fixture;
        stores.iter().for_each(|store| store.faults().space = Some(Space::new(100_000, free)));

        for key in 0..16 {
            nodes[0].propose(vec![key], vec![0; 1000]).wait_on(simulation).unwrap();
        }
        simulation.run_for(config.policy_interval * 10);
        assert_eq!(flags(&stores[0]), vec![false; count]);
    }
}

#[test]
fn a_lagging_voter_rejects_a_snapshot_that_does_not_fit_and_catches_up_when_it_has_space() {
    let mut fixture = Fixture::new("");
    let Fixture { simulation, nodes, config, stores } = &mut fixture;

    simulation.kill(3);
    for key in 0..100 {
        nodes[0].propose(vec![key], vec![0; 10_000]).wait_on(simulation).unwrap();
    }
    simulation.run_for(config.policy_interval * 3);

    let partition = nodes[0].route(b"a").unwrap().group();
    for node in &nodes[..2] {
        let group = node.node().group(partition);
        let applied = group.status().wait_on(simulation).unwrap().applied_index;
        simulation.wait_until("the log is compacted", || group.compact(applied).wait_on(simulation).is_ok());
    }

    stores[2].faults().space = Some(Space::new(CAPACITY, 1_500_000));
    nodes[2] = simulation.open(3, config, &stores[2]);
    simulation.wait_until("the rejection", || {
        let status = nodes[0].status().wait_on(simulation).unwrap();
        status.nodes.iter().any(|node| node.condition == NodeCondition::Full)
    });
    assert!(stores[2].inner.pairs().is_empty());

    set_used_percent(&stores[2], 50);
    simulation.wait_until("the snapshot", || stores[2].inner.pairs().len() == 100);
}

#[test]
fn a_sender_closes_its_snapshot_when_its_space_declines_and_the_copy_still_finishes() {
    let fixture = Fixture::new("");
    let Fixture { simulation, nodes, config, stores } = &fixture;
    for key in 0..100 {
        nodes[0].propose(vec![key], vec![0; 60_000]).wait_on(simulation).unwrap();
    }
    nodes.iter().for_each(|node| node.node().limit_snapshots(1_000_000));

    let store = FaultyStore::default();
    let _added = simulation.open(4, &join_config(&[1]), &store);
    nodes[0].add_node(spec(4)).wait_on(simulation).unwrap();
    nodes[0].drain_node(NodeId(3)).wait_on(simulation).unwrap();

    let snapshots = || stores.iter().flat_map(|store| store.faults().snapshots.clone());
    let open_snapshot = || snapshots().find(|snapshot| snapshot.strong_count() > 0);
    simulation.wait_until("the copy starts", || open_snapshot().is_some());
    let first = open_snapshot().unwrap();

    fixture.set_used_percents([94; 3]);
    assert_eq!(first.strong_count(), 1);

    stores.iter().for_each(|store| set_used_percent(store, 97));
    simulation.run_for(config.partitions.poll_interval * 2);
    assert_eq!((first.strong_count(), store.inner.pairs().len()), (0, 0));

    simulation.wait_until("the copy ends", || store.inner.pairs().len() == 100);
}

#[test]
fn no_partition_becomes_full_while_a_node_runs_the_previous_release() {
    let mut simulation = Simulation::default();
    let stores: [FaultyStore; 3] = Default::default();
    let mut nodes = Vec::new();
    for (id, store) in (1..).zip(&stores) {
        simulation.has_format_3 = id == 3;
        set_used_percent(store, 95);
        nodes.push(simulation.open(id, &config(3, ""), store));
    }

    simulation.settled(&nodes[0], "the previous format", |status| status.format == 3);
    simulation.run_for(Duration::from_secs(2));
    assert!(stores.iter().all(|store| flags(store) == [false]));
}

#[test]
fn a_restore_that_cannot_fit_is_rejected_before_it_starts() {
    let mut rng = Rng::new(1);
    let random: Vec<u8> = (0..20_000).map(|_| rng.next_u64() as u8).collect();

    for (value, fits) in [(random, false), (vec![7; 20_000], true)] {
        let source = Fixture::new("");
        source.nodes[0].propose("a", value).wait_on(&source.simulation).unwrap();
        let backup = source.backup();

        let target = Fixture::new("");
        target.stores[1].faults().space = Some(Space::new(16_000, 16_000));
        target.simulation.run_for(Duration::from_secs(1));

        let result = target.nodes[0].restore_from(Cursor::new(backup)).wait_on(&target.simulation);
        let is_rejected = result.as_ref().is_err_and(|error| error.to_string().contains("the stores lack"));
        assert_eq!((result.is_ok(), is_rejected), (fits, !fits), "{result:?}");
        assert_eq!(target.put("b"), Ok(()));
    }
}

#[test]
fn a_partition_without_a_catalog_becomes_full_too() {
    let network = TestCluster::new(3);
    let first = network.group_of_all(GroupId(2));
    let mut config = PartitionConfig::default();
    config.poll_interval = Duration::from_millis(100);

    let stores: [FaultyStore; 3] = Default::default();
    stores.iter().for_each(|store| set_used_percent(store, 95));
    let open = |(id, store)| Node::open_partitions(network.builder(NodeId(id)), config.clone(), &first, store).unwrap();
    let nodes: Vec<Node> = (1..).zip(stores.clone()).map(open).collect();

    let put = || nodes[0].propose("a", "x").wait();
    wait_until("the partition is full", || put().is_err_and(|error| error.root_cause() == Cause::DiskFull));

    stores.iter().for_each(|store| set_used_percent(store, 50));
    wait_until("the writes resume", || put().is_ok());
}
