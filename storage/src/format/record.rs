//! Records: the changes of groups and peers in a batch.

mod encode;

use super::checkpoint::Part;
use super::field::{Fields, checksum_around};
use super::{StoreId, v1};
use crate::io::WalId;
use bytes::Bytes;
use raftyard_raft::{
    Configuration, DiskLoss, Entry, EntryKind, GroupId, HardState, LogIndex, LogPosition, Member, NodeId, ReplicaId,
    Term,
};
use std::time::Duration;

pub(super) use encode::write_state;
pub(crate) use encode::{
    GroupHead, encode_checkpoint, encode_chunk, encode_creation, encode_group, encode_move, encode_peer,
    encode_promise, encode_relocated, encode_removal, encode_state, group_bytes,
};

/// Bytes of a record before its body: length, kind, flags, reserved, checksum, count.
pub const RECORD_HEADER_BYTES: usize = 16;
const CHECKSUM_AT: usize = 8;
/// Bytes an entry needs beside its data.
pub const ENTRY_OVERHEAD_BYTES: usize = 16;
/// Bytes the largest record needs beside the data and overhead of entries.
pub const RECORD_OVERHEAD_BYTES_MAX: usize =
    RECORD_HEADER_BYTES + STATE_BYTES + Configuration::ENCODED_BYTES_MAX + size_of::<u64>();
/// Bytes of a state record's body before the configuration.
const STATE_BYTES: usize = 120;
/// Bytes of a chunk record beside its data.
pub const CHUNK_OVERHEAD_BYTES: usize = RECORD_HEADER_BYTES + 40;

// Room in a batch is counted in `Entry::cost`, which must not be less than what is written.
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
const KIND_LAST: u8 = KIND_MOVED_OUT;
const FLAG_RESET: u8 = 1;
const FLAG_SNAPSHOT: u8 = 2;
const FLAG_IDENTITY: u8 = 4;
const FLAG_LIMITED: u8 = 1;

/// One record, read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Record<'a> {
    /// A replica exists from here on, with an empty log.
    Creation {
        /// Its group.
        group: GroupId,
        /// The replica.
        replica: ReplicaId,
        /// The group's initial members; none if the replica joins a group that exists.
        configuration: Configuration,
    },
    /// One group's part of the batch: entries replace the log from the first one's index on.
    Group(GroupRecord<'a>),
    /// Entries that are recorded again, because their segment is to be freed. They don't change the group's log.
    Relocated(GroupRecord<'a>),
    /// Everything of a group except its entries.
    State(Box<State>),
    /// The replica was removed, and its id can't be used again.
    Removal {
        /// Its group.
        group: GroupId,
        /// The replica.
        replica: ReplicaId,
    },
    /// A piece of a state machine's snapshot.
    Chunk(Chunk<'a>),
    /// The store of a peer, as it was first seen or as an operator replaced it.
    Peer {
        /// The peer.
        node: NodeId,
        /// Its store.
        store: StoreId,
    },
    /// The promise that this core's replicas may give from here on.
    Promise {
        /// For how long at most after a start they keep it.
        wait: Duration,
    },
    /// Part of a checkpoint.
    Checkpoint(Part<'a>),
    /// A step of a replica's move from one log of this node to another.
    Move(Move),
}

impl Record<'_> {
    /// The group and replica of the record, if it has one.
    #[must_use]
    pub fn replica(&self) -> Option<(GroupId, ReplicaId)> {
        match self {
            Record::Creation { group, replica, .. } | Record::Removal { group, replica } => Some((*group, *replica)),
            Record::Group(record) | Record::Relocated(record) => Some((record.group, record.replica)),
            Record::State(state) => Some((state.group, state.replica)),
            Record::Chunk(chunk) => Some((chunk.group, chunk.replica)),
            Record::Move(step) => Some((step.group, step.replica)),
            Record::Peer { .. } | Record::Promise { .. } | Record::Checkpoint(_) => None,
        }
    }
}

/// Entries of a group, and its state there.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupRecord<'a> {
    /// The group.
    pub group: GroupId,
    /// The replica.
    pub replica: ReplicaId,
    /// Its hard state; in version 1 only if it changed.
    pub hard_state: Option<HardState>,
    /// Position of the group's last entry, where the entries here don't tell.
    pub last: Option<LogPosition>,
    /// Whether the replica was limited; a state record has the limit.
    pub limited: bool,
    /// The entries.
    pub entries: EntriesIn<'a>,
}

/// Everything of a group except its entries. Entries at or below the base are dropped.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct State {
    /// The group.
    pub group: GroupId,
    /// The replica.
    pub replica: ReplicaId,
    /// Its hard state.
    pub hard_state: HardState,
    /// Position of its last entry, or the base.
    pub last: LogPosition,
    /// Where its log begins: the position before the first entry.
    pub base: LogPosition,
    /// The members at the base; none if they are not known.
    pub configuration: Configuration,
    /// Index of the entry that made them the members.
    pub configuration_index: LogIndex,
    /// What it may no longer do, because its disk lost something.
    pub limit: DiskLoss,
    /// A snapshot replaced the whole log: entries above the base are dropped, too.
    pub reset: bool,
    /// The state machine's snapshot that this log keeps: its position and its bytes.
    pub snapshot: Option<(LogPosition, u64)>,
    /// Identifies the history that the replica belongs to; zero if it is unknown. The log does not interpret it.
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

/// A piece of a state machine's snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Chunk<'a> {
    /// The group.
    pub group: GroupId,
    /// The replica.
    pub replica: ReplicaId,
    /// The snapshot: the position of the last entry it holds the effect of.
    pub snapshot: LogPosition,
    /// Where in it, in bytes.
    pub offset: u64,
    /// The piece.
    pub data: &'a [u8],
}

/// A step of a replica's move from one log of this node to another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Move {
    /// The group.
    pub group: GroupId,
    /// The replica; it stays the same.
    pub replica: ReplicaId,
    /// How often the group has moved on this node.
    pub epoch: u32,
    /// The other log.
    pub other: WalId,
    /// What happens in this log.
    pub step: MoveStep,
}

/// What happens in a log when a replica moves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MoveStep {
    /// It arrives: what is recorded of it from here on is a copy, which counts only when it has moved in.
    Arrival,
    /// It moved in: the copy is complete, and counts.
    In,
    /// It moved out, or the copy was given up: all of its records in this log are garbage.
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
    /// A length reaches out of its record or batch, or leaves bytes over.
    #[error("a record's length does not fit")]
    Length,
    /// Its checksum is not that of its bytes.
    #[error("a record's checksum does not hold")]
    Checksum,
    /// A kind of record this version doesn't know.
    #[error("unknown kind of record {0}")]
    UnknownKind(u8),
    /// A kind of entry this version doesn't know.
    #[error("unknown kind of entry {0}")]
    UnknownEntryKind(u8),
    /// A field has a value that no version writes.
    #[error("a record's field is out of its range")]
    Field,
    /// The batch has another number of records than its header names.
    #[error("the batch holds another number of records than it says")]
    Count,
    /// The replica was created before.
    #[error("group {0} is created twice")]
    CreatedTwice(GroupId),
    /// The replica was never created, or under another id.
    #[error("group {group} has no replica {replica} here")]
    NoSuchReplica {
        /// The group.
        group: GroupId,
        /// The replica the record names.
        replica: ReplicaId,
    },
    /// Entries that do not follow the log.
    #[error("group {group}'s log ends at {last}, but entries from {first} on follow")]
    Gap {
        /// The group.
        group: GroupId,
        /// Where its log ends.
        last: LogIndex,
        /// The first entry of the record.
        first: LogIndex,
    },
}

/// One entry, borrowed from its record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EntryIn<'a> {
    /// Its term.
    pub term: Term,
    /// Its index.
    pub index: LogIndex,
    /// What it is for.
    pub kind: EntryKind,
    /// Its data.
    pub data: &'a [u8],
}

impl EntryIn<'_> {
    /// A copy that stands by itself.
    #[must_use]
    pub fn to_entry(&self) -> Entry {
        Entry { term: self.term, index: self.index, kind: self.kind, data: Bytes::copy_from_slice(self.data) }
    }
}

/// Consecutive entries, borrowed from their record. Invariant: every one of them can be read.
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

    /// Index of the first one; without meaning if there are none.
    #[must_use]
    pub const fn first(&self) -> LogIndex {
        self.first
    }

    /// How many.
    #[must_use]
    pub const fn len(&self) -> u32 {
        self.count
    }

    /// Whether there are none.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Index of the last one.
    #[must_use]
    pub const fn last(&self) -> LogIndex {
        LogIndex(self.first.0 + self.count as u64 - 1)
    }

    /// One after the other.
    pub fn iter(&self) -> impl Iterator<Item = EntryIn<'a>> + use<'a> {
        let mut fields = Fields::new(self.bytes);
        let mut index = self.first;
        std::iter::from_fn(move || {
            let entry = (!fields.is_empty()).then(|| read_entry(&mut fields, index).expect("checked when made"));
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

/// Calls `each` for every record of a whole batch, with the record's offset among the records and its length, both in
/// bytes.
///
/// # Errors
/// The first fault, of the bytes or of `each`, which was called for the records before it.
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

/// Reads one record, which is all of `bytes`, and checks its own checksum; records of version 1 have none.
///
/// # Errors
/// If it is no record.
pub fn decode_one(version: u16, bytes: &[u8]) -> Result<Record<'_>, RecordFault> {
    let mut fields = Fields::new(bytes);
    let (record, len) = decode_next(version, &mut fields, true)?;
    if len == bytes.len() { Ok(record) } else { Err(RecordFault::Length) }
}

/// As [`decode_one`], where the version is not known. A record of version 2 has a checksum, and is none of version 1
/// by accident, because then its group would be another.
///
/// # Errors
/// If it is no record of any version.
pub fn decode_any(bytes: &[u8]) -> Result<Record<'_>, RecordFault> {
    decode_one(2, bytes).or_else(|_| decode_one(1, bytes))
}

fn decode_next<'a>(version: u16, fields: &mut Fields<'a>, prove: bool) -> Result<(Record<'a>, usize), RecordFault> {
    if version == 1 {
        return v1::decode(fields);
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
    let preferring = u8::try_from(preferred).ok().and_then(|place| configuration.preferring_place(place));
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
        let tells_last = kind == KIND_RELOCATED || count == 0;
        let last = if tells_last { Some(read_position(body)?) } else { None };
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

/// The body of a state record. What the limit or the lack of a snapshot leaves without meaning must be zero.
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
    fn a_creation_says_who_is_to_lead() {
        let member = |id| Member { replica: ReplicaId(id), node: NodeId(id) };
        // Voters are written first, learners behind them; places are counted by replica.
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
    fn what_has_no_meaning_must_be_zero() {
        let mut removal = AlignedBuf::new();
        encode_removal(&mut removal, GroupId(1), ReplicaId(2));
        assert_eq!(decode_one(2, &removal), Ok(Record::Removal { group: GroupId(1), replica: ReplicaId(2) }));
        // Flags, reserved bytes, and a count where nothing is counted.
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
        // A kind of limit that there isn't, a bound without that limit, a snapshot without its flag.
        let at = |body: usize| RECORD_HEADER_BYTES + body;
        let changes = [(at(72), 3), (at(80), 1), (at(88), 1), (at(96), 1), (at(104), 1), (at(112), 1)];
        assert_eq!(faults_with(&recorded, &changes), vec![field; 6]);
    }
}
