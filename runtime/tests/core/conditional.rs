//! Conditional membership changes, which specify the configuration that they expect.

use crate::harness::{SingleCore, config};
use bytes::Bytes;
use raftyard_raft::{GroupId, LogIndex, Member, MemberChange, NodeId, ReplicaId};
use raftyard_runtime::core::port::Input;
use raftyard_runtime::mail::{ChangeError, ChangeIfError, Changed, Mail, NotChanged};

fn change_if(sim: &mut SingleCore, expected: LogIndex, change: MemberChange) -> Result<Changed, ChangeIfError> {
    let (reply, response) = oneshot::channel();
    let (group, changes, context) = (GroupId(1), vec![change], Bytes::new());
    sim.input(Input::Mail(Mail::ChangeMembershipIf { group, expected, changes, context, reply }));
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
        assert_eq!(change_if(&mut sim, expected, remove()), Err(ChangeIfError::Changed { expected, index }));
    }
    assert_eq!(sim.status(1).expect("the group exists").last_index, before, "nothing was proposed");
    // An invalid change is reported as invalid only if the expected configuration matches.
    let invalid = change_if(&mut sim, index, MemberChange::Promote(ReplicaId(9)));
    let wrong = |error: &NotChanged| matches!(error, NotChanged::Configuration(_));
    assert!(
        matches!(&invalid, Err(ChangeIfError::Change(ChangeError::NotChanged(error))) if wrong(error)),
        "{invalid:?}"
    );
    assert!(change_if(&mut sim, index, remove()).expect("the configuration is unchanged").index > index);
}
