//! Decides which groups are coalesced. The heartbeats between two cores replace the individual heartbeats of a coalesced group.
//!
//! A group is coalesced once the leader's core has requested it and the follower's core has agreed, based on durable state. The
//! group then costs nothing, and its follower has no election deadline, until another event reaches the replica. Before such an
//! event is handled, the pairing's heartbeats are applied to the replica (`sync_heartbeats`), so that it behaves as if it
//! had received individual heartbeats.
//!
//! Each side can revoke a group. Its heartbeats repeat every revocation until the peer has acknowledged it.

use super::Liveness;
use crate::core::ids::Row;
use crate::wire::CoalescedGroup;
use raftyard_raft::{Configuration, DiskLoss, Instant, Member, NodeId, Role};

/// What a leader's followers are missing, from least to most.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::core) enum FollowerLag {
    Nothing,
    /// Some don't know yet that their whole log is committed.
    CommitIndex,
    /// Some are not coalesced.
    Coalescing,
    /// Some lack entries, or no majority is reachable.
    Entries,
}

impl Liveness<'_> {
    /// What the followers of a leader are missing.
    pub(super) fn behind(&self, row: Row) -> FollowerLag {
        let replica = &self.replicas[row];
        let (settled, members) = (replica.raft.caught_up(), replica.raft.configuration());
        let (coalesced, commit_known) = (replica.coalescing().agreed, replica.commit_known());
        let (mut heard, mut behind) = (0, FollowerLag::Nothing);
        for (index, member) in members.members().iter().enumerate() {
            let (bit, itself) = (1 << index, member.replica == replica.raft.replica());
            let missing = match settled & bit != 0 {
                true if itself || commit_known & bit != 0 => FollowerLag::Nothing,
                true if coalesced & bit != 0 => FollowerLag::CommitIndex,
                _ if !itself && !self.links.reaches(member.node, replica.raft.group()) => continue,
                true => FollowerLag::Coalescing,
                false => return FollowerLag::Entries,
            };
            heard |= bit;
            behind = behind.max(missing);
        }
        // Without a known quorum, the leader needs individual heartbeats to check whether it still has one. If not, it steps
        // down.
        if members.is_quorum(heard) { behind } else { FollowerLag::Entries }
    }

    /// Requests coalescing from the followers that are caught up.
    pub(super) fn request_coalescing(&mut self, row: Row) {
        self.heartbeats.revalidate(self.cx, self.replicas, &self.links, row);
        let hosted = &self.replicas[row];
        let wanted = hosted.raft.caught_up() & !hosted.commit_known();
        let (group, term, own) = (hosted.raft.group(), hosted.raft.term(), hosted.raft.replica());
        let last = hosted.raft.last().index;
        for index in 0..hosted.raft.configuration().members().len() {
            let member = self.replicas[row].raft.configuration().members()[index];
            if wanted & (1 << index) == 0 || member.replica == own {
                continue;
            }
            let Some(pairing_index) = self
                .heartbeats
                .pairing_with(self.replicas, &self.links, member.node, row)
                .filter(|&pairing_index| self.may_request(pairing_index))
            else {
                continue;
            };
            let number = self.heartbeats.next_number();
            let request = CoalescedGroup { group, replica: member.replica, term, number, last };
            self.heartbeats.pairings[pairing_index].requests_to_send.push(request);
            self.note_requested(row, pairing_index, index, number);
        }
    }

    /// Records that request `number` was sent to a follower, which may consider itself coalesced from now on.
    pub(super) fn note_requested(&mut self, row: Row, pairing_index: usize, index: usize, number: u64) {
        self.heartbeats.revalidate(self.cx, self.replicas, &self.links, row);
        self.heartbeats.pairings[pairing_index].used = true;
        self.replicas[row].note_requested(index, number);
    }

    /// Treats a leader's coalescing request as a heartbeat. The request also implies that all entries up to `last` are committed.
    pub(super) fn receive_request(&mut self, pairing_index: usize, request: &CoalescedGroup) {
        let Some(&row) = self.replicas.index.get(&request.group) else { return };
        let node = self.heartbeats.pairings[pairing_index].node;
        let (runs, raft) = (self.replicas[row].runs(), &mut self.replicas[row].raft);
        let follows = raft.leader().is_some_and(|leader| leader.node == node) && raft.term() == request.term;
        let able = runs && raft.replica() == request.replica;
        if !follows || !able {
            return;
        }
        // The request proves that the leader is alive, whether this replica agrees or not.
        raft.unlock(self.heartbeats.key).handle_leader_heard(self.cx.now);
        if raft.unlock(self.heartbeats.key).handle_all_committed(request.last) {
            self.heartbeats.mark_dirty(self.cx, self.replicas, &self.links, row);
        }
    }

    /// Decides whether to accept a leader's coalescing request. The follower agrees only if its state is durable and it follows
    /// that leader. That is rare under load. A group without an agreement gets individual heartbeats, and another request later.
    /// Returns the row of the follower if it agrees.
    pub(super) fn accept_request(&mut self, pairing_index: usize, request: &CoalescedGroup) -> Option<Row> {
        let row = *self.replicas.index.get(&request.group)?;
        let raft = &self.replicas[row].raft;
        let meant = raft.replica() == request.replica && raft.term() == request.term && raft.commit() >= request.last;
        let agrees = meant && self.may_coalesce(row, pairing_index, request.number);
        if agrees {
            self.coalesce(row, pairing_index, request.number);
        }
        agrees.then_some(row)
    }

    /// Whether a replica may accept coalescing request `number`. It must follow a leader on the pairing's node, and its state
    /// must be durable.
    pub(super) fn may_coalesce(&self, row: Row, pairing_index: usize, number: u64) -> bool {
        let pairing = &self.heartbeats.pairings[pairing_index];
        let replica = &self.replicas[row];
        let (raft, coalescing) = (&replica.raft, replica.coalescing());
        // A request is late if the leader's core sent it before revoking a group (possibly this group), or if it is not newer
        // than the current agreement. If the leader still wants the group coalesced, it sends another request.
        let again = coalescing.follows && coalescing.pairing == pairing_index && number <= coalescing.number;
        let late = number <= pairing.taken || again;
        let follows = raft.role() == Role::Follower && raft.leader().is_some_and(|leader| leader.node == pairing.node);
        // The request may be a late one, from a core that the leader has moved away from.
        let there = self.links.core_hosting(pairing.node, raft.group()) == Some(pairing.core);
        let able = replica.runs() && raft.limit() == DiskLoss::None && there;
        !late && follows && able && replica.is_durable(self.stable)
    }

    /// Marks a follower as coalesced in a pairing. If the follower was coalesced with another core of the leader's node, that
    /// core is sent a revocation. This request may be a late one, in which case the leader may still be on the other core and would
    /// keep counting this core's acknowledgements.
    pub(super) fn coalesce(&mut self, row: Row, pairing_index: usize, number: u64) {
        self.heartbeats.pairings[pairing_index].used = true;
        let (raft, coalescing) = (&self.replicas[row].raft, self.replicas[row].coalescing());
        let (group, replica, term, before) = (raft.group(), raft.replica(), coalescing.term, coalescing.pairing);
        if coalescing.follows && before != pairing_index {
            self.heartbeats.send_revocation(self.cx, before, group, replica, term);
        }
        self.replicas[row].follow_pairing(pairing_index, number);
        if self.replicas[row].raft.is_waiting() {
            self.heartbeats.mark_dirty(self.cx, self.replicas, &self.links, row);
        }
    }

    /// Handles a follower's agreement: its acknowledgements of later heartbeats count for this group.
    pub(super) fn handle_coalesced(&mut self, now: Instant, pairing_index: usize, answer: &CoalescedGroup) {
        let Some(&row) = self.replicas.index.get(&answer.group) else { return };
        let node = self.heartbeats.pairings[pairing_index].node;
        let coalescing = self.replicas[row].coalescing();
        let index = coalescing.members.as_ref().and_then(|members| member_index_on(members, answer, node));
        let Some(bit) = index.map(|index| 1 << index).filter(|bit| coalescing.asked & bit != 0) else { return };
        if coalescing.term != answer.term || answer.number <= coalescing.after {
            return;
        }
        if coalescing.agreed & bit != 0 {
            return self.replicas[row].note_commit_known(bit, answer.last);
        }
        // Only heartbeats sent after `since` count, and adding a follower advances `since` for all followers. So first apply the
        // acknowledgements that the other followers have already sent.
        self.heartbeats.sync_heartbeats(self.cx, self.replicas, &self.links, row);
        if self.replicas[row].coalescing().asked & bit != 0 {
            self.replicas[row].note_agreed(now, bit, answer.last);
            self.cx.counters.groups_covered += 1;
        }
    }

    /// Handles a peer's revocation of a group. A local follower gets its election deadline back. A local leader resumes individual
    /// heartbeats to the revoked follower.
    pub(super) fn handle_revocation(&mut self, pairing_index: usize, revocation: &CoalescedGroup) {
        let Some(&row) = self.replicas.index.get(&revocation.group) else { return };
        if self.replicas[row].raft.replica() == revocation.replica {
            return self.revoke_follower(row, pairing_index, revocation.number);
        }
        let node = self.heartbeats.pairings[pairing_index].node;
        let members = self.replicas[row].coalescing().members.clone();
        let Some(index) = members.and_then(|members| member_index_on(&members, revocation, node)) else { return };
        self.heartbeats.sync_heartbeats(self.cx, self.replicas, &self.links, row);
        let replica = &mut self.replicas[row];
        replica.drop_agreements(1 << index, self.heartbeats.number);
        // The follower may have been reopened with a shorter log, so the leader probes it.
        replica.raft.handle_unreachable(revocation.replica);
        self.heartbeats.mark_dirty(self.cx, self.replicas, &self.links, row);
    }

    /// The leader's core has revoked this follower. Ignored if the follower has agreed to a later request since.
    fn revoke_follower(&mut self, row: Row, pairing_index: usize, number: u64) {
        let coalescing = self.replicas[row].coalescing();
        if !coalescing.follows || coalescing.pairing != pairing_index || number <= coalescing.number {
            return;
        }
        self.heartbeats.sync_heartbeats(self.cx, self.replicas, &self.links, row);
        self.replicas[row].stop_following_pairing();
        self.replicas.schedule(row);
    }

    /// Removes a group from the pairings with `node` that are ending: the pairing `only`, or all of them. A follower gets its
    /// election deadline back. A leader sends individual heartbeats until it knows its followers' progress again.
    pub(super) fn leave_pairings(&mut self, row: Row, node: NodeId, only: Option<usize>) {
        let role = self.replicas[row].raft.role();
        self.heartbeats.apply_heartbeats(self.cx, self.replicas, &self.links, row);
        let coalescing = self.replicas[row].coalescing();
        let ends = coalescing.follows && self.heartbeats.pairings[coalescing.pairing].node == node;
        if ends && only.is_none_or(|only| only == coalescing.pairing) {
            self.replicas[row].stop_following_pairing();
            self.replicas.schedule(row);
        }
        self.forget_followers(row, node, only);
        // A core may host a hundred thousand groups, and most have no output now. Polling them all would delay its heartbeats.
        let replica = &self.replicas[row];
        if replica.raft.role() != role || replica.has_output() {
            self.heartbeats.mark_dirty(self.cx, self.replicas, &self.links, row);
        }
    }

    /// Drops a local leader's agreements with the followers at the other end of a pairing, and probes those followers.
    fn forget_followers(&mut self, row: Row, node: NodeId, only: Option<usize>) {
        let hosted = &self.replicas[row];
        let mut there = hosted.replicas_on(node).peekable();
        if hosted.raft.role() != Role::Leader || there.peek().is_none() {
            return;
        }
        let pairing = self.heartbeats.pairing_with(self.replicas, &self.links, node, row);
        if pairing.is_none() || only.is_some_and(|only| pairing != Some(only)) {
            return;
        }
        self.replicas[row].drop_requests_to(node, self.heartbeats.number);
        for replica in there {
            self.replicas[row].raft.handle_unreachable(replica);
        }
        self.heartbeats.queue_for_heartbeat(self.cx, self.replicas, row);
    }

    /// Handles the discovery that the group's replica on `node` is on a different core than assumed. Drops the agreement with the
    /// old core, and sends that core a revocation.
    pub(in crate::core) fn leave_core(&mut self, row: Row, node: NodeId) {
        self.heartbeats.sync_heartbeats(self.cx, self.replicas, &self.links, row);
        self.revoke_followers_on(row, node);
        self.replicas[row].drop_requests_to(node, self.heartbeats.number);
    }

    /// Revokes the followers on a node to which this leader has sent coalescing requests.
    fn revoke_followers_on(&mut self, row: Row, node: NodeId) {
        let coalescing = self.replicas[row].coalescing();
        let (term, asked, members) = (coalescing.term, coalescing.asked, coalescing.members.clone());
        let asked = members.iter().flat_map(|members| members_at(members, asked));
        self.heartbeats.send_revocations(
            self.cx,
            self.replicas,
            &self.links,
            row,
            term,
            asked.filter(|member| member.node == node),
        );
    }
}

pub(super) fn members_at(members: &Configuration, bits: u32) -> impl Iterator<Item = Member> + '_ {
    members.members().iter().enumerate().filter(move |(index, _)| bits & (1 << index) != 0).map(|(_, member)| *member)
}

/// The member index of the follower that a frame from `node` names, if that replica is on that node.
fn member_index_on(members: &Configuration, coalesced: &CoalescedGroup, node: NodeId) -> Option<usize> {
    members.member_index(coalesced.replica).filter(|&index| members.members()[index].node == node)
}
