//! A frame with a batch of protocol messages: the messages are laid out by rkyv in the body, the data of entries is raw
//! in the payload.
//!
//! The body starts with one [`MessageHead`] per message. rkyv's list follows, and has only the messages that lack
//! a compact form.

mod reader;

use super::compact::{HEAD_BYTES, MessageHead, length_prefix};
use super::frame::{FrameKind, finish_shared_frame, start_frame};
use super::shared::SharedEntries;
use crate::identity::GroupIdentity;
use bytes::Bytes;
use raftyard_raft::{Body, Entry, EntryKind, GroupId, Instant, LogIndex, LogPosition, Message, ReplicaId, Term};
use raftyard_storage::checksum::ChecksumCache;
pub use reader::BatchReader;
pub(crate) use reader::{Batch, CompactMessage};
use rkyv::rancor::Failure;
use rkyv::util::AlignedVec;
use rkyv::{Archive, Serialize};
use std::sync::LazyLock;

/// An append of at least this size is the last message of its frame. The receiver can then keep the frame's buffer for the
/// entries, instead of copying them out of it.
pub(crate) const LARGE_APPEND_BYTES: usize = 64 << 10;

#[derive(Debug, Default, Archive, Serialize)]
struct WireBatch {
    messages: Vec<WireMessage>,
    /// The entries of all appends, in order; `Append::entries` is the number of entries in each append.
    entries: Vec<WireEntry>,
}

#[derive(Debug, Archive, Serialize)]
struct WireMessage {
    group: u64,
    from: u64,
    to: u64,
    term: u64,
    body: WireBody,
}

#[derive(Debug, Archive, Serialize)]
enum WireBody {
    PreVote { last_index: u64, last_term: u64, priority: u8 },
    PreVoteAnswer { granted: bool },
    Vote { last_index: u64, last_term: u64, transfer: bool },
    VoteAnswer { granted: bool },
    Append { previous_index: u64, previous_term: u64, commit: u64, entries: u32 },
    AppendAccepted { matched: u64 },
    AppendRejected { rejected: u64, last: u64, hint_index: u64, hint_term: u64, lost: bool },
    Heartbeat { commit: u64, sent: u64 },
    HeartbeatAnswer { sent: u64, lost: bool },
    TimeoutNow { last: u64 },
    NotMember { index: u64 },
    ReadRequest { id: u64 },
    ReadAnswer { id: u64, known: bool, index: u64 },
}

#[derive(Debug, Archive, Serialize)]
struct WireEntry {
    term: u64,
    len: u32,
    kind: u8,
}

/// Collects messages into one frame at the end of a send buffer.
#[derive(Debug)]
pub struct BatchWriter {
    batch: WireBatch,
    /// Where the open frame starts in the send buffer.
    start: Option<usize>,
    /// The memory in which rkyv lays out the list of each frame.
    scratch: AlignedVec,
    heads: Vec<[u8; HEAD_BYTES]>,
    /// An upper estimate of the size of the body, without the heads.
    body_bytes: usize,
    /// Entries of at least this size go into `shared` instead of the send buffer.
    shared_bytes_min: usize,
    shared: SharedEntries,
    /// The part of `shared` that belongs to the open frame.
    open_shared_bytes: usize,
}

impl Default for BatchWriter {
    fn default() -> BatchWriter {
        BatchWriter::sharing(usize::MAX)
    }
}

impl BatchWriter {
    /// Creates a writer that leaves entries of at least `bytes_min` bytes out of the send buffer. The caller must send
    /// the buffer together with the result of [`take_shared`](BatchWriter::take_shared).
    pub(crate) fn sharing(bytes_min: usize) -> BatchWriter {
        BatchWriter {
            batch: WireBatch::default(),
            start: None,
            scratch: AlignedVec::new(),
            heads: Vec::new(),
            body_bytes: ROOT_BYTES_MAX,
            shared_bytes_min: bytes_min,
            shared: SharedEntries::default(),
            open_shared_bytes: 0,
        }
    }

    /// Changes the size from which later entries are left out of the send buffer.
    pub(crate) const fn share_from(&mut self, bytes_min: usize) {
        self.shared_bytes_min = bytes_min;
    }

    /// Returns the size of the entries that were left out of the send buffer.
    pub(crate) const fn shared_bytes(&self) -> usize {
        self.shared.bytes()
    }

    /// Takes the entries that were left out of the send buffer, if there are any. No frame may be open.
    pub(crate) fn take_shared(&mut self) -> Option<SharedEntries> {
        assert!(self.start.is_none(), "a buffer is sent only with complete frames");
        (!self.shared.is_empty()).then(|| std::mem::take(&mut self.shared))
    }

    /// Adds a message in its compact form, which is `head`.
    #[inline(always)]
    pub(crate) fn push_compact<const WIDE: bool>(
        &mut self,
        out: &mut Vec<u8>,
        head: MessageHead<WIDE>,
        message: &Message<'_>,
        checksums: &mut ChecksumCache,
    ) {
        if self.start.is_none() {
            self.start = Some(start_frame(out));
        }
        self.heads.push(head.to_bytes());
        if let Body::Append { entries, .. } = message.body {
            for entry in entries.0.iter().chain(entries.1) {
                out.extend_from_slice(&length_prefix(&entry.data));
                self.push_data(out, &entry.data, checksums);
            }
        }
    }

    #[inline(always)]
    fn push_data(&mut self, out: &mut Vec<u8>, data: &Bytes, checksums: &mut ChecksumCache) {
        if data.len() < self.shared_bytes_min {
            out.extend_from_slice(data);
        } else {
            self.open_shared_bytes += data.len();
            self.shared.push(out.len(), data, checksums);
        }
    }

    /// Adds a message whose sender has no known identity. The data of its entries is copied straight into `out`, unless
    /// this writer shares it.
    pub fn push(&mut self, out: &mut Vec<u8>, message: &Message<'_>) {
        self.push_archived(out, GroupIdentity::UNKNOWN, message, &mut ChecksumCache::new(usize::MAX));
    }

    /// Adds a message in its rkyv form, with a head that refers to it. The checksums of shared entries come from the cache.
    pub(crate) fn push_archived(
        &mut self,
        out: &mut Vec<u8>,
        identity: GroupIdentity,
        message: &Message<'_>,
        checksums: &mut ChecksumCache,
    ) {
        self.heads.push(MessageHead::archived(message.group, identity).to_bytes());
        if self.start.is_none() {
            self.start = Some(start_frame(out));
        }
        if let Body::Append { entries, .. } = message.body {
            for entry in entries.0.iter().chain(entries.1) {
                self.push_data(out, &entry.data, checksums);
                self.body_bytes += ENTRY_BYTES;
                self.batch.entries.push(WireEntry {
                    term: entry.term.0,
                    len: u32::try_from(entry.data.len()).expect("entry_bytes_max is below 4 GiB"),
                    kind: entry.kind as u8,
                });
            }
        }
        self.body_bytes += size_of::<ArchivedWireMessage>();
        self.batch.messages.push(WireMessage {
            group: message.group.0,
            from: message.from.0,
            to: message.to.0,
            term: message.term.0,
            body: wire_body(&message.body),
        });
    }

    /// Returns an upper estimate of the size in bytes that the open frame will have once it is finished.
    #[must_use]
    #[inline]
    pub fn open_bytes(&self, out: &[u8]) -> usize {
        let Some(start) = self.start else { return 0 };
        let written = out.len() - start + self.open_shared_bytes;
        written + self.body_bytes + size_of_val(&*self.heads)
    }

    /// Returns an upper estimate of the bytes that `message` adds to a frame.
    #[must_use]
    #[inline(always)]
    pub fn bytes_of(message: &Message<'_>) -> usize {
        let Body::Append { entries, .. } = message.body else { return MESSAGE_BYTES };
        let data = |run: &[Entry]| run.iter().map(|entry| entry.data.len() + ENTRY_BYTES).sum::<usize>();
        MESSAGE_BYTES + data(entries.0) + data(entries.1)
    }

    /// Closes the open frame if its last message, which added `bytes` to it, is a large append.
    #[inline]
    pub(crate) fn finish_if_large(&mut self, out: &mut Vec<u8>, bytes: usize) {
        if bytes >= LARGE_APPEND_BYTES {
            self.finish(out);
        }
    }

    /// Closes the open frame, if there is one.
    pub fn finish(&mut self, out: &mut Vec<u8>) {
        let Some(start) = self.start.take() else { return };
        /// The archived form of a batch without messages, which ends most frames.
        static EMPTY: LazyLock<AlignedVec> = LazyLock::new(|| archive(&WireBatch::default(), AlignedVec::new()));
        let archived = if self.batch.messages.is_empty() {
            &*EMPTY
        } else {
            self.scratch = archive(&self.batch, std::mem::take(&mut self.scratch));
            &self.scratch
        };
        let shared_bytes = std::mem::take(&mut self.open_shared_bytes);
        // rkyv's pointers are relative, and the size of a head is a multiple of rkyv's alignment.
        let body = [self.heads.as_flattened(), archived];
        finish_shared_frame(out, start, FrameKind::Messages, &self.shared, shared_bytes, &body);
        self.clear_body();
    }

    /// Drops the open frame, because its connection has closed.
    pub fn abandon(&mut self) {
        self.start = None;
        (self.shared, self.open_shared_bytes) = (SharedEntries::default(), 0);
        self.clear_body();
    }

    fn clear_body(&mut self) {
        self.scratch.clear();
        self.heads.clear();
        self.body_bytes = ROOT_BYTES_MAX;
        self.batch.messages.clear();
        self.batch.entries.clear();
    }
}

/// Appends the archived form of `batch` to `bytes`.
fn archive(batch: &WireBatch, bytes: AlignedVec) -> AlignedVec {
    rkyv::api::high::to_bytes_in::<_, Failure>(batch, bytes).expect("serialising integers into a vector cannot fail")
}

const MESSAGE_BYTES: usize = size_of::<ArchivedWireMessage>() + HEAD_BYTES;
/// An upper limit on the size of rkyv's root and its padding.
const ROOT_BYTES_MAX: usize = 64;
const ENTRY_BYTES: usize = size_of::<ArchivedWireEntry>();

fn wire_body(body: &Body<'_>) -> WireBody {
    match *body {
        Body::PreVote { last, priority } => {
            WireBody::PreVote { last_index: last.index.0, last_term: last.term.0, priority }
        }
        Body::PreVoteAnswer { granted } => WireBody::PreVoteAnswer { granted },
        Body::Vote { last, transfer } => WireBody::Vote { last_index: last.index.0, last_term: last.term.0, transfer },
        Body::VoteAnswer { granted } => WireBody::VoteAnswer { granted },
        Body::Append { previous, commit, entries } => WireBody::Append {
            previous_index: previous.index.0,
            previous_term: previous.term.0,
            commit: commit.0,
            entries: u32::try_from(entries.0.len() + entries.1.len()).expect("an append is bounded by its bytes"),
        },
        Body::AppendAccepted { matched } => WireBody::AppendAccepted { matched: matched.0 },
        Body::AppendRejected { rejected, last, hint, lost } => WireBody::AppendRejected {
            rejected: rejected.0,
            last: last.0,
            hint_index: hint.index.0,
            hint_term: hint.term.0,
            lost,
        },
        Body::Heartbeat { commit, sent } => WireBody::Heartbeat { commit: commit.0, sent: sent.0 },
        Body::HeartbeatAnswer { sent, lost } => WireBody::HeartbeatAnswer { sent: sent.0, lost },
        Body::TimeoutNow { last } => WireBody::TimeoutNow { last: last.0 },
        Body::NotMember { index } => WireBody::NotMember { index: index.0 },
        Body::ReadRequest { id } => WireBody::ReadRequest { id },
        Body::ReadAnswer { id, index } => {
            WireBody::ReadAnswer { id, known: index.is_some(), index: index.unwrap_or_default().0 }
        }
        Body::Snapshot { .. } => {
            unreachable!("snapshots are sent on a separate connection, and their last frame implies this message")
        }
    }
}

const fn position(index: u64, term: u64) -> LogPosition {
    LogPosition { index: LogIndex(index), term: Term(term) }
}

/// Returns the checksum of a sample batch as this build encodes it. rkyv's layout depends on Cargo features that any crate
/// in a build can enable. Two nodes therefore compare this checksum in the handshake, instead of trusting the version alone.
#[must_use]
pub fn format_descriptor() -> u32 {
    let mut writer = BatchWriter::default();
    let mut out = Vec::new();
    let entry = |index, data| Entry {
        term: Term(0x0102_0304_0506_0708),
        index: LogIndex(index),
        kind: EntryKind::Command,
        data: Bytes::from_static(data),
    };
    let entries = [entry(0x1112_1314_1516_1719, b"sample"), entry(0x1112_1314_1516_171a, b"")];
    let bodies = [
        Body::PreVote { last: position(1, 2), priority: 3 },
        Body::Vote { last: position(1, 2), transfer: true },
        Body::VoteAnswer { granted: true },
        Body::Append {
            previous: position(0x1112_1314_1516_1718, 0x0102_0304_0506_0708),
            commit: LogIndex(0x2122_2324_2526_2728),
            entries: (&entries, &[]),
        },
        Body::AppendRejected { rejected: LogIndex(3), last: LogIndex(4), hint: position(5, 6), lost: true },
        Body::HeartbeatAnswer { sent: Instant(0x3132_3334_3536_3738), lost: true },
        Body::ReadAnswer { id: 0x4142_4344_4546_4748, index: Some(LogIndex(11)) },
    ];
    for body in bodies {
        writer
            .push(&mut out, &Message { group: GroupId(7), from: ReplicaId(8), to: ReplicaId(9), term: Term(10), body });
    }

    // The heads are encoded by hand, so the sample has only rkyv's list.
    writer.heads.clear();
    writer.finish(&mut out);
    crc32c::crc32c(&out)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::{Frame, FrameError};

    fn sample() -> Vec<u8> {
        let mut writer = BatchWriter::default();
        let mut out = Vec::new();
        let entries: Vec<Entry> = (6..9)
            .map(|i| Entry {
                term: Term(2),
                index: LogIndex(i),
                kind: EntryKind::Command,
                data: Bytes::from(vec![i as u8; i as usize]),
            })
            .collect();
        let bodies = [
            Body::Append { previous: position(5, 2), commit: LogIndex(4), entries: (&entries[..1], &entries[1..]) },
            Body::Heartbeat { commit: LogIndex(3), sent: Instant(4) },
            Body::PreVote { last: position(1, 2), priority: 3 },
            Body::PreVoteAnswer { granted: true },
            Body::Vote { last: position(1, 2), transfer: true },
            Body::VoteAnswer { granted: true },
            Body::AppendAccepted { matched: LogIndex(5) },
            Body::AppendRejected { rejected: LogIndex(7), last: LogIndex(6), hint: position(6, 1), lost: true },
            Body::HeartbeatAnswer { sent: Instant(8), lost: true },
            Body::TimeoutNow { last: LogIndex(9) },
            Body::NotMember { index: LogIndex(10) },
            Body::ReadRequest { id: 11 },
            Body::ReadAnswer { id: 12, index: Some(LogIndex(13)) },
            Body::ReadAnswer { id: 14, index: None },
            Body::Append { previous: position(8, 2), commit: LogIndex(4), entries: (&[], &[]) },
        ];
        for body in bodies {
            writer.push(
                &mut out,
                &Message { group: GroupId(1), from: ReplicaId(2), to: ReplicaId(3), term: Term(2), body },
            );
        }
        assert!(writer.open_bytes(&out) >= 200);
        writer.finish(&mut out);
        out
    }

    #[test]
    fn messages_round_trip() {
        let bytes = sample();
        let (frame, len) = Frame::parse(&bytes, 1 << 20).unwrap().unwrap();
        assert_eq!(len, bytes.len());
        let mut seen = Vec::new();
        let mut reader = BatchReader::default();
        let mut batch = reader.open(&frame).unwrap();
        while let Some(message) = batch.read().unwrap() {
            seen.push(format!("{message:?}"));
        }
        assert_eq!(seen.len(), 15);
        assert!(seen[0].contains("index: LogIndex(8)"), "{}", seen[0]);
        for (message, body) in seen[1..].iter().zip([
            "Heartbeat { commit: LogIndex(3), sent: Instant(4) }",
            "PreVote { last: LogPosition { index: LogIndex(1), term: Term(2) }, priority: 3 }",
            "PreVoteAnswer { granted: true }",
            "Vote { last: LogPosition { index: LogIndex(1), term: Term(2) }, transfer: true }",
            "VoteAnswer { granted: true }",
            "AppendAccepted { matched: LogIndex(5) }",
            "AppendRejected { rejected: LogIndex(7), last: LogIndex(6), hint: LogPosition { index: LogIndex(6), term: Term(1) }, lost: true }",
            "HeartbeatAnswer { sent: Instant(8), lost: true }",
            "TimeoutNow { last: LogIndex(9) }",
            "NotMember { index: LogIndex(10) }",
            "ReadRequest { id: 11 }",
            "ReadAnswer { id: 12, index: Some(LogIndex(13)) }",
            "ReadAnswer { id: 14, index: None }",
        ]) {
            assert!(message.contains(body), "{message}");
        }
    }

    /// Sends one append per size, and returns for each whether its entry was received without a second copy.
    fn shares_its_frame(sizes: &[usize]) -> Vec<bool> {
        let (mut writer, mut stream) = (BatchWriter::default(), Vec::new());
        for (n, &size) in sizes.iter().enumerate() {
            let data = Bytes::from(vec![n as u8; size]);
            let entries = [Entry { term: Term(2), index: LogIndex(6), kind: EntryKind::Command, data }];
            let body = Body::Append { previous: position(5, 2), commit: LogIndex(4), entries: (&entries, &[]) };
            let message = Message { group: GroupId(1), from: ReplicaId(2), to: ReplicaId(3), term: Term(2), body };
            writer.push(&mut stream, &message);
            writer.finish_if_large(&mut stream, BatchWriter::bytes_of(&message));
        }
        writer.finish(&mut stream);
        let (mut decoder, mut reader, mut received) =
            (crate::wire::Decoder::default(), BatchReader::default(), Vec::new());
        for bytes in stream.chunks(30_000) {
            let read = |frame: Frame<'_>, buffer: Option<&crate::wire::FrameBuffer>| {
                let mut batch = reader.open(&frame)?.sharing(buffer.map(|buffer| &buffer.bytes));
                while batch.read_without_entries()?.is_some() {
                    let data = batch.entries()[0].data.clone();
                    received.push((frame.payload.as_ptr_range().contains(&data.as_ptr()), data));
                }
                Ok::<_, FrameError>(())
            };
            decoder.feed_shared(bytes, usize::MAX, read).unwrap();
        }
        for (n, (_, data)) in received.iter().enumerate() {
            assert!(*data == vec![n as u8; sizes[n]], "the data of append {n}");
        }
        received.into_iter().map(|(shared, _)| shared).collect()
    }

    #[test]
    fn sharing_entries_does_not_change_the_bytes_on_the_wire() {
        let entry = |(index, size): (u64, &usize)| Entry {
            term: Term(2),
            index: LogIndex(index),
            kind: EntryKind::Command,
            data: Bytes::from(vec![index as u8; *size]),
        };
        let frames: [&[&[usize]]; 4] = [&[&[50, 60], &[0, 5]], &[&[3]], &[&[7, 40, 0, 9], &[70]], &[&[], &[20]]];
        let write = |mut writer: BatchWriter| {
            let (mut out, mut estimates) = (Vec::new(), Vec::new());
            for appends in frames {
                for sizes in appends {
                    let entries: Vec<Entry> = (6..).zip(*sizes).map(entry).collect();
                    let body = Body::Append { previous: position(5, 2), commit: LogIndex(4), entries: (&entries, &[]) };
                    let (from, to) = (ReplicaId(2), ReplicaId(3));
                    let message = Message { group: GroupId(1), from, to, term: Term(2), body };
                    writer.push_archived(&mut out, GroupIdentity::UNKNOWN, &message, &mut ChecksumCache::new(40));
                    estimates.push(writer.open_bytes(&out));
                }
                writer.finish(&mut out);
            }
            let shared = writer.take_shared().unwrap_or_default();
            (shared.bytes(), (shared.slices(&out).collect::<Vec<_>>().concat(), estimates))
        };
        let (_, copied) = write(BatchWriter::default());
        for (bytes_min, shared_bytes) in [(0, 264), (1, 264), (20, 240), (70, 70), (71, 0)] {
            assert_eq!(
                write(BatchWriter::sharing(bytes_min)),
                (shared_bytes, copied.clone()),
                "from {bytes_min} bytes"
            );
        }
    }

    #[test]
    fn a_large_append_keeps_the_buffer_of_its_frame() {
        assert_eq!(shares_its_frame(&[100, 256 << 10, 256 << 10, 70_000, 100]), [false, true, true, true, false]);
    }

    #[test]
    fn an_append_does_not_keep_a_buffer_that_is_much_larger() {
        assert_eq!(shares_its_frame(&[40_000, 40_000, 100_000]), [false; 3]);
    }

    #[test]
    fn corrupt_bodies_never_cause_a_panic() {
        let bytes = sample();
        let (frame, _) = Frame::parse(&bytes, 1 << 20).unwrap().unwrap();
        let mut reader = BatchReader::default();
        let mut read = |frame: &Frame<'_>| {
            let mut batch = reader.open(frame)?;
            while batch.read()?.is_some() {}
            Ok::<_, FrameError>(())
        };
        assert_eq!(read(&frame), Ok(()));
        for bit in 0..frame.body.len() * 8 {
            let mut body = frame.body.to_vec();
            body[bit / 8] ^= 1 << (bit % 8);
            let _ = read(&Frame { body: &body, ..frame });
        }
        for cut in 0..frame.body.len() {
            assert!(read(&Frame { body: &frame.body[..cut], ..frame }).is_err());
        }
        assert!(read(&Frame { payload: &frame.payload[1..], ..frame }).is_err());
    }

    #[test]
    fn a_batch_without_heads_is_rejected() {
        let bytes = sample();
        let (frame, _) = Frame::parse(&bytes, 1 << 20).unwrap().unwrap();
        let list = &frame.body[15 * HEAD_BYTES..];

        assert!(BatchReader::default().open(&Frame { body: list, ..frame }).is_err());
    }

    #[test]
    fn the_message_layout_is_stable() {
        assert_eq!(format_descriptor(), 1_753_947_119, "the layout of messages changed: raise WIRE_VERSION");
    }
}
