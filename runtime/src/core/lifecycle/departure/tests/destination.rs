//! The rules that the destination core of a move must keep.

use super::*;
use asyncband::oneshot;
use raftyard_raft::{DiskLoss, HardState, ReplicaId, Term};

const FIRST_MOVE: MoveId = MoveId { group: GROUP, from: CoreId(0), number: 1 };

/// The second of two cores, which has recorded the start of [`FIRST_MOVE`].
fn destination() -> (Lifecycle, TestHost) {
    let mut host = TestHost::with(|config| (config.core, config.cores) = (OTHER, 2));
    let mut lifecycle = Lifecycle::default();
    begin(&mut lifecycle, &mut host, FIRST_MOVE);
    (lifecycle, host)
}

fn begin(lifecycle: &mut Lifecycle, destination: &mut TestHost, id: MoveId) {
    let known = host().1.log.wal.describe(GROUP).expect("the source has the group");
    receive(lifecycle, destination, id, MoveMessage::Begin(Box::new(known), 0));
}

/// Delivers a message of the source, and makes the resulting records durable.
fn receive(lifecycle: &mut Lifecycle, host: &mut TestHost, id: MoveId, body: MoveMessage) {
    lifecycle.handle_core_message(
        &mut host.parts.cx,
        &mut host.parts.replicas,
        &host.parts.links,
        CoreMessage { id, body },
    );
    while lifecycle.record_arriving(&mut host.parts.cx, &mut host.parts.log, GROUP) {}
    host.write();
}

#[test]
fn abandoned_copy_is_dropped_from_the_log() {
    let (mut lifecycle, mut host) = destination();
    assert!(host.log.wal.describe(GROUP).is_some());
    receive(&mut lifecycle, &mut host, FIRST_MOVE, MoveMessage::Abandoned);
    assert!(host.log.wal.describe(GROUP).is_none());
    assert_eq!(host.log.wal.moved_to(GROUP), Some(WalId(0)));
}

#[test]
fn message_of_an_earlier_move_does_not_affect_the_current_copy() {
    let (mut lifecycle, mut host) = destination();
    begin(&mut lifecycle, &mut host, MoveId { number: 2, ..FIRST_MOVE });
    receive(&mut lifecycle, &mut host, FIRST_MOVE, MoveMessage::Abandoned);
    assert!(host.log.wal.describe(GROUP).is_some());
    lifecycle.arrival_recorded(&mut host.parts.cx, FIRST_MOVE);
    lifecycle.moved_in(&mut host.parts.cx, &host.parts.log.wal, FIRST_MOVE);
    assert!(messages(&mut host).is_empty());
}

#[test]
fn requests_fail_immediately_once_the_source_is_lost() {
    let (mut lifecycle, mut host) = destination();
    let before = propose(&mut lifecycle, &mut host).expect("the proposal waits for the group");
    receive(&mut lifecycle, &mut host, FIRST_MOVE, MoveMessage::Lost);
    let after = propose(&mut lifecycle, &mut host).expect("the proposal is not for a running group");
    for answer in [before, after] {
        assert!(matches!(answer.try_recv(), Ok(Err(ProposeError::NotProposed(NotProposed::WalFailed)))));
    }
}

#[test]
fn core_whose_log_failed_does_not_take_over_a_replica() {
    let (mut lifecycle, mut host) = destination();
    host.cx.phase = Phase::Failed;
    let (reply, moved) = oneshot::channel();
    let live = LiveReplica { replica: host.detached_replica(), requests: Vec::new(), reply };
    receive(&mut lifecycle, &mut host, FIRST_MOVE, MoveMessage::LiveReplica(Box::new(live)));
    host.deliver();
    assert!(lifecycle.next_step().is_none());
    assert_eq!(moved.try_recv(), Ok(Err(Unavailable::WalFailed.into())));
}

#[test]
fn vote_and_restriction_at_the_end_of_the_copy_are_recorded() {
    let (mut lifecycle, mut host) = destination();
    let hard_state = HardState { term: Term(4), vote: Some(ReplicaId(2)) };
    let limit = DiskLoss::Bound(LogPosition { index: LogIndex(9), term: Term(3) });
    receive(
        &mut lifecycle,
        &mut host,
        FIRST_MOVE,
        MoveMessage::Entries(Vec::new(), Some(Box::new(FinalState { hard_state, limit, commit: None }))),
    );
    let recorded = host.log.wal.describe(GROUP).expect("the group has moved in");
    assert_eq!((recorded.hard_state, recorded.limit), (hard_state, limit));
}

/// The source sends nothing until it gets a response, so no further input would wake this core.
#[test]
fn core_does_not_sleep_while_a_part_of_a_copy_is_unrecorded() {
    let (mut lifecycle, mut host) = destination();
    assert!(!lifecycle.has_work(&host.replicas, &host.log.wal));
    let body = MoveMessage::Entries(Vec::new(), None);
    lifecycle.handle_core_message(
        &mut host.parts.cx,
        &mut host.parts.replicas,
        &host.parts.links,
        CoreMessage { id: FIRST_MOVE, body },
    );
    assert!(lifecycle.has_work(&host.replicas, &host.log.wal));
}

/// The core that a group has left forwards reports of messages to a missing replica.
#[test]
fn destination_asks_for_a_missing_replica_only_if_it_was_not_removed() {
    let mut host = TestHost::with(|config| (config.core, config.cores) = (OTHER, 2));
    let mut lifecycle = Lifecycle::default();
    lifecycle.note_lost_replicas();
    host.log.wal.record_creation(GROUP, ReplicaId(1), &Configuration::joining());
    host.log.wal.record_removal(GROUP, ReplicaId(1));
    for (replica, asks) in [(ReplicaId(1), false), (ReplicaId(2), true)] {
        lifecycle.seek_missing_replica(&host.parts.cx, &host.parts.replicas, &host.parts.log.wal, GROUP, replica);
        assert_eq!(lifecycle.has_request_for(GROUP), asks, "{replica}");
    }
}
