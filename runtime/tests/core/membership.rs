//! Membership changes, including conditional changes, which specify the configuration that they expect.

use crate::harness::{SimCluster, SingleCore, change_members, config, group_on_core, try_response, write_commands};
use asyncband::oneshot;
use bytes::Bytes;
use raftyard_raft::{ConfigurationError, GroupId, LogIndex, Member, MemberChange, NodeId, ReplicaId};
use raftyard_runtime::core::port::Input;
use raftyard_runtime::request::{ChangeError, Changed, ProposeError, Request, Unavailable, Unknown};
use std::time::Duration;

const LEARNER: Member = Member { replica: ReplicaId(2), node: NodeId(2) };

fn change(sim: &mut SingleCore, change: MemberChange) -> oneshot::Receiver<Result<Changed, ChangeError>> {
    let (reply, response) = oneshot::channel();
    let (group, changes, context) = (GroupId(1), vec![change], Bytes::new());
    sim.input(Input::Mail(Request::ChangeMembership { group, changes, context, reply }));
    sim.settle();
    response
}

/// The second change would be valid if the first change had completed.
#[test]
fn a_membership_change_is_rejected_while_another_is_in_progress() {
    let mut sim = SingleCore::new(config());
    sim.create_group(1, 1).expect("a new group");
    sim.settle();
    sim.hold_disk = true;
    let first = change(&mut sim, MemberChange::AddLearner(LEARNER));
    let index = sim.status(1).expect("the group exists").configuration_index;
    let second = change(&mut sim, MemberChange::Remove(LEARNER.replica));
    assert_eq!(second.try_recv(), Ok(Err(ChangeError::Pending { index })));
    assert!(first.try_recv().is_err(), "the request is not durable yet");
    sim.hold_disk = false;
    sim.settle();
    assert_eq!(first.try_recv(), Ok(Ok(Changed { index })));
    assert!(sim.status(1).expect("the group exists").configuration.is_learner(LEARNER.replica));
}

#[test]
fn pending_requests_fail_when_their_group_is_removed() {
    let mut sim = SingleCore::new(config());
    sim.create_group(1, 1).expect("a new group");
    sim.settle();
    sim.hold_disk = true;
    let proposed = sim.propose(1, b"x");
    let changed = change(&mut sim, MemberChange::AddLearner(LEARNER));
    assert!(try_response(&proposed).is_none() && changed.try_recv().is_err(), "neither is durable");
    let removed = sim.force_remove(1);
    sim.hold_disk = false;
    sim.settle();
    assert_eq!(removed.try_recv(), Ok(Ok(())));
    assert_eq!(try_response(&proposed), Some(Err(ProposeError::Unknown(Unknown::GroupRemoved))));
    assert_eq!(changed.try_recv(), Ok(Err(ChangeError::Unknown(Unknown::GroupRemoved))));
    let again = sim.remove(1);
    sim.settle();
    assert_eq!(again.try_recv(), Ok(Err(Unavailable::NoSuchGroup.into())));
}

/// A change would replace the only other voter with a new replica on the same node. The joint configuration needs both
/// replicas, but a node can host only one replica per group.
#[test]
pub(crate) fn a_change_that_needs_two_replicas_on_one_node_is_rejected() {
    let mut cluster = SimCluster::new(2);
    let group = group_on_core(0);
    cluster.create_group(group);
    cluster.advance(Duration::from_millis(500));
    let (leader, _) = cluster.leader(group).expect("the group has a leader");
    let other = 3 - leader.0;
    let changes = vec![
        MemberChange::Remove(ReplicaId(other)),
        MemberChange::AddVoter(Member { replica: ReplicaId(3), node: NodeId(other) }),
    ];
    let rejected = change_members(&mut cluster, leader, group, changes);
    let reason = ChangeError::Configuration(ConfigurationError::NodeTwice(NodeId(other)));
    assert_eq!(rejected, Err(reason));
    assert!(write_commands(&mut cluster, group, 10) > 0, "the group keeps serving");
}

fn change_if(sim: &mut SingleCore, expected: LogIndex, change: MemberChange) -> Result<Changed, ChangeError> {
    let (reply, response) = oneshot::channel();
    let (group, changes, context) = (GroupId(1), vec![change], Bytes::new());
    sim.input(Input::Mail(Request::ChangeMembershipIf { group, expected, changes, context, reply }));
    sim.settle();
    response.try_recv().expect("a group of one decides at once")
}

#[test]
fn a_conditional_change_succeeds_only_with_the_expected_configuration() {
    let mut sim = SingleCore::new(config());
    sim.create_group(1, 1).expect("a new group");
    sim.settle();
    let learner = MemberChange::AddLearner(Member { replica: ReplicaId(2), node: NodeId(2) });
    let Changed { index } = change_if(&mut sim, LogIndex(0), learner).expect("the initial members");
    let remove = || MemberChange::Remove(ReplicaId(2));
    let before = sim.status(1).expect("the group exists").last_index;
    for expected in [LogIndex(0), index.next()] {
        assert_eq!(change_if(&mut sim, expected, remove()), Err(ChangeError::Outdated { expected, index }));
    }
    assert_eq!(sim.status(1).expect("the group exists").last_index, before, "nothing was proposed");
    // An invalid change is reported as invalid only if the expected configuration matches.
    let invalid = change_if(&mut sim, index, MemberChange::Promote(ReplicaId(9)));
    assert!(matches!(invalid, Err(ChangeError::Configuration(_))), "{invalid:?}");
    assert!(change_if(&mut sim, index, remove()).expect("the configuration is unchanged").index > index);
}
