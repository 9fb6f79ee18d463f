//! Passes the results of disk reads to the replicas and readers that requested them.

use super::Host;
use crate::core::ids::Row;
use crate::core::log::disk::PendingFetch;
use crate::core::transport::Links;
use raftyard_raft::{Fetch, LogIndex, Purpose, Raft};
use raftyard_storage::wal::{FetchError, FetchId, Fetched, FetchedData};

/// The outcome of a read from the log.
pub(in crate::core) enum FetchOutcome {
    /// The requester has the entries, or no longer needs them.
    Taken,
    /// The disk lost the entries from this index on.
    Lost(Row, LogIndex),
    /// Data that neither a replica nor a reader requested.
    Others(FetchId, Result<FetchedData, FetchError>),
}

impl Host {
    /// Handles a completed read, and passes the entries to the replica or reader that requested them.
    pub(in crate::core) fn handle_fetch_result(&mut self, fetched: Fetched) -> FetchOutcome {
        let Fetched { id, group, result } = fetched;
        let Some(PendingFetch { row, replica, fetch }) = self.log.take_fetch(id) else {
            let Some(query) = self.readers.take_fetch(id) else { return FetchOutcome::Others(id, result) };
            let lost = self.readers.handle_fetched(&mut self.cx, &self.replicas, query, result);
            return lost.map_or(FetchOutcome::Taken, |(row, first)| FetchOutcome::Lost(row, first));
        };
        let hosted = &self.replicas[row];
        if !hosted.runs() || hosted.raft.group() != group || hosted.raft.replica() != replica {
            return FetchOutcome::Taken;
        }
        let is_kept = self.memory_for_fetches() > 0 || !would_wait(&self.links, &hosted.raft, &fetch);
        match result {
            Ok(FetchedData::Entries(entries)) if is_kept => {
                self.replicas
                    .update(&mut self.cx, &self.links, row, |hosted, _| hosted.raft.handle_fetched(fetch, entries))
            }
            Ok(_) | Err(FetchError::Gone) => {
                self.replicas
                    .update(&mut self.cx, &self.links, row, |hosted, _| hosted.raft.handle_fetch_failed(fetch));
            }
            Err(FetchError::Io(error)) => {
                tracing::warn!(%group, %error, "reading entries from the log failed; the read will be retried");
                self.log.retry_fetch_later(&self.cx, group, PendingFetch { row, replica, fetch });
            }
            Err(FetchError::Lost { first }) => return FetchOutcome::Lost(row, first),
        }
        FetchOutcome::Taken
    }

    /// Reads the entries that a replica needs and does not have in memory.
    #[cold]
    pub(in crate::core) fn poll_fetches(&mut self, row: Row) {
        let (memory, links) = (self.memory_for_fetches(), &self.links);
        let is_allowed = |raft: &Raft, fetch: &Fetch, in_flight: usize| {
            in_flight.saturating_mul(fetch.bytes_max) < memory || !would_wait(links, raft, fetch)
        };
        if self.log.start_fetches(&mut self.replicas, row, is_allowed) {
            self.replicas.poll_again(&mut self.cx, &self.links, row);
        }
    }

    /// The bytes that entries may still use while they wait for a saturated link. When thousands of groups catch up with a peer,
    /// such entries must not reach `log_bytes_max`, at which the core rejects proposals.
    fn memory_for_fetches(&self) -> usize {
        (self.cx.config.log_bytes_max / 8 * 7).saturating_sub(self.replicas.log_bytes)
    }

    /// Retries the reads that failed with an I/O error.
    pub(in crate::core) fn retry_fetches(&mut self) {
        for (group, PendingFetch { row, replica, fetch }) in self.log.take_failed_fetches() {
            let hosted = &self.replicas[row];
            if hosted.runs() && hosted.raft.group() == group && hosted.raft.replica() == replica {
                self.replicas
                    .update(&mut self.cx, &self.links, row, |hosted, _| hosted.raft.handle_fetch_failed(fetch));
            }
        }
    }
}

/// Whether the entries of a read are for a peer behind a saturated link.
fn would_wait(links: &Links, raft: &Raft, fetch: &Fetch) -> bool {
    let Purpose::Append(peer) = fetch.purpose else { return false };
    raft.configuration().node_of(peer).is_some_and(|node| links.is_saturated(node, raft.group()))
}
