//! Encodes the frames that a test sends when it acts as node 2, which hosts replica 2 of group 1.

use super::requests::member;
use raftyard_raft::{
    Base, Body, Configuration, Entry, EntryKind, GroupId, LogIndex, LogPosition, Message, NodeId, ReplicaId, Term,
};
use raftyard_runtime::core::port::{CoreId, Input};
use raftyard_runtime::request::Request;
use raftyard_runtime::wire::{
    BatchWriter, Frame, FrameKind, Hello, Introduction, Purpose, ReplacementAnswer, SnapshotBegin, SnapshotChunk,
    SnapshotEnd, TransferId, Welcome, finish_frame, format_descriptor, start_frame,
};
use raftyard_storage::incarnations::{BootIds, Lineage};
use raftyard_storage::wal::StoreId;
use std::sync::Arc;

const TRANSFER: TransferId = TransferId(9);

pub(crate) fn encode(kind: FrameKind, payload: &[u8], write_body: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
    let (mut frame, mut body) = (Vec::new(), Vec::new());
    write_body(&mut body);
    let start = start_frame(&mut frame);
    frame.extend_from_slice(payload);
    finish_frame(&mut frame, start, kind, &body);
    frame
}

/// Encodes a batch that contains one Raft message.
pub(crate) fn message(message: &Message<'_>) -> Vec<u8> {
    let (mut writer, mut frame) = (BatchWriter::default(), Vec::new());
    writer.push(&mut frame, message);
    writer.finish(&mut frame);
    frame
}

/// An append of one command from replica 2, which leads in term 5. It commits all entries up to that command.
pub(crate) fn append(group: GroupId, index: u64, command: &'static [u8]) -> Vec<u8> {
    append_with_commit(group, index, index, command)
}

pub(crate) fn append_with_commit(group: GroupId, index: u64, commit: u64, command: &'static [u8]) -> Vec<u8> {
    let entries = [Entry { term: Term(5), index: LogIndex(index), kind: EntryKind::Command, data: command.into() }];
    let previous = LogPosition { index: LogIndex(index - 1), term: Term(if index == 1 { 0 } else { 5 }) };
    let body = Body::Append { previous, commit: LogIndex(commit), entries: (&entries, &[]) };
    message(&Message { group, from: ReplicaId(2), to: ReplicaId(1), term: Term(5), body })
}

/// Returns the body of the `Hello` frame that node 2 sends to the first core of node 1.
pub(crate) fn hello_body(purpose: Purpose) -> Hello {
    Hello {
        format: format_descriptor(),
        cluster: 1,
        node: NodeId(2),
        core: CoreId(0),
        cores: 1,
        store: StoreId(2),
        boot: 1,
        to_node: NodeId(1),
        to_core: CoreId(0),
        entry_bytes_max: 4096,
        frame_bytes_max: 1 << 20,
        promise_nanos: 0,
        purpose,
    }
}

/// Returns the payload of a hello or a welcome from a node that does not number its startups.
pub(crate) fn introduction() -> Vec<u8> {
    Introduction::new(0, BootIds::UNKNOWN, Default::default()).encode()
}

pub(crate) fn hello(purpose: Purpose, to_core: CoreId) -> Vec<u8> {
    encode(FrameKind::Hello, &introduction(), |body| Hello { to_core, ..hello_body(purpose) }.write(body))
}

/// Tells a core that another core of its node has confirmed the process that sends [`hello`], which saves the probe.
pub(crate) fn confirmation() -> Input<'static> {
    let lineage = Lineage::new(1, 1, BootIds::UNKNOWN).expect("the start has a number");
    Input::Mail(Request::Met { node: NodeId(2), lineage: Box::new(lineage) })
}

/// Returns the welcome of the process that sends this hello.
pub(crate) fn welcome_of(hello: &[u8]) -> Vec<u8> {
    let (frame, _) = Frame::parse(hello, hello.len()).expect("a frame").expect("a complete frame");
    let Hello { node, core, cores, store, boot, .. } = Hello::read(frame.body).expect("a hello");

    encode(FrameKind::Welcome, frame.payload, |body| Welcome { node, core, cores, store, boot }.write(body))
}

/// Like `hello`, but with a startup number. `earlier_boots` contains the boot ids of the earlier startups, oldest first.
pub(crate) fn hello_with_startup(number: u64, earlier_boots: &[u64], boot: u64) -> Vec<u8> {
    let names = earlier_boots.iter().fold(BootIds::UNKNOWN, |names, boot| names.and(*boot)).and(boot);
    let payload = Introduction::new(number, names, Default::default()).encode();
    encode(FrameKind::Hello, &payload, |body| Hello { boot, ..hello_body(Purpose::Messages) }.write(body))
}

/// Starts a snapshot up to index 70, from the leader of term 5.
pub(crate) fn snapshot_begin(to: ReplicaId) -> Vec<u8> {
    snapshot_begin_at(to, LogIndex(70))
}

pub(crate) fn snapshot_begin_at(to: ReplicaId, index: LogIndex) -> Vec<u8> {
    let base = Base {
        position: LogPosition { index, term: Term(4) },
        configuration: Arc::new(Configuration::new(vec![member(1), member(2)]).expect("distinct nodes")),
        configuration_index: LogIndex(0),
    };
    let begin = SnapshotBegin { transfer: TRANSFER, group: GroupId(1), from: ReplicaId(2), to, term: Term(5), base };
    encode(FrameKind::SnapshotBegin, &[], |body| begin.write(body))
}

pub(crate) fn snapshot_chunk(offset: u64, data: &[u8]) -> Vec<u8> {
    let chunk = SnapshotChunk { transfer: TRANSFER, offset };
    encode(FrameKind::SnapshotChunk, data, |body| chunk.write(body))
}

pub(crate) fn snapshot_end(bytes: usize, checksum: u32) -> Vec<u8> {
    let end = SnapshotEnd { transfer: TRANSFER, bytes: bytes as u64, checksum };
    encode(FrameKind::SnapshotEnd, &[], |body| end.write(body))
}

/// Replies to the replacement request with this token. `highest` is the highest replica id that the group has had.
pub(crate) fn replacement_reply(token: u64, highest: u64) -> Vec<u8> {
    let reply = ReplacementAnswer { group: GroupId(1), token, highest: ReplicaId(highest) };
    encode(FrameKind::ReplacementAnswer, &[], |body| body.extend_from_slice(&reply.encode()))
}

/// Replies to every replacement request that a core may have sent.
pub(crate) fn replacement_replies(highest: u64) -> impl Iterator<Item = Vec<u8>> {
    (0..8).map(move |token| replacement_reply(token, highest))
}
