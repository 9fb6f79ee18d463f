//! The logs, records and backups of a `Cluster` whose application has its own store.
//!
//! Each archive has 200 keys, to which every round of writes has appended one letter. The last round is only in the
//! logs.

use crate::own_store::OwnStore;
use crate::unpack;
use raftyard::cluster::{Cluster, ClusterConfig, NodeSpec, PartitionStore};
use raftyard::{Node, NodeId};
use raftyard_testkit::{TIMEOUT, eventually, free_address, wait_until};
use std::path::Path;

const KEYS: usize = 200;

/// Opens a node whose log is in `directory`. It must not hurry, and must not merge its small partitions.
pub(crate) fn open(
    spec: &NodeSpec,
    directory: &Path,
    mut config: ClusterConfig,
    store: impl PartitionStore,
) -> Cluster {
    config.merge_bytes = 0;
    config.partitions.request_timeout = TIMEOUT;

    let builder = Node::builder(spec.id, directory).listen(spec.address).segment_bytes(256 << 10);
    Cluster::open(builder, config, store).unwrap()
}

/// Restores the file `backup` into a new cluster of one node.
pub(crate) fn restore(root: &Path, application_version: u64, store: impl PartitionStore) -> Cluster {
    let spec = NodeSpec::new(NodeId(9), free_address());
    let mut config = ClusterConfig::join([spec.address]);
    config.application_version = application_version;

    let node = open(&spec, &root.join("restored-log"), config, store);
    node.create([spec]).wait().unwrap();
    node.restore(root.join("backup")).wait().unwrap();
    node
}

pub(crate) fn specs(base_port: u16) -> [NodeSpec; 3] {
    [1, 2, 3].map(|id: u16| {
        NodeSpec::new(NodeId(id.into()), ([127, 0, 0, 1], base_port + id).into()).in_zone(format!("zone-{id}"))
    })
}

fn key(number: usize) -> String {
    format!("key-{number:03}")
}

/// Opens a node for each store, and waits until each store has replayed the last round.
fn replay(root: &Path, specs: &[NodeSpec], config: &ClusterConfig, stores: &[OwnStore], value: &str) -> Vec<Cluster> {
    for store in stores {
        assert!(store.values().iter().any(|stored| stored != value), "the logs must have unapplied entries");
    }

    let open_node = |(spec, store): (&NodeSpec, &OwnStore)| {
        open(spec, &root.join(format!("log-{}", spec.id)), config.clone(), store.clone())
    };
    let nodes = specs.iter().zip(stores).map(open_node).collect();

    wait_for_values(stores, value);
    nodes
}

fn wait_for_values(stores: &[OwnStore], value: &str) {
    wait_until(&format!("all values are {value}"), || stores.iter().all(|store| store.values() == [value; KEYS]));
}

/// Appends to every key, which must have had `value`.
fn check_new_writes(node: &Cluster, stores: &[OwnStore], value: &str) {
    let writes: Vec<_> = (0..KEYS).map(|number| node.propose_exactly_once(key(number), "z").start()).collect();
    let expected = format!("{value}z");

    for write in writes {
        assert_eq!(write.wait().unwrap(), expected);
    }
    wait_for_values(stores, &expected);
}

#[test]
fn a_cluster_of_0_1_3_opens() {
    let root = unpack("cluster-0.1.3");
    let specs = specs(12990);
    let stores = [1, 2, 3].map(|id| OwnStore::from_plain_file(&root.path().join(format!("store-{id}"))));

    let nodes = replay(root.path(), &specs, &ClusterConfig::new(specs.clone()), &stores, "abcd");
    let status = eventually("an identity", || nodes[0].status().wait().ok().filter(|status| status.identity.is_some()));
    assert_eq!(status.partitions.len(), 8);
    check_new_writes(&nodes[0], &stores, "abcd");
    nodes.into_iter().for_each(|node| node.shutdown().unwrap());

    let root = unpack("cluster-0.1.3");
    let stores = [1, 2].map(|id| OwnStore::from_plain_file(&root.path().join(format!("store-{id}"))));
    check_majority(root.path(), &specs, &ClusterConfig::new(specs.clone()), &stores, "abcd");
}

/// Opens only the first two nodes, which must raise the cluster to the oldest format that they serve.
fn check_majority(root: &Path, specs: &[NodeSpec], config: &ClusterConfig, stores: &[OwnStore; 2], value: &str) {
    let nodes = replay(root, specs, config, stores, value);

    check_new_writes(&nodes[0], stores, value);
    assert_eq!(nodes[0].status().wait().unwrap().format, 3);
    nodes.into_iter().for_each(|node| node.shutdown().unwrap());
}

/// The two archives have the same ports.
#[test]
fn the_clusters_and_the_backups_of_0_1_4_and_0_1_5_open() {
    for archive in ["cluster-0.1.4", "cluster-0.1.5"] {
        let root = unpack(archive);
        check_directories(root.path());

        let copy = unpack(archive);
        let stores = [1, 2].map(|id| OwnStore::from_redb(&copy.path().join(format!("store-{id}.redb"))));
        check_majority(copy.path(), &specs(12900), &joining(&specs(12900)[0]), &stores, "abcde");

        let store = OwnStore::default();
        check_new_writes(&restore(root.path(), 3, store.clone()), &[store], "abc");
    }
}

fn joining(seed: &NodeSpec) -> ClusterConfig {
    let mut config = ClusterConfig::join([seed.address]);
    config.application_version = 3;
    config
}

fn check_directories(root: &Path) {
    let specs = specs(12900);
    let stores = [1, 2, 3].map(|id| OwnStore::from_redb(&root.join(format!("store-{id}.redb"))));

    let nodes = replay(root, &specs, &joining(&specs[0]), &stores, "abcde");
    let status = nodes[0].status().wait().unwrap();
    assert_eq!(status.identity.unwrap().to_string(), std::fs::read_to_string(root.join("identity")).unwrap());
    assert_eq!((status.settings.split_bytes, status.settings.sessions_max), (1 << 30, 777));
    assert_eq!(
        Vec::from_iter(status.partitions.iter().map(|own| own.is_kept)),
        [false, false, true, false, false, false]
    );
    assert!(status.is_balancing_paused && status.nodes[2].is_in_maintenance);

    check_new_writes(&nodes[0], &stores, "abcde");
    nodes.into_iter().for_each(|node| node.shutdown().unwrap());
}
