//! Reads the committed data as it was at one moment.

use crate::contents::Contents;
use crate::keys::{self, Span};
use crate::merge::Merge;
use crate::run::Runs;
use crate::tree::Tree;
use lsm_tree::Slice;
use raftyard_cluster::{Direction, KeyRange};
use raftyard_node::Bytes;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// A scan that passes this many deleted keys in a row removes them from its tree.
const TRIMMED_KEYS_MIN: usize = 128;

/// A tagged key and its value.
pub(crate) type Pair = (Slice, Slice);

/// A consistent view. It keeps only its own buffers and tables alive.
pub(crate) struct Moment {
    /// Adjacent trees in ascending order. There is usually one.
    parts: Vec<(Arc<Tree>, Contents)>,
    was_scanned: AtomicBool,
}

impl Moment {
    pub(crate) const fn new(parts: Vec<(Arc<Tree>, Contents)>) -> Moment {
        Moment { parts, was_scanned: AtomicBool::new(false) }
    }

    /// Whether the view suits another command of the partition with this range. A scan may have trimmed the tree, and
    /// the old view would pass the deleted keys again.
    #[inline]
    pub(crate) fn is_reusable_for(&self, range: &KeyRange) -> bool {
        let is_own = matches!(&self.parts[..], [(tree, _)] if keys::is_data_span(&tree.span, range));
        is_own && !self.was_scanned.load(Ordering::Relaxed)
    }

    pub(crate) fn contents(&self) -> impl Iterator<Item = &Contents> {
        self.parts.iter().map(|(_, contents)| contents)
    }

    #[inline]
    pub(crate) fn get(&self, key: &Slice) -> io::Result<Option<Bytes>> {
        let index = self.parts.partition_point(|(tree, _)| keys::compare(&tree.span.end, key).is_le());
        let Some((_, contents)) = self.parts.get(index) else { return Ok(None) };

        Ok(contents.find(key, usize::MAX, Bytes::copy_from_slice)?.flatten())
    }

    /// `spans` must be in ascending order. The result may outlive the view.
    pub(crate) fn scan(&self, spans: &[Span], direction: Direction) -> Pairs {
        self.was_scanned.store(true, Ordering::Relaxed);

        let mut scans = Vec::with_capacity(1);
        for span in spans {
            for (tree, contents) in &self.parts {
                scans.extend(
                    keys::intersection(span, &tree.span).map(|span| TreeScan::new(tree, contents, span, direction)),
                );
            }
        }

        if direction == Direction::Forward {
            scans.reverse();
        }
        Pairs { scans }
    }

    pub(crate) fn pairs(&self, span: &Span) -> Pairs {
        self.scan(std::slice::from_ref(span), Direction::Forward)
    }
}

/// A scan. The engine skips a block that it cannot read, so the caller must stop at the first error.
pub(crate) struct Pairs {
    /// The last one is running.
    scans: Vec<TreeScan>,
}

impl Pairs {
    /// Moves to the next pair, and returns whether there is one.
    #[inline]
    pub(crate) fn advance(&mut self) -> io::Result<bool> {
        while let Some(scan) = self.scans.last_mut() {
            if scan.advance()? {
                return Ok(true);
            }
            self.scans.pop();
        }
        Ok(false)
    }

    /// Returns the pair to which the scan has advanced.
    #[inline]
    pub(crate) fn pair(&self) -> (&[u8], &[u8]) {
        let (key, value) = self.scans.last().expect("the scan is at a pair").entries.entry();
        (key, value.unwrap_or_default())
    }

    fn take_pair(&mut self) -> Option<Pair> {
        let (key, value) = self.scans.last_mut()?.entries.take_entry();
        Some((key, value?))
    }
}

impl Iterator for Pairs {
    type Item = io::Result<Pair>;

    fn next(&mut self) -> Option<io::Result<Pair>> {
        self.advance().map(|_| self.take_pair()).transpose()
    }
}

/// Finds the pairs of one tree, and reports to that tree what has made the scan slow.
struct TreeScan {
    entries: Merge,
    tree: Arc<Tree>,
    runs: Runs,
    span: Span,
    direction: Direction,
}

impl TreeScan {
    fn new(tree: &Arc<Tree>, contents: &Contents, span: Span, direction: Direction) -> TreeScan {
        let seeks = contents.runs.iter().filter(|run| !run.overlapping(&span).is_empty()).count();
        if seeks > 1 {
            tree.note_extra_seeks(seeks - 1);
        }

        let entries = contents.scan(&span, direction);
        TreeScan { entries, tree: Arc::clone(tree), runs: Arc::clone(&contents.runs), span, direction }
    }

    #[inline]
    fn advance(&mut self) -> io::Result<bool> {
        if !self.entries.advance()? {
            return Ok(false);
        }
        if self.entries.entry().1.is_some() { Ok(true) } else { self.skip_deletions() }
    }

    /// Moves from a deleted key to the next pair, and returns whether there is one.
    fn skip_deletions(&mut self) -> io::Result<bool> {
        let first = Slice::new(self.entries.entry().0);

        let mut count = 1;
        let next = loop {
            match self.entries.advance()?.then(|| self.entries.entry()) {
                Some((_, None)) => count += 1,
                entry => break entry.map(|(key, _)| key),
            }
        };

        if count >= TRIMMED_KEYS_MIN {
            let deleted = match self.direction {
                Direction::Forward => first..Slice::new(next.unwrap_or(&self.span.end)),
                Direction::Backward => next.map_or(self.span.start.clone(), keys::successor)..keys::successor(&first),
            };
            self.tree.trim(&deleted, &self.runs);
        }
        Ok(next.is_some())
    }
}
