//! Measures the snapshot of a partition while the store receives it, for the pacer and for the log.

use super::Local;
use crate::range::KeyRange;
use crate::store::{PartitionSink, RecordChange};
use bytes::Bytes;
use raftyard_node::GroupId;
use std::io;
use std::sync::Arc;

/// Smaller snapshots are not logged, because a node may receive very many of them.
const LOGGED_BYTES_MIN: u64 = 1 << 20;

pub(super) struct MeteredSink {
    local: Arc<Local>,
    sink: Box<dyn PartitionSink>,
    senders_write_rate: u64,
    outcome: Outcome,
}

/// Logs the end of a transfer when it is dropped.
struct Outcome {
    partition: GroupId,
    bytes: u64,
    is_installed: bool,
}

impl MeteredSink {
    pub(super) fn new(
        local: &Arc<Local>,
        partition: GroupId,
        sink: Box<dyn PartitionSink>,
        senders_write_rate: u64,
    ) -> MeteredSink {
        let outcome = Outcome { partition, bytes: 0, is_installed: false };
        MeteredSink { local: Arc::clone(local), sink, senders_write_rate, outcome }
    }
}

impl PartitionSink for MeteredSink {
    fn reply(&self) -> Bytes {
        self.sink.reply()
    }

    fn write(&mut self, chunk: &[u8]) -> io::Result<()> {
        let (result, time) = self.local.monitor.measure_chunk(|| self.sink.write(chunk));

        self.local.pacer().note_chunk(chunk.len(), time, self.senders_write_rate);
        self.outcome.bytes += chunk.len() as u64;
        result
    }

    fn finish(self: Box<Self>, replaced: &KeyRange, records: &[RecordChange]) -> io::Result<()> {
        let MeteredSink { local, sink, mut outcome, .. } = *self;
        local.monitor.note_received(outcome.bytes);

        let started = local.monitor.now();
        let result = sink.finish(replaced, records);
        if !local.writer.accepts_concurrent_batches() {
            let now = local.monitor.now();
            local.pacer().note_exclusive_installation(now.saturating_sub(started), now);
        }

        outcome.is_installed = result.is_ok();
        result
    }
}

impl Drop for Outcome {
    fn drop(&mut self) {
        let Outcome { partition, bytes, is_installed } = *self;

        if bytes >= LOGGED_BYTES_MIN {
            let action = if is_installed { "installed" } else { "discarded" };
            tracing::info!(%partition, bytes, "{action} a snapshot");
        }
    }
}
