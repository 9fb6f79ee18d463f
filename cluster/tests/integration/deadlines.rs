//! Requests whose callers give up.

use crate::faulty::{Faulty, FaultyStore};
use futures_lite::future::{block_on, poll_once};
use raftyard_cluster::{PartitionConfig, PartitionedNode, RequestError};
use raftyard_node::errors::{Cause, ProposeError, ReadError, Unknown};
use raftyard_node::testing::TestCluster;
use raftyard_node::{GroupId, Node, NodeId, ReadMode};
use raftyard_testkit::wait_until;
use std::time::Duration;

const GROUP: GroupId = GroupId(2);
const SHORT: Duration = Duration::from_millis(100);
/// A timeout that does not expire during a test.
const NEVER: Duration = Duration::from_secs(600);

/// One partition on two nodes, with timeouts that never end a request.
struct Pair {
    stores: Faulty,
    /// The leader comes first.
    nodes: [Node; 2],
}

impl Pair {
    fn new() -> Pair {
        let network = TestCluster::new(2);
        let stores = Faulty(vec![FaultyStore::default(), FaultyStore::default()]);
        let mut config = PartitionConfig::default();
        config.request_timeout = NEVER;

        let nodes = [1, 2].map(|id| {
            let builder = network.builder(NodeId(id)).proposal_timeout(NEVER);
            let builder = builder.election_timeout_min(NEVER / 10).election_timeout_max(NEVER / 5);
            let store = stores.0[id as usize - 1].clone();
            Node::open_partitions(builder, config.clone(), &network.group_of_all(GROUP), store).unwrap()
        });

        let group = nodes[0].group(GROUP);
        wait_until("a leader", || {
            let _ = group.campaign().wait();
            group.wait_for_leader(Duration::from_secs(1)).is_ok_and(|leader| leader.is_some())
        });

        nodes.iter().for_each(|node| drop(node.propose("first", "x").wait().unwrap()));
        Pair { stores, nodes }
    }

    /// Hangs the stores with so much work that further proposals wait at the leader.
    fn block(&self) {
        self.stores.0.iter().for_each(|store| store.faults().hangs = true);
        drop(self.nodes[0].propose("large", vec![0; 40_000]).start());
        self.wait_for_proposals(1);
    }

    fn unblock(&self) {
        self.stores.0.iter().for_each(|store| store.faults().hangs = false);
    }

    fn wait_for_proposals(&self, count: usize) {
        wait_until("the leader's proposals", || self.nodes[0].load().wait().unwrap()[0].proposals == count);
    }
}

#[test]
fn a_dropped_command_is_withdrawn_from_the_queue_of_its_leader() {
    let pair = Pair::new();
    pair.block();

    for node in &pair.nodes {
        let mut plain = node.propose("key", "plain");
        assert!(block_on(poll_once(&mut plain)).is_none());
        let once = node.with_timeout(NEVER).propose_exactly_once("key", "once").start();
        let of_group = node.group(GROUP).with_timeout(Duration::MAX).propose_on_leader("group");
        pair.wait_for_proposals(4);

        drop((plain, once, of_group));
        pair.wait_for_proposals(1);
    }

    pair.unblock();
    assert_eq!(pair.nodes[1].propose("key", "new").wait().unwrap(), "new");
}

#[test]
fn a_request_ends_at_its_deadline_and_is_not_appended_later() {
    let pair = Pair::new();
    pair.block();

    for node in &pair.nodes {
        let requests = node.with_timeout(SHORT);
        assert!(requests.propose("key", "late").wait().is_err());
        assert!(requests.read("key", "").wait().unwrap_err().is_retryable());

        let error = node.with_timeout(Duration::ZERO).propose("key", "never").wait().unwrap_err();
        assert!(matches!(error, RequestError::Unavailable(_)) && error.root_cause() == Cause::TimedOut, "{error}");
    }

    // This call arrives after the forwarded command.
    assert!(pair.nodes[1].group(GroupId(9)).propose_on(pair.nodes[0].id(), "").wait().is_err());
    pair.wait_for_proposals(1);

    pair.unblock();
    assert_eq!(pair.nodes[1].propose("key", "new").wait().unwrap(), "new");
}

#[test]
fn the_results_of_a_group_resolve_at_their_deadline() {
    let pair = Pair::new();
    let group = pair.nodes[0].group(GROUP);
    let last = group.last_position().wait();
    assert!(group.with_timeout(Duration::ZERO).propose("never").wait().is_err());
    assert!(group.propose_within(Duration::ZERO, "never").wait().is_err());
    assert_eq!(group.last_position().wait(), last);

    pair.stores.0.iter().for_each(|store| store.faults().hangs = true);
    let error = block_on(group.with_timeout(SHORT).propose("hangs")).unwrap_err();
    assert!(error == ProposeError::Unknown(Unknown::TimedOut) || error.is_retryable(), "{error}");

    let patient = group.with_timeout(NEVER).propose("waits").wait_timeout(Duration::ZERO).unwrap_err();
    wait_until("a read that times out", || {
        let barrier = group.with_timeout(SHORT).read_barrier(ReadMode::Index);
        barrier.wait_timeout(NEVER).unwrap() == Err(ReadError::TimedOut)
    });

    pair.unblock();
    assert!(patient.wait().is_ok());
}

#[test]
fn an_operation_continues_after_a_wait_that_has_timed_out() {
    let pair = Pair::new();
    let node = &pair.nodes[0];
    pair.block();

    let split = node.split(&node.route(b"").unwrap(), "m", GroupId(3));
    let split = split.wait_timeout(SHORT).unwrap_err();

    pair.unblock();
    let (_, child) = split.wait_timeout(Duration::MAX).unwrap().unwrap();
    assert_eq!(child.group(), GroupId(3));
}
