//! Merges the runs of a tree, in steps of a few tables.
//!
//! Runs of a similar size are merged, so a byte is rewritten once each time that its tree grows about threefold. A
//! choice looks at one number per tree, and at the pieces of only the chosen trees.

use crate::contents::scan_runs;
use crate::engine::Engine;
use crate::error::{catch_panic, is_no_space};
use crate::journal::head_bytes;
use crate::keys::Span;
use crate::lock;
use crate::merge::Merge;
use crate::run::{Piece, Run, Runs};
use crate::tree::Tree;
use crate::writer::{SMALL_TABLE_BYTES, TableWriter};
use lsm_tree::Slice;
use raftyard_cluster::Direction;
use std::cmp::Reverse;
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Fewer runs are merged only to remove garbage.
const MERGED_RUNS_MIN: usize = 4;
/// With this many runs, the newest are merged whatever their sizes are.
const RUNS_MAX: usize = 10;
/// Maximum number of trees in one job.
const JOB_TREES_MAX: usize = 1024;
/// Unless a compaction is urgent, it rests after each mebibyte for as long as that has taken, up to this limit.
const REST_MAX: Duration = Duration::from_millis(20);
/// A disk is *cramped* if it has space for fewer tables than this.
const FREE_TABLES_MIN: u64 = 128;

/// A merge of adjacent runs in a span. The result replaces the oldest of those runs.
#[derive(Clone)]
pub(crate) struct Plan {
    pub(crate) runs: Range<usize>,
    pub(crate) span: Span,
}

/// The compactions that a tree needs.
#[derive(Clone)]
pub(crate) struct Progress {
    /// The unfinished merges. Each has newer runs than the previous one, and is completed before it.
    plans: Vec<Plan>,
    /// Whether the runs have changed since a compaction has found nothing to do.
    needs_review: bool,
    needs_full_merge: bool,
}

impl Default for Progress {
    fn default() -> Progress {
        Progress { plans: Vec::new(), needs_review: true, needs_full_merge: false }
    }
}

impl Progress {
    /// Nothing is planned or requested.
    pub(crate) const fn idle() -> Progress {
        Progress { plans: Vec::new(), needs_review: false, needs_full_merge: false }
    }

    pub(crate) const fn request(&mut self, is_full: bool) {
        self.needs_review = true;
        self.needs_full_merge |= is_full;
    }

    pub(crate) const fn is_pending(&self) -> bool {
        self.needs_full_merge || !self.plans.is_empty()
    }

    /// Returns the number of runs whose positions must not change.
    pub(crate) fn reserved_runs(&self) -> usize {
        self.plans.last().map_or(0, |plan| plan.runs.end)
    }

    /// Returns the number of runs that could be merged, if there may be work.
    pub(crate) fn priority(&self, runs: &[Run]) -> Option<usize> {
        // Looking for damage takes time for each piece, and matters only if the writers would slow down.
        let blocked = || if runs.len() > RUNS_MAX { blocked_runs(runs) } else { 0 };
        (self.is_pending() || self.needs_review && !runs.is_empty()).then(|| runs.len() - blocked())
    }

    /// Returns the work that the step should consider. Later requests stay in this value.
    pub(crate) fn begin_step(&mut self) -> Progress {
        let before = self.clone();
        self.needs_review = false;
        self.needs_full_merge &= !self.plans.is_empty();
        before
    }

    pub(crate) fn end_step(&mut self, plans: Option<Vec<Plan>>) {
        match plans {
            Some(plans) => self.plans = plans,
            None => self.needs_review = true,
        }
    }
}

/// One tree's part of a job.
pub(crate) struct Task {
    tree: Arc<Tree>,
    runs: Runs,
    step: Step,
    /// The plans that remain after the step.
    plans: Vec<Plan>,
}

/// The start of a plan.
struct Step {
    whole: Plan,
    /// The first pieces, which overlap no others and only move to the oldest run.
    moved: Vec<Arc<Piece>>,
    /// The keys after those pieces.
    merged: Span,
    bytes: u64,
}

/// Runs one job if any tree needs it, and returns whether there may be more work.
pub(crate) fn compact_if_needed(engine: &Engine) -> io::Result<bool> {
    while let Some(span) = engine.suspects.pop() {
        engine.forest.align(&span);
    }

    // Each job needs space for a second copy of its input, so a cramped disk has one job at a time.
    let _turn = is_cramped(engine).then(|| lock(&engine.compaction_turn));
    let has_worked = run_job(engine)?;

    // The other threads release the input only within seconds, in which further jobs would fill the disk.
    if has_worked && is_cramped(engine) {
        engine.release_obsolete_tables()?;
    }
    Ok(has_worked)
}

fn is_cramped(engine: &Engine) -> bool {
    engine.space().is_ok_and(|space| space.free < FREE_TABLES_MIN * engine.folder.table_bytes)
}

fn run_job(engine: &Engine) -> io::Result<bool> {
    let mut failure = None;
    let mut tasks = choose(engine, &mut failure);
    tasks.sort_unstable_by(|left, right| left.tree.span.start.cmp(&right.tree.span.start));

    let has_work = !tasks.is_empty();
    match catch_panic(|| write(engine, &tasks)) {
        Ok(parts) => {
            for (Task { tree, runs, step, plans }, written) in tasks.into_iter().zip(parts) {
                engine.budget.note_unsynced(head_bytes(&tree.span, &runs));
                tree.end_compaction(Some((step.whole, [step.moved, written].concat())), Some(plans));
            }
        }
        // The same step would fail again, and would keep the merges that free space from starting.
        Err(error) if is_no_space(&error) => {
            tracing::warn!(%error, "postponing a compaction of the store");
            tasks.iter().for_each(|task| task.tree.abandon_compaction());
        }
        Err(error) => {
            tasks.iter().for_each(|task| task.tree.end_compaction(None, None));
            failure = Some(error);
        }
    }

    failure.map_or(Ok(has_work), Err)
}

/// Begins a step in the trees with the most runs, until the steps fill a table.
pub(crate) fn choose(engine: &Engine, failure: &mut Option<io::Error>) -> Vec<Task> {
    let waiting = engine.forest.all_trees().into_iter().filter_map(|tree| Some((tree.compaction_priority()?, tree)));
    let mut waiting: Vec<_> = waiting.collect();
    waiting.sort_unstable_by_key(|(runs, _)| Reverse(*runs));
    engine.budget.set_runs_max(waiting.first().map_or(0, |(runs, _)| *runs));

    let mut tasks = Vec::new();
    let mut bytes = 0;
    for (_, tree) in waiting {
        if bytes >= engine.folder.table_bytes || tasks.len() >= JOB_TREES_MAX {
            break;
        }
        let Some((runs, progress)) = tree.begin_compaction() else { continue };

        let mut plans = progress.plans;
        match catch_panic(|| next_step(&runs, &tree.span, &mut plans, progress.needs_full_merge)) {
            Ok(Some(step)) => {
                bytes += step.bytes;
                tasks.push(Task { tree, runs, step, plans });
            }
            Ok(None) => tree.end_compaction(None, Some(plans)),
            Err(error) => {
                tree.end_compaction(None, None);
                *failure = Some(error);
            }
        }
    }
    tasks
}

/// Returns the next step of a tree, and removes that step from `plans`.
fn next_step(runs: &[Run], span: &Span, plans: &mut Vec<Plan>, needs_full_merge: bool) -> io::Result<Option<Step>> {
    let blocked = blocked_runs(runs);
    plans.retain(|plan| plan.runs.start >= blocked);

    // A long merge of old runs must not keep the new runs from being merged.
    let first_free = plans.last().map_or(blocked, |plan| plan.runs.end);
    let first_merged = match needs_full_merge && plans.is_empty() {
        true => Some(blocked).filter(|blocked| *blocked < runs.len()),
        false => first_run_to_merge(&runs[first_free..])?.map(|index| first_free + index),
    };
    plans.extend(first_merged.map(|first| Plan { runs: first..runs.len(), span: span.clone() }));

    let Some(plan) = plans.last_mut() else {
        return plan_retirement(runs).map(|plan| first_step(runs, &plan)).transpose();
    };
    let step = first_step(runs, plan)?;

    plan.span.start = step.whole.span.end.clone();
    plans.retain(|plan| !plan.span.is_empty());
    Ok(Some(step))
}

/// Returns the number of runs up to the newest damaged one. They cannot be merged until the cluster replaces the data.
fn blocked_runs(runs: &[Run]) -> usize {
    runs.iter().rposition(Run::is_damaged).map_or(0, |index| index + 1)
}

/// Returns the oldest run that is at most half as large as all newer runs together.
fn first_run_to_merge(runs: &[Run]) -> io::Result<Option<usize>> {
    let Some(last) = runs.len().checked_sub(MERGED_RUNS_MIN) else { return Ok(None) };
    let sizes = runs.iter().map(Run::bytes).collect::<io::Result<Vec<u64>>>()?;

    let is_small = |index: &usize| 2 * sizes[*index] <= sizes[index + 1..].iter().sum();
    Ok((0..=last).find(is_small).or((runs.len() >= RUNS_MAX).then_some(last)))
}

/// Plans to copy the first sound pieces whose tables should be deleted.
fn plan_retirement(runs: &[Run]) -> Option<Plan> {
    let is_due = |piece: &&Arc<Piece>| piece.table.is_retiring() && piece.damage().is_none();

    runs.iter().enumerate().find_map(|(index, run)| {
        let mut due = run.pieces().iter().skip_while(|piece| !is_due(piece)).take_while(is_due);
        let first = due.next()?;
        let last = due.last().unwrap_or(first);

        Some(Plan { runs: index..index + 1, span: first.span.start.clone()..last.span.end.clone() })
    })
}

fn first_step(runs: &[Run], plan: &Plan) -> io::Result<Step> {
    let selected = &runs[plan.runs.clone()];
    let moved = movable_pieces(selected, plan)?;
    let start = moved.last().map_or(&plan.span.start, |piece| &piece.span.end);

    let mut merged = start.clone()..plan.span.end.clone();
    for run in selected {
        merged.end = end_of_step(run, &merged)?;
    }

    let inputs = selected.iter().flat_map(|run| run.overlapping(&merged));
    let bytes = inputs.map(|piece| piece.bytes()).sum::<io::Result<u64>>()?;
    let whole = Plan { runs: plan.runs.clone(), span: plan.span.start.clone()..merged.end.clone() };
    Ok(Step { whole, moved, merged, bytes })
}

/// Returns the first pieces of a plan that a merge would only copy. Ascending keys are thus written once.
fn movable_pieces(selected: &[Run], plan: &Plan) -> io::Result<Vec<Arc<Piece>>> {
    let mut pieces: Vec<_> = selected.iter().flat_map(|run| run.within(&plan.span)).collect();
    pieces.sort_unstable_by(|left, right| left.span.start.cmp(&right.span.start));

    let mut count = 0;
    while let Some(piece) = pieces.get(count)
        && pieces.get(count + 1).is_none_or(|next| piece.span.end <= next.span.start)
        && !piece.table.is_retiring()
        && piece.bytes()? >= SMALL_TABLE_BYTES
        && !(plan.runs.start == 0 && piece.may_have_garbage()?)
    {
        count += 1;
    }

    pieces.truncate(count);
    Ok(pieces)
}

/// Returns the end of the first pieces in `span` that fill a table.
fn end_of_step(run: &Run, span: &Span) -> io::Result<Slice> {
    let mut bytes = 0;

    for piece in run.overlapping(span) {
        bytes += piece.bytes()?;
        if bytes >= piece.table.folder.table_bytes {
            return Ok(Ord::min(&piece.span.end, &span.end).clone());
        }
    }
    Ok(span.end.clone())
}

fn write(engine: &Engine, tasks: &[Task]) -> io::Result<Vec<Vec<Arc<Piece>>>> {
    let mut writer = TableWriter::new(&engine.folder);
    let mut started = Instant::now();

    for Task { tree, runs, step, .. } in tasks {
        let is_oldest = step.whole.runs.start == 0;
        let layers = scan_runs(runs, step.whole.runs.clone(), &step.merged, Direction::Forward);
        writer.begin_part(&tree.span)?;

        for entry in Merge::new(layers, Direction::Forward) {
            let (key, value) = entry?;

            // A deletion must stay as long as an older run may have its key.
            if (value.is_some() || !is_oldest) && writer.add(key, value)? {
                engine.check_space_for_compaction()?;

                let is_urgent = engine.budget.is_compaction_urgent();
                engine.pause(if is_urgent { Duration::ZERO } else { started.elapsed().min(REST_MAX) })?;
                started = Instant::now();
            }
        }
    }
    writer.finish()
}
