//! A core's log: actions that wait for durability, reads from disk, and eviction of entries from memory.

pub(super) mod disk;
pub(super) mod durable;
mod meter;

use crate::core::ids::Slot;
use crate::core::readers::Readers;
use disk::{Evicting, Fetching, Loss};
use durable::DurableQueue;
use meter::Meter;
use raftyard_raft::{GroupId, Instant, ReplicaId};
use raftyard_storage::wal::{FetchId, Wal};
use rustc_hash::FxHashMap;

/// The log of a core, and the operations in progress on it.
pub(super) struct Log {
    pub(super) wal: Wal,
    pub(super) durable: DurableQueue,
    pub(super) meter: Meter,
    /// Reads in flight, and the replicas that requested them.
    fetching: FxHashMap<FetchId, Fetching>,
    /// Reads that failed with an I/O error. They are retried after a delay.
    pub(super) refused: Vec<(GroupId, Fetching)>,
    /// Losses that have yet to be recorded.
    pub(super) losses: Vec<(Slot, GroupId, ReplicaId, Loss)>,
    evicting: Evicting,
    pub(super) readers: Readers,
    /// When to ask a full disk for space again.
    pub(super) retry_at: Instant,
    /// When to write a further batch after the newest batch, to prove that the newest batch was durable.
    pub(super) seal_at: Option<Instant>,
}

impl Log {
    pub(super) fn new(wal: Wal, now: Instant) -> Log {
        Log {
            wal,
            durable: DurableQueue::default(),
            meter: Meter::default(),
            fetching: FxHashMap::default(),
            refused: Vec::new(),
            losses: Vec::new(),
            evicting: Evicting::default(),
            readers: Readers::default(),
            retry_at: now,
            seal_at: None,
        }
    }
}
