//! A map that is ordered by the hashes of its names, and then by the names. A number can therefore serve as a scan
//! cursor regardless of concurrent insertions and removals. Cursors, snapshots and checksums depend on this order, so it
//! must be the same in all releases.
//!
//! A search costs mostly cache misses. The B-tree is therefore keyed by the hash alone, so that all keys of a node fit
//! into one cache line, and a short name is stored next to its value. Clients can choose names whose hashes collide.
//! Such names go into a second B-tree, so every operation takes logarithmic time.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::mem;

/// The width of a position. Together with a bucket and a group, it fits into the 53 bits of a JavaScript number.
pub(super) const POSITION_BITS: u32 = 30;
/// Maximum length of a name that needs no allocation. With its length and its tag, it fills three words.
const INLINE_BYTES_MAX: usize = 22;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Map<V> {
    /// The lowest name at each position.
    first: BTreeMap<u32, (Name, V)>,
    /// All other names. Invariant: `first` has a lower name at the same position.
    colliding: BTreeMap<(u32, Box<[u8]>), V>,
}

impl<V> Default for Map<V> {
    fn default() -> Self {
        Map { first: BTreeMap::new(), colliding: BTreeMap::new() }
    }
}

fn position(name: &[u8]) -> u32 {
    crc32c::crc32c(name) >> (u32::BITS - POSITION_BITS)
}

impl<V> Map<V> {
    pub(super) fn len(&self) -> usize {
        self.first.len() + self.colliding.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.first.is_empty()
    }

    pub(super) fn get(&self, name: &[u8]) -> Option<&V> {
        let position = position(name);
        let (first, value) = self.first.get(&position)?;
        if first.bytes() == name { Some(value) } else { self.colliding.get(&(position, name.into())) }
    }

    pub(super) fn get_mut(&mut self, name: &[u8]) -> Option<&mut V> {
        let position = position(name);
        let (first, value) = self.first.get_mut(&position)?;
        if first.bytes() == name { Some(value) } else { self.colliding.get_mut(&(position, name.into())) }
    }

    /// Inserts or removes a value, and returns the old one.
    pub(super) fn replace(&mut self, name: &[u8], value: Option<V>) -> Option<V> {
        match value {
            Some(value) => self.insert(name, value),
            None => self.remove(name),
        }
    }

    fn insert(&mut self, name: &[u8], value: V) -> Option<V> {
        let position = position(name);
        let first = match self.first.entry(position) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => {
                entry.insert((Name::new(name), value));
                return None;
            }
        };
        match name.cmp(first.0.bytes()) {
            Ordering::Equal => Some(mem::replace(&mut first.1, value)),
            Ordering::Greater => self.colliding.insert((position, name.into()), value),
            Ordering::Less => {
                let (name, value) = mem::replace(first, (Name::new(name), value));
                self.colliding.insert((position, name.bytes().into()), value)
            }
        }
    }

    fn remove(&mut self, name: &[u8]) -> Option<V> {
        let position = position(name);
        let Entry::Occupied(mut first) = self.first.entry(position) else { return None };
        if first.get().0.bytes() != name {
            return self.colliding.remove(&(position, name.into()));
        }
        let at_position = (position, Box::default())..(position + 1, Box::default());
        let next = self.colliding.extract_if(at_position, |_, _| true).next();
        Some(match next {
            Some(((_, name), value)) => first.insert((Name::new(&name), value)).1,
            None => first.remove().1,
        })
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&[u8], &V)> {
        self.iter_from(0).map(|(_, name, value)| (name, value))
    }

    /// Visits entries starting at a position. After `visit` returns false, the remaining entries at the same position
    /// are still visited. Returns the position at which to resume, which is never zero, or `None` at the end.
    pub(super) fn scan<'a>(&'a self, from: u32, mut visit: impl FnMut(&'a [u8], &'a V) -> bool) -> Option<u32> {
        let mut last = None;
        for (position, name, value) in self.iter_from(from) {
            if last.is_some_and(|last| last != position) {
                return Some(position);
            }
            if !visit(name, value) {
                last = Some(position);
            }
        }
        None
    }

    fn iter_from(&self, from: u32) -> impl Iterator<Item = (u32, &[u8], &V)> {
        let mut first = self.first.range(from..);
        let mut colliding = self.colliding.range((from, Box::default())..).peekable();
        let mut current = None;
        std::iter::from_fn(move || {
            if let Some(((position, name), value)) = colliding.next_if(|((position, _), _)| Some(*position) == current)
            {
                return Some((*position, &**name, value));
            }
            let (position, (name, value)) = first.next()?;
            current = Some(*position);
            Some((*position, name.bytes(), value))
        })
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Name {
    /// The length, and the bytes followed by zeros.
    Inline(u8, [u8; INLINE_BYTES_MAX]),
    Allocated(Box<[u8]>),
}

impl Name {
    fn new(name: &[u8]) -> Name {
        let mut bytes = [0; INLINE_BYTES_MAX];
        let Some(prefix) = bytes.get_mut(..name.len()) else { return Name::Allocated(name.into()) };
        prefix.copy_from_slice(name);
        Name::Inline(name.len() as u8, bytes)
    }

    fn bytes(&self) -> &[u8] {
        match self {
            Name::Inline(length, bytes) => &bytes[..usize::from(*length)],
            Name::Allocated(bytes) => bytes,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
            colliding_max = colliding_max.max(map.colliding.len());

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
