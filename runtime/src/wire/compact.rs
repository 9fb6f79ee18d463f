//! The 32-byte heads of messages. A head encodes a whole acknowledgement, or a whole append of a few small commands apart
//! from their data. These are nearly all messages of a busy node. Any other message has a head that refers to its rkyv form.
//!
//! A *wide* head has space for the large replica ids of partitions, and less space for the term.

use super::frame::FrameError;
use crate::identity::GroupIdentity;
use raftyard_raft::{Body, Entry, EntryKind, GroupId, LogIndex, LogPosition, Message, ReplicaId, Term};

/// The size of a head in bytes.
pub(super) const HEAD_BYTES: usize = 32;
/// Maximum number of commands in a compact append. The receiver gives each its own buffer, whereas the entries of a longer append
/// share one allocation.
const COMMANDS_MAX: usize = 8;
/// Maximum size of a command in a compact append.
const COMMAND_BYTES_MAX: usize = 4096;
/// The count of a head that stands for the next message in rkyv's list.
const ARCHIVED: u8 = u8::MAX;

const INDEX_BITS: u32 = 48;
const TERM_BITS: u32 = 24;

/// This is added to the count of a wide head.
const WIDE_COUNT: u8 = 128;
const WIDE_TERM_BITS: u32 = 18;
const WIDE_SENDER_BITS: u32 = 28;
/// A wide head has the receiver's id minus the sender's id, plus half of the field's range.
const WIDE_RECEIVER_BITS: u32 = 10;
const WIDE_RECEIVER_BIAS: u64 = 1 << (WIDE_RECEIVER_BITS - 1);
const COUNT_SHIFT: u32 = 56;

/// One head. docs/internals/wire.md specifies its layout.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MessageHead<const WIDE: bool = false> {
    group: GroupId,
    identity: GroupIdentity,
    /// The index, and its distance from the commit index.
    indexes: u64,
    /// The term, the sender, the receiver and the count.
    rest: u64,
}

/// The data of a compact append's commands. In the payload, each command follows its length.
#[derive(Clone, Debug)]
pub(crate) struct CommandData<'a> {
    count: u8,
    bytes: &'a [u8],
}

impl MessageHead {
    /// Returns the head of a message that has no compact form.
    pub(super) const fn archived(group: GroupId, identity: GroupIdentity) -> MessageHead {
        MessageHead { group, identity, indexes: 0, rest: (ARCHIVED as u64) << COUNT_SHIFT }
    }

    /// Whether the message is in rkyv's list.
    pub(super) const fn is_archived(&self) -> bool {
        self.count() == ARCHIVED
    }
}

impl<const WIDE: bool> MessageHead<WIDE> {
    /// Returns the head that encodes `message`, if the message fits this layout.
    #[inline(always)]
    pub(crate) fn of(identity: GroupIdentity, message: &Message<'_>) -> Option<Self> {
        let (index, lag, count) = match message.body {
            Body::AppendAccepted { matched } => (matched.0, 0, 0),
            Body::Append { previous, commit, entries: (left, right) } => {
                let is_small = |entry: &Entry| {
                    entry.term == message.term
                        && entry.kind == EntryKind::Command
                        && entry.data.len() <= COMMAND_BYTES_MAX
                };
                let count = left.len() + right.len();
                let fits = previous.term == message.term && (1..=COMMANDS_MAX).contains(&count);
                if !fits || !left.iter().all(is_small) || !right.iter().all(is_small) {
                    return None;
                }
                (previous.index.0, previous.index.0.checked_sub(commit.0)?, count as u64)
            }
            _ => return None,
        };
        let (term, from, to) = (message.term.0, message.from.0, message.to.0);
        let (excess, rest) = if WIDE {
            let to = to.wrapping_sub(from).wrapping_add(WIDE_RECEIVER_BIAS);
            let ids = from | to << WIDE_SENDER_BITS;
            (
                term >> WIDE_TERM_BITS | from >> WIDE_SENDER_BITS | to >> WIDE_RECEIVER_BITS | lag >> u16::BITS,
                term | ids << WIDE_TERM_BITS | (count + u64::from(WIDE_COUNT)) << COUNT_SHIFT,
            )
        } else {
            (
                term >> TERM_BITS | (lag | from | to) >> u16::BITS,
                term | from << TERM_BITS | to << (TERM_BITS + 16) | count << COUNT_SHIFT,
            )
        };
        let indexes = index | lag << INDEX_BITS;
        (index >> INDEX_BITS | excess == 0).then_some(MessageHead { group: message.group, identity, indexes, rest })
    }

    #[inline(always)]
    pub(super) fn read(bytes: &[u8; HEAD_BYTES]) -> Self {
        let words = bytes.as_chunks::<8>().0;
        let word = |at: usize| u64::from_le_bytes(words[at]);
        MessageHead {
            group: GroupId(word(0)),
            identity: GroupIdentity::read(&words[1]),
            indexes: word(2),
            rest: word(3),
        }
    }

    #[inline(always)]
    pub(super) fn to_bytes(self) -> [u8; HEAD_BYTES] {
        let mut bytes = [0; HEAD_BYTES];
        let words =
            [self.group.0.to_le_bytes(), self.identity.to_bytes(), self.indexes.to_le_bytes(), self.rest.to_le_bytes()];
        bytes.copy_from_slice(words.as_flattened());
        bytes
    }

    pub(crate) const fn group(&self) -> GroupId {
        self.group
    }

    pub(crate) const fn identity(&self) -> GroupIdentity {
        self.identity
    }

    /// Whether the bytes are those of a compact message in this layout.
    #[inline(always)]
    pub(super) const fn is_compact(&self) -> bool {
        self.count() < ARCHIVED - WIDE_COUNT
    }

    /// Whether the message is a compact acknowledgement.
    pub(crate) const fn is_acceptance(&self) -> bool {
        self.count() == 0
    }

    /// The message of a compact acknowledgement.
    #[inline(always)]
    pub(crate) const fn acceptance(&self) -> Message<'static> {
        self.message(Body::AppendAccepted { matched: self.index() })
    }

    /// The message of a compact append, without its entries.
    #[inline(always)]
    pub(crate) const fn append(&self) -> Message<'static> {
        let commit = LogIndex(self.index().0.saturating_sub(self.indexes >> INDEX_BITS));
        let previous = LogPosition { index: self.index(), term: self.term() };
        self.message(Body::Append { previous, commit, entries: (&[], &[]) })
    }

    /// Splits the commands of a compact message off the front of `payload`.
    #[inline(always)]
    pub(super) fn split_commands<'a>(&self, payload: &'a [u8]) -> Result<(CommandData<'a>, &'a [u8]), FrameError> {
        let skip = |bytes| Some(split_command(bytes)?.1);
        let rest = match self.count() {
            1 => skip(payload),
            count => (0..count).try_fold(payload, |rest, _| skip(rest)),
        };
        let rest = rest.ok_or(FrameError::Body("the length of a command exceeds the data in the frame"))?;
        Ok((CommandData { count: self.count(), bytes: payload }, rest))
    }

    #[inline(always)]
    const fn message(&self, body: Body<'static>) -> Message<'static> {
        let (from, to) = if WIDE {
            let from = self.field(WIDE_TERM_BITS, WIDE_SENDER_BITS);
            let to = self.field(WIDE_TERM_BITS + WIDE_SENDER_BITS, WIDE_RECEIVER_BITS);
            (from, (from + to).wrapping_sub(WIDE_RECEIVER_BIAS))
        } else {
            (self.field(TERM_BITS, 16), self.field(TERM_BITS + 16, 16))
        };
        Message { group: self.group, from: ReplicaId(from), to: ReplicaId(to), term: self.term(), body }
    }

    #[inline(always)]
    const fn field(&self, shift: u32, bits: u32) -> u64 {
        (self.rest >> shift) & ((1 << bits) - 1)
    }

    pub(super) const fn index(&self) -> LogIndex {
        LogIndex(self.indexes & ((1 << INDEX_BITS) - 1))
    }

    pub(super) const fn term(&self) -> Term {
        Term(self.field(0, if WIDE { WIDE_TERM_BITS } else { TERM_BITS }))
    }

    const fn count(&self) -> u8 {
        ((self.rest >> COUNT_SHIFT) as u8).wrapping_sub(if WIDE { WIDE_COUNT } else { 0 })
    }
}

impl<'a> Iterator for CommandData<'a> {
    type Item = &'a [u8];

    #[inline(always)]
    fn next(&mut self) -> Option<&'a [u8]> {
        self.count = self.count.checked_sub(1)?;
        let (data, rest) = split_command(self.bytes).expect("`split_commands` has checked the lengths");
        self.bytes = rest;
        Some(data)
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.count.into(), Some(self.count.into()))
    }
}

impl ExactSizeIterator for CommandData<'_> {}

/// Returns the prefix of a command in the payload. The command must belong to a message that has a compact form.
#[inline(always)]
pub(super) const fn length_prefix(data: &[u8]) -> [u8; 2] {
    (data.len() as u16).to_le_bytes()
}

#[inline(always)]
fn split_command(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (length, rest) = bytes.split_first_chunk()?;
    rest.split_at_checked(u16::from_le_bytes(*length).into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::{BatchReader, BatchWriter, Frame};
    use bytes::Bytes;
    use raftyard_storage::checksum::ChecksumCache;

    const IDENTITY: [u8; 8] = *b"historic";

    fn commands(after: u64, term: u64, sizes: &[usize]) -> Vec<Entry> {
        let entry = |(index, &size): (u64, _)| {
            let data = Bytes::from(vec![index as u8; size]);
            Entry { term: Term(term), index: LogIndex(index), kind: EntryKind::Command, data }
        };
        (after + 1..).zip(sizes).map(entry).collect()
    }

    fn message(body: Body<'_>) -> Message<'_> {
        Message { group: GroupId(u64::MAX), from: ReplicaId(2), to: ReplicaId(3), term: Term(4), body }
    }

    fn append(index: u64, commit: u64, entries: &[Entry]) -> Message<'_> {
        let previous = LogPosition { index: LogIndex(index), term: Term(4) };
        message(Body::Append { previous, commit: LogIndex(commit), entries: (entries, &[]) })
    }

    /// Returns a frame with the messages, and whether each of them is compact.
    fn write(messages: &[Message<'_>]) -> (Vec<u8>, Vec<bool>) {
        write_as::<false>(messages)
    }

    fn write_as<const WIDE: bool>(messages: &[Message<'_>]) -> (Vec<u8>, Vec<bool>) {
        let (mut writer, mut out, identity) = (BatchWriter::default(), Vec::new(), GroupIdentity::read(&IDENTITY));
        let mut push = |message: &Message<'_>| {
            let head = MessageHead::<WIDE>::of(identity, message);
            if let Some(head) = head {
                writer.push_compact(&mut out, head, message, &mut ChecksumCache::new(1));
            } else {
                writer.push_archived(&mut out, identity, message, &mut ChecksumCache::new(1));
            }
            head.is_some()
        };
        let compact = messages.iter().map(&mut push).collect();
        let estimate = writer.open_bytes(&out);
        writer.finish(&mut out);
        assert!(out.len() <= estimate);
        (out, compact)
    }

    fn read(frame: &Frame<'_>) -> Result<Vec<String>, FrameError> {
        let (mut reader, mut messages) = (BatchReader::default(), Vec::new());
        let mut batch = reader.open(frame)?;
        while let (identity, Some(message)) = (batch.identity(), batch.read()?) {
            messages.push(format!("{identity:?} {message:?}"));
        }
        Ok(messages)
    }

    #[test]
    fn messages_are_compact_up_to_each_limit_and_arrive_unchanged() {
        let accepted = |matched| message(Body::AppendAccepted { matched: LogIndex(matched) });
        let [small, eight, nine] = [&[0, 5][..], &[3; 8], &[3; 9]].map(|sizes| commands(70_000, 4, sizes));
        let [largest, large] = [4096, 4097].map(|size| commands(70_000, 4, &[size]));
        let (older, empty) = (commands(70_000, 3, &[1]), [Entry { kind: EntryKind::Empty, ..small[0].clone() }]);
        let cases = [
            (accepted((1 << 48) - 1), true),
            (accepted(1 << 48), false),
            (
                Message { term: Term((1 << 24) - 1), from: ReplicaId(65_535), to: ReplicaId(65_535), ..accepted(0) },
                true,
            ),
            (Message { term: Term(1 << 24), ..accepted(1) }, false),
            (Message { from: ReplicaId(65_536), ..accepted(1) }, false),
            (Message { to: ReplicaId(65_536), ..accepted(1) }, false),
            (append(70_000, 70_000 - 65_535, &small), true),
            (append(70_000, 70_000 - 65_536, &small), false),
            (append(70_000, 70_001, &small), false),
            (append(70_000, 70_000, &eight), true),
            (append(70_000, 70_000, &nine), false),
            (append(70_000, 70_000, &largest), true),
            (append(70_000, 70_000, &large), false),
            (append(70_000, 70_000, &older), false),
            (append(70_000, 70_000, &empty), false),
            (append(70_000, 70_000, &[]), false),
            (message(Body::VoteAnswer { granted: true }), false),
        ];
        // The first window has only compact messages, and the second has none.
        for window in [&cases[..1], &cases[3..6], &cases[..]] {
            let (messages, expected): (Vec<_>, Vec<_>) = window.iter().copied().unzip();
            let (bytes, compact) = write(&messages);
            assert_eq!(compact, expected);
            let sent = messages.iter().map(|message| format!("{:?} {message:?}", GroupIdentity::read(&IDENTITY)));
            assert_eq!(read(&Frame::parse(&bytes, usize::MAX).unwrap().unwrap().0), Ok(sent.collect()));
        }
    }

    #[test]
    fn wide_heads_carry_large_replica_ids_up_to_each_limit() {
        let (entries, highest) = (commands(5, 4, &[3; 8]), (1 << 28) - 1);
        let accepted = |from, to, term| Message {
            from: ReplicaId(from),
            to: ReplicaId(to),
            term: Term(term),
            ..message(Body::AppendAccepted { matched: LogIndex(7) })
        };
        let cases = [
            (Message { from: ReplicaId(99_999_901), to: ReplicaId(99_999_903), ..append(5, 2, &entries) }, true),
            (accepted(highest, highest + 511, (1 << 18) - 1), true),
            (accepted(highest, highest - 512, 1), true),
            (accepted(highest, highest + 512, 1), false),
            (accepted(highest, highest - 513, 1), false),
            (accepted(highest + 1, highest, 1), false),
            (accepted(highest, highest, 1 << 18), false),
        ];
        let (messages, expected): (Vec<_>, Vec<_>) = cases.into_iter().unzip();
        let (bytes, compact) = write_as::<true>(&messages);
        assert_eq!(compact, expected);
        let (frame, _) = Frame::parse(&bytes, usize::MAX).unwrap().unwrap();
        let sent = messages.iter().map(|message| format!("{:?} {message:?}", GroupIdentity::read(&IDENTITY)));
        assert_eq!(read(&frame), Ok(sent.collect()));
        let rest = 4 | 99_999_901 << 18 | 514 << 46 | 136 << 56;
        assert_eq!(frame.body[24..HEAD_BYTES], u64::to_le_bytes(rest), "the layout must be stable");
    }

    #[test]
    fn layout_of_a_compact_append_is_stable() {
        let (bytes, _) = write(&[append(0x0605, 0x0604, &commands(0x0605, 4, &[1]))]);
        let (frame, _) = Frame::parse(&bytes, usize::MAX).unwrap().unwrap();
        let head = [[0xff; 8], IDENTITY, [5, 6, 0, 0, 0, 0, 1, 0], [4, 0, 0, 2, 0, 3, 0, 1]];
        assert_eq!((frame.payload, &frame.body[..HEAD_BYTES]), (&[1, 0, 6][..], head.as_flattened()));
    }

    #[test]
    fn frames_with_missing_or_surplus_parts_are_rejected() {
        let entries = commands(5, 4, &[3, 4]);
        let vote = message(Body::VoteAnswer { granted: true });
        let (bytes, _) = write(&[append(5, 5, &entries), vote]);
        let (frame, _) = Frame::parse(&bytes, usize::MAX).unwrap().unwrap();
        for cut in 0..frame.payload.len() {
            assert!(read(&Frame { payload: &frame.payload[..cut], ..frame }).is_err(), "{cut} bytes of payload");
        }
        assert!(read(&Frame { payload: &[frame.payload, &[0]].concat(), ..frame }).is_err());
        // An archived message without a head, and a head without an archived message.
        for (head, count) in [(1, 0), (0, ARCHIVED)] {
            let mut body = frame.body.to_vec();
            body[(head + 1) * HEAD_BYTES - 1] = count;
            let payload = if count == 0 { frame.payload } else { &[] };
            assert!(read(&Frame { body: &body, payload, ..frame }).is_err());
        }
        for bit in 0..frame.body.len() * 8 {
            let mut body = frame.body.to_vec();
            body[bit / 8] ^= 1 << (bit % 8);
            assert!(read(&Frame { body: &body, ..frame }).map_or(true, |messages| messages.len() <= 2));
        }
    }
}
