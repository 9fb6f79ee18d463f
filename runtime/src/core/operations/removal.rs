//! Notifies replicas that they are no longer members of their group, and handles such notices. See `lifecycle/former_members.rs`.

use crate::core::context::Context;
use crate::core::group::ReplicaTable;
use crate::core::ids::Row;
use crate::core::transport::outbox::Outbox;
use crate::event::Event;
use raftyard_raft::{Body, DiskLoss, LogIndex, Member, Message, NodeId, ReplicaId, Role, Term};

/// Handles a removal notice for a running replica, before the protocol does.
#[cold]
pub(in crate::core) fn note_removal(
    cx: &mut Context,
    replicas: &mut ReplicaTable,
    row: Row,
    message: &Message<'_>,
    index: LogIndex,
) {
    let replica = &mut replicas[row];
    if replica.raft.limit() == DiskLoss::Amnesia && (message.to == ReplicaId(0) || message.to == replica.raft.replica())
    {
        // The protocol ignores all messages for a lost replica.
        return handle_removal_of_failed(cx, replicas, row, index);
    }
    replica.note_not_member(message);
}

/// Handles a notice to a failed or lost replica that the configuration at `index` does not contain it.
pub(in crate::core) fn handle_removal_of_failed(
    cx: &mut Context,
    replicas: &mut ReplicaTable,
    row: Row,
    index: LogIndex,
) {
    replicas[row].raft.handle_removal(index);
    report_former_member(cx, replicas, row);
}

/// Notifies the replicas that the committed configuration at `index` has removed, if this replica leads.
pub(super) fn notify_former_members(replicas: &ReplicaTable, links: &mut Outbox<'_>, row: Row, index: LogIndex) {
    let raft = &replicas[row].raft;
    let Some(before) = raft.base_at(index.previous()).filter(|_| raft.role() == Role::Leader) else { return };
    for member in before.configuration.members() {
        notify_if_removed(replicas, links, row, *member);
    }
}

/// Notifies a replica if its removal from the group is committed. Returns whether the removal is committed.
pub(super) fn notify_if_removed(replicas: &ReplicaTable, links: &mut Outbox<'_>, row: Row, peer: Member) -> bool {
    let raft = &replicas[row].raft;
    let (members, index) = raft.committed_configuration();
    let is_removed = members.member_index(peer.replica).is_none() && peer.replica <= members.highest_replica();
    if is_removed && peer.replica != raft.replica() {
        send_as_replica(replicas, links, row, peer, raft.term(), Body::NotMember { index });
    }
    is_removed
}

/// Whether a removed replica is trying to become this replica's leader, in which case the message must be dropped.
///
/// After a forced membership, the replicas that were left out may still form a majority of the old configuration.
/// Their log is another history with the same identity. Dropping messages is always safe, and once a removal is
/// committed the remaining members can elect a leader among themselves. The current leader may finish its own removal.
#[inline]
pub(in crate::core) fn is_from_former_member(
    replicas: &ReplicaTable,
    links: &mut Outbox<'_>,
    row: Row,
    node: NodeId,
    message: &Message<'_>,
) -> bool {
    let would_lead = matches!(
        message.body,
        Body::Append { .. } | Body::Heartbeat { .. } | Body::Snapshot { .. } | Body::Vote { .. }
    );
    would_lead
        && !replicas[row].raft.is_led_by(message.from)
        && notify_if_removed(replicas, links, row, Member { replica: message.from, node })
}

/// Sends a message on behalf of a replica. The message must not depend on anything being durable.
pub(in crate::core) fn send_as_replica(
    replicas: &ReplicaTable,
    links: &mut Outbox<'_>,
    row: Row,
    to: Member,
    term: Term,
    body: Body<'_>,
) {
    let replica = &replicas[row];
    let message = Message { group: replica.raft.group(), from: replica.raft.replica(), to: to.replica, term, body };
    links.send(to.node, replica.identity(), &message);
}

/// Reports, once, that a replica has learned of its removal.
#[inline]
pub(in crate::core) fn report_former_member(cx: &mut Context, replicas: &mut ReplicaTable, row: Row) {
    if replicas[row].is_former_member() {
        report_removal(cx, replicas, row);
    }
}

#[cold]
fn report_removal(cx: &mut Context, replicas: &mut ReplicaTable, row: Row) {
    let hosted = &mut replicas[row];
    if hosted.claim_removal_report() {
        let (group, replica) = (hosted.raft.group(), hosted.raft.replica());
        cx.report(Event::ReplicaRemoved { group, replica });
    }
}
