//! Reads the committed data as it was at one moment.

use crate::contents::Contents;
use crate::keys::{self, Span};
use crate::merge::Merge;
use crate::run::Runs;
use crate::tree::Tree;
use lsm_tree::Slice;
use raftyard_cluster::{Direction, KeyRange};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// A scan that passes this many deleted keys in a row removes them from its tree.
const TRIMMED_KEYS_MIN: usize = 128;

/// A tagged key and its value.
pub(crate) type Pair = (Slice, Slice);
/// The engine skips a block that it cannot read, so the caller must stop at the first error.
pub(crate) type Pairs = std::iter::Flatten<std::vec::IntoIter<TreeScan>>;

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
    pub(crate) fn get(&self, key: &Slice) -> io::Result<Option<Slice>> {
        let index = self.parts.partition_point(|(tree, _)| keys::compare(&tree.span.end, key).is_le());
        let Some((_, contents)) = self.parts.get(index) else { return Ok(None) };

        Ok(contents.find(key, usize::MAX)?.flatten())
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

        if direction == Direction::Backward {
            scans.reverse();
        }
        scans.into_iter().flatten()
    }

    pub(crate) fn pairs(&self, span: &Span) -> Pairs {
        self.scan(std::slice::from_ref(span), Direction::Forward)
    }
}

/// Returns the pairs of one tree, and reports to that tree what has made the scan slow.
pub(crate) struct TreeScan {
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

    /// Returns the next pair after a deleted key.
    fn skip_deletions(&mut self, first: &Slice) -> io::Result<Option<Pair>> {
        let mut count = 1;
        let pair = loop {
            match self.entries.next().transpose()? {
                Some((_, None)) => count += 1,
                Some((key, Some(value))) => break Some((key, value)),
                None => break None,
            }
        };

        if count >= TRIMMED_KEYS_MIN {
            let next = pair.as_ref().map(|(key, _)| key);
            let deleted = match self.direction {
                Direction::Forward => Slice::new(first)..Slice::new(next.unwrap_or(&self.span.end)),
                Direction::Backward => {
                    next.map_or(self.span.start.clone(), |key| keys::successor(key))..keys::successor(first)
                }
            };
            self.tree.trim(&deleted, &self.runs);
        }
        Ok(pair)
    }
}

impl Iterator for TreeScan {
    type Item = io::Result<Pair>;

    #[inline]
    fn next(&mut self) -> Option<io::Result<Pair>> {
        match self.entries.next()? {
            Ok((key, Some(value))) => Some(Ok((key, value))),
            Ok((key, None)) => self.skip_deletions(&key).transpose(),
            Err(error) => Some(Err(error)),
        }
    }
}
