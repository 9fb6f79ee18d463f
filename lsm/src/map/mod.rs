//! An ordered map whose clones share their nodes.
//!
//! A clone costs one reference count, and is a consistent view. A change happens in place, unless a clone still uses
//! the nodes on its path. A branch is removed only when it is empty, because most maps are short-lived.

mod page;

pub(crate) use page::{INLINE_BYTES_MAX, Value};

use crate::keys::{self, Span};
use page::{ENTRIES_MAX, Page};
use raftyard_cluster::Direction;
use raftyard_node::service::prefetch;
use std::ops::Range;
use std::sync::Arc;

/// Maximum number of keys that one call of [`SharedMap::prefetch`] considers.
pub(crate) const PREFETCHED_KEYS_MAX: usize = 16;

#[derive(Clone)]
pub(crate) struct SharedMap<T> {
    root: Arc<Node<T>>,
}

#[derive(Clone)]
enum Node<T> {
    Leaf(Page<T>),
    /// No key of a child is below the key of that child's entry.
    Branch(Page<Arc<Node<T>>>),
}

impl<T> Default for SharedMap<T> {
    fn default() -> SharedMap<T> {
        SharedMap { root: Arc::new(Node::Leaf(Page::default())) }
    }
}

impl<T: Clone> SharedMap<T> {
    pub(crate) fn get(&self, key: &[u8]) -> Option<Value<'_, &T>> {
        let mut node = &*self.root;

        loop {
            prefetch(node);

            match node {
                Node::Leaf(entries) => {
                    entries.prefetch_entry(key);
                    return entries.search(key).ok().map(|index| entries.value(index));
                }
                Node::Branch(children) => node = children.object(floor_index(children, key)?),
            }
        }
    }

    /// Returns the object of the highest key that is not above `key`.
    pub(crate) fn floor(&self, key: &[u8]) -> Option<&T> {
        self.root.floor(key)
    }

    /// Walks to the entries of some keys side by side, so that their cache misses overlap.
    pub(crate) fn prefetch<'k>(&self, keys: impl Iterator<Item = &'k [u8]>) {
        let mut paths = [(&[][..], &self.root); PREFETCHED_KEYS_MAX];
        let count = paths.iter_mut().zip(keys).map(|((own, _), key)| *own = key).count();
        let paths = &mut paths[..count];
        prefetch(&*self.root);

        // All leaves have the same depth.
        while paths.first().is_some_and(|(_, node)| matches!(***node, Node::Branch(_))) {
            for (key, node) in &mut *paths {
                if let Node::Branch(children) = &***node {
                    *node = children.likely_object(key);
                    prefetch(*node);
                }
            }
            paths.iter().for_each(|(_, node)| prefetch(&***node));
        }

        for (key, node) in paths {
            if let Node::Leaf(entries) = &***node {
                entries.prefetch_entry(key);
            }
        }
    }

    /// Passes the previous value to `replaced`, if there is one.
    pub(crate) fn insert(&mut self, key: &[u8], value: Value<'_, T>, replaced: impl FnOnce(Value<'_, &T>)) {
        let Some(sibling) = Arc::make_mut(&mut self.root).insert(key, value, true, replaced) else { return };

        let mut children = Page::default();
        for child in [&self.root, &sibling] {
            children.insert(children.len(), child.first_key(), Value::Object(Arc::clone(child)));
        }
        self.root = Arc::new(Node::Branch(children));
    }

    /// Removes the entries in `span`, and passes each of them to `removed`.
    pub(crate) fn remove(&mut self, span: &Span, removed: &mut impl FnMut(&[u8], Value<'_, &T>)) {
        if span.is_empty() {
            return;
        }
        Arc::make_mut(&mut self.root).remove(span, removed);

        while let Node::Branch(children) = &*self.root
            && children.len() <= 1
        {
            self.root = if children.len() == 0 { SharedMap::default().root } else { Arc::clone(children.object(0)) };
        }
    }

    /// Passes the entries in `span` to `visit`, in ascending order.
    pub(crate) fn for_each<'a>(&'a self, span: &Span, visit: &mut impl FnMut(&'a [u8], Value<'a, &'a T>)) {
        if !span.is_empty() {
            self.root.for_each(span, visit);
        }
    }

    /// Returns the entries in `span` as they are now.
    pub(crate) fn scan(&self, span: Span, direction: Direction) -> Cursor<T> {
        let mut cursor = Cursor { path: Vec::with_capacity(4), index: 0, span, direction };
        cursor.enter(Arc::clone(&self.root));
        cursor
    }
}

impl<T: Clone> Node<T> {
    fn floor(&self, key: &[u8]) -> Option<&T> {
        prefetch(self);

        match self {
            Node::Leaf(entries) => Some(entries.object(floor_index(entries, key)?)),
            Node::Branch(children) => {
                (0..=floor_index(children, key)?).rev().find_map(|index| children.object(index).floor(key))
            }
        }
    }

    /// Returns the new right sibling if this node has split. `is_last` means that no node of the map follows this one.
    fn insert(
        &mut self,
        key: &[u8],
        value: Value<'_, T>,
        is_last: bool,
        replaced: impl FnOnce(Value<'_, &T>),
    ) -> Option<Arc<Node<T>>> {
        let upper = match self {
            Node::Leaf(entries) => match entries.search(key) {
                Ok(index) => {
                    replaced(entries.value(index));
                    entries.replace(index, key, value);
                    return None;
                }
                Err(index) => Node::Leaf(insert_or_split(entries, index, key, value, is_last)?),
            },
            Node::Branch(children) => {
                let index = floor_index(children, key).unwrap_or_else(|| lower_first_key(children, key));
                let is_last_child = is_last && index + 1 == children.len();
                let sibling = Arc::make_mut(children.object_mut(index)).insert(key, value, is_last_child, replaced)?;

                let child = Value::Object(Arc::clone(&sibling));
                Node::Branch(insert_or_split(children, index + 1, sibling.first_key(), child, is_last)?)
            }
        };

        Some(Arc::new(upper))
    }

    fn remove(&mut self, span: &Span, removed: &mut impl FnMut(&[u8], Value<'_, &T>)) {
        match self {
            Node::Leaf(entries) => {
                let indexes = entries_in(entries, span);

                indexes.clone().for_each(|index| removed(entries.key(index), entries.value(index)));
                entries.remove(indexes);
            }
            Node::Branch(children) => {
                let indexes = children_in(children, span);

                for index in indexes.clone().rev() {
                    let is_inside = index > indexes.start && index + 1 < indexes.end;
                    if is_inside {
                        children.object(index).for_each(span, removed);
                    } else {
                        Arc::make_mut(children.object_mut(index)).remove(span, removed);
                    }

                    if is_inside
                        || children.object(index).is_empty()
                        || (index == indexes.start && try_move_left(children, index))
                    {
                        children.remove(index..index + 1);
                    }
                }
            }
        }
    }

    fn for_each<'a>(&'a self, span: &Span, visit: &mut impl FnMut(&'a [u8], Value<'a, &'a T>)) {
        match self {
            Node::Leaf(entries) => {
                entries_in(entries, span).for_each(|index| visit(entries.key(index), entries.value(index)))
            }
            Node::Branch(children) => {
                children_in(children, span).for_each(|index| children.object(index).for_each(span, visit));
            }
        }
    }

    fn first_key(&self) -> &[u8] {
        match self {
            Node::Leaf(entries) => entries.key(0),
            Node::Branch(children) => children.key(0),
        }
    }

    const fn is_empty(&self) -> bool {
        match self {
            Node::Leaf(entries) => entries.len() == 0,
            Node::Branch(children) => children.len() == 0,
        }
    }
}

/// A scan that keeps its nodes alive.
pub(crate) struct Cursor<T> {
    /// The nodes from the root down, each with the indexes that are still to be visited.
    path: Vec<(Arc<Node<T>>, Range<usize>)>,
    /// The index of the current entry in the last node.
    index: usize,
    span: Span,
    direction: Direction,
}

impl<T> Cursor<T> {
    /// Moves to the next entry, and returns whether there is one.
    #[inline]
    pub(crate) fn advance(&mut self) -> bool {
        while let Some((node, indexes)) = self.path.last_mut() {
            match (keys::advance(indexes, self.direction), &**node) {
                (None, _) => drop(self.path.pop()),
                (Some(index), Node::Leaf(_)) => {
                    self.index = index;
                    return true;
                }
                (Some(index), Node::Branch(children)) => {
                    keys::advance(&mut indexes.clone(), self.direction)
                        .inspect(|next| prefetch(&**children.object(*next)));

                    let child = Arc::clone(children.object(index));
                    self.enter(child);
                }
            }
        }
        false
    }

    /// Returns the entry to which the cursor has advanced.
    #[inline]
    pub(crate) fn entry(&self) -> (&[u8], Value<'_, &T>) {
        let Some(Node::Leaf(entries)) = self.path.last().map(|(node, _)| &**node) else {
            unreachable!("the cursor is at an entry");
        };
        (entries.key(self.index), entries.value(self.index))
    }

    fn enter(&mut self, node: Arc<Node<T>>) {
        let indexes = match &*node {
            Node::Leaf(entries) => {
                let indexes = entries_in(entries, &self.span);
                entries.prefetch_entries(indexes.clone());
                indexes
            }
            Node::Branch(children) => children_in(children, &self.span),
        };
        self.path.push((node, indexes));
    }
}

/// Inserts an entry, and returns the page's upper part if the page was full.
fn insert_or_split<T: Clone>(
    page: &mut Page<T>,
    index: usize,
    key: &[u8],
    value: Value<'_, T>,
    is_last: bool,
) -> Option<Page<T>> {
    if page.len() < ENTRIES_MAX {
        page.insert(index, key, value);
        return None;
    }

    // Ascending keys would leave every node half empty.
    let mut upper = if is_last && index == page.len() { Page::default() } else { page.split_off(page.len() / 2) };
    match index.checked_sub(page.len()) {
        Some(index) => upper.insert(index, key, value),
        None => page.insert(index, key, value),
    }
    Some(upper)
}

/// Copies the entries of a leaf that is almost empty to the previous leaf, and returns whether it has.
fn try_move_left<T: Clone>(children: &mut Page<Arc<Node<T>>>, index: usize) -> bool {
    let count_of = |index: usize| match &**children.object(index) {
        Node::Leaf(entries) => entries.len(),
        Node::Branch(_) => ENTRIES_MAX,
    };
    if index == 0 || count_of(index) > ENTRIES_MAX / 4 || count_of(index - 1) + count_of(index) > ENTRIES_MAX {
        return false;
    }

    let right = Arc::clone(children.object(index));
    let (Node::Leaf(left), Node::Leaf(right)) = (Arc::make_mut(children.object_mut(index - 1)), &*right) else {
        unreachable!("both nodes are leaves");
    };
    (0..right.len()).for_each(|index| left.insert(left.len(), right.key(index), right.value(index).cloned()));
    true
}

/// Lets the first child take a key that is below all others, and returns the index of that child.
fn lower_first_key<T: Clone>(children: &mut Page<T>, key: &[u8]) -> usize {
    let first = children.object(0).clone();

    children.remove(0..1);
    children.insert(0, key, Value::Object(first));
    0
}

/// Returns the index of the highest key that is not above `key`.
#[inline]
fn floor_index<T>(page: &Page<T>, key: &[u8]) -> Option<usize> {
    page.search(key).map_or_else(|index| index.checked_sub(1), Some)
}

/// Returns the number of entries below `key`.
#[inline]
fn position<T>(page: &Page<T>, key: &[u8]) -> usize {
    page.search(key).unwrap_or_else(|index| index)
}

fn entries_in<T>(entries: &Page<T>, span: &Span) -> Range<usize> {
    position(entries, &span.start)..position(entries, &span.end)
}

fn children_in<T>(children: &Page<T>, span: &Span) -> Range<usize> {
    floor_index(children, &span.start).unwrap_or(0)..position(children, &span.end)
}

#[cfg(test)]
mod tests {
    use super::*;
    use lsm_tree::Slice;
    use raftyard_testkit::Rng;
    use std::collections::BTreeMap;

    type Owned = Option<Result<Vec<u8>, u64>>;

    /// The keys have prefixes of various lengths in common, and some differ only in their number of zeroes.
    fn key(number: u64) -> Slice {
        let middle = vec![7; (number / 500 % 3 * 9) as usize];
        [&[(number / 500) as u8][..], &middle, &((number / 4) as u16).to_be_bytes(), &[0; 3][..number as usize % 4]]
            .concat()
            .into()
    }

    fn owned(value: Value<'_, &u64>) -> Owned {
        match value {
            Value::Nothing => None,
            Value::Inline(bytes) => Some(Ok(bytes.to_vec())),
            Value::Object(object) => Some(Err(*object)),
        }
    }

    #[test]
    fn a_map_and_its_earlier_clones_match_a_model() {
        let mut rng = Rng::new(1);
        let mut map = SharedMap::default();
        let mut model = BTreeMap::<Slice, Owned>::new();
        let mut clones = Vec::new();

        for step in 0..30_000_u64 {
            let number = rng.below(6000);
            let length_max = if step % 5000 == 4999 { 6000 } else { 4 };
            let span = key(number)..key(number + rng.below(length_max));

            if step % 10 == 9 {
                let mut removed = BTreeMap::new();
                map.remove(&span, &mut |key, value| assert!(removed.insert(Slice::new(key), owned(value)).is_none()));
                assert_eq!(removed, model.extract_if(span.clone(), |_, _| true).collect());
            } else {
                let bytes = vec![step as u8; rng.pick(&[0, 1, INLINE_BYTES_MAX]).unwrap()];
                let (value, expected) = match rng.below(3) {
                    0 => (Value::Nothing, None),
                    1 => (Value::Inline(&bytes), Some(Ok(bytes.clone()))),
                    _ => (Value::Object(step), Some(Err(step))),
                };

                let mut replaced = None;
                map.insert(&key(number), value, |old| replaced = Some(owned(old)));
                assert_eq!(replaced, model.insert(key(number), expected));
            }

            assert_eq!(map.get(&span.end).map(owned).as_ref(), model.get(&span.end));
            if step % 997 == 0 {
                clones.push((map.clone(), model.clone()));
            }
        }

        for (map, model) in clones {
            let span = key(rng.below(3000))..key(3000 + rng.below(3000));
            let expected = model.range(span.clone()).map(|(key, value)| (key.clone(), value.clone()));
            let scan = |direction| {
                let mut cursor = map.scan(span.clone(), direction);
                std::iter::from_fn(move || {
                    cursor.advance().then(|| (Slice::new(cursor.entry().0), owned(cursor.entry().1)))
                })
            };

            assert!(scan(Direction::Forward).eq(expected.clone()));
            assert!(scan(Direction::Backward).eq(expected.rev()));
        }
    }

    fn count_leaves(node: &Node<u64>) -> usize {
        match node {
            Node::Leaf(_) => 1,
            Node::Branch(children) => (0..children.len()).map(|index| count_leaves(children.object(index))).sum(),
        }
    }

    #[test]
    fn descending_keys_and_sparse_survivors_do_not_get_a_leaf_each() {
        let mut map = SharedMap::default();
        (0..32).chain((32..3200).rev()).for_each(|number| map.insert(&key(number), Value::Nothing, |_| {}));
        assert!(count_leaves(&map.root) <= 200);

        for number in (0..3200).filter(|number| number % 16 != 0) {
            map.remove(&keys::only(&key(number)), &mut |_, _| {});
        }
        assert!(count_leaves(&map.root) <= 50);
    }

    #[test]
    fn the_floor_of_a_key_can_be_in_an_earlier_node() {
        let mut map = SharedMap::default();
        (0..3000).rev().for_each(|number| map.insert(&key(number), Value::Object(number), |_| {}));
        map.remove(&(key(100)..key(2900)), &mut |_, _| {});

        let expected = |number| if (100..2900).contains(&number) { 99 } else { number };
        assert!((0..3000).all(|number| map.floor(&key(number)) == Some(&expected(number))));
    }
}
