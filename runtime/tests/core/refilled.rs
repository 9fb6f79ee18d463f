//! Groups whose state machine has lost its storage and is re-replicated from the other members.

use crate::house::House;
use crate::rig::{Rig, config};
use crate::snapshots::introduced;
use crate::standing::{a_group, tell_highest, write};
use raftyard_raft::{GroupId, LogIndex, NodeId, Raft};
use raftyard_runtime::core::port::{CoreId, Input};
use raftyard_runtime::group::RoleName;
use raftyard_runtime::mail::{Mail, RemoveError, RestartError};
use raftyard_runtime::wire::Purpose;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// The only group is on the first core of each node.
fn raft(house: &House, node: NodeId, group: GroupId) -> Option<&Raft> {
    house.cores[&(node, CoreId(0))].0.replica(group)
}

/// A group of three in which the second node has compacted its log up to entry 40. That node then restarts and loses
/// its state machine's storage.
fn one_lost_its_storage() -> (House, GroupId, [NodeId; 3]) {
    let (mut house, group, nodes) = a_group(0);
    house.pictures.durable.store(true, Ordering::Relaxed);
    assert!(write(&mut house, group, 60) > 50);
    house.pass(Duration::from_millis(50));
    let (reply, compacted) = oneshot::channel();
    house.input((nodes[1], CoreId(0)), Input::Mail(Mail::Compact { group, index: LogIndex(40), reply }));
    house.pass(Duration::from_millis(50));
    assert_eq!(compacted.try_recv(), Ok(Ok(())));
    house.kill(nodes[1]);
    house.start(nodes[1]);
    assert!(raft(&house, nodes[1], group).is_none(), "the replica cannot resume without its storage");
    (house, group, nodes)
}

fn restart(house: &mut House, node: NodeId, group: GroupId) -> Result<(), RestartError> {
    let (reply, restarted) = oneshot::channel();
    house.input((node, CoreId(0)), Input::Mail(Mail::Restart { group, reply }));
    house.pass(Duration::from_millis(500));
    restarted.try_recv().expect("answered")
}

/// The other members' logs still start at the first entry, and no entry contains the initial membership.
#[test]
fn a_re_replicated_replica_can_lead() {
    let (mut house, group, [leader, refilled, third]) = one_lost_its_storage();
    assert_eq!(restart(&mut house, refilled, group), Ok(()));
    house.kill(third);
    assert!(write(&mut house, group, 20) > 10, "two of three nodes are up");
    house.kill(leader);
    house.start(third);
    house.pass(Duration::from_secs(3));
    assert_eq!(house.leader(group).map(|(node, _)| node), Some(refilled), "no other replica has all entries");
}

/// The replica does not know the initial membership either, but the group still needs it.
#[test]
fn a_re_replicated_replica_still_counts_as_a_member_and_cannot_be_removed() {
    let (mut house, group, [_, refilled, _]) = one_lost_its_storage();
    assert_eq!(restart(&mut house, refilled, group), Ok(()));
    let (reply, removed) = oneshot::channel();
    house.input((refilled, CoreId(0)), Input::Mail(Mail::RemoveGroup { group, anyway: false, reply }));
    house.pass(Duration::from_millis(50));
    let removed = removed.try_recv().expect("answered");
    assert!(matches!(removed, Err(RemoveError::Member { .. })), "{removed:?}");
}

/// The state machine of a replacement replica reports an impossible log position.
#[test]
fn a_corrupt_state_machine_fails_only_the_replacement_replica() {
    let mut rig = Rig::new(config());
    let link = introduced(&mut rig, Purpose::Messages);
    rig.join_group(1, 3).expect("a new replica");
    rig.machines_claim(u64::MAX);
    tell_highest(&mut rig, link, 5);
    assert_eq!(rig.status(1).expect("there").role, RoleName::Failed);
}
