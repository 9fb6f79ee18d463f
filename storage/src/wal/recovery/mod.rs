//! Recovery: determines the contents of a log. Recovery never writes, so an offline tool gets the same result as
//! startup, even on a corrupt copy.
//!
//! Replay starts at the last complete checkpoint. If that checkpoint is corrupt, it starts at the previous checkpoint,
//! or else at the log's first batch. `chain` finds the segments of the log, `walk` reads their batches, and `replay`
//! applies the batches to an index.

mod chain;
mod parts;
mod replay;
mod walk;

use crate::format::segment::{BATCHES_OFFSET, BatchPlace};
use crate::format::{BatchSeq, StoreId};
use crate::io::{Disk, FileName, FilePath, SegmentNumber, WalId};
use crate::wal::error::WalError;
use crate::wal::index::{Index, MovedGroup, RecoveredGroup};
pub(crate) use chain::{Files, Link, list, read_header};
use raftyard_raft::{GroupId, NodeId, ReplicaId};
use replay::Complete;
use std::time::Duration;
use walk::Walk;
pub(crate) use walk::{Audit, Found, WINDOW_BYTES, examine};

/// The contents of a log, as found by recovery.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Recovered {
    /// The replicas, sorted by group.
    pub groups: Vec<RecoveredGroup>,
    /// The last recorded data directory id of each peer, sorted by node.
    pub peers: Vec<(NodeId, StoreId)>,
    /// How long after startup the replicas must keep the promises not to vote that they gave before the restart. Leases
    /// depend on these promises. The value is zero if the replicas gave none.
    pub promise: Duration,
    /// This log's sorted list of the groups that have moved between the node's logs. A node with several logs compares these
    /// lists before it uses any log ([`Settled`](crate::wal::Settled)).
    pub moves: Vec<MovedGroup>,
    /// The batches that were durable but are now lost.
    pub damage: Vec<Damage>,
    /// The last durable batch of the node's first log. It is 0 until the logs are [`Settled`](crate::wal::Settled).
    pub first_log_end: BatchSeq,
    /// Statistics about the recovery.
    pub stats: RecoveryStats,
}

/// A run of batches that were durable but are now corrupt or missing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Damage {
    /// The segment.
    pub file: FilePath,
    /// The byte offset at which the lost batches started.
    pub offset: u64,
    /// The first lost batch.
    pub first: BatchSeq,
    /// The last lost batch.
    pub last: BatchSeq,
    /// Whether the following batch identifies the affected groups. If not, any group without a later record may have
    /// lost data.
    pub explained: bool,
}

/// Statistics about the data that recovery read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RecoveryStats {
    /// The number of segments read.
    pub segments: usize,
    /// The number of batches kept.
    pub batches: u64,
    /// The number of records in those batches.
    pub records: u64,
    /// The total size of those batches in bytes, including padding.
    pub bytes: u64,
    /// The sequence number of the last batch, whether it was kept or lost.
    pub last: BatchSeq,
    /// The highest sequence number that the log proves to have been durable (D in FORMAT.md).
    pub durable_upto: BatchSeq,
    /// The number of bytes that were checksummed, in both intact and torn batches. It is linear in the length of the
    /// log, regardless of the log's contents.
    pub checked_bytes: u64,
    /// The location at which the log was truncated, if it ended in a partly written batch.
    pub tear: Option<(FilePath, u64)>,
    /// Whether the log was shut down cleanly.
    pub clean: bool,
    /// The checkpoint at which reading started, or `None` if it started at the log's first batch.
    pub checkpoint: Option<BatchPlace>,
    /// The first segment of the log. Older segments have been freed.
    pub first_segment: SegmentNumber,
}

/// The result of reading a log, including the state that startup needs to continue writing it.
#[derive(Debug)]
pub struct Reading {
    /// The contents of the log.
    pub recovered: Recovered,
    pub(crate) index: Index,
    /// Where the last kept batch ends; `None` if no batch was kept.
    pub(crate) end: Option<LogEnd>,
    /// Every file of the directory, with its length in bytes.
    pub(crate) files: Vec<(FileName, u64)>,
    /// The segments that were read, up to the segment that contains the last kept batch.
    pub(crate) read: Vec<SegmentNumber>,
    /// The first segment of the log.
    pub(crate) first: SegmentNumber,
    /// The last complete checkpoint.
    pub(crate) complete: Option<Complete>,
    /// Whether any record was found.
    pub(crate) holds_records: bool,
    /// The groups that the last kept batch touched.
    pub(crate) touched: Vec<(GroupId, ReplicaId)>,
    /// The groups whose restriction after data loss was added or tightened by this recovery.
    pub(crate) limited: Vec<GroupId>,
}

impl Reading {
    /// Returns where the last two complete checkpoints start, newest first.
    pub(crate) fn checkpoints(&self) -> [Option<BatchPlace>; 2] {
        self.complete.map_or([None, None], Complete::places)
    }
}

/// The end of the last kept batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LogEnd {
    pub(crate) segment: SegmentNumber,
    pub(crate) offset: u64,
    pub(crate) sequence: BatchSeq,
    pub(crate) checksum: u32,
    /// Whether batches after the last kept batch were lost. If so, `sequence` is that of the last lost batch.
    pub(crate) lost: bool,
    /// The oldest batch that no later batch proves durable. `None` if the only such batch is a seal or a clean
    /// batch, which is the case after a clean shutdown and in an idle log.
    pub(crate) oldest_unproven: Option<BatchSeq>,
}

/// Reads the log in `Directory::Wal(wal)` without modifying it.
///
/// # Errors
/// Returns a [`WalError`] if the disk fails, if files are missing or have an unsupported version, or if a batch has a
/// valid checksum but invalid contents. Lost batches are not an error, and are reported in [`Recovered::damage`].
pub fn read(disk: &mut dyn Disk, wal: WalId) -> Result<Reading, WalError> {
    let files = chain::list(disk, wal)?;
    let Some(newest) = chain::newest(disk, wal, &files)? else {
        return finish(Walk::default(), wal, files, &[], None);
    };
    let (mut starts, first) = checkpoints(disk, wal, &files, &newest)?;
    starts.dedup();
    for start in starts {
        if !files.segments.contains(&start.segment) {
            continue;
        }
        let chain = chain::chain(disk, wal, &files, newest, Some(start.segment), first)?;
        let walk = replay(disk, &chain, Some(start), first)?;
        // A checkpoint that lost a part is not used.
        if walk.replay.complete.is_some_and(|complete| complete.begin.sequence >= start.sequence) {
            return finish(walk, wal, files, &chain, Some(start));
        }
    }
    let chain = chain::chain(disk, wal, &files, newest, None, first)?;
    let walk = replay(disk, &chain, None, first)?;
    finish(walk, wal, files, &chain, None)
}

/// Returns the checkpoints at which replay may start, newest first, and the first segment of the log.
///
/// A segment's header is prepared when the previous segment becomes active, so it may be out of date on both points.
/// The batches of the two newest segments are therefore searched for later changes.
fn checkpoints(
    disk: &mut dyn Disk,
    wal: WalId,
    files: &Files,
    newest: &Link,
) -> Result<(Vec<BatchPlace>, SegmentNumber), WalError> {
    let mut search = Walk::searching();
    search.segment(disk, newest, newest.header.segment_bytes, BATCHES_OFFSET)?;
    let mut ended = search.replay.ended;
    let mut first = search.first_segment;
    if let Some(previous) = newest.header.previous.filter(|previous| previous.number >= first) {
        if !files.segments.contains(&previous.number) {
            return Err(WalError::SegmentMissing {
                file: FilePath::segment(wal, previous.number),
                named_by: newest.path,
            });
        }
        let link = chain::read_header(disk, wal, previous.number)?;
        let mut search = Walk::searching();
        search.segment(disk, &link, link.end(previous.end), BATCHES_OFFSET)?;
        ended = ended.or(search.replay.ended);
        first = first.max(search.first_segment);
    }
    let ended = ended.into_iter().flat_map(Complete::places);
    Ok((ended.chain(newest.header.checkpoints).flatten().collect(), first))
}

fn replay(
    disk: &mut dyn Disk,
    chain: &[Link],
    from: Option<BatchPlace>,
    first: SegmentNumber,
) -> Result<Walk, WalError> {
    let whole = chain.first().is_some_and(|link| link.header.previous.is_none());
    let mut walk = Walk::new(from, whole);
    // The batch that named `first` may follow a gap, in which case the replay discards it. The segments before `first` may
    // have been removed nevertheless.
    walk.first_segment = first;
    for (place, link) in chain.iter().enumerate() {
        // Batches past the end that the next segment's header records were truncated and must never come back.
        let end = chain.get(place + 1).and_then(|next| next.header.previous).map_or(u64::MAX, |p| p.end);
        let start = from.filter(|from| from.segment == link.header.number);
        let start = start.map_or(BATCHES_OFFSET, |from| from.offset);
        walk.segment(disk, link, link.end(end), start)?;
    }
    walk.finish()?;
    Ok(walk)
}

/// The result of auditing all segments.
#[derive(Debug, Default)]
pub(crate) struct Audited {
    pub(crate) stats: RecoveryStats,
    pub(crate) damage: Vec<Damage>,
    pub(crate) findings: Audit,
    /// The segments that could not be read to their end, each with its error.
    pub(crate) failed: Vec<(FilePath, WalError)>,
}

/// Reads every batch of the given segments, including the batches before the checkpoints. Each segment is read up to
/// the offset that is paired with it. After a read error, the rest of that segment is skipped and its batches are
/// reported as missing.
pub(crate) fn audit(disk: &mut dyn Disk, segments: &[(Link, u64)], mut each: impl FnMut(u64)) -> Audited {
    let whole = segments.first().is_some_and(|(link, _)| link.header.previous.is_none());
    let mut walk = Walk::auditing(whole);
    let mut failed = Vec::new();
    for (link, limit) in segments {
        if let Err(error) = walk.segment(disk, link, *limit, BATCHES_OFFSET) {
            failed.push((link.path, error));
        }
        each(*limit);
    }
    if let Err(error) = walk.finish() {
        failed.extend(segments.last().map(|(link, _)| (link.path, error)));
    }
    Audited { stats: walk.stats, damage: walk.damage, findings: walk.audit.unwrap_or_default(), failed }
}

fn finish(
    mut walk: Walk,
    wal: WalId,
    files: Files,
    chain: &[Link],
    checkpoint: Option<BatchPlace>,
) -> Result<Reading, WalError> {
    if let Some(last) = chain.iter().find(|link| walk.end.is_some_and(|end| end.segment == link.header.number)) {
        chain::check_marker_exists(wal, &files, last)?;
    }

    let first = walk.first_segment;
    let exists = |segment: u32| {
        let number = SegmentNumber(u64::from(segment));
        number >= first && files.segments.contains(&number)
    };
    let assessed = walk.replay.assess_losses(&walk.holes, exists);
    let limited = assessed.map_err(|fault| malformed(wal, chain, walk.stats.last, fault))?;
    let mut stats = walk.stats;
    (stats.clean, stats.checkpoint, stats.first_segment) = (walk.clean, checkpoint, first);
    let index = walk.replay.index;
    let here = index.groups().filter(|tracked| tracked.arriving.is_none());
    let mut groups: Vec<RecoveredGroup> = here.map(RecoveredGroup::of).collect();
    // The order must not depend on a hash table.
    groups.sort_unstable_by_key(|g| g.group);
    let peers = index.peers.iter().map(|(node, store)| (*node, *store)).collect();
    let (promise, moves) = (index.promise, index.moves());
    let recovered = Recovered { groups, peers, promise, moves, damage: walk.damage, first_log_end: BatchSeq(0), stats };
    let numbers = chain.iter().map(|link| link.header.number);
    let read = numbers.filter(|number| walk.end.is_some_and(|end| *number <= end.segment)).collect();
    Ok(Reading {
        recovered,
        end: walk.end,
        files: files.names,
        read,
        first,
        complete: walk.replay.complete,
        holds_records: walk.replay.holds_records,
        touched: walk.replay.touched,
        limited,
        index,
    })
}

fn malformed(wal: WalId, chain: &[Link], sequence: BatchSeq, fault: crate::format::record::RecordFault) -> WalError {
    let newest = chain.last().map_or(SegmentNumber(0), |link| link.header.number);
    WalError::Malformed { file: FilePath::segment(wal, newest), offset: 0, sequence, fault }
}
