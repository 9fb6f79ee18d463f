//! The log of a core: what waits for it to become durable, what is read back from it, and how its entries leave memory.

pub(super) mod disk;
pub(super) mod durable;
pub(super) mod following;
mod meter;
pub(super) mod readers;

use crate::core::group::deadlines::Slot;
use disk::{Evicting, Fetching, Loss};
use durable::DurableQueue;
use meter::Meter;
use raftyard_raft::{GroupId, Instant, ReplicaId};
use raftyard_storage::wal::{FetchId, Wal};
use readers::Readers;
use rustc_hash::FxHashMap;

/// The log of a core, and the operations under way on it.
pub(super) struct Log {
    pub(super) wal: Wal,
    pub(super) durable: DurableQueue,
    pub(super) meter: Meter,
    /// Reads under way, and the replicas that requested them.
    fetching: FxHashMap<FetchId, Fetching>,
    /// Reads that the disk failed to serve. They are repeated after a while.
    pub(super) refused: Vec<(GroupId, Fetching)>,
    /// Losses that have yet to be recorded.
    pub(super) losses: Vec<(Slot, GroupId, ReplicaId, Loss)>,
    evicting: Evicting,
    readers: Readers,
    /// When to ask a full disk for space again.
    pub(super) retry_at: Instant,
    /// When to write another batch behind the newest one, which proves that that one is durable.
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
