//! Which cores of two nodes are connected.

use crate::harness::{SimCluster, Spec, group_on_core};
use raftyard_raft::NodeId;
use raftyard_runtime::core::port::CoreId;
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
    for wire_version in [9, 10] {
        let mut cluster = start([4, 4]);
        cluster.cores_of(TWO).for_each(|core| core.limit_wire_version(wire_version));

        assert_eq!(senders(&mut cluster, ONE), [vec![0, 0], vec![1], vec![2], vec![3]]);
    }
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
