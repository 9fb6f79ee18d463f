//! Decides whether a restart may discard a replica's log.
//!
//! If a state machine is older than the start of its log, the replica can only continue by dropping its log and receiving
//! everything from the leader. Until then it cannot lead. If its state machine is not empty, it cannot vote either, because
//! it no longer knows the members at that position and has to be replaced. When too many voters do this, the group never
//! has a leader again, although their logs were intact.
//!
//! So the restart of a voter waits for evidence that the group can re-replicate it, and keeps the log otherwise.

use super::Lifecycle;
use crate::core::context::Context;
use crate::core::group::ReplicaTable;
use crate::core::group::state::ReplicaState;
use crate::core::ids::Row;
use crate::core::log::Log;
use crate::core::log::disk::Loss;
use crate::core::operations::removal::handle_removal_of_failed;
use crate::request::RestartError;
use raftyard_raft::{Body, Instant, LogIndex, Message};
use std::collections::BTreeMap;

/// A leader that still sends messages this many election timeouts after a replica went silent has a quorum without that replica.
/// By then the witnesses, which cannot re-replicate it, have also identified themselves.
const SILENT_TIMEOUTS: u32 = 2;
/// The number of election timeouts for which a restart waits for evidence.
const WAIT_TIMEOUTS: u32 = 6;

/// The restarts that wait for evidence. At most one per replica.
pub(super) type PendingDiscards = BTreeMap<Row, PendingDiscard>;

#[derive(Debug)]
pub(super) struct PendingDiscard {
    /// The last entry that the state machine holds.
    applied: LogIndex,
    /// From this time on, messages count as evidence.
    counts_from: Instant,
    expires: Instant,
}

impl Lifecycle {
    /// Discards the log of a replica whose state machine holds entries only up to `applied`, as soon as that is harmless.
    pub(in crate::core) fn discard_when_safe(
        &mut self,
        cx: &Context,
        replicas: &ReplicaTable,
        log: &mut Log,
        row: Row,
        applied: LogIndex,
    ) {
        let (raft, now) = (&replicas[row].raft, cx.now);
        let votes =
            [raft.configuration(), raft.committed_configuration().0].map(|members| members.is_voter(raft.replica()));
        let is_needed = votes.contains(&true) && raft.last().index > LogIndex(0);
        // Without a failure, the core is reopening the replica because its log is not intact.
        let failed_at = self.failed_since(replicas, row);
        let Some(failed_at) = failed_at.filter(|_| is_needed) else { return discard_log(replicas, log, row) };
        let timeout = cx.settings.election_timeout_max;
        let (counts_from, expires) = (failed_at.after(timeout * SILENT_TIMEOUTS), now.after(timeout * WAIT_TIMEOUTS));
        self.discards.insert(row, PendingDiscard { applied, counts_from, expires });
    }

    /// When a replica has failed, unless it runs or is only being reopened.
    pub(in crate::core) fn failed_since(&self, replicas: &ReplicaTable, row: Row) -> Option<Instant> {
        let replica = &replicas[row];
        self.failed.since(replica.raft.group()).filter(|_| matches!(replica.state(), ReplicaState::Failed(_)))
    }

    /// Handles a message for a replica that does not run.
    #[cold]
    pub(in crate::core) fn handle_message_for_stopped(
        &mut self,
        cx: &mut Context,
        replicas: &mut ReplicaTable,
        log: &mut Log,
        row: Row,
        message: &Message<'_>,
    ) {
        let replica = &replicas[row];
        if message.to != replica.raft.replica() || !matches!(replica.state(), ReplicaState::Failed(_)) {
            return;
        }
        let is_evidence = |discard: &PendingDiscard| {
            let can_repair = match message.body {
                Body::Append { .. } | Body::Heartbeat { .. } => message.term >= replica.raft.term(),
                // The candidate has everything that this replica has, and this replica will still be able to vote for it.
                Body::PreVote { last, .. } => {
                    discard.applied == LogIndex(0) && last.at_least_as_new_as(replica.raft.last())
                }
                _ => false,
            };
            let witnesses = replicas.failing.get(&message.group).map_or(0, |failing| failing.witnesses);
            let sender = replica.raft.configuration().member_index(message.from);
            can_repair && cx.now >= discard.counts_from && sender.is_none_or(|index| witnesses & 1 << index == 0)
        };
        if self.discards.get(&row).is_some_and(is_evidence) {
            self.discards.remove(&row);
            discard_log(replicas, log, row);
        } else if let Body::NotMember { index } = message.body {
            handle_removal_of_failed(cx, replicas, row, index);
        }
    }

    /// Rejects the restarts for which no evidence has arrived.
    pub(in crate::core) fn expire_discards(&mut self, cx: &mut Context, replicas: &mut ReplicaTable, now: Instant) {
        let expired: Vec<_> = self.discards.extract_if(.., |_, discard| discard.expires <= now).collect();
        for (row, PendingDiscard { applied, .. }) in expired {
            let raft = &replicas[row].raft;
            let (group, base) = (raft.group(), raft.base().position.index);
            let remedy = if applied == LogIndex(0) { "" } else { "delete the state machine's files, " };
            let reason = format!(
                "its state machine holds entries up to {applied}, but the log starts after {base}. The restart \
                 kept the log because the other members have no leader. Discarding the log now could leave the group \
                 without a majority. Restore a copy of the state machine's files that includes all entries up to \
                 {base}. If no such copy exists, {remedy}start a member that has all the data, and restart the group \
                 again"
            );
            tracing::error!(%group, %reason, "the group was not restarted");
            replicas[row].stay_stopped(reason);
            self.finish_restart(cx, replicas, row, Err(RestartError::NotOpened));
        }
    }
}

fn discard_log(replicas: &ReplicaTable, log: &mut Log, row: Row) {
    let (group, replica) = (replicas[row].raft.group(), replicas[row].raft.replica());
    tracing::warn!(%group, "the state machine needs entries that were compacted; discarding the log so that the \
         leader re-replicates the group");
    log.losses.push((row, group, replica, Loss::From(LogIndex(0))));
}
