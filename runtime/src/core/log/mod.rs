//! A core's log: actions that wait for durability, reads from disk, and eviction of entries from memory.

pub(super) mod disk;
pub(super) mod durable;
pub(super) mod mark;
pub(super) mod meter;
pub(super) mod reader;
mod stall;

use crate::core::context::Context;
use crate::core::ids::Row;
use crate::core::port::Output;
use disk::{EvictionState, Loss, PendingFetch};
use durable::DurableQueue;
use mark::LogGrowth;
use meter::Meter;
use raftyard_raft::{GroupId, Instant, ReplicaId};
use raftyard_storage::wal::{BatchSeq, FetchId, Wal};
use rustc_hash::FxHashMap;

/// The log of a core, and the operations in progress on it.
pub(super) struct Log {
    pub(super) wal: Wal,
    pub(super) durable: DurableQueue,
    pub(super) meter: Meter,
    /// Reads in flight, and the replicas that requested them.
    fetching: FxHashMap<FetchId, PendingFetch>,
    /// Reads that failed with an I/O error. They are retried after a delay.
    failed_fetches: Vec<(GroupId, PendingFetch)>,
    /// Losses that have yet to be recorded.
    pub(super) losses: Vec<(Row, GroupId, ReplicaId, Loss)>,
    evicting: EvictionState,
    /// The last stable batch, and when the log last made progress or had nothing to write.
    progress: (BatchSeq, Instant),
    growth: LogGrowth,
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
            failed_fetches: Vec::new(),
            losses: Vec::new(),
            evicting: EvictionState::default(),
            progress: Default::default(),
            growth: LogGrowth::default(),
            retry_at: now,
            seal_at: None,
        }
    }

    pub(super) fn poll_io(&mut self, cx: &mut Context) {
        while let Some((id, op)) = self.wal.poll_io() {
            cx.outputs.push_back(Output::Io { id, op });
        }
    }
}
