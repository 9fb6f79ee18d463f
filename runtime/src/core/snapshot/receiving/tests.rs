use super::*;
use crate::core::group::replica::Snapshot;
use crate::core::testing::{Forgetful, TestHost};
use crate::wire::{SnapshotChunk, SnapshotEnd};
use raftyard_raft::Base;
use raftyard_raft::{Configuration, GroupId, ReplicaId, Term};
use std::sync::Arc;

/// A follower of node 2, and a snapshot for it.
fn follower(groups: u64) -> (Snapshots, TestHost) {
    let mut host = TestHost::with(|config| config.snapshots_max = 1);
    for group in 1..=groups {
        host.add_group(group, &[1, 2, 3], &[]);
    }
    host.connect(2);
    host.connect(3);
    (Snapshots::new(1), host)
}

fn begin(snapshots: &mut Snapshots, host: &mut TestHost, group: u64, from: u64, term: u64) -> LinkId {
    let configuration = Arc::clone(host.groups[0].raft.configuration());
    let position = LogPosition { index: LogIndex(10), term: Term(1) };
    let base = Base { position, configuration, configuration_index: LogIndex(0) };
    let (from, to, transfer) = (ReplicaId(from), ReplicaId(1), TransferId(from));
    let begin = SnapshotBegin { transfer, group: GroupId(group), from, to, term: Term(term), base };
    let sender = Sender { node: NodeId(from.0), keeps_promises: true };
    let (now, link) = (host.cx.now, LinkId::accepted(from.0));
    snapshots.handle_snapshot_begin(host, now, link, sender, begin);
    link
}

fn piece(snapshots: &mut Snapshots, host: &mut TestHost, link: LinkId, offset: u64, piece: &[u8]) {
    let (now, transfer) = (host.cx.now, TransferId(2));
    snapshots.handle_snapshot_chunk(host, now, link, SnapshotChunk { transfer, offset }, piece);
}

/// The last piece came. What the sender is told at last, and what the machine holds.
fn end(snapshots: &mut Snapshots, host: &mut TestHost, link: LinkId, whole: &[u8]) -> (Vec<Said>, Bytes) {
    let (now, transfer, checksum) = (host.cx.now, TransferId(2), crc32c::crc32c(whole));
    snapshots.handle_snapshot_end(host, now, link, &SnapshotEnd { transfer, bytes: whole.len() as u64, checksum });
    snapshots.receive_snapshots(host);
    let Ok(Snapshot::OnCore(_, mut source)) =
        host.groups[0].snapshot(Base::initial(Arc::new(Configuration::joining())))
    else {
        panic!()
    };
    let held = source.next(usize::MAX).expect("it is in memory");
    (said(host), held.unwrap_or_default())
}

fn said(host: &mut TestHost) -> Vec<Said> {
    let answers = host.sent().into_iter().filter(|frame| frame.kind == FrameKind::SnapshotAnswer);
    answers.map(|frame| SnapshotAnswer::read(&frame.body).expect("it can be read").said).collect()
}

#[test]
fn a_whole_snapshot_takes_the_place_of_the_machine() {
    let (mut snapshots, mut host) = follower(1);
    let link = begin(&mut snapshots, &mut host, 1, 2, 1);
    piece(&mut snapshots, &mut host, link, 0, b"one");
    snapshots.receive_snapshots(&mut host);
    assert_eq!(said(&mut host), [Said::Taken(3)]);
    // The sender could not know that, and says it once more.
    piece(&mut snapshots, &mut host, link, 0, b"one");
    piece(&mut snapshots, &mut host, link, 3, b"two");
    let (said, held) = end(&mut snapshots, &mut host, link, b"onetwo");
    assert_eq!((&said[..], &held[..]), (&[Said::Taken(6), Said::Done][..], &b"onetwo"[..]));
    assert_eq!(host.groups[0].raft.applied(), LogIndex(10));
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
fn what_was_damaged_on_the_way_changes_nothing() {
    let (mut snapshots, mut host) = follower(1);
    let link = begin(&mut snapshots, &mut host, 1, 2, 1);
    piece(&mut snapshots, &mut host, link, 0, b"one");
    let (said, held) = end(&mut snapshots, &mut host, link, b"onf");
    assert_eq!((&said[..], &held[..]), (&[Said::Failed][..], &b""[..]));
    assert_eq!(host.groups[0].raft.applied(), LogIndex(0));
}

#[test]
fn a_late_leader_ends_nothing_that_comes_from_the_next() {
    let (mut snapshots, mut host) = follower(1);
    let link = begin(&mut snapshots, &mut host, 1, 2, 5);
    begin(&mut snapshots, &mut host, 1, 3, 4);
    assert_eq!(said(&mut host), [Said::Failed]);
    piece(&mut snapshots, &mut host, link, 0, b"one");
    assert_eq!(end(&mut snapshots, &mut host, link, b"one").1, b"one"[..]);
}

#[test]
fn a_sender_is_told_when_its_snapshot_comes_to_nothing() {
    let (mut snapshots, mut host) = follower(1);
    let link = begin(&mut snapshots, &mut host, 1, 2, 1);
    piece(&mut snapshots, &mut host, link, 0, b"one");
    // The group stops: the disk lost something, or its machine failed.
    snapshots.drop_snapshots(&mut host, 0);
    assert_eq!(said(&mut host), [Said::Failed]);
    let mut host = TestHost::new();
    host.cx.machines = Arc::new(|_| Forgetful);
    host.add_group(1, &[1, 2, 3], &[]);
    host.connect(2);
    let link = begin(&mut snapshots, &mut host, 1, 2, 1);
    piece(&mut snapshots, &mut host, link, 0, b"one");
    let (now, transfer, checksum) = (host.cx.now, TransferId(2), crc32c::crc32c(b"one"));
    snapshots.handle_snapshot_end(&mut host, now, link, &SnapshotEnd { transfer, bytes: 3, checksum });
    snapshots.receive_snapshots(&mut host);
    assert_eq!(said(&mut host), [Said::Taken(3), Said::Failed]);
}

#[test]
fn the_last_word_is_kept_for_as_long_as_a_sender_waits_for_it() {
    let (mut snapshots, mut host) = (Snapshots::new(1), TestHost::new());
    host.add_group(1, &[1, 2, 3], &[]);
    let link = begin(&mut snapshots, &mut host, 1, 2, 1);
    piece(&mut snapshots, &mut host, link, 1, b"one");
    host.connect(2);
    let timeout = host.cx.config.snapshot_timeout;
    let now = host.pass(timeout * (INSTALL_TIMEOUTS - 1));
    snapshots.answer_again(&mut host, now, NodeId(2), Some(CoreId(0)));
    assert_eq!(said(&mut host), [Said::Failed]);
}

#[test]
fn whoever_comes_when_all_places_are_taken_is_told_to_come_again() {
    let (mut snapshots, mut host) = follower(2);
    let link = begin(&mut snapshots, &mut host, 1, 2, 1);
    begin(&mut snapshots, &mut host, 2, 3, 1);
    assert_eq!(said(&mut host), [Said::Busy]);
    snapshots.handle_transfers_down(link);
    begin(&mut snapshots, &mut host, 2, 3, 1);
    assert_eq!(said(&mut host), [Said::Failed], "whose connection broke, has no place before others");
    assert!(snapshots.is_receiving(1));
}

#[test]
fn a_transfer_goes_on_over_the_next_connection() {
    let (mut snapshots, mut host) = follower(1);
    let link = begin(&mut snapshots, &mut host, 1, 2, 1);
    piece(&mut snapshots, &mut host, link, 0, b"one");
    snapshots.receive_snapshots(&mut host);
    said(&mut host);
    snapshots.handle_transfers_down(link);
    let link = begin(&mut snapshots, &mut host, 1, 2, 1);
    assert_eq!(said(&mut host), [Said::Taken(3)], "the first answer may be lost");
    piece(&mut snapshots, &mut host, link, 0, b"one");
    piece(&mut snapshots, &mut host, link, 3, b"two");
    assert_eq!(end(&mut snapshots, &mut host, link, b"onetwo").1, b"onetwo"[..]);
}
