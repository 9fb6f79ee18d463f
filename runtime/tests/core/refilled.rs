//! Groups whose state machine has lost its storage and is re-replicated from the other members.

use crate::harness::{SimCluster, SingleCore, config, three_replicas, write_commands};
use raftyard_raft::{GroupId, LogIndex, NodeId};
use raftyard_runtime::core::port::{CoreId, Input};
use raftyard_runtime::group::RoleName;
use raftyard_runtime::mail::{Mail, RemoveError, RestartError};
use raftyard_runtime::wire::Purpose;
use std::time::Duration;

/// A group of three in which the second node has compacted its log up to entry 40. That node then restarts and loses
/// its state machine's storage.
fn with_lost_storage() -> (SimCluster, GroupId, [NodeId; 3]) {
    let (mut cluster, group, nodes) = three_replicas();
    cluster.echo.settings().durable = true;
    assert!(write_commands(&mut cluster, group, 60) > 50);
    cluster.advance(Duration::from_millis(50));
    let (reply, compacted) = oneshot::channel();
    cluster.input((nodes[1], CoreId(0)), Input::Mail(Mail::Compact { group, index: LogIndex(40), reply }));
    cluster.advance(Duration::from_millis(50));
    assert_eq!(compacted.try_recv(), Ok(Ok(())));
    cluster.kill(nodes[1]);
    cluster.start(nodes[1]);
    assert!(cluster.raft(nodes[1], group).is_none(), "the replica cannot resume without its storage");
    (cluster, group, nodes)
}

fn restart_replica(cluster: &mut SimCluster, node: NodeId, group: GroupId) -> Result<(), RestartError> {
    let (reply, restarted) = oneshot::channel();
    cluster.input((node, CoreId(0)), Input::Mail(Mail::Restart { group, reply }));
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
    cluster.input((repaired, CoreId(0)), Input::Mail(Mail::RemoveGroup { group, anyway: false, reply }));
    cluster.advance(Duration::from_millis(50));
    let removed = removed.try_recv().expect("the request has completed");
    assert!(matches!(removed, Err(RemoveError::Member { .. })), "{removed:?}");
}

/// The state machine of a replacement replica reports an impossible log position.
#[test]
fn a_corrupt_state_machine_fails_only_the_replacement_replica() {
    let mut sim = SingleCore::new(config());
    let link = sim.connect_peer(Purpose::Messages);
    sim.join_group(1, 3).expect("a new replica");
    sim.machines.claim_index(u64::MAX);
    sim.reply_to_replacement_requests(link, 5);
    assert_eq!(sim.status(1).expect("the group exists").role, RoleName::Failed);
}
