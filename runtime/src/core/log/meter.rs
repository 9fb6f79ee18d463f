//! Measures a log, using the timestamps of the core's inputs. The core's behaviour does not depend on the measured latencies.

use crate::core::context::Context;
use crate::health::{DiskHealth, WriteLatency};
use raftyard_raft::Instant;
use raftyard_storage::io::IoId;
use raftyard_storage::wal::{BatchSeq, Wal};
use std::collections::VecDeque;

/// The write volume and write latency of a log.
#[derive(Debug, Default)]
pub(in crate::core) struct Meter {
    /// The batches in flight, and when each was submitted. Bounded by the log's queue depth.
    pending: VecDeque<(BatchSeq, Instant)>,
    /// While a batch waits for disk space: the oldest operation in flight, and since when it has been the oldest.
    retry: Option<(IoId, Instant)>,
    writes: WriteLatency,
    entries: u64,
    bytes: u64,
}

impl Meter {
    pub(in crate::core) fn note_appended(&mut self, entries: usize, bytes: u64) {
        self.entries += entries as u64;
        self.bytes += bytes;
    }

    pub(in crate::core) fn appended_entries(&self) -> u64 {
        self.entries
    }

    pub(in crate::core) fn appended_bytes(&self) -> u64 {
        self.bytes
    }

    /// Notes which batches were submitted, and which became durable, in this turn.
    pub(in crate::core) fn note_turn(&mut self, wal: &Wal, now: Instant) {
        // Time spent waiting for disk space does not count as write latency.
        if wal.awaits_room() {
            let oldest = wal.oldest_change_in_flight();
            self.retry = oldest.map(|id| self.retry.filter(|(known, _)| *known == id).unwrap_or((id, now)));
            return self.pending.clear();
        }
        self.retry = None;
        let stable = wal.last_stable();
        while let Some((_, submitted)) = self.pending.pop_front_if(|(seq, _)| *seq <= stable) {
            self.writes.record(now.since(submitted));
        }
        let known = self.pending.back().map_or(stable, |&(seq, _)| seq);
        self.pending.extend((known.0 + 1..wal.active_batch().0).map(|seq| (BatchSeq(seq), now)));
    }

    pub(in crate::core) fn health(&self, cx: &Context, wal: &Wal) -> DiskHealth {
        let usage = wal.usage();
        let since = self.retry.map(|(_, since)| since).or(self.pending.front().map(|&(_, submitted)| submitted));
        let pending_for = cx.now.since(since.unwrap_or(cx.now));
        // Only the result of a retry shows whether the disk is still full.
        let is_retry_hung = self.retry.is_some() && pending_for >= cx.settings.election_timeout_min;
        DiskHealth {
            failure: wal.failure().map(ToString::to_string),
            full: wal.is_full() && !is_retry_hung,
            file_bytes: usage.segments + usage.free,
            live_bytes: usage.live,
            index_bytes: wal.index_bytes(),
            batch_bytes: wal.batch_bytes(),
            appended_entries: self.entries,
            appended_bytes: self.bytes,
            writes: self.writes,
            pending_for,
        }
    }
}
