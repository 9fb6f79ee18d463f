//! One store for all groups of a node.

#[doc(hidden)]
pub mod direct;
mod gauge;
mod isolation;
mod journal;
mod progress;
mod shared;
mod snapshot;

#[doc(hidden)]
pub use gauge::Gauge;
#[doc(hidden)]
pub use isolation::Isolation;
pub use journal::{JournaledStore, StoreJournal};
pub(crate) use shared::{SharedStore, StoreEngines};
pub(crate) use snapshot::Declined;
pub use snapshot::{Offer, Snapshot, StoreSink};

use crate::consistency::Checksum;
use crate::core::machine::feed::configuration_of;
use crate::group::{Command, Responses};
use bytes::Bytes;
use raftyard_raft::{Configuration, ConfigurationEntry, Entry, EntryKind, GroupId, LogIndex, LogPosition, NodeId};
use std::io;

/// A database that holds the data of all groups on a node. Start the node with `NodeBuilder::open_store`.
///
/// A store receives the commands of many groups in one call, and writes them without fsync. Raftyard calls
/// [`sync`](Store::sync) when it needs durability, and tracks which positions each sync has covered.
///
/// All methods may block. The calls for one group never overlap, and neither do two calls of `sync`. Two calls of
/// [`apply`](Store::apply) overlap only if the store [accepts that](Store::accepts_concurrent_batches). Any other calls may run
/// concurrently. An error or a panic stops the replicas that the call was made for.
///
/// After a crash, a store may have lost its latest unsynced writes. It must never keep part of an atomic write, or keep a write
/// although it has lost a write that had completed before.
pub trait Store: Send + Sync + 'static {
    /// Called when a group's replica opens. Returns the position that is stored with the group's data, or the default position
    /// if the group has no data. Raftyard replays every entry after this position.
    ///
    /// A store that keeps only an index reports it with term 0, and Raftyard looks the term up. Never guess a term.
    ///
    /// # Errors
    /// Return an error if the storage cannot be read.
    fn open(&self, group: GroupId) -> io::Result<LogPosition>;

    /// Returns the group's members at its stored position, and the index of the entry that contains them. Storing the members is
    /// optional. The default returns `None`, and Raftyard then takes them from its log.
    ///
    /// # Errors
    /// Return an error if the storage cannot be read.
    fn members(&self, group: GroupId) -> io::Result<Option<(Configuration, LogIndex)>> {
        let _ = group;
        Ok(None)
    }

    /// Applies the committed commands of several groups. Each group appears at most once.
    ///
    /// Write each group's [`position`](GroupBatch::position) atomically with the effects of its commands. The writes must be
    /// visible to readers when this returns, but need not be fsynced. The results must be deterministic, and must not depend on
    /// how the commands are divided into batches.
    ///
    /// # Errors
    /// Return an error if the storage has failed. This stops **every** replica in the batch, unlike [`GroupBatch::fail`]. Report an invalid command in its
    /// response instead.
    fn apply(&self, batch: &mut [GroupBatch<'_>]) -> io::Result<()>;

    /// Returns whether several calls of [`apply`](Store::apply) may run at once. Each core then has its own batches, which never
    /// wait for those of another core. Concurrent batches contain different groups. Only batches that overlap in time may be lost
    /// in either order in a crash, so a journal per core is not enough.
    /// Raftyard calls this only when the node starts. The default returns false.
    fn accepts_concurrent_batches(&self) -> bool {
        false
    }

    /// Fsyncs everything that was written before this call started.
    ///
    /// Raftyard calls this when a log is due for compaction, when a replica opens with data that may be unsynced, and after a snapshot or a deletion. Writes
    /// that your program makes outside of Raftyard's calls must be fsynced by your program.
    ///
    /// # Errors
    /// Return an error if the fsync fails. Raftyard never retries it, because the operating system may have discarded the data.
    /// Every replica that needs a sync then stops, until the node restarts.
    fn sync(&self) -> io::Result<()>;

    /// Serves a query from `GroupHandle::read`. The default returns an empty response. To read on your own threads instead, use
    /// `GroupHandle::read_barrier`.
    ///
    /// # Errors
    /// Return an error if the storage cannot be read.
    fn read(&self, group: GroupId, query: &Bytes) -> io::Result<Bytes> {
        let _ = (group, query);
        Ok(Bytes::new())
    }

    /// Captures a group's data at this moment, or returns `None` if no snapshot is available now. Later commands must not
    /// affect the snapshot.
    ///
    /// # Errors
    /// Return an error if the storage cannot be read.
    fn snapshot(&self, group: GroupId) -> io::Result<Option<Snapshot>>;

    /// Decides whether to receive a snapshot, given its [header](Snapshot::with_header). The sender reads none of the snapshot's
    /// data until the offer is accepted.
    ///
    /// # Errors
    /// Return an error if the storage has failed.
    fn offer(&self, group: GroupId, header: &[u8]) -> io::Result<Offer>;

    /// Deletes a group's data and its position, because this node's replica is being removed. If the replica has failed or was
    /// closed, Raftyard does not [`open`](Store::open) the group again before this call.
    ///
    /// # Errors
    /// Return an error if some data could not be deleted. The node logs the error and continues with the removal.
    fn destroy(&self, group: GroupId) -> io::Result<()>;

    /// Returns a checksum of a group's current data, for `GroupHandle::verify`. The default returns `None`.
    ///
    /// # Errors
    /// Return an error if the storage cannot be read.
    fn checksum(&self, group: GroupId) -> io::Result<Option<Checksum>> {
        let _ = group;
        Ok(None)
    }

    /// Called after a replica's view of the leader has changed. Use the leader only as a hint, because it may have changed again.
    fn on_leader_change(&self, group: GroupId, leader: Option<NodeId>) {
        let _ = (group, leader);
    }

    /// The credentials with which the node connects to its peers. This is not part of the supported API.
    #[doc(hidden)]
    fn affiliation(&self) -> Option<std::sync::Arc<crate::affiliation::Affiliation>> {
        None
    }

    /// Why a group's replica must start closed, given the newest members in its log. This is not part of the supported
    /// API.
    #[doc(hidden)]
    fn reason_to_start_closed(&self, group: GroupId, logged: &Configuration) -> Option<&'static str> {
        let _ = (group, logged);
        None
    }

    /// The store's measurements of its own load. This is not part of the supported API.
    #[doc(hidden)]
    fn gauge(&self) -> Option<std::sync::Arc<Gauge>> {
        None
    }

    /// The queries that run concurrently with all other calls. This is not part of the supported API.
    #[doc(hidden)]
    fn concurrent_reads(&self) -> Option<ConcurrentReads> {
        None
    }

    /// The jobs that stay out of the batches. This is not part of the supported API.
    #[doc(hidden)]
    fn isolation(&self) -> Option<Isolation> {
        None
    }

    /// The position up to which the resident group has been written. This is not part of the supported API.
    #[doc(hidden)]
    fn resident_position(&self) -> Option<LogPosition> {
        None
    }
}

/// Selects the queries for which [`Store::read`] runs outside of the group's lane. Such a call starts when the group has applied the
/// read index, and may overlap with any later call. If it fails, the read fails, and the replica keeps running.
#[doc(hidden)]
#[derive(Clone, Debug)]
pub struct ConcurrentReads {
    /// Runs on a core, so it must not block or panic.
    pub selects: fn(&[u8]) -> bool,
    /// The response to a query that the store is still running at its deadline. Unlike an error, it does not invite a retry.
    pub timed_out: Bytes,
}

/// One group's part of a batch: some commands, which may be followed by one membership change.
#[derive(Debug)]
pub struct GroupBatch<'a> {
    group: GroupId,
    /// Never empty. Only the last entry may be a configuration.
    entries: &'a [Entry],
    /// The number of responses that `result` must have after this batch.
    responses_due: usize,
    needs_responses: bool,
    result: &'a mut io::Result<Responses>,
}

impl<'a> GroupBatch<'a> {
    pub(crate) const fn new(
        group: GroupId,
        entries: &'a [Entry],
        needs_responses: bool,
        result: &'a mut io::Result<Responses>,
    ) -> GroupBatch<'a> {
        GroupBatch { group, entries, responses_due: 0, needs_responses, result }
    }

    /// Returns the group.
    #[must_use]
    pub const fn group(&self) -> GroupId {
        self.group
    }

    /// Returns the position to store with the effects of this batch.
    #[must_use]
    pub fn position(&self) -> LogPosition {
        self.entries.last().map(|entry| LogPosition { index: entry.index, term: entry.term }).unwrap_or_default()
    }

    /// Returns the commands in log order. You can call [`respond`](GroupBatch::respond) while you iterate.
    pub fn commands(&self) -> impl Iterator<Item = Command<'a>> + use<'a> {
        let commands = self.entries.iter().filter(|entry| entry.kind == EntryKind::Command);
        commands.map(|entry| Command { index: entry.index, term: entry.term, data: &entry.data })
    }

    /// Adds the response to the next command. A command without a response gets an empty response.
    #[inline]
    pub fn respond(&mut self, response: Bytes) {
        if let (true, Ok(responses)) = (self.needs_responses, &mut self.result) {
            responses.push(response);
        }
    }

    /// Returns whether a caller may be waiting for these commands. If not, as on a follower, the responses are discarded, and the
    /// store need not compute them. The data that the store writes must not depend on this.
    #[must_use]
    pub const fn needs_responses(&self) -> bool {
        self.needs_responses
    }

    /// Stops only this group's replica, for an error that does not affect the other groups. The store must leave the group's data
    /// and its position consistent with each other, for example by writing neither.
    pub fn fail(&mut self, error: io::Error) {
        *self.result = Err(error);
    }

    /// Returns the membership change that follows the commands, if there is one. Its index is that of
    /// [`position`](GroupBatch::position).
    #[inline]
    #[must_use]
    pub fn membership(&self) -> Option<ConfigurationEntry> {
        configuration_of(self.entries.last()?)
    }
}
