//! Keys that must stay in one partition.

use crate::config;
use crate::observed::ObservedStore;
use crate::simulated::{Driver, Simulation, WaitOn};
use raftyard_cluster::{Cluster, ClusterConfig, ClusterStatus, PartitionProblem};
use raftyard_node::NodeId;
use raftyard_node::testing::TestCluster;
use std::time::Duration;

const SPLIT_BYTES: u64 = 500;

struct Fixture {
    simulation: Simulation,
    node: Cluster,
}

impl Fixture {
    fn new(config: &ClusterConfig, store: &ObservedStore) -> Fixture {
        let simulation = Simulation::default();
        let node = simulation.open(1, config, store);

        simulation.settled(&node, "a cluster", |_| true);
        Fixture { simulation, node }
    }

    fn with_rows(store: &ObservedStore, prefixes: &[(&str, usize)]) -> Fixture {
        Fixture::with_splits_and_rows(store, &[], prefixes)
    }

    /// Writes about 100 bytes per row. Automatic splits start only afterwards, so that they see all rows.
    fn with_splits_and_rows(store: &ObservedStore, splits: &[&'static str], prefixes: &[(&str, usize)]) -> Fixture {
        let fixture = Fixture::new(&config(1, ""), store);
        splits.iter().for_each(|key| fixture.split(key).unwrap());

        for (prefix, rows) in prefixes {
            (0..*rows).for_each(|row| fixture.write(format!("{prefix}{row}"), 100));
        }

        let changed = fixture.node.change_settings(|settings| {
            settings.split_bytes = SPLIT_BYTES;
            settings.merge_bytes = 0;
        });
        changed.wait_on(&fixture.simulation).unwrap();
        fixture
    }

    fn write(&self, key: String, bytes: usize) {
        self.node.propose_exactly_once(key, vec![b'v'; bytes]).wait_on(&self.simulation).unwrap();
    }

    fn split(&self, key: &'static str) -> Result<(), String> {
        let partition = self.node.route(key.as_bytes()).unwrap();
        self.node.split(&partition, key).wait_on(&self.simulation).map(drop).map_err(|error| error.to_string())
    }

    fn status(&self) -> ClusterStatus {
        self.simulation.run_for(Duration::from_secs(2));
        self.simulation.settled(&self.node, "the end of all splits", |_| true)
    }
}

fn with_units() -> ObservedStore {
    ObservedStore { has_units: true, ..ObservedStore::default() }
}

fn boundaries(status: &ClusterStatus) -> Vec<&str> {
    status.partitions[1..].iter().map(|own| str::from_utf8(&own.descriptor.range().start).unwrap()).collect()
}

fn problems(status: &ClusterStatus) -> Vec<Option<PartitionProblem>> {
    status.partitions.iter().map(|partition| partition.problem).collect()
}

#[test]
fn a_large_unit_is_split_off_wherever_it_is() {
    let cases = [([9, 2, 2], &["a0"][..]), ([2, 9, 2], &["b/", "b0"]), ([2, 2, 9], &["c/"]), ([0, 9, 0], &[])];

    for ([a, b, c], expected) in cases {
        let fixture = Fixture::with_rows(&with_units(), &[("a/", a), ("b/", b), ("c/", c)]);
        assert_eq!(boundaries(&fixture.status()), expected);
    }
}

#[test]
fn a_large_unit_is_split_off_if_the_middle_is_not_a_stored_key() {
    let extends = ObservedStore { estimate_middle: Some(|_, key| [&key[..], b"~"].concat().into()), ..with_units() };
    let shortens = ObservedStore { estimate_middle: Some(|_, key| key.slice(..1)), ..with_units() };

    for (store, expected) in [(extends, ["b/", "b0"]), (shortens, ["b", "c"])] {
        let fixture = Fixture::with_rows(&store, &[("a/", 2), ("b/", 9), ("c/", 2)]);
        assert_eq!(boundaries(&fixture.status()), expected);
    }
}

#[test]
fn a_partition_splits_if_its_middle_is_its_start_and_a_prefix_of_all_its_keys() {
    for (splits, expected) in [(&[][..], &["a4"][..]), (&["a"], &["a", "a4"])] {
        let store = ObservedStore {
            estimate_middle: Some(|range, key| if key.starts_with(&range.start) { range.start.clone() } else { key }),
            ..ObservedStore::default()
        };

        let fixture = Fixture::with_splits_and_rows(&store, splits, &[("a", 8)]);
        assert_eq!(boundaries(&fixture.status()), expected);
    }
}

#[test]
fn a_store_that_shortens_its_middle_splits_only_at_its_prefixes() {
    let store = ObservedStore { estimate_middle: Some(|_, key| key.slice(..2)), ..ObservedStore::default() };

    let fixture = Fixture::with_splits_and_rows(&store, &["a/1"], &[("a/", 9), ("b/", 2)]);
    assert_eq!(boundaries(&fixture.status()), ["a/1", "b/"]);
}

#[test]
fn a_middle_that_only_repeats_the_start_of_the_measured_range_is_ignored() {
    let store = ObservedStore { estimate_middle: Some(|range, _| range.start.clone()), ..ObservedStore::default() };

    let fixture = Fixture::with_splits_and_rows(&store, &["a"], &[("a/", 9), ("b/", 2)]);
    assert_eq!(problems(&fixture.status()), [None, Some(PartitionProblem::TooLarge)]);
}

#[test]
fn keys_with_a_prefix_beyond_the_longest_boundary_are_split_off_together() {
    let prefix = "a".repeat(5000) + "/";

    for store in [with_units(), ObservedStore::default()] {
        let fixture = Fixture::with_rows(&store, &[(&prefix, 9), ("c", 2)]);
        assert_eq!(boundaries(&fixture.status()), ["a".repeat(4095) + "b"]);
    }
}

#[test]
fn the_status_reports_a_partition_that_cannot_be_split_until_it_shrinks() {
    let fixture = Fixture::with_rows(&with_units(), &[("a/", 9), ("b/", 2)]);
    assert_eq!(problems(&fixture.status()), [Some(PartitionProblem::TooLarge), None]);

    (0..6).for_each(|row| fixture.write(format!("a/{row}"), 0));
    assert_eq!(problems(&fixture.status()), [None, None]);
}

#[test]
fn a_busy_partition_is_split_only_between_units() {
    let mut config = config(1, "");
    config.split_load = 20;
    let fixture = Fixture::new(&config, &with_units());

    for number in 0..600 {
        let unit = ["a", "a", "b"][number % 3];
        fixture.write(format!("{unit}/{}", number * 7 % 30), 1);
    }
    assert_eq!(boundaries(&fixture.status()), ["a0"]);
}

#[test]
fn a_manual_split_inside_a_unit_is_rejected() {
    let fixture = Fixture::new(&config(1, ""), &with_units());

    let error = fixture.split("b/5").unwrap_err();
    assert!(error.ends_with("split at \"b/\" instead"), "{error}");

    fixture.split("b/").unwrap();
    fixture.split("c").unwrap();
    assert_eq!(boundaries(&fixture.status()), ["b/", "c"]);
}

#[test]
fn an_initial_split_inside_a_unit_is_rejected() {
    let mut config = config(1, "");
    config.initial_splits = vec!["a/".into(), "b/5".into()];

    let error = Cluster::open(TestCluster::new(1).builder(NodeId(1)), config, with_units()).unwrap_err();
    assert!(error.to_string().contains("initial_splits: the split key \"b/5\""), "{error}");
}

#[test]
fn the_status_reports_a_boundary_that_is_older_than_the_units() {
    let mut config = config(1, "");
    config.initial_splits = vec!["b/5".into()];
    let store = ObservedStore::default();
    let mut fixture = Fixture::new(&config, &store);

    fixture.simulation.kill(1);
    fixture.node = fixture.simulation.open(1, &config, &ObservedStore { has_units: true, ..store });
    assert_eq!(problems(&fixture.status()), [None, Some(PartitionProblem::DividesUnit)]);
}

#[test]
fn a_restore_removes_the_boundaries_of_its_backup_that_divide_a_unit() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("backup");

    let old_store = ObservedStore::default();
    let old = Fixture::with_rows(&old_store, &[("a/", 2), ("b/", 14)]);
    old.status();
    old.split("c/").unwrap();
    assert!(boundaries(&old.status()).len() > 2);
    old.node.backup(&path).wait_on(&old.simulation).unwrap();

    let store = with_units();
    let restored = Fixture::new(&config(1, ""), &store);
    restored.node.restore(&path).wait_on(&restored.simulation).unwrap();

    assert_eq!(boundaries(&restored.status()), ["c/"]);
    assert_eq!(store.inner.pairs(), old_store.inner.pairs());
}

#[test]
fn a_restore_reunites_a_unit_that_exceeds_split_bytes() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("backup");

    let old_store = ObservedStore::default();
    let old = Fixture::with_rows(&old_store, &[("a/", 2), ("b/", 30), ("c/", 2)]);
    assert!(boundaries(&old.status()).len() > 5);
    old.node.backup(&path).wait_on(&old.simulation).unwrap();

    let store = with_units();
    let restored = Fixture::with_rows(&store, &[]);
    restored.node.restore(&path).wait_on(&restored.simulation).unwrap();

    let status = restored.status();
    assert_eq!(boundaries(&status), ["b/", "b0"]);
    assert_eq!(problems(&status), [None, Some(PartitionProblem::TooLarge), None]);
    assert_eq!(store.inner.pairs(), old_store.inner.pairs());
}
