//! The 32-byte heads of wire version 9. A head encodes a whole acknowledgement, or a whole append of a few small commands apart
//! from their data. These are nearly all messages of a busy node. Any other message has a head that refers to its rkyv form.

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

/// One head. docs/internals/wire.md specifies its layout.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Head {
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

impl Head {
    /// Returns the head that encodes `message`, if the message has a compact form.
    #[inline(always)]
    pub(crate) fn of(identity: GroupIdentity, message: &Message<'_>) -> Option<Head> {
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
        (index >> INDEX_BITS | term >> TERM_BITS | (lag | from | to) >> u16::BITS == 0).then_some(Head {
            group: message.group,
            identity,
            indexes: index | lag << INDEX_BITS,
            rest: term | from << TERM_BITS | to << (TERM_BITS + 16) | count << (TERM_BITS + 32),
        })
    }

    /// Returns the head of a message that has no compact form.
    pub(super) const fn archived(group: GroupId, identity: GroupIdentity) -> Head {
        Head { group, identity, indexes: 0, rest: (ARCHIVED as u64) << (TERM_BITS + 32) }
    }

    #[inline(always)]
    pub(super) fn read(bytes: &[u8; HEAD_BYTES]) -> Head {
        let words = bytes.as_chunks::<8>().0;
        let word = |at: usize| u64::from_le_bytes(words[at]);
        Head { group: GroupId(word(0)), identity: GroupIdentity::read(&words[1]), indexes: word(2), rest: word(3) }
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

    /// Whether the message is in rkyv's list.
    pub(super) const fn is_archived(&self) -> bool {
        self.count() == ARCHIVED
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
            0 => Some(payload),
            1 => skip(payload),
            count => (0..count).try_fold(payload, |rest, _| skip(rest)),
        };
        let rest = rest.ok_or(FrameError::Body("the length of a command exceeds the data in the frame"))?;
        Ok((CommandData { count: self.count(), bytes: payload }, rest))
    }

    #[inline(always)]
    const fn message(&self, body: Body<'static>) -> Message<'static> {
        let (from, to) = ((self.rest >> TERM_BITS) as u16, (self.rest >> (TERM_BITS + 16)) as u16);
        Message { group: self.group, from: ReplicaId(from as u64), to: ReplicaId(to as u64), term: self.term(), body }
    }

    pub(super) const fn index(&self) -> LogIndex {
        LogIndex(self.indexes & ((1 << INDEX_BITS) - 1))
    }

    pub(super) const fn term(&self) -> Term {
        Term(self.rest & ((1 << TERM_BITS) - 1))
    }

    const fn count(&self) -> u8 {
        (self.rest >> (TERM_BITS + 32)) as u8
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
