//! Handles that lend a few operations of the [`Wal`] or the [`Log`] to a component.
//!
//! Each handle wraps one reference. A handle whose users need the log's state dereferences to a shared reference.

use super::Log;
use super::disk::Loss;
use super::durable::Waiting;
use crate::core::context::Context;
use crate::core::group::ReplicaTable;
use crate::core::ids::Slot;
use crate::identity::GroupIdentity;
use raftyard_raft::{GroupId, LogIndex, ReplicaId};
use raftyard_storage::io::WalId;
use raftyard_storage::wal::{BatchSeq, FetchId, StateChange, Wal};
use std::ops::Deref;

/// Starts reads. Cannot append records.
pub(in crate::core) struct WalReader<'a>(&'a mut Wal);

impl<'a> WalReader<'a> {
    #[inline]
    pub(in crate::core) fn new(wal: &'a mut Wal) -> WalReader<'a> {
        WalReader(wal)
    }

    /// See [`Wal::fetch`].
    #[inline]
    pub(in crate::core) fn fetch(
        &mut self,
        group: GroupId,
        first: LogIndex,
        last: LogIndex,
        bytes_max: usize,
    ) -> FetchId {
        self.0.fetch(group, first, last, bytes_max)
    }

    /// See [`Wal::fetch_chunk`].
    #[inline]
    pub(in crate::core) fn fetch_chunk(&mut self, group: GroupId, offset: u64) -> FetchId {
        self.0.fetch_chunk(group, offset)
    }
}

impl Deref for WalReader<'_> {
    type Target = Wal;

    #[inline]
    fn deref(&self) -> &Wal {
        self.0
    }
}

/// Discards the chunks of an incomplete snapshot. Cannot append records.
pub(in crate::core) struct SnapshotDiscarder<'a>(&'a mut Wal);

impl<'a> SnapshotDiscarder<'a> {
    #[inline]
    pub(in crate::core) fn new(wal: &'a mut Wal) -> SnapshotDiscarder<'a> {
        SnapshotDiscarder(wal)
    }

    #[inline]
    pub(in crate::core) fn reborrow(&mut self) -> SnapshotDiscarder<'_> {
        SnapshotDiscarder(self.0)
    }

    /// See [`Wal::abandon_snapshot`].
    #[inline]
    pub(in crate::core) fn abandon_snapshot(&mut self, group: GroupId) {
        self.0.abandon_snapshot(group);
    }
}

impl Deref for SnapshotDiscarder<'_> {
    type Target = Wal;

    #[inline]
    fn deref(&self) -> &Wal {
        self.0
    }
}

/// Appends group identities, and no other records.
pub(in crate::core) struct IdentityWriter<'a>(&'a mut Wal);

impl<'a> IdentityWriter<'a> {
    #[inline]
    pub(in crate::core) fn new(wal: &'a mut Wal) -> IdentityWriter<'a> {
        IdentityWriter(wal)
    }

    /// Returns the batch that contains the record.
    #[inline]
    pub(in crate::core) fn record_identity(
        &mut self,
        group: GroupId,
        replica: ReplicaId,
        identity: GroupIdentity,
        imports: bool,
    ) -> BatchSeq {
        let change = StateChange { identity: Some(identity.stored(imports)), ..StateChange::default() };
        self.0.record_state(group, replica, change)
    }
}

impl Deref for IdentityWriter<'_> {
    type Target = Wal;

    #[inline]
    fn deref(&self) -> &Wal {
        self.0
    }
}

/// Reads the log of a group that moves to another core, and records that the group has left.
pub(in crate::core) struct DepartureLog<'a>(&'a mut Log);

impl<'a> DepartureLog<'a> {
    #[inline]
    pub(in crate::core) fn new(log: &'a mut Log) -> DepartureLog<'a> {
        DepartureLog(log)
    }

    #[inline]
    pub(in crate::core) fn reader(&mut self) -> WalReader<'_> {
        WalReader(&mut self.0.wal)
    }

    /// See [`Log::forget_fetches`].
    #[inline]
    pub(in crate::core) fn forget_fetches(&mut self, replicas: &mut ReplicaTable, slot: Slot) {
        self.0.forget_fetches(replicas, slot);
    }

    /// See [`Wal::record_moved_out`].
    #[inline]
    pub(in crate::core) fn record_moved_out(
        &mut self,
        group: GroupId,
        replica: ReplicaId,
        epoch: u32,
        to: WalId,
    ) -> BatchSeq {
        self.0.wal.record_moved_out(group, replica, epoch, to)
    }

    /// Completes the departure when the batch `seq` is durable.
    #[inline]
    pub(in crate::core) fn complete_when_durable(&mut self, seq: BatchSeq, group: GroupId) {
        self.0.durable.push(seq, Waiting::MovedOut(group));
    }
}

impl Deref for DepartureLog<'_> {
    type Target = Log;

    #[inline]
    fn deref(&self) -> &Log {
        self.0
    }
}

/// Reads the snapshot from which a replica is restored, and reports reads that failed. Cannot append records.
pub(in crate::core) struct RestoreLog<'a>(&'a mut Log);

impl<'a> RestoreLog<'a> {
    pub(in crate::core) fn new(log: &'a mut Log) -> RestoreLog<'a> {
        RestoreLog(log)
    }

    pub(in crate::core) fn reader(&mut self) -> WalReader<'_> {
        WalReader(&mut self.0.wal)
    }

    /// See [`Log::retry_later`].
    pub(in crate::core) fn retry_later(&mut self, cx: &Context) {
        self.0.retry_later(cx);
    }

    /// Queues a loss for [`Log::record_losses`].
    pub(in crate::core) fn report_loss(&mut self, slot: Slot, group: GroupId, replica: ReplicaId, loss: Loss) {
        self.0.losses.push((slot, group, replica, loss));
    }
}
