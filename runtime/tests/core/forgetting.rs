//! Nodes that lose data which they have acknowledged: a whole data directory, or a snapshot that never reached the
//! disk.

use crate::harness::{CoreAddr, SimCluster, three_replicas, with_lagging_follower, write_commands};
use raftyard_runtime::core::port::Input;
use std::time::Duration;

/// Two of three nodes have the acknowledged writes. One of them loses its disk and the other stops. The third node,
/// which missed the writes, must not form a majority with the emptied node. As in wire version 5, these nodes do not
/// number their startups, so only the directory's id reveals the empty disk.
#[test]
pub(crate) fn a_node_with_an_emptied_disk_cannot_vote() {
    let (mut cluster, group, [leader, emptied, absent]) = three_replicas();
    cluster.kill(absent);
    assert!(write_commands(&mut cluster, group, 20) > 10, "two of three nodes are up");
    cluster.kill(emptied);
    cluster.replace_disks(emptied);
    cluster.kill(leader);
    cluster.start(emptied);
    cluster.create_group(group);
    cluster.start(absent);
    cluster.advance(Duration::from_secs(3));
    assert_eq!(cluster.leader(group), None, "a leader was elected without the acknowledged writes");
    cluster.start(leader);
    cluster.advance(Duration::from_secs(3));
    assert_eq!(cluster.leader(group).map(|(node, _)| node), Some(leader), "only the old leader has all entries");
}

/// The number of snapshots that a core has installed.
fn installed(cluster: &SimCluster, addr: CoreAddr) -> u64 {
    cluster.cores[&addr].counters().snapshots_installed
}

/// Advances time until a core has installed a snapshot, and then stalls that core's disk.
fn install_and_stall(cluster: &mut SimCluster, receiver: CoreAddr) {
    for _ in 0..1_000 {
        let addrs: Vec<CoreAddr> = cluster.cores.keys().copied().collect();
        addrs.iter().for_each(|&addr| cluster.input(addr, Input::Deadline));
        for _ in 0..50 {
            for &addr in &addrs {
                cluster.stalled_disk = (addr == receiver).then_some(receiver);
                cluster.turn(addr);
                if installed(cluster, receiver) > 0 {
                    return cluster.stalled_disk = Some(receiver);
                }
                if addr == receiver {
                    cluster.resume_disk();
                }
            }
        }
        cluster.now = cluster.now.after(Duration::from_millis(1));
    }
    panic!("the core installed no snapshot");
}

/// A follower acknowledges a snapshot, and loses power before the snapshot is durable. There are no further writes and
/// no leader change, so the leader must detect the loss unprompted.
#[test]
pub(crate) fn a_lost_snapshot_is_sent_again() {
    let (mut cluster, group, [leader, absent, _]) = with_lagging_follower(0);
    cluster.start(absent);
    let receiver = cluster.core_hosting(absent, group);
    install_and_stall(&mut cluster, receiver);
    cluster.advance(Duration::from_millis(5));
    let sent = |cluster: &SimCluster| cluster.cores[&cluster.core_hosting(leader, group)].counters().snapshots_sent;
    assert_eq!(sent(&cluster), 1, "the leader considers the snapshot sent");
    cluster.kill(absent);
    cluster.stalled_disk = None;
    cluster.start(absent);
    assert!(cluster.last_index(absent, group) < cluster.last_index(leader, group), "the snapshot was not durable");
    cluster.advance(Duration::from_secs(20));
    assert_eq!(cluster.leader(group).map(|(node, _)| node), Some(leader));
    assert_eq!(cluster.last_index(absent, group), cluster.last_index(leader, group), "the snapshot must be sent again");
}
