use super::*;
use crate::core::group::replica::Snapshot;
use crate::core::testing::TestHost;
use crate::core::testing::machine::Forgetful;
use crate::wire::FrameKind;
use crate::wire::{SnapshotChunk, SnapshotEnd};
use raftyard_raft::{Base, Configuration, Member, ReplicaId, Term};
use std::sync::Arc;

/// A core with `groups` followers and one berth for incoming snapshots, connected to nodes 2 and 3.
fn follower(groups: u64) -> (Snapshots, TestHost) {
    let mut host = TestHost::with(|config| config.snapshots_max = 1);
    for group in 1..=groups {
        host.add_group(group, &[1, 2, 3], &[]);
    }
    host.connect(2);
    host.connect(3);
    (Snapshots::new(&host.cx.config, 1), host)
}

fn begin(snapshots: &mut Snapshots, host: &mut TestHost, group: u64, from: u64, term: u64) -> LinkId {
    let configuration = Arc::clone(host.replicas[0].raft.configuration());
    let position = LogPosition { index: LogIndex(10), term: Term(1) };
    let base = Base { position, configuration, configuration_index: LogIndex(0) };
    let (from, to, transfer) = (ReplicaId(from), ReplicaId(1), TransferId(from));
    let begin = SnapshotBegin { transfer, group: GroupId(group), from, to, term: Term(term), base };
    let sender = Sender { node: NodeId(from.0), keeps_promises: true };
    let (now, link) = (host.cx.now, LinkId::accepted(from.0));
    snapshots.handle_snapshot_begin(&mut host.snapshot_view(), now, link, sender, begin);
    link
}

fn piece(snapshots: &mut Snapshots, host: &mut TestHost, link: LinkId, offset: u64, piece: &[u8]) {
    let (now, transfer) = (host.cx.now, TransferId(2));
    snapshots.handle_snapshot_chunk(&mut host.snapshot_view(), now, link, SnapshotChunk { transfer, offset }, piece);
}

/// Ends the transfer. Returns the final responses to the sender, and the contents of the state machine.
fn end(snapshots: &mut Snapshots, host: &mut TestHost, link: LinkId, whole: &[u8]) -> (Vec<TransferState>, Bytes) {
    let (now, transfer, checksum) = (host.cx.now, TransferId(2), crc32c::crc32c(whole));
    snapshots.handle_snapshot_end(
        &mut host.snapshot_view(),
        now,
        link,
        &SnapshotEnd { transfer, bytes: whole.len() as u64, checksum },
    );
    snapshots.receive_snapshots(&mut host.snapshot_view());
    let Ok(Snapshot::OnCore(_, mut source)) =
        host.replicas[0].snapshot(Base::initial(Arc::new(Configuration::joining())))
    else {
        panic!()
    };
    let held = source.next(usize::MAX).expect("it is in memory");
    (said(host), held.unwrap_or_default())
}

fn said(host: &mut TestHost) -> Vec<TransferState> {
    let answers = host.sent().into_iter().filter(|frame| frame.kind == FrameKind::SnapshotAnswer);
    answers.map(|frame| SnapshotAnswer::read(&frame.body).expect("the frame is well-formed").said).collect()
}

#[test]
fn complete_snapshot_replaces_the_state_machine() {
    let (mut snapshots, mut host) = follower(1);
    let link = begin(&mut snapshots, &mut host, 1, 2, 1);
    piece(&mut snapshots, &mut host, link, 0, b"one");
    snapshots.receive_snapshots(&mut host.snapshot_view());
    assert_eq!(said(&mut host), [TransferState::Taken(3)]);
    // The sender has not seen the acknowledgement, and resends the chunk.
    piece(&mut snapshots, &mut host, link, 0, b"one");
    piece(&mut snapshots, &mut host, link, 3, b"two");
    let (said, held) = end(&mut snapshots, &mut host, link, b"onetwo");
    assert_eq!((&said[..], &held[..]), (&[TransferState::Taken(6), TransferState::Done][..], &b"onetwo"[..]));
    assert_eq!(host.replicas[0].raft.applied(), LogIndex(10));
}

#[test]
fn a_sender_may_have_larger_chunks_than_this_node() {
    let (mut snapshots, mut host) = follower(1);
    host.cx.config.entry_bytes_max = 2;
    let link = begin(&mut snapshots, &mut host, 1, 2, 1);
    piece(&mut snapshots, &mut host, link, 0, b"state");
    assert_eq!(end(&mut snapshots, &mut host, link, b"state").1, "state");
}

#[test]
fn snapshot_with_a_wrong_checksum_is_not_installed() {
    let (mut snapshots, mut host) = follower(1);
    let link = begin(&mut snapshots, &mut host, 1, 2, 1);
    piece(&mut snapshots, &mut host, link, 0, b"one");
    let (said, held) = end(&mut snapshots, &mut host, link, b"onf");
    assert_eq!((&said[..], &held[..]), (&[TransferState::Failed][..], &b""[..]));
    assert_eq!(host.replicas[0].raft.applied(), LogIndex(0));
}

#[test]
fn snapshot_from_an_earlier_term_does_not_abort_the_current_transfer() {
    let (mut snapshots, mut host) = follower(1);
    let link = begin(&mut snapshots, &mut host, 1, 2, 5);
    begin(&mut snapshots, &mut host, 1, 3, 4);
    assert_eq!(said(&mut host), [TransferState::Failed]);
    piece(&mut snapshots, &mut host, link, 0, b"one");
    assert_eq!(end(&mut snapshots, &mut host, link, b"one").1, b"one"[..]);
}

#[test]
fn sender_is_notified_when_its_snapshot_is_not_installed() {
    let (mut snapshots, mut host) = follower(1);
    let link = begin(&mut snapshots, &mut host, 1, 2, 1);
    piece(&mut snapshots, &mut host, link, 0, b"one");
    // The group stops, as it would after a data loss or a state machine failure.
    snapshots.drop_snapshots(&mut host.snapshot_view(), 0);
    assert_eq!(said(&mut host), [TransferState::Failed]);
    let mut host = TestHost::new();
    host.cx.machines = Arc::new(|_| Forgetful);
    host.add_group(1, &[1, 2, 3], &[]);
    host.connect(2);
    let link = begin(&mut snapshots, &mut host, 1, 2, 1);
    piece(&mut snapshots, &mut host, link, 0, b"one");
    let (now, transfer, checksum) = (host.cx.now, TransferId(2), crc32c::crc32c(b"one"));
    snapshots.handle_snapshot_end(&mut host.snapshot_view(), now, link, &SnapshotEnd { transfer, bytes: 3, checksum });
    snapshots.receive_snapshots(&mut host.snapshot_view());
    assert_eq!(said(&mut host), [TransferState::Taken(3), TransferState::Failed]);
}

#[test]
fn snapshot_that_the_protocol_rejects_is_not_reported_as_done() {
    let mut host = TestHost::new();
    let member = |replica, node| Member { replica: ReplicaId(replica), node };
    let members = vec![member(1, NodeId(1)), member(2, NodeId(2).placeholder())];
    host.add_replica(1, Configuration::with_learners(members, Vec::new()).expect("distinct nodes"));
    host.connect(2);

    // This replica has not bound the sender's member to a node yet.
    let mut snapshots = Snapshots::new(&host.cx.config, 1);
    let link = begin(&mut snapshots, &mut host, 1, 2, 1);
    piece(&mut snapshots, &mut host, link, 0, b"one");

    let (said, held) = end(&mut snapshots, &mut host, link, b"one");
    assert_eq!((said.last(), &held[..]), (Some(&TransferState::Failed), &b""[..]));
}

#[test]
fn final_response_is_kept_until_the_sender_would_time_out() {
    let mut host = TestHost::new();
    let mut snapshots = Snapshots::new(&host.cx.config, 1);
    host.add_group(1, &[1, 2, 3], &[]);
    let link = begin(&mut snapshots, &mut host, 1, 2, 1);
    piece(&mut snapshots, &mut host, link, 1, b"one");
    host.connect(2);
    let timeout = host.cx.config.snapshot_timeout;
    let now = host.pass(timeout * (INSTALL_TIMEOUTS - 1));
    snapshots.resend_responses(
        &mut host.parts.cx,
        &mut host.parts.replicas,
        &mut host.parts.links.outbox(),
        now,
        NodeId(2),
        Some(CoreId(0)),
    );
    assert_eq!(said(&mut host), [TransferState::Failed]);
}

#[test]
fn sender_is_rejected_as_busy_unless_a_disconnected_transfer_can_be_evicted() {
    let (mut snapshots, mut host) = follower(2);
    let link = begin(&mut snapshots, &mut host, 1, 2, 1);
    begin(&mut snapshots, &mut host, 2, 3, 1);
    assert_eq!(said(&mut host), [TransferState::Busy]);
    snapshots.handle_transfers_down(link);
    begin(&mut snapshots, &mut host, 2, 3, 1);
    assert_eq!(said(&mut host), [TransferState::Failed], "the disconnected transfer is evicted");
    assert!(snapshots.is_receiving(1));
}

#[test]
fn transfer_resumes_on_a_new_connection() {
    let (mut snapshots, mut host) = follower(1);
    let link = begin(&mut snapshots, &mut host, 1, 2, 1);
    piece(&mut snapshots, &mut host, link, 0, b"one");
    snapshots.receive_snapshots(&mut host.snapshot_view());
    said(&mut host);
    snapshots.handle_transfers_down(link);
    let link = begin(&mut snapshots, &mut host, 1, 2, 1);
    assert_eq!(said(&mut host), [TransferState::Taken(3)], "the first answer may be lost");
    piece(&mut snapshots, &mut host, link, 0, b"one");
    piece(&mut snapshots, &mut host, link, 3, b"two");
    assert_eq!(end(&mut snapshots, &mut host, link, b"onetwo").1, b"onetwo"[..]);
}
