use super::*;
use crate::core::testing::TestHost;
use crate::wire::{FrameKind, TransferId};
use raftyard_raft::{Body, GroupId};

const PIECE: u64 = 64 << 10;

/// The leader of a group with so many bytes, and a learner that needs a snapshot.
fn leader(bytes: usize) -> (Snapshots, TestHost) {
    let mut host = TestHost::with(|config| config.retain_entries = 2);
    host.lead_group(1, &[1], &[2]);
    for _ in 0..bytes / 50_000 {
        host.take_proposal(Instant(u64::MAX), 0, Bytes::from(vec![7; 50_000]), oneshot::channel().0);
        host.settle(0);
    }
    let last = host.groups[0].raft.last().index;
    host.groups[0].raft.compact(last).expect("it is applied");
    host.connect(2);
    host.links.snapshot_link(NodeId(2), GroupId(1));
    host.connect(2);
    let mut snapshots = Snapshots::new(1);
    snapshots.want_snapshot(&mut host, 0, NodeId(2), ReplicaId(2), Term(1));
    (snapshots, host)
}

/// What is sent now: transfers that begin, and bytes.
fn send(snapshots: &mut Snapshots, host: &mut TestHost) -> (Vec<TransferId>, u64) {
    snapshots.send_snapshots(host);
    let sent = host.sent();
    let begun = sent.iter().filter(|frame| frame.kind == FrameKind::SnapshotBegin);
    let begun = begun.map(|frame| SnapshotBegin::read(&frame.body).expect("it can be read").transfer).collect();
    (begun, sent.iter().map(|frame| frame.payload.len() as u64).sum())
}

fn answer(snapshots: &mut Snapshots, host: &mut TestHost, transfer: TransferId, said: Said) {
    let now = host.cx.now;
    snapshots.handle_snapshot_answer(host, now, NodeId(2), &SnapshotAnswer { transfer, said });
}

#[test]
fn a_peer_that_takes_no_snapshot_is_offered_one_ever_more_seldom() {
    let busy = [200, 400, 800, 1600, 1600, 1600, 1600, 1600];
    let failed = [200, 400, 800, 1600, 3200, 6400, 12_800, 12_800];
    for (said, expected) in [(Said::Busy, busy), (Said::Failed, failed)] {
        let (mut snapshots, mut host) = leader(0);
        let pauses = expected.map(|_| {
            let (begun, _) = send(&mut snapshots, &mut host);
            answer(&mut snapshots, &mut host, begun[0], said);
            let next = snapshots.sending.next_deadline(&host.cx).expect("it is tried again");
            let pause = next.since(host.cx.now);
            assert_eq!(send(&mut snapshots, &mut host).0, [], "not before");
            let now = host.pass(pause);
            snapshots.handle_transfer_deadline(&mut host, now);
            snapshots.want_snapshot(&mut host, 0, NodeId(2), ReplicaId(2), Term(1));
            pause.as_millis()
        });
        assert_eq!(pauses, expected);
    }
}

#[test]
fn only_so_much_is_sent_ahead_of_what_the_peer_has_taken() {
    let (mut snapshots, mut host) = leader(1_000_000);
    let (begun, bytes) = send(&mut snapshots, &mut host);
    assert_eq!(bytes, WINDOW_CHUNKS * PIECE);
    assert_eq!(send(&mut snapshots, &mut host).1, 0);
    answer(&mut snapshots, &mut host, begun[0], Said::Taken(PIECE));
    assert_eq!(send(&mut snapshots, &mut host).1, PIECE);
    answer(&mut snapshots, &mut host, begun[0], Said::Taken(u64::MAX));
    assert_eq!((send(&mut snapshots, &mut host).1, host.cx.counters.messages_refused), (0, 1));
}

#[test]
fn a_broken_connection_costs_what_was_on_its_way() {
    let (mut snapshots, mut host) = leader(1_000_000);
    let (begun, _) = send(&mut snapshots, &mut host);
    answer(&mut snapshots, &mut host, begun[0], Said::Taken(2 * PIECE));
    let link = snapshots.sending.outgoing[0].link.expect("it stands");
    snapshots.handle_transfers_down(link);
    // The next one stands at once. Two chunks were on their way, and there is room for two more.
    assert_eq!(send(&mut snapshots, &mut host), (begun, 4 * PIECE));
    assert_eq!(host.cx.counters.snapshots_resumed, 1);
}

#[test]
fn a_transfer_goes_on_after_a_broken_connection_though_others_wait_for_its_permit() {
    let (mut snapshots, mut host) = leader(1_000_000);
    host.cx.config.snapshots_out = crate::core::Permits::new(1);
    let (begun, _) = send(&mut snapshots, &mut host);
    let link = snapshots.sending.outgoing[0].link.expect("it stands");
    snapshots.handle_transfers_down(link);
    let _of_another_core = host.cx.config.snapshots_out.take();
    assert_eq!(send(&mut snapshots, &mut host).0, begun);
}

#[test]
fn a_core_sends_so_many_bytes_in_a_second() {
    let (mut snapshots, mut host) = leader(1_000_000);
    host.cx.config.snapshot_bytes_per_second = 10 * PIECE;
    let (begun, first) = send(&mut snapshots, &mut host);
    answer(&mut snapshots, &mut host, begun[0], Said::Taken(first));
    assert_eq!(send(&mut snapshots, &mut host).1, 0);
    assert!(snapshots.sending.next_deadline(&host.cx) < Some(host.cx.now.after(Duration::from_millis(50))));
    host.pass(Duration::from_millis(100));
    assert_eq!(send(&mut snapshots, &mut host).1, PIECE);
}

#[test]
fn a_snapshot_that_moves_no_more_is_given_up_and_said_so() {
    let (mut snapshots, mut host) = leader(1_000_000);
    send(&mut snapshots, &mut host);
    let timeout = host.cx.config.snapshot_timeout;
    let now = host.pass(timeout);
    snapshots.handle_transfer_deadline(&mut host, now);
    assert!(host.sent().iter().any(|frame| frame.kind == FrameKind::SnapshotAbort));
    assert_eq!(snapshots.sending.next_deadline(&host.cx), Some(now.after(RETRY_PAUSE)));
}

#[test]
fn a_peer_that_was_sent_everything_has_time_to_install_it() {
    let (mut snapshots, mut host) = leader(100_000);
    let (begun, bytes) = send(&mut snapshots, &mut host);
    assert!(bytes < WINDOW_CHUNKS * PIECE, "it was sent at once");
    let timeout = host.cx.config.snapshot_timeout;
    for _ in 1..INSTALL_TIMEOUTS {
        let now = host.pass(timeout);
        snapshots.handle_transfer_deadline(&mut host, now);
        assert!(host.sent().is_empty() && snapshots.keeps_log(&host, 0), "its log goes on from there");
        assert!(snapshots.sending.next_deadline(&host.cx) > Some(now));
    }
    answer(&mut snapshots, &mut host, begun[0], Said::Done);
    assert_eq!(host.cx.counters.snapshots_sent, 1);
}

#[test]
fn a_peer_that_takes_long_to_install_a_snapshot_keeps_no_other_from_one() {
    let (mut snapshots, mut host) = leader(100_000);
    host.cx.config.snapshots_max = 1;
    host.connect(3);
    host.lead_group(2, &[1], &[3]);
    host.take_proposal(Instant(u64::MAX), 1, Bytes::from_static(b"x"), oneshot::channel().0);
    host.settle(1);
    let last = host.groups[1].raft.last().index;
    host.groups[1].raft.compact(last).expect("it is applied");
    host.links.snapshot_link(NodeId(3), GroupId(2));
    host.connect(3);
    assert_eq!(send(&mut snapshots, &mut host).0.len(), 1);
    snapshots.want_snapshot(&mut host, 1, NodeId(3), ReplicaId(3), Term(1));
    assert_eq!(send(&mut snapshots, &mut host).0.len(), 0, "one at a time");
    let now = host.pass(host.cx.config.snapshot_timeout);
    snapshots.handle_transfer_deadline(&mut host, now);
    assert_eq!(send(&mut snapshots, &mut host).0.len(), 1);
}

#[test]
fn a_peer_that_installs_nothing_or_takes_for_ever_is_sent_another() {
    for (speaks, expected) in [(true, 1), (false, INSTALL_TIMEOUTS)] {
        let (mut snapshots, mut host) = leader(100_000);
        send(&mut snapshots, &mut host);
        let given_up = (1..).find(|_| {
            let now = host.pass(host.cx.config.snapshot_timeout);
            if speaks {
                host.groups[0].raft.send_heartbeats(now);
                host.hear(0, 2, 1, Body::HeartbeatAnswer { sent: now, lost: false });
            }
            snapshots.handle_transfer_deadline(&mut host, now);
            host.sent().iter().any(|frame| frame.kind == FrameKind::SnapshotAbort)
        });
        assert_eq!(given_up, Some(expected));
    }
}

#[test]
fn a_transfer_ends_when_the_protocol_hears_that_its_peer_goes_on() {
    let (mut snapshots, mut host) = leader(500_000);
    send(&mut snapshots, &mut host);
    let last = host.groups[0].raft.last().index;
    host.hear(0, 2, 1, Body::AppendAccepted { matched: last });
    let (_, bytes) = send(&mut snapshots, &mut host);
    assert_eq!((bytes, host.cx.counters.snapshots_sent), (0, 1));
    assert!(snapshots.sending.outgoing.is_empty());
}

#[test]
fn the_log_is_kept_for_who_took_a_snapshot_as_long_as_it_catches_up() {
    let (mut snapshots, mut host) = leader(500_000);
    let (begun, _) = send(&mut snapshots, &mut host);
    assert!(snapshots.keeps_log(&host, 0));
    answer(&mut snapshots, &mut host, begun[0], Said::Done);
    let timeout = host.cx.config.snapshot_timeout;
    let kept = [(); 3].map(|()| {
        let kept = snapshots.keeps_log(&host, 0);
        let now = host.pass(timeout);
        snapshots.handle_transfer_deadline(&mut host, now);
        kept
    });
    assert_eq!(kept, [true, true, false], "it takes nothing of what came behind the snapshot");
}
