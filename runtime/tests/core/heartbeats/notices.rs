//! Commit notices, which tell coalesced followers that the last write to a group is committed.

use crate::harness::{CoreAddr, SimCluster, Traffic, group_configs, groups_on_core, set_timing, try_response};
use raftyard_raft::{Configuration, GroupId, Member, NodeId, ReplicaId};
use raftyard_runtime::core::port::CoreId;
use raftyard_runtime::group::GroupConfig;
use raftyard_runtime::request::Request;
use raftyard_runtime::wire::FrameKind;
use std::time::Duration;

const INTERVAL: Duration = Duration::from_millis(100);
const LEADER: CoreAddr = (NodeId(1), CoreId(1));
const FOLLOWER: CoreAddr = (NodeId(2), CoreId(1));

/// Creates `count` idle groups that [`LEADER`] leads.
fn idle_cluster(nodes: u64, count: usize) -> (SimCluster, Vec<GroupId>) {
    let mut cluster = SimCluster::with_config(nodes, |config| set_timing(config, INTERVAL, INTERVAL * 50));
    cluster.advance(INTERVAL);
    let (groups, members) = (groups_on_core(1, count), Vec::from_iter(1..=nodes));
    for node in cluster.nodes() {
        let configs = group_configs(groups.iter().map(|group| group.0), &members);
        drop(cluster.request((node, CoreId(1)), |reply| Request::CreateGroups { configs, reply }));
    }
    cluster.advance(INTERVAL * 60);
    assert!(groups.iter().all(|&group| cluster.leader(group).is_some_and(|(node, _)| node == LEADER.0)));
    (cluster, groups)
}

/// The number of entries in the logs of [`FOLLOWER`] that it does not know to be committed.
fn uncommitted(cluster: &SimCluster) -> u64 {
    cluster.cores[&FOLLOWER].replicas().map(|raft| raft.last().index.0 - raft.commit().0).sum()
}

/// Writes once to each group, and returns before the followers learn that the writes are committed.
fn write(cluster: &mut SimCluster, groups: &[GroupId]) {
    // The core has just checked for idle groups when it has sent its heartbeats.
    cluster.network.bytes_sent = 0;
    while cluster.network.bytes_sent == 0 {
        cluster.advance(Duration::from_millis(1));
    }
    let proposals: Vec<_> = groups.iter().map(|&group| cluster.propose(LEADER.0, group)).collect();
    cluster.advance(Duration::from_millis(1));
    assert!(proposals.iter().all(|proposal| matches!(try_response(proposal), Some(Ok(_)))));
    assert_eq!(uncommitted(cluster), groups.len() as u64);
}

/// Writes to a group, and holds back the notice for [`FOLLOWER`].
fn write_and_delay_notice(cluster: &mut SimCluster, group: GroupId) {
    write(cluster, &[group]);
    cluster.delays.start(LEADER, FOLLOWER, Traffic::Messages);
    cluster.advance(INTERVAL * 2);
    assert!(cluster.delays.holds_frame(LEADER, FOLLOWER, FrameKind::CoalesceRequest));
    assert_eq!(uncommitted(cluster), 1);
}

/// The bytes that two nodes exchange from the completion of one write per group until the groups are idle.
fn bytes_until_idle(count: usize) -> usize {
    let (mut cluster, groups) = idle_cluster(2, count);
    write(&mut cluster, &groups);
    let [busy, idle] = [(); 2].map(|()| {
        cluster.network.bytes_sent = 0;
        cluster.advance(INTERVAL * 10);
        assert_eq!(uncommitted(&cluster), 0);
        cluster.network.bytes_sent
    });
    busy - idle
}

#[test]
fn a_group_that_becomes_idle_costs_one_notice_and_no_response() {
    let [few, many] = [10, 50].map(bytes_until_idle);
    assert_eq!(many - few, 40 * 32);
}

#[test]
fn a_lost_notice_is_repeated_although_a_later_notice_arrives() {
    let (mut cluster, groups) = idle_cluster(3, 2);
    write_and_delay_notice(&mut cluster, groups[0]);
    cluster.lose_delayed(LEADER, FOLLOWER, Traffic::Messages);
    drop(cluster.propose(LEADER.0, groups[1]));
    cluster.advance(INTERVAL * 5);
    assert_eq!(uncommitted(&cluster), 0);
    assert_eq!(cluster.cores[&LEADER].counters().sessions_ended, 0);
}

#[test]
fn a_notice_that_is_lost_with_its_connection_is_replaced_by_a_request() {
    let (mut cluster, groups) = idle_cluster(3, 2);
    write_and_delay_notice(&mut cluster, groups[0]);
    cluster.lose_delayed(LEADER, FOLLOWER, Traffic::Messages);
    cluster.reset_second_core_connections();
    cluster.advance(INTERVAL * 15);
    assert_eq!(uncommitted(&cluster), 0);

    // The new pairing numbers its notices from the start.
    write_and_delay_notice(&mut cluster, groups[1]);
    cluster.lose_delayed(LEADER, FOLLOWER, Traffic::Messages);
    cluster.advance(INTERVAL * 5);
    assert_eq!(uncommitted(&cluster), 0);
}

#[test]
fn the_audit_does_not_mistake_a_delayed_notice_for_a_disagreement() {
    let (mut cluster, groups) = idle_cluster(3, 1);
    write_and_delay_notice(&mut cluster, groups[0]);
    // The audit has time for all of its attempts, but the pairing does not end yet.
    cluster.advance(INTERVAL * 45);
    cluster.deliver_delayed(LEADER, FOLLOWER, Traffic::Messages);
    cluster.advance(INTERVAL);
    assert_eq!((uncommitted(&cluster), cluster.cores[&LEADER].counters().disagreements), (0, 0));
}

#[test]
pub(crate) fn an_entry_without_a_majority_is_not_announced() {
    let (mut cluster, groups) = idle_cluster(5, 1);
    (3..=5).for_each(|node| cluster.delays.start(LEADER, (NodeId(node), CoreId(1)), Traffic::Messages));
    let proposal = cluster.propose(LEADER.0, groups[0]);
    cluster.advance(INTERVAL * 5);
    assert_eq!((try_response(&proposal), uncommitted(&cluster)), (None, 1));
}

#[test]
fn only_a_rarely_written_group_sends_its_notice_before_an_interval_has_passed() {
    let (mut cluster, groups) = idle_cluster(3, 1);
    write(&mut cluster, &groups);
    // The write has taken the first millisecond after a check for idle groups.
    let until_next_check = INTERVAL - Duration::from_millis(1);
    cluster.advance(until_next_check);
    assert_eq!(uncommitted(&cluster), 0);
    cluster.advance(Duration::from_millis(1));
    drop(cluster.propose(LEADER.0, groups[0]));
    cluster.advance(until_next_check);
    assert_eq!(uncommitted(&cluster), 1, "the next append will probably carry the commit index");
}

#[test]
fn a_notice_for_a_removed_group_commits_nothing_in_its_successor() {
    let tick = Duration::from_millis(1);
    let (mut cluster, groups) = idle_cluster(5, 1);
    let group = groups[0];
    write(&mut cluster, &groups);
    let announced = cluster.raft(LEADER.0, group).expect("the leader runs").last();
    cluster.delays.start(LEADER, FOLLOWER, Traffic::Messages);
    while !cluster.delays.holds_frame(LEADER, FOLLOWER, FrameKind::CoalesceRequest) {
        cluster.advance(tick);
    }
    cluster.lose_delayed(LEADER, FOLLOWER, Traffic::Messages);

    for node in cluster.nodes() {
        drop(cluster.request((node, CoreId(1)), |reply| Request::RemoveGroup { group, anyway: true, reply }));
    }
    cluster.advance(tick * 5);
    let members = (1..=5).map(|id| Member { replica: ReplicaId(10 + id), node: NodeId(id) });
    let configuration = Configuration::new(members.collect()).expect("the members are distinct");
    let config = GroupConfig { group, configuration, preferred_leader: Some(LEADER.0) };
    for node in cluster.nodes() {
        drop(cluster.request((node, CoreId(1)), |reply| Request::CreateGroup { config: config.clone(), reply }));
    }
    // The new group coalesces before the notice is repeated.
    cluster.advance(INTERVAL * 2);

    (3..=5).for_each(|node| cluster.delays.start(LEADER, (NodeId(node), CoreId(1)), Traffic::Messages));
    let proposal = cluster.propose(LEADER.0, group);
    cluster.advance(tick);
    assert_eq!(cluster.raft(FOLLOWER.0, group).expect("the follower runs").last(), announced);
    cluster.advance(INTERVAL * 3);
    assert_eq!((try_response(&proposal), uncommitted(&cluster)), (None, 1));
}
