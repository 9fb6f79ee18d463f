//! The replicated state of one partition, and the commands that change it. This module performs no I/O.

mod dedup;
mod import;
mod pages;
mod query_failure;
mod sessions;

pub(crate) use dedup::{Dedup, Fingerprint, PAGE_BYTES, PageQueue, Stamp, Summary, Token, key_prefix};
pub(crate) use import::{Import, ImportStep};
pub use pages::Page;
pub(crate) use pages::{PAGE_BYTES_MAX, PageQuery, PageWriter};
pub(crate) use query_failure::{FailureFields, QueryFailure};
pub(crate) use sessions::{EPOCHS_KEPT, Fence, Horizons, Session, SessionId, Sessions, Ticket, Verdict, epoch_length};

use crate::codec::buffers::Buffers;
use crate::codec::{
    FIRST_VARIANT, NONE, VERSION, decode, encode, first_field, length_of, starts_with_variant, variant,
};
use crate::error::Rejection;
use crate::quarantine::Ruling;
use crate::range::{Descriptor, KeyRange};
use bytes::{Buf, Bytes};
use raftyard_node::entries::{LogIndex, LogPosition, Term};
use raftyard_node::{Configuration, GroupId, NodeId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::sync::Arc;

/// Every log starts after this position, so that a member without the initial data needs a snapshot.
pub(crate) const INITIAL_POSITION: LogPosition = LogPosition { index: LogIndex(1), term: Term(1) };
/// Maximum length of a split key. Two such keys must fit into the header of a snapshot.
pub(crate) const KEY_BYTES_MAX: usize = 4096;
/// The number of the variant [`Command::WriteUnique`].
const WRITE_UNIQUE: u8 = 14;
/// The number of the variant [`Command::DeleteRange`].
const DELETE_RANGE: u8 = 16;
/// The number of the variant [`Command::Apply`].
const APPLY: u8 = 20;
/// The number of the variant [`Command::SetFull`].
const SET_FULL: u8 = 21;
/// Maximum size of an encoded `Option<Token>`.
const TOKEN_BYTES_MAX: usize = 72;

/// The nonce of the client's process, and the client's number in that process.
pub(crate) type ClientId = (u64, u32);

/// The members of a group, and the index of the entry that contains them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "(Bytes, LogIndex)", into = "(Bytes, LogIndex)")]
pub(crate) struct Members {
    pub(crate) configuration: Arc<Configuration>,
    pub(crate) index: LogIndex,
}

/// A partition's metadata. All replicas have the same record at the same position, except for the phases `Merged`
/// and `Imported`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Record {
    pub(crate) descriptor: Descriptor,
    pub(crate) members: Members,
    pub(crate) phase: Phase,
    /// The source of the last merge into this partition.
    pub(crate) absorbed: Option<GroupId>,
    /// The newest stamp of a legacy session that was evicted.
    pub(crate) horizon: u64,
    pub(crate) sessions_max: u32,
    /// See [`Request::is_full`](crate::Request::is_full). It extends the stored record and the header of a snapshot.
    /// A record in a reply lacks it.
    #[serde(skip)]
    pub(crate) is_full: bool,
}

/// A partition's part in a merge or a restore. A merge's left partition is its target, and the right one its source.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Phase {
    Serving,
    /// This target serves, and may commit the merge.
    Merging(Attempt),
    /// This target serves, and will never commit the merge. The source may still be frozen.
    Aborting(Attempt),
    /// This source serves nothing.
    Frozen(Attempt),
    /// The local replica of the target has absorbed this source, which no longer owns any key.
    Merged,
    /// This partition serves nothing, and waits for its data. This and all later variants need format 3.
    Importing(Import),
    /// Like `Importing`, but the local replica has installed the data.
    Imported(Import),
}

/// One attempt to merge two partitions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Attempt {
    pub(crate) target: GroupId,
    /// The index of the `BeginMerge` command in the target's log.
    pub(crate) index: LogIndex,
    pub(crate) source: GroupId,
    /// The generation at which the source may be frozen.
    pub(crate) generation: u64,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Command {
    /// A command of the application. With a client and a stamp, it is applied at most once.
    Write {
        key: Bytes,
        data: Bytes,
        session: Option<(ClientId, u64)>,
    },
    /// `leader` becomes the child's preferred leader.
    Split {
        generation: u64,
        key: Bytes,
        child: GroupId,
        leader: NodeId,
    },
    BeginMerge {
        generation: u64,
        source: GroupId,
        source_generation: u64,
    },
    Freeze(Attempt),
    CommitMerge(Attempt),
    AbortMerge(Attempt),
    Unfreeze(Attempt),
    /// The source can no longer be frozen for this attempt.
    EndMerge(Attempt),
    /// A command of the application that is applied at most once. This and all later variants need a manifest.
    WriteOnce {
        key: Bytes,
        data: Bytes,
        ticket: Ticket,
    },
    /// Ends an epoch of the sessions, and drops all legacy sessions.
    Expire {
        epoch: u64,
    },
    /// Adds a chunk of a backup, before format 3. The first chunk of another attempt discards the chunks so far.
    Stage {
        generation: u64,
        attempt: u64,
        number: u32,
        chunk: Bytes,
    },
    /// Replaces the partition's data with the staged chunks. It raises the generation, which rejects the commands still in flight.
    Import {
        generation: u64,
        attempt: u64,
        chunks: u32,
    },
    /// Makes each replica take a view of its keys in `range`. This and all later variants need format 3.
    Capture {
        range: KeyRange,
        content: Content,
        /// Identifies the repetitions of the command.
        nonce: u64,
    },
    /// Changes the marks that these nodes have for the partition's part of `range`.
    Judge {
        range: KeyRange,
        rulings: Vec<(NodeId, Ruling)>,
    },
    /// Replaces `WriteOnce`, and uses the tables of [`Dedup`].
    WriteUnique {
        key: Bytes,
        data: Bytes,
        token: Token,
    },
    /// Like `Expire`, but keeps the sessions of [`EPOCHS_KEPT`] epochs.
    EndEpoch {
        epoch: u64,
    },
    /// Deletes the keys from the start of `range` up to its end or the partition's end, at most once.
    DeleteRange {
        range: KeyRange,
        token: Token,
    },
    StepImport(Import, ImportStep),
    /// Ends a freeze whose target has lost its majority. The generation outranks the merge, which may have committed.
    Thaw {
        attempt: Attempt,
        generation: u64,
    },
    /// A recovery has replaced the right neighbour of this generation by `next`.
    Relink {
        generation: u64,
        next: GroupId,
    },
    /// Replaces `Write` and `WriteUnique` in format 4. The command can fail alone, and the replicas compare its effect.
    Apply {
        key: Bytes,
        data: Bytes,
        token: Option<Token>,
    },
    /// Changes [`Record::is_full`]. It is proposed only if the partition's commands are checked.
    SetFull(bool),
}

/// A command of the application, as one of the variants [`Command::Apply`], [`Command::WriteUnique`] and
/// [`Command::Write`] without a session. Almost every entry is such a command, so it is not copied to decode it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Write<'a> {
    pub(crate) key: &'a [u8],
    pub(crate) data: &'a [u8],
    pub(crate) token: Option<Token>,
    /// Whether the variant is `Apply`.
    pub(crate) is_checked: bool,
}

/// A command on which the leader's store has failed, and which that store has undone.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct FailedCommand {
    pub(crate) group: GroupId,
    pub(crate) index: LogIndex,
    pub(crate) members: Members,
    pub(crate) error: String,
    /// Whether the store has rejected the command only because the partition is full.
    pub(crate) needs_space: bool,
}

/// The kind of view that a capture takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Content {
    Checksum,
    Snapshot,
}

/// `Export`, `ExportRange` and `Inspect` may be extended by a nonce (`u64`), which identifies their repetitions.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Query {
    Read {
        key: Bytes,
        data: Bytes,
    },
    Describe,
    /// Opens a snapshot of the partition's keys from `start` on.
    Export {
        start: Bytes,
    },
    Inspect {
        key: Bytes,
    },
    /// Another replica has served this encoded query, on which the receiver has failed.
    Suspect(Bytes),
    /// Reads one page of a scan. This and all later variants need format 3.
    Page(PageQuery),
    /// Like `Export`, but the snapshot does not exceed this range.
    ExportRange(KeyRange),
    /// Asks whether the replica has failed on the command at this index. This needs format 4.
    HasFailed(LogIndex),
    /// Asks since which index the partition that serves `key` is unchanged.
    Position {
        key: Bytes,
    },
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Reply {
    /// The application's response.
    Response(Bytes),
    /// The record after a command that is not a write, or for `Describe`.
    Record(Arc<Record>),
    /// The partition does not serve this key now. The request has had no effect.
    Elsewhere(Arc<Record>),
    /// The partition may have forgotten commands up to this stamp. The request has had no effect.
    Expired(u64),
    Rejected(Rejection),
    /// The partition cannot remember another request id now. The request has had no effect.
    SessionsFull,
    /// `node` has opened a snapshot of `range`.
    Export {
        node: NodeId,
        export: u64,
        range: KeyRange,
    },
    /// The record, and whether the partition has data.
    Inspected(Arc<Record>, bool),
    /// The record and the index at which the replicas take their views.
    Captured(Arc<Record>, LogIndex),
    /// The command was applied, but the leader of this partition is quarantined, so its response may be wrong. Earlier
    /// releases cannot decode this reply, and so report an unknown outcome.
    Withheld(GroupId),
    /// The partition does not know the request's id, but may have forgotten it. This attempt has had no effect.
    Fenced(Fence),
    /// The request's id has been applied before, but the partition no longer has the response.
    ResponseEvicted,
    /// This and all later variants need format 4.
    CommandFailed(Box<FailedCommand>),
    /// A different command with the request's id has been applied. This attempt has had no effect.
    IdReused,
    HasFailed(bool),
    /// The record, and an index after which the replica has applied only captures.
    Position(Arc<Record>, LogIndex),
    /// The store has failed on a query, with this text. Only [`Reply::encode`] can encode this variant, which must
    /// remain the last one.
    #[serde(skip)]
    QueryFailed(QueryFailure, String),
}

impl<'a> Write<'a> {
    #[inline(always)]
    pub(crate) fn encode(&self, buffers: &Buffers) -> Bytes {
        let Some(token) = &self.token else {
            let number = if self.is_checked { APPLY } else { 0 };
            return encode_request(buffers, number, self.key, self.data, NONE);
        };

        let mut encoded = [0; TOKEN_BYTES_MAX];
        let (number, token) = match self.is_checked {
            true => (APPLY, postcard::to_slice(&self.token, &mut encoded)),
            false => (WRITE_UNIQUE, postcard::to_slice(token, &mut encoded)),
        };
        encode_request(buffers, number, self.key, self.data, token.expect("every token fits"))
    }

    #[inline(always)]
    pub(crate) fn decode(bytes: &'a [u8]) -> Option<Write<'a>> {
        let (&[VERSION, number @ (APPLY | 0 | WRITE_UNIQUE)], fields) = bytes.split_first_chunk()? else { return None };
        let (key, rest) = postcard::take_from_bytes(fields).ok()?;
        let (data, rest) = postcard::take_from_bytes(rest).ok()?;

        let token = match number {
            0 | APPLY if rest == NONE => None,
            APPLY => postcard::from_bytes(rest).ok()?,
            WRITE_UNIQUE => Some(postcard::from_bytes(rest).ok()?),
            _ => return None,
        };
        Some(Write { key, data, token, is_checked: number == APPLY })
    }
}

impl Command {
    /// Returns the child if these bytes encode a `Split`, or the source if they encode a `CommitMerge`. No other
    /// command changes a second partition.
    pub(crate) fn other_partition(bytes: &[u8]) -> Option<GroupId> {
        let is_candidate = starts_with_variant(bytes, 1) || starts_with_variant(bytes, 4);

        match is_candidate.then(|| decode(bytes))? {
            Ok(Command::Split { child, .. }) => Some(child),
            Ok(Command::CommitMerge(attempt)) => Some(attempt.source),
            _ => None,
        }
    }

    /// Whether these bytes encode an application's command, the end of an epoch or a `SetFull`. They affect no other
    /// partition, and can share a batch.
    pub(crate) fn is_write(bytes: &[u8]) -> bool {
        [APPLY, 0, 8, 9, WRITE_UNIQUE, 15, SET_FULL].into_iter().any(|number| starts_with_variant(bytes, number))
    }

    /// Whether these bytes encode a command that a node holds back while a backup starts.
    pub(crate) fn may_wait_for_backup(bytes: &[u8]) -> bool {
        Command::is_write(bytes) || starts_with_variant(bytes, DELETE_RANGE)
    }
}

impl Query {
    pub(crate) fn encode_read(buffers: &Buffers, key: &[u8], data: &[u8]) -> Bytes {
        encode_request(buffers, 0, key, data, &[])
    }
}

impl Reply {
    /// The encoded reply to a command whose response is empty.
    pub(crate) const EMPTY_RESPONSE: Bytes = Bytes::from_static(&[1, 0, 0]);

    /// Encodes the reply to a query. It copies a response only once.
    pub(crate) fn encode(&self) -> Bytes {
        match self {
            Reply::Response(response) => [FIRST_VARIANT, length_of(response, &mut [0; 10]), response].concat().into(),
            Reply::QueryFailed(kind, text) => query_failure::encode_failure(*kind, text),
            other => encode(other),
        }
    }

    /// Returns the application's response in an encoded reply without copying it. Any other reply is returned as the error.
    pub(crate) fn into_response(mut encoded: Bytes) -> Result<Bytes, Bytes> {
        match first_field(&encoded) {
            Some((response, [])) => {
                encoded.advance(encoded.len() - response.len());
                Ok(encoded)
            }
            _ => Err(encoded),
        }
    }
}

impl Verdict {
    /// Returns the reply to a command that must not be applied, or `None` for a new command.
    #[inline]
    pub(crate) fn into_reply(self) -> Option<Reply> {
        match self {
            Verdict::New => None,
            Verdict::Duplicate(response) => Some(Reply::Response(response)),
            Verdict::Expired(horizon) => Some(Reply::Expired(horizon)),
            Verdict::ResponseEvicted => Some(Reply::ResponseEvicted),
            Verdict::IdReused => Some(Reply::IdReused),
            Verdict::Full => Some(Reply::SessionsFull),
            Verdict::Fenced(current) => Some(Reply::Fenced(current)),
        }
    }
}

#[inline(always)]
fn encode_request(buffers: &Buffers, number: u8, key: &[u8], data: &[u8], rest: &[u8]) -> Bytes {
    let [key_length, data_length] = &mut <[_; 2]>::default();
    buffers.concat([&variant(number), length_of(key, key_length), key, length_of(data, data_length), data, rest])
}

/// Returns the key of a [`Write`] or a [`Query::Read`] that this node has encoded.
pub(crate) fn key_of_request(encoded: &[u8]) -> &[u8] {
    postcard::from_bytes(&encoded[FIRST_VARIANT.len()..]).expect("these variants start with the key")
}

/// Returns the id under which all replicas keep their views for the [`Command::Capture`] at `index`.
pub(crate) fn capture_id(group: GroupId, index: LogIndex) -> u64 {
    xxhash_rust::xxh3::xxh3_64([group.0, index.0].map(u64::to_le_bytes).as_flattened())
}

impl Members {
    pub(crate) fn initial(configuration: Configuration) -> Members {
        Members { configuration: Arc::new(configuration), index: LogIndex(0) }
    }

    pub(crate) fn nodes(&self) -> BTreeSet<NodeId> {
        self.configuration.members().iter().map(|member| member.node).collect()
    }

    /// The nodes that may lead the group, and so the only nodes to which its requests may be sent. A learner may never have joined,
    /// so its node may have a foreign store, and with it another group that has the same id.
    pub(crate) fn possible_leaders(&self) -> BTreeSet<NodeId> {
        self.configuration.voters().chain(self.configuration.outgoing()).map(|voter| voter.node).collect()
    }
}

impl From<Members> for (Bytes, LogIndex) {
    fn from(members: Members) -> (Bytes, LogIndex) {
        let mut bytes = Vec::new();
        members.configuration.encode(&mut bytes);
        (bytes.into(), members.index)
    }
}

impl TryFrom<(Bytes, LogIndex)> for Members {
    type Error = raftyard_node::errors::ConfigurationError;

    fn try_from((bytes, index): (Bytes, LogIndex)) -> Result<Members, Self::Error> {
        Ok(Members { configuration: Arc::new(Configuration::decode(&bytes)?), index })
    }
}

impl Record {
    pub(crate) const fn new(descriptor: Descriptor, members: Members, sessions_max: u32) -> Record {
        Record { descriptor, members, phase: Phase::Serving, absorbed: None, horizon: 0, sessions_max, is_full: false }
    }

    pub(crate) const fn group(&self) -> GroupId {
        self.descriptor.group
    }

    pub(crate) fn is_serving(&self) -> bool {
        match self.phase {
            Phase::Serving | Phase::Merging(_) | Phase::Aborting(_) => true,
            Phase::Frozen(_) | Phase::Merged => false,
            Phase::Importing(_) | Phase::Imported(_) => false,
        }
    }

    pub(crate) fn serves(&self, key: &[u8]) -> bool {
        self.is_serving() && self.descriptor.range.contains(key)
    }

    pub(crate) fn with_phase(&self, phase: Phase) -> Record {
        Record { phase, ..self.clone() }
    }

    /// Returns the parent and the child.
    pub(crate) fn split(
        &self,
        generation: u64,
        key: &Bytes,
        child: GroupId,
        leader: NodeId,
    ) -> Result<[Record; 2], Rejection> {
        self.check_idle(generation)?;
        if !self.descriptor.range.can_split_at(key) {
            return Err(Rejection::KeyOutsideRange);
        }
        if child == self.group() || Some(child) == self.descriptor.next {
            return Err(Rejection::GroupExists(child));
        }
        let (left, right) = self.descriptor.split(key, child);
        let members = Members::initial(Configuration::clone(&self.members.configuration).preferring(leader));
        let child =
            Record { horizon: self.horizon, is_full: self.is_full, ..Record::new(right, members, self.sessions_max) };
        Ok([Record { descriptor: left, ..self.clone() }, child])
    }

    pub(crate) fn begin_merge(&self, generation: u64, attempt: Attempt) -> Result<Record, Rejection> {
        if let Phase::Merging(current) = self.phase
            && (Attempt { index: attempt.index, ..current }) == attempt
        {
            // The command was repeated.
            return Ok(self.clone());
        }
        self.check_idle(generation)?;
        if self.descriptor.next != Some(attempt.source) {
            return Err(Rejection::NotAdjacent);
        }
        Ok(self.with_phase(Phase::Merging(attempt)))
    }

    pub(crate) fn freeze(&self, attempt: Attempt) -> Result<Record, Rejection> {
        if self.phase != Phase::Frozen(attempt) {
            self.check_idle(attempt.generation)?;
        }
        Ok(self.with_phase(Phase::Frozen(attempt)))
    }

    /// Ends an attempt at the source. The new generation rejects a `Freeze` that is still in flight.
    pub(crate) fn unfreeze(&self, attempt: Attempt) -> Record {
        let mut record = self.clone();
        match self.phase {
            Phase::Frozen(frozen) if frozen == attempt => record.phase = Phase::Serving,
            // The end of the other attempt raises the generation.
            Phase::Frozen(_) | Phase::Merged => return record,
            Phase::Serving | Phase::Merging(_) | Phase::Aborting(_) | Phase::Importing(_) | Phase::Imported(_) => {}
        }
        record.descriptor.generation = record.descriptor.generation.max(attempt.generation + 1);
        record
    }

    pub(crate) fn thaw(&self, attempt: Attempt, generation: u64) -> Result<Record, Rejection> {
        if self.phase != Phase::Frozen(attempt) {
            return Err(Rejection::Stale(self.group()));
        }

        let mut record = self.unfreeze(attempt);
        record.descriptor.generation = record.descriptor.generation.max(generation);
        Ok(record)
    }

    /// This also ends an aborted merge, whose source will never acknowledge an `Unfreeze`.
    pub(crate) fn relink(&self, generation: u64, next: GroupId) -> Result<Record, Rejection> {
        if generation != self.descriptor.generation {
            return Err(Rejection::Stale(self.group()));
        }
        if !matches!(self.phase, Phase::Serving | Phase::Aborting(_)) {
            return Err(Rejection::Conflict(self.group()));
        }

        let descriptor = Descriptor { generation: generation + 1, next: Some(next), ..self.descriptor.clone() };
        Ok(Record { descriptor, ..self.with_phase(Phase::Serving) })
    }

    pub(crate) fn absorb(&self, source: &Record) -> Record {
        Record {
            descriptor: self.descriptor.merge(&source.descriptor),
            phase: Phase::Serving,
            absorbed: Some(source.group()),
            horizon: self.horizon.max(source.horizon),
            is_full: self.is_full || source.is_full,
            ..self.clone()
        }
    }

    /// A new member has not confirmed that it has the frozen source, so a membership change aborts a merge.
    pub(crate) fn with_members(&self, members: Members) -> Record {
        let phase = match self.phase {
            Phase::Merging(attempt) => Phase::Aborting(attempt),
            phase => phase,
        };
        Record { members, phase, ..self.clone() }
    }

    pub(crate) fn check_idle(&self, generation: u64) -> Result<(), Rejection> {
        if self.descriptor.generation != generation {
            Err(Rejection::Stale(self.group()))
        } else if self.phase != Phase::Serving || self.members.configuration.is_joint() {
            Err(Rejection::Conflict(self.group()))
        } else {
            Ok(())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_commands_of_sessions_count_as_writes() {
        let token = Token::Id { id: [0; 16], fence: Fence::default(), bytes_max: 1 };
        let unique = Command::WriteUnique { key: Bytes::new(), data: Bytes::new(), token };
        assert!([unique, Command::EndEpoch { epoch: 0 }].iter().all(|command| Command::is_write(&encode(command))));
    }

    #[test]
    fn the_flag_of_a_full_partition_shares_a_batch() {
        assert!(Command::is_write(&encode(&Command::SetFull(true))));
    }

    #[test]
    fn a_deletion_waits_for_a_backup_and_a_capture_does_not() {
        let token = Token::Id { id: [0; 16], fence: Fence::default(), bytes_max: 1 };
        let deletion = Command::DeleteRange { range: KeyRange::default(), token };
        let capture = Command::Capture { range: KeyRange::default(), content: Content::Snapshot, nonce: 0 };

        assert_eq!([deletion, capture].map(|command| Command::may_wait_for_backup(&encode(&command))), [true, false]);
    }

    /// Checks the encodings of all variants that can express the command.
    fn assert_codec_agrees(key: &Bytes, data: &Bytes, token: Option<Token>) {
        let unchecked = match token {
            Some(token) => Command::WriteUnique { key: key.clone(), data: data.clone(), token },
            None => Command::Write { key: key.clone(), data: data.clone(), session: None },
        };
        let checked = Command::Apply { key: key.clone(), data: data.clone(), token };

        for (command, is_checked) in [(unchecked, false), (checked, true)] {
            let write = Write { key, data, token, is_checked };
            let encoded = encode(&command);

            assert_eq!(write.encode(&Buffers::default()), encoded);
            assert_eq!(Write::decode(&encoded), Some(write));
            assert!(Command::is_write(&encoded) && key_of_request(&encoded) == key);
        }
    }

    #[test]
    fn writes_with_the_longest_tokens_have_the_bytes_of_the_codec() {
        let fence = Fence { group: GroupId(!0), generation: !0, epoch: !0 };
        let client = ([7; 8], !0);
        let stamp = Stamp { node: NodeId(!0), client, number: !0, window: !0, sessions_max: !0, bytes_max: !0 };
        let named = Token::Named { id: [7; 16], fence, bytes_max: !0, command: Fingerprint::of(b"data") };

        for token in [Token::Client(stamp), Token::Id { id: [7; 16], fence, bytes_max: !0 }, named] {
            assert_codec_agrees(&"key".into(), &"data".into(), Some(token));
        }
    }

    #[test]
    fn the_shortcuts_agree_with_the_codec() {
        assert_eq!(Reply::EMPTY_RESPONSE, encode(&Reply::Response(Bytes::new())));
        for length in [0, 1, 127, 128, 20_000] {
            let (key, data) = (Bytes::from(vec![7; length]), Bytes::from_static(b"data"));
            assert_eq!(Reply::into_response(encode(&Reply::Response(key.clone()))), Ok(key.clone()));
            assert_eq!(key_of_request(&encode(&Query::Read { key: key.clone(), data: data.clone() })), key);
            assert_eq!(key_of_request(&encode(&Command::Write { key: key.clone(), data, session: None })), key);
        }
        for other in [encode(&Reply::Expired(0)), encode(&Reply::SessionsFull), Bytes::from_static(&[1, 0, 5])] {
            assert_eq!(Reply::into_response(other.clone()), Err(other));
        }
    }

    #[test]
    fn plain_requests_have_the_bytes_of_the_codec() {
        let (buffers, lengths) = (Buffers::default(), [0, 1, 127, 128, 2040, 20_000]);
        for (key, data) in lengths.into_iter().flat_map(|key| lengths.map(|data| (key, data))) {
            let (key, data) = (Bytes::from(vec![7; key]), Bytes::from(vec![0; data]));
            let read = encode(&Query::Read { key: key.clone(), data: data.clone() });
            assert_eq!(Query::encode_read(&buffers, &key, &data), read);
            assert_codec_agrees(&key, &data, None);

            let with_session = [&read[..], &[1, 0, 0, 0]].concat();
            assert_eq!([&read[..], &with_session].map(Write::decode), [None; 2]);
        }
    }
}
