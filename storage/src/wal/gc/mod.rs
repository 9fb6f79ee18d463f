//! Garbage collection. The oldest segment is rewritten: its live records are recorded again, at a rate bound to that of
//! writing. Then its file is free. The next segment is begun while those before it still wait for the batches that free
//! them: a log of large batches has only a few in each segment.
//!
//! The order is a durability rule. A segment is freed only when everything that was recorded again is durable, and
//! everything that made the rest of it garbage; when two complete checkpoints begin behind it, so that no start needs
//! to read it; and when two durable batches name a later segment as the first one of the log, so that one damaged batch
//! can't make it look lost.

mod rewrite;

use super::Wal;
use super::files::short;
use crate::format::BatchSeq;
use crate::format::segment::BatchPlace;
use crate::io::SegmentNumber;
use raftyard_raft::planted::{Bug, planted};
use raftyard_raft::{GroupId, LogIndex};
use rewrite::Rewrite;
use std::collections::VecDeque;

/// For each byte that groups had written, this many bytes of an old segment are read.
const PACE: u64 = 3;
/// What may be read at once if nothing was for a while. It takes the core's time, and the next batch waits for it.
const BURST_BYTES: u64 = 256 << 10;

/// The state of garbage collection.
#[derive(Debug, Default)]
pub(super) struct GarbageCollection {
    /// The segment that is rewritten at present.
    rewrite: Option<Rewrite>,
    /// Rewritten segments, oldest first. Each is garbage when the batch named is released.
    rewritten: VecDeque<(u32, BatchSeq)>,
    /// Older segments, which are no longer part of the log, and the first batch that names a later one as its first.
    outside: VecDeque<(u32, BatchSeq)>,
    /// Bytes that may be read now.
    budget: u64,
    /// Bytes of what the log itself recorded in the active batch: live records, and checkpoints. They don't count for
    /// the pace, or a log that nobody writes to would go on rewriting itself for ever.
    own: u64,
    /// On a full disk: the last segment of the present round, and how much garbage there was when it began.
    round: Option<(u32, u64)>,
    /// How much garbage the last round left: what is between the records, and free in the active segment.
    left: u64,
    /// By so many bytes the next segment has to be longer than usual, for a record that is to be rewritten.
    longer: u64,
    /// Live records that could not be read: the group, and the first entry lost. Taken by [`Wal::poll_lost`].
    lost: Vec<(GroupId, LogIndex)>,
}

impl GarbageCollection {
    /// The log recorded so many bytes in the active batch by itself.
    pub(super) fn add_own(&mut self, bytes: u32) {
        self.own += u64::from(bytes);
    }

    /// A batch of so many bytes is written, with so many of records.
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

    /// By how many bytes the next segment has to be longer than usual.
    pub(super) fn longer(&self) -> u64 {
        self.longer
    }

    pub(super) fn set_longer(&mut self, bytes: u64) {
        self.longer = bytes;
    }

    /// What could not be read is tried again at once.
    pub(super) fn retry(&mut self) {
        self.rewrite.iter_mut().for_each(Rewrite::retry);
    }

    /// The newest segment that is rewritten.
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

    /// Goes on with the oldest segments, if it is time for that.
    pub(super) fn advance_gc(&mut self) {
        while !self.is_closing() && self.failure.is_none() && self.rewrite_oldest() {}
    }

    /// Says whether it has finished a segment.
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
            // A disk may have read elsewhere: nothing is lost before it was looked for twice.
            self.gc.rewrite = Some(rewrite.second());
            return true;
        }
        self.find_lost(segment);
        self.gc.rewritten.push_back((segment, self.batch.sequence()));
        self.free_segments();
        true
    }

    /// How many bytes all segments may take before old ones are rewritten.
    pub(super) fn segment_bytes_wanted(&self) -> u64 {
        let live = self.index.live_bytes_total();
        // What is between the records takes room, too, and can't be had by rewriting them.
        live + live / 5 * 2 + self.config.segment_bytes * self.config.spare_segments as u64
    }

    /// The oldest segment that is left, if rewriting it is worth it and allowed.
    fn choose_segment(&mut self) -> Option<Rewrite> {
        let newest = self.gc.newest_rewritten();
        let oldest = newest.map_or(self.files.oldest(), |newest| self.files.after(newest))?;
        let file = self.files.get(oldest).filter(|_| oldest != short(self.segment.number()))?;
        let (all, live) = (self.files.bytes_from(oldest), self.index.live_bytes(oldest));
        let too_long = all > self.segment_bytes_wanted();
        let in_round = self.is_in_round(oldest, all);
        // Without another segment, rewriting a part of it would only take the room that is left.
        let fits = live < self.bytes_left_for_checkpoints() as u64;
        if !fits || (live > 0 && !too_long && !in_round) {
            return None;
        }
        let behind =
            |place: Option<BatchPlace>| place.is_some_and(|place| place.segment > SegmentNumber(u64::from(oldest)));
        if !(self.checkpoints.complete().into_iter().all(behind) || planted(Bug::CheckpointNotAwaited)) {
            // Another checkpoint, or two, and it can go.
            if in_round || (too_long && self.checkpoints.is_worth_it(self.config.segment_bytes / 2)) {
                self.checkpoints.want();
            }
            return None;
        }
        Some(Rewrite::new(oldest, file.bytes))
    }

    /// Whether the disk is full, and every segment is rewritten once, without regard to the pace. Such a round frees a
    /// segment only if there is as much garbage as one is long. Another round begins when there is as much more than
    /// the last one left: otherwise a full log would rewrite itself for ever. `all`: bytes of the segments from
    /// `oldest` on.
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

    /// The segment was read to its end. Live records that were not found there are lost.
    fn find_lost(&mut self, segment: u32) {
        if self.index.live_bytes(segment) == 0 {
            return;
        }
        for tracked in self.index.groups() {
            let lost = tracked.runs.iter().find(|run| run.location.segment == segment).map(|run| run.first);
            let chunks = tracked.snapshot().into_iter().flat_map(|snapshot| &snapshot.chunks);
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
