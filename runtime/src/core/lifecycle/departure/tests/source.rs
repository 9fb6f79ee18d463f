//! The rules that the source core of a move must keep, so that a group never runs on two cores or loses a record.

use super::*;
use crate::core::log::durable::HeldMessage;
use crate::core::log::durable::Waiting;
use crate::request::RestartError;
use asyncband::oneshot;
use raftyard_raft::{Body, DiskLoss, HardState, NodeId, ReplicaId, Term};

/// The first of two cores, with a replica whose log is empty.
fn follower() -> (Lifecycle, TestHost) {
    let mut host = TestHost::with(|config| config.cores = 2);
    host.add_group(GROUP.0, &[1, 2], &[]);
    (Lifecycle::default(), host)
}

fn move_id(lifecycle: &Lifecycle) -> MoveId {
    lifecycle.moves.departures[&GROUP].id
}

fn answer(lifecycle: &mut Lifecycle, host: &mut TestHost, body: &MoveMessage) {
    lifecycle.handle_move_response(
        &mut host.parts.cx,
        &mut host.parts.replicas,
        &host.parts.links,
        move_id(lifecycle),
        body,
    );
}

/// Advances the move by one step, and returns the messages to the destination since the last call.
fn advance(lifecycle: &mut Lifecycle, host: &mut TestHost) -> Vec<MoveMessage> {
    lifecycle.advance_departure(&mut host.departure_view(), GROUP);
    messages(host)
}

/// Starts a move and pauses the group. The destination has acknowledged the start of the copy.
fn pause(lifecycle: &mut Lifecycle, host: &mut TestHost) -> Moved {
    let moved = depart(lifecycle, host);
    assert!(matches!(messages(host)[..], [MoveMessage::Begin(..)]));
    answer(lifecycle, host, &MoveMessage::Ack);
    moved
}

/// Starts a move of a running group, and returns the read of its first entries.
fn begin_reading(lifecycle: &mut Lifecycle, host: &mut TestHost) -> (Moved, FetchId) {
    let moved = ask(lifecycle, host, OTHER.0);
    assert!(matches!(advance(lifecycle, host)[..], [MoveMessage::Begin(..)]));
    answer(lifecycle, host, &MoveMessage::Ack);
    assert!(advance(lifecycle, host).is_empty());
    (moved, *lifecycle.moves.reading.keys().next().expect("the log is being read"))
}

fn end_of(sent: &[MoveMessage]) -> FinalState {
    let [MoveMessage::Entries(_, Some(end))] = sent else { panic!("the copy has not ended") };
    **end
}

#[test]
fn copy_of_a_running_group_is_never_declared_complete() {
    let (mut lifecycle, mut host) = host();
    let (_moved, read) = begin_reading(&mut lifecycle, &mut host);
    host.write();
    let fetched = host.log.wal.poll_fetched().expect("the read has completed");
    lifecycle.handle_move_fetch(&mut host.departure_view(), read, fetched.result);
    assert!(matches!(&messages(&mut host)[..], [MoveMessage::Entries(entries, None)] if entries.len() == 1));
    assert!(host.replicas[0].runs());
}

#[test]
fn copy_ends_only_when_the_last_record_is_durable() {
    let (mut lifecycle, mut host) = follower();
    let _moved = pause(&mut lifecycle, &mut host);
    let voted = HardState { term: Term(4), vote: Some(ReplicaId(2)) };
    let batch = host.log.wal.record_group(GROUP, ReplicaId(1), Some(voted), (&[], &[]));
    host.replicas[0].stored.note_recorded(batch, 0);
    assert!(advance(&mut lifecycle, &mut host).is_empty());
    host.write();
    assert_eq!(end_of(&advance(&mut lifecycle, &mut host)).hard_state, voted);
}

/// A held message refers to its replica by row, and another group may get that row.
#[test]
fn copy_ends_only_when_no_message_of_the_group_waits_for_the_disk() {
    let (mut lifecycle, mut host) = follower();
    let _moved = pause(&mut lifecycle, &mut host);
    let (from, to, body) = (ReplicaId(1), ReplicaId(2), Body::VoteAnswer { granted: true });
    let held = HeldMessage::new(NodeId(2), &raftyard_raft::Message { group: GROUP, from, to, term: Term(1), body });
    let batch = host.log.wal.active_batch();
    host.log.durable.push(batch, Waiting::Message(0, held));
    assert!(advance(&mut lifecycle, &mut host).is_empty());
    host.log.durable.pop_stable(batch);
    end_of(&advance(&mut lifecycle, &mut host));
}

#[test]
fn restriction_after_data_loss_moves_with_the_replica() {
    let (mut lifecycle, mut host) = follower();
    let _moved = pause(&mut lifecycle, &mut host);
    host.log.wal.record_amnesia(GROUP, ReplicaId(1));
    host.write();
    assert_eq!(end_of(&advance(&mut lifecycle, &mut host)).limit, DiskLoss::Amnesia);
}

#[test]
fn answer_to_an_earlier_move_does_not_count_for_the_current_one() {
    let (mut lifecycle, mut host) = follower();
    let _first = pause(&mut lifecycle, &mut host);
    let earlier = move_id(&lifecycle);
    answer(&mut lifecycle, &mut host, &MoveMessage::Refused(Unavailable::Stopped));
    let _second = pause(&mut lifecycle, &mut host);
    lifecycle.handle_move_response(
        &mut host.parts.cx,
        &mut host.parts.replicas,
        &host.parts.links,
        earlier,
        &MoveMessage::MovedIn(1),
    );
    advance(&mut lifecycle, &mut host);
    assert_eq!(host.log.wal.moved_to(GROUP), None, "the destination does not have the group yet");
}

#[test]
fn group_stays_stopped_if_the_end_of_its_copy_may_have_been_delivered() {
    let (mut lifecycle, mut host) = follower();
    let moved = pause(&mut lifecycle, &mut host);
    let body = advance(&mut lifecycle, &mut host).pop().expect("the copy has ended");
    let request = Request::Core(CoreMessage { id: move_id(&lifecycle), body });
    lifecycle.handle_undelivered(
        &mut host.parts.cx,
        &mut host.parts.replicas,
        &host.parts.links,
        OTHER,
        request,
        Unavailable::Stopped,
    );
    let (reply, restarted) = oneshot::channel();
    lifecycle.handle_restart(&mut host.parts.cx, &host.parts.replicas, GROUP, reply);
    advance(&mut lifecycle, &mut host);
    assert_eq!(moved.try_recv(), Ok(Err(Unavailable::WalFailed.into())));
    assert_eq!(restarted.try_recv(), Ok(Err(RestartError::NotOpened)));
    assert!(!host.replicas[0].runs());
}

#[test]
fn group_is_not_handed_to_a_core_that_failed_after_it_had_moved_in() {
    for destination_fails in [false, true] {
        let (mut lifecycle, mut host) = follower();
        let _moved = pause(&mut lifecycle, &mut host);
        end_of(&advance(&mut lifecycle, &mut host));
        answer(&mut lifecycle, &mut host, &MoveMessage::MovedIn(1));
        advance(&mut lifecycle, &mut host);
        if destination_fails {
            answer(&mut lifecycle, &mut host, &MoveMessage::Lost);
        }
        lifecycle.moved_out(&host.parts.replicas, GROUP);
        assert_eq!(matches!(lifecycle.next_step(), Some(PendingStep::Leave(_))), !destination_fails);
    }
}

/// The destination deletes an abandoned copy. A complete copy may already be the authoritative one, so it must not be abandoned.
#[test]
fn failed_source_abandons_only_an_incomplete_copy() {
    for step in [MoveStep::Copying, MoveStep::Copied, MoveStep::Arrived, MoveStep::Leaving] {
        let (mut lifecycle, mut host) = follower();
        let moved = pause(&mut lifecycle, &mut host);
        host.replicas[0].reach_move_step(step);
        lifecycle.fail_moves(&mut host.parts.cx, &mut host.parts.replicas);
        match messages(&mut host)[..] {
            [MoveMessage::Abandoned] => assert_eq!(step, MoveStep::Copying),
            [MoveMessage::Lost] => assert_ne!(step, MoveStep::Copying),
            _ => panic!("the destination was not notified at {step:?}"),
        }
        assert_eq!(moved.try_recv(), Ok(Err(Unavailable::WalFailed.into())));
    }
}

#[test]
fn move_is_abandoned_when_the_core_stops_or_the_group_fails_or_is_removed() {
    for why in [Unavailable::Stopped, Unavailable::GroupFailed, Unavailable::NoSuchGroup] {
        let (mut lifecycle, mut host) = host();
        let (moved, _) = begin_reading(&mut lifecycle, &mut host);
        if why == Unavailable::Stopped {
            host.cx.phase = Phase::Stopping;
        } else if why == Unavailable::GroupFailed {
            host.stop(0, ReplicaState::Failed(Box::new("test".into())), Unknown::GroupFailed);
        } else {
            host.replicas.index.remove(&GROUP);
            host.stop(0, ReplicaState::Vacant, Unknown::GroupRemoved);
        }
        assert!(matches!(advance(&mut lifecycle, &mut host)[..], [MoveMessage::Abandoned]));
        assert_eq!(moved.try_recv(), Ok(Err(why.into())));
    }
}

#[test]
fn corrupt_entry_that_a_copy_finds_restricts_the_replica() {
    let (mut lifecycle, mut host) = host();
    let (moved, read) = begin_reading(&mut lifecycle, &mut host);
    lifecycle.handle_move_fetch(&mut host.departure_view(), read, Err(FetchError::Lost { first: LogIndex(1) }));
    host.deliver();
    assert_eq!(moved.try_recv(), Ok(Err(Unavailable::GroupFailed.into())));
    assert!(matches!(lifecycle.next_step(), Some(PendingStep::Lost(0, Loss::From(LogIndex(1))))));
}

#[test]
fn worst_loss_found_during_a_pause_is_handled_when_the_group_resumes() {
    let (early, late) = (Loss::From(LogIndex(3)), Loss::From(LogIndex(8)));
    for (first, second, worst) in
        [(early, late, early), (late, early, early), (Loss::Everything, late, Loss::Everything)]
    {
        let (mut lifecycle, mut host) = follower();
        let _moved = pause(&mut lifecycle, &mut host);
        lifecycle.note_loss(0, first);
        lifecycle.note_loss(0, second);
        answer(&mut lifecycle, &mut host, &MoveMessage::Refused(Unavailable::Stopped));
        let Some(PendingStep::Lost(0, loss)) = lifecycle.next_step() else { panic!("the loss was forgotten") };
        assert_eq!(format!("{loss:?}"), format!("{worst:?}"));
    }
}

#[test]
fn loss_of_a_group_that_has_left_is_not_charged_to_the_next_group_in_its_row() {
    let (mut lifecycle, mut host) = follower();
    lifecycle.note_loss(0, Loss::Everything);
    lifecycle.forget_failure(&mut host.parts.cx, &mut host.parts.replicas, 0);
    assert!(lifecycle.take_loss(0).is_none());
}

#[test]
fn number_of_concurrent_moves_from_a_core_is_limited() {
    let (mut lifecycle, mut host) = host();
    for group in (2..).take(MOVES_MAX) {
        host.add_group(group, &[1], &[]);
        lifecycle.handle_move(
            &mut host.parts.cx,
            &mut host.parts.replicas,
            GroupId(group),
            OTHER,
            oneshot::channel().0,
        );
    }
    assert_eq!(lifecycle.departures().len(), MOVES_MAX);
    let overloaded = Unavailable::Overloaded(host.cx.overload(Limit::Moves));
    assert_eq!(ask(&mut lifecycle, &mut host, OTHER.0).try_recv(), Ok(Err(overloaded.into())));
}
