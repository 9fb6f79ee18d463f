//! Conditional membership changes, which specify the configuration that they expect.

use crate::rig::{Rig, config};
use bytes::Bytes;
use raftyard_raft::{GroupId, LogIndex, Member, MemberChange, NodeId, ReplicaId};
use raftyard_runtime::core::port::Input;
use raftyard_runtime::mail::{ChangeError, ChangeIfError, Changed, Mail, NotChanged};

fn change(rig: &mut Rig, expected: LogIndex, change: MemberChange) -> Result<Changed, ChangeIfError> {
    let (reply, answer) = oneshot::channel();
    let (group, changes, context) = (GroupId(1), vec![change], Bytes::new());
    rig.input(Input::Mail(Mail::ChangeMembershipIf { group, expected, changes, context, reply }));
    rig.settle();
    answer.try_recv().expect("a group of one decides at once")
}

#[test]
fn a_conditional_change_succeeds_only_with_the_expected_configuration() {
    let mut rig = Rig::new(config());
    rig.create_group(1, 1).expect("a new group");
    rig.settle();
    let learner = MemberChange::AddLearner(Member { replica: ReplicaId(2), node: NodeId(2) });
    let Changed { index } = change(&mut rig, LogIndex(0), learner).expect("the initial members");
    let remove = || MemberChange::Remove(ReplicaId(2));
    let before = rig.status(1).expect("there").last_index;
    for expected in [LogIndex(0), index.next()] {
        assert_eq!(change(&mut rig, expected, remove()), Err(ChangeIfError::Changed { expected, index }));
    }
    assert_eq!(rig.status(1).expect("there").last_index, before, "nothing was proposed");
    // An invalid change is reported as invalid only if the expected configuration matches.
    let nobody = change(&mut rig, index, MemberChange::Promote(ReplicaId(9)));
    let wrong = |error: &NotChanged| matches!(error, NotChanged::Configuration(_));
    assert!(
        matches!(&nobody, Err(ChangeIfError::Change(ChangeError::NotChanged(error))) if wrong(error)),
        "{nobody:?}"
    );
    assert!(change(&mut rig, index, remove()).expect("the configuration is unchanged").index > index);
}
