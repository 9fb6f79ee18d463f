//! Per-group options, timeouts and status reporting.

use crate::support::text::write;
use raftyard::entries::LogIndex;
use raftyard::errors::{EntriesError, ProposeError, Unknown};
use raftyard::machine::{SnapshotSource, StateMachineFactory};
use raftyard::settings::GroupOptions;
use raftyard::testing::TestCluster;
use raftyard::{Bytes, Commands, GroupHandle, GroupId, Node, NodeId, Responses, StateMachine};
use raftyard_testkit::{eventually, holds_within};
use std::io;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

/// A state machine with no state and an empty snapshot.
struct Nothing;

impl StateMachine for Nothing {
    fn apply(&mut self, _: Commands<'_>, _: &mut Responses) {}

    fn snapshot(&mut self) -> Option<Box<dyn SnapshotSource>> {
        Some(Box::new(Nothing))
    }
}

impl SnapshotSource for Nothing {
    fn next(&mut self, _: usize) -> io::Result<Option<Bytes>> {
        Ok(None)
    }
}

const SHORT: GroupId = GroupId(1);
const MANUAL: GroupId = GroupId(2);
const NODE_DEFAULTS: GroupId = GroupId(3);

fn options(group: GroupId) -> GroupOptions {
    let mut options = GroupOptions::default();
    if group != NODE_DEFAULTS {
        options.retain_entries = Some(5);
    }
    options.compact_by_hand = group == MANUAL;
    options
}

fn node(cluster: &TestCluster) -> Node {
    let node = cluster.open(NodeId(1), (|_: GroupId| Nothing).with_options(options));
    for group in [SHORT, MANUAL, NODE_DEFAULTS] {
        node.create_group(cluster.group_of_all(group)).wait().expect("created");
        node.group(group).wait_for_leader(Duration::from_secs(10)).expect("the node is running");
    }
    node
}

/// Returns the first index in the group's log.
fn first(group: &GroupHandle) -> LogIndex {
    match group.entries(LogIndex(1).., 1).wait() {
        Err(EntriesError::Compacted { first }) => first,
        entries => entries.expect("it can be read").first().expect("the log is not empty").index,
    }
}

#[test]
fn log_retention_follows_the_group_options() {
    let cluster = TestCluster::new(1);
    let node = node(&cluster);
    for number in 0..100 {
        for group in [SHORT, MANUAL, NODE_DEFAULTS] {
            node.group(group).propose(number.to_string()).wait().expect("applied");
        }
    }
    let (short, manual) = (node.group(SHORT), node.group(MANUAL));
    let compacted = holds_within(Duration::from_secs(10), || first(&short) >= LogIndex(80));
    assert!(compacted, "the log starts at {}", first(&short));
    assert_eq!([first(&manual), first(&node.group(NODE_DEFAULTS))], [LogIndex(1); 2]);
    manual.compact(LogIndex(50)).wait().expect("the index is applied");
    assert!(first(&manual) > LogIndex(50));
    assert_eq!(manual.first_index().wait(), Ok(first(&manual)));
}

#[test]
fn wait_timeout_leaves_the_request_pending() {
    let cluster = TestCluster::new(2);
    let node = cluster.open(NodeId(1), |_| Nothing);
    node.create_group(cluster.group_of_all(SHORT)).wait().expect("created");
    let other = cluster.open(NodeId(2), |_| Nothing);
    other.create_group(cluster.group_of_all(SHORT)).wait().expect("created");
    let leader =
        node.group(SHORT).wait_for_leader(Duration::from_secs(10)).expect("the node is running").expect("elected");
    let (leader_node, follower_node) = if leader == NodeId(1) { (node, other) } else { (other, node) };
    cluster.cut_off(follower_node.id(), true);
    let started = Instant::now();
    let result = leader_node.group(SHORT).propose("x").wait_timeout(Duration::from_millis(50));
    let result = result.expect_err("no majority has it");
    assert!(started.elapsed() >= Duration::from_millis(50));
    cluster.cut_off(follower_node.id(), false);
    result.wait_timeout(Duration::MAX).expect("the wait has no timeout").expect("applied");
}

#[test]
fn a_status_can_be_written_as_json() {
    let cluster = TestCluster::new(1);
    let node = node(&cluster);
    let status = node.group(SHORT).status().wait().expect("the group exists");
    let json = serde_json::to_value(&status).expect("it can be written");
    let members = serde_json::json!({
        "voters": [{ "replica": 1, "node": 1 }],
        "outgoing": [],
        "learners": [],
        "promoting": [],
        "preferred_leader": null,
    });
    assert_eq!((&json["group"], &json["role"], &json["configuration"]), (&1.into(), &"leader".into(), &members));
    let load = node.load().wait().expect("the node is running");
    assert_eq!(serde_json::to_value(&load).expect("it can be written")[0]["groups"], 3);
}

/// Priority is only a preference. If the host stalls for an election timeout, either replica can win, and the winner remains the
/// leader. The test therefore allows several attempts. Without priorities, node 1 would lead some groups in every attempt.
#[test]
fn running_member_with_the_highest_priority_leads() {
    const GROUPS: usize = 20;
    const ATTEMPTS: usize = 10;
    let led_by_node_2 = || {
        let cluster = TestCluster::new(3);
        let groups = || (1..=GROUPS as u64).map(GroupId);
        let open = |id: u8| {
            let mut options = GroupOptions::default();
            options.election_priority = id;
            cluster.open(NodeId(id.into()), (|_: GroupId| Nothing).with_options(move |_| options))
        };
        // Node 3 never runs, so an election needs the votes of both other nodes.
        let nodes = [open(1), open(2)];
        for node in &nodes {
            node.create_groups(groups().map(|group| cluster.group_of_all(group)).collect()).wait().expect("created");
        }
        groups().for_each(|group| write(&nodes, group, "x"));
        eventually("a leader in every group that leader balancing leaves in place", || {
            let [low, high] = nodes.each_ref().map(|node| node.load().wait().expect("the node is running").remove(0));
            let is_settled = low.leads + high.leads == GROUPS && low.leads_for_others + high.leads_for_others == 0;
            is_settled.then_some(high.leads)
        })
    };
    let mut counts = Vec::new();
    while counts.last() != Some(&GROUPS) {
        assert!(counts.len() < ATTEMPTS, "node 2 led only {counts:?} of {GROUPS} groups");
        counts.push(led_by_node_2());
    }
}

/// Blocks its core in `apply` while the test holds the lock.
struct Stuck(Arc<Mutex<()>>);

impl StateMachine for Stuck {
    fn apply(&mut self, _: Commands<'_>, _: &mut Responses) {
        drop(self.0.lock());
    }
}

#[test]
fn proposal_deadline_expires_while_the_core_is_stalled() {
    let (cluster, gate) = (TestCluster::new(1), Arc::new(Mutex::new(())));
    let shared = Arc::clone(&gate);
    let node = [cluster.open(NodeId(1), move |_| Stuck(Arc::clone(&shared)))];
    node[0].create_group(cluster.group_of_all(SHORT)).wait().expect("created");
    write(&node, SHORT, "x");
    let (group, timeout) = (node[0].group(SHORT), Duration::from_millis(20));
    let executor = tokio::runtime::Builder::new_current_thread().build().expect("an executor without timers");
    executor.block_on(group.propose_within(Duration::MAX, "x")).expect("applied");
    let (_closed, started) = (gate.lock(), Instant::now());
    let results = [executor.block_on(group.propose_within(timeout, "x")), group.propose_within(timeout, "x").wait()];
    assert!(results.iter().all(|result| *result == Err(ProposeError::Unknown(Unknown::TimedOut))), "{results:?}");
    assert!(started.elapsed() >= timeout * 2);
}
