//! A replica that has joined with an existing state machine does not know the members at the start of its log.

use crate::data_loss::{at, persist, take};
use raftyard_raft::{
    Base, Body, Configuration, GroupId, HardState, Instant, LogIndex, Member, NodeId, Paged, Raft, ReplicaId, Restored,
    Role, Settings, Term,
};
use std::sync::Arc;

/// Elects a replica whose only peer needs a snapshot, and returns whether it still leads after many election timeouts.
fn keeps_leading(knows_members: bool) -> bool {
    let members = [1, 2].map(|id| Member { replica: ReplicaId(id), node: NodeId(id) });
    let members = Configuration::new(members.into()).unwrap();
    let configuration = Arc::new(if knows_members { members.clone() } else { Configuration::joining() });
    let restored = Restored {
        hard_state: HardState { term: Term(1), vote: None },
        base: Base { position: at(5, 1), ..Base::initial(Arc::clone(&configuration)) },
        paged: Paged { last: LogIndex(6), terms: vec![at(6, 1)], configurations: vec![(LogIndex(6), members)] },
        applied: LogIndex(5),
        ..Restored::fresh(configuration)
    };
    let mut raft = Raft::new(GroupId(1), ReplicaId(1), restored, Arc::new(Settings::default()), Instant(0), 1).unwrap();
    raft.campaign(Instant(0)).unwrap();
    for answer in [Body::PreVoteAnswer { granted: true }, Body::VoteAnswer { granted: true }] {
        take(&mut raft, 2, answer);
        persist(&mut raft);
    }
    assert_eq!(raft.role(), Role::Leader);
    while raft.poll_message().is_some() {}
    take(&mut raft, 2, Body::AppendRejected { rejected: LogIndex(6), last: LogIndex(0), hint: at(0, 0), lost: false });
    for now in (1..600).map(|tick| Instant(tick * 100_000_000)) {
        raft.send_heartbeats(now);
        while raft.poll_message().is_some() {}
        take(&mut raft, 2, Body::HeartbeatAnswer { sent: now, lost: false });
        raft.handle_deadline(now);
    }
    raft.role() == Role::Leader
}

#[test]
fn leader_that_cannot_send_the_snapshot_that_its_majority_needs_steps_down() {
    assert_eq!([true, false].map(keeps_leading), [true, false]);
}
