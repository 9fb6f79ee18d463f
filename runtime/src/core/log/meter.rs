//! Measures a log, using the timestamps of the core's inputs. The core's behaviour does not depend on these measurements.

use crate::health::{DiskHealth, WriteLatency};
use raftyard_raft::Instant;
use raftyard_storage::wal::{BatchSeq, Wal};
use std::collections::VecDeque;

/// The write volume and write latency of a log.
#[derive(Debug, Default)]
pub(in crate::core) struct Meter {
    /// The batches in flight, and when each was submitted. Bounded by the log's queue depth.
    pending: VecDeque<(BatchSeq, Instant)>,
    writes: WriteLatency,
    entries: u64,
    bytes: u64,
}

impl Meter {
    pub(in crate::core) fn note_appended(&mut self, entries: usize, bytes: u64) {
        self.entries += entries as u64;
        self.bytes += bytes;
    }

    pub(in crate::core) fn appended_bytes(&self) -> u64 {
        self.bytes
    }

    /// Notes which batches were submitted, and which became durable, in this turn.
    pub(in crate::core) fn note_turn(&mut self, wal: &Wal, now: Instant) {
        // Time spent waiting for disk space does not count as write latency.
        if wal.awaits_room() {
            return self.pending.clear();
        }
        let released = wal.released();
        while let Some((_, submitted)) = self.pending.pop_front_if(|(seq, _)| *seq <= released) {
            self.writes.record(now.since(submitted));
        }
        let known = self.pending.back().map_or(released, |&(seq, _)| seq);
        self.pending.extend((known.0 + 1..wal.active_batch().0).map(|seq| (BatchSeq(seq), now)));
    }

    pub(in crate::core) fn health(&self, wal: &Wal, now: Instant) -> DiskHealth {
        let usage = wal.usage();
        DiskHealth {
            failure: wal.failure().map(ToString::to_string),
            full: wal.is_full(),
            file_bytes: usage.segments + usage.free,
            live_bytes: usage.live,
            index_bytes: wal.index_bytes(),
            batch_bytes: wal.batch_bytes(),
            appended_entries: self.entries,
            appended_bytes: self.bytes,
            writes: self.writes,
            pending_for: now.since(self.pending.front().map_or(now, |&(_, submitted)| submitted)),
        }
    }
}
