//! Applies pending heartbeats to one replica, and keeps the replica on the right lists after it has changed. Both
//! [`Replicas`](super::replicas::Replicas) and [`Liveness`](super::Liveness) use these steps.

use super::Heartbeats;
use super::coalescing::members_at;
use crate::core::context::Context;
use crate::core::group::ReplicaTable;
use crate::core::group::replica::coalescing::HeartbeatListing;
use crate::core::ids::Row;
use crate::core::transport::Links;
use crate::wire::CoalescedGroup;
use raftyard_raft::{GroupId, Instant, LogIndex, Member, NodeId, ReplicaId, Role, Term};

impl Heartbeats {
    /// Brings a replica up to date with the heartbeats since it was last synced. Must run before anything else happens
    /// to it.
    pub(super) fn sync_heartbeats(&mut self, cx: &mut Context, replicas: &mut ReplicaTable, links: &Links, row: Row) {
        if self.apply_heartbeats(cx, replicas, links, row) {
            self.mark_dirty(cx, replicas, links, row);
        }
    }

    /// Returns whether there was anything to sync.
    pub(super) fn apply_heartbeats(&self, cx: &Context, replicas: &mut ReplicaTable, links: &Links, row: Row) -> bool {
        let Some((raft, coalescing)) = replicas[row].start_sync(self.generation) else { return false };
        let raft = raft.unlock(self.key);
        if coalescing.follows {
            raft.handle_leader_heard(self.pairings[coalescing.pairing].heard);
        } else if coalescing.agreed != 0
            && let Some(members) = &coalescing.members
        {
            for member in members_at(members, coalescing.agreed) {
                let Some(pairing_index) = self.pairing_for_group(links, member.node, raft.group()) else { continue };
                let pairing = &self.pairings[pairing_index];
                if pairing.acked > coalescing.since {
                    raft.handle_heartbeat_acked(member.replica, pairing.acked, pairing.keeps_promises);
                }
            }
            // The group may have been idle for a long time, so the period in which the leader must commit something starts now.
            raft.handle_deadline(cx.now);
        } else {
            return false;
        }
        true
    }

    /// Queues a replica that has changed for polling, and for the next heartbeats if it leads.
    #[inline(always)]
    pub(super) fn mark_dirty(&mut self, cx: &mut Context, replicas: &mut ReplicaTable, links: &Links, row: Row) {
        let mut changing = replicas.change(row);
        changing.queue_poll();
        if changing.replica.needs_list_update() {
            self.update_lists(cx, replicas, links, row);
        }
    }

    /// Revokes a replica that has changed if that is necessary, and queues a leader for the next heartbeats.
    #[inline(never)]
    pub(super) fn update_lists(&mut self, cx: &mut Context, replicas: &mut ReplicaTable, links: &Links, row: Row) {
        self.revalidate(cx, replicas, links, row);
        if replicas[row].raft.role() == Role::Leader {
            self.queue_for_heartbeat(cx, replicas, row);
        }
    }

    /// Queues a group that has changed for the next check by the heartbeats.
    #[inline(always)]
    pub(super) fn queue_for_heartbeat(&mut self, cx: &Context, replicas: &mut ReplicaTable, row: Row) {
        let replica = &mut replicas[row];
        if replica.is_listed_as_needed() {
            return;
        }
        if replica.is_fully_coalesced() {
            self.queue_idle_check(cx, replicas, row);
        } else {
            replica.join_heartbeat_list(HeartbeatListing::Next);
            self.active.push_back((cx.now, row));
        }
    }

    /// Revokes a group if its replica has left the state in which it was coalesced. Runs after every change to a replica.
    #[inline]
    pub(super) fn revalidate(&mut self, cx: &mut Context, replicas: &mut ReplicaTable, links: &Links, row: Row) {
        if !replicas[row].is_coalescing_valid() {
            self.revoke_group(cx, replicas, links, row);
        }
    }

    #[cold]
    fn revoke_group(&mut self, cx: &mut Context, replicas: &mut ReplicaTable, links: &Links, row: Row) {
        let (raft, coalescing) = (&replicas[row].raft, replicas[row].coalescing());
        let (group, replica, term) = (raft.group(), raft.replica(), coalescing.term);
        if coalescing.follows {
            self.send_revocation(cx, coalescing.pairing, group, replica, term);
            replicas[row].stop_following_pairing();
            return replicas.schedule(row);
        }
        let (members, asked) = (&coalescing.members, coalescing.asked);
        self.send_revocations(
            cx,
            replicas,
            links,
            row,
            term,
            members.iter().flat_map(|members| members_at(members, asked)),
        );
        replicas[row].drop_all_requests(self.number);
    }

    /// Revokes followers that were sent a coalescing request.
    pub(super) fn send_revocations(
        &mut self,
        cx: &mut Context,
        replicas: &ReplicaTable,
        links: &Links,
        row: Row,
        term: Term,
        followers: impl Iterator<Item = Member>,
    ) {
        let group = replicas[row].raft.group();
        for member in followers {
            let Some(pairing_index) = self.pairing_with(replicas, links, member.node, row) else { continue };
            self.send_revocation(cx, pairing_index, group, member.replica, term);
        }
    }

    /// Queues a revocation. Every heartbeat of the pairing repeats the revocation until the peer acknowledges it.
    pub(super) fn send_revocation(
        &mut self,
        cx: &mut Context,
        pairing_index: usize,
        group: GroupId,
        replica: ReplicaId,
        term: Term,
    ) {
        let number = self.next_number();
        let revocation = CoalescedGroup { group, replica, term, number, last: LogIndex(0) };
        self.pairings[pairing_index].revocations.push(revocation);
        cx.counters.covers_ended += 1;
    }

    /// The pairing with the core of a node that hosts a group.
    pub(super) fn pairing_with(&self, replicas: &ReplicaTable, links: &Links, node: NodeId, row: Row) -> Option<usize> {
        self.pairing_for_group(links, node, replicas[row].raft.group())
    }

    /// Like [`pairing_with`](Heartbeats::pairing_with), for a caller that has borrowed the replica.
    #[inline]
    pub(super) fn pairing_for_group(&self, links: &Links, node: NodeId, group: GroupId) -> Option<usize> {
        self.find(node, links.core_hosting(node, group)?)
    }

    /// The send time of the last coalesced heartbeat that `member` acknowledged for a group, or zero if the member is not
    /// coalesced.
    pub(super) fn last_coalesced_ack(
        &self,
        replicas: &ReplicaTable,
        links: &Links,
        row: Row,
        member: Member,
    ) -> Instant {
        let coalescing = replicas[row].coalescing();
        let index = coalescing.members.as_ref().and_then(|members| members.member_index(member.replica));
        let pairing = index.filter(|index| coalescing.agreed & (1 << index) != 0);
        let pairing = pairing.and_then(|_| self.pairing_with(replicas, links, member.node, row));
        pairing.map_or(Instant(0), |pairing_index| self.pairings[pairing_index].acked)
    }
}
