//! A group's members and quorums: voters, learners, and the two voter sets of a joint configuration (Raft paper, section 6). This
//! module contains only values. `membership` decides when they may change.
//!
//! A *member index* is a position in the sorted list of members. Sets of members are bit masks by member index.

use crate::types::{Member, NodeId, ReplicaId};
use alloc::boxed::Box;
use alloc::vec::Vec;

/// The voters and learners of a group.
///
/// A joint configuration has an old and a new set of voters, and every decision needs a majority of both sets (Raft
/// paper, section 6).
///
/// Every configuration satisfies these invariants:
///
/// - It has at most [`Configuration::MEMBERS_MAX`] members, sorted by replica id.
/// - Replica ids are unique, and no replica id or node id is zero.
/// - It lists at most one member per node. The exception is a joint configuration, which may list both a member that is
///   being removed and its replacement on the same node.
/// - It has at least one voter. The only exception is the empty configuration of a [joining](Configuration::joining)
///   replica.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Configuration {
    members: Box<[Member]>,
    /// The voters, as a bit mask by member index. In a joint configuration, this is the new set.
    pub(crate) voters: u32,
    /// The old set of voters. It is empty unless the configuration is joint.
    pub(crate) outgoing: u32,
    /// The outgoing voters that stay in the group as learners.
    pub(crate) demoted: u32,
    /// The learners that are promoted as soon as they have caught up.
    pub(crate) promoting: u32,
    /// The highest replica id that this group ever had.
    highest: ReplicaId,
    /// The node of the preferred leader, or zero if there is none. That node always hosts a member.
    preferred: NodeId,
}

/// A member's voting status.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Vote {
    No,
    WhenCaughtUp,
    Yes,
}

impl Vote {
    /// Looks up the status of `member_index` in the two bit masks.
    fn of(member_index: usize, voters: u32, promoting: u32) -> Vote {
        match 1 << member_index {
            bit if voters & bit != 0 => Vote::Yes,
            bit if promoting & bit != 0 => Vote::WhenCaughtUp,
            _ => Vote::No,
        }
    }
}

const _: () = assert!(Configuration::MEMBERS_MAX <= u32::BITS as usize, "members are counted in bits of a u32");

#[cfg(feature = "serde")]
impl serde::Serialize for Configuration {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        use serde::ser::SerializeStruct;
        let mut members = serializer.serialize_struct("Configuration", 5)?;
        members.serialize_field("voters", &self.voters().collect::<Vec<_>>())?;
        members.serialize_field("outgoing", &self.outgoing().collect::<Vec<_>>())?;
        members.serialize_field("learners", &self.learners().collect::<Vec<_>>())?;
        members.serialize_field("promoting", &self.promoting().collect::<Vec<_>>())?;
        members.serialize_field("preferred_leader", &self.preferred_leader())?;
        members.end()
    }
}

/// One change to a group's membership.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum MemberChange {
    /// Adds a replica that votes immediately. The new voter can delay commits until it has caught up, so prefer
    /// [`AddVoterWhenCaughtUp`](MemberChange::AddVoterWhenCaughtUp).
    AddVoter(Member),
    /// Adds a learner that the leader promotes automatically once it has caught up (Raft thesis, section 4.2.1).
    ///
    /// The membership change completes when the learner has been added, without waiting for the promotion. The pending
    /// promotion survives leader changes. To cancel the promotion, [demote](MemberChange::Demote) the learner.
    AddVoterWhenCaughtUp(Member),
    /// Adds a learner, which receives the log but does not vote.
    AddLearner(Member),
    /// Promotes a learner to a voter.
    Promote(ReplicaId),
    /// Demotes a voter to a learner.
    Demote(ReplicaId),
    /// Removes a replica permanently.
    Remove(ReplicaId),
    /// Makes this voter's node the preferred leader. Whenever that node is available, it leads the group. The
    /// preference lasts as long as the node hosts a member of the group.
    PreferLeader(ReplicaId),
}

/// The reason why a new, changed or decoded configuration is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ConfigurationError {
    /// There would be no voter, or all voters would be witnesses.
    #[error("a group needs at least one voter that is not a witness")]
    Empty,
    /// There would be more than [`Configuration::MEMBERS_MAX`] members.
    #[error("a group can have at most {max} members, but this group would have {count}; during a change, both old \
         and new members count", max = Configuration::MEMBERS_MAX)]
    TooMany {
        /// The number of members.
        count: usize,
    },
    /// A replica or node id is zero.
    #[error("replica and node ids start at 1")]
    ZeroId,
    /// A replica id appears more than once.
    #[error("replica {0} is listed twice")]
    ReplicaTwice(ReplicaId),
    /// One node would hold two replicas.
    #[error("node {0} would hold two replicas of one group")]
    NodeTwice(NodeId),
    /// The id of a new replica is too low, so an earlier replica may have had the same id.
    #[error("replica id {replica} may have been used before; new replica ids start at {}", .highest.0 + 1)]
    ReplicaIdUsed {
        /// The rejected id.
        replica: ReplicaId,
        /// The highest replica id that the group has ever used.
        highest: ReplicaId,
    },
    /// There is no such member.
    #[error("replica {0} is not a member")]
    NotMember(ReplicaId),
    /// The replica cannot be promoted, because it is already a voter.
    #[error("replica {0} is already a voter")]
    NotLearner(ReplicaId),
    /// The change requires a voter, but the replica is not a voter.
    #[error("replica {0} is not a voter")]
    NotVoter(ReplicaId),
    /// The request would change nothing.
    #[error("there is nothing to change")]
    Unchanged,
    /// The bytes are not a configuration that this version can decode.
    #[error("the bytes are not a configuration that this version can decode")]
    Undecodable,
}

impl Configuration {
    /// Maximum number of members in a group. This counts learners and both voter sets of a joint configuration.
    pub const MEMBERS_MAX: usize = 32;

    /// Creates a configuration that has only voters.
    ///
    /// # Errors
    /// Returns an error if the members violate one of the invariants listed on `Configuration`.
    pub fn new(voters: Vec<Member>) -> Result<Configuration, ConfigurationError> {
        Configuration::with_learners(voters, Vec::new())
    }

    /// Creates a configuration with voters and learners.
    ///
    /// # Errors
    /// Returns an error if the members violate one of the invariants listed on `Configuration`.
    pub fn with_learners(voters: Vec<Member>, learners: Vec<Member>) -> Result<Configuration, ConfigurationError> {
        if voters.is_empty() {
            return Err(ConfigurationError::Empty);
        }
        let with = |vote| move |member| (member, vote);
        let all = voters.into_iter().map(with(Vote::Yes)).chain(learners.into_iter().map(with(Vote::No))).collect();
        Configuration::assemble(all, &[], ReplicaId(0))
    }

    /// Returns the empty configuration. A replica that joins an existing group has this configuration until it learns
    /// the members from the leader.
    #[must_use]
    pub fn joining() -> Configuration {
        let (voters, outgoing, demoted, promoting) = (0, 0, 0, 0);
        let (members, highest, preferred) = (Box::default(), ReplicaId(0), NodeId(0));
        Configuration { members, voters, outgoing, demoted, promoting, highest, preferred }
    }

    /// Makes `node` the preferred leader. If `node` hosts no member, the result has no preferred leader.
    #[must_use]
    pub fn preferring(mut self, node: NodeId) -> Configuration {
        self.preferred = self.member_on(node).map_or(NodeId(0), |member| member.node);
        self
    }

    /// Returns the node that was explicitly set as the preferred leader. The replica on that node may currently be a
    /// learner.
    #[must_use]
    pub fn preferred_leader(&self) -> Option<NodeId> {
        (self.preferred.0 != 0).then_some(self.preferred)
    }

    /// Returns the number that represents the preferred leader in an encoded configuration. The number is 1 for the
    /// first entry in [`members`](Configuration::members), 2 for the second, and so on. Zero means that there is no
    /// preferred leader.
    #[must_use]
    pub fn preferred_position(&self) -> u8 {
        let member_index = self.member_on(self.preferred).and_then(|member| self.member_index(member.replica));
        member_index.map_or(0, |member_index| u8::try_from(member_index + 1).expect("at most MEMBERS_MAX members"))
    }

    /// Sets the preferred leader from the value that [`preferred_position`](Configuration::preferred_position) returns.
    /// Returns `None` if `place` exceeds the number of members, or if `preferred_position` would return a different number
    /// for that member's node.
    #[must_use]
    pub fn preferring_position(self, place: u8) -> Option<Configuration> {
        let Some(member_index) = usize::from(place).checked_sub(1) else { return Some(self) };
        let node = self.members.get(member_index)?.node;
        Some(self.preferring(node)).filter(|configuration| configuration.preferred_position() == place)
    }

    /// Moves an existing member to `member.node`, which must not have a member yet.
    pub(crate) fn set_node(&mut self, member: Member) {
        let (member_index, before) = self.find(member.replica).expect("the replica is a member");
        self.members[member_index] = member;

        if self.preferred == before.node {
            self.preferred = member.node;
        }
    }

    /// Returns all members, sorted by replica id.
    #[must_use]
    pub fn members(&self) -> &[Member] {
        &self.members
    }

    /// Returns the voters. In a joint configuration, returns the new set of voters.
    pub fn voters(&self) -> impl Iterator<Item = Member> + '_ {
        self.pick(self.voters)
    }

    /// Returns the old set of voters of a joint configuration. It is empty for any other configuration.
    pub fn outgoing(&self) -> impl Iterator<Item = Member> + '_ {
        self.pick(self.outgoing)
    }

    /// Returns the learners, which receive the log but do not vote.
    pub fn learners(&self) -> impl Iterator<Item = Member> + '_ {
        self.pick(!(self.voters | self.outgoing))
    }

    /// Returns the learners that will be promoted automatically once they have caught up.
    pub fn promoting(&self) -> impl Iterator<Item = Member> + '_ {
        self.pick(self.promoting)
    }

    /// Returns whether this is a joint configuration, in which every decision needs two majorities.
    #[must_use]
    pub fn is_joint(&self) -> bool {
        self.outgoing != 0
    }

    /// Returns whether the configuration has no members, as for a joining replica.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.members.is_empty()
    }

    /// Returns whether `replica` is a voter. In a joint configuration, both old and new voters count.
    #[must_use]
    pub fn is_voter(&self, replica: ReplicaId) -> bool {
        self.member_index(replica).is_some_and(|member_index| (self.voters | self.outgoing) & (1 << member_index) != 0)
    }

    /// Returns whether `replica` will be a voter after the group leaves the joint configuration.
    #[must_use]
    pub fn keeps_vote(&self, replica: ReplicaId) -> bool {
        self.member_index(replica).is_some_and(|member_index| self.voters & (1 << member_index) != 0)
    }

    /// Returns whether `replica` is a learner.
    #[must_use]
    pub fn is_learner(&self, replica: ReplicaId) -> bool {
        self.member_index(replica).is_some() && !self.is_voter(replica)
    }

    /// Returns whether `replica` is a learner that will be promoted automatically once it has caught up.
    #[inline]
    #[must_use]
    pub fn is_promoting(&self, replica: ReplicaId) -> bool {
        self.member_index(replica).is_some_and(|member_index| self.promoting & (1 << member_index) != 0)
    }

    /// Returns the position of `replica` in [`members`](Configuration::members).
    #[must_use]
    #[inline]
    pub fn member_index(&self, replica: ReplicaId) -> Option<usize> {
        self.find(replica).map(|(member_index, _)| member_index)
    }

    /// Returns the member index and the member of `replica`.
    #[inline(always)]
    pub(crate) fn find(&self, replica: ReplicaId) -> Option<(usize, Member)> {
        // Groups are small, so a scan is faster than a binary search. Most have three members, which need no loop.
        match *self.members {
            [first, _, _] if first.replica == replica => Some((0, first)),
            [_, second, _] if second.replica == replica => Some((1, second)),
            [_, _, third] if third.replica == replica => Some((2, third)),
            _ => self.members.iter().copied().enumerate().find(|(_, member)| member.replica == replica),
        }
    }

    /// Returns the node that hosts `replica`.
    #[must_use]
    #[inline]
    pub fn node_of(&self, replica: ReplicaId) -> Option<NodeId> {
        self.find(replica).map(|(_, member)| member.node)
    }

    /// Returns the member on `node`. While a membership change replaces the node's replica, the configuration lists
    /// both the old and the new replica. This method then returns the new replica.
    #[must_use]
    pub fn member_on(&self, node: NodeId) -> Option<Member> {
        let mut on_node = self.members.iter().enumerate().filter(|(_, m)| m.node == node);
        let first = on_node.next()?;
        let stays = |member_index: usize| !self.leaving() & (1 << member_index) != 0;
        let other = on_node.next().filter(|&(member_index, _)| stays(member_index) && !stays(first.0));
        Some(*other.unwrap_or(first).1)
    }

    /// Returns the highest replica id that the group has ever used. A new replica needs a higher id.
    #[must_use]
    pub fn highest_replica(&self) -> ReplicaId {
        self.highest
    }

    /// Returns the configuration that results from applying all `changes` in one step.
    ///
    /// If the changes add or remove more than one voter in total, the result is a joint configuration. Call
    /// [`left`](Configuration::left) on that result to get the final configuration.
    ///
    /// # Panics
    /// Panics if this configuration is joint.
    ///
    /// # Errors
    /// Returns an error if a change is invalid or the result would violate an invariant.
    ///
    /// Replacing a replica with a new voter on the same node can also fail. A node runs only one replica of a group, so
    /// the new replica cannot start until the change has committed. This method therefore rejects the change if the
    /// group cannot form a majority without the new replica. In that case, add the new replica with
    /// [`AddVoterWhenCaughtUp`](MemberChange::AddVoterWhenCaughtUp), or remove the old replica first.
    pub fn changed(&self, changes: &[MemberChange]) -> Result<Configuration, ConfigurationError> {
        assert!(!self.is_joint(), "a joint configuration cannot be changed");
        if changes.is_empty() {
            return Err(ConfigurationError::Unchanged);
        }
        let mut all: Vec<(Member, Vote)> = self.members.iter().enumerate().map(|(i, &m)| (m, self.vote(i))).collect();
        for (place, change) in changes.iter().enumerate() {
            let replica = change.replica();
            if changes[..place].iter().any(|earlier| earlier.replica() == replica) {
                return Err(ConfigurationError::ReplicaTwice(replica));
            }
            self.apply(change, &mut all)?;
        }
        let preferred = changes.iter().rev().find_map(|change| match change {
            MemberChange::PreferLeader(replica) => self.node_of(*replica),
            _ => None,
        });
        let before: Vec<Member> = self.voters().collect();
        let votes = |member: &Member| all.contains(&(*member, Vote::Yes));
        let gone = before.iter().filter(|member| !votes(member)).count();
        let came = all.iter().filter(|(member, vote)| *vote == Vote::Yes && !before.contains(member)).count();
        let outgoing = if gone + came > 1 { &before[..] } else { &[] };
        let changed = Configuration::assemble(all, outgoing, self.highest)?;
        self.check_shared_nodes(&changed)?;
        Ok(changed.preferring(preferred.unwrap_or(self.preferred)))
    }

    /// Checks that a joint change can commit without the new replicas that replace a replica on the same node. A node hosts only
    /// one replica of a group, and the old replica stays until the change has committed, so the new replica cannot start earlier.
    fn check_shared_nodes(&self, joint: &Configuration) -> Result<(), ConfigurationError> {
        let replaces =
            |member: &&Member| self.member_index(member.replica).is_none() && self.member_on(member.node).is_some();
        let absent = |replica| joint.members.iter().filter(replaces).any(|member| member.replica == replica);
        let voter = joint.members.iter().filter(replaces).find(|member| joint.is_voter(member.replica));
        match voter.filter(|_| joint.is_joint()) {
            Some(member) if !joint.has_quorum(|replica| !absent(replica)) => {
                Err(ConfigurationError::NodeTwice(member.node))
            }
            _ => Ok(()),
        }
    }

    /// Returns the configuration that follows this joint configuration: the new voters and the learners.
    #[must_use]
    pub fn left(&self) -> Configuration {
        let stays = |member_index: usize| !self.leaving() & (1 << member_index) != 0;
        let selected = self.members.iter().enumerate().filter(|(member_index, _)| stays(*member_index));
        let all = selected.map(|(member_index, &member)| (member, self.vote(member_index))).collect();
        let left = Configuration::assemble(all, &[], self.highest)
            .expect("the new voters and the learners are a valid configuration");
        left.preferring(self.preferred)
    }

    /// Returns the configuration that an operator forces on a group that has permanently lost its majority: one voter and any
    /// number of learners.
    ///
    /// # Errors
    ///
    /// Returns an error if the members violate an invariant of the configuration.
    pub(crate) fn forced(&self, voter: Member, learners: Vec<Member>) -> Result<Configuration, ConfigurationError> {
        let highest = self.highest;
        // Existing members keep their ids. A new learner needs an id that has never been used.
        if let Some(used) =
            learners.iter().find(|m| m.replica.0 != 0 && m.replica <= highest && !self.members.contains(m))
        {
            return Err(ConfigurationError::ReplicaIdUsed { replica: used.replica, highest });
        }
        let learners = learners.into_iter().map(|learner| (learner, Vote::No));
        let all = core::iter::once((voter, Vote::Yes)).chain(learners);
        Configuration::assemble(all.collect(), &[], self.highest)
    }

    /// Returns whether a majority of the voters satisfy the predicate `agrees`. A joint configuration needs a majority
    /// of both sets.
    pub fn has_quorum(&self, agrees: impl Fn(ReplicaId) -> bool) -> bool {
        let selected = self.members.iter().enumerate().filter(|(_, member)| agrees(member.replica));
        self.is_quorum(selected.fold(0, |bits, (member_index, _)| bits | 1 << member_index))
    }

    /// Returns whether the given members are a majority. `mask` is a bit mask, in which bit `i` stands for the member
    /// at position `i` in [`members`](Configuration::members). A joint configuration needs a majority of both sets.
    #[must_use]
    pub fn is_quorum(&self, mask: u32) -> bool {
        let is_majority = |half: u32| (mask & half).count_ones() > half.count_ones() / 2;
        is_majority(self.voters) && (self.outgoing == 0 || is_majority(self.outgoing))
    }

    /// Returns the highest value that a majority has reached, in both sets if the configuration is joint. `of` returns the value
    /// for a member index.
    #[inline]
    pub(crate) fn agreed<T: Ord + Copy + Default>(&self, of: impl Fn(usize) -> T) -> T {
        if self.has_three_voters() { median(of(0), of(1), of(2)) } else { self.agreed_by_sorting(of) }
    }

    /// Whether the first three members are the only voters.
    #[inline]
    pub(crate) const fn has_three_voters(&self) -> bool {
        self.voters == 0b111 && self.outgoing == 0
    }

    #[inline(never)]
    fn agreed_by_sorting<T: Ord + Copy + Default>(&self, of: impl Fn(usize) -> T) -> T {
        let half = |mut mask: u32| {
            let mut values = [T::default(); Self::MEMBERS_MAX];
            let count = mask.count_ones() as usize;
            for value in &mut values[..count] {
                *value = of(mask.trailing_zeros() as usize);
                mask &= mask - 1;
            }
            values[..count].sort_unstable_by(|a, b| b.cmp(a));
            values[count / 2]
        };
        match (self.voters, self.outgoing) {
            (0, _) => T::default(),
            (voters, 0) => half(voters),
            (voters, outgoing) => half(voters).min(half(outgoing)),
        }
    }

    /// Returns the mask of the members that leave the group when the joint configuration ends.
    fn leaving(&self) -> u32 {
        self.outgoing & !self.voters & !self.demoted
    }

    fn pick(&self, mask: u32) -> impl Iterator<Item = Member> + '_ {
        self.members
            .iter()
            .enumerate()
            .filter(move |(member_index, _)| mask & (1 << member_index) != 0)
            .map(|(_, member)| *member)
    }

    /// Returns the voting status of the member at `member_index`. In a joint configuration, this is its status in the new set.
    fn vote(&self, member_index: usize) -> Vote {
        Vote::of(member_index, self.voters, self.promoting)
    }

    fn apply(&self, change: &MemberChange, all: &mut Vec<(Member, Vote)>) -> Result<(), ConfigurationError> {
        let known = |all: &[(Member, Vote)], replica| {
            all.iter().position(|(m, _)| m.replica == replica).ok_or(ConfigurationError::NotMember(replica))
        };
        match *change {
            MemberChange::AddVoter(member) => all.push((self.new_member(member)?, Vote::Yes)),
            MemberChange::AddVoterWhenCaughtUp(member) => all.push((self.new_member(member)?, Vote::WhenCaughtUp)),
            MemberChange::AddLearner(member) => all.push((self.new_member(member)?, Vote::No)),
            MemberChange::Promote(replica) => {
                let place = known(all, replica)?;
                if core::mem::replace(&mut all[place].1, Vote::Yes) == Vote::Yes {
                    return Err(ConfigurationError::NotLearner(replica));
                }
            }
            MemberChange::Demote(replica) => {
                let place = known(all, replica)?;
                if core::mem::replace(&mut all[place].1, Vote::No) == Vote::No {
                    return Err(ConfigurationError::NotVoter(replica));
                }
            }
            MemberChange::Remove(replica) => {
                all.remove(known(all, replica)?);
            }
            MemberChange::PreferLeader(replica) => {
                if all[known(all, replica)?].1 != Vote::Yes {
                    return Err(ConfigurationError::NotVoter(replica));
                }
            }
        }
        Ok(())
    }

    /// Checks that a new member's id has never been used.
    fn new_member(&self, member: Member) -> Result<Member, ConfigurationError> {
        let (replica, highest) = (member.replica, self.highest);
        let used = replica <= highest && replica.0 != 0;
        if used { Err(ConfigurationError::ReplicaIdUsed { replica, highest }) } else { Ok(member) }
    }

    /// Builds a configuration from the remaining members with their voting status and, if it is joint, the old set of voters.
    fn assemble(
        mut all: Vec<(Member, Vote)>,
        outgoing: &[Member],
        highest: ReplicaId,
    ) -> Result<Configuration, ConfigurationError> {
        if !all.iter().any(|(_, vote)| *vote == Vote::Yes) {
            return Err(ConfigurationError::Empty);
        }
        all.sort_unstable_by_key(|(m, _)| m.replica);
        for (i, (member, _)) in all.iter().enumerate() {
            check_member(member, all[..i].iter().map(|(m, _)| m))?;
        }
        let mut members: Vec<Member> = all.iter().map(|(m, _)| *m).collect();
        members.extend(outgoing.iter().filter(|old| !all.iter().any(|(m, _)| m == *old)));
        members.sort_unstable_by_key(|m| m.replica);
        if members.len() > Self::MEMBERS_MAX {
            return Err(ConfigurationError::TooMany { count: members.len() });
        }
        let mask_of = |belongs: &dyn Fn(&Member) -> bool| {
            members
                .iter()
                .enumerate()
                .filter(|(_, m)| belongs(m))
                .fold(0, |bits, (member_index, _)| bits | 1u32 << member_index)
        };
        let with = |vote| mask_of(&|m| all.contains(&(*m, vote)));
        let old = mask_of(&|m| outgoing.contains(m));
        let (voters, promoting, demoted) = (with(Vote::Yes), with(Vote::WhenCaughtUp), old & with(Vote::No));
        let highest = members.last().map_or(highest, |last| highest.max(last.replica));
        let (members, preferred) = (members.into(), NodeId(0));
        Ok(Configuration { members, voters, outgoing: old, demoted, promoting, highest, preferred })
    }
}

impl MemberChange {
    /// Returns the replica that this change affects.
    #[must_use]
    pub const fn replica(&self) -> ReplicaId {
        match *self {
            MemberChange::AddVoter(member)
            | MemberChange::AddVoterWhenCaughtUp(member)
            | MemberChange::AddLearner(member) => member.replica,
            MemberChange::Promote(replica)
            | MemberChange::Demote(replica)
            | MemberChange::Remove(replica)
            | MemberChange::PreferLeader(replica) => replica,
        }
    }
}

fn check_member<'a>(member: &Member, mut before: impl Iterator<Item = &'a Member>) -> Result<(), ConfigurationError> {
    if member.replica.0 == 0 || member.node.0 == 0 {
        return Err(ConfigurationError::ZeroId);
    }
    let clash = before.find(|other| other.replica == member.replica || other.node == member.node);
    match clash {
        None => Ok(()),
        Some(other) if other.replica == member.replica => Err(ConfigurationError::ReplicaTwice(member.replica)),
        Some(_) => Err(ConfigurationError::NodeTwice(member.node)),
    }
}

/// The fields of an encoded configuration, before validation.
pub(crate) struct Parts {
    pub(crate) members: Vec<Member>,
    pub(crate) voters: u32,
    pub(crate) outgoing: u32,
    /// A marked outgoing voter stays as a learner. Any other marked member is promoted once it has caught up.
    pub(crate) marked: u32,
    pub(crate) highest: ReplicaId,
    /// The value of [`Configuration::preferred_position`].
    pub(crate) preferred: u8,
}

impl Configuration {
    /// Combines `demoted` and `promoting` in one bit mask. This is unambiguous because an outgoing voter never awaits promotion.
    pub(crate) fn marked(&self) -> u32 {
        assert!(self.demoted & self.promoting == 0, "an outgoing voter never awaits promotion");
        self.demoted | self.promoting
    }
}

impl Parts {
    /// Returns the configuration that these parts describe, or `None` if they violate an invariant.
    pub(crate) fn check(self) -> Option<Configuration> {
        let Parts { members, voters, outgoing, marked, highest, preferred } = self;
        if members.is_empty() {
            let nothing = voters | outgoing | marked == 0 && highest.0 == 0 && preferred == 0;
            return nothing.then(Configuration::joining);
        }
        let is_member = u32::MAX.checked_shr(u32::BITS - u32::try_from(members.len()).ok()?)?;
        if (voters | outgoing | marked) & !is_member != 0 || marked & voters != 0 {
            return None;
        }
        let (demoted, promoting) = (marked & outgoing, marked & !outgoing);
        let leaving = outgoing & !voters & !demoted;
        let pick =
            |mask: u32| members.iter().enumerate().filter(move |(member_index, _)| mask & (1 << member_index) != 0);
        let vote = |member_index| Vote::of(member_index, voters, promoting);
        let all = pick(is_member & !leaving).map(|(member_index, &member)| (member, vote(member_index))).collect();
        let old: Vec<Member> = pick(outgoing).map(|(_, &member)| member).collect();
        let whole = Configuration::assemble(all, &old, highest).ok()?;
        // The parts are valid and canonical only if the rebuilt configuration matches them exactly.
        let same = *whole.members == *members && whole.voters == voters && whole.outgoing == outgoing;
        let old_ids = old.iter().all(|m| m.replica.0 != 0 && m.node.0 != 0);
        let distinct = members.windows(2).all(|pair| pair[0].replica < pair[1].replica);
        let marks = whole.demoted == demoted && whole.promoting == promoting;
        let right = same && old_ids && distinct && marks && whole.highest == highest;
        whole.preferring_position(preferred).filter(|_| right)
    }
}

#[inline]
pub(crate) fn median<T: Ord + Copy>(a: T, b: T, c: T) -> T {
    a.max(b).min(a.min(b).max(c))
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec;

    fn member(id: u64) -> Member {
        Member { replica: ReplicaId(id), node: NodeId(id) }
    }

    fn trio() -> Configuration {
        Configuration::new(vec![member(1), member(2), member(3)]).expect("three members")
    }

    fn ids(members: impl Iterator<Item = Member>) -> Vec<u64> {
        members.map(|m| m.replica.0).collect()
    }

    #[test]
    fn change_that_needs_two_replicas_on_one_node_is_rejected() {
        let on = |id, node| Member { replica: ReplicaId(id), node: NodeId(node) };
        let group = |count| Configuration::new((1..=count).map(|id| on(id, id)).collect()).expect("distinct nodes");
        let replaced = |of: &Configuration, new| of.changed(&[MemberChange::Remove(ReplicaId(2)), new]);
        let refused = Err(ConfigurationError::NodeTwice(NodeId(2)));
        assert_eq!(replaced(&group(2), MemberChange::AddVoter(on(9, 2))), refused, "both are needed at once");
        assert!(replaced(&group(2), MemberChange::AddVoter(on(9, 9))).is_ok(), "another node can have it");
        assert!(replaced(&group(2), MemberChange::AddVoterWhenCaughtUp(on(9, 2))).is_ok(), "one after the other");
        assert!(replaced(&group(3), MemberChange::AddVoter(on(9, 2))).is_ok(), "the others are enough");
    }

    #[test]
    fn changing_more_than_one_voter_needs_a_joint_configuration() {
        let simple = trio().changed(&[MemberChange::AddVoter(member(4))]).expect("one more voter");
        assert!(!simple.is_joint());
        let on_three = Member { replica: ReplicaId(7), node: NodeId(3) };
        let changes = [MemberChange::Remove(ReplicaId(3)), MemberChange::AddVoter(on_three)];
        let joint = trio().changed(&changes).expect("a replacement");
        assert_eq!((ids(joint.voters()), ids(joint.outgoing())), (vec![1, 2, 7], vec![1, 2, 3]));
        assert_eq!(joint.member_on(NodeId(3)), Some(on_three), "the one that stays");
        assert!(joint.is_quorum(0b0011), "1 and 2 are two of three in both halves");
        assert!(!joint.is_quorum(0b1001), "1 and 7 are one of three in the old half");
        let left = joint.left();
        assert_eq!((ids(left.voters()), left.is_joint(), left.highest_replica()), (vec![1, 2, 7], false, ReplicaId(7)));
    }

    #[test]
    fn demoted_voter_is_a_learner_after_the_joint_configuration() {
        let changes = [MemberChange::Demote(ReplicaId(2)), MemberChange::AddVoter(member(4))];
        let joint = trio().changed(&changes).expect("two voters change");
        assert!(joint.is_joint() && joint.is_voter(ReplicaId(2)) && !joint.keeps_vote(ReplicaId(2)));
        assert!(joint.left().is_learner(ReplicaId(2)));
    }

    #[test]
    fn pending_promotion_lasts_until_the_learner_is_promoted_or_demoted() {
        let on_three = Member { replica: ReplicaId(4), node: NodeId(3) };
        let changes = [MemberChange::Remove(ReplicaId(3)), MemberChange::AddVoterWhenCaughtUp(on_three)];
        let two = trio().changed(&changes).expect("a lost replica is replaced");
        assert!(!two.is_joint(), "only one voter changes");
        assert_eq!((ids(two.voters()), ids(two.learners()), ids(two.promoting())), (vec![1, 2], vec![4], vec![4]));
        let joint = [MemberChange::AddVoter(member(5)), MemberChange::Remove(ReplicaId(1))];
        let joint = two.changed(&joint).expect("two voters change");
        assert!(joint.is_joint() && joint.is_promoting(ReplicaId(4)) && joint.left().is_promoting(ReplicaId(4)));
        let promoted = two.changed(&[MemberChange::Promote(ReplicaId(4))]).expect("it votes before it has to");
        assert!(promoted.is_voter(ReplicaId(4)) && !promoted.is_promoting(ReplicaId(4)));
        let stays = two.changed(&[MemberChange::Demote(ReplicaId(4))]).expect("it stays a learner");
        assert!(stays.is_learner(ReplicaId(4)) && !stays.is_promoting(ReplicaId(4)));
    }

    #[test]
    fn leader_preference_lasts_while_its_node_hosts_a_member() {
        let named = trio().preferring(NodeId(3));
        assert_eq!((trio().preferred_leader(), named.preferred_leader()), (None, Some(NodeId(3))));
        let on_three = Member { replica: ReplicaId(4), node: NodeId(3) };
        let renewed = named.changed(&[MemberChange::Remove(ReplicaId(3)), MemberChange::AddVoter(on_three)]);
        let renewed = renewed.expect("a new replica on the same node");
        assert_eq!((renewed.preferred_leader(), renewed.left().preferred_leader()), (Some(NodeId(3)), Some(NodeId(3))));
        let other = named.changed(&[MemberChange::PreferLeader(ReplicaId(2))]).expect("another is named");
        assert_eq!((other.preferred_leader(), other.is_joint()), (Some(NodeId(2)), false));
        let gone = named.changed(&[MemberChange::Remove(ReplicaId(3))]).expect("two stay");
        assert_eq!(gone.preferred_leader(), None);
        let learner = named.changed(&[MemberChange::Demote(ReplicaId(3))]).expect("one stays as a learner");
        let error = ConfigurationError::NotVoter(ReplicaId(3));
        assert_eq!(learner.changed(&[MemberChange::PreferLeader(ReplicaId(3))]), Err(error));
    }

    #[test]
    fn invalid_membership_changes_are_rejected() {
        use MemberChange as C;
        let cases = [
            (vec![], ConfigurationError::Unchanged),
            (vec![C::Remove(ReplicaId(9))], ConfigurationError::NotMember(ReplicaId(9))),
            (vec![C::Promote(ReplicaId(1))], ConfigurationError::NotLearner(ReplicaId(1))),
            (vec![C::Demote(ReplicaId(8))], ConfigurationError::NotMember(ReplicaId(8))),
            (vec![C::AddVoter(member(0))], ConfigurationError::ZeroId),
            (
                vec![C::AddLearner(member(2))],
                ConfigurationError::ReplicaIdUsed { replica: ReplicaId(2), highest: ReplicaId(3) },
            ),
            (
                vec![C::AddVoter(Member { replica: ReplicaId(4), node: NodeId(1) })],
                ConfigurationError::NodeTwice(NodeId(1)),
            ),
            (vec![C::Demote(ReplicaId(1)), C::Remove(ReplicaId(1))], ConfigurationError::ReplicaTwice(ReplicaId(1))),
            ((1..=3).map(|id| C::Remove(ReplicaId(id))).collect(), ConfigurationError::Empty),
            ((1..=3).map(|id| C::Demote(ReplicaId(id))).collect(), ConfigurationError::Empty),
        ];
        for (changes, error) in cases {
            assert_eq!(trio().changed(&changes), Err(error), "{changes:?}");
        }
        let many: Vec<_> = (4..40).map(|id| C::AddLearner(member(id))).collect();
        assert_eq!(trio().changed(&many), Err(ConfigurationError::TooMany { count: 39 }));
    }

    #[test]
    fn removed_replica_id_cannot_be_reused() {
        let two = trio().changed(&[MemberChange::Remove(ReplicaId(3))]).expect("two stay");
        let again = two.changed(&[MemberChange::AddVoter(member(3))]);
        let (replica, highest) = (ReplicaId(3), ReplicaId(3));
        assert_eq!(again, Err(ConfigurationError::ReplicaIdUsed { replica, highest }));
    }

    #[test]
    fn forced_configuration_cannot_reuse_a_replica_id() {
        let two = trio().changed(&[MemberChange::Remove(ReplicaId(3))]).expect("two stay");
        let forced = two.forced(member(1), vec![member(2), member(4)]).expect("one stays, one is new");
        assert_eq!((ids(forced.voters()), ids(forced.learners())), (vec![1], vec![2, 4]));
        let highest = ReplicaId(3);
        let moved = Member { replica: ReplicaId(2), node: NodeId(9) };
        for used in [member(3), moved] {
            let replica = used.replica;
            let error = ConfigurationError::ReplicaIdUsed { replica, highest };
            assert_eq!(two.forced(member(1), vec![used]), Err(error), "{used:?}");
        }
    }

    #[test]
    fn joint_agreement_needs_both_voter_sets() {
        let changes = [MemberChange::Remove(ReplicaId(3)), MemberChange::AddVoter(member(4))];
        let joint = trio().changed(&changes).expect("a replacement");
        // Members: 1, 2, 3, 4.
        assert_eq!(joint.agreed(|member_index| [9, 5, 7, 3][member_index]), 5, "9 5 7 agree on 7, 9 5 3 on 5");
        assert_eq!(Configuration::joining().agreed(|_| 9), 0);
        assert!(!Configuration::joining().is_quorum(u32::MAX));
    }
}
