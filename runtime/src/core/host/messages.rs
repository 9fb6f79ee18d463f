//! Passes a message to its replica, and sends the messages that have waited for the log.

use super::Host;
use crate::core::context::Context;
use crate::core::group::ReplicaTable;
use crate::core::group::prefetch::PREFETCH_MAX;
use crate::core::ids::Row;
use crate::core::liveness::replicas::Update;
use crate::core::log::disk::evict_applied;
use crate::core::log::durable::{HeldMessage, Waiting};
use crate::core::transport::accepted::RemoteCore;
use raftyard_raft::{Body, Entry, GroupId, Instant, Message, MessageError, NodeId};
use raftyard_storage::wal::{BatchSeq, Wal};

impl Host {
    /// Passes a message to its replica.
    #[inline]
    pub(in crate::core) fn deliver_message(
        &mut self,
        now: Instant,
        remote: RemoteCore,
        row: Row,
        message: &Message<'_>,
        entries: &mut [Entry],
    ) {
        let update = self.replicas.begin_update(&mut self.cx, &self.links, row);
        let has_work = self.step_replica(now, remote, &update, message, entries);
        self.replicas.finish_message(&mut self.cx, &self.links, update, has_work);
    }

    /// Returns whether the replica has work to do now. Most acknowledgements change nothing,
    /// because they either follow the quorum or do not complete one yet.
    fn step_replica(
        &mut self,
        now: Instant,
        remote: RemoteCore,
        update: &Update,
        message: &Message<'_>,
        entries: &mut [Entry],
    ) -> bool {
        if !entries.is_empty() && !has_capacity_for_entries(&mut self.cx, &self.replicas, &self.log.wal, update.row()) {
            return false;
        }
        let message = &self.batching.limit_commit(now, &self.replicas[update.row()], *message, entries.len());
        let (row, raft) = (update.row(), self.replicas.raft_mut(update));
        if let Some(tracer) = &self.cx.tracer {
            tracer.note_message(raft, remote.from.node, &message.with_entries(entries));
        }
        if let Err(error) = raft.handle_message_taking(now, remote.from, message, entries) {
            self.cx.counters.messages_refused += 1;
            log_rejected(&mut self.cx, now, remote.from.node, message.group, error);
            return false;
        }
        let group = &self.replicas[row];
        let quiet = matches!(message.body, Body::AppendAccepted { .. }) && !group.has_output();
        if group.is_witness() {
            self.liveness().identify_as_witness(remote, &message.with_entries(entries));
        }
        self.note_hosting_core(remote, message.group);
        if quiet {
            evict_applied(&mut self.replicas[row], drop);
            self.replicas.count_log_bytes(row);
        }
        !quiet
    }

    /// Removes the receipts at the front of the queue whose batches are durable, and passes them to their replicas. Also sends the
    /// acknowledgements that belong to them. These are nearly all items, so they are read in place.
    pub(in crate::core) fn deliver_receipts(&mut self, stable: BatchSeq) {
        let Host { cx, replicas, log, links, .. } = self;
        let queued = log.durable.len();
        loop {
            let next = log.durable.next(PREFETCH_MAX);
            let receipts = next.iter().take_while(|(seq, _)| *seq <= stable);
            replicas.prefetch_again(receipts.map_while(|(_, waiting)| waiting.receiver()), queued);
            let mut count = 0;
            for (seq, waiting) in next {
                match waiting {
                    _ if *seq > stable => break,
                    Waiting::Receipt(row, receipt) => replicas.update_durable(cx, links, *row, *receipt),
                    Waiting::Acceptance(row, held) => {
                        let identity = replicas[*row].identity();
                        replicas.update_durable(cx, links, *row, held.receipt);
                        if !links.send_inline(held.leader.node, identity, &held.message()) {
                            replicas[*row].raft.handle_unreachable(held.leader.replica);
                        }
                    }
                    _ => break,
                }
                count += 1;
            }
            if count == 0 {
                return;
            }
            log.durable.discard(count);
        }
    }

    pub(in crate::core) fn send_held(&mut self, row: Row, held: HeldMessage) {
        if !self.links.send(held.node, self.replicas[row].identity(), &held.message()) {
            self.replicas[row].raft.handle_unreachable(held.to);
        }
    }
}

/// Some errors cannot occur within one history of a group, and an operator has to see them.
#[cold]
fn log_rejected(cx: &mut Context, now: Instant, node: NodeId, group: GroupId, error: MessageError) {
    let is_fork = matches!(error, MessageError::ContradictsCommitted { .. } | MessageError::SecondLeader { .. });
    if is_fork && cx.close_reasons.is_new(now, &format!("group {group} has forked on node {node}")) {
        tracing::error!(
            %node, %group, %error,
            "another replica's log contradicts this replica's log. This can happen if the membership was forced on \
             more than one node. In that case, the logs cannot be merged, so keep one of the replicas and remove \
             the others"
        );
    } else {
        tracing::debug!(%node, %group, %error, "message rejected");
    }
}

/// Whether this core has capacity for the entries of an append. A rejected append gets no response, so the
/// leader's window stays full and its own limit then rejects proposals. An entry is never rejected for its size, because the
/// log creates a longer segment if necessary.
fn has_capacity_for_entries(cx: &mut Context, replicas: &ReplicaTable, wal: &Wal, row: Row) -> bool {
    let is_exempt = || cx.jobs.gauge().is_some_and(|gauge| gauge.is_exempt(replicas[row].raft.group()));
    let has_long_backlog =
        replicas.lagging.backlog_bytes_max.is_some_and(|max| replicas[row].backlog_bytes() > max && !is_exempt());

    if wal.is_full() || replicas.log_bytes > cx.config.follower_log_bytes_max() || has_long_backlog {
        cx.counters.appends_refused += 1;
        return false;
    }
    true
}
