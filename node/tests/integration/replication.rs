//! Replication, restarts and lagging followers on real nodes.

use crate::support::echo::{applied_index, echo_cluster, group_on, propose};
use crate::support::single_group::{GROUP, counters, create_group, read};
use raftyard::entries::LogIndex;
use raftyard::errors::{CompactError, NotProposed, ProposeError};
use raftyard::settings::NodeConfig;
use raftyard::status::RoleName;
use raftyard::{GroupId, ReadMode};
use raftyard_testkit::{eventually, wait_until};

#[test]
fn three_nodes_replicate_and_recover_after_a_restart() {
    let mut cluster = echo_cluster(3).with_stable_leaders().started();
    for group in 1..=5 {
        cluster.create_group(&group_on(group, 3));
    }
    for round in 0..20u64 {
        for group in 1..=5 {
            let response = propose(&cluster, group, b"hello");
            assert_eq!(response[..8], round.to_le_bytes());
            assert_eq!(&response[8..], b"hello");
        }
    }
    // Every replica applies the commands, not only the leader.
    for node in cluster.nodes() {
        wait_until("the replica to apply all commands", || applied_index(&node.group(GroupId(1))) >= 20);
    }
    let handle = cluster.group(1, GroupId(1));
    cluster.stop_all();
    assert_eq!(
        handle.propose("late").wait().expect_err("the node is gone"),
        ProposeError::NotProposed(NotProposed::ShuttingDown)
    );

    cluster.start_all();
    for group in 1..=5 {
        let response = propose(&cluster, group, b"again");
        assert_eq!(response[..8], 20u64.to_le_bytes(), "all 20 commands were found in the log");
    }
}

#[test]
fn single_node_commits_on_several_cores() {
    let cluster = echo_cluster(1).with_config(|config| config.cores = 2).started();
    (1..=4).for_each(|group| cluster.create_group(&group_on(group, 1)));
    for group in 1..=4 {
        assert_eq!(propose(&cluster, group, b"x")[..8], 0u64.to_le_bytes());
        let status = cluster.node(1).group(GroupId(group)).status().wait().expect("the group exists");
        assert_eq!(status.role, RoleName::Leader);
    }
    let unknown = cluster.node(1).group(GroupId(99)).propose("x").wait();
    assert_eq!(unknown.expect_err("no such group"), ProposeError::NotProposed(NotProposed::NoSuchGroup));
}

/// No single message may exceed the send buffer. A follower that missed more than the smallest buffer holds must still catch
/// up, even with commands of the maximum size.
#[test]
fn lagging_follower_catches_up_through_the_smallest_send_buffer() {
    const ENTRY_BYTES_MAX: usize = 4096;
    let small_buffer = |config: &mut NodeConfig| {
        config.entry_bytes_max = ENTRY_BYTES_MAX;
        config.send_buffer_bytes_max = ENTRY_BYTES_MAX + NodeConfig::SEND_OVERHEAD_BYTES;
    };
    let mut cluster = echo_cluster(3).with_config(small_buffer).started();
    cluster.create_group(&group_on(1, 3));
    let command = vec![7; ENTRY_BYTES_MAX];
    propose(&cluster, 1, &command);
    // Node 2 is the preferred leader.
    cluster.stop(1);
    for _ in 0..300 {
        propose(&cluster, 1, &command);
    }
    cluster.start(1);
    wait_until("the follower to catch up", || applied_index(&cluster.group(1, GroupId(1))) >= 301);
}

#[test]
fn a_follower_that_lacks_compacted_entries_gets_a_snapshot() {
    let mut cluster = counters(3).with_config(|config| config.retain_entries = 20).with_stable_leaders().started();
    create_group(&cluster, 3);
    let leader = cluster.leader(GROUP);
    let lagging = if leader == 1 { 2 } else { 1 };
    cluster.stop(lagging);
    let group = cluster.group(leader, GROUP);
    let results: Vec<_> = (0..2_000).map(|_| group.propose(vec![1; 2_000])).collect();
    let last = results.into_iter().map(|result| result.wait().expect("applied").index).max().expect("2,000 of them");
    // Compact explicitly, so that the log lacks the follower's missing entries regardless of automatic compaction.
    group.compact(last).wait().expect("compacted");
    assert_eq!(group.compact(LogIndex(1)).wait(), Err(CompactError::Compacted { index: LogIndex(1), base: last }));
    let beyond = group.compact(LogIndex(last.0 + 1_000)).wait();
    assert!(matches!(beyond, Err(CompactError::NotApplied { .. })), "{beyond:?}");
    let written = read(&group, ReadMode::Index);

    cluster.start(lagging);
    let restarted = cluster.group(lagging, GROUP);
    eventually("the follower to catch up", || {
        let status = restarted.status().wait().ok()?;
        (status.applied_index >= last).then_some(())
    });
    assert_eq!(read(&restarted, ReadMode::Follower), written, "the follower has the leader's state");
    cluster.stop_all();
    cluster.start_all();
    cluster.leader(GROUP);
    for node in 1..=3 {
        let held = read(&cluster.group(node, GROUP), ReadMode::Follower);
        assert!(held > written, "node {node} holds {held} of {written} after a restart");
    }
}
