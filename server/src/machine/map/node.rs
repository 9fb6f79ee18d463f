//! The nodes of a [`Map`](super::Map). Every node except the root has at least [`ENTRIES_MIN`] entries.

use super::Tagged;
use std::sync::Arc;

/// A node splits when it reaches this number of entries.
const ENTRIES_MAX: usize = 32;
const ENTRIES_MIN: usize = 12;
/// Maximum length of a name that needs no allocation. With its length and its discriminant, it fills three words.
const INLINE_BYTES_MAX: usize = 22;

#[derive(Clone, Debug)]
pub(super) struct Tree<V> {
    /// One bit for each tag that occurs in the tree.
    pub(super) tags: u64,
    pub(super) node: Arc<Node<V>>,
}

#[derive(Clone, Debug)]
pub(super) enum Node<V> {
    Leaf(Entries<V>),
    /// Each subtree is stored under its lower bound. The first bound is that of the branch itself.
    Branch(Entries<Tree<V>>),
}

/// Sorted by position and name. A search costs mostly cache misses, so the positions are stored together.
#[derive(Clone, Debug)]
pub(super) struct Entries<T> {
    pub(super) heads: [EntryHead; ENTRIES_MAX],
    pub(super) items: Vec<(Name, T)>,
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct EntryHead {
    pub(super) position: u32,
    /// Unused in a branch.
    pub(super) tag: u8,
}

#[derive(Clone, Debug)]
pub(super) enum Name {
    /// The length, and the bytes followed by zeros.
    Inline(u8, [u8; INLINE_BYTES_MAX]),
    Shared(Arc<[u8]>),
}

impl<V: Tagged> Tree<V> {
    pub(super) fn empty() -> Tree<V> {
        Tree::of(Node::Leaf(Entries::new()))
    }

    fn of(node: Node<V>) -> Tree<V> {
        Tree { tags: node.tags(), node: Arc::new(node) }
    }

    pub(super) fn get(&self, position: u32, name: &[u8]) -> Option<&V> {
        match &*self.node {
            Node::Leaf(leaf) => Some(&leaf.items[leaf.search(position, name).ok()?].1),
            Node::Branch(branch) => branch.items[branch.covering(position, name)].1.get(position, name),
        }
    }

    pub(super) fn get_mut(&mut self, position: u32, name: &[u8]) -> Option<&mut V> {
        match Arc::make_mut(&mut self.node) {
            Node::Leaf(leaf) => leaf.search(position, name).ok().map(|index| &mut leaf.items[index].1),
            Node::Branch(branch) => {
                let index = branch.covering(position, name);
                branch.items[index].1.get_mut(position, name)
            }
        }
    }

    /// Inserts or removes a value. The caller must then repair the size of this tree's top node.
    pub(super) fn replace(&mut self, position: u32, name: &[u8], new: Option<V>) -> Option<V> {
        let node = Arc::make_mut(&mut self.node);
        let (old, may_lose_tag) = match node {
            Node::Leaf(leaf) => match (leaf.search(position, name), new) {
                (Ok(index), Some(new)) => (Some(std::mem::replace(&mut leaf.items[index].1, new)), false),
                (Ok(index), None) => (Some(leaf.remove(index).2), true),
                (Err(index), Some(new)) => {
                    let tag = V::tag(name);
                    leaf.insert(index, (EntryHead { position, tag }, Name::new(name), new));
                    self.tags |= 1 << tag;
                    (None, false)
                }
                (Err(_), None) => (None, false),
            },
            Node::Branch(branch) => {
                let index = branch.covering(position, name);
                let child = &mut branch.items[index].1;
                let tags = child.tags;
                let old = child.replace(position, name, new);
                let has_lost_tag = tags & !child.tags != 0;
                self.tags |= child.tags;
                branch.repair(index);
                (old, has_lost_tag)
            }
        };
        if may_lose_tag {
            self.tags = node.tags();
        }
        old
    }

    /// Adds or removes a level if the top node needs that. Returns `None` for an empty tree.
    pub(super) fn into_root(self) -> Option<Tree<V>> {
        match (&*self.node, self.node.len()) {
            (_, 0) => None,
            (Node::Branch(branch), 1) => Some(branch.items[0].1.clone()),
            (_, ENTRIES_MAX) => {
                let mut branch = Entries::new();
                branch.insert(0, (EntryHead::default(), Name::new(&[]), self));
                branch.repair(0);
                Some(Tree::of(Node::Branch(branch)))
            }
            _ => Some(self),
        }
    }
}

impl<V> Node<V> {
    pub(super) fn len(&self) -> usize {
        match self {
            Node::Leaf(leaf) => leaf.items.len(),
            Node::Branch(branch) => branch.items.len(),
        }
    }

    fn tags(&self) -> u64 {
        match self {
            Node::Leaf(leaf) => leaf.heads[..leaf.items.len()].iter().fold(0, |tags, head| tags | 1 << head.tag),
            Node::Branch(branch) => branch.items.iter().fold(0, |tags, (_, child)| tags | child.tags),
        }
    }
}

impl<V: Tagged> Entries<Tree<V>> {
    /// The index of the subtree in which a name belongs.
    pub(super) fn covering(&self, position: u32, name: &[u8]) -> usize {
        self.search(position, name).unwrap_or_else(|after| after.saturating_sub(1))
    }

    /// Splits a child that is full, or refills a child that has too few entries from its neighbour.
    fn repair(&mut self, index: usize) {
        let child = &*self.items[index].1.node;
        let (index, mut right) = match (child, child.len()) {
            (_, ENTRIES_MIN..ENTRIES_MAX) => return,
            (Node::Leaf(_), ENTRIES_MAX) => (index, Node::Leaf(Entries::new())),
            (Node::Branch(_), ENTRIES_MAX) => (index, Node::Branch(Entries::new())),
            _ => (index.max(1) - 1, Arc::unwrap_or_clone(self.remove(index.max(1)).2.node)),
        };
        let left = &mut self.items[index].1;
        let bound = match (Arc::make_mut(&mut left.node), &mut right) {
            (Node::Leaf(left), Node::Leaf(right)) => left.balance(right),
            (Node::Branch(left), Node::Branch(right)) => left.balance(right),
            _ => unreachable!("all leaves have the same depth"),
        };
        left.tags = left.node.tags();
        if let Some((head, name)) = bound {
            self.insert(index + 1, (head, name, Tree::of(right)));
        }
    }
}

impl<T> Entries<T> {
    fn new() -> Entries<T> {
        Entries { heads: [EntryHead::default(); ENTRIES_MAX], items: Vec::new() }
    }

    /// Returns the index of a name, or the index at which to insert it.
    pub(super) fn search(&self, position: u32, name: &[u8]) -> Result<usize, usize> {
        let heads = &self.heads[..self.items.len()];
        let start = heads.partition_point(|head| head.position < position);
        let colliding = heads[start..].iter().take_while(|head| head.position == position).count();
        let found = self.items[start..start + colliding].binary_search_by(|(other, _)| other.bytes().cmp(name));
        found.map(|index| start + index).map_err(|index| start + index)
    }

    fn insert(&mut self, index: usize, (head, name, item): (EntryHead, Name, T)) {
        let length = self.items.len();
        self.heads.copy_within(index..length, index + 1);
        self.heads[index] = head;
        // A copied node has no spare capacity, and doubling it could exceed what a node ever needs.
        self.items.reserve_exact((length + 1).next_power_of_two() - length);
        self.items.insert(index, (name, item));
    }

    fn remove(&mut self, index: usize) -> (EntryHead, Name, T) {
        let head = self.heads[index];
        self.heads.copy_within(index + 1..self.items.len(), index);
        let (name, item) = self.items.remove(index);
        (head, name, item)
    }

    /// Takes all entries of the next node if they fit. Otherwise, divides the entries evenly, and returns the new lower
    /// bound of the next node.
    fn balance(&mut self, next: &mut Entries<T>) -> Option<(EntryHead, Name)> {
        let total = self.items.len() + next.items.len();
        let kept = if total < ENTRIES_MAX { total } else { total / 2 };
        while self.items.len() < kept {
            self.insert(self.items.len(), next.remove(0));
        }
        while self.items.len() > kept {
            next.insert(0, self.remove(self.items.len() - 1));
        }
        next.items.first().map(|(name, _)| (next.heads[0], name.clone()))
    }
}

impl Name {
    fn new(name: &[u8]) -> Name {
        let mut bytes = [0; INLINE_BYTES_MAX];
        let Some(prefix) = bytes.get_mut(..name.len()) else { return Name::Shared(name.into()) };
        prefix.copy_from_slice(name);
        Name::Inline(name.len() as u8, bytes)
    }

    pub(super) fn bytes(&self) -> &[u8] {
        match self {
            Name::Inline(length, bytes) => &bytes[..usize::from(*length)],
            Name::Shared(bytes) => bytes,
        }
    }
}
