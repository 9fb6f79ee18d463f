//! Guards in the creation, replacement and removal of replicas.

use crate::harness::{SingleCore, TwoCores, config, frames, group_config, member};
use bytes::Bytes;
use raftyard_raft::{
    Base, Configuration, GroupId, Instant, LogIndex, LogPosition, Member, MemberChange, NodeId, ReplicaId, Term,
};
use raftyard_runtime::CoreConfig;
use raftyard_runtime::core::port::Input;
use raftyard_runtime::group::{Commands, GroupConfig, Responses, RoleName, StateMachine};
use raftyard_runtime::mail::{CreateGroupError, Mail};
use raftyard_runtime::wire::{FrameKind, Purpose, Refusal, ReplacementRequest};
use std::sync::Arc;

const GROUP: GroupId = TwoCores::GROUP;

#[test]
fn concurrent_bulk_creations_each_get_their_own_result() {
    let mut sim = SingleCore::new(config());
    let first = sim.create_groups(vec![group_config(1, &[1]), group_config(2, &[1])]);
    let second = sim.create_groups(vec![group_config(2, &[1]), group_config(3, &[1])]);
    sim.settle();
    let [first, second] = [first, second].map(|response| {
        let rejected = response.try_recv().expect("the call has completed").expect("the call was accepted");
        rejected.into_iter().map(|rejected| rejected.error).collect::<Vec<_>>()
    });
    assert_eq!((first, second), (vec![], vec![CreateGroupError::Exists(GroupId(2))]));
}

#[test]
fn engines_that_are_being_opened_count_against_the_limit_of_creations() {
    let mut sim = SingleCore::with_engines(CoreConfig { creations_max: 2, ..config() });
    sim.hold_jobs = true;
    let _opening = sim.create_groups(vec![group_config(1, &[1]), group_config(2, &[1])]);
    sim.settle();
    assert_eq!(sim.create_group(3, 1), Err(CreateGroupError::Overloaded));
}

#[test]
fn group_that_moved_to_another_core_cannot_be_created_again() {
    let mut node = TwoCores::new();
    let (home, other_core) = TwoCores::home_and_other();
    node.create_group(GROUP, &[1]);
    let moved = node.move_group(home, other_core);
    node.settle();
    assert_eq!(moved.try_recv(), Ok(Ok(())));

    let configuration = Configuration::new(vec![Member { replica: ReplicaId(9), node: NodeId(1) }]).expect("one voter");
    let config = GroupConfig { group: GROUP, configuration, preferred_leader: None };
    let (reply, created) = oneshot::channel();
    node.input(home, Input::Mail(Mail::CreateGroups { configs: vec![config], reply }));
    node.settle();
    let rejected = created.try_recv().expect("the call has completed").expect("the call was accepted");
    assert_eq!(rejected.iter().map(|rejected| rejected.error).collect::<Vec<_>>(), [CreateGroupError::Exists(GROUP)]);
}

/// A replica in the node's previous directory may have voted under the same id.
#[test]
fn replica_counts_as_lost_if_a_peer_reports_another_directory_during_its_creation() {
    let mut sim = SingleCore::new(config());
    sim.hold_disk = true;
    let _created = sim.create_groups(vec![group_config(1, &[1, 2])]);
    sim.reject_handshakes(Refusal::Store);
    sim.hold_disk = false;
    sim.settle();
    assert_eq!(sim.status(1).expect("the group was created").role, RoleName::Lost);
}

#[test]
fn leader_counts_each_replaced_replica_once() {
    let mut sim = SingleCore::new(config());
    sim.create_group(1, 1).expect("the group is new");
    let (group, context, reply) = (GroupId(1), Bytes::new(), oneshot::channel().0);
    let changes = vec![MemberChange::AddLearner(member(2))];
    sim.input(Input::Mail(Mail::ChangeMembership { group, changes, context, reply }));
    sim.settle();
    let link = sim.connect_peer(Purpose::Messages);
    let request = ReplacementRequest { group, token: 1, newcomer: ReplicaId(3) };
    for _ in 0..2 {
        sim.receive(link, &frames::encode(FrameKind::ReplacementRequest, &[], |body| body.extend(request.encode())));
        assert_eq!(sim.core().counters().replicas_replaced, 1);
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
    let mut sim = SingleCore::with_machines(config(), |_: GroupId| EmptyWithTerm, Instant(0));
    assert_eq!(sim.call(|reply| Mail::CreateGroup { config: group_config(1, &[1]), reply }), Ok(()));
}
