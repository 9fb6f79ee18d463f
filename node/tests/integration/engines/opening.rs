//! How replicas open: without a term, with a wrong term, closed, and without a leader.
#![allow(clippy::unwrap_used, reason = "a test may panic")]

use crate::support::probe::{Probe, write};
use raftyard::entries::{LogIndex, LogPosition, Term};
use raftyard::testing::TestCluster;
use raftyard::{GroupId, Node, NodeBuilder, NodeId};
use raftyard_testkit::{TIMEOUT, wait_until};

const GROUP: GroupId = GroupId(1);

fn builder(cluster: &TestCluster) -> NodeBuilder {
    cluster.builder(NodeId(1)).proposal_timeout(TIMEOUT)
}

fn failure(node: &Node) -> String {
    node.group(GROUP).status().wait().unwrap().failure.expect("the replica has failed").reason
}

/// Returns a stopped node that has adopted 5 commands at index 100 and term 7, and the indexes of 10 further commands.
fn adopted(is_store: bool) -> (TestCluster, Probe, Vec<LogIndex>) {
    // The only voter must never step down, because a repeated write would change the count.
    let patient = |builder: NodeBuilder| {
        builder.segment_bytes(1 << 20).election_timeout_min(TIMEOUT * 2).election_timeout_max(TIMEOUT * 3)
    };
    let (cluster, probe) = (TestCluster::with_settings(1, patient), Probe::default());
    probe.set(5, 100);
    let node = probe.start(builder(&cluster), is_store);
    node.adopt_group(cluster.group_of_all(GROUP), LogPosition { index: LogIndex(100), term: Term(7) }).wait().unwrap();
    let indexes = (0..10).map(|_| write(&node, GROUP)).collect();
    assert!(node.group(GROUP).status().wait().unwrap().term > Term(7));
    cluster.lose_power(node);
    (cluster, probe, indexes)
}

#[test]
fn an_index_without_a_term_is_enough_to_adopt_reopen_and_compact() {
    for is_store in [false, true] {
        let (cluster, probe, indexes) = adopted(is_store);
        probe.set(8, indexes[2].0);
        let node = probe.start(builder(&cluster), is_store);
        let last = write(&node, GROUP);
        assert_eq!(probe.state().count, 16);
        crate::support::compact(&node.group(GROUP), last);
        node.shutdown().unwrap();
        write(&probe.start(builder(&cluster), is_store), GROUP);
        assert_eq!(probe.state().count, 17);
    }
}

#[test]
fn a_position_that_does_not_fit_the_log_fails_the_replica_and_keeps_the_log() {
    for is_store in [false, true] {
        let (cluster, probe, indexes) = adopted(is_store);
        for (index, term, reason) in [
            (indexes[2].0, 1, "of the log has term"),
            (indexes[2].0, 7, "of the log has term"),
            (indexes[2].0, 9_999, "of the log has term"),
            (100, 8, "entry 100 of the log has term 7"),
            (9_999, 1, "of the log has term"),
            (9_999, 0, "index 9999 without a term"),
            (99, 0, "the log starts after 100"),
        ] {
            probe.set(8, index);
            probe.state().term = term;
            let node = probe.start(builder(&cluster), is_store);
            assert!(failure(&node).contains(reason), "{}", failure(&node));
            node.group(GROUP).restart().wait().unwrap_err();
            node.shutdown().unwrap();
        }
        probe.set(8, indexes[2].0);
        write(&probe.start(builder(&cluster), is_store), GROUP);
        assert_eq!(probe.state().count, 16);
    }
}

#[test]
fn a_group_that_starts_closed_opens_only_on_request_and_can_be_removed() {
    for is_store in [false, true] {
        let (cluster, probe, _) = adopted(is_store);
        probe.state().calls.clear();
        let node = probe.start(builder(&cluster).start_closed(true), is_store);
        node.create_or_join_group(GROUP, vec![NodeId(1)], None).wait().unwrap();
        assert!(failure(&node).contains("closed") && !probe.has_seen("open"));
        assert_eq!(node.group(GROUP).first_index().wait(), Ok(LogIndex(101)));
        node.group(GROUP).restart().wait().unwrap();
        write(&node, GROUP);
        assert_eq!(probe.state().count, 16);
        node.shutdown().unwrap();

        let node = probe.start(builder(&cluster).start_closed(true), is_store);
        node.remove_group_anyway(GROUP).wait().unwrap();
        assert!(probe.has_seen("destroy") && node.statuses().wait().unwrap().is_empty());
    }
}

#[test]
fn a_replica_replays_everything_that_it_had_applied_without_a_leader() {
    for (is_store, restarts_node) in [(false, false), (false, true), (true, false), (true, true)] {
        let (cluster, probe) = (TestCluster::new(2), Probe::default());
        let start = || probe.start(builder(&cluster).replay_on_open(true), is_store);
        let (mut node, peer) = (start(), Probe::default().start(cluster.builder(NodeId(2)), is_store));
        [&node, &peer].iter().for_each(|node| node.create_group(cluster.group_of_all(GROUP)).wait().unwrap());
        let last = (0..10).map(|_| write(&node, GROUP)).max().unwrap();
        wait_until("the last command", || probe.state().index >= last.0);
        cluster.cut_off(NodeId(2), true);
        let count = probe.state().count;
        if restarts_node {
            node.shutdown().unwrap();
            probe.set(0, 0);
            node = start();
        } else {
            node.close_group(GROUP).wait().unwrap();
            probe.set(0, 0);
            node.group(GROUP).restart().wait().unwrap();
        }
        let status = || node.group(GROUP).status().wait().unwrap();
        assert!(status().commit_index >= last);
        assert_eq!(node.group(GROUP).when_applied(last).wait().unwrap()[0].index, last);
        assert_eq!(probe.state().count, count);
    }
}

#[test]
fn the_stack_size_applies_to_opening_and_applying() {
    for is_store in [false, true] {
        let (cluster, probe, _) = adopted(is_store);
        probe.state().needs_deep_stack = true;
        write(&probe.start(builder(&cluster).apply_stack_bytes(16 << 20), is_store), GROUP);
        assert_eq!(probe.state().count, 16);
    }
}

#[test]
fn an_adopted_replica_whose_data_is_lost_or_older_gets_a_copy_instead_of_a_replay() {
    for (is_store, count, index) in [(false, 0, 0), (true, 0, 0), (true, 2, 40)] {
        let cluster = TestCluster::new(3);
        let position = LogPosition { index: LogIndex(100), term: Term(7) };
        let [(first, probe), (second, _), _third] = [1, 2, 3].map(|id| {
            let probe = Probe::default();
            probe.set(5_000, 100);
            let node = probe.start(cluster.builder(NodeId(id)), is_store);
            node.adopt_group(cluster.group_of_all(GROUP), position).wait().unwrap();
            (node, probe)
        });
        write(&second, GROUP);
        first.shutdown().unwrap();

        probe.set(count, index);
        let first = probe.start(cluster.builder(NodeId(1)), is_store);
        assert!(failure(&first).contains("the log starts after 100"));
        assert_eq!(probe.state().count, count);

        // A state machine that stores no terms can continue only from a position in its log, or from nothing.
        probe.set(0, 0);
        wait_until("a restart", || first.group(GROUP).restart().wait().is_ok());
        wait_until("the copy", || probe.state().count > 5_000);
    }
}
