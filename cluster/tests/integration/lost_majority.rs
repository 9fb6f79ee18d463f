//! Recovering some partitions of a running cluster. The simulator adds faults, splits and merges.

use crate::faulty::FaultyStore;
use crate::simulated::{Driver, Simulation, WaitOn};
use crate::{config, spec};
use futures_util::future::{join_all, select};
use raftyard_cluster::recovery::{Condition, PartialRecovery};
use raftyard_cluster::testing::MemoryStore;
use raftyard_cluster::{Cluster, ClusterConfig, NodeSpec, Rejection};
use raftyard_node::NodeId;
use raftyard_node::errors::Unavailable;
use std::cell::Cell;
use std::pin::pin;
use std::time::Duration;

const KEYS: [&str; 5] = ["a", "b", "c", "d", "e"];
const LOST: [NodeId; 2] = [NodeId(4), NodeId(5)];

/// The catalog is on the nodes 1 to 3. The n-th key has its own partition, which starts at node n.
struct Fixture {
    simulation: Simulation,
    config: ClusterConfig,
    nodes: Vec<Cluster>,
    stores: Vec<MemoryStore>,
}

impl Fixture {
    fn new(simulation: Simulation, replicas: usize) -> Fixture {
        let mut config = config(5, "bcde");
        config.replicas = replicas;
        config.partitions.request_timeout = Duration::from_secs(3);

        let (nodes, stores) = simulation.open_all(5, &config);
        simulation.settled(&nodes[0], "the start", |_| true);
        for key in KEYS {
            nodes[0].propose_with_id(key, key, "1").wait_on(&simulation).unwrap();
        }
        Fixture { simulation, config, nodes, stores }
    }

    fn lose_nodes(&self) {
        LOST.iter().for_each(|node| self.simulation.kill(node.0));
    }

    fn recover(&self) -> PartialRecovery {
        self.nodes[0].recover_partitions(LOST).wait_on(&self.simulation).unwrap()
    }

    fn start(&mut self, id: u64) {
        let index = id as usize - 1;
        self.nodes[index] = self.simulation.open(id, &self.config, &self.stores[index]);
    }

    #[track_caller]
    fn assert_values(&self, expected: [&str; 5]) {
        assert_eq!(KEYS.map(|key| self.nodes[1].read(key, "").wait_on(&self.simulation).unwrap()), expected);
    }

    #[track_caller]
    fn assert_rejected(&self, lost: &[u64], text: &str) {
        let result = self.nodes[0].recover_partitions(lost.iter().copied().map(NodeId)).wait_on(&self.simulation);
        assert!(result.as_ref().is_err_and(|error| error.to_string().contains(text)), "{result:?}");
    }
}

#[test]
fn only_the_listed_ranges_are_replaced_and_they_keep_their_logs_and_request_ids() {
    let fixture = Fixture::new(Simulation::default(), 3);
    let Fixture { simulation, nodes, stores, .. } = &fixture;
    let groups = || KEYS.map(|key| nodes[0].route(key.as_bytes()).unwrap().group());
    let before = groups();
    let started_micros = simulation.now().as_micros() as u64;
    nodes[0].keep_boundaries([&nodes[0].route(b"d").unwrap()], true).wait_on(simulation).unwrap();

    // Node 1 has this write, but does not learn of its commit.
    simulation.kill(5);
    nodes[3].propose("d", "2").wait_on(simulation).unwrap();
    simulation.kill(4);

    let plan = nodes[0].plan_recovery(LOST).wait_on(simulation).unwrap().to_string();
    let losses = [r#""c".."d" may lose acknowledged writes"#, r#""d".."e" may lose acknowledged writes"#];
    assert!(plan.lines().skip(1).eq(losses), "{plan}");
    assert_eq!(stores[0].pairs()[&b"d"[..]], "1");

    assert_eq!(fixture.recover().to_string(), plan);
    nodes[2].propose_with_id("c", "c", "1").wait_on(simulation).unwrap();
    fixture.assert_values(["1", "1", "1", "12", "1"]);
    assert!(groups().iter().map(|group| before.contains(group)).eq([true, true, false, false, true]));

    let status = simulation.settled(&nodes[0], "the repair", |status| status.nodes.len() == 3);
    assert!(status.partitions[3].descriptor.generation() > 1000 * started_micros, "the margin follows the clock");
    assert!(status.partitions[3].is_kept && !status.partitions[2].is_kept);
    assert!(stores[..3].iter().all(|store| store.pairs().len() == KEYS.len()));
    assert_eq!(fixture.recover().ranges().count(), 0);

    let [left, right] = [b"b", b"c"].map(|key| nodes[0].route(key).unwrap());
    nodes[0].merge(&left, &right).wait_on(simulation).unwrap();
}

#[test]
fn a_range_without_a_copy_starts_empty() {
    let fixture = Fixture::new(Simulation::default(), 1);
    fixture.lose_nodes();

    assert!(fixture.recover().ranges().map(|range| range.condition).eq([Condition::Lost]));
    fixture.assert_values(["1", "1", "1", "", ""]);
}

#[test]
fn a_successor_that_is_not_durable_is_neither_started_nor_reported() {
    let Fixture { simulation, config, nodes, stores } = Fixture::new(Simulation::default(), 3);

    // Node 1 has the only surviving copy of the key "d".
    let mut store = FaultyStore::default();
    store.inner = stores[0].clone();
    simulation.kill(1);
    let survivor = simulation.open(1, &config, &store);
    simulation.settled(&survivor, "the restart", |_| true);

    store.faults().cannot_sync_successor = true;
    LOST.iter().for_each(|node| simulation.kill(node.0));

    nodes[1].recover_partitions(LOST).wait_on(&simulation).unwrap_err();
    simulation.run_for(Duration::from_secs(5));

    let successor = store.successor().unwrap();
    let status = survivor.node().group(successor).status().wait_on(&simulation);
    assert_eq!(status.err(), Some(Unavailable::NoSuchGroup));

    let listed = nodes[1].status().wait_on(&simulation).unwrap().partitions;
    assert!(listed.iter().all(|partition| partition.descriptor.group() != successor));
}

#[test]
fn the_lost_nodes_cannot_return_even_while_they_are_still_listed() {
    let mut fixture = Fixture::new(Simulation::default(), 4);
    fixture.lose_nodes();
    fixture.recover();

    (1..=3).for_each(|id| fixture.simulation.kill(id));
    (1..=5).for_each(|id| fixture.start(id));
    let Fixture { simulation, nodes, .. } = &fixture;

    for returned in &nodes[3..] {
        let is_removed = || returned.read("d", "").wait_on(simulation).unwrap_err().to_string().contains("removed");
        simulation.wait_until("the node knows that it was removed", is_removed);
    }
    assert_eq!(nodes[0].activate_node(NodeId(4)).wait_on(simulation), Err(Rejection::UnknownNode(NodeId(4)).into()));
    assert_eq!(nodes[0].add_node(spec(4)).wait_on(simulation), Err(Rejection::NodeExists(NodeId(4)).into()));

    nodes[0].add_node(NodeSpec::new(NodeId(6), spec(4).address)).wait_on(simulation).unwrap();
    fixture.assert_values(["1"; 5]);
}

#[test]
fn a_survivor_whose_log_lacks_the_ban_rejects_a_lost_node_without_the_catalog() {
    let mut fixture = Fixture::new(Simulation::default(), 3);
    fixture.lose_nodes();
    let log = fixture.simulation.copy_log(2);
    fixture.recover();

    (1..=3).for_each(|id| fixture.simulation.kill(id));
    fixture.simulation.replace_log(2, log);
    fixture.start(2);
    fixture.start(4);
    fixture.simulation.run_for(Duration::from_secs(1));

    // The dry run pings node 2.
    let error = fixture.nodes[3].plan_recovery([NodeId(2)]).wait_on(&fixture.simulation).unwrap_err();
    assert!(!error.to_string().contains("node 2 is running"), "{error}");
}

#[test]
fn a_mistake_or_a_dry_run_bans_no_node() {
    let mut fixture = Fixture::new(Simulation::default(), 3);
    fixture.assert_rejected(&[], "name the nodes");
    fixture.assert_rejected(&[9], "not part of the cluster");
    fixture.assert_rejected(&[1], "node 1 is running");
    fixture.assert_rejected(&[4], "node 4 is running");

    fixture.lose_nodes();
    fixture.assert_rejected(&[4], "node 5 does not respond");
    fixture.nodes[0].plan_recovery(LOST).wait_on(&fixture.simulation).unwrap();

    (2..=3).for_each(|id| fixture.simulation.kill(id));
    fixture.assert_rejected(&[2, 3, 4, 5], "rebuild the cluster");

    (2..=5).for_each(|id| fixture.start(id));
    fixture.simulation.settled(&fixture.nodes[0], "all nodes work", |status| status.nodes.len() == 5);
    fixture.assert_values(["1"; 5]);
}

#[cfg(feature = "metrics")]
#[test]
fn the_command_needs_the_token_and_a_confirmation() {
    use raftyard_cluster::admin::{Admin, HttpRequest};

    let Fixture { simulation, nodes, .. } = &Fixture::new(Simulation::default(), 3);
    LOST.iter().for_each(|node| simulation.kill(node.0));

    let admin = Admin::with_token("0123456789abcdef").unwrap();
    let token = "Bearer 0123456789abcdef";
    let steps = [
        ("", "recover 4 5 --yes", 401, "token"),
        (token, "recover four", 400, "recover NODE"),
        (token, "recover 5, 4", 428, "bans the nodes 4, 5"),
        (token, "recover 4 5 --dry-run --yes --json", 200, r#""start":"c""#),
        (token, "recover 4 5 --yes", 200, r#""c".."d" may lose"#),
        (token, "recover 4 5 --dry-run --json", 200, r#""ranges":[]"#),
        (token, "replace 4 6 --yes", 409, "add node 6 instead"),
    ];

    for (authorization, command, status, text) in steps {
        let request = HttpRequest::new("POST", "/command", command.as_bytes()).with_authorization(authorization);
        let response = admin.respond(&nodes[0], request).wait_on(simulation);
        assert!(response.status == status && response.body.contains(text), "{command}: {response:?}");
    }
}

#[test]
fn a_returning_node_keeps_an_outdated_copy_that_is_the_last_one_and_the_recovery_uses_it() {
    let mut fixture = Fixture::new(Simulation::default(), 3);
    let Fixture { simulation, nodes, stores, .. } = &fixture;
    let has_key = |id: usize| stores[id - 1].pairs().contains_key(&b"c"[..]);
    simulation.wait_until("node 5 has the key", || has_key(5));

    // While node 5 is down, all partitions move to node 4.
    simulation.kill(5);
    nodes[0].change_settings(|settings| settings.down_after = Duration::from_secs(2)).wait_on(simulation).unwrap();
    simulation.settled(&nodes[0], "the repair", |status| status.nodes[4].replicas == 0);
    nodes[0].set_replicas(1).wait_on(simulation).unwrap();
    (0..3).for_each(|index| nodes[0].drain_node(NodeId(index + 1)).wait_on(simulation).unwrap());
    simulation.wait_until("the moves", || !(1..=3).any(has_key));

    simulation.kill(4);
    fixture.start(5);
    fixture.simulation.run_for(Duration::from_secs(10));
    assert_eq!(fixture.stores[4].pairs()[&b"c"[..]], "1");

    let Fixture { simulation, nodes, .. } = &fixture;
    nodes[0].recover_partitions([NodeId(4)]).wait_on(simulation).unwrap();
    assert_eq!(nodes[0].read("c", "").wait_on(simulation).unwrap(), "1");
}

/// Splits the partition of `key` there and merges it again, without a pause. A failure only delays the next attempt.
async fn split_and_merge(simulation: &Simulation, node: &Cluster, key: [u8; 2], merges: &Cell<usize>) {
    loop {
        let left = node.route(&[key[0], key[1] - 1]);

        match left.zip(node.route(&key)) {
            Some((left, right)) if left == right => drop(node.split(&left, key.to_vec()).await),
            Some((left, right)) => {
                let is_merged = node.merge(&left, &right).await.is_ok();
                merges.update(|count| count + usize::from(is_merged));
            }
            None => {}
        }
        simulation.sleep(Duration::from_millis(1)).await;
    }
}

#[test]
fn a_recovery_finishes_while_other_partitions_split_and_merge() {
    let fixture = Fixture::new(Simulation::default(), 3);
    let Fixture { simulation, nodes, .. } = &fixture;

    // Only the partition of "a" has no replica on a lost node, so only its children can merge.
    let firsts = b'A'..=b'L';
    for first in firsts.clone().chain(*b"M") {
        nodes[0].split(&nodes[0].route(&[first]).unwrap(), vec![first]).wait_on(simulation).unwrap();
    }
    nodes[0].pause_balancing(true).wait_on(simulation).unwrap();
    fixture.lose_nodes();

    let merges = Cell::new(0);
    let changes = join_all(firsts.map(|first| split_and_merge(simulation, &nodes[0], [first, b'm'], &merges)));
    let recoveries = async {
        simulation.sleep(Duration::from_secs(1)).await;

        for ranges in [2, 0] {
            let before = merges.get();
            assert_eq!(nodes[1].recover_partitions(LOST).await.unwrap().ranges().count(), ranges);
            assert!(ranges == 0 || merges.get() > before);
        }
    };
    simulation.finish(select(pin!(recoveries), changes));

    fixture.assert_values(["1"; 5]);
    simulation.settled(&nodes[0], "the repair", |status| status.nodes.len() == 3);
}
