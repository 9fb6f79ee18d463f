//! Scripted tests of replicas that are restricted after a data loss. They cover combinations of log and bound that random disk
//! faults rarely produce.

use bytes::Bytes;
use raftyard_raft::{
    Base, Body, CampaignError, Configuration, DiskLoss, Entry, EntryKind, GroupId, HardState, Instant, LogIndex,
    LogPosition, Member, Message, NodeId, Raft, ReplicaId, Restored, Sender, Settings, Term,
};
use std::sync::Arc;

pub(crate) fn at(index: u64, term: u64) -> LogPosition {
    LogPosition { index: LogIndex(index), term: Term(term) }
}

pub(crate) fn entry((index, term): (u64, u64)) -> Entry {
    Entry { term: Term(term), index: LogIndex(index), kind: EntryKind::Command, data: Bytes::from_static(b"x") }
}

/// Opens one replica of three in term 5, with these entries.
fn open(entries: &[(u64, u64)], limit: DiskLoss, machine: Option<LogPosition>) -> Raft {
    let member = |id| Member { replica: ReplicaId(id), node: NodeId(id) };
    let configuration = Arc::new(Configuration::new((1..=3).map(member).collect()).unwrap());
    let machine = machine.map(|position| Base { position, ..Base::initial(Arc::clone(&configuration)) });
    let restored = Restored {
        hard_state: HardState { term: Term(5), vote: None },
        entries: entries.iter().copied().map(entry).collect(),
        limit,
        machine,
        ..Restored::fresh(configuration)
    };
    Raft::new(GroupId(1), ReplicaId(1), restored, Arc::new(Settings::default()), Instant(0), 1).unwrap()
}

pub(crate) fn take(raft: &mut Raft, term: u64, body: Body<'_>) {
    let (from, to) = (ReplicaId(2), ReplicaId(1));
    let message = Message { group: GroupId(1), from, to, term: Term(term), body };
    raft.handle_message(Instant(0), Sender { node: NodeId(2), keeps_promises: false }, message).unwrap();
}

/// Completes all pending writes, and returns the restriction updates that they contained.
pub(crate) fn persist(raft: &mut Raft) -> Vec<DiskLoss> {
    let mut notified = Vec::new();
    while let Some(persist) = raft.poll_persist(usize::MAX) {
        notified.extend(persist.limit);
        let receipt = persist.receipt;
        raft.handle_persisted(receipt);
    }
    notified
}

/// Both conditions are needed. The bound may have a lower term than the remaining log, if the lost part had overwritten those
/// entries.
#[test]
fn vote_requires_a_log_as_new_as_both_the_bound_and_the_local_log() {
    let votes = |bound: LogPosition, candidate: LogPosition| {
        let mut raft = open(&[(1, 1), (2, 3)], DiskLoss::Bound(bound), None);
        take(&mut raft, 6, Body::Vote { last: candidate, transfer: false });
        raft.vote() == Some(ReplicaId(2))
    };
    assert!(!votes(at(2, 2), at(2, 2)), "its own end is newer");
    assert!(!votes(at(2, 4), at(2, 3)), "the bound is newer");
    assert!(votes(at(2, 2), at(2, 3)) && votes(at(2, 4), at(2, 4)));
}

/// The replica's log ends above the bound, but the leader has not verified that far.
#[test]
fn restriction_ends_only_when_a_leader_has_verified_up_to_the_bound() {
    let mut raft = open(&[(1, 1), (2, 3)], DiskLoss::Bound(at(2, 2)), None);
    take(&mut raft, 5, Body::Append { previous: at(1, 1), commit: LogIndex(0), entries: (&[], &[]) });
    assert_eq!(
        (raft.limit(), raft.campaign(Instant(u64::MAX >> 1))),
        (DiskLoss::Bound(at(2, 2)), Err(CampaignError::Limited))
    );
    take(&mut raft, 5, Body::Append { previous: at(1, 1), commit: LogIndex(0), entries: (&[entry((2, 4))], &[]) });
    assert_eq!(raft.limit(), DiskLoss::None, "2@4 is above 2@2");
    assert!(raft.deadline().is_some(), "it may campaign");
    let first = raft.poll_persist(usize::MAX).map(|persist| persist.limit);
    assert_eq!(first, Some(None), "that is not durable yet");
}

#[test]
fn restriction_ends_when_the_log_contains_the_bound() {
    let mut raft = open(&[(1, 1)], DiskLoss::Bound(at(2, 2)), None);
    take(&mut raft, 5, Body::Append { previous: at(1, 1), commit: LogIndex(0), entries: (&[entry((2, 2))], &[]) });
    assert_eq!(raft.limit(), DiskLoss::None);
    assert_eq!(persist(&mut raft), [DiskLoss::None]);
    assert_eq!(persist(&mut raft), [], "once");
}

/// The entries that lifted the restriction are truncated before they are durable. The replica stays repaired.
#[test]
fn restriction_stays_lifted_after_a_truncation() {
    let mut raft = open(&[(1, 1)], DiskLoss::Bound(at(3, 2)), None);
    let entries = [(2, 2), (3, 2)].map(entry);
    take(&mut raft, 5, Body::Append { previous: at(1, 1), commit: LogIndex(0), entries: (&entries, &[]) });
    take(&mut raft, 6, Body::Append { previous: at(1, 1), commit: LogIndex(0), entries: (&[entry((2, 6))], &[]) });
    assert_eq!((raft.limit(), raft.last()), (DiskLoss::None, at(2, 6)));
    assert_eq!(persist(&mut raft), [DiskLoss::None]);
}

/// A snapshot with a higher index but a lower term than the bound proves nothing after two losses.
#[test]
fn state_machine_at_or_above_the_bound_ends_the_restriction() {
    let limit = |machine| open(&[(1, 1)], DiskLoss::Bound(at(4, 3)), Some(machine)).limit();
    assert_eq!(limit(at(1, 1)), DiskLoss::Bound(at(4, 3)));
    assert_eq!(limit(at(3, 3)), DiskLoss::Bound(at(4, 3)));
    assert_eq!(limit(at(9, 2)), DiskLoss::Bound(at(4, 3)));
    assert_eq!(limit(at(4, 3)), DiskLoss::None);
    assert_eq!(limit(at(2, 4)), DiskLoss::None);
}

/// The node crashed after it installed a snapshot, but before the term of the snapshot's leader was durable.
#[test]
fn replica_adopts_the_later_term_of_its_state_machine() {
    let mut raft = open(&[(1, 1)], DiskLoss::None, Some(at(7, 6)));
    let persist = raft.poll_persist(usize::MAX).unwrap();
    assert_eq!(persist.hard_state, Some(HardState { term: Term(6), vote: None }));
    assert_eq!(persist.base.map(|base| base.position), Some(at(7, 6)));
    assert_eq!((raft.term(), raft.last(), raft.applied()), (Term(6), at(7, 6), LogIndex(7)));
}

/// This holds for any message and any position of the state machine.
#[test]
fn replica_with_amnesia_produces_no_output() {
    let mut raft = open(&[(1, 1)], DiskLoss::Amnesia, Some(at(7, 6)));
    take(&mut raft, 9, Body::Vote { last: at(9, 8), transfer: true });
    take(&mut raft, 9, Body::Append { previous: at(7, 6), commit: LogIndex(8), entries: (&[entry((8, 8))], &[]) });
    take(&mut raft, 9, Body::Heartbeat { commit: LogIndex(7), sent: Instant(5) });
    raft.handle_deadline(Instant(u64::MAX >> 1));
    assert!(raft.poll_persist(usize::MAX).is_none() && raft.poll_message().is_none());
    assert!(raft.poll_committed(usize::MAX).is_none() && raft.poll_fetch().is_none() && raft.deadline().is_none());
    assert_eq!((raft.vote(), raft.leader(), raft.limit()), (None, None, DiskLoss::Amnesia));
}
