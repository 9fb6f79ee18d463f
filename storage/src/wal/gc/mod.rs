//! Garbage collection. The oldest segment is rewritten: its live records are appended to the log again, at a rate that
//! is proportional to the write rate. Its file can then be freed. Work on the next segment starts while earlier
//! segments are still waiting for the batches that free them, because a segment may hold only a few large batches.
//!
//! For durability, a segment is freed only when all of these conditions hold:
//!
//! 1. Its rewritten records are durable, and so are the records that made the rest of it obsolete.
//! 2. Two complete checkpoints start after it, so that recovery never needs to read it.
//! 3. Two durable batches name a later segment as the first segment of the log, so that one corrupt batch cannot make
//!    the freed segment look lost.
//!
//! This module chooses the segment and decides when it may be freed. `rewrite` scans the segment, and `relocation` appends
//! its live records. None of them issues I/O: they return what they need as a [`Progress`].

mod relocation;
mod rewrite;

use crate::aligned::AlignedBuf;
use crate::format::BatchSeq;
use crate::format::segment::BatchPlace;
use crate::io::{IoError, SegmentNumber};
use crate::wal::batch::{Recorder, Space};
use crate::wal::checkpoint::Checkpoints;
use crate::wal::config::WalConfig;
use crate::wal::files::{Files, Span};
use crate::wal::index::Index;
use raftyard_raft::{GroupId, LogIndex};
use relocation::Relocation;
use rewrite::{Rewrite, Step};
use std::collections::VecDeque;

/// For each byte that groups write, this many bytes of an old segment may be read.
const PACE: u64 = 3;
/// The maximum budget that accumulates while nothing is rewritten. Rewriting uses the core's time and delays the next
/// batch.
const BURST_BYTES: u64 = 256 << 10;

/// The state of garbage collection.
#[derive(Debug, Default)]
pub(super) struct GarbageCollection {
    /// The segment that is currently being rewritten.
    rewrite: Option<Rewrite>,
    /// Rewritten segments, oldest first. Each segment becomes garbage when the batch that is paired with it is
    /// stable.
    rewritten: VecDeque<(u32, BatchSeq)>,
    /// Older segments that are no longer part of the log. Each is paired with the first batch that names a later first
    /// segment.
    retired: VecDeque<(u32, BatchSeq)>,
    /// The number of bytes that may currently be read.
    budget: u64,
    /// The budget that the last batch has added.
    earned: u64,
    /// The size of the log's internal records in the active batch: rewritten records and checkpoints. They do not add
    /// to the budget, because an idle log would otherwise keep rewriting itself forever.
    internal_bytes: u64,
    /// While space is lacking, the last segment of the current round and the amount of garbage when the round started.
    round: Option<(u32, u64)>,
    /// The garbage that the last round could not reclaim: overhead between records, and unused space in the active
    /// segment.
    left: u64,
    /// For each group with unreadable live records, the first lost entry.
    lost: Vec<(GroupId, LogIndex)>,
}

/// The read-only facts about the log that determine which segment is rewritten, and how fast.
#[derive(Clone, Copy, Debug)]
pub(super) struct Conditions<'a> {
    pub(super) space: Space<'a>,
    pub(super) files: &'a Files,
    pub(super) checkpoints: &'a Checkpoints,
    pub(super) active_segment: u32,
    /// The length of the next segment in bytes, or 0 if it is not ready.
    pub(super) next_segment_bytes: u64,
    pub(super) stable: BatchSeq,
    /// See [`log_bytes_wanted`].
    pub(super) spare_bytes: u64,
    pub(super) is_disk_full: bool,
    /// Whether the volume's free space is scarce, and the log exceeds its share.
    pub(super) must_shrink: bool,
}

/// The result of [`GarbageCollection::advance`].
#[derive(Clone, Copy, Debug)]
pub(super) struct Progress {
    pub(super) next: Next,
    /// If set, a live record fits in no available segment, and a future segment must be this many bytes longer.
    pub(super) extra_segment_bytes: Option<u64>,
}

/// What the caller must do for garbage collection to continue.
#[derive(Clone, Copy, Debug)]
pub(super) enum Next {
    /// Nothing can be done until the next batch or completion.
    Wait,
    /// Request a checkpoint, because the oldest segment cannot be freed without one.
    Checkpoint,
    /// Read these bytes, and pass the result to [`GarbageCollection::handle_read`].
    Read(Span),
    /// Advance again, because the segment needs a second scan.
    Rescan,
    /// Free the segments that [`GarbageCollection::poll_garbage`] returns, and advance again.
    Free,
}

impl GarbageCollection {
    /// Notes that the log added `bytes` bytes of internal records to the active batch.
    pub(super) fn add_internal_bytes(&mut self, bytes: u32) {
        self.internal_bytes += u64::from(bytes);
    }

    /// Adds to the budget for a written batch of `bytes` bytes, of which `records` bytes are records.
    pub(super) fn handle_written(&mut self, bytes: u64, records: u64) {
        let internal_bytes = std::mem::take(&mut self.internal_bytes);
        let others = if internal_bytes < records { bytes - internal_bytes } else { 0 };
        self.earned = PACE * others;
        self.budget = (self.budget + self.earned).min(self.earned.max(BURST_BYTES));
    }

    /// Whether another batch would free a segment, even one without records.
    pub(super) fn awaits_batch(&self) -> bool {
        !self.retired.is_empty()
    }

    /// Allows a failed read to be retried immediately.
    pub(super) fn retry(&mut self) {
        self.rewrite.iter_mut().for_each(Rewrite::retry);
    }

    /// Returns the newest segment that has been completely rewritten.
    fn newest_rewritten(&self) -> Option<u32> {
        self.rewritten.back().or(self.retired.back()).map(|(segment, _)| *segment)
    }

    /// Returns the next group that has lost a live entry, and the index of the first lost entry.
    pub(super) fn poll_lost(&mut self) -> Option<(GroupId, LogIndex)> {
        self.lost.pop()
    }

    /// Continues rewriting the oldest segment, if that is due.
    pub(super) fn advance(&mut self, recorder: &mut Recorder<'_>, conditions: &Conditions<'_>) -> Progress {
        let mut relocation = Relocation::new(recorder, conditions);
        let next = self.rewrite_oldest(&mut relocation, conditions);
        self.internal_bytes += relocation.bytes;
        Progress { next, extra_segment_bytes: relocation.extra_segment_bytes }
    }

    fn rewrite_oldest(&mut self, relocation: &mut Relocation<'_, '_>, conditions: &Conditions<'_>) -> Next {
        if self.rewrite.is_none() {
            match self.choose_segment(relocation.recorder(), conditions) {
                Ok(rewrite) => self.rewrite = Some(rewrite),
                Err(next) => return next,
            }
        }
        let rewrite = self.rewrite.as_mut().expect("a segment was chosen above");
        let segment = rewrite.segment();
        let urgent = (conditions.is_disk_full || conditions.must_shrink) && self.round.is_some();
        while rewrite.can_continue() && (urgent || self.budget > 0) {
            if relocation.recorder().index().live_bytes(segment) == 0 {
                rewrite.skip_rest();
                break;
            }
            if !relocation.has_space() {
                break;
            }
            match rewrite.step(relocation, conditions.stable, self.earned, conditions.space.config) {
                Step::Scanned(bytes) => self.budget = self.budget.saturating_sub(bytes),
                Step::Read(span) => return Next::Read(span),
                Step::Wait => break,
            }
        }
        if !rewrite.is_finished() {
            return Next::Wait;
        }
        let recorder = relocation.recorder();
        if !rewrite.is_second() && recorder.index().live_bytes(segment) > 0 {
            // A read may have been misdirected, so scan the segment a second time before reporting records as lost.
            *rewrite = rewrite.second();
            return Next::Rescan;
        }
        self.rewrite = None;
        self.find_lost(segment, recorder.index());
        self.rewritten.push_back((segment, recorder.batch().sequence()));
        Next::Free
    }

    /// Handles the result of a [`Next::Read`]. Returns the bytes to read next, if more are needed.
    pub(super) fn handle_read(
        &mut self,
        result: Result<AlignedBuf, IoError>,
        stable: BatchSeq,
        config: &WalConfig,
    ) -> Option<Span> {
        self.rewrite.as_mut()?.handle_read(result, stable, self.earned, config)
    }

    /// Notes that the requested read could not be issued. The next call of [`advance`](Self::advance) requests it again.
    pub(super) fn cancel_read(&mut self) {
        self.rewrite.iter_mut().for_each(Rewrite::cancel_read);
    }

    /// Chooses the oldest segment that has not been rewritten, if rewriting it is worthwhile and allowed.
    fn choose_segment(&mut self, recorder: &Recorder<'_>, conditions: &Conditions<'_>) -> Result<Rewrite, Next> {
        let Conditions { space, files, checkpoints, active_segment, .. } = *conditions;
        let index = recorder.index();
        let oldest = self.newest_rewritten().map_or(files.oldest(), |newest| files.after(newest)).ok_or(Next::Wait)?;
        if oldest == active_segment && self.newest_rewritten().is_none() {
            // Every older segment has been freed, so no remainder may keep the next round from starting.
            (self.round, self.left) = (None, 0);
        }
        let file = files.get(oldest).filter(|_| oldest != active_segment).ok_or(Next::Wait)?;
        let (all, live) = (files.bytes_from(oldest), index.live_bytes(oldest));
        let too_long = all > log_bytes_wanted(index, conditions.spare_bytes);
        let lacks_space = conditions.is_disk_full || (conditions.must_shrink && too_long);
        let in_round = self.is_in_round(oldest, all.saturating_sub(index.live_bytes_total()), lacks_space, conditions);
        // If there is no next segment, a partial rewrite would only use up the remaining space.
        let fits = live < space.internal_bytes_left(recorder.batch()) as u64;
        if !fits || (live > 0 && !too_long && !in_round) {
            return Err(Next::Wait);
        }
        let is_later =
            |place: Option<BatchPlace>| place.is_some_and(|place| place.segment > SegmentNumber(u64::from(oldest)));
        if !checkpoints.complete().into_iter().all(is_later) {
            // The segment can be freed after one or two more checkpoints.
            let is_worthwhile = in_round || (too_long && checkpoints.is_worthwhile(space.config.segment_bytes / 2));
            return Err(if is_worthwhile { Next::Checkpoint } else { Next::Wait });
        }
        Ok(Rewrite::new(oldest, file.bytes))
    }

    /// Returns whether space is lacking and a round is in progress. A round rewrites every segment once and ignores the
    /// pace. `garbage` is the number of dead bytes in the segments from `oldest` on.
    ///
    /// A round can only free space if there is at least a segment's worth of garbage. A new round therefore starts only
    /// when the garbage exceeds the remainder of the last round by that much. Otherwise, a full log would rewrite
    /// itself forever.
    fn is_in_round(&mut self, oldest: u32, garbage: u64, lacks_space: bool, conditions: &Conditions<'_>) -> bool {
        let GarbageCollection { round, left, .. } = self;
        if let Some((_, before)) = round.take_if(|(last, _)| *last < oldest) {
            *left = before;
        }
        *left = garbage.min(*left);
        if lacks_space && round.is_none() && garbage >= *left + conditions.space.config.segment_bytes {
            *round = Some((conditions.active_segment, garbage));
        }
        lacks_space && round.is_some()
    }

    /// Reports the live records that remain in a completely scanned segment as lost.
    fn find_lost(&mut self, segment: u32, index: &Index) {
        if index.live_bytes(segment) == 0 {
            return;
        }
        for tracked in index.groups() {
            let lost = tracked.runs.iter().find(|run| run.location.segment == segment).map(|run| run.first);
            let snapshots = tracked.snapshot().into_iter().chain(tracked.incoming());
            let chunks = snapshots.flat_map(|snapshot| &snapshot.chunks);
            let lost = lost.or(chunks.filter(|(_, location)| location.segment == segment).map(|_| LogIndex(0)).next());
            if let Some(first) = lost {
                self.lost.push((tracked.group, first));
            }
        }
    }

    /// Removes the rewritten segments whose records are durable from the log. Returns the log's new first segment, which the
    /// batch `active` and all later batches must name.
    pub(super) fn advance_first_segment(&mut self, files: &Files, active: BatchSeq, stable: BatchSeq) -> Option<u32> {
        let mut first = None;
        while let Some((segment, after)) = self.rewritten.front().copied()
            && after <= stable
            && self.lost.is_empty()
            && let Some(next) = files.after(segment)
        {
            self.rewritten.pop_front();
            self.retired.push_back((segment, active));
            first = Some(next);
        }
        first
    }

    /// Returns the next segment whose file may be freed now.
    pub(super) fn poll_garbage(&mut self, files: &Files, stable: BatchSeq) -> Option<u32> {
        let may_free = |(segment, named): &mut (u32, BatchSeq)| {
            named.next() <= stable && files.get(*segment).is_none_or(|file| file.reads == 0)
        };
        self.retired.pop_front_if(may_free).map(|(segment, _)| segment)
    }
}

/// Returns the total size of the segments above which old segments are rewritten.
///
/// Echoes and padding alone make a log of small records half as long again as its live data. Rewriting such a log
/// gains little, and compaction usually frees its segments soon anyway.
pub(super) fn log_bytes_wanted(index: &Index, spare_bytes: u64) -> u64 {
    2 * index.live_bytes_total() + spare_bytes
}
