//! The shortcuts for steady groups must either have the effect of the general methods, or none at all.

use bytes::Bytes;
use raftyard_raft::{
    Body, Configuration, Entry, EntryKind, GroupId, Instant, LogIndex, LogPosition, Member, Message, NodeId, Raft,
    ReplicaId, Restored, Role, Sender, Settings, Term,
};
use std::sync::Arc;

const NOW: Instant = Instant(5_000_000_000);
const FROM: Sender = Sender { node: NodeId(2), keeps_promises: false };

fn fresh() -> Raft {
    let member = |id| Member { replica: ReplicaId(id), node: NodeId(id) };
    let restored = Restored::fresh(Arc::new(Configuration::new((1..=3).map(member).collect()).unwrap()));
    Raft::new(GroupId(1), ReplicaId(1), restored, Arc::new(Settings::default()), Instant(0), 1).unwrap()
}

fn message(body: Body<'_>) -> Message<'_> {
    Message { group: GroupId(1), from: ReplicaId(2), to: ReplicaId(1), term: Term(1), body }
}

fn append(index: u64, term: u64, commit: u64) -> Message<'static> {
    let previous = LogPosition { index: LogIndex(index), term: Term(term) };
    message(Body::Append { previous, commit: LogIndex(commit), entries: (&[], &[]) })
}

fn command(index: u64, term: Term) -> Entry {
    Entry { term, index: LogIndex(index), kind: EntryKind::Command, data: Bytes::from_static(b"x") }
}

fn settle(raft: &mut Raft) {
    while let Some(receipt) = raft.poll_persist(usize::MAX).map(|persist| persist.receipt) {
        raft.handle_persisted(receipt);
    }
    while raft.poll_message().is_some() {}
}

/// A follower of replica 2 in term 1, with two entries.
fn follower() -> Raft {
    let mut raft = fresh();
    let entries = [1, 2].map(|index| command(index, Term(1)));
    raft.handle_message(NOW, FROM, append(0, 0, 0).with_entries(&entries)).unwrap();
    settle(&mut raft);
    raft
}

/// The leader of term 1, with two entries that are not committed.
fn leader() -> Raft {
    let mut raft = fresh();
    raft.handle_deadline(NOW);
    for body in [Body::PreVoteAnswer { granted: true }, Body::VoteAnswer { granted: true }] {
        settle(&mut raft);
        raft.handle_message(NOW, FROM, message(body)).unwrap();
    }
    raft.propose(Bytes::new()).unwrap();
    settle(&mut raft);
    assert_eq!((raft.role(), raft.last().index), (Role::Leader, LogIndex(2)));
    raft
}

/// The message itself, followed by copies in which one part of the address is wrong.
fn variants(message: Message<'static>) -> Vec<(Sender, Message<'static>)> {
    let from = |node, replica| (Sender { node: NodeId(node), ..FROM }, Message { from: ReplicaId(replica), ..message });
    let terms = [0, 2].map(|term| (FROM, Message { term: Term(term), ..message }));
    let others = [Message { group: GroupId(2), ..message }, Message { to: ReplicaId(3), ..message }];
    let senders = [from(2, 2), from(3, 2), from(3, 3), from(1, 1), from(4, 4), from(0, 0)];
    senders.into_iter().chain(terms).chain(others.map(|other| (FROM, other))).collect()
}

/// Returns whether the shortcut has handled the message.
fn compare(open: fn() -> Raft, from: Sender, message: Message<'_>, shortcut: impl FnOnce(&mut Raft) -> bool) -> bool {
    let (mut raft, mut expected) = (open(), open());
    let is_handled = shortcut(&mut raft);
    if is_handled {
        assert_eq!(expected.handle_message(NOW.after(std::time::Duration::from_secs(1)), from, message), Ok(()));
    }
    assert_eq!(format!("{raft:?}"), format!("{expected:?}"), "{message:?} from {from:?}");
    is_handled
}

#[test]
fn only_commands_from_the_leader_that_extend_the_log_take_the_shortcut() {
    let later = NOW.after(std::time::Duration::from_secs(1));
    let mut handled = Vec::new();
    for open in [follower, leader, fresh] {
        for (index, term, commit) in
            [(2, 1, 2), (2, 1, 9), (2, 1, u64::MAX), (1, 1, 0), (3, 1, 0), (2, 2, 0), (0, 0, 0)]
        {
            for (from, message) in variants(append(index, term, commit)) {
                let entries = [1, 2].map(|offset| command(index + offset, message.term));
                let commands = entries.iter().map(|entry| entry.data.clone());
                let shortcut = |raft: &mut Raft| raft.try_handle_commands(later, from, &message, commands);
                handled.extend(compare(open, from, message.with_entries(&entries), shortcut).then_some(message));
            }
        }
    }
    assert_eq!(handled, [append(2, 1, 2), append(2, 1, 9)]);
}

#[test]
fn only_valid_acknowledgements_to_a_leader_take_the_shortcut() {
    let mut handled = Vec::new();
    for open in [follower, leader, fresh] {
        for matched in [1, 2, 3, u64::MAX] {
            for (from, message) in variants(message(Body::AppendAccepted { matched: LogIndex(matched) })) {
                let is_handled = compare(open, from, message, |raft| raft.try_handle_acceptance(from, &message));
                handled.extend(is_handled.then_some((matched, message.from.0)));
            }
        }
    }
    assert_eq!(handled, [(1, 2), (1, 3), (2, 2), (2, 3)]);
}

#[test]
fn steady_follower_acknowledges_entries_only_after_they_were_handed_out() {
    let mut raft = follower();
    let entries = [command(3, Term(1))];
    raft.handle_message(NOW, FROM, append(2, 1, 0).with_entries(&entries)).unwrap();
    let mut steady = raft.steady().expect("the follower has only entries to persist");
    assert_eq!((steady.poll_acceptance(), steady.entries_to_persist()), (None, Some((&entries[..], &[][..]))));
    assert!(!steady.send_appends(|_, _| true), "the acknowledgement is still owed");
    assert_eq!(steady.hand_out_entries().covers(), (Term(1), LogIndex(3)));
    let (node, reply) = steady.poll_acceptance().unwrap();
    assert_eq!((node, reply.body), (NodeId(2), Body::AppendAccepted { matched: LogIndex(3) }));
}

#[test]
fn replica_with_a_term_to_persist_is_not_steady() {
    let mut raft = fresh();
    raft.handle_message(NOW, FROM, append(0, 0, 0)).unwrap();
    assert!(raft.steady().is_none());
    settle(&mut raft);
    assert!(raft.steady().is_some());
}
