//! The sorted entries of one node, packed so that a search has few cache misses.

use raftyard_node::service::prefetch;
use std::cmp::Ordering;
use std::ops::Range;

pub(super) const ENTRIES_MAX: usize = 32;
/// Maximum length of a value that is stored next to its key.
pub(crate) const INLINE_BYTES_MAX: usize = 512;

/// The value of an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Value<'a, T> {
    Nothing,
    Inline(&'a [u8]),
    Object(T),
}

impl<'a, T: Clone> Value<'a, &T> {
    pub(crate) fn cloned(self) -> Value<'a, T> {
        match self {
            Value::Nothing => Value::Nothing,
            Value::Inline(bytes) => Value::Inline(bytes),
            Value::Object(object) => Value::Object(object.clone()),
        }
    }
}

/// A search reads the fields in their order.
#[derive(Clone)]
#[repr(C)]
pub(super) struct Page<T> {
    count: usize,
    /// All keys have this many first bytes in common.
    prefix_length: usize,
    /// The first eight bytes of one key. A search thus needs no key to compare a short prefix.
    prefix_head: u64,
    /// The eight bytes of each key after the prefix. Most comparisons need nothing else.
    heads: [u64; ENTRIES_MAX],
    slots: [Slot; ENTRIES_MAX],
    /// Each key, followed by its inline value. A removed entry stays until the page is packed.
    bytes: Vec<u8>,
    removed_bytes: usize,
    objects: Vec<T>,
}

#[derive(Clone, Copy, Default)]
struct Slot {
    offset: u32,
    key_length: u16,
    /// The length of an inline value, [`NOTHING`], or the sum of [`FIRST_OBJECT`] and an index.
    value: u16,
}

const NOTHING: u16 = INLINE_BYTES_MAX as u16 + 1;
const FIRST_OBJECT: u16 = NOTHING + 1;

impl Slot {
    const fn key(self) -> Range<usize> {
        self.offset as usize..self.offset as usize + self.key_length as usize
    }

    const fn inline(self) -> Range<usize> {
        let start = self.key().end;
        start..start + if self.value < NOTHING { self.value as usize } else { 0 }
    }

    fn object(self) -> Option<usize> {
        self.value.checked_sub(FIRST_OBJECT).map(usize::from)
    }
}

impl<T> Default for Page<T> {
    fn default() -> Page<T> {
        Page {
            count: 0,
            prefix_length: 0,
            prefix_head: 0,
            heads: [0; ENTRIES_MAX],
            slots: [Slot::default(); ENTRIES_MAX],
            bytes: Vec::new(),
            removed_bytes: 0,
            objects: Vec::new(),
        }
    }
}

impl<T> Page<T> {
    pub(super) const fn len(&self) -> usize {
        self.count
    }

    #[inline]
    pub(super) fn key(&self, index: usize) -> &[u8] {
        &self.bytes[self.slots[index].key()]
    }

    #[inline]
    pub(super) fn value(&self, index: usize) -> Value<'_, &T> {
        let slot = self.slots[index];

        match slot.object() {
            Some(object) => Value::Object(&self.objects[object]),
            None if slot.value == NOTHING => Value::Nothing,
            None => Value::Inline(&self.bytes[slot.inline()]),
        }
    }

    #[inline]
    pub(super) fn object(&self, index: usize) -> &T {
        &self.objects[self.slots[index].object().expect("the entry has an object")]
    }

    #[inline]
    pub(super) fn object_mut(&mut self, index: usize) -> &mut T {
        &mut self.objects[self.slots[index].object().expect("the entry has an object")]
    }

    /// Returns the index of `key`, or else the index at which it would be inserted.
    #[inline]
    pub(super) fn search(&self, key: &[u8]) -> Result<usize, usize> {
        let head = head_of(key, self.prefix_length);
        let heads = &self.heads[..self.count];
        let mut index = self.heads_below(head);

        while heads.get(index) == Some(&head) {
            match self.key(index).cmp(key) {
                Ordering::Equal => return Ok(index),
                Ordering::Less => index += 1,
                Ordering::Greater => break,
            }
        }

        // The heads say nothing about a key with another prefix.
        Err(match self.compare_with_prefix(key) {
            Ordering::Less => 0,
            Ordering::Equal => index,
            Ordering::Greater => self.count,
        })
    }

    /// Returns the object of the highest key that is not above `key`, or another object. It compares only the heads.
    #[inline]
    pub(super) fn likely_object(&self, key: &[u8]) -> &T {
        let index = match self.compare_with_prefix(key) {
            Ordering::Less => 0,
            Ordering::Equal => self.heads_below(head_of(key, self.prefix_length).saturating_add(1)),
            Ordering::Greater => self.count,
        };
        self.object(index.saturating_sub(1))
    }

    /// Starts to load the bytes that a search for `key` will probably compare.
    #[inline]
    pub(super) fn prefetch_entry(&self, key: &[u8]) {
        let index = self.heads_below(head_of(key, self.prefix_length));

        if let Some(slot) = self.slots[..self.count].get(index) {
            prefetch(&self.bytes[slot.key().start..slot.inline().end]);
        }
    }

    /// Starts to load some entries, so that the cache misses of a scan overlap.
    pub(super) fn prefetch_entries(&self, indexes: Range<usize>) {
        self.slots[indexes].iter().for_each(|slot| prefetch(&self.bytes[slot.key().start..slot.inline().end]));
    }

    /// Returns `Equal` if `key` starts with the prefix.
    #[inline]
    fn compare_with_prefix(&self, key: &[u8]) -> Ordering {
        match self.prefix_length {
            _ if self.count == 0 => Ordering::Equal,
            0 => Ordering::Equal,
            length @ 1..=8 if key.len() >= length => {
                let ignored_bits = 64 - 8 * length;
                (head_of(key, 0) >> ignored_bits).cmp(&(self.prefix_head >> ignored_bits))
            }
            length => key[..length.min(key.len())].cmp(&self.key(0)[..length]),
        }
    }

    /// Unlike a binary search, this loop loads all cache lines at once.
    #[inline]
    fn heads_below(&self, head: u64) -> usize {
        self.heads[..self.count].iter().filter(|own| **own < head).count()
    }
}

impl<T: Clone> Page<T> {
    /// The page must not be full, and `index` must keep the keys in order.
    pub(super) fn insert(&mut self, index: usize, key: &[u8], value: Value<'_, T>) {
        let (inline, code) = match value {
            Value::Nothing => (&[][..], NOTHING),
            Value::Inline(bytes) => (bytes, bytes.len() as u16),
            Value::Object(object) => {
                self.objects.push(object);
                (&[][..], FIRST_OBJECT + self.objects.len() as u16 - 1)
            }
        };
        assert!(inline.len() <= INLINE_BYTES_MAX, "a long value is an object");

        let key_length = u16::try_from(key.len()).expect("the length of a key is limited");
        let slot = Slot { offset: self.bytes.len() as u32, key_length, value: code };
        self.append(key, inline);

        self.slots.copy_within(index..self.count, index + 1);
        self.heads.copy_within(index..self.count, index + 1);
        self.slots[index] = slot;
        self.heads[index] = head_of(key, self.prefix_length);
        self.count += 1;

        if index == 0 || index + 1 == self.count {
            self.update_prefix();
        }
    }

    #[inline]
    pub(super) fn replace(&mut self, index: usize, key: &[u8], value: Value<'_, T>) {
        let slot = self.slots[index];

        match (value, slot.object()) {
            (Value::Inline(new), _) if slot.value < NOTHING && slot.inline().len() == new.len() => {
                self.bytes[slot.inline()].copy_from_slice(new)
            }
            (Value::Object(new), Some(object)) => self.objects[object] = new,
            (value, _) => {
                self.remove(index..index + 1);
                self.insert(index, key, value);
            }
        }
    }

    pub(super) fn remove(&mut self, indexes: Range<usize>) {
        for index in indexes.clone() {
            let slot = self.slots[index];
            self.removed_bytes += slot.key().len() + slot.inline().len();

            if let Some(object) = slot.object() {
                self.remove_object(index, object);
            }
        }

        self.slots.copy_within(indexes.end..self.count, indexes.start);
        self.heads.copy_within(indexes.end..self.count, indexes.start);
        self.count -= indexes.len();

        if self.removed_bytes > self.bytes.len() / 3 {
            self.pack();
        }
    }

    /// Moves the entries from `index` on to a new page.
    pub(super) fn split_off(&mut self, index: usize) -> Page<T> {
        let mut upper = self.clone();

        upper.remove(0..index);
        self.remove(index..self.count);
        for page in [&mut upper, self] {
            page.pack();
            page.update_prefix();
        }
        upper
    }

    /// Doubling the capacity would waste much of the store's budget.
    fn append(&mut self, key: &[u8], inline: &[u8]) {
        let added = key.len() + inline.len();
        if self.bytes.capacity() - self.bytes.len() < added {
            self.bytes.reserve_exact(added + self.bytes.len() / 3);
        }

        self.bytes.extend_from_slice(key);
        self.bytes.extend_from_slice(inline);
    }

    fn remove_object(&mut self, index: usize, object: usize) {
        let code = std::mem::replace(&mut self.slots[index].value, NOTHING);
        self.objects.swap_remove(object);

        let moved = FIRST_OBJECT + self.objects.len() as u16;
        self.slots[..self.count].iter_mut().filter(|slot| slot.value == moved).for_each(|slot| slot.value = code);
    }

    fn pack(&mut self) {
        if self.removed_bytes == 0 {
            return;
        }
        let mut bytes = Vec::with_capacity(self.bytes.len() - self.removed_bytes);

        for slot in &mut self.slots[..self.count] {
            let entry = slot.key().start..slot.inline().end;
            slot.offset = bytes.len() as u32;
            bytes.extend_from_slice(&self.bytes[entry]);
        }

        self.bytes = bytes;
        self.removed_bytes = 0;
    }

    fn update_prefix(&mut self) {
        let Some(last) = self.count.checked_sub(1) else { return };
        let length = self.key(0).iter().zip(self.key(last)).take_while(|(first, last)| first == last).count();
        self.prefix_head = head_of(self.key(0), 0);

        if length != self.prefix_length {
            self.prefix_length = length;
            (0..self.count).for_each(|index| self.heads[index] = head_of(self.key(index), length));
        }
    }
}

/// Returns eight bytes as a number that has their order. Missing bytes count as zeroes.
#[inline]
fn head_of(key: &[u8], start: usize) -> u64 {
    let rest = key.get(start..).unwrap_or_default();

    match rest.first_chunk() {
        Some(head) => u64::from_be_bytes(*head),
        None => rest.iter().zip((0..8).rev()).map(|(byte, position)| u64::from(*byte) << (8 * position)).sum(),
    }
}
