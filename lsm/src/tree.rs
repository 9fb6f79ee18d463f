//! The LSM tree of one partition. Its lock is held only for changes in memory, and never during I/O.

use crate::budget::Budget;
use crate::buffer::{Buffer, Write, as_bytes, as_write};
use crate::compaction::{Plan, Progress};
use crate::contents::Contents;
use crate::journal::{Epoch, Record, Unsynced, head_bytes};
use crate::keys::{self, Entry, Span};
use crate::lock;
use crate::map::PREFETCHED_KEYS_MAX;
use crate::run::{Piece, Run, Runs};
use crossbeam_queue::SegQueue;
use raftyard_cluster::Direction;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, Weak};

/// Maximum number of deletions that one trim removes from the buffer, which it does under the tree's lock.
const TRIMMED_KEYS_MAX: usize = 8192;

/// The trees that have changes for the next sync.
pub(crate) type ChangedTrees = SegQueue<Weak<Tree>>;

pub(crate) struct Tree {
    pub(crate) span: Span,
    state: Mutex<State>,
    /// The number of times that a scan has entered a run which a compaction would have saved.
    extra_seeks: AtomicU64,
    budget: Arc<Budget>,
    changed: Arc<ChangedTrees>,
}

struct State {
    contents: Contents,
    unsynced: Unsynced,
    /// Whether the tree is in the list of changed trees.
    is_listed: bool,
    /// Whether other trees have taken over the keys. A retired tree is empty, and does not change.
    is_retired: bool,
    /// The spans that were deleted while a flush is running. They must be removed from its result too.
    flush_holes: Option<Vec<Span>>,
    /// The same for a step of a compaction.
    compaction_holes: Option<Vec<Span>>,
    progress: Progress,
    /// Whether data may have become obsolete since the collector has last looked.
    may_have_garbage: bool,
}

impl Tree {
    pub(crate) fn new(
        span: Span,
        contents: Contents,
        unsynced: Unsynced,
        budget: &Arc<Budget>,
        changed: &Arc<ChangedTrees>,
    ) -> Arc<Tree> {
        budget.note_buffer(0, contents.buffered_bytes());

        let state = State {
            contents,
            unsynced,
            is_listed: true,
            is_retired: false,
            flush_holes: None,
            compaction_holes: None,
            progress: Progress::default(),
            may_have_garbage: true,
        };
        let tree = Arc::new(Tree {
            span,
            state: Mutex::new(state),
            extra_seeks: AtomicU64::new(0),
            budget: Arc::clone(budget),
            changed: Arc::clone(changed),
        });

        changed.push(Arc::downgrade(&tree));
        tree
    }

    /// Returns a consistent view, unless the tree is retired.
    #[inline]
    pub(crate) fn contents(&self) -> Option<Contents> {
        let state = lock(&self.state);
        (!state.is_retired).then(|| state.contents.clone())
    }

    pub(crate) fn runs(&self) -> Runs {
        Arc::clone(&lock(&self.state).contents.runs)
    }

    /// Deletes the spans, adds the tree's part of `ingested`, and then applies the writes. Readers see all or nothing.
    #[inline]
    pub(crate) fn commit<'a>(
        self: &Arc<Tree>,
        cleared: &[Span],
        ingested: &Run,
        writes: impl IntoIterator<Item = &'a [Write<'a>]>,
    ) {
        self.change(|state| {
            for span in cleared.iter().filter_map(|span| keys::intersection(span, &self.span)) {
                state.clear(&span, span == self.span);
                self.budget.note_obsolete_tables();
            }
            if !ingested.is_empty() {
                state.add_run(Run::new(ingested.within(&self.span).collect()));
            }

            for chunk in writes.into_iter().flat_map(|writes| writes.chunks(PREFETCHED_KEYS_MAX)) {
                state.contents.active.prefetch(chunk);
                chunk.iter().for_each(|write| state.write(*write));
            }
        });
    }

    /// Removes `span` from the runs, because a scan has found that all their entries in that span are deleted. The
    /// head of a queue thus stays cheap without a compaction.
    pub(crate) fn trim(self: &Arc<Tree>, span: &Span, scanned: &Runs) {
        self.change_runs(|state| {
            if !Arc::ptr_eq(&state.contents.runs, scanned) {
                return false;
            }
            state.cut_runs(span);

            let deletions = state.contents.active.scan(span.clone(), Direction::Forward);
            let deletions: Vec<Entry> = deletions.take(TRIMMED_KEYS_MAX).filter(|(_, value)| value.is_none()).collect();
            deletions.iter().for_each(|deletion| state.contents.write(as_write(deletion)));
            true
        });
    }

    pub(crate) fn note_extra_seeks(&self, count: usize) {
        self.extra_seeks.fetch_add(count as u64, Ordering::Relaxed);
    }

    pub(crate) fn extra_seeks(&self) -> u64 {
        self.extra_seeks.load(Ordering::Relaxed)
    }

    /// Empties the tree. Returns its data, the epoch of its image, and the changes that the journal lacks.
    pub(crate) fn retire(self: &Arc<Tree>) -> (Contents, Epoch, Record) {
        self.change(|state| {
            state.is_retired = true;
            state.progress = Progress::default();

            let record = state.unsynced.take_last(&self.span, &state.contents);
            (std::mem::take(&mut state.contents), state.unsynced.image_epoch(), record)
        })
    }

    /// Returns the changes for the journal of `epoch`.
    pub(crate) fn take_record(&self, epoch: Epoch) -> Option<Record> {
        let state = &mut *lock(&self.state);
        state.is_listed = false;

        state.is_changed().then(|| state.unsynced.take(&self.span, &state.contents, epoch))
    }

    /// Returns about the size of a record with the runs and the active buffer.
    pub(crate) fn image_bytes(&self) -> u64 {
        let state = lock(&self.state);
        state.contents.active.bytes() + head_bytes(&self.span, &state.contents.runs)
    }

    /// Returns about the size of an image, unless the journal of `epoch` has one.
    pub(crate) fn missing_image_bytes(&self, epoch: Epoch) -> Option<u64> {
        let State { contents, unsynced, .. } = &*lock(&self.state);
        (unsynced.image_epoch() < epoch).then(|| contents.buffered_bytes() + head_bytes(&self.span, &contents.runs))
    }

    /// Makes the next record an image for the journal of `epoch`. Returns false if the tree is retired.
    pub(crate) fn request_image(self: &Arc<Tree>, epoch: Epoch) -> bool {
        self.change(|state| {
            if !state.is_retired {
                state.unsynced.request_image_in(epoch);
            }
            !state.is_retired
        })
    }

    /// Returns the bytes that a flush would free.
    pub(crate) fn flushable_bytes(&self) -> u64 {
        let state = lock(&self.state);
        if state.flush_holes.is_some() { 0 } else { state.contents.buffered_bytes() }
    }

    /// Returns the buffer to write, unless another flush is running. After a failure, that is the same buffer again.
    pub(crate) fn begin_flush(&self) -> Option<Buffer> {
        let state = &mut *lock(&self.state);
        if state.flush_holes.is_some() || state.contents.buffered_bytes() == 0 {
            return None;
        }

        state.flush_holes = Some(Vec::new());
        let Contents { active, frozen, .. } = &mut state.contents;
        Some(frozen.get_or_insert_with(|| std::mem::take(active)).clone())
    }

    /// `written` is `None` if the flush has failed. The caller still has the buffer, so it is not freed under the lock.
    pub(crate) fn end_flush(self: &Arc<Tree>, written: Option<Vec<Arc<Piece>>>) {
        self.change(|state| {
            let holes = state.flush_holes.take().expect("a flush is running");
            let Some(pieces) = written.filter(|_| !state.is_retired) else { return };

            state.contents.frozen = None;
            state.unsynced.request_image();
            state.add_run(without_holes(pieces, &holes));
        });
    }

    /// Returns the number of runs that a compaction could reduce, if a compaction may find work.
    pub(crate) fn compaction_priority(&self) -> Option<usize> {
        let state = lock(&self.state);
        state.progress.priority(&state.contents.runs)
    }

    /// Reserves the runs for one step, unless another step is running. Their positions stay the same until it ends.
    pub(crate) fn begin_compaction(&self) -> Option<(Runs, Progress)> {
        let mut state = lock(&self.state);
        if state.compaction_holes.is_some() || state.is_retired {
            return None;
        }

        state.compaction_holes = Some(Vec::new());
        Some((Arc::clone(&state.contents.runs), state.progress.begin_step()))
    }

    /// Replaces the input of a step with its result. `plans` has the remaining work, or is `None` after a failure.
    pub(crate) fn end_compaction(self: &Arc<Tree>, result: Option<(Plan, Vec<Arc<Piece>>)>, plans: Option<Vec<Plan>>) {
        self.change_runs(|state| {
            let holes = state.compaction_holes.take().expect("a compaction is running");
            if state.is_retired {
                return false;
            }
            state.may_have_garbage |= plans.is_none();
            state.progress.end_step(plans);

            let Some((step, pieces)) = result else { return false };
            let (oldest, newer) = Arc::make_mut(&mut state.contents.runs)[step.runs].split_at_mut(1);
            oldest[0].replace(&step.span, without_holes(pieces, &holes).pieces());
            newer.iter_mut().for_each(|run| run.replace(&step.span, &[]));

            state.note_new_runs();
            true
        });
    }

    /// Ends a step that lacks space, and forgets all plans. The next flush or the collector requests new work.
    pub(crate) fn abandon_compaction(&self) {
        let mut state = lock(&self.state);

        state.compaction_holes = None;
        state.progress = Progress::idle();
        state.may_have_garbage = true;
    }

    /// Makes a compaction look at the tree, and merge all its runs if `is_full`.
    pub(crate) fn request_compaction(&self, is_full: bool) {
        lock(&self.state).progress.request(is_full);

        if is_full {
            self.extra_seeks.store(0, Ordering::Relaxed);
        }
    }

    /// Returns whether data may have become obsolete since the last call. It waits for the end of a compaction.
    pub(crate) fn take_garbage_hint(&self) -> bool {
        let mut state = lock(&self.state);
        !state.progress.is_pending() && std::mem::take(&mut state.may_have_garbage)
    }

    /// `change` returns whether it has removed pieces. The sync that releases their tables must find the tree listed.
    fn change_runs(self: &Arc<Tree>, change: impl FnOnce(&mut State) -> bool) {
        if self.change(change) {
            self.budget.note_obsolete_tables();
        }
    }

    #[inline]
    fn change<T>(self: &Arc<Tree>, change: impl FnOnce(&mut State) -> T) -> T {
        let mut state = lock(&self.state);
        let bytes_before = state.contents.buffered_bytes();

        let result = change(&mut state);
        self.budget.note_buffer(bytes_before, state.contents.buffered_bytes());

        if !state.is_listed && state.is_changed() {
            state.is_listed = true;
            self.changed.push(Arc::downgrade(self));
        }
        result
    }
}

impl State {
    #[inline]
    fn is_changed(&self) -> bool {
        !self.is_retired && self.unsynced.is_needed(&self.contents)
    }

    #[inline]
    fn write(&mut self, (key, value): Write<'_>) {
        let bytes = as_bytes(value);

        self.may_have_garbage |= bytes.is_none();
        self.unsynced.write(key, bytes);
        self.contents.write((key, value));
    }

    fn clear(&mut self, span: &Span, is_whole_tree: bool) {
        if is_whole_tree {
            self.unsynced.request_image();
        }
        self.unsynced.clear(span);

        let Contents { active, frozen, .. } = &mut self.contents;
        frozen.iter_mut().chain([active]).for_each(|buffer| buffer.remove(span));
        self.flush_holes.iter_mut().for_each(|holes| holes.push(span.clone()));

        self.cut_runs(span);
    }

    fn cut_runs(&mut self, span: &Span) {
        self.compaction_holes.iter_mut().for_each(|holes| holes.push(span.clone()));
        self.contents.cut_runs(span);
        self.note_new_runs();
    }

    fn add_run(&mut self, run: Run) {
        Arc::make_mut(&mut self.contents.runs).push(run);
        self.note_new_runs();
    }

    /// Also removes the empty runs, apart from those whose positions a compaction relies on.
    fn note_new_runs(&mut self) {
        self.may_have_garbage = true;
        self.progress.request(false);

        let reserved = if self.compaction_holes.is_some() { usize::MAX } else { self.progress.reserved_runs() };
        if self.contents.runs.iter().skip(reserved).any(Run::is_empty) {
            Arc::make_mut(&mut self.contents.runs).extract_if(reserved.., |run| run.is_empty()).for_each(drop);
        }
    }
}

fn without_holes(pieces: Vec<Arc<Piece>>, holes: &[Span]) -> Run {
    let mut run = Run::new(pieces);
    holes.iter().for_each(|hole| run.replace(hole, &[]));
    run
}
