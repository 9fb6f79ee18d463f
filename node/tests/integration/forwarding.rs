//! Proposals and reads that one node forwards to another.

use raftyard::cores::CoreId;
use raftyard::errors::{
    Cause, ForwardError, Limit, NoReply, NotHandled, NotProposed, ProposeError, SessionProposeError, Unavailable,
};
use raftyard::requests::MemberChange;
use raftyard::sessions::{SessionClient, Sessions};
use raftyard::status::Event;
use raftyard::testing::TestCluster;
use raftyard::{Bytes, Commands, GroupId, Node, NodeId, ReadMode, ReplicaId, Responses, StateMachine};
use raftyard_testkit::cluster::{Cluster, group_config};
use raftyard_testkit::doc_examples::{Counter, wait_until_readable};
use raftyard_testkit::{TIMEOUT, eventually};
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, mpsc};
use std::time::Duration;

const GROUP: GroupId = GroupId(1);

fn count(response: &Bytes) -> u64 {
    String::from_utf8_lossy(response).parse().expect("a counter returns a number")
}

/// Opens two nodes that can reach each other. Node 1 has the only replica of the group.
fn leader_and_outsider<M: StateMachine + 'static>(
    cluster: &TestCluster,
    machine: impl Fn() -> M + Send + Sync + 'static,
) -> (Node, Node) {
    let leader = cluster.open(NodeId(1), move |_| machine());
    let outsider =
        cluster.builder(NodeId(2)).proposal_timeout(TIMEOUT).open(|_| Counter::default()).expect("the node opens");
    leader.create_group(group_config(GROUP, &[1], &[])).wait().expect("the group is created");
    wait_until_readable(&leader.group(GROUP));
    eventually("a connection", || outsider.group(GROUP).read_on(NodeId(1), ReadMode::Index, "").wait().ok());
    (leader, outsider)
}

/// Reports each command, and then stalls its core while the test holds the gate.
#[derive(Clone)]
struct Gated(mpsc::Sender<()>, Arc<Mutex<()>>);

impl StateMachine for Gated {
    fn apply(&mut self, commands: Commands<'_>, responses: &mut Responses) {
        for command in commands {
            self.0.send(()).expect("the test is listening");
            drop(self.1.lock());
            responses.push(command.data.repeat(2).into());
        }
    }
}

#[test]
fn every_node_writes_and_reads_through_the_leader_while_groups_move_between_cores() {
    let mut cluster = Cluster::new(4, |_| |_| Counter::default()).with_default_timeouts();
    (1..=4).for_each(|node| cluster.config_mut(node).cores = [2, 3, 1, 2][node as usize - 1]);
    let (cluster, groups) = (cluster.started(), (1..=6).map(GroupId));
    cluster.create_groups(&groups.clone().map(|group| group_config(group, &[1, 2, 3], &[])).collect::<Vec<_>>());
    for (round, group) in (0..2).flat_map(|round| groups.clone().map(move |group| (round, group))) {
        let leader = NodeId(cluster.leader(group));
        let moved = cluster.node(1).move_group(group, CoreId(round));
        let propose = |node| match node {
            // Node 4 has no replica, so it must name the leader.
            4 => cluster.group(node, group).propose_on(leader, "x"),
            _ => cluster.group(node, group).propose_on_leader("x"),
        };
        let in_flight: Vec<_> = (1..=4).cycle().take(40).map(propose).collect();
        let results: Vec<_> = in_flight.into_iter().map(|proposal| proposal.wait()).collect();
        let counts: BTreeSet<u64> = results.iter().flatten().map(|applied| count(&applied.response)).collect();
        // A leadership transfer may reject some of the proposals.
        let rejected = results.iter().filter(|result| result.as_ref().is_err_and(|error| error.is_retryable())).count();
        assert_eq!(counts.len() + rejected, 40, "each command is applied once or rejected: {results:?}");
        moved.wait().expect("the group moves");

        let last = count(&eventually("a write", || propose(3).wait().ok()).response);
        for node in 1..=3 {
            let read =
                eventually("a read", || cluster.group(node, group).read_on_leader(ReadMode::Index, "").wait().ok());
            assert_eq!(count(&read.response), last);
        }
    }
}

#[test]
fn follower_names_the_leader_and_does_not_forward_further() {
    let cluster = TestCluster::new(3);
    let nodes = [1, 2, 3].map(|id| cluster.open(NodeId(id), |_| Counter::default()));
    for node in &nodes[..2] {
        node.create_group(group_config(GROUP, &[1], &[2])).wait().expect("the group is created");
    }
    let outsider = nodes[2].group(GROUP);
    let error = eventually("a redirect", || {
        outsider.propose_on(NodeId(2), "x").wait().err().filter(|error| error.leader().is_some())
    });
    let not_leader = ProposeError::NotProposed(NotProposed::NotLeader { leader: Some(NodeId(1)) });
    assert_eq!(error, ForwardError::Failed { node: NodeId(2), error: not_leader });
    assert!(error.is_retryable());
    let read = eventually("a follower read", || outsider.read_on(NodeId(2), ReadMode::Follower, "").wait().ok());
    assert_eq!(read.response, "0");

    let error = outsider.propose_on_leader("x").wait().expect_err("node 3 has no replica");
    assert_eq!(error, ForwardError::NotHandled(NotHandled::Unavailable(Unavailable::NoSuchGroup)));
    assert!(!error.is_retryable());
}

#[test]
fn overload_of_the_leader_is_passed_back_with_its_delay() {
    let cluster = TestCluster::new(3);
    let leader = cluster
        .builder(NodeId(1))
        .proposals_max(1)
        .election_timeout_max(Duration::from_millis(1100))
        .election_timeout_min(Duration::from_secs(1));
    let leader = leader.open(|_| Counter::default()).expect("the node opens");
    let [follower, outsider] = [2, 3].map(|id| cluster.open(NodeId(id), |_| Counter::default()));
    let config = raftyard::GroupConfig { preferred_leader: Some(NodeId(1)), ..group_config(GROUP, &[1, 2], &[]) };
    for node in [&leader, &follower] {
        node.create_group(config.clone()).wait().expect("the group is created");
    }
    let error = eventually("an overloaded leader", || {
        cluster.cut_off(NodeId(2), false);
        leader.group(GROUP).propose("x").wait().ok()?;
        // Without its follower, the leader cannot complete the only proposal that it has capacity for.
        cluster.cut_off(NodeId(2), true);
        let _stuck = leader.group(GROUP).propose("x");
        let error = outsider.group(GROUP).propose_on(NodeId(1), "x").wait().err()?;
        error.retry_after().map(|_| error)
    });
    let ForwardError::Failed { error: ProposeError::NotProposed(NotProposed::Overloaded(overload)), .. } = error else {
        panic!("{error:?}")
    };
    assert_eq!((overload.limit, Some(overload.retry_after)), (Limit::Proposals, error.retry_after()));
    cluster.cut_off(NodeId(2), false);
}

#[test]
fn command_whose_connection_breaks_has_an_unknown_outcome_and_is_not_sent_again() {
    let (cluster, (sender, applied), gate) = (TestCluster::new(2), mpsc::channel(), Arc::new(Mutex::new(())));
    let machine = Gated(sender, Arc::clone(&gate));
    let (_leader, outsider) = leader_and_outsider(&cluster, move || machine.clone());
    let closed = gate.lock();
    let proposal = outsider.group(GROUP).propose_on(NodeId(1), "x");
    applied.recv_timeout(TIMEOUT).expect("the leader applies the command");
    cluster.cut_off(NodeId(2), true);
    let error = proposal.wait().expect_err("the reply cannot arrive");
    assert_eq!((error, error.is_retryable()), (ForwardError::NoReply(NoReply::ConnectionLost(NodeId(1))), false));

    drop(closed);
    cluster.cut_off(NodeId(2), false);
    eventually("a read", || outsider.group(GROUP).read_on(NodeId(1), ReadMode::Index, "").wait().ok());
    assert_eq!(applied.try_iter().count(), 0);
}

#[test]
fn shutdown_of_either_node_completes_a_forwarded_proposal() {
    for stops_leader in [true, false] {
        let (cluster, (sender, applied), gate) = (TestCluster::new(2), mpsc::channel(), Arc::new(Mutex::new(())));
        let machine = Gated(sender, Arc::clone(&gate));
        let (leader, outsider) = leader_and_outsider(&cluster, move || machine.clone());
        let closed = gate.lock();
        let proposal = outsider.group(GROUP).propose_on(NodeId(1), "x");
        applied.recv_timeout(TIMEOUT).expect("the leader applies the command");
        let (stopping, _running) = if stops_leader { (leader, outsider) } else { (outsider, leader) };
        let shutdown = stopping.begin_shutdown();
        drop(closed);
        assert_eq!(proposal.wait().map(|applied| applied.response), Ok("xx".into()));
        shutdown.wait().expect("the node shuts down");
    }
}

#[test]
fn request_and_response_are_limited_to_the_largest_command() {
    let (cluster, (sender, applied)) = (TestCluster::new(2), mpsc::channel());
    let machine = Gated(sender, Arc::default());
    let (_leader, outsider) = leader_and_outsider(&cluster, move || machine.clone());
    let bytes_max = cluster.builder(NodeId(1)).config().entry_bytes_max;
    let propose = |bytes| {
        outsider.group(GROUP).propose_on(NodeId(1), vec![0; bytes]).wait().map(|applied| applied.response.len())
    };

    assert_eq!(
        propose(bytes_max + 1),
        Err(ForwardError::NotHandled(NotHandled::TooLarge { bytes: bytes_max + 1, bytes_max }))
    );
    assert_eq!(propose(bytes_max / 2), Ok(bytes_max));
    let too_large = NoReply::TooLarge { node: NodeId(1), bytes: 2 * bytes_max, bytes_max };
    assert_eq!(propose(bytes_max), Err(ForwardError::NoReply(too_large)));
    assert_eq!(applied.try_iter().count(), 2);
}

/// Counts the log entries that hold the command "large", whose response exceeds `entry_bytes_max`.
struct Store(Sessions, Arc<AtomicUsize>);

impl StateMachine for Store {
    fn apply(&mut self, commands: Commands<'_>, responses: &mut Responses) {
        for command in commands {
            let is_large = command.data.ends_with(b"large");
            self.1.fetch_add(usize::from(is_large), Ordering::Relaxed);
            responses.push(self.0.apply(command, |_| vec![0; if is_large { 65 << 10 } else { 1 }].into()));
        }
    }
}

/// Opens node 1 as the only voter and node 2 as a learner, and waits until forwarding works. The counter is node 1's.
fn leader_and_learner(cluster: &TestCluster) -> ([Node; 2], Arc<AtomicUsize>) {
    let entries = Arc::new(AtomicUsize::new(0));
    let nodes = [1, 2].map(|id| {
        let entries = if id == 1 { Arc::clone(&entries) } else { Arc::default() };
        let builder = cluster.builder(NodeId(id)).entry_bytes_max(64 << 10);
        builder.open(move |_| Store(Sessions::new(10), Arc::clone(&entries))).expect("the node opens")
    });
    for node in &nodes {
        node.create_group(group_config(GROUP, &[1], &[2])).wait().expect("the group is created");
    }
    eventually("a forwarded write", || nodes[1].group(GROUP).propose_on_leader("x").wait().ok());
    (nodes, entries)
}

#[test]
fn forwarding_from_a_removed_replica_is_not_retryable() {
    let cluster = TestCluster::new(2);
    let ([leader, learner], _) = leader_and_learner(&cluster);
    let mut events = learner.events();
    let removal = leader.group(GROUP).change_membership(vec![MemberChange::Remove(ReplicaId(2))], "");
    removal.wait().expect("the learner is removed");
    while !matches!(events.wait().expect("the node is running"), Event::ReplicaRemoved { .. }) {}

    // The replica forgets its leader, and no leader contacts it again.
    let error = eventually("a failure", || learner.group(GROUP).propose_on_leader("x").wait().err());
    assert_eq!(error, ForwardError::NotHandled(NotHandled::Removed));
    assert!(!error.is_retryable(), "{error}");
}

#[test]
fn session_error_is_not_retryable_if_the_client_cannot_reach_the_leader() {
    let cluster = TestCluster::new(2);
    let ([_leader, learner], _) = leader_and_learner(&cluster);
    let mut client = SessionClient::new([learner.group(GROUP)]);
    let error = client.propose(TIMEOUT, "x").wait().expect_err("the client has no handle from node 1");
    assert_eq!(error, SessionProposeError::NotProposed(NotProposed::NotLeader { leader: Some(NodeId(1)) }));
    assert!(!error.is_retryable(), "the same call fails again immediately");
    assert_eq!(error.root_cause(), Cause::NotLeader);
    assert_eq!(error.to_string(), "not proposed: node 1 leads, and this client cannot reach it");
}

#[test]
fn forwarding_client_does_not_repeat_a_command_whose_response_is_too_large() {
    let cluster = TestCluster::new(2);
    let ([_leader, learner], entries) = leader_and_learner(&cluster);
    let mut client = SessionClient::forwarding(learner.group(GROUP));
    client.propose(TIMEOUT, "x").wait().expect("the session opens");
    let error = client.propose(TIMEOUT, "large").wait().expect_err("the response cannot be sent");
    assert!(matches!(error, SessionProposeError::ResponseTooLarge { .. }) && !error.is_retryable(), "{error:?}");
    assert_eq!(entries.load(Ordering::Relaxed), 1, "{error:?}");
}
