//! Holds back the compaction of a log while a peer receives a snapshot and then the entries after it.
//!
//! Without the hold, the peer would need the next snapshot as soon as it has installed this one. The hold is bounded:
//! it ends when the log has grown by more than the peer has received of the snapshot. The log then *outruns* the
//! snapshot, which is useless from that moment. The next attempt starts after a back-off and may hold more of the log.
//!
//! A store with a gauge copies slowly on purpose. Its logs get a much higher bound, which also applies to a peer that
//! catches up without a snapshot, but not to a peer that keeps losing ground.

use super::{BACKOFF_MAX, RETRY_PAUSE, Receiver, ScheduledRetry, Sending};
use crate::core::context::Context;
use crate::core::group::ReplicaTable;
use crate::core::ids::Row;
use crate::core::snapshot::Snapshots;
use raftyard_raft::{Instant, LogIndex, Peer, ReplicaId};

/// Each snapshot that the log outruns doubles the hold of the next one, at most this many times.
const DOUBLINGS_MAX: u32 = 2;
/// With a gauge, a held log may grow by this many times its usual minimum. That is 1 GiB by default.
const GAUGED_FACTOR: u64 = 64;

/// A peer that has installed a snapshot and receives the entries after it.
#[derive(Clone, Copy, Debug)]
pub(super) struct CatchingUp {
    /// The last entry in the snapshot.
    pub(super) index: LogIndex,
    /// The size of the snapshot.
    pub(super) bytes: u64,
    /// How many entries the peer lacked at the last check. The log is held while this number decreases.
    pub(super) behind: u64,
}

impl Snapshots {
    /// Whether the compaction of a group's log has to wait for a peer.
    pub(in crate::core::snapshot) fn blocks_compaction(&self, cx: &Context, replicas: &ReplicaTable, row: Row) -> bool {
        let Sending { outgoing, due, outruns, .. } = &self.sending;
        let in_flight = outgoing
            .iter()
            .filter(|out| out.receiver.row == row && !is_compacted_past(replicas, row, out.begin.base.position.index))
            .map(|out| (out.receiver.to, out.taken, out.ended && out.taken == out.sent));
        let catching_up = due
            .iter()
            .filter(|due| due.receiver.row == row && entries_behind(cx, replicas, due.receiver).is_some())
            .filter_map(|due| Some((due.receiver.to, due.catching_up?.bytes, true)));
        let replica = &replicas[row];
        let allowances = in_flight.chain(catching_up).map(|(to, bytes, delivered)| {
            // The time that an engine needs to install a snapshot may not depend on its size.
            let bytes = if delivered { bytes.max(replica.allowance_min(&cx.config)) } else { bytes };
            let doublings = outruns.get(&(row, to)).map_or(0, |times| DOUBLINGS_MAX.min(*times));
            bytes.saturating_mul(1 << doublings)
        });

        let is_awaited = || self.prepares_snapshot(cx, replicas, row) || is_read_by_lagging_peer(cx, replicas, row);
        let Some(allowance) = allowances.max().or_else(|| is_awaited().then_some(0)) else { return false };

        let gauged = cx.jobs.gauge().map_or(0, |_| replica.allowance_min(&cx.config).saturating_mul(GAUGED_FACTOR));
        replica.stored.entry_bytes() <= replica.held_bytes_max(&cx.config, allowance.max(gauged))
    }

    /// Whether a peer of a group is about to be sent a snapshot, is being sent one, or has just installed one.
    pub(in crate::core::snapshot) fn has_transfer(&self, cx: &Context, replicas: &ReplicaTable, row: Row) -> bool {
        self.prepares_snapshot(cx, replicas, row)
            || replicas[row].raft.peers().any(|peer| self.sending.serves(row, peer.member.replica))
    }

    /// Whether a peer waits for a snapshot that the engine is taking or has just taken. A slow engine applies its
    /// backlog right after the snapshot, which must not compact the log before the transfer has started.
    fn prepares_snapshot(&self, cx: &Context, replicas: &ReplicaTable, row: Row) -> bool {
        let Sending { wanted, requests, .. } = &self.sending;
        let engine = replicas[row].engine();
        engine.is_some_and(|engine| engine.keeps_snapshot(cx.now, cx.config.snapshot_timeout))
            && (requests.iter().any(|request| request.receiver.row == row)
                || wanted.range((row, ReplicaId(0))..=(row, ReplicaId(u64::MAX))).next().is_some())
    }

    /// Schedules the next snapshot for a peer whose last snapshot the log has outrun.
    pub(super) fn back_off_after_outrun(&mut self, cx: &Context, replicas: &ReplicaTable, receiver: Receiver) {
        let (group, replica) = (replicas[receiver.row].raft.group(), receiver.to);
        tracing::warn!(
            %group, %replica,
            "a peer needs another snapshot, because this node compacted its log past the previous snapshot before the \
             peer caught up; if this repeats, raise the snapshot rate limit (Node::limit_snapshots) or the setting \
             `retain_bytes`"
        );
        let times = self.sending.outruns.entry((receiver.row, receiver.to)).or_default();
        let at = cx.now.after(RETRY_PAUSE * (1 << BACKOFF_MAX.min(*times)));
        *times = times.saturating_add(1);
        self.sending.due.push(ScheduledRetry { receiver, at, catching_up: None });
    }

    /// Extends the hold by one `snapshot_timeout` if the peer has gained on the log since the last check.
    pub(super) fn check_catching_up(
        &mut self,
        cx: &Context,
        replicas: &ReplicaTable,
        now: Instant,
        receiver: Receiver,
        before: CatchingUp,
    ) {
        match entries_behind(cx, replicas, receiver) {
            None => drop(self.sending.outruns.remove(&(receiver.row, receiver.to))),
            Some(behind) if behind < before.behind => {
                let at = now.after(cx.config.snapshot_timeout.max(RETRY_PAUSE));
                self.sending.due.push(ScheduledRetry {
                    receiver,
                    at,
                    catching_up: Some(CatchingUp { behind, ..before }),
                });
            }
            Some(_) => {}
        }
    }
}

impl Sending {
    /// Whether a peer is being sent a snapshot, or has just installed one.
    pub(in crate::core::snapshot) fn serves(&self, row: Row, to: ReplicaId) -> bool {
        self.requests.iter().any(|request| request.receiver.is(row, to))
            || self.outgoing.iter().any(|out| out.receiver.is(row, to))
            || self.due.iter().any(|due| due.receiver.is(row, to) && due.catching_up.is_some())
    }
}

/// Whether the log lacks entries that follow a snapshot at `index`.
pub(super) fn is_compacted_past(replicas: &ReplicaTable, row: Row, index: LogIndex) -> bool {
    index < replicas[row].raft.base().position.index
}

/// Whether a peer catches up, and a compaction could discard the entries that it needs next.
fn is_read_by_lagging_peer(cx: &Context, replicas: &ReplicaTable, row: Row) -> bool {
    let raft = &replicas[row].raft;
    let needs_old_entries = |Peer { member, matched, .. }| {
        let receiver = Receiver { row, to: member.replica, node: member.node, term: raft.term() };
        !is_compacted_past(replicas, row, matched) && entries_behind(cx, replicas, receiver).is_some()
    };

    replicas.lagging.is_catching_up(row, cx.now) && raft.peers().any(needs_old_entries)
}

/// How many entries a peer lacks, if that is more than half of what the log retains for lagging peers.
fn entries_behind(cx: &Context, replicas: &ReplicaTable, receiver: Receiver) -> Option<u64> {
    let replica = &replicas[receiver.row];
    let (raft, last) = (&replica.raft, replica.raft.last().index);
    let matched = raft.peers().find(|peer| peer.member.replica == receiver.to)?.matched;
    let retained = replica.retained(&cx.config, false);
    let behind = last.0 - matched.0;
    (raft.term() == receiver.term && behind > retained / 2).then_some(behind)
}
