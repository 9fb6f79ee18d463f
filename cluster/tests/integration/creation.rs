//! Creating a cluster, joining it, and the mistakes that could create a second one.

use crate::simulated::{Driver, Simulation, WaitOn};
use crate::{
    config, config_without_redundancy, explains, identity, join_config, open, open_all, open_bootstrapped, refusal,
    replicas_on, settled, spec,
};
use futures_util::FutureExt;
use futures_util::future::join_all;
use raftyard_cluster::simulation::uses_newest_format;
use raftyard_cluster::testing::MemoryStore;
use raftyard_cluster::{Cluster, ClusterConfig, KeyRange, OpenError, PartitionStore, Rejection, Request};
use raftyard_node::errors::Cause;
use raftyard_node::testing::TestCluster;
use raftyard_node::{Node, NodeId};
use raftyard_testkit::{eventually, wait_until};
use std::time::Duration;

/// Requests that are expected to fail do so quickly.
fn impatient(mut config: ClusterConfig) -> ClusterConfig {
    config.partitions.request_timeout = Duration::from_secs(1);
    config
}

pub(crate) fn store_with_data() -> MemoryStore {
    let store = MemoryStore::default();
    let mut batch = store.begin().unwrap();
    batch.apply(Request::new(&"pear".into(), &"green".into(), &KeyRange::default())).unwrap();
    batch.commit(&[]).unwrap();
    store
}

#[test]
fn nodes_that_only_join_wait_for_create_and_a_second_create_is_rejected() {
    let (nodes, stores) = open_all(&TestCluster::new(4), 4, &join_config(&[1, 2]));
    let rejection = |node: usize, ids: &[u64]| nodes[node].create(ids.iter().copied().map(spec)).wait().unwrap_err();
    assert!(rejection(0, &[1, 3]).to_string().contains("must include the node at that address"));
    assert!(rejection(3, &[1, 2]).to_string().contains("must include node 4"));
    assert!(stores.iter().all(|store| store.records().unwrap().is_empty()));

    let created = nodes[2].create([1, 2, 3].map(spec)).wait().unwrap();
    assert_eq!(nodes[0].propose("a", "x").wait().unwrap(), "x");
    assert_eq!(rejection(0, &[1, 2, 3]), Rejection::ClusterExists(NodeId(1)).into());
    assert_eq!(rejection(3, &[1, 2, 4]), Rejection::ClusterExists(NodeId(1)).into());
    nodes[1].add_node(spec(4)).wait().unwrap();
    assert_eq!((identity(&nodes[3]), nodes[3].read("a", "").wait().unwrap()), (created, "x".into()));
}

#[test]
fn a_create_that_waits_for_a_node_and_a_create_with_other_nodes_do_not_both_succeed() {
    let simulation = Simulation::default();
    let config = join_config(&[1]);
    let (nodes, _) = simulation.open_all(2, &config);

    // Node 1 agrees to the first call meanwhile.
    let waiting = nodes[1].create([1, 2, 3].map(spec)).start();
    simulation.run_for(Duration::from_millis(500));
    let alone = nodes[0].create([spec(1)]).wait_on(&simulation);

    let _third = simulation.open(3, &config, &MemoryStore::default());
    let together = waiting.wait_on(&simulation);
    assert!(alone.is_ok() != together.is_ok(), "{alone:?} and {together:?}");
}

#[test]
fn create_names_a_differing_setting_and_a_node_that_is_down() {
    let (network, config) = (TestCluster::new(3), impatient(join_config(&[1])));
    let first = open(&network, 1, &config, &MemoryStore::default());
    let error = first.create([1, 2].map(spec)).wait().unwrap_err();
    assert!(error.is_retryable() && error.to_string().contains("node 2"), "{error}");
    let mut other = config.clone();
    other.replicas = 5;
    let _second = open(&network, 2, &other, &MemoryStore::default());
    let error = eventually("node 2 has responded", || {
        first.create([1, 2].map(spec)).wait().err().filter(|error| !error.is_retryable())
    });
    assert_eq!(error.to_string(), "replicas is 3 on node 1 and 5 on node 2; use the same settings");
    explains(&first, "run `add` or `replace` on a member. Run `create` only for a new cluster");
}

#[test]
fn initial_nodes_create_a_cluster_only_when_all_of_them_have_replied() {
    let (simulation, config) = (Simulation::default(), config(3, ""));
    let (nodes, stores) = simulation.open_all(2, &config);

    let error = nodes[0].propose("a", "x").wait_on(&simulation).unwrap_err().to_string();
    assert!(error.contains("node 3 at 127.0.0.1:7003 has not replied"), "{error}");
    assert!(stores.iter().all(|store| store.records().unwrap().is_empty()));

    let _third = simulation.open(3, &config, &MemoryStore::default());
    assert_eq!(nodes[0].propose_exactly_once("a", "x").wait_on(&simulation).unwrap(), "x");
}

fn has_records(store: &MemoryStore) -> bool {
    !store.records().unwrap().is_empty()
}

#[test]
fn the_first_catalog_has_the_newest_format_and_a_new_identity() {
    for count in [1, 3] {
        let simulation = Simulation::default();

        let identities = [(); 2].map(|()| {
            let (nodes, stores) = simulation.open_all(count, &config(count, ""));
            simulation.wait_until("the first catalog", || stores.iter().any(has_records));
            assert!(stores.iter().any(|store| uses_newest_format(&store.records().unwrap())));

            let identity = |node| simulation.settled(node, "the start", |_| true).identity;
            let first = identity(&nodes[0]);
            assert!(nodes.iter().all(|node| identity(node) == first));

            (1..=count).for_each(|id| simulation.kill(id));
            (1..=count).for_each(|id| simulation.erase_disk(id));
            first
        });
        assert_ne!(identities[0], identities[1]);
    }
}

/// Creates a cluster in which node 3 alone hosts the key `z`. That node stops after its reply, and before it
/// bootstraps.
fn create_without_the_last_bootstrap(simulation: &Simulation) -> (ClusterConfig, Vec<Cluster>, Vec<MemoryStore>) {
    let mut config = config_without_redundancy();
    config.join = config.initial_nodes.drain(..).map(|node| node.address).collect();

    let (nodes, stores) = simulation.open_all(3, &config);
    let mut creation = nodes[0].create([1, 2, 3].map(spec));
    simulation.wait_until("the first catalog", || (&mut creation).now_or_never().is_some() || has_records(&stores[0]));
    simulation.kill(3);
    assert!(!has_records(&stores[2]));

    creation.wait_on(simulation).unwrap();
    (config, nodes, stores)
}

#[test]
fn an_initial_node_that_has_missed_the_bootstrap_repeats_it_with_any_other_initial_node() {
    let simulation = Simulation::default();
    let (config, nodes, stores) = create_without_the_last_bootstrap(&simulation);
    nodes[0].change_settings(|settings| settings.split_load = 7).wait_on(&simulation).unwrap();

    // A further node could not tell node 3 that it must bootstrap.
    let error = nodes[1].add_node(spec(4)).wait_on(&simulation).unwrap_err();
    assert!(error.is_retryable() && error.to_string().contains("start all initial nodes"), "{error}");

    [1, 2].into_iter().for_each(|id| simulation.kill(id));
    let [second, third] = [2, 3].map(|id| simulation.open(id, &config, &stores[id as usize - 1]));
    assert_eq!(second.propose_exactly_once("z", "x").wait_on(&simulation).unwrap(), "x");
    assert_eq!(third.status().wait_on(&simulation).unwrap().settings.split_load, 7);
    second.add_node(spec(4)).wait_on(&simulation).unwrap();
}

#[test]
fn an_initial_node_that_has_missed_the_bootstrap_repeats_it_although_its_settings_now_name_the_cluster() {
    for uses_join in [true, false] {
        let simulation = Simulation::default();
        let (config, nodes, stores) = create_without_the_last_bootstrap(&simulation);

        let mut config = if uses_join { config } else { config_without_redundancy() };
        config.identity = nodes[0].status().wait_on(&simulation).unwrap().identity;
        assert!(config.identity.is_some());

        let _third = simulation.open(3, &config, &stores[2]);
        assert_eq!(nodes[0].propose_exactly_once("z", "x").wait_on(&simulation).unwrap(), "x");
    }
}

#[test]
fn an_emptied_initial_node_does_not_bootstrap_again() {
    let simulation = Simulation::default();

    // Node 2 never meets the directory of node 3, so its transport accepts any other directory.
    simulation.cut_link(2, 3);
    let (config, nodes, stores) = create_without_the_last_bootstrap(&simulation);
    simulation.kill(2);

    let third = simulation.open(3, &config, &stores[2]);
    third.propose_exactly_once("z", "x").wait_on(&simulation).unwrap();
    drop(nodes);
    [1, 3].into_iter().for_each(|id| simulation.kill(id));

    simulation.erase_disk(3);
    simulation.restore_links();
    let _second = simulation.open(2, &config, &stores[1]);
    let emptied = simulation.open(3, &config, &MemoryStore::default());
    assert!(emptied.read("z", "").wait_on(&simulation).is_err());
    assert!(emptied.local_partitions().is_empty());
}

#[test]
fn concurrent_calls_of_create_with_the_same_nodes_create_one_cluster() {
    for delay in (0..8).map(Duration::from_millis) {
        let simulation = Simulation::default();
        let (nodes, _) = simulation.open_all(3, &join_config(&[1]));
        simulation.run_for(Duration::from_millis(10));

        let create = async |(index, turn): (usize, u32)| {
            simulation.sleep(delay * turn).await;
            nodes[index].create([1, 2, 3].map(spec)).await
        };
        let results = join_all([(2, 0), (0, 1), (1, 1)].map(create)).wait_on(&simulation);
        let created: Vec<_> = results.into_iter().flatten().collect();

        assert_eq!(created.len(), 1, "{delay:?}");
        for node in &nodes {
            assert_eq!(simulation.settled(node, "the start", |_| true).identity, Some(created[0]));
        }
    }
}

#[test]
fn no_node_is_added_while_the_first_node_would_create_a_cluster_from_an_empty_directory() {
    let (simulation, store) = (Simulation::default(), MemoryStore::default());
    let assert_rejects = |node: &Cluster, new| {
        let error = node.add_node(spec(new)).wait_on(&simulation).unwrap_err().to_string();
        assert!(error.starts_with("node 1 would create") && error.contains("join instead of initial_nodes"), "{error}");
    };

    let first = simulation.open(1, &config(1, ""), &store);
    simulation.settled(&first, "the start", |_| true);
    assert_rejects(&first, 2);

    simulation.kill(1);
    let first = simulation.open(1, &join_config(&[1]), &store);
    let second = simulation.open(2, &join_config(&[1]), &MemoryStore::default());
    first.add_node(spec(2)).wait_on(&simulation).unwrap();
    simulation.settled(&second, "node 2 has joined", |status| replicas_on(status, 2) == 1);

    simulation.kill(1);
    let first = simulation.open(1, &config(1, ""), &store);
    simulation.settled(&first, "node 1 has returned", |_| true);
    assert_rejects(&second, 3);
}

#[test]
fn no_node_is_replaced_while_the_first_node_would_create_a_cluster_from_an_empty_directory() {
    let simulation = Simulation::default();
    let (nodes, stores) = simulation.open_all(3, &config(3, ""));
    simulation.settled(&nodes[0], "the start", |_| true);

    let restart_first = |config: ClusterConfig| {
        simulation.kill(1);
        let first = simulation.open(1, &config, &stores[0]);
        simulation.wait_until("node 1 has returned", || first.status().wait_on(&simulation).is_ok());
        first
    };
    let replace = |node: &Cluster| node.replace_node(NodeId(3), NodeId(4)).wait_on(&simulation);

    let first = restart_first(config(1, ""));
    simulation.settled(&nodes[1], "node 1 is alive", |_| true);
    simulation.kill(3);

    for node in [&first, &nodes[1]] {
        let error = replace(node).unwrap_err().to_string();
        assert!(error.starts_with("node 1 would create"), "{error}");
    }
    replace(&restart_first(join_config(&[1, 2, 3]))).unwrap();
}

#[test]
fn a_node_does_not_join_a_cluster_that_its_settings_do_not_name() {
    let network = TestCluster::new(3);
    let first = open_bootstrapped(&network, 1, &config(1, "")).0.remove(0);
    let identity = identity(&first);
    let stray = open(&network, 2, &join_config(&[3]), &MemoryStore::default());
    first.add_node(spec(2)).wait().unwrap();
    let problem = eventually("a problem", || first.status().wait().ok()?.nodes.pop()?.problem);
    assert!(problem.contains("correct join or initial_nodes"), "{problem}");
    stray.shutdown().unwrap();

    let mut config = join_config(&[3]);
    config.identity = Some(identity);
    let _second = open(&network, 2, &config, &MemoryStore::default());
    settled(&first, "node 2 has joined", |status| replicas_on(status, 2) == 1);
}

#[test]
fn new_nodes_that_list_themselves_join_the_existing_cluster() {
    let network = TestCluster::new(3);
    let first = open_bootstrapped(&network, 1, &config(1, "")).0.remove(0);
    first.propose("a", "old").wait().unwrap();
    let new = [2, 3].map(|id| open(&network, id, &config(3, "m"), &MemoryStore::default()));
    [2, 3].into_iter().for_each(|id| first.add_node(spec(id)).wait().unwrap());
    assert_eq!(new[0].propose_exactly_once("a", "+new").wait().unwrap(), "old+new");
    assert_eq!(settled(&new[1], "both have joined", |status| replicas_on(status, 3) == 1).partitions.len(), 1);
}

#[test]
fn a_member_with_erased_disks_names_the_cause_and_does_not_create_a_cluster() {
    let (network, config) = (TestCluster::new(3), join_config(&[1]));
    let (mut nodes, _) = open_all(&network, 3, &config);
    nodes[0].create([1, 2, 3].map(spec)).wait().unwrap();
    nodes.iter().for_each(|node| _ = identity(node));
    nodes.remove(0).shutdown().unwrap();
    network.erase_disk(NodeId(1));
    let erased = open(&network, 1, &impatient(config), &MemoryStore::default());
    explains(&erased, "a different data directory");
    let error = erased.create([spec(1)]).wait().unwrap_err();
    assert!(error.to_string().contains("a different data directory"), "{error}");
}

#[test]
fn an_initial_node_with_another_setting_stays_out_until_it_is_corrected() {
    let (network, config, store) = (TestCluster::new(3), config_without_redundancy(), MemoryStore::default());
    let (nodes, _) = open_bootstrapped(&network, 2, &config);
    let mut odd = config.clone();
    odd.partitions.sessions_max = 7;
    let expected = "sessions_max is 7 on node 3 and 1024 on node";
    match Cluster::open(network.builder(NodeId(3)), odd, store.clone()) {
        Ok(third) => {
            explains(&third, expected);
            third.shutdown().unwrap();
        }
        Err(error) => assert!(error.to_string().contains(expected), "{error}"),
    }
    assert!(!nodes[0].status().wait().unwrap().is_settled);

    let _third = open(&network, 3, &config, &store);
    settled(&nodes[0], "node 3 has joined", |status| status.identity.is_some());
    nodes[0].propose_exactly_once("z", "x").wait().unwrap();
    wait_until("node 3 has the data", || store.pairs().len() == 1);
}

#[test]
fn existing_data_is_rejected_unless_it_is_adopted_and_is_then_replicated() {
    let (network, mut config) = (TestCluster::new(3), join_config(&[1, 2, 3]));
    let stores = [MemoryStore::default(), store_with_data(), MemoryStore::default()];
    let error = Cluster::open(network.builder(NodeId(2)), config.clone(), stores[1].clone()).unwrap_err();
    assert!(matches!(error, OpenError::UnexpectedData), "{error}");
    // The setting has no effect on the empty stores.
    config.adopt_data = true;
    let others = [0, 2].map(|index| open(&network, index as u64 + 1, &config, &stores[index]));
    let adopter = open(&network, 2, &config, &stores[1]);
    assert!(others[0].create([1, 2, 3].map(spec)).wait().unwrap_err().to_string().contains("call create on that node"));

    adopter.create([1, 2, 3].map(spec)).wait().unwrap();
    settled(&others[1], "all nodes have the partition", |status| (1..=3).all(|node| replicas_on(status, node) == 1));
    assert!(stores.iter().all(|store| store.pairs() == store_with_data().pairs()));
}

/// Only real nodes reject the nodes that they cannot resolve, and keep the identity in a file.
#[test]
fn real_nodes_join_through_any_member_after_the_first_node_is_gone() {
    let directory = tempfile::tempdir().unwrap();
    let addresses = raftyard_testkit::free_addresses(4);
    let spec = |id: usize| raftyard_cluster::NodeSpec::new(NodeId(id as u64), addresses[id - 1]);
    let start = |id: usize, log: usize, member: usize, store: &MemoryStore| {
        let builder =
            Node::builder(NodeId(id as u64), directory.path().join(log.to_string())).listen(addresses[id - 1]);
        let mut config = join_config(&[]);
        config.join = vec![addresses[member - 1]];
        Cluster::open(builder.pin(false).segment_bytes(1 << 20).entry_bytes_max(64 << 10), config, store.clone())
    };
    let stores = [(); 4].map(|()| MemoryStore::default());
    let [first, second, _third] = [1, 2, 3].map(|id| start(id, id, 1, &stores[id - 1]).unwrap());
    let created = first.create([1, 2, 3].map(spec)).wait().unwrap();
    second.propose_exactly_once("a", "x").wait().unwrap();
    identity(&first);
    first.shutdown().unwrap();

    let fourth = start(4, 4, 3, &stores[3]).unwrap();
    second.add_node(spec(4)).wait().unwrap();
    second.remove_node(NodeId(1)).wait().unwrap();
    settled(&fourth, "node 4 has replaced node 1", |status| status.nodes.len() == 3 && replicas_on(status, 4) == 1);
    assert_eq!(stores[3].pairs().len(), 1);

    let other_store = MemoryStore::default();
    let other = start(1, 5, 1, &other_store).unwrap();
    let other_identity = other.create([spec(1)]).wait().unwrap();
    identity(&other);
    other.shutdown().unwrap();
    for (log, member, store) in [(5, 1, &stores[0]), (5, 2, &other_store)] {
        let error = refusal(|| start(1, log, member, store));
        assert!(error.contains(&created.to_string()) && error.contains(&other_identity.to_string()), "{error}");
    }
}

#[test]
fn create_names_a_mistyped_address_of_its_own_node() {
    let (directory, addresses) = (tempfile::tempdir().unwrap(), raftyard_testkit::free_addresses(3));
    let spec = |id, address| raftyard_cluster::NodeSpec::new(NodeId(id), address);
    let mut config = impatient(join_config(&[]));
    config.join = vec![addresses[1]];
    let builder = Node::builder(NodeId(1), directory.path()).listen(addresses[0]).pin(false).segment_bytes(1 << 20);
    let node = Cluster::open(builder.entry_bytes_max(64 << 10), config, MemoryStore::default()).unwrap();
    let error = node.create([spec(1, addresses[2]), spec(2, addresses[1])]).wait().unwrap_err();
    assert!(error.to_string().contains(&format!("listens on {}", addresses[0])), "{error}");
}

#[test]
fn a_request_to_a_node_that_waits_for_the_other_initial_nodes_has_that_cause() {
    let cluster = open(&TestCluster::new(3), 1, &impatient(config(3, "")), &MemoryStore::default());
    explains(&cluster, "has not entered a cluster");
    for request in [cluster.propose("a", "x"), cluster.read("a", ""), cluster.propose_with_id("1", "a", "x")] {
        let error = request.wait().unwrap_err();
        assert_eq!((error.root_cause(), error.retry_after()), (Cause::CatalogUnavailable, None), "{error}");
    }
    let late = cluster.propose_with_id("2", "a", "x");
    cluster.shutdown().unwrap();
    let error = late.wait().unwrap_err();
    assert_eq!((error.root_cause(), error.is_retryable()), (Cause::Stopped, false), "{error}");
}
