//! With apply threads, a core's thread never calls or drops anything that belongs to an engine or a store.
#![allow(clippy::unwrap_used, reason = "a test may panic")]

use crate::support::probe::{Probe, write};
use raftyard::requests::MemberChange;
use raftyard::testing::TestCluster;
use raftyard::{GroupId, Member, Node, NodeBuilder, NodeId, ReadMode, ReplicaId};
use raftyard_testkit::{TIMEOUT, eventually, free_address, wait_until};

const GROUP: GroupId = GroupId(1);

/// Takes a leader and a learner through all kinds of calls, and stops them in the middle of a transfer and a checksum.
fn exercise(builder: impl Fn(NodeId) -> NodeBuilder, stop: impl Fn(Node), is_store: bool) {
    let (sender, receiver) = (Probe::default(), Probe::default());
    let start = || (sender.start(builder(NodeId(1)), is_store), receiver.start(builder(NodeId(2)), is_store));
    let (leader, learner) = start();
    let (group, config) = (leader.group(GROUP), TestCluster::new(1).group_of_all(GROUP));
    sender.set(1, 5);
    leader.create_group(config.clone()).wait().expect_err("the storage is not empty");
    sender.set(0, 0);
    leader.create_group(config).wait().unwrap();
    let index = write(&leader, GROUP);
    crate::support::compact(&group, index);
    eventually("a read", || group.read(ReadMode::Index, "").wait().ok());
    eventually("a checksum", || group.verify(TIMEOUT).wait().ok());

    sender.state().is_endless = true;
    learner.join_group(GROUP, ReplicaId(2)).wait().unwrap();
    let add = MemberChange::AddLearner(Member { replica: ReplicaId(2), node: NodeId(2) });
    wait_until("the transfer", || {
        let _ = group.change_membership(vec![add], "").wait();
        receiver.has_seen("write")
    });
    learner.close_group(GROUP).wait().unwrap();
    wait_until("the abort", || receiver.has_seen("drop sink"));
    learner.group(GROUP).restart().wait().unwrap();
    drop(group.verify(TIMEOUT));
    write(&leader, GROUP);
    stop(leader);
    stop(learner);

    sender.state().is_endless = false;
    let (leader, learner) = start();
    wait_until("the snapshot", || receiver.has_seen("finish"));
    receiver.state().fails = true;
    write(&leader, GROUP);
    eventually("the failure", || learner.group(GROUP).status().wait().unwrap().failure);
    learner.remove_group_anyway(GROUP).wait().unwrap();
    stop(leader);
    stop(learner);

    for call in ["open", "read", "step", "destroy", "drop source", "drop checksum"] {
        assert!(sender.has_seen(call) || receiver.has_seen(call), "{call}");
    }
    for probe in [sender, receiver] {
        wait_until("the drop of the factory", || probe.has_seen("drop factory"));
        let mut calls = probe.state().calls.clone();
        calls.retain(|(_, thread)| !thread.starts_with("raftyard-apply") && !thread.starts_with("raftyard-open"));
        assert!(calls.is_empty(), "{calls:?}");
    }
}

#[test]
fn a_core_runs_no_engine_code_up_to_its_shutdown() {
    for is_store in [false, true] {
        let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
        let peers = [1, 2].map(|node| (NodeId(node), free_address()));
        let builder = |node: NodeId| {
            let builder =
                Node::builder(node, directory.path().join(node.to_string())).pin(false).segment_bytes(1 << 20);
            builder.listen(peers[node.0 as usize - 1].1).peers(peers)
        };
        exercise(builder, |node| node.shutdown().unwrap(), is_store);
    }
}

#[test]
fn a_core_that_stops_abruptly_runs_no_engine_code() {
    for is_store in [false, true] {
        let cluster = TestCluster::new(2);
        exercise(|node| cluster.builder(node), |node| cluster.lose_power(node), is_store);
    }
}
