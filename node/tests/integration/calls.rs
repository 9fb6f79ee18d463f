//! Calls between the applications on two nodes.

use raftyard::errors::{CallError, NoReply, NotHandled};
use raftyard::testing::TestCluster;
use raftyard::{Node, NodeId};
use raftyard_testkit::cluster::Cluster;
use raftyard_testkit::doc_examples::Counter;
use raftyard_testkit::{TIMEOUT, wait_until};
use std::time::Duration;

const RECEIVER: NodeId = NodeId(2);

/// Returns nodes 1 and 2, once they are connected.
fn pair(cluster: &TestCluster) -> [Node; 2] {
    let nodes = [1, 2].map(|id| cluster.open(NodeId(id), |_| Counter::default()));
    wait_until("a connection", || nodes[0].call(RECEIVER, "").wait() == Err(NotHandled::NoReceiver(RECEIVER).into()));
    nodes
}

#[test]
fn replies_reach_their_callers_over_real_connections_in_any_order() {
    let cluster = Cluster::new(2, |_| |_| Counter::default()).with_config(|config| config.cores = 2);
    let cluster = cluster.with_default_timeouts().started();
    let calls = cluster.node(2).calls();
    let senders = || [1, 2].into_iter().cycle().zip(0..20);
    let send = |(node, number)| cluster.node(node).call_within(TIMEOUT, RECEIVER, format!("call {number}"));
    let in_flight: Vec<_> = senders().map(send).collect();
    let received: Vec<_> = senders().map(|_| calls.wait_timeout(TIMEOUT).expect("a call arrives")).collect();
    for call in received.into_iter().rev() {
        let reply = format!("{} from node {}", String::from_utf8_lossy(call.data()), call.sender());
        call.reply(reply);
    }
    for ((node, number), call) in senders().zip(in_flight) {
        assert_eq!(call.wait(), Ok(format!("call {number} from node {node}").into()));
    }
}

#[test]
fn caller_learns_whether_the_application_has_seen_an_unanswered_call() {
    let cluster = TestCluster::new(2);
    let [sender, receiver] = pair(&cluster);
    let calls = receiver.calls();
    let [dropped, queued] = ["dropped", "queued"].map(|data| sender.call_within(TIMEOUT, RECEIVER, data));
    assert_eq!(calls.wait_timeout(TIMEOUT).expect("a call arrives").data(), "dropped");
    assert_eq!(dropped.wait(), Err(CallError::NoReply(NoReply::Dropped(RECEIVER))));
    drop(calls);
    assert_eq!(queued.wait(), Err(CallError::NotHandled(NotHandled::NoReceiver(RECEIVER))));

    let calls = receiver.calls();
    let late = sender.call_within(Duration::from_millis(1), RECEIVER, "late").wait();
    assert_eq!(late, Err(CallError::NoReply(NoReply::TimedOut(RECEIVER))));
    assert_eq!(calls.wait_timeout(TIMEOUT).expect("a call arrives").data(), "late");
}

#[test]
fn unanswered_calls_do_not_delay_a_shutdown() {
    let cluster = TestCluster::new(2);
    let [sender, receiver] = pair(&cluster);
    let calls = receiver.calls();
    let call = sender.call_within(Duration::MAX, RECEIVER, "held");
    let held = calls.wait_timeout(TIMEOUT).expect("a call arrives");
    sender.shutdown().expect("the sender shuts down");
    assert_eq!(call.wait(), Err(CallError::NoReply(NoReply::Stopped)));
    receiver.shutdown().expect("the receiver shuts down");
    assert!(calls.wait().is_none());
    held.reply("too late");
}

#[test]
fn call_to_a_stopped_or_retired_node_is_not_handled() {
    let cluster = TestCluster::new(2);
    let sender = cluster.open(NodeId(1), |_| Counter::default());
    assert_eq!(sender.call(RECEIVER, "").wait(), Err(NotHandled::Unreachable(RECEIVER).into()));
    sender.retire_node(RECEIVER).expect("the node is running");
    assert_eq!(sender.call(RECEIVER, "").wait(), Err(NotHandled::UnknownNode(RECEIVER).into()));
}
