//! Encodes records. The parent module decodes them.

use super::{
    CHECKSUM_AT, Chunk, ENTRY_OVERHEAD_BYTES, EntryIn, FLAG_IDENTITY, FLAG_LIMITED, FLAG_RESET, FLAG_SNAPSHOT,
    KIND_CHECKPOINT, KIND_CHUNK, KIND_COMMIT, KIND_CREATION, KIND_GROUP, KIND_PEER, KIND_PROMISE, KIND_RELOCATED,
    KIND_REMOVAL, KIND_STATE, Move, RECORD_HEADER_BYTES, STATE_BYTES, State,
};
use crate::aligned::AlignedBuf;
use crate::checksum::{ChecksumCache, append_known};
use crate::format::StoreId;
use crate::format::field::put;
use crc32c::{crc32c, crc32c_append};
use raftyard_raft::{
    Configuration, DiskLoss, Entries, Entry, EntryKind, GroupId, HardState, LogIndex, LogPosition, NodeId, ReplicaId,
    Term,
};
use std::time::Duration;

pub(crate) fn encode_creation(out: &mut AlignedBuf, group: GroupId, replica: ReplicaId, configuration: &Configuration) {
    let voters = configuration.voters().count();
    let start = begin(out, KIND_CREATION, 0, voters);
    put_u64(out, group.0);
    put_u64(out, replica.0);
    put_u64(out, configuration.learners().count() as u64 | u64::from(configuration.preferred_position()) << 32);
    for member in configuration.voters().chain(configuration.learners()) {
        put_u64(out, member.replica.0);
        put_u64(out, member.node.0);
    }
    finish(out, start);
}

/// The fields of a group record other than its entries.
#[derive(Clone, Copy, Debug)]
pub(crate) struct GroupHead {
    pub(crate) group: GroupId,
    pub(crate) replica: ReplicaId,
    pub(crate) hard_state: HardState,
    /// Position of the group's last entry after this record.
    pub(crate) last: LogPosition,
    pub(crate) limited: bool,
}

impl GroupHead {
    fn flags(&self) -> u8 {
        if self.limited { FLAG_LIMITED } else { 0 }
    }
}

/// Encodes a group record. This is the hot path, so the length is computed first and every field is written in place.
#[inline(always)]
pub(crate) fn encode_group(
    out: &mut AlignedBuf,
    head: GroupHead,
    entries: Entries<'_>,
    checksums: Option<&mut ChecksumCache>,
) {
    const WITH_LAST: usize = RECORD_HEADER_BYTES + 56;
    const WITHOUT: usize = RECORD_HEADER_BYTES + 40;
    let count = entries.0.len() + entries.1.len();
    let first = entries.0.first().or(entries.1.first()).map_or(LogIndex(0), |e| e.index);
    let len = group_bytes(entries) - if count == 0 { 0 } else { WITH_LAST - WITHOUT };
    let record = out.append(len);
    let start = record.first_chunk_mut::<WITH_LAST>().expect("a record holds either an entry or the last position");
    let mut header = record_header(KIND_GROUP, head.flags(), count);
    put(&mut header, 0, u32::try_from(len).expect("a batch is smaller than 4 GiB").to_le_bytes());
    put(start, 0, header);
    // An entry's head is as long as the last position, and takes its place.
    let fields = group_head(head, first);
    let used = if count == 0 { WITH_LAST } else { WITHOUT };
    start[RECORD_HEADER_BYTES..used].copy_from_slice(&fields[..used - RECORD_HEADER_BYTES]);
    let (mut rest, mut next) = (&mut record[WITHOUT..], first.0);
    for run in [entries.0, entries.1] {
        for entry in run {
            assert!(entry.index.0 == next, "entries of one record are consecutive");
            let (head, after) = rest.split_first_chunk_mut().expect("the length includes every entry");
            *head = entry_head(entry.term, entry.kind, entry.data.len());
            let (data, after) = after.split_at_mut(entry.data.len());
            data.copy_from_slice(&entry.data);
            (rest, next) = (after, next + 1);
        }
    }
    match checksums {
        Some(checksums) => sign_with_cache(record, WITHOUT, entries, checksums),
        None => sign(record),
    }
}

/// Like [`sign`], but takes the checksums of large entries from the cache. The first entry's head is at `entries_at`.
fn sign_with_cache(record: &mut [u8], entries_at: usize, entries: Entries<'_>, checksums: &mut ChecksumCache) {
    let (mut checksum, mut covered, mut end) = (0, 0, entries_at);
    for Entry { data, .. } in entries.0.iter().chain(entries.1) {
        let start = end + ENTRY_OVERHEAD_BYTES;
        end = start + data.len();
        if let Some(known) = checksums.checksum(data) {
            checksum = append_known(crc32c_append(checksum, &record[covered..start]), data.len(), 0, known);
            covered = end;
        }
    }
    let checksum = crc32c_append(checksum, &record[covered..]);
    debug_assert_eq!(checksum, crc32c(record));
    put(record, CHECKSUM_AT, checksum.to_le_bytes());
}

/// Encodes a record of relocated entries. `entries` must yield exactly the entries in `indexes`, in order.
pub(crate) fn encode_relocated<'a>(
    out: &mut AlignedBuf,
    head: GroupHead,
    indexes: std::ops::RangeInclusive<LogIndex>,
    entries: impl Iterator<Item = EntryIn<'a>>,
) {
    let (first, last) = (*indexes.start(), *indexes.end());
    let count = usize::try_from(last.0 - first.0 + 1).expect("entries of one record fit memory");
    let start = begin(out, KIND_RELOCATED, head.flags(), count);
    out.extend_from_slice(&group_head(head, first));
    let mut next = first;
    for entry in entries {
        assert_eq!(entry.index, next, "entries of one record are consecutive");
        out.extend_from_slice(&entry_head(entry.term, entry.kind, entry.data.len()));
        out.extend_from_slice(entry.data);
        next = next.next();
    }
    assert_eq!(next, last.next(), "the entries must cover the given indexes");
    finish(out, start);
}

#[inline]
fn group_head(head: GroupHead, first: LogIndex) -> [u8; 56] {
    let mut bytes = [0; 56];
    put(&mut bytes, 0, head.group.0.to_le_bytes());
    put(&mut bytes, 8, head.replica.0.to_le_bytes());
    put(&mut bytes, 16, head.hard_state.term.0.to_le_bytes());
    put(&mut bytes, 24, head.hard_state.vote.map_or(0, |r| r.0).to_le_bytes());
    put(&mut bytes, 32, first.0.to_le_bytes());
    put(&mut bytes, 40, head.last.index.0.to_le_bytes());
    put(&mut bytes, 48, head.last.term.0.to_le_bytes());
    bytes
}

#[inline]
fn entry_head(term: Term, kind: EntryKind, data_len: usize) -> [u8; ENTRY_OVERHEAD_BYTES] {
    let mut head = [0; ENTRY_OVERHEAD_BYTES];
    put(&mut head, 0, term.0.to_le_bytes());
    put(&mut head, 8, u32::try_from(data_len).expect("an entry is smaller than 4 GiB").to_le_bytes());
    head[12] = kind as u8;
    head
}

pub(crate) fn encode_state(out: &mut AlignedBuf, state: &State) {
    let flags = if state.reset { FLAG_RESET } else { 0 } | if state.snapshot.is_some() { FLAG_SNAPSHOT } else { 0 };
    let flags = flags | if state.identity != 0 { FLAG_IDENTITY } else { 0 };
    let start = begin(out, KIND_STATE, flags, 0);
    let mut body = Vec::with_capacity(STATE_BYTES + Configuration::ENCODED_BYTES_MAX);
    write_state(&mut body, state);
    out.extend_from_slice(&body);
    finish(out, start);
}

/// The body of a state record.
pub(in crate::format) fn write_state(out: &mut Vec<u8>, state: &State) {
    let mut configuration = Vec::new();
    if !state.configuration.is_empty() {
        state.configuration.encode(&mut configuration);
    }
    let (limit, bound) = match state.limit {
        DiskLoss::None => (0u32, LogPosition::default()),
        DiskLoss::Bound(bound) => (1, bound),
        DiskLoss::Amnesia => (2, LogPosition::default()),
    };
    let (snapshot, snapshot_bytes) = state.snapshot.unwrap_or_default();
    let start = out.len();
    out.resize(start + STATE_BYTES, 0);
    let body = &mut out[start..];
    let vote = state.hard_state.vote.map_or(0, |vote| vote.0);
    let heads = [state.group.0, state.replica.0, state.hard_state.term.0, vote];
    let positions = [state.last.index.0, state.last.term.0, state.base.index.0, state.base.term.0];
    for (place, number) in heads.into_iter().chain(positions).chain([state.configuration_index.0]).enumerate() {
        put(body, 8 * place, number.to_le_bytes());
    }
    put(body, 72, limit.to_le_bytes());
    let len = u32::try_from(configuration.len()).expect("a configuration is small");
    put(body, 76, len.to_le_bytes());
    let ends = [bound.index.0, bound.term.0, snapshot.index.0, snapshot.term.0, snapshot_bytes];
    for (place, number) in ends.into_iter().enumerate() {
        put(body, 80 + 8 * place, number.to_le_bytes());
    }
    out.extend_from_slice(&configuration);
    if state.identity != 0 {
        out.extend_from_slice(&state.identity.to_le_bytes());
    }
}

pub(crate) fn encode_removal(out: &mut AlignedBuf, group: GroupId, replica: ReplicaId) {
    let start = begin(out, KIND_REMOVAL, 0, 0);
    put_u64(out, group.0);
    put_u64(out, replica.0);
    finish(out, start);
}

pub(crate) fn encode_commit(out: &mut AlignedBuf, group: GroupId, replica: ReplicaId, position: LogPosition) {
    let start = begin(out, KIND_COMMIT, 0, 0);
    for number in [group.0, replica.0, position.index.0, position.term.0] {
        put_u64(out, number);
    }
    finish(out, start);
}

pub(crate) fn encode_move(out: &mut AlignedBuf, step: &Move) {
    let start = begin(out, step.step.kind(), 0, 0);
    put_u64(out, step.group.0);
    put_u64(out, step.replica.0);
    put_u64(out, u64::from(step.epoch) | u64::from(step.other.0) << 32);
    finish(out, start);
}

pub(crate) fn encode_chunk(out: &mut AlignedBuf, chunk: &Chunk<'_>) {
    let start = begin(out, KIND_CHUNK, 0, 0);
    for number in [chunk.group.0, chunk.replica.0, chunk.snapshot.index.0, chunk.snapshot.term.0, chunk.offset] {
        put_u64(out, number);
    }
    out.extend_from_slice(chunk.data);
    finish(out, start);
}

pub(crate) fn encode_peer(out: &mut AlignedBuf, node: NodeId, store: StoreId) {
    let start = begin(out, KIND_PEER, 0, 0);
    put_u64(out, node.0);
    out.extend_from_slice(&store.0.to_le_bytes());
    finish(out, start);
}

pub(crate) fn encode_promise(out: &mut AlignedBuf, wait: Duration) {
    let start = begin(out, KIND_PROMISE, 0, 0);
    put_u64(out, u64::try_from(wait.as_nanos()).unwrap_or(u64::MAX));
    finish(out, start);
}

pub(crate) fn encode_checkpoint(out: &mut AlignedBuf, flags: u8, groups: u32, body: &[u8]) {
    let start = begin(out, KIND_CHECKPOINT, flags, groups as usize);
    out.extend_from_slice(body);
    finish(out, start);
}

/// Returns an upper bound on the number of bytes that `encode_group` writes.
#[inline]
pub(crate) fn group_bytes(entries: Entries<'_>) -> usize {
    let data = |run: &[Entry]| run.iter().map(|e| e.data.len() + ENTRY_OVERHEAD_BYTES).sum::<usize>();
    RECORD_HEADER_BYTES + 56 + data(entries.0) + data(entries.1)
}

fn begin(out: &mut AlignedBuf, kind: u8, flags: u8, count: usize) -> usize {
    let start = out.len();
    out.extend_from_slice(&record_header(kind, flags, count));
    start
}

#[inline]
fn record_header(kind: u8, flags: u8, count: usize) -> [u8; RECORD_HEADER_BYTES] {
    let mut header = [0; RECORD_HEADER_BYTES];
    header[4] = kind;
    header[5] = flags;
    put(&mut header, 12, u32::try_from(count).expect("a batch is smaller than 4 GiB").to_le_bytes());
    header
}

fn finish(out: &mut AlignedBuf, start: usize) {
    let record = &mut out[start..];
    let len = u32::try_from(record.len()).expect("a batch is smaller than 4 GiB");
    put(record, 0, len.to_le_bytes());
    sign(record);
}

/// Computes and stores the checksum of an otherwise complete record. The checksum field must be zero.
#[inline]
fn sign(record: &mut [u8]) {
    let checksum = crc32c(record);
    put(record, CHECKSUM_AT, checksum.to_le_bytes());
}

/// Returns `crc32c_append(checksum, record)` for a record that holds its correct checksum. Reads only its header.
pub(in crate::format) fn append_signed(checksum: u32, record: &[u8]) -> u32 {
    let (head, body) = record.split_at(CHECKSUM_AT + 4);
    let stored = u32::from_le_bytes(*head.last_chunk().expect("the head ends with the checksum"));
    let unsigned_head = crc32c_append(crc32c(&head[..CHECKSUM_AT]), &[0; 4]);
    append_known(crc32c_append(checksum, head), body.len(), unsigned_head, stored)
}

fn put_u64(out: &mut AlignedBuf, value: u64) {
    out.extend_from_slice(&value.to_le_bytes());
}
