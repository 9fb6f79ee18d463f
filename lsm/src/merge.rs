//! Merges sorted layers into the latest entry of each key.

use crate::keys::{self, Entry};
use crate::run::Entries;
use raftyard_cluster::Direction;
use std::cmp::Ordering;
use std::io;

/// The caller must stop at the first error.
pub(crate) struct Merge {
    /// The layers from the newest to the oldest. Each has its next entry, if that has been read.
    layers: Vec<(Option<Entry>, Entries)>,
    direction: Direction,
}

impl Merge {
    pub(crate) fn new(newest_first: impl Iterator<Item = Entries>, direction: Direction) -> Merge {
        Merge { layers: newest_first.map(|entries| (None, entries)).collect(), direction }
    }

    /// Reads the missing entries, and removes the layers that have ended.
    fn refill(&mut self) -> io::Result<()> {
        for index in (0..self.layers.len()).rev() {
            if let (next @ None, entries) = &mut self.layers[index] {
                *next = entries.next().transpose()?;
                if next.is_none() {
                    drop(self.layers.remove(index));
                }
            }
        }
        Ok(())
    }
}

impl Iterator for Merge {
    type Item = io::Result<Entry>;

    fn next(&mut self) -> Option<io::Result<Entry>> {
        if let [(None, only)] = &mut self.layers[..] {
            return only.next();
        }
        if let Err(error) = self.refill() {
            return Some(Err(error));
        }

        let mut nexts = self.layers.iter_mut().map(|(next, _)| next);
        let mut first = nexts.next()?;
        for next in nexts {
            let order = keys::compare(&next.as_ref()?.0, &first.as_ref()?.0);

            match if self.direction == Direction::Forward { order } else { order.reverse() } {
                Ordering::Less => first = next,
                // A newer layer has the same key, so this entry is obsolete even if its turn has not come.
                Ordering::Equal => *next = None,
                Ordering::Greater => {}
            }
        }

        first.take().map(Ok)
    }
}
