//! Guards in the creation, replacement and removal of replicas.

use super::bare_core::BareCore;
use crate::cores::{GROUP, Node, home};
use crate::rig::{Rig, config};
use crate::snapshots::{frame, introduced};
use bytes::Bytes;
use raftyard_raft::{
    Base, Configuration, GroupId, LogIndex, LogPosition, Member, MemberChange, NodeId, ReplicaId, Term,
};
use raftyard_runtime::CoreConfig;
use raftyard_runtime::core::port::Input;
use raftyard_runtime::group::{Commands, GroupConfig, Responses, RoleName, StateMachine};
use raftyard_runtime::mail::{CreateGroupError, Mail};
use raftyard_runtime::wire::{FrameKind, Purpose, Refusal, ReplacementRequest};
use std::sync::Arc;
use std::time::Duration;

fn member(node: u64) -> Member {
    Member { replica: ReplicaId(node), node: NodeId(node) }
}

pub(super) fn group_config(group: u64, nodes: &[u64]) -> GroupConfig {
    let configuration = Configuration::new(nodes.iter().copied().map(member).collect()).expect("distinct nodes");
    GroupConfig { group: GroupId(group), configuration, preferred_leader: None }
}

#[test]
fn concurrent_bulk_creations_each_get_their_own_result() {
    let mut rig = Rig::new(config());
    let first = rig.create_groups(vec![group_config(1, &[1]), group_config(2, &[1])]);
    let second = rig.create_groups(vec![group_config(2, &[1]), group_config(3, &[1])]);
    rig.settle();
    let [first, second] = [first, second].map(|answer| {
        let rejected = answer.try_recv().expect("the call has completed").expect("the call was accepted");
        rejected.into_iter().map(|rejected| rejected.error).collect::<Vec<_>>()
    });
    assert_eq!((first, second), (vec![], vec![CreateGroupError::Exists(GroupId(2))]));
}

#[test]
fn engines_that_are_being_opened_count_against_the_limit_of_creations() {
    let mut rig = Rig::with_engines(CoreConfig { creations_max: 2, ..config() });
    rig.hold_jobs = true;
    let _opening = rig.create_groups(vec![group_config(1, &[1]), group_config(2, &[1])]);
    rig.settle();
    assert_eq!(rig.create_group(3, 1), Err(CreateGroupError::Overloaded));
}

#[test]
fn group_that_moved_to_another_core_cannot_be_created_again() {
    let mut node = Node::new();
    node.create();
    let moved = node.move_group(home(), 1 - home());
    node.settle();
    assert_eq!(moved.try_recv(), Ok(Ok(())));

    let configuration = Configuration::new(vec![Member { replica: ReplicaId(9), node: NodeId(1) }]).expect("one voter");
    let config = GroupConfig { group: GROUP, configuration, preferred_leader: None };
    let (reply, created) = oneshot::channel();
    node.mail(home(), Mail::CreateGroups { configs: vec![config], reply });
    node.settle();
    let rejected = created.try_recv().expect("the call has completed").expect("the call was accepted");
    assert_eq!(rejected.iter().map(|rejected| rejected.error).collect::<Vec<_>>(), [CreateGroupError::Exists(GROUP)]);
}

/// A replica in the node's previous directory may have voted under the same id.
#[test]
fn replica_counts_as_lost_if_a_peer_reports_another_directory_during_its_creation() {
    let mut rig = Rig::new(config());
    rig.hold_disk = true;
    let _created = rig.create_groups(vec![group_config(1, &[1, 2])]);
    rig.takes_dials = true;
    rig.pass(Duration::from_millis(500));
    for link in std::mem::take(&mut rig.dialled) {
        rig.bytes(link, &frame(FrameKind::Refusal, &[], |body| Refusal::Store.write(body)));
    }
    rig.hold_disk = false;
    rig.settle();
    assert_eq!(rig.status(1).expect("the group was created").role, RoleName::Lost);
}

#[test]
fn leader_counts_each_replaced_replica_once() {
    let mut rig = Rig::new(config());
    rig.create_group(1, 1).expect("the group is new");
    let (group, context, reply) = (GroupId(1), Bytes::new(), oneshot::channel().0);
    let changes = vec![MemberChange::AddLearner(member(2))];
    rig.input(Input::Mail(Mail::ChangeMembership { group, changes, context, reply }));
    rig.settle();
    let link = introduced(&mut rig, Purpose::Messages);
    let request = ReplacementRequest { group, token: 1, newcomer: ReplicaId(3) };
    for _ in 0..2 {
        rig.bytes(link, &frame(FrameKind::ReplacementRequest, &[], |body| body.extend(request.encode())));
        assert_eq!(rig.core().counters().replicas_replaced, 1);
    }
}

/// An empty state machine that reports index zero together with a term, which is not a valid log position.
struct EmptyWithTerm;

impl StateMachine for EmptyWithTerm {
    fn durable(&self) -> Option<Base> {
        let position = LogPosition { index: LogIndex(0), term: Term(5) };
        Some(Base { position, ..Base::initial(Arc::new(Configuration::joining())) })
    }

    fn apply(&mut self, _: Commands<'_>, _: &mut Responses) {
        unreachable!("the test proposes nothing");
    }
}

/// The creation is durable before the replica is opened, so opening it must not fail.
#[test]
fn invalid_position_of_an_empty_state_machine_does_not_panic_the_core() {
    let mut core = BareCore::new(config(), |_: GroupId| EmptyWithTerm);
    let (reply, created) = oneshot::channel();
    core.request(Mail::CreateGroup { config: group_config(1, &[1]), reply });
    assert_eq!(created.try_recv(), Ok(Ok(())));
}
