//! Reads a state machine's snapshot from the log, so that its replica can be reopened.

use crate::core::context::Context;
use crate::core::group::ReplicaTable;
use crate::core::ids::Row;
use crate::core::log::Log;
use crate::core::log::disk::Loss;
use crate::core::log::reader::WalReader;
use raftyard_raft::LogIndex;
use raftyard_storage::wal::{FetchError, FetchId, FetchedData, RecoveredGroup};
use rustc_hash::FxHashMap;

/// Maximum number of retries of a failed read, which take about five seconds. After that the group stays stopped.
const FAILURES_MAX: u32 = 50;

/// A replica whose snapshot is being read from the log.
#[derive(Debug)]
pub(in crate::core) struct Restoring {
    row: Row,
    recovered: RecoveredGroup,
    pub(in crate::core) bytes: Vec<u8>,
    /// The number of failed reads so far.
    failures: u32,
}

/// What to do after a chunk was read.
pub(in crate::core) enum ChunkOutcome {
    /// More chunks are being read, or the replica is gone.
    Taken,
    /// The last chunk was read. The caller opens the replica with the complete snapshot.
    Last(Row, Box<RecoveredGroup>, Vec<u8>),
    /// The snapshot cannot be read from disk, so the replica stays stopped.
    Refused(Row),
}

/// The snapshots that are being read from the log.
#[derive(Default)]
pub(in crate::core) struct SnapshotLoader {
    /// Replicas that wait for their state machine's snapshot, keyed by the read in flight.
    restoring: FxHashMap<FetchId, Restoring>,
    /// Replicas whose snapshots could not be read from disk. The reads are retried.
    failed_reads: Vec<Restoring>,
}

impl SnapshotLoader {
    pub(in crate::core) fn has_failed_reads(&self) -> bool {
        !self.failed_reads.is_empty()
    }

    /// Retries the reads that failed with an I/O error.
    pub(in crate::core) fn retry(&mut self, wal: &mut WalReader<'_>) {
        std::mem::take(&mut self.failed_reads).into_iter().for_each(|restoring| self.read_next_chunk(wal, restoring));
    }

    /// Starts reading a snapshot from the log, in order to reopen the replica with it.
    pub(in crate::core) fn begin_restoring(&mut self, wal: &mut WalReader<'_>, row: Row, recovered: RecoveredGroup) {
        self.read_next_chunk(wal, Restoring { row, recovered, bytes: Vec::new(), failures: 0 });
    }

    /// Reads the next chunk.
    fn read_next_chunk(&mut self, wal: &mut WalReader<'_>, restoring: Restoring) {
        let id = wal.fetch_chunk(restoring.recovered.group, restoring.bytes.len() as u64);
        self.restoring.insert(id, restoring);
    }

    /// Takes the next chunk of a snapshot that is being read from the log.
    pub(in crate::core) fn take_chunk(
        &mut self,
        cx: &Context,
        replicas: &mut ReplicaTable,
        log: &mut Log,
        id: FetchId,
        result: Result<FetchedData, FetchError>,
    ) -> ChunkOutcome {
        let Some(mut restoring) = self.restoring.remove(&id) else { return ChunkOutcome::Taken };
        let row = restoring.row;
        let (group, replica) = (restoring.recovered.group, restoring.recovered.replica);
        let held = &replicas[row].raft;
        if replicas.index.get(&group) != Some(&row) || held.replica() != replica {
            return ChunkOutcome::Taken;
        }
        let total = restoring.recovered.snapshot.map_or(0, |(_, bytes)| bytes);
        match result {
            Ok(FetchedData::Chunk(chunk)) if !chunk.is_empty() => restoring.bytes.extend_from_slice(&chunk),
            Err(FetchError::Io(_)) if restoring.failures < FAILURES_MAX => {
                restoring.failures += 1;
                self.failed_reads.push(restoring);
                log.retry_later(cx);
                return ChunkOutcome::Taken;
            }
            Err(FetchError::Io(error)) => {
                tracing::error!(%group, %error, "cannot read the group's snapshot from the log");
                replicas[row].stay_stopped(error.to_string());
                return ChunkOutcome::Refused(row);
            }
            // The disk lost the snapshot, and with it the start of the log. The peers will re-replicate everything.
            _ => {
                log.losses.push((row, group, replica, Loss::From(LogIndex(0))));
                return ChunkOutcome::Taken;
            }
        }
        let read = restoring.bytes.len() as u64;
        if read < total {
            self.read_next_chunk(&mut WalReader::new(&mut log.wal), restoring);
            return ChunkOutcome::Taken;
        }
        ChunkOutcome::Last(row, Box::new(restoring.recovered), restoring.bytes)
    }
}
