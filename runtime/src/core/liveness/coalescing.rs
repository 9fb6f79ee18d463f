//! Decides which groups are coalesced. The heartbeats between two cores replace the individual heartbeats of a coalesced group.
//!
//! A group is coalesced once the leader's core has requested it and the follower's core has agreed, based on durable state. The
//! group then costs nothing, and its follower has no election deadline, until another event reaches the replica. Before such an
//! event is handled, the session's heartbeats are applied to the replica ([`Host::sync_heartbeats`]), so that it behaves as if it
//! had received individual heartbeats.
//!
//! Each side can release a group. Its heartbeats repeat every release until the peer has acknowledged it.

use crate::core::group::replica::Replica;
use crate::core::host::Host;
use crate::core::ids::Slot;
use crate::wire::CoalescedGroup;
use raftyard_raft::planted::{Bug, planted};
use raftyard_raft::{Configuration, DiskLoss, GroupId, Instant, LogIndex, Member, NodeId, ReplicaId, Role, Term};
use std::sync::Arc;

/// What a leader's followers are missing, from least to most.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::core) enum Behind {
    Nothing,
    /// Some don't know yet that their whole log is committed.
    CommitIndex,
    /// Some are not coalesced.
    Coalescing,
    /// Some lack entries, or no majority is reachable.
    Entries,
}

impl Host {
    /// What the followers of a leader are missing.
    pub(in crate::core) fn behind(&self, slot: Slot) -> Behind {
        let held = &self.groups[slot];
        let (settled, members) = (held.raft.caught_up(), held.raft.configuration());
        let (coalesced, commit_known) = (held.coalescing.seats, held.commit_known());
        let (mut heard, mut behind) = (0, Behind::Nothing);
        for (index, member) in members.members().iter().enumerate() {
            let (bit, itself) = (1 << index, member.replica == held.raft.replica());
            let missing = match settled & bit != 0 {
                true if itself || commit_known & bit != 0 => Behind::Nothing,
                true if coalesced & bit != 0 => Behind::CommitIndex,
                _ if !itself && !self.links.reaches(member.node, held.raft.group()) => continue,
                true => Behind::Coalescing,
                false => return Behind::Entries,
            };
            heard |= bit;
            behind = behind.max(missing);
        }
        // Without a known quorum, the leader needs individual heartbeats to check whether it still has one. If not, it steps
        // down.
        if members.is_quorum(heard) { behind } else { Behind::Entries }
    }

    /// Requests coalescing from the followers that are caught up.
    pub(super) fn request_coalescing(&mut self, slot: Slot) {
        self.revalidate(slot);
        let held = &self.groups[slot];
        let wanted = held.raft.caught_up() & !held.commit_known();
        let (group, term, own) = (held.raft.group(), held.raft.term(), held.raft.replica());
        let last = held.raft.last().index;
        let members = Arc::clone(held.raft.configuration());
        for (index, member) in members.members().iter().enumerate() {
            if wanted & (1 << index) == 0 || member.replica == own {
                continue;
            }
            let Some(place) = self.session_with(member.node, slot).filter(|&place| self.may_request(place)) else {
                continue;
            };
            let number = self.heartbeats.next_number();
            let request = CoalescedGroup { group, replica: member.replica, term, number, last };
            self.heartbeats.sessions[place].requests_to_send.push(request);
            self.note_requested(slot, place, index, number);
        }
    }

    /// Records that request `number` was sent to a follower, which may consider itself coalesced from now on.
    pub(super) fn note_requested(&mut self, slot: Slot, place: usize, index: usize, number: u64) {
        self.revalidate(slot);
        self.heartbeats.sessions[place].used = true;
        let Replica { raft, coalescing, .. } = &mut self.groups[slot];
        if coalescing.asked == 0 {
            coalescing.members = Some(Arc::clone(raft.configuration()));
            // If the group was on this core before, an agreement from that time may still be in flight.
            if !planted(Bug::AgreementFromBefore) {
                coalescing.after = coalescing.after.max(number.saturating_sub(1));
            }
        }
        (coalescing.term, coalescing.asked) = (raft.term(), coalescing.asked | 1 << index);
    }

    /// Treats a leader's coalescing request as a heartbeat. The request also implies that all entries up to `last` are committed.
    pub(super) fn receive_request(&mut self, place: usize, request: &CoalescedGroup) {
        let Some(&slot) = self.groups.index.get(&request.group) else { return };
        let node = self.heartbeats.sessions[place].node;
        let Replica { raft, life, .. } = &mut self.groups[slot];
        let follows = raft.leader().is_some_and(|leader| leader.node == node) && raft.term() == request.term;
        let able = life.runs() && raft.replica() == request.replica;
        if !follows || !able {
            return;
        }
        // The request proves that the leader is alive, whether this replica agrees or not.
        raft.handle_leader_heard(self.cx.now);
        if raft.handle_all_committed(request.last) {
            self.mark_dirty(slot);
        }
    }

    /// Decides whether to accept a leader's coalescing request. The follower agrees only if its state is durable and it follows
    /// that leader. That is rare under load. A group without an agreement gets individual heartbeats, and another request later.
    pub(super) fn accept_request(&mut self, place: usize, request: &CoalescedGroup) -> bool {
        let Some(&slot) = self.groups.index.get(&request.group) else { return false };
        let raft = &self.groups[slot].raft;
        let meant = raft.replica() == request.replica && raft.term() == request.term && raft.commit() >= request.last;
        let agrees = meant && self.may_coalesce(slot, place, request.number);
        if agrees {
            self.coalesce(slot, place, request.number);
        }
        agrees
    }

    /// Whether a replica may accept coalescing request `number`. It must follow a leader on the session's node, and its state
    /// must be durable.
    pub(super) fn may_coalesce(&self, slot: Slot, place: usize, number: u64) -> bool {
        let session = &self.heartbeats.sessions[place];
        let held = &self.groups[slot];
        let Replica { raft, coalescing, life, .. } = held;
        // A request is late if the leader's core sent it before releasing a group (possibly this group), or if it is not newer
        // than the current agreement. If the leader still wants the group coalesced, it sends another request.
        let again = coalescing.follows && coalescing.session == place && number <= coalescing.number;
        let late = number <= session.taken || again;
        let follows = raft.role() == Role::Follower && raft.leader().is_some_and(|leader| leader.node == session.node);
        // The request may be a late one, from a core that the leader has moved away from.
        let there = self.links.core_hosting(session.node, raft.group()) == Some(session.core);
        let able = life.runs() && raft.limit() == DiskLoss::None && there;
        !late && follows && able && held.is_durable(self.log.wal.released())
    }

    /// Marks a follower as coalesced in a session. If the follower was coalesced with another core of the leader's node, that
    /// core is sent a release. This request may be a late one, in which case the leader may still be on the other core and would
    /// keep counting this core's acknowledgements.
    pub(super) fn coalesce(&mut self, slot: Slot, place: usize, number: u64) {
        self.heartbeats.sessions[place].used = true;
        let Replica { raft, coalescing, .. } = &self.groups[slot];
        let (group, replica, term, before) = (raft.group(), raft.replica(), coalescing.term, coalescing.session);
        if coalescing.follows && before != place && !planted(Bug::FirstCoreNotTold) {
            self.send_release(before, group, replica, term);
        }
        let Replica { raft, coalescing, .. } = &mut self.groups[slot];
        (coalescing.follows, coalescing.session, coalescing.number, coalescing.term) =
            (true, place, number, raft.term());
        if raft.is_waiting() {
            self.mark_dirty(slot);
        }
    }

    /// Handles a follower's agreement: its acknowledgements of later heartbeats count for this group.
    pub(super) fn handle_coalesced(&mut self, now: Instant, place: usize, answer: &CoalescedGroup) {
        let Some(&slot) = self.groups.index.get(&answer.group) else { return };
        let node = self.heartbeats.sessions[place].node;
        let coalescing = &self.groups[slot].coalescing;
        let index = coalescing.members.as_ref().and_then(|members| member_index_on(members, answer, node));
        let Some(bit) = index.map(|index| 1 << index).filter(|bit| coalescing.asked & bit != 0) else { return };
        if coalescing.term != answer.term || answer.number <= coalescing.after {
            return;
        }
        if coalescing.seats & bit != 0 {
            return self.groups[slot].note_commit_known(bit, answer.last);
        }
        // Only heartbeats sent after `since` count, and adding a follower advances `since` for all followers. So first apply the
        // acknowledgements that the other followers have already sent.
        self.sync_heartbeats(slot);
        let coalescing = &mut self.groups[slot].coalescing;
        if coalescing.asked & bit != 0 {
            (coalescing.seats, coalescing.since) = (coalescing.seats | bit, now);
            self.groups[slot].note_commit_known(bit, answer.last);
            self.cx.counters.groups_covered += 1;
        }
    }

    /// Handles a peer's release of a group. A local follower gets its election deadline back. A local leader resumes individual
    /// heartbeats to the released follower.
    pub(super) fn handle_release(&mut self, place: usize, release: &CoalescedGroup) {
        let Some(&slot) = self.groups.index.get(&release.group) else { return };
        if self.groups[slot].raft.replica() == release.replica {
            return self.release_follower(slot, place, release.number);
        }
        let node = self.heartbeats.sessions[place].node;
        let members = self.groups[slot].coalescing.members.clone();
        let Some(index) = members.and_then(|members| member_index_on(&members, release, node)) else { return };
        self.sync_heartbeats(slot);
        let after = self.heartbeats.number;
        let held = &mut self.groups[slot];
        held.coalescing.seats &= !(1 << index);
        held.coalescing.commit_known &= !(1 << index);
        held.coalescing.after = after;
        // The follower may have been reopened with a shorter log, so the leader probes it.
        held.raft.handle_unreachable(release.replica);
        self.mark_dirty(slot);
    }

    /// The leader's core has released this follower. Ignored if the follower has agreed to a later request since.
    fn release_follower(&mut self, slot: Slot, place: usize, number: u64) {
        let coalescing = &self.groups[slot].coalescing;
        if !coalescing.follows || coalescing.session != place || number <= coalescing.number {
            return;
        }
        self.sync_heartbeats(slot);
        self.groups[slot].coalescing.follows = false;
        self.schedule(slot);
    }

    /// Releases a group if its replica has left the state in which it was coalesced. Runs after every change to a replica.
    #[inline]
    pub(super) fn revalidate(&mut self, slot: Slot) {
        if !self.groups[slot].is_coalescing_valid() {
            self.release_group(slot);
        }
    }

    #[cold]
    fn release_group(&mut self, slot: Slot) {
        let Replica { raft, coalescing, .. } = &mut self.groups[slot];
        let (group, replica, term) = (raft.group(), raft.replica(), coalescing.term);
        if coalescing.follows {
            coalescing.follows = false;
            let place = coalescing.session;
            self.send_release(place, group, replica, term);
            return self.schedule(slot);
        }
        let asked = std::mem::take(&mut coalescing.asked);
        (coalescing.seats, coalescing.commit_known, coalescing.last) = (0, 0, LogIndex(0));
        let members = coalescing.members.take();
        self.send_releases(slot, term, members.iter().flat_map(|members| members_at(members, asked)));
        self.groups[slot].coalescing.after = self.heartbeats.number;
    }

    /// Releases followers that were sent a coalescing request.
    fn send_releases(&mut self, slot: Slot, term: Term, followers: impl Iterator<Item = Member>) {
        let group = self.groups[slot].raft.group();
        for member in followers {
            let Some(place) = self.session_with(member.node, slot) else { continue };
            self.send_release(place, group, member.replica, term);
        }
    }

    /// Queues a release. Every heartbeat of the session repeats the release until the peer acknowledges it.
    fn send_release(&mut self, place: usize, group: GroupId, replica: ReplicaId, term: Term) {
        let number = self.heartbeats.next_number();
        let release = CoalescedGroup { group, replica, term, number, last: LogIndex(0) };
        self.heartbeats.sessions[place].releases.push(release);
        self.cx.counters.covers_ended += 1;
    }

    /// Removes a group from the sessions with `node` that are ending: the session `only`, or all of them. A follower gets its
    /// election deadline back. A leader sends individual heartbeats until it knows its followers' progress again.
    pub(super) fn leave_sessions(&mut self, slot: Slot, node: NodeId, only: Option<usize>) {
        let role = self.groups[slot].raft.role();
        self.apply_heartbeats(slot);
        let coalescing = &mut self.groups[slot].coalescing;
        let ends = coalescing.follows && self.heartbeats.sessions[coalescing.session].node == node;
        if ends && only.is_none_or(|only| only == coalescing.session) && !planted(Bug::VoterUnwatched) {
            coalescing.follows = false;
            self.schedule(slot);
        }
        if !planted(Bug::SessionKept) {
            self.forget_followers(slot, node, only);
        }
        // A core may host a hundred thousand groups, and most have no output now. Polling them all would delay its heartbeats.
        let held = &self.groups[slot];
        if held.raft.role() != role || held.has_output() {
            self.mark_dirty(slot);
        }
    }

    /// Drops a local leader's agreements with the followers at the other end of a session, and probes those followers.
    fn forget_followers(&mut self, slot: Slot, node: NodeId, only: Option<usize>) {
        let held = &self.groups[slot];
        let mut there = held.replicas_on(node).peekable();
        if held.raft.role() != Role::Leader || there.peek().is_none() {
            return;
        }
        let session = self.session_with(node, slot);
        if session.is_none() || only.is_some_and(|only| session != Some(only)) {
            return;
        }
        self.forget_coalesced(slot, node);
        for replica in there {
            self.groups[slot].raft.handle_unreachable(replica);
        }
        self.enlist(slot);
    }

    /// Handles the discovery that the group's replica on `node` is on a different core than assumed. Drops the agreement with the
    /// old core, and sends that core a release.
    pub(in crate::core) fn leave_core(&mut self, slot: Slot, node: NodeId) {
        self.sync_heartbeats(slot);
        self.release_followers_on(slot, node);
        self.forget_coalesced(slot, node);
    }

    /// Releases the followers on a node to which this leader has sent coalescing requests.
    fn release_followers_on(&mut self, slot: Slot, node: NodeId) {
        let coalescing = &self.groups[slot].coalescing;
        let (term, asked, members) = (coalescing.term, coalescing.asked, coalescing.members.clone());
        let asked = members.iter().flat_map(|members| members_at(members, asked));
        self.send_releases(slot, term, asked.filter(|member| member.node == node));
    }

    /// Drops a local leader's agreements with its followers on `node`.
    fn forget_coalesced(&mut self, slot: Slot, node: NodeId) {
        let after = self.heartbeats.number;
        let coalescing = &mut self.groups[slot].coalescing;
        if let Some(members) = &coalescing.members {
            let of_node = members.members().iter().enumerate().filter(|(_, member)| member.node == node);
            let lost: u32 = of_node.map(|(index, _)| 1 << index).sum();
            coalescing.seats &= !lost;
            coalescing.asked &= !lost;
            coalescing.commit_known &= !lost;
        }
        coalescing.after = after;
    }

    /// The send time of the last coalesced heartbeat that `member` acknowledged for a group, or zero if the member is not
    /// coalesced.
    pub(in crate::core) fn heard_by_heartbeats(&self, slot: Slot, member: Member) -> Instant {
        let coalescing = &self.groups[slot].coalescing;
        let index = coalescing.members.as_ref().and_then(|members| members.member_index(member.replica));
        let session = index.filter(|index| coalescing.seats & (1 << index) != 0);
        let session = session.and_then(|_| self.session_with(member.node, slot));
        session.map_or(Instant(0), |place| self.heartbeats.sessions[place].acked)
    }

    /// The session with the core of a node that hosts a group.
    pub(in crate::core) fn session_with(&self, node: NodeId, slot: Slot) -> Option<usize> {
        let core = self.links.core_hosting(node, self.groups[slot].raft.group())?;
        self.heartbeats.find(node, core)
    }
}

pub(super) fn members_at(members: &Configuration, bits: u32) -> impl Iterator<Item = Member> + '_ {
    members.members().iter().enumerate().filter(move |(index, _)| bits & (1 << index) != 0).map(|(_, member)| *member)
}

/// The member index of the follower that a frame from `node` names, if that replica is on that node.
fn member_index_on(members: &Configuration, coalesced: &CoalescedGroup, node: NodeId) -> Option<usize> {
    members.member_index(coalesced.replica).filter(|&index| members.members()[index].node == node)
}
