//! Passes the results of disk reads to the replicas and readers that requested them.

use super::Host;
use crate::core::ids::Slot;
use crate::core::log::disk::PendingFetch;
use raftyard_raft::LogIndex;
use raftyard_storage::wal::{FetchError, FetchId, Fetched, FetchedData};

/// The outcome of a read from the log.
pub(in crate::core) enum FetchOutcome {
    /// The requester has the entries, or no longer needs them.
    Taken,
    /// The disk lost the entries from this index on.
    Lost(Slot, LogIndex),
    /// Data that neither a replica nor a reader requested.
    Others(FetchId, Result<FetchedData, FetchError>),
}

impl Host {
    /// Handles a completed read, and passes the entries to the replica or reader that requested them.
    pub(in crate::core) fn handle_fetch_result(&mut self, fetched: Fetched) -> FetchOutcome {
        let Fetched { id, group, result } = fetched;
        let Some(PendingFetch { slot, replica, fetch }) = self.log.take_fetch(id) else {
            let Some(query) = self.readers.take_fetch(id) else { return FetchOutcome::Others(id, result) };
            let lost = self.readers.handle_fetched(&mut self.cx, &self.replicas, query, result);
            return lost.map_or(FetchOutcome::Taken, |(slot, first)| FetchOutcome::Lost(slot, first));
        };
        let hosted = &self.replicas[slot];
        if !hosted.runs() || hosted.raft.group() != group || hosted.raft.replica() != replica {
            return FetchOutcome::Taken;
        }
        match result {
            Ok(FetchedData::Entries(entries)) => self
                .replicas
                .update(&mut self.cx, &self.links, slot, |hosted, _| hosted.raft.handle_fetched(fetch, entries)),
            Ok(FetchedData::Chunk(_)) | Err(FetchError::Gone) => {
                self.replicas
                    .update(&mut self.cx, &self.links, slot, |hosted, _| hosted.raft.handle_fetch_failed(fetch));
            }
            Err(FetchError::Io(error)) => {
                tracing::warn!(%group, %error, "reading entries from the log failed; the read will be retried");
                self.log.retry_fetch_later(&self.cx, group, PendingFetch { slot, replica, fetch });
            }
            Err(FetchError::Lost { first }) => return FetchOutcome::Lost(slot, first),
        }
        FetchOutcome::Taken
    }

    /// Reads the entries that a replica needs and does not have in memory.
    #[cold]
    pub(in crate::core) fn poll_fetches(&mut self, slot: Slot) {
        if self.log.start_fetches(&mut self.replicas, slot) {
            self.replicas.poll_again(&mut self.cx, &self.links, slot);
        }
    }

    /// Retries the reads that failed with an I/O error.
    pub(in crate::core) fn retry_fetches(&mut self) {
        for (group, PendingFetch { slot, replica, fetch }) in self.log.take_failed_fetches() {
            let hosted = &self.replicas[slot];
            if hosted.runs() && hosted.raft.group() == group && hosted.raft.replica() == replica {
                self.replicas
                    .update(&mut self.cx, &self.links, slot, |hosted, _| hosted.raft.handle_fetch_failed(fetch));
            }
        }
    }
}
