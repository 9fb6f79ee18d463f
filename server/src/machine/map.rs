//! A map that is ordered by the hashes of its names, and then by the names. A number can therefore serve as a scan
//! cursor regardless of concurrent insertions and removals. Cursors, snapshots and checksums depend on this order, so it
//! must be the same in all releases.
//!
//! It is a B+ tree whose nodes are copy-on-write. A clone takes constant time, and a change copies only the shared nodes
//! on the path to its entry. Each subtree knows the [tags](Tagged) of its entries, so that the keys of a small slot are found
//! without visiting those of a large slot in the same map.

mod node;

use node::{Node, Tree};

/// The width of a position. Together with a bucket and a group, it fits into the 53 bits of a JavaScript number.
pub(super) const POSITION_BITS: u32 = 30;
pub(super) const ALL_TAGS: u64 = u64::MAX;

/// The values of a map, whose names fall into up to 64 classes.
pub(super) trait Tagged: Clone {
    fn tag(_name: &[u8]) -> u8 {
        0
    }
}

#[derive(Clone, Debug)]
pub(super) struct Map<V> {
    root: Option<Tree<V>>,
    len: usize,
}

impl<V> Default for Map<V> {
    fn default() -> Self {
        Map { root: None, len: 0 }
    }
}

impl<V: Tagged + PartialEq> PartialEq for Map<V> {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}

impl<V: Tagged + Eq> Eq for Map<V> {}

fn position(name: &[u8]) -> u32 {
    crc32c::crc32c(name) >> (u32::BITS - POSITION_BITS)
}

impl<V: Tagged> Map<V> {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// One bit for each tag that occurs.
    pub(super) fn tags(&self) -> u64 {
        self.root.as_ref().map_or(0, |root| root.tags)
    }

    pub(super) fn get(&self, name: &[u8]) -> Option<&V> {
        self.root.as_ref()?.get(position(name), name)
    }

    pub(super) fn get_mut(&mut self, name: &[u8]) -> Option<&mut V> {
        self.root.as_mut()?.get_mut(position(name), name)
    }

    /// Inserts or removes a value, and returns the old one.
    pub(super) fn replace(&mut self, name: &[u8], value: Option<V>) -> Option<V> {
        self.len += usize::from(value.is_some());
        let mut root = self.root.take().unwrap_or_else(Tree::empty);
        let old = root.replace(position(name), name, value);
        self.root = root.into_root();
        self.len -= usize::from(old.is_some());
        old
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&[u8], &V)> {
        self.iter_from(0, ALL_TAGS).map(|(_, name, value)| (name, value))
    }

    /// Visits entries starting at a position. After `visit` returns false, the remaining entries at the same position
    /// are still visited. Returns the position at which to resume, which is never zero, or `None` at the end.
    pub(super) fn scan<'a>(&'a self, from: u32, mut visit: impl FnMut(&'a [u8], &'a V) -> bool) -> Option<u32> {
        let mut last = None;
        for (position, name, value) in self.iter_from(from, ALL_TAGS) {
            if last.is_some_and(|last| last != position) {
                return Some(position);
            }
            if !visit(name, value) {
                last = Some(position);
            }
        }
        None
    }

    /// The entries from a position on whose tags have a bit in `tags`, each with its position.
    pub(super) fn iter_from(&self, from: u32, tags: u64) -> impl Iterator<Item = (u32, &[u8], &V)> {
        let first_index = move |tree: &Tree<V>| match &*tree.node {
            Node::Leaf(leaf) => leaf.search(from, &[]).unwrap_or_else(|index| index),
            Node::Branch(branch) => branch.covering(from, &[]),
        };
        let mut path = Vec::from_iter(self.root.iter().map(|root| (root, first_index(root)..root.node.len())));
        std::iter::from_fn(move || {
            loop {
                let &mut (tree, ref mut indexes) = path.last_mut()?;
                match (&*tree.node, indexes.next()) {
                    (_, None) => drop(path.pop()),
                    (Node::Leaf(leaf), Some(index)) if tags >> leaf.heads[index].tag & 1 != 0 => {
                        let (name, value) = &leaf.items[index];
                        return Some((leaf.heads[index].position, name.bytes(), value));
                    }
                    (Node::Branch(branch), Some(index)) if tags & branch.items[index].1.tags != 0 => {
                        let child = &branch.items[index].1;
                        path.push((child, first_index(child)..child.node.len()));
                    }
                    _ => {}
                }
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeMap;
    use std::rc::Rc;

    impl Tagged for i32 {
        fn tag(name: &[u8]) -> u8 {
            (position(name) + name.len() as u32).trailing_zeros() as u8
        }
    }

    impl Tagged for Rc<()> {}

    #[test]
    fn a_change_to_a_clone_copies_only_a_few_entries() {
        let (mut map, value) = (Map::default(), Rc::new(()));
        (0..10_000_u32).for_each(|name| drop(map.replace(&name.to_le_bytes(), Some(Rc::clone(&value)))));
        let mut clone = map.clone();
        clone.replace(&[0; 4], None).unwrap();
        assert!(Rc::strong_count(&value) < 10_064 && map.get(&[0; 4]).is_some());
    }

    #[test]
    fn a_deep_tree_and_its_clones_match_a_model_while_it_grows_and_shrinks() {
        let name = |number: u32| match number.to_string().into_bytes() {
            text if number.is_multiple_of(4) => [&text[..], &crc32c::crc32c(&text).to_le_bytes()].concat(),
            text => text,
        };
        let (names, mut random) = (Vec::from_iter((0..4000).map(name)), raftyard_testkit::Rng::new(1));
        let (mut map, mut model, mut clones) = (Map::default(), BTreeMap::new(), Vec::new());
        for step in 0..20_000_i32 {
            let name = &names[if step < 16_000 { random.index(4000) } else { step as usize % 4000 }][..];
            let (key, value) = ((position(name), name), (random.below(16_000) as i32 > step).then_some(step));
            assert_eq!([map.get(name).copied(), map.replace(name, value)], [model.remove(&key); 2]);
            model.extend(value.map(|value| (key, value)));
            clones.extend((step % 399 == 0).then(|| (map.clone(), model.clone())));
        }
        assert!(map.root.is_none());
        for (map, model) in clones {
            assert_eq!(map.tags(), model.keys().fold(0, |tags, (_, name)| tags | 1 << i32::tag(name)));
            for (from, tags) in [(0, ALL_TAGS), (position(&names[random.index(4000)]), 1 << random.below(9))] {
                let all = model.range((from, &[][..])..).map(|((position, name), value)| (*position, *name, value));
                assert!(map.iter_from(from, tags).eq(all.filter(|(_, name, _)| tags >> i32::tag(name) & 1 != 0)));
            }
        }
    }

    /// Appending its own checksum to any text gives the same checksum. This returns names of every length around the
    /// inline limit, in groups that share a position.
    fn names() -> Vec<Vec<u8>> {
        let mut names = vec![Vec::new()];
        for length in 14..24 {
            let text = vec![b'a' + (length * 7 % 10) as u8; length];
            let colliding = [&text[..], &crc32c::crc32c(&text).to_le_bytes()].concat();
            names.extend([text, [&colliding[..], b"x"].concat(), colliding]);
        }
        names
    }

    #[test]
    fn names_keep_the_order_of_position_and_name_even_if_their_hashes_collide() {
        let (names, mut map, mut model) = (names(), Map::default(), BTreeMap::new());
        let (mut random, mut colliding_max) = (raftyard_testkit::Rng::new(1), 0);
        for step in 0..3000 {
            let name = &names[random.index(names.len())][..];
            let (key, value) = ((position(name), name), random.one_in(2).then_some(step));
            let old = model.remove(&key);
            model.extend(value.map(|value| (key, value)));
            assert_eq!([map.get(name).copied(), map.get_mut(name).copied(), map.replace(name, value)], [old; 3]);
            let neighbours = model.keys().zip(model.keys().skip(1));
            colliding_max = colliding_max.max(neighbours.filter(|(one, next)| one.0 == next.0).count());

            let expected = model.iter().map(|((_, name), value)| (*name, value)).collect::<Vec<_>>();
            assert_eq!((map.iter().collect::<Vec<_>>(), map.len()), (expected.clone(), model.len()));
            let (mut scanned, mut cursor) = (Vec::new(), Some(0));
            while let Some(from) = cursor {
                cursor = map.scan(from, |name, value| {
                    scanned.push((name, value));
                    false
                });
            }
            assert_eq!(scanned, expected);
        }
        assert!(colliding_max >= 10, "only {colliding_max} names collided");
    }
}
