//! One slow node never sets the pace. The clients write at a fixed rate, whatever their latency is.

use crate::config;
use crate::pressure::{ENTRY_BYTES, PressedStore};
use crate::simulated::{BatchCost, Driver, Simulation, WaitOn};
use futures_util::future::{join, join_all};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use raftyard_cluster::{Cluster, ClusterStatus, NodeCondition};
use raftyard_node::entries::Term;
use raftyard_node::status::GroupStatus;
use raftyard_node::{NodeId, ReadMode};
use std::time::Duration;

/// The time between two writes.
const INTERVAL: Duration = Duration::from_millis(25);
/// The times per command of a store that is mostly idle, and of a store that manages 60% of the writes.
const FAST: Duration = Duration::from_millis(4);
const SLOW: Duration = Duration::from_millis(42);
/// The latency of a write that waits for no backlog.
const PROMPT: Duration = Duration::from_millis(100);
/// With commands that write this much, the store's window has only a few of them.
const LARGE_BYTES: usize = 1 << 20;

struct Fixture {
    simulation: Simulation,
    nodes: Vec<Cluster>,
    stores: Vec<PressedStore>,
    /// The keys that the clients write in turn.
    keys: Vec<u8>,
}

impl Fixture {
    fn start(mut simulation: Simulation, count: u64, splits: &str) -> Fixture {
        simulation.has_default_timeouts = true;
        let mut config = config(count, splits);
        config.down_after = Duration::from_secs(2);
        config.partitions.read_mode = ReadMode::Follower;

        let stores: Vec<_> = (0..count).map(|_| PressedStore::default()).collect();
        let nodes: Vec<_> = (1..).zip(&stores).map(|(id, store)| simulation.open(id, &config, store)).collect();
        simulation.settled(&nodes[0], "the start", |_| true);

        let fixture = Fixture { simulation, nodes, stores, keys: ["a", splits].concat().into_bytes() };
        (1..=count).for_each(|id| fixture.set_command_time(NodeId(id), FAST));
        fixture
    }

    fn set_command_time(&self, node: NodeId, time: Duration) {
        let cost = BatchCost { per_byte: time / ENTRY_BYTES as u32, is_measured: true, ..BatchCost::default() };
        self.simulation.set_batch_cost(node.0, cost);
    }

    fn node(&self, id: NodeId) -> &Cluster {
        &self.nodes[id.0 as usize - 1]
    }

    fn status(&self) -> ClusterStatus {
        self.nodes[0].status().wait_on(&self.simulation).unwrap()
    }

    fn replicas(&self, node: NodeId) -> Vec<GroupStatus> {
        self.node(node).node().statuses().wait_on(&self.simulation).unwrap()
    }

    /// Writes through a node. Returns each write's latency, or `Duration::MAX` if it has failed.
    fn write(&self, node: NodeId, seconds: u32) -> Vec<Duration> {
        self.writes(node, seconds).wait_on(&self.simulation)
    }

    async fn writes(&self, node: NodeId, seconds: u32) -> Vec<Duration> {
        let write = async |number: u32| {
            self.simulation.sleep(INTERVAL * number).await;

            let started = self.simulation.now();
            let result = self.node(node).propose(vec![self.keys[number as usize % self.keys.len()]], "x").await;
            result.map_or(Duration::MAX, |_| self.simulation.now().saturating_sub(started))
        };

        let count = Duration::from_secs(seconds.into()).div_duration_f64(INTERVAL) as u32;
        (0..count).map(write).collect::<FuturesUnordered<_>>().collect().await
    }

    /// Makes the store of the first partition's leader slow. Returns that node.
    fn check_pace_with_slow_leader(&self) -> NodeId {
        let slow = self.status().partitions[0].leader.unwrap();
        self.set_command_time(slow, SLOW);
        self.check_pace(slow);
        slow
    }

    /// Sends all writes to the slow node.
    fn check_pace(&self, slow: NodeId) {
        assert!(!self.write(slow, 8).contains(&Duration::MAX), "a write has failed");

        let terms = || -> Vec<Term> { self.replicas(slow).iter().map(|replica| replica.term).collect() };
        let earlier_terms = terms();
        let longest = self.write(slow, 15).into_iter().max().unwrap();
        assert!(longest < PROMPT, "a write has taken {longest:?}");
        assert_eq!(terms(), earlier_terms, "a leader has moved");

        let status = self.status();
        for node in &status.nodes {
            let is_slow = node.spec.id == slow;
            assert_eq!((node.condition == NodeCondition::Slow, node.is_down), (is_slow, false), "{node:?}");
            assert!(!is_slow || node.leaders == 0 && node.problem.is_some(), "{node:?}");
        }
    }

    fn check_recovery(&self, slow: NodeId) {
        self.set_command_time(slow, FAST);

        self.simulation.settled(&self.nodes[0], "the return of the leaders", |status| {
            status.is_healthy() && status.partitions.iter().any(|partition| partition.leader == Some(slow))
        });
        assert!(self.stores.iter().all(|store| store.inner.pairs() == self.stores[0].inner.pairs()));
    }
}

#[test]
fn a_slow_node_hands_over_its_leaders_and_falls_behind() {
    let fixture = Fixture::start(Simulation::default(), 3, "bcdef");
    let slow = fixture.check_pace_with_slow_leader();
    fixture.check_recovery(slow);
}

#[test]
fn a_merge_does_not_freeze_a_source_in_which_a_node_is_far_behind() {
    let mut fixture = Fixture::start(Simulation::default(), 3, "b");
    fixture.keys = vec![b'b'];
    let partitions = fixture.status().partitions;
    let leader = partitions[1].leader.unwrap();

    fixture.set_command_time(NodeId(leader.0 % 3 + 1), SLOW);
    fixture.write(leader, 15);

    let merge = fixture.node(leader).merge(&partitions[0].descriptor, &partitions[1].descriptor);
    let (latencies, merged) = join(fixture.writes(leader, 6), merge).wait_on(&fixture.simulation);
    assert!(merged.is_err());
    assert!(latencies.iter().all(|latency| *latency < PROMPT), "{:?}", latencies.iter().max());
}

/// Admission control keeps the queue of this store short, so the store never falls behind while it leads.
#[test]
fn a_store_under_pressure_hands_over_its_only_partition() {
    let fixture = Fixture::start(Simulation::default(), 3, "");
    fixture.stores.iter().for_each(|store| store.set_bytes_per_command(LARGE_BYTES));

    let slow = fixture.check_pace_with_slow_leader();
    fixture.check_recovery(slow);
}

#[test]
fn a_node_with_a_slow_log_hands_over_its_only_partition() {
    let fixture = Fixture::start(Simulation::default(), 3, "");
    let slow = fixture.status().partitions[0].leader.unwrap();
    fixture.simulation.slow_down_log(slow.0, PROMPT);
    fixture.check_pace(slow);

    fixture.simulation.slow_down_log(slow.0, Duration::ZERO);
    fixture.check_recovery(slow);
}

#[test]
fn a_node_that_is_behind_leaves_follower_reads_to_the_leader() {
    let fixture = Fixture::start(Simulation::default(), 3, "");
    fixture.set_command_time(NodeId(3), SLOW);
    fixture.write(NodeId(3), 6);

    let started = fixture.simulation.now();
    let value = fixture.node(NodeId(3)).read("a", "").wait_on(&fixture.simulation).unwrap();
    assert_eq!(value.len(), 240);
    assert!(fixture.simulation.now() < started + PROMPT);
}

#[test]
fn the_backlog_of_a_slow_store_is_bounded() {
    const BUDGET_BYTES: u64 = 4 << 10;

    let mut simulation = Simulation::default();
    simulation.retain_bytes_per_core = Some(BUDGET_BYTES);
    let fixture = Fixture::start(simulation, 3, "b");
    let slow = fixture.check_pace_with_slow_leader();

    let backlog: u64 = fixture.replicas(slow).iter().map(|own| own.commit_index.0 - own.applied_index.0).sum();
    assert!(backlog < 150, "{backlog} entries wait for the store");
    fixture.check_recovery(slow);
}

#[test]
fn a_hot_spot_that_saturates_all_its_voters_makes_no_node_slow() {
    let fixture = Fixture::start(Simulation::default(), 5, "bcde");
    (1..=5).for_each(|id| fixture.set_command_time(NodeId(id), SLOW));

    for _ in 0..6 {
        let writes = (0..80).map(|_| fixture.nodes[0].propose("a", "x").map(drop));
        let (_, status) = join(join_all(writes), fixture.nodes[0].status()).wait_on(&fixture.simulation);
        assert!(status.unwrap().nodes.iter().all(|node| node.problem.is_none() && !node.is_down));
    }
}
