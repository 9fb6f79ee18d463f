mod destination;
mod source;

use super::*;
use crate::core::testing::{TestHost, is_awaited};
use crate::request::{NotProposed, ProposeError};
use asyncband::oneshot;
use bytes::Bytes;
use raftyard_raft::Configuration;
use std::time::Duration;

const GROUP: GroupId = GroupId(1);
const OTHER: CoreId = CoreId(1);

type Moved = oneshot::Receiver<Result<(), ControlError>>;
type Proposed = oneshot::Receiver<Result<crate::request::Applied, ProposeError>>;

/// The first of two cores, which leads one group.
fn host() -> (Lifecycle, TestHost) {
    let mut host = TestHost::with(|config| config.cores = 2);
    host.lead_group(GROUP.0, &[1], &[]);
    (Lifecycle::default(), host)
}

fn ask(lifecycle: &mut Lifecycle, host: &mut TestHost, to: u16) -> Moved {
    let (reply, answer) = oneshot::channel();
    lifecycle.handle_move(&mut host.parts.cx, &mut host.parts.replicas, GROUP, CoreId(to), reply);
    host.deliver();
    answer
}

/// Starts a move to the other core and pauses the group.
fn depart(lifecycle: &mut Lifecycle, host: &mut TestHost) -> Moved {
    let answer = ask(lifecycle, host, OTHER.0);
    lifecycle.pause_to_move(&mut host.departure_view(), GROUP, Vec::new());
    answer
}

/// Routes a proposal. Returns `None` if this core should handle it immediately.
fn propose(lifecycle: &mut Lifecycle, host: &mut TestHost) -> Option<Proposed> {
    let (reply, answer) = oneshot::channel();
    let kept = lifecycle.route_request(
        &mut host.parts.cx,
        &host.parts.replicas,
        &host.parts.log.wal,
        Request::Propose { group: GROUP, data: Bytes::new(), reply },
    );
    host.deliver();
    kept.is_none().then_some(answer)
}

/// Delivers responses to callers, and returns the messages sent to the other core since the last call.
fn messages(host: &mut TestHost) -> Vec<MoveMessage> {
    let body = |output| match output {
        Output::ToCore { mail: Request::Core(message), .. } => Some(message.body),
        _ => None,
    };
    host.deliver().into_iter().filter_map(body).collect()
}

#[test]
fn move_is_rejected_for_an_unknown_core_or_during_another_move() {
    let (mut lifecycle, mut host) = host();
    let nowhere = ControlError::NoSuchCore { core: CoreId(2), cores: 2 };
    assert_eq!(ask(&mut lifecycle, &mut host, 2).try_recv(), Ok(Err(nowhere)));
    assert_eq!(ask(&mut lifecycle, &mut host, 0).try_recv(), Ok(Ok(())), "it is there");
    let first = ask(&mut lifecycle, &mut host, 1);
    assert_eq!(ask(&mut lifecycle, &mut host, 1).try_recv(), Ok(Err(ControlError::MoveInProgress)));
    assert!(is_awaited(&first));
}

#[test]
fn requests_wait_for_a_paused_group_and_resume_if_the_move_is_aborted() {
    let (mut lifecycle, mut host) = host();
    assert!(propose(&mut lifecycle, &mut host).is_none());
    let moved = depart(&mut lifecycle, &mut host);
    let (waits, id) = (propose(&mut lifecycle, &mut host).expect("it waits"), lifecycle.moves.departures[&GROUP].id);
    lifecycle.handle_move_response(
        &mut host.parts.cx,
        &mut host.parts.replicas,
        &host.parts.links,
        id,
        &MoveMessage::Refused(Unavailable::Stopped),
    );
    host.deliver();
    assert_eq!(moved.try_recv(), Ok(Err(Unavailable::Stopped.into())));
    assert!(is_awaited(&waits) && host.replicas[0].runs());
    assert!(matches!(lifecycle.moves.next.pop_front(), Some(PendingStep::Request(Request::Propose { .. }))));
}

#[test]
fn requests_for_a_paused_group_are_bounded_and_time_out() {
    let (mut lifecycle, mut host) = host();
    depart(&mut lifecycle, &mut host);
    let waiting: Vec<_> =
        (0..=REQUESTS_MAX).map(|_| propose(&mut lifecycle, &mut host).expect("it is taken")).collect();
    let told = |at: usize| match waiting[at].try_recv() {
        Ok(Err(ProposeError::NotProposed(NotProposed::Overloaded(overload)))) => Some(overload.limit),
        _ => None,
    };
    assert_eq!([told(0), told(REQUESTS_MAX)], [None, Some(Limit::Mailbox)]);
    let timeout = host.cx.config.proposal_timeout;
    let now = host.pass(timeout - Duration::from_millis(1));
    lifecycle.expire_moves(&mut host.parts.cx, &mut host.parts.replicas, now);
    host.deliver();
    assert_eq!(told(0), None);
    let now = host.pass(Duration::from_millis(1));
    lifecycle.expire_moves(&mut host.parts.cx, &mut host.parts.replicas, now);
    host.deliver();
    assert!((0..REQUESTS_MAX).all(|at| told(at) == Some(Limit::Moves)));
}

#[test]
fn fully_copied_group_does_not_resume_if_the_destination_is_lost() {
    for (step, goes_on) in [(MoveStep::Copying, true), (MoveStep::Copied, false), (MoveStep::Leaving, false)] {
        let (mut lifecycle, mut host) = host();
        let moved = depart(&mut lifecycle, &mut host);
        let waits = propose(&mut lifecycle, &mut host).expect("it waits");
        host.replicas[0].reach_move_step(step);
        let id = lifecycle.moves.departures[&GROUP].id;
        lifecycle.handle_move_response(
            &mut host.parts.cx,
            &mut host.parts.replicas,
            &host.parts.links,
            id,
            &MoveMessage::Lost,
        );
        host.deliver();
        assert_eq!(host.replicas[0].runs(), goes_on, "{step:?}");
        assert_eq!(moved.try_recv(), Ok(Err(Unavailable::WalFailed.into())));
        assert_eq!(is_awaited(&waits), goes_on, "the proposal is requeued or fails immediately");
    }
}

#[test]
fn replacement_request_resumes_after_an_aborted_move() {
    let mut host = TestHost::with(|config| config.cores = 2);
    host.add_replica(GROUP.0, Configuration::joining());
    let mut lifecycle = Lifecycle::default();
    lifecycle.check_membership(&host.parts.cx, &host.parts.replicas, 0);
    depart(&mut lifecycle, &mut host);
    let now = host.cx.now;
    lifecycle.request_replacements(&host.parts.cx, &host.parts.replicas, &mut host.parts.links.outbox(), now);
    assert!(!lifecycle.has_request_for(GROUP), "a paused replica asks nothing");
    let id = lifecycle.moves.departures[&GROUP].id;
    lifecycle.handle_move_response(
        &mut host.parts.cx,
        &mut host.parts.replicas,
        &host.parts.links,
        id,
        &MoveMessage::Refused(Unavailable::Stopped),
    );
    assert!(lifecycle.has_request_for(GROUP));
}
