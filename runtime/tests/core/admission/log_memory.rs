//! The limit on the memory for log entries, and the eviction of entries.

use crate::harness::{SimCluster, SingleCore, config, group_on_core, groups_on_core, member, overload, try_response};
use asyncband::oneshot;
use raftyard_raft::{Configuration, GroupId, LogIndex, NodeId};
use raftyard_runtime::core::port::{CoreId, Input};
use raftyard_runtime::group::GroupConfig;
use raftyard_runtime::request::{Limit, Request};
use std::time::Duration;

#[test]
fn exhausted_log_memory_causes_an_overload_error() {
    let mut config = config();
    config.raft.uncommitted_bytes_max = 1 << 20;
    let mut sim = SingleCore::new(config);
    sim.create_group(1, 1).expect("a new group");
    sim.settle();
    // Nothing is committed, so no entry can be evicted from memory.
    sim.hold_disk = true;
    let responses: Vec<_> = (0..400).map(|_| sim.propose(1, &[7; 1000])).collect();
    sim.settle();
    let rejected: Vec<_> = responses.iter().filter_map(|response| try_response(response)).collect();
    assert!(!rejected.is_empty());
    assert!(rejected.iter().all(|response| overload(response).limit == Limit::LogMemory));
}

/// Applied entries are evicted from memory, and are read from disk when a restart replays them.
#[test]
fn a_log_larger_than_memory_does_not_cause_overload() {
    let config = config();
    let mut sim = SingleCore::new(config.clone());
    sim.create_group(1, 1).expect("a new group");
    sim.settle();
    for number in 0..600u32 {
        let response = sim.propose(1, &[&number.to_le_bytes()[..], &[7; 1000]].concat());
        sim.settle();
        assert!(matches!(try_response(&response), Some(Ok(_))), "{number}");
        assert!(sim.core().replica(GroupId(1)).expect("the group exists").log_bytes() <= config.log_bytes_max);
    }
    let before = sim.status(1).expect("the group exists");
    sim.restart();
    sim.advance(Duration::from_secs(1));
    let after = sim.status(1).expect("the group exists");
    assert_eq!(
        after.applied_index,
        before.applied_index.next(),
        "the whole log is replayed, plus the empty entry of the new term"
    );
    assert!(sim.core().replica(GroupId(1)).expect("the group exists").log_bytes() <= config.log_bytes_max);
}

/// A member with a stalled disk may need entries that the other members have already applied.
#[test]
fn fully_replicated_entries_leave_memory_at_once_and_others_gradually() {
    let mut cluster = SimCluster::new(3);
    let group = group_on_core(0);
    cluster.create_group(group);
    cluster.advance(Duration::from_secs(1));
    let (leader, _) = cluster.leader(group).expect("the group has a leader");
    let last = |cluster: &SimCluster| {
        cluster.cores[&(leader, CoreId(0))].replica(group).expect("the group exists").last().index
    };
    let in_memory = |cluster: &SimCluster| {
        let replica = cluster.cores[&(leader, CoreId(0))].replica(group).expect("the group exists");
        last(cluster).next().0 - replica.first_in_memory().0
    };
    assert_eq!(in_memory(&cluster), 0, "all members have all entries");

    cluster.stalled_disk = (1..=3).map(|node| (NodeId(node), CoreId(0))).find(|(node, _)| *node != leader);
    while last(&cluster) < LogIndex(70_000) {
        for _ in 0..1000 {
            drop(cluster.propose(leader, group));
        }
        let before = in_memory(&cluster);
        cluster.advance(Duration::from_millis(5));
        assert!(in_memory(&cluster) + 2_000 > before, "no turn evicts many entries at once");
    }
    assert!((65_000..67_000).contains(&in_memory(&cluster)), "{}", in_memory(&cluster));
    cluster.resume_disk();
    cluster.advance(Duration::from_secs(2));
    assert_eq!(in_memory(&cluster), 0, "all members have caught up");
}

/// Ten groups have lost their majority while they hold the maximum amount of uncommitted data. In total, that exceeds
/// the core's log memory.
#[test]
pub(crate) fn groups_without_a_majority_do_not_exhaust_the_log_memory() {
    let mut cluster = SimCluster::with_config(3, |config| config.log_bytes_max = 100_000);
    let groups = groups_on_core(0, 11);
    let (healthy, others) = groups.split_first().expect("there are 11 groups");
    for &group in &groups {
        let nodes = if group == *healthy { 1..=3 } else { 1..=2 };
        let configuration = Configuration::new(nodes.clone().map(member).collect()).expect("distinct nodes");
        for node in nodes.map(NodeId) {
            let preferred_leader = Some(NodeId(1));
            let config = GroupConfig { group, configuration: configuration.clone(), preferred_leader };
            cluster.input((node, CoreId(0)), Input::Mail(Request::CreateGroup { config, reply: oneshot::channel().0 }));
        }
    }
    cluster.advance(Duration::from_millis(500));
    assert!(groups.iter().all(|group| cluster.leader(*group).is_some_and(|(node, _)| node == NodeId(1))));
    let propose = |cluster: &mut SimCluster, group: GroupId| {
        let (reply, response) = oneshot::channel();
        let request = Request::Propose { group, data: vec![7; 4_000].into(), reply };
        cluster.input((NodeId(1), CoreId(0)), Input::Mail(request));
        response
    };
    cluster.kill(NodeId(2));
    for _ in 0..5 {
        others.iter().for_each(|&group| drop(propose(&mut cluster, group)));
        cluster.advance(Duration::from_millis(1));
    }
    cluster.advance(Duration::from_secs(1));
    let written = propose(&mut cluster, *healthy);
    cluster.advance(Duration::from_millis(50));
    let written = written.try_recv().expect("the request has completed");
    assert!(written.is_ok(), "the group has a majority: {written:?}");
    // The groups keep the proposals on disk, and commit them once they have a majority again.
    cluster.start(NodeId(2));
    cluster.advance(Duration::from_secs(2));
    for &group in others {
        let raft = cluster.raft(NodeId(2), group).expect("the replica is running");
        assert!(raft.commit() == raft.last().index && raft.applied() == raft.commit(), "{raft:?}");
        assert!(raft.last().index >= LogIndex(3), "the proposals were lost");
    }
}
