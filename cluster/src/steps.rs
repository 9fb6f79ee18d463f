//! Chooses a leader's next membership change towards a group's wanted nodes. This module performs no I/O. A
//! [`Cluster`](crate::Cluster) uses it automatically, and your own placement service can use it too.
//!
//! A step must never make a group less tolerant of failures, unless the operator has lowered the number of replicas.
//! New replicas therefore catch up as learners, and a single joint change then exchanges the old voters for the new
//! ones. Adding a voter and removing another afterwards would not do: in between, three voters would be four, and the
//! group would depend on the new node although the old majority is intact.

use raftyard_node::entries::LogIndex;
use raftyard_node::requests::MemberChange;
use raftyard_node::status::{GroupStatus, PeerStatus};
use raftyard_node::{Configuration, Member, NodeId, ReplicaId};

/// An action of a group's leader.
#[derive(Debug, PartialEq, Eq)]
pub enum Step {
    /// Add a learner on this node.
    Add(NodeId),
    /// Change the members, if the configuration is still the one that the step was chosen for.
    Change(Vec<MemberChange>),
    /// Transfer the leadership to this node.
    Transfer(NodeId),
}

/// A group as its leader sees it. Its configuration is committed and not joint.
#[derive(Clone, Copy, Debug)]
pub struct Group<'a> {
    /// The leader's status.
    pub status: &'a GroupStatus,
    /// The nodes that should host the group, the preferred leader first. The list must not be empty.
    pub wanted: &'a [NodeId],
    /// The nodes that are running, and that know of the group's wanted nodes.
    pub agreeing: &'a [NodeId],
    /// The commit index of a moment ago. A learner that has reached it has caught up.
    pub committed: LogIndex,
    /// Whether other nodes may get a replica or a vote.
    pub may_share: bool,
}

/// The knowledge about the nodes with which a move keeps a group spread over the zones, and chooses its next leader.
#[derive(Clone, Copy)]
pub(crate) struct Zones<'a> {
    /// Returns whether two nodes are in the same zone.
    pub(crate) share_zone: &'a dyn Fn(NodeId, NodeId) -> bool,
    /// Returns whether a node is not expected to return once it has stopped.
    pub(crate) is_given_up: &'a dyn Fn(NodeId) -> bool,
    /// Returns whether a node hands over every leadership that it receives.
    pub(crate) is_draining: &'a dyn Fn(NodeId) -> bool,
}

impl Group<'_> {
    /// Returns the next step towards the wanted nodes. `may_add` is false while too many learners are catching up.
    #[must_use]
    pub fn next_step(&self, may_add: bool) -> Option<Step> {
        let zones = Zones { share_zone: &|_, _| false, is_given_up: &|_| false, is_draining: &|_| false };
        self.next_step_in_zones(may_add, zones)
    }

    /// Like [`next_step`](Group::next_step), but a move that needs several exchanges stays spread over the zones.
    pub(crate) fn next_step_in_zones(&self, may_add: bool, zones: Zones<'_>) -> Option<Step> {
        self.remove_stale_learners()
            .or_else(|| self.add_learner().filter(|_| may_add && self.may_share))
            .or_else(|| self.prefer(self.voter_on(self.wanted[0])?))
            .or_else(|| self.change_voters(zones).filter(|_| self.may_share))
    }

    /// Returns whether a learner on a running node is still receiving the group's data.
    #[must_use]
    pub fn has_learner_catching_up(&self) -> bool {
        let mut learners = self.status.configuration.learners();
        learners.any(|learner| self.agreeing.contains(&learner.node) && !self.is_ready(&learner))
    }

    fn remove_stale_learners(&self) -> Option<Step> {
        let configuration = &self.status.configuration;
        let unwanted = configuration.learners().find(|learner| !self.is_wanted(learner));
        // A stored configuration may promote a learner automatically, which would add a voter without removing one.
        let promoting = configuration.promoting().next().filter(|_| self.voters() >= self.wanted.len());
        let change = unwanted.map(remove).or(promoting.map(|learner| MemberChange::Demote(learner.replica)))?;
        Some(Step::Change(vec![change]))
    }

    fn add_learner(&self) -> Option<Step> {
        let is_missing = |id: &NodeId| self.status.configuration.members().iter().all(|member| member.node != *id);
        self.wanted.iter().copied().find(|id| is_missing(id) && self.agreeing.contains(id)).map(Step::Add)
    }

    fn prefer(&self, voter: Member) -> Option<Step> {
        let change = MemberChange::PreferLeader(voter.replica);
        (self.status.preferred_leader != Some(voter.node)).then(|| Step::Change(vec![change]))
    }

    fn change_voters(&self, zones: Zones<'_>) -> Option<Step> {
        let configuration = &self.status.configuration;
        // The library promotes the other learners, once their state machines have caught up.
        let can_vote = |learner: &Member| self.is_ready(learner) && !configuration.is_promoting(learner.replica);
        let ready: Vec<Member> = configuration.learners().filter(can_vote).collect();
        let surplus: Vec<Member> = configuration.voters().filter(|voter| !self.is_wanted(voter)).collect();
        let staying = configuration.voters().filter(|voter| self.is_wanted(voter) && self.is_ready(voter));
        if staying.count() + ready.len() < self.wanted.len() {
            return self.repair(&ready, &surplus, zones).or_else(|| self.leave_cut_link(&ready, &surplus, zones));
        }
        if surplus.iter().all(|voter| voter.replica != self.status.replica) {
            // A healthy voter may leave only after a conclusive comparison, which a lost voter can prevent.
            let healthy = surplus.iter().filter(|voter| is_healthy(self.status, voter.replica)).count();
            let is_mixed = (1..surplus.len()).contains(&healthy);
            let repair = self.repair(&ready, &surplus, zones).filter(|_| is_mixed);
            return repair.or_else(|| exchange(&ready, &surplus));
        }
        self.repair(&ready, &surplus, zones).or_else(|| self.hand_over(&ready, &surplus, zones))
    }

    /// The changes that help even if the group cannot have all of its wanted voters yet. A healthy voter stays.
    fn repair(&self, ready: &[Member], surplus: &[Member], zones: Zones<'_>) -> Option<Step> {
        // Without a majority, a change could commit only after a voter has returned, and it might remove that voter.
        if !self.has_majority() {
            return None;
        }
        let down: Vec<Member> =
            surplus.iter().copied().filter(|voter| !is_healthy(self.status, voter.replica)).collect();
        let (voters, pairs) = (self.voters(), ready.len().min(down.len()));

        // A voter that may return keeps its zone represented until the move's other learners are ready.
        let awaits_learner =
            |node: &NodeId| self.voter_on(*node).is_none() && ready.iter().all(|own| own.node != *node);
        let is_last_exchange = !self.wanted.iter().any(awaits_learner);
        let may_crowd = |node| is_last_exchange || (zones.is_given_up)(node);

        if pairs > 0 {
            return self.exchange_pairs(pairs, ready, &down, zones, &may_crowd);
        }

        // An even number of voters needs a larger majority than one voter fewer, and tolerates no more failures.
        if !down.is_empty() && (voters > self.wanted.len() || voters % 2 == 0) {
            let is_dispensable = |voter: &&Member| may_crowd(voter.node) || !self.is_alone_in_zone(voter.node, zones);
            let removed = down.iter().find(is_dispensable)?;
            return exchange(&[], &[*removed]);
        }

        let room = ready.len().min(self.wanted.len().saturating_sub(voters));
        let promoted = (1..=room).rfind(|count| (voters + count) % 2 == 1)?;
        exchange(&ready[..promoted], &[])
    }

    /// Hands over early if the leader must leave, and receives nothing from a wanted voter whose node is running. The
    /// link between the two may be cut, and only another leader could then complete the move.
    fn leave_cut_link(&self, ready: &[Member], surplus: &[Member], zones: Zones<'_>) -> Option<Step> {
        let leader = surplus.iter().copied().find(|voter| voter.replica == self.status.replica)?;
        let is_cut_off = |voter: Member| {
            let is_silent = |peer: &PeerStatus| !peer.reachable || peer.down_for.is_some();
            let is_running = self.agreeing.contains(&voter.node);
            let peer = self.status.peers.iter().find(|peer| peer.replica == voter.replica);
            is_running && self.is_wanted(&voter) && peer.is_some_and(is_silent)
        };

        let voters = || self.status.configuration.voters();
        if !self.has_majority() || !voters().any(is_cut_off) {
            return None;
        }

        // A change of the leader would abort the copy for a member that is still catching up.
        let can_wait =
            |member: Member| self.is_ready(&member) || voters().any(|voter| voter == member && is_cut_off(voter));
        let member_on = |node: &NodeId| self.status.configuration.member_on(*node);
        if !self.wanted.iter().all(|node| member_on(node).is_some_and(can_wait)) {
            return None;
        }

        let may_lead = |member: &Member| self.is_wanted(member) && !(zones.is_draining)(member.node);
        if let Some(successor) = self.ready_voters().find(may_lead) {
            return Some(Step::Transfer(successor.node));
        }

        // A learner needs a vote before it can take over. Removing the leader costs an election, so that comes last.
        let successors: Vec<Member> = ready.iter().copied().filter(may_lead).collect();
        let others: Vec<Member> = surplus.iter().copied().filter(|voter| *voter != leader).collect();
        let replace = |voters: &[Member]| self.exchange_pairs(1, &successors, voters, zones, &|_| false);
        replace(&others).or_else(|| replace(&[leader]))
    }

    /// Moves the leadership to a wanted node. A leader that removed itself would leave the group to an election.
    fn hand_over(&self, ready: &[Member], surplus: &[Member], zones: Zones<'_>) -> Option<Step> {
        // A draining node would return the leadership before it has taken a step.
        let may_lead = |member: &Member| !(zones.is_draining)(member.node);

        if let Some(successor) = self.wanted.iter().filter_map(|id| self.voter_on(*id)).find(may_lead) {
            // The library would return the leadership to the preferred leader. If the first wanted node has a voter,
            // that voter must stay preferred, or the next step would undo this one.
            let preference = self.prefer(successor).filter(|_| self.voter_on(self.wanted[0]).is_none());
            return preference.or(Some(Step::Transfer(successor.node)));
        }
        let Some(learner) = ready.iter().copied().find(may_lead) else { return exchange(ready, surplus) };

        // No current voter can take over, so a learner must be promoted first. If all other voters should stay, there
        // is no voter to remove in exchange.
        let others: Vec<Member> =
            surplus.iter().copied().filter(|voter| voter.replica != self.status.replica).collect();
        self.exchange_pairs(1, ready, &others, zones, &|_| true).or_else(|| exchange(&[learner], &[]))
    }

    /// Exchanges up to `count` of the `surplus` voters for learners, so that the fewest voters share a zone. Voters
    /// that are given up leave first. `may_crowd` returns whether the exchange of a node's voter may make more voters
    /// share a zone.
    fn exchange_pairs(
        &self,
        count: usize,
        ready: &[Member],
        surplus: &[Member],
        Zones { share_zone, is_given_up, .. }: Zones<'_>,
        may_crowd: &dyn Fn(NodeId) -> bool,
    ) -> Option<Step> {
        let mut promoted = Vec::new();
        let mut removed = Vec::new();

        for _ in 0..count {
            let added_mates = |(new, old): &(Member, Member)| -> i32 {
                let voters = self.status.configuration.voters().chain(promoted.iter().copied());
                let kept = voters.filter(|voter| voter != old && !removed.contains(voter)).map(|voter| voter.node);
                kept.map(|node| i32::from(share_zone(node, new.node)) - i32::from(share_zone(node, old.node))).sum()
            };
            let pairs = ready.iter().flat_map(|new| surplus.iter().map(|old| (*new, *old)));
            let unused = pairs.filter(|(new, old)| !promoted.contains(new) && !removed.contains(old));
            let allowed = unused.filter(|pair| added_mates(pair) <= 0 || may_crowd(pair.1.node));

            let best = allowed.min_by_key(|pair| (!is_given_up(pair.1.node), added_mates(pair)));
            let Some((new, old)) = best else { break };
            promoted.push(new);
            removed.push(old);
        }
        exchange(&promoted, &removed)
    }

    /// Returns whether a voter's node has a zone, and no other voter is in that zone.
    fn is_alone_in_zone(&self, node: NodeId, zones: Zones<'_>) -> bool {
        let voters_in_zone = self.status.configuration.voters().filter(|voter| (zones.share_zone)(voter.node, node));
        voters_in_zone.count() == 1
    }

    fn voters(&self) -> usize {
        self.status.configuration.voters().count()
    }

    fn ready_voters(&self) -> impl Iterator<Item = Member> {
        self.status.configuration.voters().filter(|voter| self.is_ready(voter))
    }

    fn has_majority(&self) -> bool {
        self.ready_voters().count() * 2 > self.voters()
    }

    fn voter_on(&self, node: NodeId) -> Option<Member> {
        self.status.configuration.voters().find(|voter| voter.node == node)
    }

    fn is_wanted(&self, member: &Member) -> bool {
        self.wanted.contains(&member.node)
    }

    /// Returns whether the group may depend on a member for its majority.
    fn is_ready(&self, member: &Member) -> bool {
        // A voter may lag, but a voter that has acknowledged nothing may not have a replica at all.
        let is_voter = self.status.configuration.is_voter(member.replica);
        let needed = if is_voter { LogIndex(1) } else { self.committed.max(self.status.configuration_index) };
        let has_log = member.replica == self.status.replica
            || self.status.peers.iter().any(|peer| peer.replica == member.replica && peer.match_index >= needed);
        has_log && is_healthy(self.status, member.replica) && self.agreeing.contains(&member.node)
    }
}

/// Whether a replica on `node` can serve without any peer.
pub(crate) fn has_only_voter(configuration: &Configuration, node: NodeId) -> bool {
    configuration.voters().map(|voter| voter.node).eq([node])
}

/// Whether a group has a voter on each of these nodes, and no other member.
pub(crate) fn has_only_voters_on(members: &Configuration, nodes: &[NodeId]) -> bool {
    members.members().len() == nodes.len()
        && members.voters().filter(|voter| nodes.contains(&voter.node)).count() == nodes.len()
}

/// Whether a group has exchanged a wanted voter for an unwanted node since the configuration `listed`. Its leader has
/// then completed a move before it learned of the move's cancellation.
pub(crate) fn has_missed_cancellation(listed: &Configuration, current: &Configuration, wanted: &[NodeId]) -> bool {
    let lacks = |members: &Configuration, node: NodeId| members.voters().all(|voter| voter.node != node);

    current.voters().any(|voter| !wanted.contains(&voter.node) && lacks(listed, voter.node))
        && listed.voters().any(|voter| wanted.contains(&voter.node) && lacks(current, voter.node))
}

/// Whether a leader sees a member as healthy. The leader is not among its own peers, and counts as healthy.
pub(crate) fn is_healthy(status: &GroupStatus, replica: ReplicaId) -> bool {
    status.peers.iter().all(|peer| peer.replica != replica || peer.is_healthy())
}

fn remove(member: Member) -> MemberChange {
    MemberChange::Remove(member.replica)
}

/// Promotes learners and removes voters in one change. Returns `None` if there is nothing to change.
fn exchange(promoted: &[Member], removed: &[Member]) -> Option<Step> {
    let promotions = promoted.iter().map(|learner| MemberChange::Promote(learner.replica));
    let changes: Vec<_> = promotions.chain(removed.iter().copied().map(remove)).collect();
    (!changes.is_empty()).then_some(Step::Change(changes))
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::catalog::{NodeState, bootstrap};
    use crate::config::{ClusterConfig, NodeSpec};
    use raftyard_node::GroupId;
    use raftyard_node::entries::Term;
    use raftyard_node::status::RoleName;
    use std::net::{Ipv4Addr, SocketAddr};

    type Id = u64;

    fn members(ids: &[Id]) -> Vec<Member> {
        ids.iter().map(|id| Member { replica: ReplicaId(*id), node: NodeId(*id) }).collect()
    }

    /// A group that node 1 leads. All members have the whole log.
    pub(crate) fn status(voters: &[Id], learners: &[Id], down: Id) -> GroupStatus {
        let configuration = Configuration::with_learners(members(voters), members(learners)).expect("distinct");
        let index = LogIndex(1);
        let peer = |&Member { replica, node }: &Member| PeerStatus {
            replica,
            node,
            match_index: index,
            down_for: None,
            reachable: node.0 != down,
            pending: false,
        };
        GroupStatus {
            group: GroupId(1),
            replica: ReplicaId(1),
            role: RoleName::Leader,
            term: Term(1),
            leader: Some(NodeId(1)),
            preferred_leader: Some(NodeId(1)),
            peers: configuration.members()[1..].iter().map(peer).collect(),
            configuration: configuration.into(),
            configuration_index: index,
            last_index: index,
            durable_index: index,
            commit_index: index,
            applied_index: index,
            failure: None,
        }
    }

    fn step_of(status: &GroupStatus, down: Id, wanted: &[Id]) -> Option<Step> {
        let agreeing: Vec<NodeId> = (1..=9).filter(|id| *id != down).map(NodeId).collect();
        let wanted = &wanted.iter().copied().map(NodeId).collect::<Vec<_>>();
        Group { status, wanted, agreeing: &agreeing, committed: LogIndex(1), may_share: true }.next_step(true)
    }

    fn step(voters: &[Id], learners: &[Id], down: Id, wanted: &[Id]) -> Option<Step> {
        step_of(&status(voters, learners, down), down, wanted)
    }

    fn change(promoted: &[Id], removed: &[Id]) -> Option<Step> {
        exchange(&members(promoted), &members(removed))
    }

    fn three_zones(is_given_up: &dyn Fn(NodeId) -> bool) -> Zones<'_> {
        Zones { share_zone: &|left, right| left.0 % 3 == right.0 % 3, is_given_up, is_draining: &|_| false }
    }

    /// Returns the step of a group whose nodes are all running.
    fn step_while_draining(status: &GroupStatus, wanted: [Id; 3], draining: &[Id]) -> Option<Step> {
        let agreeing = &Vec::from_iter((1..=6).map(NodeId));
        let group = Group { status, wanted: &wanted.map(NodeId), agreeing, committed: LogIndex(1), may_share: true };

        let is_draining = &|node: NodeId| draining.contains(&node.0);
        group.next_step_in_zones(true, Zones { is_draining, ..three_zones(&|_| false) })
    }

    #[test]
    fn a_voter_is_exchanged_for_a_learner_in_one_change() {
        for down in [0, 3] {
            assert_eq!(step(&[1, 2, 3], &[], down, &[1, 2, 4]), Some(Step::Add(NodeId(4))));
            assert_eq!(step(&[1, 2, 3], &[4], down, &[1, 2, 4]), change(&[4], &[3]));
        }
    }

    #[test]
    fn a_partial_exchange_keeps_the_voters_in_different_zones() {
        for (down, expected) in [(0, change(&[5], &[2])), (3, change(&[6], &[3]))] {
            let status = &status(&[1, 2, 3], &[4, 5, 6], down);
            let agreeing = &Vec::from_iter((1..=6).map(NodeId));
            let group = Group { status, wanted: &agreeing[3..], agreeing, committed: LogIndex(1), may_share: true };

            assert_eq!(group.next_step_in_zones(true, three_zones(&|_| false)), expected);
        }
    }

    #[test]
    fn a_partial_exchange_crowds_a_zone_only_to_replace_a_voter_that_is_given_up() {
        // Learner 6 would keep the zone of voter 3, but is still catching up. Learner 5 shares the zone of voter 2.
        let mut status = status(&[1, 2, 3], &[5, 6], 3);
        status.peers[3].match_index = LogIndex(0);

        let agreeing = &Vec::from_iter((1..=6).map(NodeId));
        let wanted = &[1, 5, 6].map(NodeId);
        let group = Group { status: &status, wanted, agreeing, committed: LogIndex(1), may_share: true };

        assert_eq!(group.next_step_in_zones(true, three_zones(&|_| false)), None);
        assert_eq!(group.next_step_in_zones(true, three_zones(&|node| node.0 == 3)), change(&[5], &[3]));
    }

    #[test]
    fn a_restarting_voter_of_four_keeps_its_zone_until_its_learner_is_ready() {
        // Voter 3 is the only voter in its zone. Learner 6 would keep that zone, but is still catching up.
        let mut status = status(&[1, 2, 3, 4], &[6], 3);
        status.peers[3].match_index = LogIndex(0);

        let agreeing = &[1, 2, 4, 6].map(NodeId);
        let group = Group { status: &status, wanted: agreeing, agreeing, committed: LogIndex(1), may_share: true };

        assert_eq!(group.next_step_in_zones(true, three_zones(&|_| false)), None);
        assert_eq!(group.next_step_in_zones(true, three_zones(&|node| node.0 == 3)), change(&[], &[3]));
        assert_eq!(group.next_step(true), change(&[], &[3]), "without zones, the voter leaves at once");
    }

    #[test]
    fn a_leader_that_must_leave_does_not_hand_over_to_a_draining_node() {
        let step_with = |learners: &[Id], wanted: [Id; 3], draining: &[Id]| {
            step_while_draining(&status(&[1, 2, 3], learners, 0), wanted, draining)
        };

        let prefer_third = Some(Step::Change(vec![MemberChange::PreferLeader(ReplicaId(3))]));
        assert_eq!(step_with(&[4], [4, 2, 3], &[2]), prefer_third);
        assert_eq!(step_with(&[4, 5], [5, 3, 4], &[3]), change(&[5], &[2]));
        assert_eq!(step_with(&[4], [4, 2, 3], &[2, 3]), change(&[4], &[]));
        assert_eq!(step_with(&[4], [4, 2, 3], &[2, 3, 4]), change(&[4], &[1]));
    }

    #[test]
    fn a_draining_node_stays_preferred_while_another_voter_takes_over() {
        let mut status = status(&[1, 2, 3], &[4], 0);
        status.preferred_leader = Some(NodeId(2));

        assert_eq!(step_while_draining(&status, [2, 3, 4], &[2]), Some(Step::Transfer(NodeId(3))));
    }

    #[test]
    fn a_leader_that_must_leave_hands_over_if_it_cannot_reach_a_running_voter() {
        let step_with = |learners: &[Id], wanted: [Id; 3], draining: &[Id]| {
            step_while_draining(&status(&[1, 2, 3], learners, 3), wanted, draining)
        };

        assert_eq!(step_with(&[4], [4, 2, 3], &[]), Some(Step::Transfer(NodeId(2))));
        assert_eq!(step_with(&[4, 5], [4, 5, 3], &[]), change(&[5], &[2]));
        assert_eq!(step_with(&[4], [4, 2, 3], &[2]), change(&[4], &[1]));
        assert_eq!(step(&[1, 2, 3], &[4], 3, &[4, 2, 3]), None, "node 3 has stopped");
    }

    #[test]
    fn a_healthy_voter_stays_while_a_wanted_member_is_down() {
        assert_eq!(step(&[1, 2, 3], &[4], 2, &[1, 2, 4]), None);
        assert_eq!(step(&[1, 2, 3], &[4], 4, &[1, 2, 4]), None);
    }

    #[test]
    fn a_voter_that_the_majority_needs_is_not_removed_while_it_is_briefly_unreachable() {
        let mut status = status(&[1, 2, 3], &[], 2);
        status.peers.iter_mut().for_each(|peer| peer.reachable = false);
        assert_eq!(step_of(&status, 2, &[1, 2]), None);
    }

    #[test]
    fn a_healthy_voter_stays_while_a_wanted_voter_has_acknowledged_nothing() {
        let mut status = status(&[1, 2, 3], &[4], 0);
        status.peers[0].match_index = LogIndex(0);
        assert_eq!(step_of(&status, 0, &[1, 2, 4]), None);
    }

    #[test]
    fn a_ready_learner_replaces_a_dead_voter_before_a_restarting_voter() {
        // Voter 3 is dead, and voter 2 is restarting. Learner 8 is ready, and learner 9 is still catching up.
        let mut status = status(&[1, 2, 3, 4, 5], &[8, 9], 3);
        status.peers[0].reachable = false;
        status.peers[5].match_index = LogIndex(0);

        let agreeing = &[1, 4, 5, 8, 9].map(NodeId);
        let group = Group { status: &status, wanted: agreeing, agreeing, committed: LogIndex(1), may_share: true };

        assert_eq!(group.next_step_in_zones(true, three_zones(&|node| node.0 == 3)), change(&[8], &[3]));
    }

    #[test]
    fn a_lost_voter_leaves_before_a_healthy_voter() {
        assert_eq!(step(&[1, 2, 3, 4, 5], &[], 2, &[1, 3, 5]), change(&[], &[2]));
        assert_eq!(step(&[1, 2, 3], &[4, 5], 2, &[1, 4, 5]), change(&[4], &[2]));
        assert_eq!(step(&[1, 2, 3, 4, 5], &[], 0, &[1, 3, 5]), change(&[], &[2, 4]));
    }

    #[test]
    fn a_group_grows_through_odd_numbers_of_voters() {
        assert_eq!(step(&[1], &[2, 3], 3, &[1, 2, 3]), None);
        assert_eq!(step(&[1], &[2, 3], 0, &[1, 2, 3]), change(&[2, 3], &[]));
        assert_eq!(step(&[1], &[2, 3, 4], 5, &[1, 2, 3, 4, 5]), change(&[2, 3], &[]));
    }

    #[test]
    fn a_leaving_voter_that_restarts_keeps_its_zone_until_its_learner_is_ready() {
        let spec = |id: u16| NodeSpec::new(NodeId(id.into()), SocketAddr::from((Ipv4Addr::LOCALHOST, id)));
        let mut head = bootstrap(&ClusterConfig::new(Vec::from_iter((1..=6).map(spec)))).head;
        head.nodes.get_mut(&NodeId(3)).expect("a listed node").state = NodeState::Leaving;

        // Learner 6 would keep the zone of voter 3, but is still catching up. Learner 5 shares the zone of voter 2.
        let mut status = status(&[1, 2, 3], &[5, 6], 3);
        status.peers[3].match_index = LogIndex(0);

        let agreeing = &[1, 2, 4, 5, 6].map(NodeId);
        let wanted = &[1, 5, 6].map(NodeId);
        let group = Group { status: &status, wanted, agreeing, committed: LogIndex(1), may_share: true };

        assert_eq!(group.next_step_in_zones(true, three_zones(&|node| head.is_given_up(node))), None);
    }

    #[test]
    fn the_automatic_promotion_of_an_earlier_version_is_cancelled() {
        let mut status = status(&[1, 2, 3], &[], 3);
        let added = status.configuration.changed(&[MemberChange::AddVoterWhenCaughtUp(members(&[4])[0])]);
        status.configuration = added.expect("a new member").into();
        assert_eq!(step_of(&status, 3, &[1, 2, 4]), Some(Step::Change(vec![MemberChange::Demote(ReplicaId(4))])));
    }
}
