//! What a replica knows about the members of its group: which members are witnesses, and which could take over its leadership.

use super::Replica;
use crate::group::PeerStatus;
use crate::request::ChangeError;
use raftyard_raft::{
    Configuration, ConfigurationError, Instant, LogIndex, Member, MemberChange, NodeId, ReplicaId, Role,
};

/// Maximum number of committed entries that a successor may lack. Proposals wait while it catches up.
const LAG_MAX: u64 = 4096;

/// The core's state for a group that it leads.
#[derive(Debug, Default)]
pub(in crate::core) struct LeaderState {
    /// When this replica became the leader; zero if it does not lead.
    pub(in crate::core) since: Instant,
    /// Whether another node is the preferred leader, according to the configuration at index `members`.
    pub(in crate::core) misplaced: bool,
    members: LogIndex,
    /// The members that have identified themselves as witnesses, as bits by member index in the configuration at `members`.
    witnesses: u32,
    /// Set when a member may no longer be a witness, so `misplaced` must be recomputed.
    stale: bool,
    /// Whether the group is on the list of misplaced leaders. It may be led by the right node by now.
    listed: bool,
}

impl Replica {
    /// Whether this node is a witness of the group. A witness has neither a state machine nor an engine.
    #[inline(always)]
    pub(in crate::core) const fn is_witness(&self) -> bool {
        self.is_witness
    }

    /// The core's state for this replica while it leads.
    #[inline(always)]
    pub(in crate::core) const fn leading(&self) -> &LeaderState {
        &self.leading
    }

    /// Brings the [`LeaderState`] up to date for a leader, which is `misplaced` if it should hand over to another node. Returns
    /// whether the caller has to add it to the list of misplaced leaders.
    pub(in crate::core) fn note_leadership(&mut self, now: Instant, misplaced: bool) -> bool {
        let (known, members) = (&self.leading, self.raft.configuration_index());
        let since = if known.since == Instant(0) { now.max(Instant(1)) } else { known.since };
        let witnesses = if members == known.members { known.witnesses } else { self.witnesses_after_change() };
        let was_listed = known.listed;
        self.leading =
            LeaderState { since, misplaced, members, witnesses, stale: false, listed: was_listed || misplaced };
        misplaced && !was_listed
    }

    /// Resets the [`LeaderState`] of a replica that no longer leads on this core. Its row stays on the list of misplaced leaders.
    pub(in crate::core) fn forget_leadership(&mut self) {
        self.leading = LeaderState { listed: self.leading.listed, ..LeaderState::default() };
    }

    /// Notes that the replica was taken off the list of misplaced leaders. Returns whether it counted as misplaced.
    pub(in crate::core) fn leave_misplaced_list(&mut self) -> bool {
        self.leading.listed = false;
        std::mem::take(&mut self.leading.misplaced)
    }

    /// Takes the place of the row's previous replica on the list of misplaced leaders.
    pub(in crate::core::group) fn inherit_misplaced_listing(&mut self, before: &mut Replica) {
        self.leading.listed = std::mem::take(&mut before.leading.listed);
    }

    /// Notes that the followers on `node` are witnesses.
    pub(in crate::core) fn note_witness(&mut self, node: NodeId) {
        self.leading.witnesses |= self.followers_on(node);
    }

    /// Whether the replica runs and is the leader of its group.
    #[inline]
    pub(in crate::core) fn leads(&self) -> bool {
        self.runs() && self.raft.role() == Role::Leader
    }

    /// Whether the [`LeaderState`] is out of date, because the replica has gained or lost its leadership, or leads other members.
    #[inline]
    pub(in crate::core) fn has_leadership_changed(&self) -> bool {
        let (leads, known) = (self.leads(), &self.leading);
        leads != (known.since != Instant(0))
            || (leads && (known.stale || self.raft.configuration_index() != known.members))
    }

    /// Whether a member has identified itself as a witness.
    pub(in crate::core) fn knows_as_witness(&self, replica: ReplicaId) -> bool {
        let node = self.raft.configuration().node_of(replica);
        node.is_some_and(|node| self.leading.witnesses & self.followers_on(node) != 0)
    }

    /// The known witnesses as bits of the current configuration, while `LeaderState::witnesses` still refers to an earlier one.
    fn witnesses_after_change(&self) -> u32 {
        if self.leading.witnesses == 0 {
            return 0;
        }
        let before = self.raft.base_at(self.leading.members.max(self.raft.base().position.index));
        let Some(before) = before.filter(|before| before.configuration_index == self.leading.members) else { return 0 };
        let members = before.configuration.members().iter().enumerate();
        let witnesses = members.filter(|(index, _)| self.leading.witnesses & 1 << index != 0);
        witnesses
            .filter_map(|(_, member)| self.raft.configuration().member_index(member.replica))
            .map(|index| 1 << index)
            .sum()
    }

    /// Forgets that `node` is a witness, because it may have restarted with other options. If it still is one, it reports that
    /// again.
    pub(in crate::core) fn forget_witness(&mut self, node: NodeId) {
        if self.leading.witnesses != 0 {
            let there = self.leading.witnesses & self.followers_on(node);
            self.leading.witnesses &= !there;
            self.leading.stale |= there != 0;
        }
    }

    /// The members on `node`, as bits of `LeaderState::witnesses`. Zero while that mask refers to another configuration.
    pub(in crate::core) fn followers_on(&self, node: NodeId) -> u32 {
        if self.raft.role() != Role::Leader || self.leading.members != self.raft.configuration_index() {
            return 0;
        }
        let members = self.raft.configuration().members().iter().enumerate();
        members.filter(|(_, member)| member.node == node).map(|(index, _)| 1 << index).sum()
    }

    /// Whether a follower is a voter with data whose log is close enough to this leader's log for a transfer.
    pub(in crate::core) fn could_hand_over_to(&self, peer: &PeerStatus) -> bool {
        let keeps_up = peer.match_index.0 > 0 && peer.match_index.0 + LAG_MAX >= self.raft.commit().0;
        keeps_up && self.raft.configuration().keeps_vote(peer.replica) && !self.knows_as_witness(peer.replica)
    }

    /// Rejects a change after which all voters would be witnesses. A member that has not replied to this leader yet may be a
    /// witness too, so the caller has to try again if the change leaves no other voter. The leader cannot know whether a
    /// member that the change adds is a witness.
    pub(in crate::core) fn check_data_voter_remains(&self, changes: &[MemberChange]) -> Result<(), ChangeError> {
        let changed =
            self.raft.may_change_membership().ok().and_then(|()| self.raft.configuration().changed(changes).ok());
        let Some(changed) = changed else { return Ok(()) };
        let is_witness = |member: Member| match member.replica == self.raft.replica() {
            true => self.is_witness,
            false => self.knows_as_witness(member.replica),
        };
        let is_silent = |member| self.raft.peers().any(|peer| peer.member == member && peer.matched == LogIndex(0));
        if changed.voters().all(is_witness) {
            Err(ChangeError::Configuration(ConfigurationError::Empty))
        } else if changed.voters().all(|member| is_witness(member) || is_silent(member)) {
            Err(ChangeError::NoCommitYet)
        } else {
            Ok(())
        }
    }

    /// The group's leader, if that is not this replica.
    pub(in crate::core) fn other_leader(&self) -> Option<Member> {
        self.raft.leader().filter(|leader| leader.replica != self.raft.replica())
    }

    /// Whether the replica knows that its removal from the group is committed. A replica that was removed before it received
    /// any configuration knows this only from its leader.
    #[inline]
    pub(in crate::core) fn is_former_member(&self) -> bool {
        self.raft.is_former_member() || self.removed_by_leader && self.raft.is_removed()
    }
}

/// The last configuration that a removed replica knows, excluding that replica.
pub(in crate::core) fn members_without(known: &Configuration, replica: ReplicaId) -> Configuration {
    let known = if known.is_joint() { known.left() } else { known.clone() };
    match known.member_index(replica) {
        Some(_) => known.changed(&[MemberChange::Remove(replica)]).unwrap_or_else(|_| Configuration::joining()),
        None => known,
    }
}
