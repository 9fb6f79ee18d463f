//! Reads the committed data as it was at one moment.

use crate::error::classify;
use crate::keys::{self, Span};
use crate::layout::Layout;
use lsm_tree::{AbstractTree, Guard, SeqNo, Slice, Tree};
use raftyard_cluster::Direction;
use std::io;
use std::sync::{Arc, Weak};

/// A logical key and its value.
pub(crate) type Pair = (Slice, Slice);
/// The engine skips a block that it cannot read, so the caller must stop at the first error.
pub(crate) type Pairs = Box<dyn Iterator<Item = io::Result<Pair>> + Send>;

/// A consistent view. While it exists, the tree keeps all later memtables and tables, so it must be short-lived.
pub(crate) struct Moment {
    pub(crate) tree: Tree,
    /// The view contains the writes below this number.
    pub(crate) seqno: SeqNo,
    pub(crate) layout: Arc<Layout>,
}

impl Moment {
    pub(crate) fn get(&self, logical: &Slice) -> io::Result<Option<Slice>> {
        self.tree.get(self.layout.stored_key(logical), self.seqno).map_err(classify)
    }

    /// The result may outlive the view, and keeps only the memtables and tables of this moment.
    pub(crate) fn scan(&self, spans: &[Span], direction: Direction) -> Pairs {
        let extents = spans.iter().flat_map(|span| self.layout.within(span));
        let cursors: Vec<_> = extents.map(|extent| self.tree.range(extent.stored(), self.seqno, None)).collect();

        let pairs = cursors.into_iter().flatten().map(|entry| {
            let (key, value) = entry.into_inner().map_err(classify)?;
            Ok((Slice::new(keys::without_area(&key)), value))
        });
        directed(pairs, direction)
    }

    pub(crate) fn pairs(&self, span: &Span) -> Pairs {
        self.scan(std::slice::from_ref(span), Direction::Forward)
    }
}

pub(crate) fn directed<'a, T>(
    items: impl DoubleEndedIterator<Item = T> + Send + 'a,
    direction: Direction,
) -> Box<dyn Iterator<Item = T> + Send + 'a> {
    match direction {
        Direction::Forward => Box::new(items),
        Direction::Backward => Box::new(items.rev()),
    }
}

/// The latest view, and the earlier views that readers still use.
pub(crate) struct Moments {
    latest: Arc<Moment>,
    earlier: Vec<Weak<Moment>>,
}

impl Moments {
    pub(crate) fn new(first: Moment) -> Moments {
        Moments { latest: Arc::new(first), earlier: Vec::new() }
    }

    pub(crate) fn latest(&self) -> Arc<Moment> {
        Arc::clone(&self.latest)
    }

    pub(crate) fn push(&mut self, moment: Moment) {
        self.earlier.push(Arc::downgrade(&self.latest));
        self.latest = Arc::new(moment);
        self.earlier.retain(|moment| moment.strong_count() > 0);
    }

    pub(crate) fn oldest_seqno(&self) -> SeqNo {
        self.earlier.iter().find_map(Weak::upgrade).map_or(self.latest.seqno, |moment| moment.seqno)
    }
}
