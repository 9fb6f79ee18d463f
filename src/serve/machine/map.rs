//! A map that is ordered by the hashes of its names. A number can therefore serve as a scan cursor regardless of
//! concurrent insertions and removals, and a search compares numbers instead of following pointers.

use std::borrow::Borrow;
use std::cmp::Ordering;
use std::collections::BTreeMap;

/// The width of a position. Together with a bucket and a group, it fits into the 53 bits of a JavaScript number.
pub(super) const POSITION_BITS: u32 = 30;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Map<V>(BTreeMap<(u32, Box<[u8]>), V>);

impl<V> Default for Map<V> {
    fn default() -> Self {
        Map(BTreeMap::new())
    }
}

fn position(name: &[u8]) -> u32 {
    crc32c::crc32c(name) >> (u32::BITS - POSITION_BITS)
}

impl<V> Map<V> {
    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn get(&self, name: &[u8]) -> Option<&V> {
        self.0.get::<dyn Name>(&(position(name), name))
    }

    pub(super) fn get_mut(&mut self, name: &[u8]) -> Option<&mut V> {
        self.0.get_mut::<dyn Name>(&(position(name), name))
    }

    /// Inserts or removes a value, and returns the old one.
    pub(super) fn replace(&mut self, name: &[u8], value: Option<V>) -> Option<V> {
        match value {
            Some(value) => self.0.insert((position(name), name.into()), value),
            None => self.0.remove::<dyn Name>(&(position(name), name)),
        }
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&[u8], &V)> {
        self.0.iter().map(|((_, name), value)| (&**name, value))
    }

    /// Visits entries starting at a position. After `visit` returns false, the remaining entries at the same position
    /// are still visited. Returns the position at which to resume, which is never zero, or `None` at the end.
    pub(super) fn scan<'a>(&'a self, from: u32, mut visit: impl FnMut(&'a [u8], &'a V) -> bool) -> Option<u32> {
        let mut last = None;
        for ((position, name), value) in self.0.range((from, Box::default())..) {
            if last.is_some_and(|last| last != position) {
                return Some(*position);
            }
            if !visit(name, value) {
                last = Some(position);
            }
        }
        None
    }
}

/// A position and a name, owned or borrowed, so that a search allocates nothing.
trait Name {
    fn parts(&self) -> (u32, &[u8]);
}

impl<T: AsRef<[u8]>> Name for (u32, T) {
    fn parts(&self) -> (u32, &[u8]) {
        (self.0, self.1.as_ref())
    }
}

impl<'a> Borrow<dyn Name + 'a> for (u32, Box<[u8]>) {
    fn borrow(&self) -> &(dyn Name + 'a) {
        self
    }
}

impl Ord for dyn Name + '_ {
    fn cmp(&self, other: &Self) -> Ordering {
        self.parts().cmp(&other.parts())
    }
}

impl PartialOrd for dyn Name + '_ {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for dyn Name + '_ {
    fn eq(&self, other: &Self) -> bool {
        self.parts() == other.parts()
    }
}

impl Eq for dyn Name + '_ {}
