//! Nodes that lose data which they have acknowledged: a data directory, a snapshot that never reached the disk, or the
//! storage of a state machine.

use crate::harness::{CoreAddr, SimCluster, three_replicas, with_lagging_follower, write_commands};
use asyncband::oneshot;
use raftyard_raft::{GroupId, LogIndex, NodeId};
use raftyard_runtime::core::port::{CoreId, Input};
use raftyard_runtime::request::{ControlError, Request, RestartError};
use std::time::Duration;

/// Two of three nodes have the acknowledged writes. One of them loses its disk and the other stops. The third node,
/// which missed the writes, must not form a majority with the emptied node. These nodes do not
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

/// A group of three in which the second node has compacted its log up to entry 40. That node then restarts and loses
/// its state machine's storage.
fn with_lost_storage() -> (SimCluster, GroupId, [NodeId; 3]) {
    let (mut cluster, group, nodes) = three_replicas();
    cluster.echo.settings().durable = true;
    assert!(write_commands(&mut cluster, group, 60) > 50);
    cluster.advance(Duration::from_millis(50));
    let (reply, compacted) = oneshot::channel();
    cluster.input((nodes[1], CoreId(0)), Input::Mail(Request::Compact { group, index: LogIndex(40), reply }));
    cluster.advance(Duration::from_millis(50));
    assert_eq!(compacted.try_recv(), Ok(Ok(())));
    cluster.kill(nodes[1]);
    cluster.start(nodes[1]);
    assert!(cluster.raft(nodes[1], group).is_none(), "the replica cannot resume without its storage");
    (cluster, group, nodes)
}

fn restart_replica(cluster: &mut SimCluster, node: NodeId, group: GroupId) -> Result<(), RestartError> {
    let (reply, restarted) = oneshot::channel();
    cluster.input((node, CoreId(0)), Input::Mail(Request::Restart { group, reply }));
    cluster.advance(Duration::from_millis(500));
    restarted.try_recv().expect("the request has completed")
}

/// The other members' logs still start at the first entry, and no entry contains the initial membership.
#[test]
fn a_re_replicated_replica_can_lead() {
    let (mut cluster, group, [leader, repaired, third]) = with_lost_storage();
    assert_eq!(restart_replica(&mut cluster, repaired, group), Ok(()));
    cluster.kill(third);
    assert!(write_commands(&mut cluster, group, 20) > 10, "two of three nodes are up");
    cluster.kill(leader);
    cluster.start(third);
    cluster.advance(Duration::from_secs(3));
    assert_eq!(cluster.leader(group).map(|(node, _)| node), Some(repaired), "no other replica has all entries");
}

/// The replica does not know the initial membership either, but the group still needs it.
#[test]
fn a_re_replicated_replica_still_counts_as_a_member_and_cannot_be_removed() {
    let (mut cluster, group, [_, repaired, _]) = with_lost_storage();
    assert_eq!(restart_replica(&mut cluster, repaired, group), Ok(()));
    let (reply, removed) = oneshot::channel();
    cluster.input((repaired, CoreId(0)), Input::Mail(Request::RemoveGroup { group, anyway: false, reply }));
    cluster.advance(Duration::from_millis(50));
    let removed = removed.try_recv().expect("the request has completed");
    assert!(matches!(removed, Err(ControlError::StillMember { .. })), "{removed:?}");
}
