//! Reads the messages of a batch.

use super::{ArchivedWireBatch, ArchivedWireBody, ArchivedWireEntry, ArchivedWireMessage, position};
use crate::identity::GroupIdentity;
use crate::wire::compact::{CommandData, HEAD_BYTES, MessageHead};
use crate::wire::frame::{Frame, FrameError};
use crate::wire::pool::Pool;
use bytes::Bytes;
use raftyard_raft::{Body, Entry, EntryKind, GroupId, Instant, LogIndex, Message, ReplicaId, Term};
use rkyv::rancor::Failure;
use rkyv::util::AlignedVec;

/// Reads batches, and reuses its scratch memory between them.
#[derive(Debug, Default)]
pub struct BatchReader {
    scratch: AlignedVec,
    entries: Vec<Entry>,
    pool: Pool,
}

impl BatchReader {
    /// Takes the data of an entry that is no longer needed, so that a later append can reuse its memory.
    #[inline(always)]
    pub(crate) fn recycle(&mut self, data: Bytes) {
        self.pool.recycle(data);
    }

    /// Opens the batch in a frame. Its messages are read one by one, with `Batch::read`.
    ///
    /// # Errors
    /// Fails if the frame is not a valid batch.
    pub fn open<'a>(&'a mut self, frame: &Frame<'a>) -> Result<Batch<'a>, FrameError> {
        // rkyv reads in place and needs alignment, which a body in the middle of a stream doesn't have.
        self.scratch.clear();
        self.scratch.extend_from_slice(frame.body);
        let batch = rkyv::access::<ArchivedWireBatch, Failure>(&self.scratch)
            .map_err(|_| FrameError::Body("not a valid batch of messages"))?;
        let (messages, unclaimed) = (batch.messages.as_slice(), batch.entries.as_slice());
        let prefix_bytes = messages.as_ptr().addr().saturating_sub(self.scratch.as_ptr().addr());
        let prefix = self.scratch.get(..prefix_bytes).unwrap_or_default();
        let heads = match prefix.as_chunks() {
            (heads, []) if heads.len() >= messages.len() => heads,
            _ => return Err(FrameError::Body("a batch must have one head per message")),
        };

        Ok(Batch {
            heads,
            messages,
            unclaimed,
            payload: frame.payload,
            buffer: None,
            entries: &mut self.entries,
            pool: &mut self.pool,
        })
    }
}

/// The messages of a frame.
#[expect(missing_debug_implementations, reason = "what is archived has none")]
pub struct Batch<'a> {
    /// The unread part of the batch: heads, messages, their entries and the entries' data.
    heads: &'a [[u8; HEAD_BYTES]],
    messages: &'a [ArchivedWireMessage],
    unclaimed: &'a [ArchivedWireEntry],
    payload: &'a [u8],
    /// The buffer that contains `payload`, if entries may keep it.
    buffer: Option<&'a Bytes>,
    /// The entries of the last message that was read.
    entries: &'a mut Vec<Entry>,
    pool: &'a mut Pool,
}

/// A message in its compact form. The commands are copied out of the frame only when they are taken from the iterator.
pub(crate) enum CompactMessage<'a, 'p, const WIDE: bool> {
    Acceptance(MessageHead<WIDE>),
    Append(MessageHead<WIDE>, CopiedCommands<'a, 'p>),
}

/// The commands of a [`CompactMessage`].
pub(crate) struct CopiedCommands<'a, 'p>(CommandData<'a>, &'p mut Pool);

impl Iterator for CopiedCommands<'_, '_> {
    type Item = Bytes;

    #[inline(always)]
    fn next(&mut self) -> Option<Bytes> {
        let data = self.0.next()?;
        Some(self.1.copy(data))
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        self.0.size_hint()
    }
}

impl ExactSizeIterator for CopiedCommands<'_, '_> {}

impl<'a> Batch<'a> {
    /// Lets a large append keep `buffer`, which holds the frame, instead of copying its entries.
    pub(crate) const fn sharing(self, buffer: Option<&'a Bytes>) -> Batch<'a> {
        Batch { buffer, ..self }
    }

    /// The groups of the messages that have not been read yet.
    pub fn groups(&self) -> impl Iterator<Item = GroupId> {
        self.receivers().map(|(group, _)| group)
    }

    /// Like [`groups`](Batch::groups), and also whether each message is an acknowledgement with a narrow head.
    #[inline(always)]
    pub(crate) fn receivers(&self) -> impl Iterator<Item = (GroupId, bool)> {
        self.heads.iter().map(<MessageHead>::read).map(|head| (head.group(), head.is_acceptance()))
    }

    /// Offers the next message to `handle` if it has this compact layout. Skips the message and returns true if `handle` does.
    #[inline(always)]
    pub(crate) fn offer_compact<const WIDE: bool>(
        &mut self,
        handle: impl FnOnce(CompactMessage<'a, '_, WIDE>) -> bool,
    ) -> bool {
        let Some((head, later)) = self.heads.split_first() else { return false };
        let head = MessageHead::<WIDE>::read(head);
        if head.is_acceptance() {
            if !handle(CompactMessage::Acceptance(head)) {
                return false;
            }
        } else {
            let Some(Ok((data, rest))) = head.is_compact().then(|| head.split_commands(self.payload)) else {
                return false;
            };
            if !handle(CompactMessage::Append(head, CopiedCommands(data, self.pool))) {
                return false;
            }
            self.payload = rest;
        }
        self.heads = later;
        true
    }

    /// The identity of the sender of the next message.
    #[must_use]
    pub fn identity(&self) -> GroupIdentity {
        self.heads.first().map_or(GroupIdentity::UNKNOWN, |head| <MessageHead>::read(head).identity())
    }

    /// Reads the next message, or returns `None` at the end of the batch. The data of an append's
    /// entries is copied out of the receive buffer. Without the copy, the entries would keep the whole buffer alive.
    ///
    /// # Errors
    /// Fails if a message or the end of the batch is malformed. Earlier messages have already been returned.
    pub fn read(&mut self) -> Result<Option<Message<'_>>, FrameError> {
        Ok(self.read_without_entries()?.map(|message| message.with_entries(self.entries)))
    }

    /// The entries of the last append that was read.
    pub(crate) fn entries(&mut self) -> &mut [Entry] {
        self.entries
    }

    /// Like [`read`](Batch::read), but leaves the entries of an append in [`entries`](Batch::entries), from where the
    /// caller can move their data.
    #[inline]
    pub(crate) fn read_without_entries(&mut self) -> Result<Option<Message<'static>>, FrameError> {
        self.entries.clear();
        match self.heads.split_off_first().map(|bytes| (<MessageHead>::read(bytes), MessageHead::<true>::read(bytes))) {
            Some((head, _)) if head.is_archived() => self.read_archived().map(Some),
            Some((_, wide)) if wide.is_compact() => self.read_compact(wide).map(Some),
            Some((head, _)) => self.read_compact(head).map(Some),
            None if self.messages.is_empty() && self.unclaimed.is_empty() && self.payload.is_empty() => Ok(None),
            None => Err(FrameError::Body("a message batch has data that belongs to no message")),
        }
    }

    fn read_compact<const WIDE: bool>(&mut self, head: MessageHead<WIDE>) -> Result<Message<'static>, FrameError> {
        let (commands, rest) = head.split_commands(self.payload)?;
        self.payload = rest;
        for (index, data) in (head.index().0 + 1..).zip(commands) {
            let data = self.pool.copy(data);
            self.entries.push(Entry { term: head.term(), index: LogIndex(index), kind: EntryKind::Command, data });
        }
        Ok(if head.is_acceptance() { head.acceptance() } else { head.append() })
    }

    fn read_archived(&mut self) -> Result<Message<'static>, FrameError> {
        let (message, rest) =
            self.messages.split_first().ok_or(FrameError::Body("a batch has a head that belongs to no message"))?;
        self.messages = rest;
        if let ArchivedWireBody::Append { previous_index, entries: count, .. } = &message.body {
            let Some((mine, rest)) = self.unclaimed.split_at_checked(count.to_native() as usize) else {
                return Err(FrameError::Body("an append message declares more entries than its batch contains"));
            };
            self.unclaimed = rest;
            let previous = previous_index.to_native();
            self.payload = read_entries(self.entries, self.pool, mine, previous, self.payload, self.buffer)?;
        }
        Ok(Message {
            group: GroupId(message.group.to_native()),
            from: ReplicaId(message.from.to_native()),
            to: ReplicaId(message.to.to_native()),
            term: Term(message.term.to_native()),
            body: read_body(&message.body),
        })
    }
}

/// Reads one append's entries and returns the payload after them.
fn read_entries<'a>(
    into: &mut Vec<Entry>,
    pool: &mut Pool,
    entries: &[ArchivedWireEntry],
    previous: u64,
    payload: &'a [u8],
    buffer: Option<&Bytes>,
) -> Result<&'a [u8], FrameError> {
    let bytes: u64 = entries.iter().map(|e| u64::from(e.len.to_native())).sum();
    let split = usize::try_from(bytes).ok().and_then(|bytes| payload.split_at_checked(bytes));
    let (mine, rest) = split.ok_or(FrameError::Body("the lengths of the entries exceed the data in the frame"))?;
    let mut data = match buffer {
        // Memory limits count only the entries, so the rest of the buffer must be small.
        Some(buffer) if mine.len() >= buffer.len() - buffer.len() / 8 => buffer.slice_ref(mine),
        _ => pool.copy(mine),
    };
    let mut at = 0;
    for (i, entry) in entries.iter().enumerate() {
        let index = previous.checked_add(i as u64 + 1).ok_or(FrameError::Body("a log index overflows"))?;
        let kind = EntryKind::from_byte(entry.kind).ok_or(FrameError::Body("an unknown kind of entry"))?;
        let end = at + entry.len.to_native() as usize;
        // The entries of an append share one allocation. A single entry owns the allocation.
        let data = if entries.len() == 1 { std::mem::take(&mut data) } else { data.slice(at..end) };
        into.push(Entry { term: Term(entry.term.to_native()), index: LogIndex(index), kind, data });
        at = end;
    }
    Ok(rest)
}

#[inline]
fn read_body(body: &ArchivedWireBody) -> Body<'static> {
    match body {
        ArchivedWireBody::PreVote { last_index, last_term, priority } => {
            Body::PreVote { last: position(last_index.to_native(), last_term.to_native()), priority: *priority }
        }
        ArchivedWireBody::PreVoteAnswer { granted } => Body::PreVoteAnswer { granted: *granted },
        ArchivedWireBody::Vote { last_index, last_term, transfer } => {
            Body::Vote { last: position(last_index.to_native(), last_term.to_native()), transfer: *transfer }
        }
        ArchivedWireBody::VoteAnswer { granted } => Body::VoteAnswer { granted: *granted },
        ArchivedWireBody::Append { previous_index, previous_term, commit, .. } => Body::Append {
            previous: position(previous_index.to_native(), previous_term.to_native()),
            commit: LogIndex(commit.to_native()),
            entries: (&[], &[]),
        },
        ArchivedWireBody::AppendAccepted { matched } => Body::AppendAccepted { matched: LogIndex(matched.to_native()) },
        ArchivedWireBody::AppendRejected { rejected, last, hint_index, hint_term, lost } => Body::AppendRejected {
            rejected: LogIndex(rejected.to_native()),
            last: LogIndex(last.to_native()),
            hint: position(hint_index.to_native(), hint_term.to_native()),
            lost: *lost,
        },
        ArchivedWireBody::Heartbeat { commit, sent } => {
            Body::Heartbeat { commit: LogIndex(commit.to_native()), sent: Instant(sent.to_native()) }
        }
        ArchivedWireBody::HeartbeatAnswer { sent, lost } => {
            Body::HeartbeatAnswer { sent: Instant(sent.to_native()), lost: *lost }
        }
        ArchivedWireBody::TimeoutNow { last } => Body::TimeoutNow { last: LogIndex(last.to_native()) },
        ArchivedWireBody::NotMember { index } => Body::NotMember { index: LogIndex(index.to_native()) },
        ArchivedWireBody::ReadRequest { id } => Body::ReadRequest { id: id.to_native() },
        ArchivedWireBody::ReadAnswer { id, known, index } => {
            Body::ReadAnswer { id: id.to_native(), index: known.then(|| LogIndex(index.to_native())) }
        }
    }
}
