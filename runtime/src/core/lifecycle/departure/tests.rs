mod destination;
mod source;

use super::*;
use crate::core::testing::{TestHost, is_awaited};
use crate::mail::{NotProposed, ProposeError};
use bytes::Bytes;
use raftyard_raft::Configuration;
use std::time::Duration;

const GROUP: GroupId = GroupId(1);
const OTHER: CoreId = CoreId(1);

type Moved = oneshot::Receiver<Result<(), MoveError>>;
type Proposed = oneshot::Receiver<Result<crate::mail::Applied, ProposeError>>;

/// The first of two cores, and the leader of a group there.
fn host() -> (Lifecycle, TestHost) {
    let mut host = TestHost::with(|config| config.cores = 2);
    host.lead_group(GROUP.0, &[1], &[]);
    (Lifecycle::default(), host)
}

fn ask(lifecycle: &mut Lifecycle, host: &mut TestHost, to: u16) -> Moved {
    let (reply, answer) = oneshot::channel();
    lifecycle.handle_move(host, GROUP, CoreId(to), reply);
    host.deliver();
    answer
}

/// The group stands still, on its way to the other core.
fn depart(lifecycle: &mut Lifecycle, host: &mut TestHost) -> Moved {
    let answer = ask(lifecycle, host, OTHER.0);
    lifecycle.pause_to_move(host, GROUP, Vec::new());
    answer
}

/// `None`: it is for this core.
fn propose(lifecycle: &mut Lifecycle, host: &mut TestHost) -> Option<Proposed> {
    let (reply, answer) = oneshot::channel();
    let kept = lifecycle.route_mail(host, Mail::Propose { group: GROUP, data: Bytes::new(), reply });
    host.deliver();
    kept.is_none().then_some(answer)
}

/// Delivers the answers to callers, and returns the messages to the other core since the last call.
fn messages(host: &mut TestHost) -> Vec<MoveMessage> {
    let body = |output| match output {
        Output::ToCore { mail: Mail::Core(message), .. } => Some(message.body),
        _ => None,
    };
    host.deliver().into_iter().filter_map(body).collect()
}

#[test]
fn a_group_moves_to_a_core_that_there_is_and_once_at_a_time() {
    let (mut lifecycle, mut host) = host();
    let nowhere = MoveError::NoSuchCore { core: CoreId(2), cores: 2 };
    assert_eq!(ask(&mut lifecycle, &mut host, 2).try_recv(), Ok(Err(nowhere)));
    assert_eq!(ask(&mut lifecycle, &mut host, 0).try_recv(), Ok(Ok(())), "it is there");
    let first = ask(&mut lifecycle, &mut host, 1);
    assert_eq!(ask(&mut lifecycle, &mut host, 1).try_recv(), Ok(Err(MoveError::InProgress)));
    assert!(is_awaited(&first));
}

#[test]
fn mail_waits_while_a_group_stands_still_and_is_served_here_if_it_stays() {
    let (mut lifecycle, mut host) = host();
    assert!(propose(&mut lifecycle, &mut host).is_none());
    let moved = depart(&mut lifecycle, &mut host);
    let (waits, id) = (propose(&mut lifecycle, &mut host).expect("it waits"), lifecycle.moves.departures[&GROUP].id);
    lifecycle.handle_answer_to_move(&mut host, id, &MoveMessage::Refused(Unavailable::Stopped));
    host.deliver();
    assert_eq!(moved.try_recv(), Ok(Err(Unavailable::Stopped.into())));
    assert!(is_awaited(&waits) && host.groups[0].runs());
    assert!(matches!(lifecycle.moves.next.pop_front(), Some(Next::Mail(Mail::Propose { .. }))));
}

#[test]
fn mail_waits_no_longer_than_a_proposal_may_take_and_not_in_any_number() {
    let (mut lifecycle, mut host) = host();
    depart(&mut lifecycle, &mut host);
    let waiting: Vec<_> = (0..=MAILS_MAX).map(|_| propose(&mut lifecycle, &mut host).expect("it is taken")).collect();
    let told = |at: usize| match waiting[at].try_recv() {
        Ok(Err(ProposeError::NotProposed(NotProposed::Overloaded(overload)))) => Some(overload.limit),
        _ => None,
    };
    assert_eq!([told(0), told(MAILS_MAX)], [None, Some(Limit::Mailbox)]);
    let timeout = host.cx.config.proposal_timeout;
    let now = host.pass(timeout - Duration::from_millis(1));
    lifecycle.expire_moves(&mut host, now);
    host.deliver();
    assert_eq!(told(0), None);
    let now = host.pass(Duration::from_millis(1));
    lifecycle.expire_moves(&mut host, now);
    host.deliver();
    assert!((0..MAILS_MAX).all(|at| told(at) == Some(Limit::Moves)));
}

#[test]
fn a_group_that_the_other_log_may_have_does_not_go_on_here() {
    for (step, goes_on) in [(MoveStep::Copying, true), (MoveStep::Copied, false), (MoveStep::Leaving, false)] {
        let (mut lifecycle, mut host) = host();
        let moved = depart(&mut lifecycle, &mut host);
        let waits = propose(&mut lifecycle, &mut host).expect("it waits");
        host.groups[0].life = Life::Moving(step);
        let id = lifecycle.moves.departures[&GROUP].id;
        lifecycle.handle_answer_to_move(&mut host, id, &MoveMessage::Lost);
        host.deliver();
        assert_eq!(host.groups[0].runs(), goes_on, "{step:?}");
        assert_eq!(moved.try_recv(), Ok(Err(Unavailable::WalFailed.into())));
        assert_eq!(is_awaited(&waits), goes_on, "it is served, or told at once");
    }
}

#[test]
fn a_replica_without_a_place_asks_on_when_its_move_is_given_up() {
    let mut host = TestHost::with(|config| config.cores = 2);
    host.add_replica(GROUP.0, Configuration::joining());
    let mut lifecycle = Lifecycle::default();
    lifecycle.check_membership(&mut host, 0);
    depart(&mut lifecycle, &mut host);
    let now = host.cx.now;
    lifecycle.request_replacements(&mut host, now);
    assert!(!lifecycle.has_request_for(GROUP), "a paused replica asks nothing");
    let id = lifecycle.moves.departures[&GROUP].id;
    lifecycle.handle_answer_to_move(&mut host, id, &MoveMessage::Refused(Unavailable::Stopped));
    assert!(lifecycle.has_request_for(GROUP));
}
