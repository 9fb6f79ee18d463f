//! Records: the changes of groups and peers in a batch.

mod encode;

use super::checkpoint::Part;
use super::field::{Fields, checksum_around};
use super::{StoreId, migrate};
use crate::io::WalId;
use bytes::Bytes;
use raftyard_raft::{
    Configuration, DiskLoss, Entry, EntryKind, GroupId, HardState, LogIndex, LogPosition, Member, NodeId, ReplicaId,
    Term,
};
use std::time::Duration;

pub(crate) use encode::{
    GroupHead, encode_checkpoint, encode_chunk, encode_commit, encode_creation, encode_group, encode_move, encode_peer,
    encode_promise, encode_relocated, encode_removal, encode_state, group_bytes,
};
pub(super) use encode::{append_signed, write_state};

/// The size of a record header, in bytes: length, kind, flags, reserved bytes, checksum and count.
pub const RECORD_HEADER_BYTES: usize = 16;
const CHECKSUM_AT: usize = 8;
/// The size of an entry excluding its data, in bytes.
pub const ENTRY_OVERHEAD_BYTES: usize = 16;
/// The maximum size of a record excluding its entries, in bytes.
pub const RECORD_OVERHEAD_BYTES_MAX: usize =
    RECORD_HEADER_BYTES + STATE_BYTES + Configuration::ENCODED_BYTES_MAX + size_of::<u64>();
/// Bytes of a state record's body before the configuration.
const STATE_BYTES: usize = 120;
/// The size of a chunk record excluding its data, in bytes.
pub const CHUNK_OVERHEAD_BYTES: usize = RECORD_HEADER_BYTES + 40;

// Space in a batch is accounted for with `Entry::cost`, which must not be less than an entry's encoded size.
const _: () = assert!(ENTRY_OVERHEAD_BYTES <= size_of::<Entry>());
const _: () = assert!(RECORD_OVERHEAD_BYTES_MAX >= RECORD_HEADER_BYTES + 16 + 24 + 16 * Configuration::MEMBERS_MAX);

const KIND_CREATION: u8 = 1;
const KIND_GROUP: u8 = 2;
const KIND_PEER: u8 = 3;
const KIND_PROMISE: u8 = 4;
const KIND_STATE: u8 = 5;
const KIND_RELOCATED: u8 = 6;
const KIND_REMOVAL: u8 = 7;
const KIND_CHUNK: u8 = 8;
const KIND_CHECKPOINT: u8 = 9;
const KIND_ARRIVAL: u8 = 10;
const KIND_MOVED_IN: u8 = 11;
const KIND_MOVED_OUT: u8 = 12;
const KIND_COMMIT: u8 = 13;
const KIND_LAST: u8 = KIND_COMMIT;
const FLAG_RESET: u8 = 1;
const FLAG_SNAPSHOT: u8 = 2;
const FLAG_IDENTITY: u8 = 4;
const FLAG_LIMITED: u8 = 1;

/// A decoded record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Record<'a> {
    /// Creates a replica with an empty log.
    Creation {
        /// The group.
        group: GroupId,
        /// The replica.
        replica: ReplicaId,
        /// The group's initial members. Empty if the replica joins an existing group.
        configuration: Configuration,
    },
    /// One group's part of the batch. The entries replace the group's log, starting at the first entry's index.
    Group(GroupRecord<'a>),
    /// Entries that were copied out of a segment that is about to be freed. They do not change the group's log.
    Relocated(GroupRecord<'a>),
    /// All of a group's state except its entries.
    State(Box<State>),
    /// Removes a replica. Its id cannot be used again.
    Removal {
        /// The group.
        group: GroupId,
        /// The replica.
        replica: ReplicaId,
    },
    /// A chunk of a state machine's snapshot.
    Chunk(Chunk<'a>),
    /// The id of a peer's data directory, as first seen or as replaced by an operator.
    Peer {
        /// The peer.
        node: NodeId,
        /// The id of the peer's data directory.
        store: StoreId,
    },
    /// The promise not to vote that this core's replicas may give to a leader from now on. Leases depend on this promise.
    Promise {
        /// The maximum time for which replicas honor the promise after a restart.
        wait: Duration,
    },
    /// Part of a checkpoint.
    Checkpoint(Part<'a>),
    /// A step of a replica's move from one log of this node to another.
    Move(Move),
    /// An entry that the replica knows to be committed.
    Commit {
        /// The group.
        group: GroupId,
        /// The replica.
        replica: ReplicaId,
        /// The entry's position.
        position: LogPosition,
    },
}

impl Record<'_> {
    /// Returns the group and the replica that the record belongs to, if any.
    #[must_use]
    pub fn replica(&self) -> Option<(GroupId, ReplicaId)> {
        match self {
            Record::Creation { group, replica, .. }
            | Record::Removal { group, replica }
            | Record::Commit { group, replica, .. } => Some((*group, *replica)),
            Record::Group(record) | Record::Relocated(record) => Some((record.group, record.replica)),
            Record::State(state) => Some((state.group, state.replica)),
            Record::Chunk(chunk) => Some((chunk.group, chunk.replica)),
            Record::Move(step) => Some((step.group, step.replica)),
            Record::Peer { .. } | Record::Promise { .. } | Record::Checkpoint(_) => None,
        }
    }
}

/// A group's entries, and its state at that point in the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupRecord<'a> {
    /// The group.
    pub group: GroupId,
    /// The replica.
    pub replica: ReplicaId,
    /// The replica's hard state. Version 1 stores it only when it changes.
    pub hard_state: Option<HardState>,
    /// The position of the group's last entry, if it cannot be derived from this record's entries.
    pub last: Option<LogPosition>,
    /// Whether the replica was restricted after data loss. The details of the restriction are in a separate state record.
    pub limited: bool,
    /// The entries.
    pub entries: EntriesIn<'a>,
}

/// All of a group's state except its entries. Entries at or below `base` are discarded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct State {
    /// The group.
    pub group: GroupId,
    /// The replica.
    pub replica: ReplicaId,
    /// The replica's hard state.
    pub hard_state: HardState,
    /// The position of the last entry, or the base if there are no entries.
    pub last: LogPosition,
    /// The position immediately before the log's first entry.
    pub base: LogPosition,
    /// The members as of the base. Empty if they are unknown.
    pub configuration: Configuration,
    /// The index of the entry that established `configuration`.
    pub configuration_index: LogIndex,
    /// The restriction that applies to the replica because it lost data on disk.
    pub limit: DiskLoss,
    /// Whether a snapshot replaced the whole log. If so, entries after the base are discarded too.
    pub reset: bool,
    /// The position and size in bytes of the state machine snapshot that is stored in this log.
    pub snapshot: Option<(LogPosition, u64)>,
    /// The group's identity, which distinguishes unrelated groups that have the same id. It is zero if it is unknown. The
    /// log does not interpret it.
    pub identity: u64,
}

impl State {
    /// The newest position that the replica may have acknowledged: its bound, or else the end of its log.
    pub(crate) fn claim(&self) -> LogPosition {
        match self.limit {
            DiskLoss::Bound(bound) => bound,
            DiskLoss::None | DiskLoss::Amnesia => self.last,
        }
    }
}

/// A chunk of a state machine's snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Chunk<'a> {
    /// The group.
    pub group: GroupId,
    /// The replica.
    pub replica: ReplicaId,
    /// The position of the last entry that the snapshot includes.
    pub snapshot: LogPosition,
    /// The chunk's byte offset within the snapshot.
    pub offset: u64,
    /// The chunk's data.
    pub data: &'a [u8],
}

/// A step of a replica's move from one log of this node to another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Move {
    /// The group.
    pub group: GroupId,
    /// The replica. Its id does not change in a move.
    pub replica: ReplicaId,
    /// The number of times that the group has moved between logs on this node.
    pub epoch: u32,
    /// The other log involved in the move.
    pub other: WalId,
    /// The step that takes place in this log.
    pub step: MoveStep,
}

/// What happens in a log when a replica moves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MoveStep {
    /// The replica is arriving. Its subsequent records form a copy. The copy takes effect only when the `In` step is
    /// recorded.
    Arrival,
    /// The replica has moved in. The copy is complete and is now authoritative.
    In,
    /// The replica has moved out, or the copy was abandoned. All of its records in this log are garbage.
    Out,
}

impl MoveStep {
    const fn kind(self) -> u8 {
        match self {
            MoveStep::Arrival => KIND_ARRIVAL,
            MoveStep::In => KIND_MOVED_IN,
            MoveStep::Out => KIND_MOVED_OUT,
        }
    }
}

/// Why a record is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RecordFault {
    /// A length field is wrong. It either points past the end of its record or batch, or leaves bytes unaccounted for.
    #[error("a record has an invalid length")]
    Length,
    /// The record's checksum does not match.
    #[error("a record's checksum does not match")]
    Checksum,
    /// The record kind is unknown to this version.
    #[error("unknown record kind {0}")]
    UnknownKind(u8),
    /// The entry kind is unknown to this version.
    #[error("unknown entry kind {0}")]
    UnknownEntryKind(u8),
    /// A field has a value that is invalid in every format version.
    #[error("a field of a record is out of range")]
    Field,
    /// The number of records differs from the count in the batch header.
    #[error("the number of records does not match the batch header")]
    Count,
    /// The record creates a replica that already exists.
    #[error("group {0} is created twice")]
    CreatedTwice(GroupId),
    /// The record refers to a replica that was never created, or that was created with a different id.
    #[error("group {group} has no replica {replica} in this log")]
    NoSuchReplica {
        /// The group.
        group: GroupId,
        /// The replica id in the record.
        replica: ReplicaId,
    },
    /// The record's entries are not contiguous with the group's log.
    #[error("the log of group {group} ends at index {last}, but the next record starts at index {first}")]
    Gap {
        /// The group.
        group: GroupId,
        /// The last index of the group's log.
        last: LogIndex,
        /// The index of the record's first entry.
        first: LogIndex,
    },
}

/// One entry, borrowed from its record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EntryIn<'a> {
    /// The entry's term.
    pub term: Term,
    /// The entry's index.
    pub index: LogIndex,
    /// The kind of entry.
    pub kind: EntryKind,
    /// The entry's data.
    pub data: &'a [u8],
}

impl EntryIn<'_> {
    /// Returns an owned copy of the entry.
    #[must_use]
    pub fn to_entry(&self) -> Entry {
        Entry { term: self.term, index: self.index, kind: self.kind, data: Bytes::copy_from_slice(self.data) }
    }
}

/// Consecutive entries, borrowed from their record. All of them have already been validated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EntriesIn<'a> {
    first: LogIndex,
    count: u32,
    bytes: &'a [u8],
}

impl<'a> EntriesIn<'a> {
    pub(super) fn new(first: LogIndex, count: u32, bytes: &'a [u8]) -> Result<EntriesIn<'a>, RecordFault> {
        if first.0.checked_add(u64::from(count)).is_none_or(|end| end > LogIndex::MAX.0) {
            return Err(RecordFault::Field);
        }
        let mut fields = Fields::new(bytes);
        for place in 0..u64::from(count) {
            read_entry(&mut fields, LogIndex(first.0 + place))?;
        }
        if fields.is_empty() { Ok(EntriesIn { first, count, bytes }) } else { Err(RecordFault::Length) }
    }

    /// Returns the index of the first entry. The value is meaningless if there are no entries.
    #[must_use]
    pub const fn first(&self) -> LogIndex {
        self.first
    }

    /// Returns the number of entries.
    #[must_use]
    pub const fn len(&self) -> u32 {
        self.count
    }

    /// Returns whether there are no entries.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Returns the index of the last entry.
    #[must_use]
    pub const fn last(&self) -> LogIndex {
        LogIndex(self.first.0 + self.count as u64 - 1)
    }

    /// Iterates over the entries in order.
    pub fn iter(&self) -> impl Iterator<Item = EntryIn<'a>> + use<'a> {
        let mut fields = Fields::new(self.bytes);
        let mut index = self.first;
        std::iter::from_fn(move || {
            let entry = (!fields.is_empty())
                .then(|| read_entry(&mut fields, index).expect("the constructor validated the entries"));
            index = index.next();
            entry
        })
    }
}

fn read_entry<'a>(fields: &mut Fields<'a>, index: LogIndex) -> Result<EntryIn<'a>, RecordFault> {
    let term = Term(fields.u64().ok_or(RecordFault::Length)?);
    let len = fields.u32().ok_or(RecordFault::Length)? as usize;
    let kind = fields.u8().ok_or(RecordFault::Length)?;
    fields.zeroes::<3>().ok_or(RecordFault::Field)?;
    let kind = EntryKind::from_byte(kind).ok_or(RecordFault::UnknownEntryKind(kind))?;
    let data = fields.bytes(len).ok_or(RecordFault::Length)?;
    Ok(EntryIn { term, index, kind, data })
}

/// Calls `each` for every record of an intact batch, with the record's byte offset within the records section and its
/// length in bytes.
///
/// # Errors
/// Returns the first error from decoding or from `each`. By then, `each` has been called for all earlier records.
pub fn decode_all<'a>(
    version: u16,
    records: &'a [u8],
    record_count: u32,
    mut each: impl FnMut(Record<'a>, usize, usize) -> Result<(), RecordFault>,
) -> Result<(), RecordFault> {
    let mut fields = Fields::new(records);
    let (mut left, mut at) = (record_count, 0);
    while !fields.is_empty() {
        left = left.checked_sub(1).ok_or(RecordFault::Count)?;
        // The batch's checksum covers them all, so that of each need not be computed.
        let (record, len) = decode_next(version, &mut fields, false)?;
        each(record, at, len)?;
        at += len;
    }
    if left == 0 { Ok(()) } else { Err(RecordFault::Count) }
}

/// Decodes `bytes` as exactly one record and verifies the record's checksum. Version 1 records have no checksum.
///
/// # Errors
/// Fails if the bytes are not a valid record.
pub fn decode_one(version: u16, bytes: &[u8]) -> Result<Record<'_>, RecordFault> {
    let mut fields = Fields::new(bytes);
    let (record, len) = decode_next(version, &mut fields, true)?;
    if len == bytes.len() { Ok(record) } else { Err(RecordFault::Length) }
}

/// Like [`decode_one`], for a record whose format version is unknown. A version 2 record is recognized by its checksum. A
/// corrupt version 2 record may be misread as version 1. The caller can detect this, because the record then names an
/// unexpected group.
///
/// # Errors
/// Fails if the bytes are not a valid record in any version.
pub fn decode_any(bytes: &[u8]) -> Result<Record<'_>, RecordFault> {
    decode_one(2, bytes).or_else(|_| decode_one(1, bytes))
}

fn decode_next<'a>(version: u16, fields: &mut Fields<'a>, prove: bool) -> Result<(Record<'a>, usize), RecordFault> {
    if version == 1 {
        return migrate::decode_version_1(fields);
    }
    let bytes = fields.peek();
    let len = fields.u32().ok_or(RecordFault::Length)? as usize;
    let kind = fields.u8().ok_or(RecordFault::Length)?;
    let flags = fields.u8().ok_or(RecordFault::Length)?;
    fields.zeroes::<2>().ok_or(RecordFault::Field)?;
    let checksum = fields.u32().ok_or(RecordFault::Length)?;
    let count = fields.u32().ok_or(RecordFault::Length)?;
    let body_len = len.checked_sub(RECORD_HEADER_BYTES).ok_or(RecordFault::Length)?;
    let body = fields.bytes(body_len).ok_or(RecordFault::Length)?;
    if prove && checksum_around(0, &bytes[..len], CHECKSUM_AT) != checksum {
        return Err(RecordFault::Checksum);
    }
    let flags_known = match kind {
        KIND_STATE => FLAG_RESET | FLAG_SNAPSHOT | FLAG_IDENTITY,
        KIND_CHECKPOINT => Part::FLAGS,
        KIND_GROUP | KIND_RELOCATED => FLAG_LIMITED,
        _ => 0,
    };
    let counts = matches!(kind, KIND_CREATION | KIND_GROUP | KIND_RELOCATED);
    if flags & !flags_known != 0 || (count != 0 && !counts && kind <= KIND_LAST) {
        return Err(RecordFault::Field);
    }
    let mut body = Fields::new(body);
    let record = match kind {
        KIND_CREATION => decode_creation(&mut body, count)?,
        KIND_GROUP | KIND_RELOCATED => decode_group(&mut body, kind, flags, count)?,
        KIND_PEER => decode_peer(&mut body).ok_or(RecordFault::Length)?,
        KIND_PROMISE => Record::Promise { wait: Duration::from_nanos(body.u64().ok_or(RecordFault::Length)?) },
        KIND_STATE => decode_state(&mut body, flags)?,
        KIND_REMOVAL => decode_removal(&mut body).ok_or(RecordFault::Length)?,
        KIND_COMMIT => decode_commit(&mut body).ok_or(RecordFault::Length)?,
        KIND_CHUNK => decode_chunk(&mut body).ok_or(RecordFault::Length)?,
        KIND_CHECKPOINT => Record::Checkpoint(Part::decode(&mut body, flags).ok_or(RecordFault::Field)?),
        KIND_ARRIVAL => decode_move(&mut body, MoveStep::Arrival)?,
        KIND_MOVED_IN => decode_move(&mut body, MoveStep::In)?,
        KIND_MOVED_OUT => decode_move(&mut body, MoveStep::Out)?,
        _ => return Err(RecordFault::UnknownKind(kind)),
    };
    if body.is_empty() { Ok((record, len)) } else { Err(RecordFault::Length) }
}

fn decode_creation<'a>(body: &mut Fields<'_>, voters: u32) -> Result<Record<'a>, RecordFault> {
    let group = GroupId(body.u64().ok_or(RecordFault::Length)?);
    let replica = ReplicaId(body.u64().ok_or(RecordFault::Length)?);
    let learners = body.u32().ok_or(RecordFault::Length)? as usize;
    let preferred = body.u32().ok_or(RecordFault::Length)?;
    if (voters as usize).saturating_add(learners) > Configuration::MEMBERS_MAX {
        return Err(RecordFault::Field);
    }
    let voters = decode_members(body, voters as usize)?;
    let learners = decode_members(body, learners)?;
    let configuration = match (voters.is_empty(), learners.is_empty()) {
        (true, true) => Configuration::joining(),
        _ => Configuration::with_learners(voters, learners).map_err(|_| RecordFault::Field)?,
    };
    let preferring = u8::try_from(preferred).ok().and_then(|place| configuration.preferring_position(place));
    Ok(Record::Creation { group, replica, configuration: preferring.ok_or(RecordFault::Field)? })
}

pub(super) fn decode_members(body: &mut Fields<'_>, count: usize) -> Result<Vec<Member>, RecordFault> {
    let mut members = Vec::with_capacity(count);
    for _ in 0..count {
        let replica = ReplicaId(body.u64().ok_or(RecordFault::Length)?);
        let node = NodeId(body.u64().ok_or(RecordFault::Length)?);
        members.push(Member { replica, node });
    }
    Ok(members)
}

fn decode_group<'a>(body: &mut Fields<'a>, kind: u8, flags: u8, count: u32) -> Result<Record<'a>, RecordFault> {
    let read = |body: &mut Fields<'a>| {
        let (group, replica) = (GroupId(body.u64()?), ReplicaId(body.u64()?));
        let hard_state = read_hard_state(body)?;
        let first = LogIndex(body.u64()?);
        let stores_last = kind == KIND_RELOCATED || count == 0;
        let last = if stores_last { Some(read_position(body)?) } else { None };
        Some((group, replica, hard_state, first, last))
    };
    let (group, replica, hard_state, first, last) = read(body).ok_or(RecordFault::Length)?;
    if (first.0 == 0) != (count == 0) {
        return Err(RecordFault::Field);
    }
    let entries = EntriesIn::new(first, count, body.rest())?;
    let limited = flags & FLAG_LIMITED != 0;
    let record = GroupRecord { group, replica, hard_state: Some(hard_state), last, limited, entries };
    Ok(if kind == KIND_RELOCATED { Record::Relocated(record) } else { Record::Group(record) })
}

fn decode_state<'a>(body: &mut Fields<'_>, flags: u8) -> Result<Record<'a>, RecordFault> {
    let mut state =
        read_state(body, flags & FLAG_SNAPSHOT != 0, flags & FLAG_IDENTITY != 0).ok_or(RecordFault::Field)?;
    state.reset = flags & FLAG_RESET != 0;
    Ok(Record::State(Box::new(state)))
}

pub(super) fn read_hard_state(fields: &mut Fields<'_>) -> Option<HardState> {
    let (term, vote) = (Term(fields.u64()?), fields.u64()?);
    Some(HardState { term, vote: (vote != 0).then_some(ReplicaId(vote)) })
}

pub(super) fn read_position(fields: &mut Fields<'_>) -> Option<LogPosition> {
    Some(LogPosition { index: LogIndex(fields.u64()?), term: Term(fields.u64()?) })
}

/// Decodes the body of a state record. Unused fields for the bound and the snapshot must be zero.
pub(super) fn read_state(fields: &mut Fields<'_>, has_snapshot: bool, has_identity: bool) -> Option<State> {
    let (group, replica) = (GroupId(fields.u64()?), ReplicaId(fields.u64()?));
    let hard_state = read_hard_state(fields)?;
    let (last, base) = (read_position(fields)?, read_position(fields)?);
    let configuration_index = LogIndex(fields.u64()?);
    let limit_kind = fields.u32()?;
    let configuration_len = fields.u32()? as usize;
    let bound = read_position(fields)?;
    let snapshot = read_position(fields)?;
    let snapshot_bytes = fields.u64()?;
    let configuration = match fields.bytes(configuration_len)? {
        [] => Configuration::joining(),
        bytes => Configuration::decode(bytes).ok()?,
    };
    let identity = if has_identity { fields.u64().filter(|identity| *identity != 0)? } else { 0 };
    let limit = match limit_kind {
        0 if bound == LogPosition::default() => DiskLoss::None,
        1 => DiskLoss::Bound(bound),
        2 if bound == LogPosition::default() => DiskLoss::Amnesia,
        _ => return None,
    };
    let snapshot = match (has_snapshot, (snapshot, snapshot_bytes)) {
        (true, snapshot) => Some(snapshot),
        (false, (LogPosition { index: LogIndex(0), term: Term(0) }, 0)) => None,
        (false, _) => return None,
    };
    let in_order = configuration_index <= base.index && base.index <= last.index && last.index <= LogIndex::MAX;
    let state = State {
        group,
        replica,
        hard_state,
        last,
        base,
        configuration,
        configuration_index,
        limit,
        reset: false,
        snapshot,
        identity,
    };
    in_order.then_some(state)
}

fn decode_removal<'a>(body: &mut Fields<'_>) -> Option<Record<'a>> {
    Some(Record::Removal { group: GroupId(body.u64()?), replica: ReplicaId(body.u64()?) })
}

fn decode_commit<'a>(body: &mut Fields<'_>) -> Option<Record<'a>> {
    Some(Record::Commit {
        group: GroupId(body.u64()?),
        replica: ReplicaId(body.u64()?),
        position: read_position(body)?,
    })
}

fn decode_move<'a>(body: &mut Fields<'_>, step: MoveStep) -> Result<Record<'a>, RecordFault> {
    let mut read = || Some((GroupId(body.u64()?), ReplicaId(body.u64()?), body.u32()?, body.u16()?, body.u16()?));
    let (group, replica, epoch, other, reserved) = read().ok_or(RecordFault::Length)?;
    if epoch == 0 || reserved != 0 {
        return Err(RecordFault::Field);
    }
    Ok(Record::Move(Move { group, replica, epoch, other: WalId(other), step }))
}

fn decode_chunk<'a>(body: &mut Fields<'a>) -> Option<Record<'a>> {
    let (group, replica) = (GroupId(body.u64()?), ReplicaId(body.u64()?));
    let (snapshot, offset) = (read_position(body)?, body.u64()?);
    Some(Record::Chunk(Chunk { group, replica, snapshot, offset, data: body.rest() }))
}

fn decode_peer<'a>(body: &mut Fields<'_>) -> Option<Record<'a>> {
    let node = NodeId(body.u64()?);
    let store = StoreId(body.u128()?);
    Some(Record::Peer { node, store })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::aligned::AlignedBuf;
    use crate::format::field::put;

    fn faults_with(record: &AlignedBuf, changes: &[(usize, u8)]) -> Vec<Option<RecordFault>> {
        let with = |(at, byte): &(usize, u8)| {
            let mut bytes = record.to_vec();
            bytes[*at] = *byte;
            let checksum = checksum_around(0, &bytes, CHECKSUM_AT);
            put(&mut bytes, CHECKSUM_AT, checksum.to_le_bytes());
            decode_one(2, &bytes).err()
        };
        changes.iter().map(with).collect()
    }

    #[test]
    fn creation_record_stores_the_preferred_leader() {
        let member = |id| Member { replica: ReplicaId(id), node: NodeId(id) };
        // Voters are encoded before learners, but the preferred leader's position counts all members by replica id.
        let members = Configuration::with_learners(vec![member(2), member(3)], vec![member(1)]).expect("three members");
        let at = RECORD_HEADER_BYTES + 20;
        for (configuration, place) in [(members.clone(), 0), (members.preferring(NodeId(3)), 3)] {
            let mut created = AlignedBuf::new();
            encode_creation(&mut created, GroupId(1), ReplicaId(2), &configuration);
            assert_eq!(created[at..at + 4], [place, 0, 0, 0]);
            let (group, replica) = (GroupId(1), ReplicaId(2));
            assert_eq!(decode_one(2, &created), Ok(Record::Creation { group, replica, configuration }));
            assert_eq!(faults_with(&created, &[(at, 4), (at + 1, 1)]), [Some(RecordFault::Field); 2]);
        }
    }

    #[test]
    fn unused_record_fields_must_be_zero() {
        let mut removal = AlignedBuf::new();
        encode_removal(&mut removal, GroupId(1), ReplicaId(2));
        assert_eq!(decode_one(2, &removal), Ok(Record::Removal { group: GroupId(1), replica: ReplicaId(2) }));
        // Set the flags, the reserved bytes, and the count of a kind that has no count.
        let field = Some(RecordFault::Field);
        assert_eq!(faults_with(&removal, &[(5, 1), (6, 1), (7, 1), (12, 1)]), vec![field; 4]);

        let mut recorded = AlignedBuf::new();
        let state = State {
            group: GroupId(1),
            replica: ReplicaId(2),
            hard_state: HardState::default(),
            last: LogPosition::default(),
            base: LogPosition::default(),
            configuration: Configuration::joining(),
            configuration_index: LogIndex(0),
            limit: DiskLoss::Amnesia,
            reset: false,
            snapshot: None,
            identity: 0,
        };
        let identified = State { identity: 0x0102_0304_0506_0708, ..state.clone() };
        let mut longer = AlignedBuf::new();
        encode_state(&mut longer, &identified);
        assert_eq!((longer[5], &longer[136..]), (4, &[8, 7, 6, 5, 4, 3, 2, 1][..]));
        assert_eq!(decode_one(2, &longer), Ok(Record::State(Box::new(identified))));
        encode_state(&mut recorded, &state);
        assert_eq!(decode_one(2, &recorded), Ok(Record::State(Box::new(state))));
        // An unknown kind of limit, a bound without the matching kind, and snapshot fields without the snapshot flag.
        let at = |body: usize| RECORD_HEADER_BYTES + body;
        let changes = [(at(72), 3), (at(80), 1), (at(88), 1), (at(96), 1), (at(104), 1), (at(112), 1)];
        assert_eq!(faults_with(&recorded, &changes), vec![field; 6]);
    }
}
