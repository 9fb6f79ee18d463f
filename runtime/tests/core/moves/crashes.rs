//! A group moves during writes, and the node crashes or loses data at every possible step.

use crate::harness::{PendingProposal, TwoCores, frames, groups_on_core};
use asyncband::oneshot;
use bytes::Bytes;
use raftyard_raft::{
    Body, Configuration, DiskLoss, Entry, EntryKind, GroupId, LogIndex, LogPosition, Member, Message, NodeId,
    ReplicaId, Role, Term,
};
use raftyard_runtime::core::port::{CoreId, Input};
use raftyard_runtime::group::GroupConfig;
use raftyard_runtime::request::{CreateGroupError, ProposeError, Request, Unavailable};
use raftyard_runtime::wire::Purpose;
use raftyard_storage::io::{Directory, FileName, FilePath, SegmentNumber, WalId};
use std::time::Duration;

const GROUP: GroupId = TwoCores::GROUP;

#[test]
fn a_move_preserves_leadership_and_pending_proposals() {
    let mut node = TwoCores::new();
    node.create_group(GROUP, &[1]);
    let (home, other_core) = TwoCores::home_and_other();
    let term = node.core(home).replica(GROUP).expect("the group exists").term();
    let before: Vec<PendingProposal> = (0..50).map(|n| node.propose(home, n)).collect();
    let moved = node.move_group(home, other_core);
    let mut during = Vec::new();
    // Most proposals go to the old core, and some go to the new core.
    for n in 50..200 {
        during.push(node.propose(if n % 10 == 0 { other_core } else { home }, n));
        if !node.step() {
            break;
        }
    }
    node.settle();
    moved.try_recv().expect("the request has completed").expect("the move succeeds");
    assert!(node.hosts(other_core) && !node.hosts(home));
    let raft = node.core(other_core).replica(GROUP).expect("the group exists");
    assert_eq!((raft.role(), raft.term()), (Role::Leader, term), "the move needs no election");
    for response in before.into_iter().chain(during) {
        // The new core does not know the group until the move reaches it.
        match response.try_recv().expect("every proposal gets a reply") {
            Ok(_) => {}
            Err(error) => assert_eq!(error, ProposeError::NotProposed(Unavailable::NoSuchGroup.into())),
        }
    }
    let applied = node.applied();
    let in_order: Vec<u64> = applied.iter().copied().filter(|n| *n < 50 || n % 10 != 0).collect();
    assert!(in_order.len() > 50 && in_order.is_sorted(), "{applied:?}");
    // The group stays on the new core after a restart, and can move back.
    node.restart();
    assert!(node.hosts(other_core) && !node.hosts(home));
    node.advance(Duration::from_millis(400));
    assert_eq!(node.applied(), applied);
    let back = node.move_group(home, home);
    node.settle();
    back.try_recv().expect("the request is forwarded and gets a reply").expect("the move succeeds");
    assert!(node.hosts(home) && !node.hosts(other_core));
}

#[test]
fn a_crash_at_any_step_of_a_move_leaves_exactly_one_replica() {
    let mut outcomes = [0; 2];
    for steps in 0.. {
        let mut node = TwoCores::new();
        node.create_group(GROUP, &[1]);
        let (home, other_core) = TwoCores::home_and_other();
        let mut proposals: Vec<(u64, PendingProposal)> = (0..20).map(|n| (n, node.propose(home, n))).collect();
        node.settle();
        node.io_budget = steps;
        let moved = node.move_group(home, other_core);
        for n in 20..40 {
            proposals.push((n, node.propose(home, n)));
            node.step();
        }
        node.settle();
        let is_complete = node.io_budget > 0;
        assert!(!is_complete || moved.try_recv().expect("the request has completed").is_ok());
        let acknowledged = proposals.iter().filter(|(_, response)| matches!(response.try_recv(), Ok(Ok(_))));
        let acknowledged: Vec<u64> = acknowledged.map(|(n, _)| *n).collect();
        node.restart();
        node.advance(Duration::from_millis(400));
        assert!(node.hosts(home) != node.hosts(other_core), "{steps} steps: on both cores, or on none");
        outcomes[usize::from(node.hosts(other_core))] += 1;
        let applied = node.applied();
        assert!(acknowledged.iter().all(|n| applied.contains(n)), "{steps} steps: {acknowledged:?}, {applied:?}");
        assert!(applied.is_sorted(), "{steps} steps: {applied:?}");
        let again = node.propose(home, 100);
        node.settle();
        assert!(matches!(again.try_recv(), Ok(Ok(_))), "{steps} steps: the group keeps serving");
        if is_complete {
            break;
        }
    }
    assert!(outcomes[0] > 3 && outcomes[1] > 3, "{outcomes:?}");
}

/// One core's disk fails at each possible step. Every caller gets a reply, and no acknowledged write is lost.
#[test]
fn a_log_failure_during_a_move_loses_no_reply_and_no_acknowledged_write() {
    for broken in 0..2 {
        for steps in 0..40 {
            let mut node = TwoCores::new();
            node.create_group(GROUP, &[1]);
            let (home, other_core) = TwoCores::home_and_other();
            let mut proposals: Vec<(u64, PendingProposal)> = (0..10).map(|n| (n, node.propose(home, n))).collect();
            node.settle();
            let moved = node.move_group(home, other_core);
            for n in 10..10 + steps {
                proposals.push((n, node.propose(if n % 2 == 0 { home } else { other_core }, n)));
                node.step();
            }
            node.fail_writes(CoreId(broken));
            proposals.push((99, node.propose(home, 99)));
            node.settle();
            node.advance(Duration::from_secs(6));
            moved.try_recv().unwrap_or_else(|_| panic!("core {broken}, {steps} steps: the move got no response")).ok();
            let mut acknowledged = Vec::new();
            for (n, response) in proposals {
                let response = response.try_recv();
                let response = response.unwrap_or_else(|_| panic!("core {broken}, {steps} steps: {n} got no response"));
                acknowledged.extend(response.ok().map(|_| n));
            }
            node.restart();
            node.advance(Duration::from_millis(400));
            assert!(
                node.hosts(home) != node.hosts(other_core),
                "core {broken}, {steps} steps: on both cores, or on none"
            );
            let applied = node.applied();
            let is_at_home = node.hosts(home);
            assert!(
                acknowledged.iter().all(|n| applied.contains(n)),
                "core {broken}, {steps} steps, at home {is_at_home}: {acknowledged:?}, {applied:?}"
            );
        }
    }
}

/// A follower receives the end of a snapshot while it is being moved. That turn's batch may have no space for the
/// record that replaces the log with the snapshot. The copy on the new core must still include that record.
#[test]
pub(crate) fn a_snapshot_that_completes_during_a_move_is_in_the_new_log() {
    for batch_groups_max in 1..8 {
        let mut node = TwoCores::with_batch_limit(batch_groups_max);
        let (home, other_core) = TwoCores::home_and_other();
        node.create_group(GROUP, &[1, 2]);
        let busy: Vec<GroupId> = groups_on_core(home.0, 17).into_iter().filter(|group| *group != GROUP).collect();
        busy.iter().for_each(|group| node.create_group(*group, &[1]));
        let link = node.accept(home);
        node.receive(home, link, &frames::hello(Purpose::Snapshots, home));
        node.receive(home, link, &frames::snapshot_begin(ReplicaId(1)));
        node.receive(home, link, &frames::snapshot_chunk(0, &[b'7'; 4000]));
        let moved = node.move_group(home, other_core);
        node.settle();
        assert!(moved.try_recv().is_err(), "the snapshot is waited for");
        // The record uses the same share of a batch as entries.
        for group in busy {
            drop(node.request(home, |reply| Request::Propose { group, data: "1".into(), reply }));
        }
        let rest = frames::snapshot_chunk(4000, &[b'7'; 4000]);
        node.input(home, Input::Bytes { link, bytes: &rest });
        node.receive(home, link, &frames::snapshot_end(8000, crc32c::crc32c(&[b'7'; 8000])));
        moved.try_recv().expect("the request has completed").expect("the move succeeds");
        node.restart();
        node.settle();
        let raft = node.core(other_core).replica(GROUP).expect("the group has moved");
        assert_eq!((raft.limit(), raft.applied()), (DiskLoss::None, LogIndex(70)), "batches of {batch_groups_max}");
        assert_eq!(node.machines.commands(GROUP).concat().len(), 8000);
    }
}

/// Encodes an append from the leader of `term`, whose entries replace and extend the entries after `previous`.
fn append(term: u64, previous: LogPosition, count: u64) -> Vec<u8> {
    let entry = |index| Entry {
        term: Term(term),
        index: LogIndex(index),
        kind: EntryKind::Command,
        data: Bytes::from(term.to_string()),
    };
    let entries: Vec<Entry> = (previous.index.0 + 1..=previous.index.0 + count).map(entry).collect();
    let body = Body::Append { previous, commit: LogIndex(0), entries: (&entries, &[]) };
    frames::message(&Message { group: GROUP, from: ReplicaId(2), to: ReplicaId(1), term: Term(term), body })
}

/// A follower with uncommitted entries starts to move. After `steps` steps, a new leader replaces some of those
/// entries, which may already have been copied.
fn replace_entries_during_a_move(steps: usize) {
    let mut node = TwoCores::new();
    let (home, other_core) = TwoCores::home_and_other();
    node.create_group(GROUP, &[1, 2]);
    let link = node.accept(home);
    for bytes in [frames::hello(Purpose::Messages, home), append(1, LogPosition::default(), 4)] {
        node.receive(home, link, &bytes);
    }
    let moved = node.move_group(home, other_core);
    for _ in 0..steps {
        node.step();
    }
    let bytes = append(2, LogPosition { index: LogIndex(2), term: Term(1) }, 3);
    node.receive(home, link, &bytes);
    moved.try_recv().expect("the request has completed").expect("the move succeeds");
    let terms = |node: &TwoCores| {
        let raft = node.core(other_core).replica(GROUP).expect("the group has moved");
        (1..=raft.last().index.0)
            .map(|index| raft.entry_term(LogIndex(index)).expect("the entry is in the log").0)
            .collect()
    };
    let terms_in_log: Vec<u64> = terms(&node);
    assert!(
        [&[1, 1, 1, 1][..], &[1, 1, 2, 2, 2]].contains(&&terms_in_log[..]),
        "after {steps} steps: {terms_in_log:?}"
    );
    node.restart();
    assert_eq!(terms(&node), terms_in_log, "after {steps} steps: the contents of the new log");
}

#[test]
pub(crate) fn entries_that_are_replaced_during_a_move_are_not_in_the_new_log() {
    (0..40).for_each(replace_entries_during_a_move);
}

/// The new core's log loses its tail, including the whole move, so that this log shows no sign of the loss. The loss of
/// any write that was acknowledged there must still be detected, because the old core's log records that the group
/// moved away.
fn lose_the_move(steps: usize) {
    let mut node = TwoCores::new();
    node.create_group(GROUP, &[1]);
    let (home, other_core) = TwoCores::home_and_other();
    let segment =
        FilePath { directory: Directory::Wal(WalId(other_core.0)), name: FileName::Segment(SegmentNumber(1)) };
    let mut proposals: Vec<(u64, PendingProposal)> = (0..5).map(|n| (n, node.propose(home, n))).collect();
    node.settle();
    let before = node.disk(other_core).content(segment).expect("its first segment").to_vec();
    node.favoured = Some(other_core);
    let _moved = node.move_group(home, other_core);
    for n in 5..5 + steps as u64 / 2 {
        proposals.push((n, node.propose(home, n)));
        node.step();
    }
    let acknowledged = proposals.iter().filter(|(_, response)| matches!(response.try_recv(), Ok(Ok(_))));
    let acknowledged: Vec<u64> = acknowledged.map(|(n, _)| *n).collect();
    node.crash(if steps.is_multiple_of(2) { 0 } else { u64::MAX });
    node.disk(other_core).damage(segment, |bytes| bytes.clone_from(&before));
    let lost = node.recover();
    node.advance(Duration::from_millis(400));
    let applied = node.applied();
    let has_all = acknowledged.iter().all(|n| applied.contains(n));
    assert!(
        has_all || lost == [GROUP],
        "{steps} steps: acknowledged {acknowledged:?}, but no loss is reported and only {applied:?} is applied"
    );
}

#[test]
pub(crate) fn the_loss_of_a_moved_group_is_detected_through_the_old_log() {
    (0..200).for_each(lose_the_move);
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
    node.input(home, Input::Mail(Request::CreateGroups { configs: vec![config], reply }));
    node.settle();
    let rejected = created.try_recv().expect("the call has completed").expect("the call was accepted");
    assert_eq!(rejected.iter().map(|(_, error)| *error).collect::<Vec<_>>(), [CreateGroupError::Exists(GROUP)]);
}
