//! Measures a log by the times of the core's inputs. Nothing that the core does depends on it.

use crate::health::{DiskHealth, WriteLatency};
use raftyard_raft::Instant;
use raftyard_storage::wal::{BatchSeq, Wal};
use std::collections::VecDeque;

/// What a log has written, and how long that took.
#[derive(Debug, Default)]
pub(in crate::core) struct Meter {
    /// The batches under way, and when each was submitted. The log's depth limits them.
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

    /// Notes which batches were submitted, and which became durable, in this turn.
    pub(in crate::core) fn note_turn(&mut self, wal: &Wal, now: Instant) {
        // A full disk is not a slow one.
        if wal.awaits_room() {
            return self.pending.clear();
        }
        let released = wal.released();
        while let Some((_, submitted)) = self.pending.pop_front_if(|(seq, _)| *seq <= released) {
            self.writes.record(now.since(submitted));
        }
        let known = self.pending.back().map_or(released, |&(seq, _)| seq);
        self.pending.extend((known.0 + 1..wal.filling().0).map(|seq| (BatchSeq(seq), now)));
    }

    pub(in crate::core) fn health(&self, wal: &Wal, now: Instant) -> DiskHealth {
        let usage = wal.usage();
        DiskHealth {
            failure: wal.failure().map(ToString::to_string),
            full: wal.is_full(),
            file_bytes: usage.segments + usage.free,
            live_bytes: usage.live,
            appended_entries: self.entries,
            appended_bytes: self.bytes,
            writes: self.writes,
            pending_for: now.since(self.pending.front().map_or(now, |&(_, submitted)| submitted)),
        }
    }
}
