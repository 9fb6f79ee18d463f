//! Writes checkpoints incrementally, in parts that are interleaved with other records. With checkpoints, startup does
//! not need to read the whole log, and old segments can be freed.
//!
//! Recovery does not read the data before the checkpoint at which it starts. This leads to three rules:
//!
//! 1. A checkpoint counts as complete only when its last part is durable.
//! 2. The last part is written only when all batches before the first part are durable.
//! 3. After batches were lost, no checkpoint is written until the loss is durably recorded elsewhere
//!    ([`Wal::note_loss`](crate::wal::Wal::note_loss)).

use crate::format::BatchSeq;
use crate::format::StoreId;
use crate::format::checkpoint::{Item, Part};
use crate::format::record::RECORD_OVERHEAD_BYTES_MAX;
use crate::format::segment::BatchPlace;
use crate::incarnations::Incarnation;
use crate::wal::batch::{ActiveBatch, Recorder, Space};
use crate::wal::config::WalConfig;
use crate::wal::index::{Away, Index, Row};
use raftyard_raft::GroupId;

/// The size of the checkpoint id that precedes a part's items.
const PART_HEAD_BYTES: usize = 8;
/// The minimum number of bytes that a checkpoint aims to add to a batch that has other records.
const STEP_BYTES_MIN: usize = 16 << 10;
/// A new checkpoint is worthwhile once the log has grown by this multiple of the last checkpoint's size.
const GROWTH: u64 = 4;

/// The checkpoints of a running log.
#[derive(Debug)]
pub(super) struct Checkpoints {
    /// The last two durable checkpoints, newest first.
    complete: [Option<BatchPlace>; 2],
    in_progress: Option<InProgress>,
    /// The number of bytes written since the last checkpoint started.
    written: u64,
    /// The size of the last checkpoint in bytes.
    size: u64,
    /// Whether the next checkpoint should start immediately.
    wanted: bool,
    /// Whether checkpoints are suspended, because a checkpoint would hide the only evidence of lost batches from
    /// recovery.
    held: bool,
}

/// The facts about the log that determine when a checkpoint starts and how fast it is written.
#[derive(Clone, Copy, Debug)]
pub(super) struct Conditions<'a> {
    pub(super) space: Space<'a>,
    pub(super) stable: BatchSeq,
    pub(super) is_closing: bool,
    /// Whether old segments have to be freed soon, because space is lacking.
    pub(super) is_urgent: bool,
}

/// A checkpoint in progress.
#[derive(Debug)]
struct InProgress {
    /// The sequence number of the batch with the first part, once that part has been started.
    number: Option<BatchSeq>,
    /// The location of that batch, which is known once the batch is submitted.
    begin: Option<BatchPlace>,
    stage: Stage,
    /// The remainder of a split item. The next part starts with these bytes.
    carry: Vec<u8>,
    /// Whether the next part did not fit in the last batch.
    did_not_fit: bool,
    bytes: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// The group in this row is next.
    Groups(Row),
    /// The removed groups with a higher id than this group are next.
    Removed(GroupId),
    /// The groups that moved away and have a higher id than this group are next.
    Moved(GroupId),
    /// The last part is next.
    Last,
    /// The last part is in this batch.
    Written(BatchSeq),
}

impl Checkpoints {
    pub(super) fn new(complete: [Option<BatchPlace>; 2], written: u64) -> Checkpoints {
        Checkpoints { complete, in_progress: None, written, size: 0, wanted: false, held: false }
    }

    /// Returns the last two durable checkpoints, newest first.
    pub(super) fn complete(&self) -> [Option<BatchPlace>; 2] {
        self.complete
    }

    /// Returns whether a checkpoint is in progress or about to start.
    pub(super) fn is_pending(&self) -> bool {
        self.wanted || self.in_progress.is_some()
    }

    /// Returns whether the next part needs a batch to itself, because an item was split or the part did not fit in the
    /// last batch.
    #[inline]
    pub(super) fn is_exclusive(&self) -> bool {
        self.in_progress.as_ref().is_some_and(|in_progress| !in_progress.carry.is_empty() || in_progress.did_not_fit)
    }

    /// Requests an early checkpoint, so that old segments can be freed.
    pub(super) fn want(&mut self) {
        self.wanted = !self.held;
    }

    /// Suspends checkpoints if `held` is true, and resumes them otherwise.
    pub(super) fn hold(&mut self, held: bool) {
        self.held = held;
    }

    /// Abandons the checkpoint in progress, because the disk has no space for its next part.
    pub(super) fn abandon(&mut self) {
        self.wanted = false;
        self.in_progress.take_if(|in_progress| !matches!(in_progress.stage, Stage::Written(_)));
    }

    /// Returns whether checkpoints are suspended because of lost batches.
    pub(super) fn are_held(&self) -> bool {
        self.held
    }

    /// Returns whether at least `bytes` bytes were written since the last checkpoint, and enough that another
    /// checkpoint is cheap in comparison.
    pub(super) fn is_worthwhile(&self, bytes: u64) -> bool {
        self.written >= bytes.max(GROWTH * self.size)
    }

    /// Notes that a batch of `bytes` bytes was submitted at `place`.
    pub(super) fn handle_submitted(&mut self, place: BatchPlace, bytes: u64) {
        if let Some(in_progress) =
            self.in_progress.as_mut().filter(|in_progress| in_progress.number == Some(place.sequence))
        {
            in_progress.begin = Some(place);
        }
        self.written += bytes;
    }

    pub(super) fn handle_stable(&mut self, stable: BatchSeq) {
        let done = |in_progress: &mut InProgress| matches!(in_progress.stage, Stage::Written(last) if last <= stable);
        if let Some(made) = self.in_progress.take_if(done) {
            self.size = made.bytes;
            self.complete = [made.begin, self.complete[0]];
        }
    }

    /// Requests a checkpoint during a clean shutdown, so that the next startup has little to read. Does nothing if
    /// little was written since the last checkpoint.
    pub(super) fn handle_close(&mut self, config: &WalConfig) {
        let little = self.written < config.segment_bytes / 64;
        if self.in_progress.is_none() && !little {
            self.want();
        }
    }

    /// Starts a checkpoint if one is due, and adds the next part to the active batch. Returns the number of bytes added.
    pub(super) fn advance(&mut self, recorder: &mut Recorder<'_>, conditions: Conditions<'_>) -> u32 {
        let Conditions { space, is_closing, is_urgent, .. } = conditions;
        if self.in_progress.is_none() && self.is_due(is_closing, space.config) {
            (self.wanted, self.written) = (false, 0);
            let (stage, carry) = (Stage::Groups(0), Vec::new());
            self.in_progress =
                Some(InProgress { number: None, begin: None, stage, carry, did_not_fit: false, bytes: 0 });
        }
        let may_fill_batch = is_closing || is_urgent || self.is_exclusive();
        let Some(in_progress) = &mut self.in_progress else { return 0 };
        if !may_fill_batch && recorder.batch().is_empty() {
            return 0;
        }
        // Unless the part may fill the batch, it is about as large as the batch's other records.
        let share = if may_fill_batch { usize::MAX } else { recorder.batch().records_len().max(STEP_BYTES_MIN) };
        in_progress.record_part(recorder, conditions, share, self.complete[0]).unwrap_or(0)
    }

    /// Returns whether [`advance`](Self::advance) has anything to do.
    pub(super) fn has_work(&self, is_closing: bool, config: &WalConfig) -> bool {
        self.in_progress.is_some() || self.is_due(is_closing, config)
    }

    fn is_due(&self, is_closing: bool, config: &WalConfig) -> bool {
        self.wanted || (!self.held && !is_closing && self.is_worthwhile(config.checkpoint_bytes))
    }
}

impl InProgress {
    /// Records the next part, of about `share` bytes. `previous` is the last complete checkpoint. Returns the size of the
    /// record, if one was added.
    fn record_part(
        &mut self,
        recorder: &mut Recorder<'_>,
        conditions: Conditions<'_>,
        share: usize,
        previous: Option<BatchPlace>,
    ) -> Option<u32> {
        if matches!(self.stage, Stage::Written(_)) {
            return None;
        }
        let bytes_max = part_bytes_max(conditions.space, recorder.batch());
        self.did_not_fit = bytes_max == 0;
        if self.did_not_fit {
            return None;
        }
        let first = self.number.is_none();
        let number = *self.number.get_or_insert(recorder.batch().sequence());
        let mut items = std::mem::take(&mut self.carry);
        let mut last = false;
        // The last part must not start with the remainder of a split item, and it needs the location of the first part.
        if items.is_empty() && self.stage == Stage::Last {
            let ends = |begin: &BatchPlace| begin.sequence <= conditions.stable.next();
            let begin = self.begin.filter(ends)?;
            last_items(recorder.index(), begin, previous, &mut items);
            self.did_not_fit = !recorder.batch().is_empty() && items.len() > bytes_max;
            if self.did_not_fit {
                return None;
            }
            self.stage = Stage::Written(recorder.batch().sequence());
            last = true;
        } else {
            self.next_items(recorder.index(), share.min(bytes_max), &mut items);
        }
        if items.is_empty() && !first && !last {
            return None;
        }
        let cut = !last && items.len() > bytes_max;
        if cut {
            self.carry = items.split_off(bytes_max);
        }
        let part = Part { first, last, cut, checkpoint: number, items: &items };
        let mut body = Vec::with_capacity(PART_HEAD_BYTES + items.len());
        body.extend_from_slice(&part.checkpoint.0.to_le_bytes());
        body.extend_from_slice(part.items);
        self.bytes += body.len() as u64;
        recorder.record_checkpoint(part.flags(), &body)
    }

    /// Appends items until `items` has `wanted` bytes or only the last part remains.
    fn next_items(&mut self, index: &Index, wanted: usize, items: &mut Vec<u8>) {
        while items.len() < wanted {
            match self.stage {
                Stage::Groups(row) if row < index.rows_end() => {
                    if let Some(tracked) = index.get(row) {
                        Item::Group(Box::new(tracked.item())).write(items);
                    }
                    self.stage = Stage::Groups(row + 1);
                }
                Stage::Groups(_) => self.stage = Stage::Removed(GroupId(0)),
                Stage::Removed(after) => {
                    let after = (std::ops::Bound::Excluded(after), std::ops::Bound::Unbounded);
                    match index.removed.range(after).next() {
                        Some((&group, &replica)) => {
                            Item::Removed { group, replica }.write(items);
                            self.stage = Stage::Removed(group);
                        }
                        None => self.stage = Stage::Moved(GroupId(0)),
                    }
                }
                Stage::Moved(after) => {
                    let after = (std::ops::Bound::Excluded(after), std::ops::Bound::Unbounded);
                    match index.away.range(after).next() {
                        Some((&group, &Away { replica, epoch, to })) => {
                            Item::Moved { group, replica, epoch, to }.write(items);
                            self.stage = Stage::Moved(group);
                        }
                        None => self.stage = Stage::Last,
                    }
                }
                Stage::Last | Stage::Written(_) => return,
            }
        }
    }
}

/// Returns the maximum size in bytes of the items of a part in the active batch.
fn part_bytes_max(space: Space<'_>, batch: &ActiveBatch) -> usize {
    let used = batch.len() + RECORD_OVERHEAD_BYTES_MAX + PART_HEAD_BYTES;
    let bytes_max = space.config.batch_bytes_hard_max().saturating_sub(used);
    // In an otherwise empty batch, allow at least one byte, so that the checkpoint always makes progress.
    let bytes_min = usize::from(batch.is_empty());
    bytes_max.max(bytes_min).min(space.config.batch_bytes_max).min(space.internal_bytes_left(batch))
}

/// Appends the items of the last part.
fn last_items(index: &Index, begin: BatchPlace, previous: Option<BatchPlace>, items: &mut Vec<u8>) {
    Item::Promise { wait: index.promise }.write(items);
    let is_retired = |node| index.peers.get(&node) == Some(&StoreId::RETIRED);
    for (&node, &store) in &index.peers {
        if !Incarnation::recorded(node, store).is_some_and(|(node, _)| is_retired(node)) {
            Item::Peer { node, store }.write(items);
        }
    }
    Item::End { begin, previous }.write(items);
}
