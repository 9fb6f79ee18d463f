//! The data of one tree, which is a stack of layers: the buffers, and below them the runs.

use crate::buffer::{Buffer, Write};
use crate::keys::{self, Span};
use crate::map::Value;
use crate::merge::{Layer, Merge};
use crate::run::{Piece, Run, RunScan, Runs};
use raftyard_cluster::Direction;
use std::io;
use std::sync::Arc;

/// A clone is a consistent view, and is cheap.
#[derive(Clone, Default)]
pub(crate) struct Contents {
    pub(crate) active: Buffer,
    /// The previous buffer, until its flush has ended.
    pub(crate) frozen: Option<Buffer>,
    pub(crate) runs: Runs,
}

impl Contents {
    /// Returns the data that adjacent trees have in `span`.
    pub(crate) fn gather(sources: &[Contents], span: &Span) -> Contents {
        let mut active = Buffer::default();
        let mut runs: Vec<Vec<Arc<Piece>>> = Vec::new();

        for source in sources {
            source.frozen.iter().chain([&source.active]).for_each(|buffer| active.extend(buffer, span));

            let own = source.runs.iter().map(|run| run.within(span).collect::<Vec<_>>());
            for (index, pieces) in own.filter(|pieces| !pieces.is_empty()).enumerate() {
                match runs.get_mut(index) {
                    Some(run) => run.extend(pieces),
                    None => runs.push(pieces),
                }
            }
        }

        Contents { active, frozen: None, runs: Arc::new(runs.into_iter().map(Run::new).collect()) }
    }

    /// Returns the buffers, starting with the newest.
    pub(crate) fn buffers(&self) -> impl Iterator<Item = &Buffer> {
        [&self.active].into_iter().chain(&self.frozen)
    }

    pub(crate) fn buffered_bytes(&self) -> u64 {
        self.buffers().map(Buffer::bytes).sum()
    }

    pub(crate) fn pieces(&self) -> impl Iterator<Item = &Arc<Piece>> {
        self.runs.iter().flat_map(Run::pieces)
    }

    /// Returns the latest entry that a key has in this many of the newest layers. `copy` converts its value.
    #[inline]
    pub(crate) fn find<T>(
        &self,
        key: &[u8],
        layers: usize,
        copy: impl Fn(&[u8]) -> T,
    ) -> io::Result<Option<Option<T>>> {
        let buffers = self.buffers().map(|buffer| Ok(buffer.get(key).map(|value| value.map(&copy))));
        let runs = self.runs.iter().rev().map(|run| Ok(run.get(key)?.map(|value| value.as_deref().map(&copy))));

        buffers.chain(runs).take(layers).find_map(Result::transpose).transpose()
    }

    /// Returns the latest entry of each key in `span`, including the deletions.
    pub(crate) fn scan(&self, span: &Span, direction: Direction) -> Merge {
        let buffers = self.buffers().filter(|buffer| !buffer.is_empty());
        let buffers = buffers.map(|buffer| Layer::Buffer(buffer.cursor(span.clone(), direction)));

        Merge::new(buffers.chain(scan_runs(&self.runs, 0..self.runs.len(), span, direction)), direction)
    }

    /// A deletion leaves no entry, unless an older layer may have the key.
    #[inline]
    pub(crate) fn write(&mut self, (key, value): Write<'_>) {
        let may_be_older = || {
            let is_frozen = self.frozen.as_ref().is_some_and(|frozen| frozen.contains(key));
            is_frozen || self.runs.iter().any(|run| run.piece_of(key).is_some())
        };

        if !matches!(value, Value::Nothing) || may_be_older() {
            self.active.insert((key, value));
        } else {
            self.active.remove(&keys::only(key));
        }
    }

    /// Removes `span` from all runs. A run stays even if it becomes empty.
    pub(crate) fn cut_runs(&mut self, span: &Span) {
        if self.runs.iter().any(|run| !run.overlapping(span).is_empty()) {
            Arc::make_mut(&mut self.runs).iter_mut().for_each(|run| run.replace(span, &[]));
        }
    }
}

/// Returns a scan for each of the selected runs that has pieces in `span`, starting with the newest.
pub(crate) fn scan_runs(
    runs: &Runs,
    selected: std::ops::Range<usize>,
    span: &Span,
    direction: Direction,
) -> impl Iterator<Item = Layer> {
    selected.rev().filter_map(move |run| Some(Layer::Run(RunScan::new(runs, run, span, direction)?, None)))
}
