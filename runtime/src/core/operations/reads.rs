//! Advances the waiting reads of a replica, and rejects follower reads that would otherwise wait for a snapshot.

use super::removal::{notify_if_removed, send_as_replica};
use crate::core::context::Context;
use crate::core::group::ReplicaTable;
use crate::core::group::replica::Replica;
use crate::core::ids::Row;
use crate::core::liveness::replicas::Replicas;
use crate::core::transport::Links;
use crate::core::transport::outbox::Outbox;
use crate::request::ReadError;
use raftyard_raft::{Body, Member, Message, Raft, ReplicaId};

/// Serves the confirmed reads of a running replica. The replica is polled only if a read needs that.
pub(in crate::core) fn serve_confirmed(cx: &mut Context, replicas: &mut Replicas, links: &Links, row: Row) {
    let replica = &mut replicas[row];
    replica.serve_outside_lane(cx.now, row, &cx.config, &cx.jobs, &mut cx.outputs);

    if replica.reads.has_confirmed() {
        replicas.update(cx, links, row, |_, _| ());
    } else {
        track_reads(replicas, row);
    }
}

/// Counts a replica's reads and schedules their timeouts, after a change that needs no poll.
pub(in crate::core) fn track_reads(replicas: &mut ReplicaTable, row: Row) {
    let mut changing = replicas.change(row);
    changing.count_waiting();

    if let Some(at) = changing.replica.next_expiry() {
        changing.schedule_at(at);
    }
}

/// Lets the group's own messages confirm the reads that wait for a read check.
pub(in crate::core) fn confirm_by_heartbeats(cx: &mut Context, replicas: &mut Replicas, links: &Links, row: Row) {
    if !replicas[row].runs() || !replicas[row].reads.needs_ticket() {
        return;
    }

    replicas.update(cx, links, row, |replica, cx| {
        let ticket = replica.raft_mut().read_index(cx.now).ok();
        replica.reads.give_ticket(ticket, &mut cx.outputs);
    });
}

/// Whether this replica leads, and the peer cannot catch up without a snapshot.
pub(in crate::core) fn needs_snapshot(raft: &Raft, peer: ReplicaId) -> bool {
    raft.peers().any(|known| known.member.replica == peer && known.needs_snapshot)
}

/// Replies at once to a follower's read request if the follower could not serve the read, because it was removed or
/// waits for a snapshot. Returns whether the request is settled.
pub(in crate::core) fn reject_unservable_read(
    replicas: &ReplicaTable,
    links: &mut Outbox<'_>,
    row: Row,
    from: Member,
    id: u64,
) -> bool {
    let raft = &replicas[row].raft;
    if needs_snapshot(raft, from.replica) {
        send_as_replica(replicas, links, row, from, raft.term(), Body::ReadAnswer { id, index: None });
        return true;
    }
    notify_if_removed(replicas, links, row, from);
    false
}

/// Redirects the waiting reads to the leader when it announces a snapshot that the replica needs.
pub(in crate::core) fn reject_reads_before_snapshot(
    cx: &mut Context,
    replicas: &mut ReplicaTable,
    row: Row,
    snapshot: &Message<'_>,
) {
    let Replica { raft, reads, .. } = &mut replicas[row];
    let Body::Snapshot { last, .. } = snapshot.body else { return };
    if snapshot.term == raft.term() && last.index > raft.last().index {
        let leader = raft.leader().map(|leader| leader.node);
        reads.reject(ReadError::NotLeader { leader }, &mut cx.outputs);
        replicas.count_waiting(row);
    }
}
