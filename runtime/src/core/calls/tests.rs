use super::*;
use crate::call::{CallError, ForwardedProposal, NoReply, NotHandled, Received, Target};
use crate::core::config::CoreConfig;
use crate::core::ids::CoreId;
use crate::core::testing::network::SentFrame;
use crate::core::testing::{TestHost, is_awaited};
use crate::deadline::Deadline;
use crate::request::Request;
use crate::wire::call::{BATCHED_BYTES_MAX, CallTimes, encode_call, encode_reply};
use asyncband::oneshot;
use raftyard_raft::{GroupId, NodeId, Sender};
use std::time::Duration;

const PEER: NodeId = NodeId(2);
/// The connection over which the peer's frames arrive.
const FROM_PEER: LinkId = LinkId::accepted(2);

type Result = oneshot::Receiver<std::result::Result<Bytes, CallError>>;

struct Fixture {
    host: TestHost,
    calls: Calls,
}

impl IncomingCall {
    fn into_data(self) -> Bytes {
        let Received::Call { data, .. } = self.0 else { panic!("{self:?} is not a call") };
        data
    }

    fn ticket(&self) -> Ticket {
        let Received::Call { ticket, .. } = self.0 else { panic!("{self:?} is not a call") };
        ticket
    }
}

impl Fixture {
    fn new(adjust: impl FnOnce(&mut CoreConfig)) -> Fixture {
        Fixture { host: TestHost::with(adjust), calls: Calls::default() }
    }

    fn connected(adjust: impl FnOnce(&mut CoreConfig)) -> Fixture {
        let mut fixture = Fixture::new(adjust);
        fixture.connect(PEER);
        fixture
    }

    /// Large and small frames share one connection, so that their order is defined.
    fn with_small_send_buffer() -> Fixture {
        let mut fixture = Fixture::connected(|config| config.send_buffer_bytes_max = 10_000);
        fixture.host.links.fail_bulk_dial(PEER);
        fixture
    }

    fn connect(&mut self, node: NodeId) {
        self.host.connect(node.0);
        self.calls.resume(&mut self.host.call_view());
    }

    fn call(&mut self, node: NodeId, data: &'static str) -> Result {
        let (reply, result) = oneshot::channel();
        let Request::Call(call) = Request::call(node, data.into(), None, reply) else { unreachable!() };
        self.calls.handle_call(&mut self.host.call_view(), *call);
        self.host.deliver();
        result
    }

    fn forward(&mut self, group: u64, deadline: Deadline) -> oneshot::Receiver<ForwardedProposal> {
        let (reply, result) = oneshot::channel();
        let request = Request::forward_proposal(GroupId(group), Target::Node(PEER), "x".into(), reply);
        let Request::Call(call) = request.with_deadline(deadline) else { unreachable!() };
        self.calls.handle_call(&mut self.host.call_view(), *call);
        self.host.deliver();
        result
    }

    /// The calls and replies that were sent since the last call, taken out of their batches.
    fn sent(&mut self) -> Vec<SentFrame> {
        let mut singles = Vec::new();
        for sent in self.host.sent() {
            let frame = Frame { kind: sent.kind, payload: &sent.payload, body: &sent.body };
            let Some(mut batch) = batch_of(&frame) else {
                singles.push(sent);
                continue;
            };

            while !batch.is_empty() {
                let Frame { kind, payload, body } = take_batched(&mut batch).unwrap();
                singles.push(SentFrame { to: sent.to, kind, payload: payload.to_vec(), body: body.to_vec() });
            }
        }
        singles
    }

    /// Receives the one call that was sent, as if the peer had sent it.
    fn reflect(&mut self) -> Received {
        let frame = self.sent().into_iter().find(|frame| frame.kind == FrameKind::Call).unwrap();
        self.receive(PEER, FrameKind::Call, &frame.payload, frame.body.as_chunks().0);
        self.calls.poll_call().unwrap().0
    }

    fn sent_calls(&mut self) -> Vec<(CallId, Vec<u8>)> {
        let frames = self.sent().into_iter().filter(|frame| frame.kind == FrameKind::Call);
        frames.map(|frame| (read_call(&frame.body).unwrap().0, frame.payload)).collect()
    }

    fn sent_replies(&mut self) -> Vec<Response> {
        let frames = self.sent().into_iter().filter(|frame| frame.kind == FrameKind::CallReply);
        frames.map(|frame| read_reply(&frame.payload, &frame.body).unwrap().1).collect()
    }

    fn receive(&mut self, node: NodeId, kind: FrameKind, payload: &[u8], body: &[[u8; 8]]) {
        let remote = RemoteCore { from: Sender { node, keeps_promises: true }, core: CoreId(0), cores: 1 };
        let frame = Frame { kind, payload, body: body.as_flattened() };
        self.calls.handle_frame(&mut self.host.call_view(), LinkId::accepted(node.0), remote, &frame).unwrap();
        self.host.deliver();
    }

    fn receive_reply(&mut self, node: NodeId, id: CallId) {
        self.receive(node, FrameKind::CallReply, b"reply", &encode_reply(id, &Response::Application("reply".into())));
    }

    fn receive_call(&mut self, number: u64, operation: Operation) {
        let times = CallTimes { remaining_nanos: u64::MAX, sent: self.host.cx.now };
        self.receive(PEER, FrameKind::Call, b"call", &encode_call(CallId { boot: 5, number }, operation, times));
    }

    fn serve(&mut self, number: u64, operation: Operation, response: Response) {
        self.receive_call(number, operation);
        let ticket = self.calls.poll_call().unwrap().ticket();
        self.calls.handle_served(&mut self.host.call_view(), ServedCall { ticket, response });
    }

    fn disconnect(&mut self, link: LinkId) {
        let host = &mut self.host.parts;
        self.calls.handle_link_down(&mut host.cx, &host.links, link);
        host.links.handle_down(host.cx.now, link);
        self.host.deliver();
    }

    fn link_to_peer(&self) -> LinkId {
        (1..100).map(LinkId::dialled).find(|link| self.host.links.message_receiver(*link).is_some()).unwrap()
    }

    fn pass(&mut self, duration: std::time::Duration) {
        self.host.pass(duration);
        self.calls.handle_heartbeat(&mut self.host.call_view());
        self.host.deliver();
    }
}

#[test]
fn calls_wait_for_a_connection_and_are_sent_once() {
    let mut fixture = Fixture::new(|_| ());
    let results = ["first", "second"].map(|data| fixture.call(PEER, data));
    fixture.connect(PEER);
    let sent = fixture.sent_calls();
    assert_eq!([&sent[0].1[..], &sent[1].1], [&b"first"[..], b"second"]);
    fixture.receive_reply(PEER, sent[1].0);
    assert_eq!(results[1].try_recv(), Ok(Ok("reply".into())));

    fixture.disconnect(FROM_PEER);
    assert_eq!(results[0].try_recv(), Ok(Err(NoReply::ConnectionLost(PEER).into())));
    fixture.connect(PEER);
    assert_eq!(fixture.sent_calls(), []);
}

#[test]
fn small_calls_and_replies_share_a_frame_and_keep_their_order() {
    const LARGE: &str = match std::str::from_utf8(&[b'x'; BATCHED_BYTES_MAX + 1]) {
        Ok(text) => text,
        Err(_) => unreachable!(),
    };
    let (mut sender, mut receiver) = (Fixture::new(|_| ()), Fixture::new(|_| ()));
    sender.connect(PEER);
    let all = ["first", "second", LARGE, "last"];
    let _results = all.map(|data| sender.call(PEER, data));
    sender.serve(1, Operation::Application, Response::Application("reply".into()));
    let frames = sender.host.sent();
    assert_eq!(frames.len(), 3);
    for frame in &frames {
        receiver.receive(PEER, frame.kind, &frame.payload, frame.body.as_chunks().0);
    }
    let served: Vec<Bytes> = std::iter::from_fn(|| receiver.calls.poll_call()).map(IncomingCall::into_data).collect();
    assert_eq!(served, all);
}

#[test]
fn call_that_was_never_sent_is_not_handled() {
    let mut fixture = Fixture::new(|_| ());
    let result = fixture.call(PEER, "call");
    fixture.pass(fixture.host.cx.settings.election_timeout_max);
    assert_eq!(result.try_recv(), Ok(Err(NotHandled::Unreachable(PEER).into())));
    fixture.connect(PEER);
    assert_eq!(fixture.call(NodeId(9), "call").try_recv(), Ok(Err(NotHandled::UnknownNode(NodeId(9)).into())));
    assert_eq!(fixture.sent_calls(), []);
}

#[test]
fn reply_from_another_node_or_to_an_earlier_process_is_ignored() {
    let mut fixture = Fixture::connected(|config| config.boot = 8);
    let result = fixture.call(PEER, "call");
    let id = fixture.sent_calls()[0].0;
    fixture.receive_reply(PEER, CallId { boot: 7, ..id });
    fixture.receive_reply(NodeId(3), id);
    assert!(is_awaited(&result));
    fixture.pass(fixture.host.cx.config.proposal_timeout);
    assert_eq!(result.try_recv(), Ok(Err(NoReply::TimedOut(PEER).into())));
}

#[test]
fn reply_may_arrive_shortly_after_the_connection_to_its_sender_has_closed() {
    let mut fixture = Fixture::connected(|_| ());
    let results = ["first", "second"].map(|data| fixture.call(PEER, data));
    let id = fixture.sent_calls()[0].0;
    fixture.disconnect(fixture.link_to_peer());
    fixture.receive_reply(PEER, id);
    assert_eq!(results[0].try_recv(), Ok(Ok("reply".into())));
    fixture.pass(fixture.host.cx.config.heartbeat_interval);
    assert_eq!(results[1].try_recv(), Ok(Err(NoReply::ConnectionLost(PEER).into())));
}

#[test]
fn unreachable_peer_uses_up_only_its_own_limit() {
    let is_full = |result: Result| matches!(result.try_recv(), Ok(Err(error)) if error.retry_after().is_some());
    let by_count = |config: &mut CoreConfig| config.proposals_max = 2;
    let by_bytes = |config: &mut CoreConfig| config.send_buffer_bytes_max = 4 * 2 * "twenty bytes of data".len();
    for mut fixture in [Fixture::connected(by_count), Fixture::connected(by_bytes)] {
        let full = [3, 3, 3, 2].map(|node| is_full(fixture.call(NodeId(node), "twenty bytes of data")));
        assert_eq!(full, [false, false, true, false]);
        fixture.pass(fixture.host.cx.settings.election_timeout_max);
        assert!(!is_full(fixture.call(NodeId(3), "twenty bytes of data")));
    }
}

#[test]
fn repeated_frame_is_served_once() {
    let mut fixture = Fixture::connected(|_| ());
    [1, 2, 2, 1].into_iter().for_each(|number| fixture.receive_call(number, Operation::Application));
    let served: Vec<u64> =
        std::iter::from_fn(|| fixture.calls.poll_call()).map(|call| call.ticket().id.number).collect();
    assert_eq!(served, [1, 2]);
    assert_eq!(fixture.sent_replies(), [], "a rejection would claim that the call was not handled");
}

#[test]
fn unanswered_calls_of_the_application_do_not_block_forwarding() {
    let mut fixture = Fixture::connected(|config| config.proposals_max = 1);
    fixture.receive_call(1, Operation::Application);
    fixture.receive_call(2, Operation::Application);
    assert!(matches!(fixture.sent_replies()[..], [Response::QueueFull { .. }]));
    assert!(!fixture.calls.is_forwarding(fixture.host.cx.now));
    fixture.receive_call(3, Operation::Propose(GroupId(1)));
    assert!(fixture.sent_replies().is_empty() && fixture.calls.is_forwarding(fixture.host.cx.now));
}

#[test]
fn reply_waits_for_a_connection_and_must_fit_the_limit() {
    let mut fixture = Fixture::new(|config| config.entry_bytes_max = 4);
    for (number, data) in [(1, "fits"), (2, "too large")] {
        fixture.serve(number, Operation::Application, Response::Application(data.into()));
    }
    fixture.connect(PEER);
    assert_eq!(
        fixture.sent_replies(),
        [Response::Application("fits".into()), Response::TooLarge { bytes: 9, bytes_max: 4 }]
    );
}

/// Makes a call with `deadline`, and returns the frames of a reply with `data`. They were sent in several rounds.
fn call_with_large_reply(deadline: Deadline, data: &Bytes) -> (Fixture, Result, Vec<SentFrame>) {
    let mut fixture = Fixture::with_small_send_buffer();
    fixture.host.cx.config.entry_bytes_max = 1000;

    let (reply, result) = oneshot::channel();
    let request = Request::call(PEER, "call".into(), None, reply).with_deadline(deadline);
    let Request::Call(call) = request else { unreachable!() };
    fixture.calls.handle_call(&mut fixture.host.call_view(), *call);

    let ticket = IncomingCall(fixture.reflect()).ticket();
    fixture.calls.reply(&mut fixture.host.call_view(), ticket, Response::Application(data.clone()));

    let mut parts = Vec::new();
    while !fixture.calls.replies.is_empty() {
        fixture.calls.resume(&mut fixture.host.call_view());
        let mut sent = fixture.sent();
        sent.retain(|frame| frame.kind == FrameKind::CallReply);
        assert!((1..=3).contains(&sent.len()), "the send buffer stays short");
        parts.extend(sent);
    }
    (fixture, result, parts)
}

#[test]
fn parts_of_a_reply_may_be_reordered_and_repeated_and_are_too_large_for_the_previous_release() {
    let data: Bytes = (0..251).cycle().take(20_500).collect();
    let (mut fixture, result, parts) = call_with_large_reply(Deadline::NONE, &data);

    for part in parts.iter().rev().flat_map(|part| [part, part]) {
        let previous = read_reply(&part.payload, &part.body).unwrap().1;
        assert_eq!(previous, Response::TooLarge { bytes: data.len(), bytes_max: 1000 });
        fixture.receive(PEER, part.kind, &part.payload, part.body.as_chunks().0);
    }
    assert_eq!(result.try_recv().unwrap(), Ok(data));
}

#[test]
fn arriving_parts_prolong_a_call_only_until_its_deadline() {
    let data = Bytes::from(vec![7; 20_000]);

    for (seconds, expected) in [(60, Ok(data.clone())), (15, Err(NoReply::TimedOut(PEER).into()))] {
        let deadline = Deadline::at(Instant(0).after(Duration::from_secs(seconds)));
        let (mut fixture, result, parts) = call_with_large_reply(deadline, &data);

        for part in parts {
            fixture.pass(Duration::from_secs(1));
            fixture.receive(PEER, part.kind, &part.payload, part.body.as_chunks().0);
        }
        assert_eq!(result.try_recv().unwrap(), expected);
    }
}

/// Returns a core that has sent the first parts of its replies to the calls 1 and 2.
fn with_two_large_replies() -> Fixture {
    let mut fixture = Fixture::with_small_send_buffer();
    fixture.host.cx.config.entry_bytes_max = 1000;

    for number in [1, 2] {
        fixture.receive_call(number, Operation::Application);
        let ticket = fixture.calls.poll_call().unwrap().ticket();
        fixture.calls.incoming.give_back(&fixture.host.cx, ticket);
        fixture.calls.reply(&mut fixture.host.call_view(), ticket, Response::Application(vec![7; 20_000].into()));
    }
    fixture.calls.resume(&mut fixture.host.call_view());
    fixture
}

/// Sends the waiting replies. Returns the call of each frame, and whether that frame is a part.
fn remaining_frames(fixture: &mut Fixture) -> Vec<(u64, bool)> {
    let mut frames = fixture.sent();
    while !fixture.calls.replies.is_empty() {
        fixture.calls.resume(&mut fixture.host.call_view());
        frames.extend(fixture.sent());
    }

    let replies = frames.iter().filter(|frame| frame.kind == FrameKind::CallReply);
    replies.map(|frame| (read_reply(&[], &frame.body).unwrap().0.number, !frame.payload.is_empty())).collect()
}

#[test]
fn parted_replies_are_sent_one_after_the_other() {
    assert_eq!(remaining_frames(&mut with_two_large_replies()), [[(1, true); 20], [(2, true); 20]].concat());
}

#[test]
fn a_started_reply_is_discarded_when_a_connection_may_have_lost_its_parts() {
    for is_dialled in [true, false] {
        let mut fixture = with_two_large_replies();
        fixture.sent();

        let link = if is_dialled { fixture.link_to_peer() } else { FROM_PEER };
        let host = &mut fixture.host.parts;
        fixture.calls.handle_link_down(&mut host.cx, &host.links, link);

        assert_eq!(remaining_frames(&mut fixture), [&[(1, false)][..], &[(2, true); 20]].concat());
    }
}

#[test]
fn a_part_without_a_caller_cancels_the_rest_of_its_reply() {
    let mut fixture = with_two_large_replies();
    let part = fixture.sent().into_iter().find(|frame| frame.kind == FrameKind::CallReply).unwrap();
    fixture.receive(PEER, part.kind, &part.payload, part.body.as_chunks().0);

    let cancellation = fixture.sent().pop().expect("the caller sends a cancellation");
    fixture.receive(PEER, cancellation.kind, &[], cancellation.body.as_chunks().0);

    assert_eq!(remaining_frames(&mut fixture), [(2, true); 20]);
}

#[test]
fn a_shutdown_waits_for_parted_replies_but_not_beyond_their_expiry() {
    for (step_millis, expected) in [(60, 40..=40), (1000, 1..=19)] {
        let mut fixture = with_two_large_replies();
        fixture.host.cx.phase = Phase::Stopping;
        let started = fixture.host.cx.now;

        let mut parts = 0;
        while fixture.calls.is_forwarding(fixture.host.cx.now) {
            parts += fixture.sent_replies().iter().filter(|reply| **reply != Response::Discarded).count();
            fixture.pass(Duration::from_millis(step_millis));
        }

        assert!(expected.contains(&parts), "{parts}");
        assert!(fixture.host.cx.now.since(started) <= fixture.host.cx.config.proposal_timeout);
    }
}

#[test]
fn burst_of_large_replies_keeps_the_send_buffer_short_and_every_caller_gets_a_result() {
    let mut fixture = Fixture::with_small_send_buffer();
    let large = Response::Application(vec![0; 1000].into());
    (1..=20).for_each(|number| fixture.serve(number, Operation::Application, large.clone()));
    let mut replies = Vec::new();
    for _ in 0..10 {
        let sent = fixture.sent_replies();
        assert!(sent.iter().map(|reply| reply.data().len()).sum::<usize>() <= 2000);
        replies.extend(sent);
        fixture.calls.note_sent();
        fixture.calls.end_turn(&mut fixture.host.call_view());
    }
    assert_eq!(replies, [vec![large.clone(); 2], vec![Response::Discarded; 8], vec![large; 10]].concat());
    assert!(!fixture.calls.has_work());
}

#[test]
fn reply_that_waits_too_long_for_a_slow_link_is_reported_to_its_caller() {
    let mut fixture = Fixture::with_small_send_buffer();
    let large = Response::Application(vec![0; 1000].into());
    (1..=5).for_each(|number| fixture.serve(number, Operation::Application, large.clone()));
    fixture.pass(fixture.host.cx.config.proposal_timeout);
    assert_eq!(fixture.sent_replies(), [vec![large; 2], vec![Response::Discarded; 3]].concat());
}

#[test]
fn abandoned_call_gives_back_its_share_of_the_limit() {
    let mut fixture = Fixture::connected(|config| config.proposals_max = 1);
    drop(fixture.call(PEER, "abandoned"));
    fixture.pass(fixture.host.cx.config.heartbeat_interval);
    assert!(is_awaited(&fixture.call(PEER, "next")));
}

#[test]
fn shutdown_gives_the_last_forwarded_reply_time_to_leave() {
    let mut fixture = Fixture::connected(|_| ());
    fixture.serve(1, Operation::Propose(GroupId(1)), Response::ShuttingDown);
    assert!(fixture.calls.is_forwarding(fixture.host.cx.now));
    fixture.pass(fixture.host.cx.config.heartbeat_interval);
    assert!(!fixture.calls.is_forwarding(fixture.host.cx.now));
}

#[test]
fn failed_core_does_not_dial_to_send_a_reply() {
    let mut fixture = Fixture::connected(|_| ());
    fixture.receive_call(1, Operation::Application);
    let ticket = fixture.calls.poll_call().unwrap().ticket();
    let host = &mut fixture.host.parts;
    host.cx.phase = Phase::Failed;
    host.links.close_all_except_heartbeats(&mut host.cx.outputs);
    fixture.calls.handle_served(&mut fixture.host.call_view(), ServedCall { ticket, response: Response::Dropped });
    assert!(!fixture.host.links.knows(PEER, CoreId(0)));
}

#[test]
fn a_shutdown_gives_the_applications_reply_time_to_leave() {
    let mut fixture = Fixture::connected(|_| ());
    fixture.serve(1, Operation::Application, Response::Application("ok".into()));
    assert!(fixture.calls.is_forwarding(fixture.host.cx.now));
}

/// Uses the order of `finish_turn`: `Sent`, `end_turn`, and only then `flush`.
#[test]
fn waiting_reply_is_not_overtaken_by_later_large_replies() {
    let mut fixture = Fixture::with_small_send_buffer();
    let large = |byte: u8| Response::Application(vec![byte; 1000].into());
    (1..=3).for_each(|number| fixture.serve(number, Operation::Application, large(number as u8)));
    let mut replies = Vec::new();
    for round in 0..5 {
        fixture.calls.note_sent();
        fixture.calls.end_turn(&mut fixture.host.call_view());
        replies.extend(fixture.sent_replies());
        (0..2).for_each(|at| fixture.serve(4 + 2 * round + at, Operation::Application, large(9)));
    }
    assert!(replies.contains(&large(3)), "{} later replies went first", replies.len() - 2);
}

#[test]
fn large_call_is_not_starved_by_large_replies() {
    let mut fixture = Fixture::with_small_send_buffer();
    let large = Response::Application(vec![0; 1000].into());
    (1..=8).for_each(|number| fixture.serve(number, Operation::Application, large.clone()));
    let _result = fixture.call(PEER, "x".repeat(1000).leak());
    let mut calls = 0;
    for round in 0..20 {
        calls += fixture.sent_calls().len();
        fixture.calls.note_sent();
        fixture.calls.end_turn(&mut fixture.host.call_view());
        (0..2).for_each(|at| fixture.serve(9 + 2 * round + at, Operation::Application, large.clone()));
    }
    assert_eq!(calls, 1);
}

#[test]
fn reply_on_the_bulk_connection_may_arrive_after_the_message_connection_has_closed() {
    use crate::core::transport::Accepted;
    let mut fixture = Fixture::connected(|_| ());
    let (bulk, host) = (LinkId::accepted(77), &mut fixture.host.parts);
    host.links.handle_up(host.cx.now, bulk, &mut host.cx.outputs);
    host.links.introduce(bulk, CoreId(0), crate::wire::Purpose::Snapshots);
    host.links.set_accepted_state(bulk, Accepted::Up { from: Sender { node: PEER, keeps_promises: true } });
    let result = fixture.call(PEER, "call");
    let id = fixture.sent_calls()[0].0;
    fixture.disconnect(FROM_PEER);
    fixture.receive_reply(PEER, id);
    assert_eq!(result.try_recv(), Ok(Ok("reply".into())));
}

#[test]
fn the_remaining_time_and_a_cancellation_reach_the_receiver() {
    let mut fixture = Fixture::connected(|_| ());
    let at = fixture.host.cx.now.after(Duration::from_secs(1));
    let result = fixture.forward(7, Deadline::at(at).or_drop());
    let Received::Call { ticket, deadline, .. } = fixture.reflect() else { panic!("a call was sent") };
    assert_eq!(deadline, at);

    drop(result);
    fixture.pass(Duration::from_millis(1));
    let Received::Cancellation(group, call) = fixture.reflect() else { panic!("a cancellation was sent") };
    assert_eq!((group, call), (GroupId(7), ticket.id.tag(PEER, ticket.core)));

    let _delayed = fixture.forward(7, Deadline::at(at));
    fixture.host.pass(Duration::from_secs(2));
    assert!(matches!(fixture.reflect(), Received::Call { deadline, .. } if deadline <= fixture.host.cx.now));
}

#[test]
fn a_call_is_not_sent_after_its_caller_has_given_up() {
    let mut fixture = Fixture::new(|_| ());
    let soon = Deadline::at(fixture.host.cx.now.after(Duration::from_millis(1)));
    let _expired = fixture.forward(7, soon);
    drop(fixture.forward(7, Deadline::NONE.or_drop()));

    fixture.host.pass(Duration::from_millis(1));
    fixture.connect(PEER);
    let _late = fixture.forward(7, soon);
    assert_eq!(fixture.sent_calls(), []);
}

#[test]
fn a_group_that_never_replies_leaves_capacity_for_other_groups() {
    let mut fixture = Fixture::connected(|config| config.proposals_max = 90);
    let stuck = [(); 90].map(|()| fixture.forward(7, Deadline::NONE));
    assert_eq!(stuck.iter().filter(|result| is_awaited(result)).count(), 80);
    assert!(is_awaited(&fixture.forward(8, Deadline::NONE)));
}
