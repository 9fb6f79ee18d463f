//! Lets concurrent batches write deltas without a shared lock.
//!
//! Each core reserves the numbers for many batches at once, and reports the written deltas when it needs new numbers.
//! Any other use of [`Deltas`] first collects from all cores. A checkpoint thus covers every completed write, and no
//! core keeps a number across a reload or a deletion of all deltas.

use super::{Deltas, PARTITIONS_MIN};
use crate::lock::{Sharded, lock};
use raftyard_node::GroupId;
use std::sync::{Mutex, MutexGuard};

/// The number of batches that one reservation serves.
const RESERVED_BATCHES: usize = 32;

pub(in crate::local) struct SharedDeltas {
    /// It is locked before a core's reservation.
    deltas: Mutex<Deltas>,
    cores: Sharded<Mutex<Reservation>>,
}

#[derive(Default)]
struct Reservation {
    /// The result of [`Deltas::reserve`] for each of the next batches.
    unused: Vec<Option<u32>>,
    /// The deltas whose writes have completed, and their partitions.
    written: Vec<u32>,
    groups: Vec<GroupId>,
}

impl SharedDeltas {
    pub(in crate::local) fn new(deltas: Deltas) -> SharedDeltas {
        SharedDeltas { deltas: Mutex::new(deltas), cores: Sharded::default() }
    }

    /// Locks the deltas, and ends the reservations of all cores.
    #[inline]
    pub(in crate::local) fn collect(&self) -> MutexGuard<'_, Deltas> {
        let mut deltas = lock(&self.deltas);
        self.cores.iter().for_each(|core| lock(core).end(&mut deltas));
        deltas
    }

    /// Like [`Deltas::reserve`], for a concurrent batch. Also returns whether a checkpoint was found to be due.
    pub(in crate::local) fn reserve(&self, partitions: usize) -> (Option<u32>, bool) {
        if partitions < PARTITIONS_MIN {
            return (None, false);
        }
        if let Some(number) = lock(self.cores.own()).unused.pop() {
            return (number, false);
        }

        let mut deltas = lock(&self.deltas);
        let mut own = lock(self.cores.own());
        own.end(&mut deltas);

        let number = deltas.reserve(partitions);
        own.unused.extend((1..RESERVED_BATCHES).map(|_| deltas.reserve(partitions)));
        own.unused.reverse();
        (number, deltas.is_checkpoint_due(true))
    }

    /// Like [`Deltas::note_written`], for a concurrent batch that still holds its scope.
    pub(in crate::local) fn note_written(&self, number: u32, groups: impl Iterator<Item = GroupId>) {
        let mut own = lock(self.cores.own());
        own.written.push(number);
        own.groups.extend(groups);
    }
}

impl Reservation {
    fn end(&mut self, deltas: &mut Deltas) {
        deltas.free.extend(self.unused.drain(..).flatten());
        deltas.recent.numbers.append(&mut self.written);
        deltas.recent.add_partitions(self.groups.drain(..));
    }
}
