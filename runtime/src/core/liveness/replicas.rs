//! [`Replicas::update`] is the way to change a replica's Raft state. Before the change, pending coalesced heartbeats are applied
//! to the replica. After the change, its coalescing is revalidated, the core's totals are updated, the replica is queued for
//! polling and for the next heartbeats, and its next timeout is scheduled.
//!
//! The other functions are for changes that need only some of these steps. Each one documents why.

mod peers;

use super::{Heartbeats, Liveness};
use crate::core::context::Context;
use crate::core::group::ReplicaTable;
use crate::core::group::protocol::ProtocolKey;
use crate::core::group::reads::Reads;
use crate::core::group::replica::Replica;
use crate::core::group::state::{MoveStep, ReplicaState};
use crate::core::ids::Row;
use crate::core::transport::Links;
use crate::core::transport::outbox::Outbox;
use crate::request::Unknown;
use raftyard_raft::{NodeId, Raft, Receipt, Role};
use raftyard_storage::wal::BatchSeq;
use std::ops::{Deref, DerefMut};
use std::sync::Arc;

/// The replicas of a core, with the heartbeats that have not been applied to them yet. It dereferences to the table, through
/// which code can read a replica's Raft state and change its other state.
pub(in crate::core) struct Replicas {
    table: ReplicaTable,
    pub(super) heartbeats: Heartbeats,
}

/// A replica to which all pending heartbeats have been applied.
pub(in crate::core) struct SyncedReplica<'a> {
    replica: &'a mut Replica,
    key: ProtocolKey,
}

/// Proves that the pending heartbeats have been applied to one replica. Pass it to one of the `finish_*` methods afterwards.
#[must_use]
pub(in crate::core) struct Update {
    row: Row,
    /// Whether the heartbeats have changed the replica.
    synced: bool,
}

impl Replicas {
    pub(in crate::core) fn new(capacity: usize, boot: u64) -> Replicas {
        let (table, key) = ReplicaTable::with_capacity(capacity);
        Replicas { table, heartbeats: Heartbeats::new(boot, key) }
    }

    /// The handler that exchanges heartbeats. `stable` and `is_stalled` describe the log at this moment.
    #[inline]
    pub(in crate::core) fn liveness<'a>(
        &'a mut self,
        cx: &'a mut Context,
        links: Outbox<'a>,
        stable: BatchSeq,
        is_stalled: bool,
    ) -> Liveness<'a> {
        Liveness { heartbeats: &mut self.heartbeats, replicas: &mut self.table, cx, links, stable, is_stalled }
    }
}

/// The result of an update. A replica that did not change does not need to be polled.
pub(in crate::core) trait UpdateResult {
    /// Whether the replica changed.
    fn changed(&self) -> bool;
}

impl UpdateResult for () {
    fn changed(&self) -> bool {
        true
    }
}

impl UpdateResult for bool {
    fn changed(&self) -> bool {
        *self
    }
}

impl<T, E> UpdateResult for Result<T, E> {
    fn changed(&self) -> bool {
        self.is_ok()
    }
}

impl Replicas {
    /// Applies the pending heartbeats to a replica, changes the replica, and queues it for polling.
    #[inline(always)]
    pub(in crate::core) fn update<T: UpdateResult>(
        &mut self,
        cx: &mut Context,
        links: &Links,
        row: Row,
        change: impl FnOnce(&mut SyncedReplica<'_>, &mut Context) -> T,
    ) -> T {
        let update = self.begin_update(cx, links, row);
        let outcome = change(&mut SyncedReplica { replica: &mut self.table[row], key: self.heartbeats.key }, cx);
        self.finish_update(cx, links, update, outcome.changed());
        outcome
    }

    /// The first half of [`update`](Replicas::update), for a change that involves other state of the core too.
    #[inline(always)]
    pub(in crate::core) fn begin_update(&mut self, cx: &mut Context, links: &Links, row: Row) -> Update {
        let synced = self.table[row].coalescing().synced_at != self.heartbeats.generation
            && self.heartbeats.apply_heartbeats(cx, &mut self.table, links, row);
        if synced {
            self.heartbeats.revalidate(cx, &mut self.table, links, row);
        }
        Update { row, synced }
    }

    /// The Raft state of the replica that is being updated.
    #[inline]
    pub(in crate::core) fn raft_mut(&mut self, update: &Update) -> &mut Raft {
        self.table[update.row].raft.unlock(self.heartbeats.key)
    }

    /// The second half of [`update`](Replicas::update).
    #[inline(always)]
    pub(in crate::core) fn finish_update(
        &mut self,
        cx: &mut Context,
        links: &Links,
        Update { row, synced }: Update,
        changed: bool,
    ) {
        if synced || changed {
            let mut changing = self.table.change(row);
            changing.count_log_bytes();
            changing.count_waiting();
            changing.queue_poll();
            let expiry = changing.replica.next_expiry();
            if changing.replica.needs_list_update() {
                self.heartbeats.update_lists(cx, &mut self.table, links, row);
            }
            // Requests that wait for the replica may time out before it is polled.
            if let Some(at) = expiry {
                self.table.schedule_at(row, at);
            }
        }
    }

    /// Finishes the update for a message. A message neither adds nor completes a request, so the totals and the timeouts of
    /// requests are still valid.
    #[inline(always)]
    pub(in crate::core) fn finish_message(&mut self, cx: &mut Context, links: &Links, update: Update, changed: bool) {
        if update.synced || changed {
            self.table.count_log_bytes(update.row);
            self.heartbeats.mark_dirty(cx, &mut self.table, links, update.row);
        }
    }

    /// Updates a replica with a message, through a shortcut of the protocol. `applies` decides whether the replica may get the
    /// message. `handle` returns whether the replica has work now, or `None` if it has not handled the message. The result is then
    /// false, but the pending heartbeats stay applied.
    #[inline(always)]
    pub(in crate::core) fn try_message(
        &mut self,
        cx: &mut Context,
        links: &Links,
        row: Row,
        applies: impl FnOnce(&Replica) -> bool,
        handle: impl FnOnce(&mut SyncedReplica<'_>) -> Option<bool>,
    ) -> bool {
        let Some(replica) = self.table.get(row).filter(|replica| applies(replica)) else { return false };
        if replica.coalescing().synced_at != self.heartbeats.generation {
            self.heartbeats.sync_heartbeats(cx, &mut self.table, links, row);
        }
        let mut changing = self.table.change(row);
        let Some(has_work) = handle(&mut SyncedReplica { replica: changing.replica, key: self.heartbeats.key }) else {
            return false;
        };
        changing.count_log_bytes();
        if has_work {
            changing.queue_poll();
            if changing.replica.needs_list_update() {
                self.heartbeats.update_lists(cx, &mut self.table, links, row);
            }
        }
        true
    }

    /// Finishes the update for an expired deadline. The replica was removed from the deadline queue, so its next deadline is
    /// scheduled here.
    pub(in crate::core) fn finish_deadline(&mut self, cx: &mut Context, links: &Links, update: Update) {
        self.table.schedule(update.row);
        self.finish_update(cx, links, update, true);
    }

    /// Reports that a replica's write is durable. Durability does not depend on peers, so heartbeats need not be synced first.
    /// Most receipts have no effect, because the rest of the quorum has already committed the entries or will commit them later.
    #[inline(always)]
    pub(in crate::core) fn update_durable(&mut self, cx: &mut Context, links: &Links, row: Row, receipt: Receipt) {
        let replica = &mut self.table[row];
        replica.raft.handle_persisted(receipt);
        if replica.has_output() {
            self.heartbeats.mark_dirty(cx, &mut self.table, links, row);
        }
    }

    /// Called when `node` is reachable again, so that a leader immediately sends its replicas the entries that they lack. This
    /// runs for every group. Heartbeats need not be synced, because the call gives a replica no information about its peers'
    /// progress.
    pub(in crate::core) fn update_reachable(&mut self, cx: &mut Context, links: &Links, row: Row, node: NodeId) {
        let replica = &mut self.table[row];
        for peer in replica.replicas_on(node) {
            replica.raft.unlock(self.heartbeats.key).handle_reachable(peer);
        }
        if replica.raft.role() == Role::Leader {
            replica.forget_witness(node);
            self.heartbeats.mark_dirty(cx, &mut self.table, links, row);
        }
    }

    /// Called when `node` becomes unreachable, so messages to its replicas may be lost. The pairings with the node have already
    /// ended, and their heartbeats were synced then.
    pub(in crate::core) fn update_unreachable(&mut self, node: NodeId) {
        for replica in self.table.iter_mut() {
            for peer in replica.replicas_on(node) {
                replica.raft.handle_unreachable(peer);
            }
        }
    }

    /// Polls a replica again in the next turn, because it has more work than one poll may do.
    pub(in crate::core) fn poll_again(&mut self, cx: &mut Context, links: &Links, row: Row) {
        self.heartbeats.mark_dirty(cx, &mut self.table, links, row);
    }

    /// Updates the core's totals after a replica was polled, and schedules the replica's next deadline.
    #[inline(always)]
    pub(in crate::core) fn end_poll(&mut self, cx: &Context, row: Row) {
        if self.table.change(row).end_poll() {
            self.queue_waiting_follower(cx, row);
        }
    }

    /// Makes a coalesced follower repeat its requests with the next check by the heartbeats.
    #[cold]
    pub(in crate::core) fn queue_waiting_follower(&mut self, cx: &Context, row: Row) {
        self.heartbeats.queue_for_heartbeat(cx, &mut self.table, row);
    }

    /// Stops a replica, fails all requests that wait for it, and revokes its coalescing. The callers that wait to read its
    /// log are not failed here.
    pub(in crate::core) fn stop(
        &mut self,
        cx: &mut Context,
        links: &Links,
        row: Row,
        state: ReplicaState,
        why: Unknown,
    ) {
        let replica = &mut self.table[row];
        replica.stop(state, why, &mut cx.outputs);
        let (group, id, members) = (replica.raft.group(), replica.raft.replica(), replica.raft.configuration());
        if why == Unknown::GroupRemoved {
            let members = Arc::clone(members);
            self.table.removed.remember(group, id, members);
        }
        self.table.count_waiting(row);
        self.heartbeats.revalidate(cx, &mut self.table, links, row);
        self.table.report_failure(cx, row);
    }

    /// Pauses a replica while it moves to another core. Heartbeats are synced first, so that the replica keeps their
    /// confirmations.
    pub(in crate::core) fn pause(&mut self, cx: &mut Context, links: &Links, row: Row, step: MoveStep) {
        self.heartbeats.sync_heartbeats(cx, &mut self.table, links, row);
        self.table[row].reach_move_step(step);
        self.heartbeats.revalidate(cx, &mut self.table, links, row);
    }
}

impl Deref for Replicas {
    type Target = ReplicaTable;

    #[inline]
    fn deref(&self) -> &ReplicaTable {
        &self.table
    }
}

impl DerefMut for Replicas {
    #[inline]
    fn deref_mut(&mut self) -> &mut ReplicaTable {
        &mut self.table
    }
}

impl SyncedReplica<'_> {
    #[inline]
    pub(in crate::core) fn raft_mut(&mut self) -> &mut Raft {
        self.replica.raft.unlock(self.key)
    }

    pub(in crate::core) fn raft_and_reads(&mut self) -> (&mut Raft, &mut Reads) {
        (self.replica.raft.unlock(self.key), &mut self.replica.reads)
    }
}

impl Deref for SyncedReplica<'_> {
    type Target = Replica;

    #[inline]
    fn deref(&self) -> &Replica {
        self.replica
    }
}

impl DerefMut for SyncedReplica<'_> {
    #[inline]
    fn deref_mut(&mut self) -> &mut Replica {
        self.replica
    }
}

impl Update {
    pub(in crate::core) const fn row(&self) -> Row {
        self.row
    }
}
