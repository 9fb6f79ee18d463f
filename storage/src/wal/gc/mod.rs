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

mod rewrite;

use crate::format::BatchSeq;
use crate::format::segment::BatchPlace;
use crate::io::SegmentNumber;
use crate::wal::Wal;
use crate::wal::files::short;
use raftyard_raft::planted::{Bug, planted};
use raftyard_raft::{GroupId, LogIndex};
use rewrite::Rewrite;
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
    /// released.
    rewritten: VecDeque<(u32, BatchSeq)>,
    /// Older segments that are no longer part of the log. Each is paired with the first batch that names a later first
    /// segment.
    outside: VecDeque<(u32, BatchSeq)>,
    /// The number of bytes that may currently be read.
    budget: u64,
    /// The size of the log's internal records in the active batch: rewritten records and checkpoints. They do not add
    /// to the budget, because an idle log would otherwise keep rewriting itself forever.
    own: u64,
    /// While the disk is full, the last segment of the current round and the amount of garbage when the round started.
    round: Option<(u32, u64)>,
    /// The garbage that the last round could not reclaim: overhead between records, and unused space in the active
    /// segment.
    left: u64,
    /// The extra length in bytes that the next segment needs for an oversized record that must be rewritten.
    longer: u64,
    /// For each group with unreadable live records, the first lost entry. [`Wal::poll_lost`] drains this list.
    lost: Vec<(GroupId, LogIndex)>,
}

impl GarbageCollection {
    /// Notes that the log added `bytes` bytes of internal records to the active batch.
    pub(super) fn add_own(&mut self, bytes: u32) {
        self.own += u64::from(bytes);
    }

    /// Adds to the budget for a written batch of `bytes` bytes, of which `records` bytes are records.
    pub(super) fn handle_written(&mut self, bytes: u64, records: u64) {
        let own = std::mem::take(&mut self.own);
        let others = if own < records { bytes - own } else { 0 };
        let earned = PACE * others;
        self.budget = (self.budget + earned).min(earned.max(BURST_BYTES));
    }

    /// Whether another batch would free a segment, even one without records.
    pub(super) fn awaits_batch(&self) -> bool {
        !self.outside.is_empty()
    }

    /// Returns the extra length in bytes that the next segment needs.
    pub(super) fn longer(&self) -> u64 {
        self.longer
    }

    pub(super) fn set_longer(&mut self, bytes: u64) {
        self.longer = bytes;
    }

    /// Allows a failed read to be retried immediately.
    pub(super) fn retry(&mut self) {
        self.rewrite.iter_mut().for_each(Rewrite::retry);
    }

    /// Returns the newest segment that has been completely rewritten.
    fn newest_rewritten(&self) -> Option<u32> {
        self.rewritten.back().or(self.outside.back()).map(|(segment, _)| *segment)
    }
}

impl Wal {
    /// Returns the next group that has lost a live entry, and the index of the first lost entry. The core must stop the
    /// group's replica and record a restriction for it.
    pub fn poll_lost(&mut self) -> Option<(GroupId, LogIndex)> {
        self.gc.lost.pop()
    }

    /// Continues rewriting the oldest segments, if that is due.
    pub(super) fn advance_gc(&mut self) {
        while !self.is_closing() && self.failure.is_none() && self.rewrite_oldest() {}
    }

    /// Continues rewriting the oldest segment. Returns whether a pass over the segment was completed.
    fn rewrite_oldest(&mut self) -> bool {
        if self.gc.rewrite.is_none() {
            self.gc.rewrite = self.choose_segment();
        }
        let Some(mut rewrite) = self.gc.rewrite.take() else { return false };
        let urgent = self.is_full() && self.gc.round.is_some();
        while rewrite.can_go_on() && (urgent || self.gc.budget > 0) {
            if self.index.live_bytes(rewrite.segment()) == 0 {
                rewrite.skip_rest();
                break;
            }
            if !self.has_room_for(0) || !self.rewrite_batch(&mut rewrite) {
                break;
            }
        }
        let segment = rewrite.segment();
        if !rewrite.is_over() {
            self.gc.rewrite = Some(rewrite);
            return false;
        }
        if !rewrite.is_second() && self.index.live_bytes(segment) > 0 {
            // A read may have been misdirected, so scan the segment a second time before reporting records as lost.
            self.gc.rewrite = Some(rewrite.second());
            return true;
        }
        self.find_lost(segment);
        self.gc.rewritten.push_back((segment, self.batch.sequence()));
        self.free_segments();
        true
    }

    /// Returns the total size of the segments above which old segments are rewritten.
    ///
    /// Echoes and padding alone make a log of small records half as long again as its live data. Rewriting such a log
    /// gains little, and compaction usually frees its segments soon anyway.
    pub(super) fn segment_bytes_wanted(&self) -> u64 {
        2 * self.index.live_bytes_total() + self.config.segment_bytes * self.config.spare_segments as u64
    }

    /// Chooses the oldest segment that has not been rewritten, if rewriting it is worthwhile and allowed.
    fn choose_segment(&mut self) -> Option<Rewrite> {
        let newest = self.gc.newest_rewritten();
        let oldest = newest.map_or(self.files.oldest(), |newest| self.files.after(newest))?;
        let file = self.files.get(oldest).filter(|_| oldest != short(self.segment.number()))?;
        let (all, live) = (self.files.bytes_from(oldest), self.index.live_bytes(oldest));
        let too_long = all > self.segment_bytes_wanted();
        let in_round = self.is_in_round(oldest, all);
        // If there is no next segment, a partial rewrite would only use up the remaining space.
        let fits = live < self.bytes_left_for_checkpoints() as u64;
        if !fits || (live > 0 && !too_long && !in_round) {
            return None;
        }
        let behind =
            |place: Option<BatchPlace>| place.is_some_and(|place| place.segment > SegmentNumber(u64::from(oldest)));
        if !(self.checkpoints.complete().into_iter().all(behind) || planted(Bug::CheckpointNotAwaited)) {
            // The segment can be freed after one or two more checkpoints.
            if in_round || (too_long && self.checkpoints.is_worth_it(self.config.segment_bytes / 2)) {
                self.checkpoints.want();
            }
            return None;
        }
        Some(Rewrite::new(oldest, file.bytes))
    }

    /// Returns whether the disk is full and a round is in progress. A round rewrites every segment once and ignores the
    /// pace. `all` is the total size of the segments from `oldest` on.
    ///
    /// A round can only free space if there is at least a segment's worth of garbage. A new round therefore starts only
    /// when the garbage exceeds the remainder of the last round by that much. Otherwise, a full log would rewrite
    /// itself forever.
    fn is_in_round(&mut self, oldest: u32, all: u64) -> bool {
        let garbage = all.saturating_sub(self.index.live_bytes_total());
        let (full, active) = (self.is_full(), short(self.segment.number()));
        let GarbageCollection { round, left, .. } = &mut self.gc;
        if let Some((_, before)) = round.take_if(|(last, _)| *last < oldest) {
            *left = before;
        }
        *left = garbage.min(*left);
        if full && round.is_none() && garbage >= *left + self.config.segment_bytes {
            *round = Some((active, garbage));
        }
        full && round.is_some()
    }

    /// Reports the live records that remain in a completely scanned segment as lost.
    fn find_lost(&mut self, segment: u32) {
        if self.index.live_bytes(segment) == 0 {
            return;
        }
        for tracked in self.index.groups() {
            let lost = tracked.runs.iter().find(|run| run.location.segment == segment).map(|run| run.first);
            let snapshots = tracked.snapshot().into_iter().chain(tracked.incoming());
            let chunks = snapshots.flat_map(|snapshot| &snapshot.chunks);
            let lost = lost.or(chunks.filter(|(_, location)| location.segment == segment).map(|_| LogIndex(0)).next());
            if let Some(first) = lost {
                self.gc.lost.push((tracked.group, first));
            }
        }
    }

    /// Frees the segments that may be freed now.
    pub(super) fn free_segments(&mut self) {
        while let Some((segment, after)) = self.gc.rewritten.front().copied()
            && (after <= self.writes.released() || planted(Bug::SourceFreedEarly))
            && self.gc.lost.is_empty()
            && let Some(next) = self.files.after(segment)
        {
            self.gc.rewritten.pop_front();
            self.files.set_first(next);
            self.gc.outside.push_back((segment, self.batch.sequence()));
        }
        while let Some((segment, named)) = self.gc.outside.front().copied()
            && (named.next() <= self.writes.released() || planted(Bug::SourceFreedEarly) || planted(Bug::FreedUnsaid))
            && self.files.get(segment).is_none_or(|file| file.reads == 0)
        {
            self.gc.outside.pop_front();
            self.free_segment(segment);
        }
    }
}
