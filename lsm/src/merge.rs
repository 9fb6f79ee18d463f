//! Merges sorted layers into the latest entry of each key. A reader can borrow each entry, and so copy it only once.

use crate::buffer::{as_bytes, to_entry};
use crate::keys::{self, Entry};
use crate::map::Cursor;
use crate::run::RunScan;
use lsm_tree::Slice;
use raftyard_cluster::Direction;
use std::cmp::Ordering;
use std::io;

/// A scan of a buffer or of a run.
pub(crate) enum Layer {
    Buffer(Cursor<Slice>),
    /// A scan and its current entry.
    Run(RunScan, Option<Entry>),
}

/// The caller must stop at the first error.
pub(crate) struct Merge {
    /// The layers from the newest to the oldest, each with whether it is at an entry whose turn has not come.
    layers: Vec<(Layer, bool)>,
    /// The index of the layer with the current entry.
    current: usize,
    direction: Direction,
}

impl Merge {
    pub(crate) fn new(newest_first: impl Iterator<Item = Layer>, direction: Direction) -> Merge {
        Merge { layers: newest_first.map(|layer| (layer, false)).collect(), current: 0, direction }
    }

    /// Moves to the next entry, and returns whether there is one.
    #[inline]
    pub(crate) fn advance(&mut self) -> io::Result<bool> {
        self.current = 0;

        match &mut self.layers[..] {
            [(only, false)] => only.advance(),
            _ => self.advance_all(),
        }
    }

    /// Returns the key and the value of the current entry.
    #[inline]
    pub(crate) fn entry(&self) -> (&[u8], Option<&[u8]>) {
        self.layers[self.current].0.entry()
    }

    /// Returns the current entry, which is unavailable afterwards.
    #[inline]
    pub(crate) fn take_entry(&mut self) -> Entry {
        match &mut self.layers[self.current].0 {
            Layer::Buffer(cursor) => to_entry(cursor.entry()),
            Layer::Run(_, entry) => entry.take().expect("the scan is at an entry"),
        }
    }

    fn advance_all(&mut self) -> io::Result<bool> {
        for index in (0..self.layers.len()).rev() {
            let (layer, is_waiting) = &mut self.layers[index];

            if !std::mem::replace(is_waiting, true) && !layer.advance()? {
                self.layers.remove(index);
            }
        }

        for index in 1..self.layers.len() {
            let order = keys::compare(self.layers[index].0.entry().0, self.entry().0);

            match if self.direction == Direction::Forward { order } else { order.reverse() } {
                Ordering::Less => self.current = index,
                // A newer layer has the same key, so this entry is obsolete even if its turn has not come.
                Ordering::Equal => self.layers[index].1 = false,
                Ordering::Greater => {}
            }
        }

        let Some((_, is_waiting)) = self.layers.get_mut(self.current) else { return Ok(false) };
        *is_waiting = false;
        Ok(true)
    }
}

impl Iterator for Merge {
    type Item = io::Result<Entry>;

    fn next(&mut self) -> Option<io::Result<Entry>> {
        self.advance().map(|has_entry| has_entry.then(|| self.take_entry())).transpose()
    }
}

impl Layer {
    #[inline]
    fn advance(&mut self) -> io::Result<bool> {
        match self {
            Layer::Buffer(cursor) => Ok(cursor.advance()),
            Layer::Run(scan, entry) => {
                *entry = scan.next().transpose()?;
                Ok(entry.is_some())
            }
        }
    }

    #[inline]
    fn entry(&self) -> (&[u8], Option<&[u8]>) {
        match self {
            Layer::Buffer(cursor) => {
                let (key, value) = cursor.entry();
                (key, as_bytes(value))
            }
            Layer::Run(_, entry) => {
                let (key, value) = entry.as_ref().expect("the scan is at an entry");
                (key, value.as_deref())
            }
        }
    }
}
