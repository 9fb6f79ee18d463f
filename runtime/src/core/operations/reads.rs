//! Rejects follower reads that would otherwise wait for a snapshot.

use super::removal::{notify_if_removed, send_as_replica};
use crate::core::context::Context;
use crate::core::group::ReplicaTable;
use crate::core::group::replica::Replica;
use crate::core::ids::Row;
use crate::core::transport::outbox::Outbox;
use crate::request::ReadError;
use raftyard_raft::{Body, Member, Message, Raft, ReplicaId};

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
