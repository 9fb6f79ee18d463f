//! Which cores of two nodes are connected.

use crate::harness::{SimCluster, Spec, group_config, group_on_core};
use raftyard_raft::{GroupId, NodeId};
use raftyard_runtime::core::CoreLayout;
use raftyard_runtime::core::port::CoreId;
use raftyard_runtime::request::Request;
use std::time::Duration;

const ONE: NodeId = NodeId(1);
const TWO: NodeId = NodeId(2);

fn start(cores: [u16; 2]) -> SimCluster {
    let mut cluster = SimCluster::stopped(Spec::new(2));
    cluster.start_with_cores(ONE, cores[0]);
    cluster.start_with_cores(TWO, cores[1]);
    cluster
}

/// Lets the nodes connect, and returns for each core of `node` the cores whose connections it has accepted.
fn senders(cluster: &mut SimCluster, node: NodeId) -> Vec<Vec<u16>> {
    cluster.advance(Duration::from_millis(500));

    let senders_of = |addr| {
        let mut cores: Vec<u16> = cluster.network.accepted_by(addr).iter().map(|(_, core)| core.0).collect();
        cores.sort_unstable();
        cores
    };
    cluster.cores.keys().copied().filter(|addr| addr.0 == node).map(senders_of).collect()
}

#[test]
fn each_core_accepts_connections_only_from_its_counterpart() {
    assert_eq!(senders(&mut start([4, 4]), ONE), [vec![0, 0], vec![1], vec![2], vec![3]]);
}

#[test]
fn a_core_finds_its_new_counterpart_when_a_peer_changes_its_number_of_cores() {
    let mut cluster = start([4, 4]);
    let before = senders(&mut cluster, TWO);

    cluster.kill(TWO);
    cluster.start_with_cores(TWO, 2);
    assert_eq!(senders(&mut cluster, TWO), [vec![0, 0, 2], vec![1, 3]]);

    cluster.kill(TWO);
    cluster.start_with_cores(TWO, 4);
    assert_eq!(senders(&mut cluster, TWO), before);
}

#[test]
fn cores_reconnect_only_while_they_share_a_group() {
    let mut cluster = start([2, 2]);
    let group = group_on_core(1);
    cluster.create_group(group);
    let at_home = senders(&mut cluster, ONE);

    for (core, expected) in [(0, vec![vec![0, 0], vec![0, 1]]), (1, at_home)] {
        cluster.move_group(TWO, group, CoreId(core));
        cluster.advance(Duration::from_millis(200));

        cluster.isolate(TWO);
        cluster.network.isolated.clear();
        assert_eq!(senders(&mut cluster, ONE), expected);
        assert!(cluster.leader(group).is_some());
    }
}

fn groups() -> impl Iterator<Item = GroupId> {
    (1..=40).map(GroupId)
}

/// Starts a node with four cores and a node with three cores, and creates groups on both.
fn start_mixed(placement_cores: Option<u16>) -> SimCluster {
    let mut cluster = SimCluster::stopped(Spec::new(2));
    cluster.placement_cores.extend(placement_cores.map(|cores| (TWO, cores)));
    cluster.start_with_cores(ONE, 4);
    cluster.start_with_cores(TWO, 3);

    for (node, layout) in [(ONE, CoreLayout::new(4, None)), (TWO, CoreLayout::new(3, placement_cores))] {
        for group in groups() {
            let config = group_config(group.0, &[1, 2]);
            drop(cluster.request((node, layout.core_of(group)), |reply| Request::CreateGroup { config, reply }));
        }
    }

    cluster.advance(Duration::from_secs(1));
    assert!(groups().all(|group| cluster.leader(group).is_some()));
    cluster
}

#[test]
fn aligned_nodes_with_different_numbers_of_cores_need_no_full_mesh() {
    assert_eq!(senders(&mut start_mixed(None), TWO)[1], [0, 1, 2, 3]);
    assert_eq!(senders(&mut start_mixed(Some(4)), TWO), [vec![0, 0, 1], vec![1, 2], vec![2, 3]]);
}

#[test]
fn stored_groups_are_found_after_the_alignment_has_changed() {
    for (before, after) in [(None, Some(4)), (Some(4), None)] {
        let mut cluster = start_mixed(before);
        cluster.kill(TWO);
        cluster.placement_cores = after.map(|cores| (TWO, cores)).into_iter().collect();
        assert_eq!(cluster.start_with_cores(TWO, 3), []);

        let layout = CoreLayout::new(3, after);
        let ask = |group| cluster.request((TWO, layout.core_of(group)), |reply| Request::Status { group, reply });
        let statuses: Vec<_> = groups().map(ask).collect();

        cluster.advance(Duration::from_secs(1));
        assert!(statuses.iter().all(|status| matches!(status.try_recv(), Ok(Ok(_)))));
        assert!(groups().all(|group| cluster.raft(TWO, group).is_some_and(|raft| raft.leader().is_some())));
    }
}
