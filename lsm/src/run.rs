//! A sorted run, which is a list of the parts of tables that a tree uses.
//!
//! A split and the deletion of a range only change the bounds of these parts, and touch no file.

use crate::error::{duplicate, is_corrupt};
use crate::keys::{self, Entry, Span};
use crate::migrate::Area;
use crate::table::{Sample, Table};
use lsm_tree::Slice;
use raftyard_cluster::Direction;
use std::io;
use std::ops::Range;
use std::sync::{Arc, OnceLock};

/// The entries of one piece, in the order of a scan. The caller must stop at the first error.
pub(crate) type Entries = Box<dyn Iterator<Item = io::Result<Entry>> + Send>;
/// The runs of a tree, from the oldest to the newest.
pub(crate) type Runs = Arc<Vec<Run>>;

/// The entries that a table has in a span.
pub(crate) struct Piece {
    pub(crate) table: Arc<Table>,
    pub(crate) span: Span,
    /// Only a table of format 1 has this prefix before its keys.
    pub(crate) area: Option<Area>,
    bytes: OnceLock<u64>,
    damage: OnceLock<io::Error>,
}

impl Piece {
    pub(crate) fn new(table: Arc<Table>, span: Span, area: Option<Area>, bytes: Option<u64>) -> Piece {
        // A key from a table would keep its whole block in memory.
        let span = Slice::new(&span.start)..Slice::new(&span.end);
        Piece { table, span, area, bytes: bytes.map_or_else(OnceLock::new, OnceLock::from), damage: OnceLock::new() }
    }

    pub(crate) fn known_bytes(&self) -> Option<u64> {
        self.bytes.get().copied()
    }

    /// Returns the length of the keys and the values. After a change of the bounds, it is an estimate.
    pub(crate) fn bytes(&self) -> io::Result<u64> {
        if let Some(bytes) = self.known_bytes() {
            return Ok(bytes);
        }

        let bytes = self.samples(&self.span)?.iter().map(|sample| sample.bytes).sum();
        Ok(*self.bytes.get_or_init(|| bytes))
    }

    pub(crate) fn samples(&self, span: &Span) -> io::Result<Vec<Sample>> {
        let Some(span) = keys::intersection(&self.span, span) else { return Ok(Vec::new()) };

        let stored = match self.area {
            None => self.table.samples(&span),
            Some(area) => area.samples(&self.table, &span),
        };
        if !stored.as_ref().is_err_and(is_corrupt) {
            return stored;
        }

        // All pieces of the table share the samples, and their own entries may be intact.
        self.table.retire();
        self.scan(&span, Direction::Forward)?.map(|entry| self.watch(entry).map(sample_of)).collect()
    }

    /// Whether a compaction could make this piece smaller, even without other pieces.
    pub(crate) fn may_have_garbage(&self) -> io::Result<bool> {
        Ok(self.area.is_some() || self.watch(self.table.has_deletions())?)
    }

    /// Returns the first corruption that a read of this piece has found.
    pub(crate) fn damage(&self) -> Option<&io::Error> {
        self.damage.get()
    }

    pub(crate) fn note_damage(&self, error: &io::Error) {
        if self.damage.set(duplicate(error)).is_ok() {
            self.table.note_damage();
        }
    }

    fn get(&self, key: &[u8]) -> io::Result<Option<Option<Slice>>> {
        self.watch(match self.area {
            None => self.table.get(key),
            Some(area) => self.table.get(&area.key(key)),
        })
    }

    fn scan(&self, span: &Span, direction: Direction) -> io::Result<Entries> {
        let span = keys::intersection(&self.span, span).expect("the piece overlaps the scan");

        self.watch(match self.area {
            None => self.table.scan(span, direction).map(|entries| Box::new(entries) as Entries),
            Some(area) => area.scan(&self.table, &span, direction),
        })
    }

    /// Returns the part of this piece that is in `span`. Its size and its damage are unknown, unless it is the whole.
    fn within(self: &Arc<Piece>, span: &Span) -> Option<Arc<Piece>> {
        if keys::covers(span, &self.span) {
            return Some(Arc::clone(self));
        }

        let span = keys::intersection(&self.span, span)?;
        Some(Arc::new(Piece::new(Arc::clone(&self.table), span, self.area, None)))
    }

    #[inline]
    fn watch<T>(&self, result: io::Result<T>) -> io::Result<T> {
        if let Err(error) = &result
            && is_corrupt(error)
        {
            self.note_damage(error);
        }
        result
    }
}

impl Drop for Piece {
    fn drop(&mut self) {
        if self.damage().is_some() {
            self.table.forget_damage();
        }
    }
}

fn sample_of((key, value): Entry) -> Sample {
    let bytes = key.len() + value.as_ref().map_or(0, |value| value.len());
    Sample { key: Slice::new(&key), bytes: bytes as u64, is_deletion: value.is_none() }
}

/// Disjoint pieces in ascending order.
#[derive(Clone, Default)]
pub(crate) struct Run(Vec<Arc<Piece>>);

impl Run {
    pub(crate) fn new(pieces: Vec<Arc<Piece>>) -> Run {
        assert!(pieces.is_sorted_by(|left, right| left.span.end <= right.span.start), "the pieces are in order");
        Run(pieces)
    }

    pub(crate) fn pieces(&self) -> &[Arc<Piece>] {
        &self.0
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn is_damaged(&self) -> bool {
        self.0.iter().any(|piece| piece.damage().is_some())
    }

    pub(crate) fn bytes(&self) -> io::Result<u64> {
        self.0.iter().map(|piece| piece.bytes()).sum()
    }

    pub(crate) fn overlapping(&self, span: &Span) -> &[Arc<Piece>] {
        &self.0[self.indexes(span)]
    }

    /// Returns the only piece that may have `key`.
    pub(crate) fn piece_of(&self, key: &[u8]) -> Option<&Piece> {
        let index = self.0.partition_point(|piece| keys::compare(&piece.span.end, key).is_le());
        self.0.get(index).map(Arc::as_ref).filter(|piece| keys::compare(&piece.span.start, key).is_le())
    }

    pub(crate) fn get(&self, key: &[u8]) -> io::Result<Option<Option<Slice>>> {
        self.piece_of(key).map_or(Ok(None), |piece| piece.get(key))
    }

    pub(crate) fn within(&self, span: &Span) -> impl Iterator<Item = Arc<Piece>> {
        self.overlapping(span).iter().filter_map(|piece| piece.within(span))
    }

    /// Replaces the entries in `span` with `pieces`, which must be in that span.
    pub(crate) fn replace(&mut self, span: &Span, pieces: &[Arc<Piece>]) {
        let indexes = self.indexes(span);
        let replaced = &self.0[indexes.clone()];

        let [before, after] = keys::around(span);
        let first = replaced.first().and_then(|piece| piece.within(&before));
        let last = replaced.last().and_then(|piece| piece.within(&after));
        self.0.splice(indexes, first.into_iter().chain(pieces.iter().cloned()).chain(last));
    }

    fn indexes(&self, span: &Span) -> Range<usize> {
        let start = self.0.partition_point(|piece| piece.span.end <= span.start);
        let count =
            if span.is_empty() { 0 } else { self.0[start..].partition_point(|piece| piece.span.start < span.end) };

        start..start + count
    }
}

/// Scans one run. It opens each piece only when it gets there.
pub(crate) struct RunScan {
    runs: Runs,
    run: usize,
    /// The indexes of the pieces that have not been opened.
    unopened: Range<usize>,
    current: Option<(usize, Entries)>,
    span: Span,
    direction: Direction,
}

impl RunScan {
    /// Returns `None` if the run has no piece in `span`.
    pub(crate) fn new(runs: &Runs, run: usize, span: &Span, direction: Direction) -> Option<RunScan> {
        let unopened = Some(runs[run].indexes(span)).filter(|indexes| !indexes.is_empty())?;
        Some(RunScan { runs: Arc::clone(runs), run, unopened, current: None, span: span.clone(), direction })
    }
}

impl Iterator for RunScan {
    type Item = io::Result<Entry>;

    fn next(&mut self) -> Option<io::Result<Entry>> {
        let pieces = self.runs[self.run].pieces();

        loop {
            if let Some((index, entries)) = &mut self.current
                && let Some(entry) = entries.next()
            {
                return Some(pieces[*index].watch(entry));
            }

            let index = keys::advance(&mut self.unopened, self.direction)?;
            match pieces[index].scan(&self.span, self.direction) {
                Ok(entries) => self.current = Some((index, entries)),
                Err(error) => return Some(Err(error)),
            }
        }
    }
}
