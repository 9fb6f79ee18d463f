//! Reads the committed data as it was at one moment.

use crate::keys::{self, Span};
use crate::layout::Layout;
use crate::tree::Tree;
use lsm_tree::{SeqNo, Slice};
use raftyard_cluster::Direction;
use std::io;
use std::sync::Arc;

/// A logical key and its value.
pub(crate) type Pair = (Slice, Slice);
/// The engine skips a block that it cannot read, so the caller must stop at the first error.
pub(crate) type Pairs = Box<dyn Iterator<Item = io::Result<Pair>> + Send>;

/// A consistent view. It keeps all memtables and tables of its time, so it should be short-lived.
pub(crate) struct Moment {
    pub(crate) tree: Arc<Tree>,
    /// The view contains the writes below this number.
    pub(crate) seqno: SeqNo,
    pub(crate) layout: Arc<Layout>,
}

impl Moment {
    pub(crate) fn get(&self, logical: &Slice) -> io::Result<Option<Slice>> {
        Ok(self.tree.get(&self.layout.stored_key(logical), self.seqno)?.map(|entry| entry.value))
    }

    /// The result may outlive the view, and keeps only the memtables and tables that overlap the spans.
    pub(crate) fn scan(&self, spans: &[Span], direction: Direction) -> Pairs {
        let extents = spans.iter().flat_map(|span| self.layout.within(span));
        let cursors: Vec<_> = extents.map(|extent| self.tree.range(&extent.stored(), self.seqno)).collect();

        let pairs = cursors.into_iter().flatten().map(|entry| {
            let entry = entry?;
            Ok((Slice::new(keys::without_area(&entry.key.user_key)), entry.value))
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
