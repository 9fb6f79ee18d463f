use super::*;
use crate::core::testing::TestHost;
use crate::wire::{FrameKind, TransferId};
use asyncband::oneshot;
use raftyard_raft::{Body, GroupId, Member, MemberChange};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

const PIECE: u64 = 64 << 10;

/// A leader whose state machine holds about `bytes` bytes, with a learner that needs a snapshot.
fn leader(bytes: usize) -> (Snapshots, TestHost) {
    let mut host = TestHost::with(|config| config.retain_entries = 2);
    host.lead_group(1, &[1], &[2]);
    for _ in 0..bytes / 50_000 {
        host.append_proposal(Instant(u64::MAX), 0, Bytes::from(vec![7; 50_000]), oneshot::channel().0);
        host.settle(0);
    }
    let last = host.replicas[0].raft.last().index;
    host.replicas[0].raft.compact(last).expect("it is applied");
    request_snapshot(host)
}

/// Connects node 2, and queues a snapshot of group 1 for it.
fn request_snapshot(mut host: TestHost) -> (Snapshots, TestHost) {
    host.connect(2);
    host.links.snapshot_link(NodeId(2), GroupId(1));
    host.connect(2);
    let mut snapshots = Snapshots::new(&host.cx.config, 1);
    snapshots.queue_snapshot(&mut host.snapshot_view(), 0, NodeId(2), ReplicaId(2), Term(1));
    (snapshots, host)
}

/// What the sending side has sent in one step.
#[derive(Default)]
struct Step {
    /// The requests for a berth.
    requests: Vec<TransferId>,
    /// The transfers that were started or resumed.
    begun: Vec<TransferId>,
    /// The nodes that have received the requests.
    asked: Vec<NodeId>,
    chunk_bytes: u64,
}

fn step(snapshots: &mut Snapshots, host: &mut TestHost) -> Step {
    snapshots.send_snapshots(&mut host.snapshot_view());

    let mut step = Step::default();
    for frame in host.sent() {
        if frame.kind != FrameKind::SnapshotBegin {
            step.chunk_bytes += frame.payload.len() as u64;
            continue;
        }

        let begin = SnapshotBegin::read(&frame.body).expect("the frame is well-formed");
        if begin.is_request() {
            step.requests.push(begin.transfer);
            step.asked.push(frame.to);
        } else {
            step.begun.push(begin.transfer);
        }
    }
    step
}

/// Runs one sending step. If it requests berths, the receivers reserve them, and a second step follows. Returns the
/// transfers that were started or resumed, and the number of payload bytes sent.
fn send(snapshots: &mut Snapshots, host: &mut TestHost) -> (Vec<TransferId>, u64) {
    let first = step(snapshots, host);
    if first.requests.is_empty() {
        return (first.begun, first.chunk_bytes);
    }

    for (&transfer, &node) in first.requests.iter().zip(&first.asked) {
        let (now, answer) = (host.cx.now, SnapshotAnswer { transfer, said: TransferState::Reserved });
        snapshots.handle_snapshot_answer(&mut host.snapshot_view(), now, node, &answer, &[]);
    }

    let second = step(snapshots, host);
    ([first.begun, second.begun].concat(), first.chunk_bytes + second.chunk_bytes)
}

fn answer(snapshots: &mut Snapshots, host: &mut TestHost, transfer: TransferId, said: TransferState) {
    let now = host.cx.now;
    snapshots.handle_snapshot_answer(
        &mut host.snapshot_view(),
        now,
        NodeId(2),
        &SnapshotAnswer { transfer, said },
        &[],
    );
}

/// Gives these responses to consecutive transfers. Returns the pause after each one in milliseconds.
fn pauses((mut snapshots, mut host): (Snapshots, TestHost), responses: [TransferState; 8]) -> [u128; 8] {
    responses.map(|said| {
        let (begun, _) = send(&mut snapshots, &mut host);
        answer(&mut snapshots, &mut host, begun[0], said);
        let next = snapshots.sending.next_deadline(&host.cx).expect("it is tried again");
        let pause = next.since(host.cx.now);
        assert_eq!(send(&mut snapshots, &mut host).0, [], "not before");
        let now = host.pass(pause);
        snapshots.handle_transfer_deadline(&mut host.snapshot_view(), now);
        snapshots.queue_snapshot(&mut host.snapshot_view(), 0, NodeId(2), ReplicaId(2), Term(1));
        pause.as_millis()
    })
}

#[test]
fn rejected_snapshot_is_retried_with_exponential_backoff() {
    use TransferState::{Busy, Failed};
    let short = [200, 400, 800, 1600, 1600, 1600, 1600, 1600];
    assert_eq!(pauses(leader(0), [Busy; 8]), short);
    assert_eq!(pauses(leader(0), [Failed; 8]), [200, 400, 800, 1600, 3200, 6400, 12_800, 12_800]);
    assert_eq!(pauses(leader(0), [Busy, Busy, Busy, Busy, Busy, Busy, Busy, Failed]), short);
    assert_eq!(pauses(leader_that_adds(MemberChange::AddVoter), [Failed; 8]), short, "commits need this peer");
}

#[test]
fn unacknowledged_bytes_are_limited_by_the_window() {
    let (mut snapshots, mut host) = leader(1_000_000);
    let (begun, bytes) = send(&mut snapshots, &mut host);
    assert_eq!(bytes, WINDOW_CHUNKS * PIECE);
    assert_eq!(send(&mut snapshots, &mut host).1, 0);
    answer(&mut snapshots, &mut host, begun[0], TransferState::Taken(PIECE));
    assert_eq!(send(&mut snapshots, &mut host).1, PIECE);
    answer(&mut snapshots, &mut host, begun[0], TransferState::Taken(u64::MAX));
    assert_eq!((send(&mut snapshots, &mut host).1, host.cx.counters.messages_refused), (0, 1));
}

#[test]
fn only_unacknowledged_chunks_are_resent_after_a_reconnect() {
    let (mut snapshots, mut host) = leader(1_000_000);
    let (begun, _) = send(&mut snapshots, &mut host);
    answer(&mut snapshots, &mut host, begun[0], TransferState::Taken(2 * PIECE));
    let link = snapshots.sending.outgoing[0].link.expect("the connection is up");
    snapshots.handle_transfers_down(link);
    // The next connection is up immediately. Two chunks were in flight, and the window allows two more.
    assert_eq!(send(&mut snapshots, &mut host), (begun, 4 * PIECE));
    assert_eq!(host.cx.counters.snapshots_resumed, 1);
}

#[test]
fn transfer_keeps_its_permit_across_a_reconnect() {
    let (mut snapshots, mut host) = leader(1_000_000);
    host.cx.config.snapshots_out = crate::core::Permits::new(1);
    let (begun, _) = send(&mut snapshots, &mut host);
    let link = snapshots.sending.outgoing[0].link.expect("the connection is up");
    snapshots.handle_transfers_down(link);
    let _of_another_core = host.cx.config.snapshots_out.take();
    assert_eq!(send(&mut snapshots, &mut host).0, begun);
}

#[test]
fn sending_respects_the_rate_limit() {
    let (mut snapshots, mut host) = leader(1_000_000);
    host.cx.config.snapshot_bytes_per_second = 10 * PIECE;
    let (begun, first) = send(&mut snapshots, &mut host);
    answer(&mut snapshots, &mut host, begun[0], TransferState::Taken(first));
    assert_eq!(send(&mut snapshots, &mut host).1, 0);
    assert!(snapshots.sending.next_deadline(&host.cx) < Some(host.cx.now.after(Duration::from_millis(50))));
    host.pass(Duration::from_millis(100));
    assert_eq!(send(&mut snapshots, &mut host).1, PIECE);
}

#[test]
fn stalled_transfer_is_aborted_and_the_peer_is_notified() {
    let (mut snapshots, mut host) = leader(1_000_000);
    send(&mut snapshots, &mut host);
    let timeout = host.cx.config.snapshot_timeout;
    let now = host.pass(timeout);
    snapshots.handle_transfer_deadline(&mut host.snapshot_view(), now);
    assert!(host.sent().iter().any(|frame| frame.kind == FrameKind::SnapshotAbort));
    assert_eq!(snapshots.sending.next_deadline(&host.cx), Some(now.after(RETRY_PAUSE)));
}

#[test]
fn peer_with_all_chunks_gets_extra_time_to_install() {
    let (mut snapshots, mut host) = leader(100_000);
    let (begun, bytes) = send(&mut snapshots, &mut host);
    assert!(bytes < WINDOW_CHUNKS * PIECE, "it was sent at once");
    let timeout = host.cx.config.snapshot_timeout;
    for _ in 1..INSTALL_TIMEOUTS {
        let now = host.pass(timeout);
        snapshots.handle_transfer_deadline(&mut host.snapshot_view(), now);
        assert!(
            host.sent().is_empty() && snapshots.blocks_compaction(&host.parts.cx, &host.parts.replicas, 0),
            "the log is held for the peer"
        );
        assert!(snapshots.sending.next_deadline(&host.cx) > Some(now));
    }
    answer(&mut snapshots, &mut host, begun[0], TransferState::Done);
    assert_eq!(host.cx.counters.snapshots_sent, 1);
}

#[test]
fn slow_installation_does_not_block_other_transfers() {
    let (mut snapshots, mut host) = leader(100_000);
    host.cx.config.snapshots_max = 1;
    host.connect(3);
    host.lead_group(2, &[1], &[3]);
    host.append_proposal(Instant(u64::MAX), 1, Bytes::from_static(b"x"), oneshot::channel().0);
    host.settle(1);
    let last = host.replicas[1].raft.last().index;
    host.replicas[1].raft.compact(last).expect("it is applied");
    host.links.snapshot_link(NodeId(3), GroupId(2));
    host.connect(3);
    assert_eq!(send(&mut snapshots, &mut host).0.len(), 1);
    snapshots.queue_snapshot(&mut host.snapshot_view(), 1, NodeId(3), ReplicaId(3), Term(1));
    assert_eq!(send(&mut snapshots, &mut host).0.len(), 0, "one at a time");
    let now = host.pass(host.cx.config.snapshot_timeout);
    snapshots.handle_transfer_deadline(&mut host.snapshot_view(), now);
    assert_eq!(send(&mut snapshots, &mut host).0.len(), 1);
}

#[test]
fn transfer_is_aborted_if_the_peer_is_not_installing_or_never_finishes() {
    for (speaks, expected) in [(true, 1), (false, INSTALL_TIMEOUTS)] {
        let (mut snapshots, mut host) = leader(100_000);
        send(&mut snapshots, &mut host);
        let given_up = (1..).find(|_| {
            let now = host.pass(host.cx.config.snapshot_timeout);
            if speaks {
                host.replicas[0].raft.send_heartbeats(now);
                host.receive_message(0, 2, 1, Body::HeartbeatAnswer { sent: now, lost: false });
            }
            snapshots.handle_transfer_deadline(&mut host.snapshot_view(), now);
            host.sent().iter().any(|frame| frame.kind == FrameKind::SnapshotAbort)
        });
        assert_eq!(given_up, Some(expected));
    }
}

#[test]
fn transfer_ends_when_the_peer_acknowledges_an_append() {
    let (mut snapshots, mut host) = leader(500_000);
    send(&mut snapshots, &mut host);
    let last = host.replicas[0].raft.last().index;
    host.receive_message(0, 2, 1, Body::AppendAccepted { matched: last });
    let (_, bytes) = send(&mut snapshots, &mut host);
    assert_eq!((bytes, host.cx.counters.snapshots_sent), (0, 1));
    assert!(snapshots.sending.outgoing.is_empty());
}

#[test]
fn log_is_held_after_a_snapshot_only_while_the_peer_catches_up() {
    let (mut snapshots, mut host) = leader(500_000);
    let (begun, _) = send(&mut snapshots, &mut host);
    assert!(snapshots.blocks_compaction(&host.parts.cx, &host.parts.replicas, 0));
    answer(&mut snapshots, &mut host, begun[0], TransferState::Done);
    let timeout = host.cx.config.snapshot_timeout;
    let stored = [(); 3].map(|()| {
        let stored = snapshots.blocks_compaction(&host.parts.cx, &host.parts.replicas, 0);
        let now = host.pass(timeout);
        snapshots.handle_transfer_deadline(&mut host.snapshot_view(), now);
        stored
    });
    assert_eq!(stored, [true, true, false], "the peer accepts no entries after the snapshot");
}

/// A leader that has appended a change which adds replica 2, and that is asked for a snapshot before the change has committed.
fn leader_that_adds(add: fn(Member) -> MemberChange) -> (Snapshots, TestHost) {
    let mut host = TestHost::with(|config| config.retain_entries = 2);
    host.lead_group(1, &[1], &[]);
    let raft = &mut host.replicas[0].raft;
    raft.compact(raft.last().index).expect("it is applied");
    let change = add(Member { replica: ReplicaId(2), node: NodeId(2) });
    raft.change_membership(&[change], Bytes::new()).expect("it leads");
    request_snapshot(host)
}

#[test]
fn snapshot_for_a_new_learner_waits_until_its_addition_is_applied() {
    for add in [MemberChange::AddLearner, MemberChange::AddVoterWhenCaughtUp] {
        let (mut snapshots, mut host) = leader_that_adds(add);
        assert_eq!(send(&mut snapshots, &mut host).0, []);
        host.settle(0);
        assert_eq!(send(&mut snapshots, &mut host).0.len(), 1);
    }
}

#[test]
fn snapshot_does_not_start_during_a_leadership_transfer_to_another_peer() {
    for (successor, started) in [(2, 1), (3, 0)] {
        let mut host = TestHost::new();
        host.lead_group(1, &[1, 2, 3], &[]);
        let last = host.replicas[0].raft.last().index;
        host.receive_message(0, 3, 1, Body::AppendAccepted { matched: last });
        host.settle(0);

        let now = host.cx.now;
        host.replicas[0].raft.compact(last).expect("it is applied");
        host.replicas[0].raft.transfer_leadership(now, ReplicaId(successor)).expect("it is a voter");

        let (mut snapshots, mut host) = request_snapshot(host);
        assert_eq!(send(&mut snapshots, &mut host).0.len(), started);
    }
}

#[test]
fn new_voter_gets_a_snapshot_so_that_its_addition_can_commit() {
    let (mut snapshots, mut host) = leader_that_adds(MemberChange::AddVoter);
    assert_eq!(send(&mut snapshots, &mut host).0.len(), 1);
}

#[test]
fn learner_that_waits_for_its_addition_holds_no_permit() {
    let (mut snapshots, mut host) = leader_that_adds(MemberChange::AddLearner);
    host.cx.config.snapshots_out = crate::core::Permits::new(1);
    assert_eq!(send(&mut snapshots, &mut host).0, []);
    assert!(host.cx.config.snapshots_out.take().is_some());
}

#[test]
fn learner_that_waits_for_its_addition_does_not_delay_other_groups() {
    let (mut snapshots, mut host) = leader_that_adds(MemberChange::AddLearner);
    host.cx.config.snapshots_max = 1;
    assert_eq!(send(&mut snapshots, &mut host).0, []);
    let other = host.lead_group(2, &[1], &[2]);
    let raft = &mut host.replicas[other].raft;
    raft.compact(raft.last().index).expect("it is applied");
    snapshots.queue_snapshot(&mut host.snapshot_view(), other, NodeId(2), ReplicaId(2), Term(1));
    assert_eq!(send(&mut snapshots, &mut host).0.len(), 1);
}

#[test]
fn request_for_a_berth_is_repeated_soon_until_the_receiver_has_replied() {
    let (mut snapshots, mut host) = leader(0);
    host.cx.config.snapshot_timeout = Duration::from_secs(60);
    let requests = step(&mut snapshots, &mut host).requests;

    let repetitions = |snapshots: &mut Snapshots, host: &mut TestHost| {
        [(); 4].map(|()| {
            host.pass(Duration::from_secs(1));
            step(snapshots, host).requests.len()
        })
    };
    assert_eq!(repetitions(&mut snapshots, &mut host), [1, 0, 1, 0]);

    answer(&mut snapshots, &mut host, requests[0], TransferState::Queued);
    assert_eq!(repetitions(&mut snapshots, &mut host), [0; 4]);
}

/// Counts its steps, none of which produces data.
struct Preparing(Arc<AtomicU64>);

impl SnapshotSource for Preparing {
    fn next(&mut self, _: usize) -> std::io::Result<Option<Bytes>> {
        self.0.fetch_add(1, Ordering::Relaxed);
        Ok(Some(Bytes::new()))
    }

    fn is_preparing(&self) -> bool {
        true
    }
}

/// Returns the number of steps in 100 turns that are a millisecond apart, after the transfer has waited for `waited`.
fn steps_of_preparation(pace: u64, waited: Duration) -> u64 {
    let (mut snapshots, mut host) = leader(1_000_000);
    let (begun, bytes) = send(&mut snapshots, &mut host);
    answer(&mut snapshots, &mut host, begun[0], TransferState::Taken(bytes));

    let steps = Arc::new(AtomicU64::new(0));
    let out = &mut snapshots.sending.outgoing[0];
    out.source = Contained::new(Box::new(Preparing(Arc::clone(&steps))));
    out.rest.clear();

    host.cx.snapshot_pace = pace;
    host.pass(waited);
    for _ in 0..100 {
        let before = steps.load(Ordering::Relaxed);
        let now = host.pass(Duration::from_millis(1));
        send(&mut snapshots, &mut host);

        let wakes_soon = snapshots.sending.next_deadline(&host.cx).is_some_and(|at| at <= now.after(TICK));
        assert!(steps.load(Ordering::Relaxed) > before || wakes_soon, "no event would resume the preparation");
    }

    steps.load(Ordering::Relaxed)
}

#[test]
fn the_pace_spreads_out_the_preparation_of_a_source() {
    let steps = [u64::MAX, 50 << 20, 1].map(|pace| steps_of_preparation(pace, Duration::ZERO));
    assert_eq!(steps, [100, 20, 5]);
}

#[test]
fn the_pace_never_delays_a_preparation_until_its_timeout() {
    let timeout = TestHost::new().cx.config.snapshot_timeout;
    assert_eq!(steps_of_preparation(1, timeout / 2), 100);
}

#[test]
fn a_withdrawn_snapshot_is_sent_again_and_does_not_stop_its_replica() {
    struct Closed;

    impl SnapshotSource for Closed {
        fn next(&mut self, _: usize) -> std::io::Result<Option<Bytes>> {
            Err(std::io::Error::other(crate::engine::Withdrawn("the disk is full".to_owned())))
        }
    }

    let (mut snapshots, mut host) = leader(5_000_000);
    send(&mut snapshots, &mut host);

    let out = &mut snapshots.sending.outgoing[0];
    out.source = Contained::new(Box::new(Closed));
    out.rest = Bytes::new();
    out.taken = out.sent;
    step(&mut snapshots, &mut host);

    assert!(host.replicas[0].runs());
    assert_eq!((snapshots.sending.outgoing.len(), snapshots.sending.due.len()), (0, 1));
}
