//! The members and the leader of a group.

use crate::codes::{Code, RAFTYARD_CONFLICT};
use crate::error::{Error, Result};
use crate::node::Node;
use crate::reply::Reply;
use crate::values::{Arena, Slice, array, id_or_zero, node_or_none};
use futures_util::TryFutureExt;
use raftyard_node::entries::LogIndex;
use raftyard_node::errors::{ChangeError, NotProposed, ProposeError};
use raftyard_node::requests::{Changed, MemberChange};
use raftyard_node::status::RoleName;
use raftyard_node::{Bytes, Configuration, GroupConfig, GroupHandle, GroupId, NodeId, ReplicaId};

/// The member votes.
pub const RAFTYARD_MEMBER_VOTER: u32 = 0;
/// The member receives the log, but does not vote.
pub const RAFTYARD_MEMBER_LEARNER: u32 = 1;
/// The member is a learner that the leader promotes once it has caught up.
pub const RAFTYARD_MEMBER_CATCHING_UP: u32 = 2;
/// The member votes only until the joint change in progress completes.
pub const RAFTYARD_MEMBER_OUTGOING: u32 = 3;

/// Adds a learner that the leader promotes once it has caught up. This is the recommended way to add a voter.
pub const RAFTYARD_CHANGE_ADD_VOTER_WHEN_CAUGHT_UP: u32 = 1;
/// Adds a member that votes at once, and can delay commits until it has caught up.
pub const RAFTYARD_CHANGE_ADD_VOTER: u32 = 2;
/// Adds a learner.
pub const RAFTYARD_CHANGE_ADD_LEARNER: u32 = 3;
/// Makes a learner a voter.
pub const RAFTYARD_CHANGE_PROMOTE: u32 = 4;
/// Makes a voter a learner.
pub const RAFTYARD_CHANGE_DEMOTE: u32 = 5;
/// Removes a member permanently.
pub const RAFTYARD_CHANGE_REMOVE: u32 = 6;
/// Makes a voter the preferred leader.
pub const RAFTYARD_CHANGE_PREFER_LEADER: u32 = 7;

/// A member of a group.
#[derive(Clone, Copy, Debug)]
#[repr(C)]
pub struct Member {
    node: u64,
    replica: u64,
    /// A `RAFTYARD_MEMBER_` constant.
    kind: u32,
}

/// The members of a group. There are none while a new replica waits for its leader. This struct can grow.
#[derive(Debug)]
#[repr(C)]
pub struct GroupMembership {
    members: *const Member,
    count: usize,
    /// The index of the entry that contains this membership, or 0 for the initial members.
    index: u64,
    /// The highest replica id that the group has ever used.
    highest_replica: u64,
    /// The node that was explicitly made the preferred leader, or 0.
    preferred_leader: u64,
    /// The data that was proposed with the change. It is empty except in callbacks that apply the change, and in log
    /// entries.
    context: Slice,
    /// Whether this is the first of the two entries that change several voters. Only the first entry has the context.
    is_joint: bool,
}

/// One change of a membership.
#[derive(Clone, Copy, Debug)]
#[repr(C)]
pub struct Change {
    /// A `RAFTYARD_CHANGE_` constant.
    kind: u32,
    node: u64,
    /// The replica id. With 0, a new member gets the next unused id, and any other change applies to the member on
    /// `node`.
    replica: u64,
}

/// Changes the members atomically. This node must be the leader. Every replica receives `context` with the new
/// membership. Unless `expected_index` is null, the request fails with `RAFTYARD_CONFLICT` if the current membership
/// has another index. Sets `index`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftyard_group_change(
    node: Option<&Node>,
    group: u64,
    changes: *const Change,
    count: usize,
    context: Slice,
    expected_index: Option<&u64>,
    reply: Reply,
) -> Code {
    // SAFETY: the caller passes an array of this length.
    let changes = unsafe { array("changes", changes, count) };
    reply.deliver(node, |node| {
        let changes = bounded(changes?)?.to_vec();
        Ok(change(node.group(group)?, changes, context.copy("context")?, expected_index.copied().map(LogIndex)))
    })
}

/// Makes this replica the only voter of a group that has permanently lost its majority. THIS CAN LOSE ACKNOWLEDGED
/// WRITES, so read docs/library/monitoring.md first. `learners` are the other members that the group should have. Sets
/// `index`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftyard_group_force_membership(
    node: Option<&Node>,
    group: u64,
    learners: *const Member,
    count: usize,
    reply: Reply,
) -> Code {
    // SAFETY: the caller passes an array of this length.
    let learners = unsafe { array("learners", learners, count) };
    reply.deliver(node, |node| {
        Ok(node.group(group)?.force_membership(bounded(learners?)?.iter().map(Member::ids).collect()))
    })
}

/// Hands the leadership to the voter on the node `to`. This node must be the leader. The leadership later returns to
/// the preferred leader.
#[unsafe(no_mangle)]
pub extern "C" fn raftyard_group_transfer_leadership(node: Option<&Node>, group: u64, to: u64, reply: Reply) -> Code {
    reply.deliver(node, |node| Ok(node.group(group)?.transfer_leadership(NodeId(to)).map_ok(drop)))
}

/// Tells this node's replica that `host` has the member `replica`, which is listed on the placeholder of `host`. That
/// placeholder has the same lower 32 bits, and `0x7d100000` as its upper half. The binding is not stored. Binding one
/// replica to two nodes CAN LOSE ACKNOWLEDGED WRITES, so read docs/library/nodes.md first.
#[unsafe(no_mangle)]
pub extern "C" fn raftyard_group_bind(node: Option<&Node>, group: u64, replica: u64, host: u64, reply: Reply) -> Code {
    let member = raftyard_node::Member { replica: ReplicaId(replica), node: NodeId(host) };
    reply.deliver(node, |node| Ok(node.groups()?.bind_member(GroupId(group), member)))
}

/// Starts an election. It cannot depose a leader that is in contact with a majority.
#[unsafe(no_mangle)]
pub extern "C" fn raftyard_group_campaign(node: Option<&Node>, group: u64, reply: Reply) -> Code {
    reply.deliver(node, |node| Ok(node.group(group)?.campaign()))
}

pub(crate) fn group_config(group: u64, members: &[Member], preferred_leader: u64) -> Result<GroupConfig> {
    let mut members = bounded(members)?.to_vec();
    if members.iter().any(|member| member.kind > RAFTYARD_MEMBER_LEARNER) {
        return Err(Error::argument(
            "the kind of an initial member must be RAFTYARD_MEMBER_VOTER or RAFTYARD_MEMBER_LEARNER",
        ));
    }
    if members.iter().all(|member| member.replica == 0) {
        members.sort_unstable_by_key(|member| member.node);
        members.iter_mut().zip(1..).for_each(|(member, replica)| member.replica = replica);
    }
    let of_kind = |kind| members.iter().filter(|member| member.kind == kind).map(Member::ids).collect();
    let configuration = Configuration::with_learners(of_kind(RAFTYARD_MEMBER_VOTER), of_kind(RAFTYARD_MEMBER_LEARNER))
        .map_err(Error::argument)?;
    Ok(GroupConfig { group: GroupId(group), configuration, preferred_leader: node_or_none(preferred_leader) })
}

/// Rejects a list that is too long for any group, before its items are read.
pub(crate) fn bounded<T>(items: &[T]) -> Result<&[T]> {
    let (count, max) = (items.len(), Configuration::MEMBERS_MAX);
    // A request may change each member and the preferred leader.
    if count > max + 1 {
        Err(Error::argument(format!("count is {count}, but a group can have at most {max} members")))
    } else {
        Ok(items)
    }
}

async fn change(
    group: GroupHandle,
    changes: Vec<Change>,
    context: Bytes,
    expected: Option<LogIndex>,
) -> Result<Changed> {
    let status = group.status().await?;
    // Only the leader's membership is current.
    match status.role {
        RoleName::Leader => {}
        RoleName::Failed | RoleName::Lost => Err(ProposeError::NotProposed(NotProposed::GroupFailed))?,
        _ => Err(ProposeError::NotProposed(NotProposed::NotLeader { leader: status.leader }))?,
    }
    let index = status.configuration_index;
    if let Some(expected) = expected.filter(|expected| *expected != index) {
        return Err(ChangeError::Outdated { expected, index }.into());
    }
    let mut highest =
        changes.iter().map(|change| change.replica).fold(status.configuration.highest_replica().0, u64::max);
    let changes =
        changes.iter().map(|change| change.resolve(&status.configuration, &mut highest)).collect::<Result<_>>()?;
    group.change_membership_if(index, changes, context).await.map_err(|error| match error {
        ChangeError::Outdated { .. } => Error::from(error).retryable_if(expected.is_none()),
        _ => error.into(),
    })
}

impl Change {
    fn resolve(&self, members: &Configuration, highest: &mut u64) -> Result<MemberChange> {
        let Change { kind, node, replica } = *self;
        let mut added = || {
            *highest = highest.saturating_add((replica == 0).into());
            raftyard_node::Member {
                node: NodeId(node),
                replica: ReplicaId(if replica == 0 { *highest } else { replica }),
            }
        };
        let existing = || {
            let member = members.member_on(NodeId(node)).filter(|member| replica == 0 || member.replica.0 == replica);
            let missing = || {
                Error::new(RAFTYARD_CONFLICT, format!("the group has no such member on node {node}; see its status"))
            };
            member.map(|member| member.replica).ok_or_else(missing)
        };
        Ok(match kind {
            RAFTYARD_CHANGE_ADD_VOTER_WHEN_CAUGHT_UP => MemberChange::AddVoterWhenCaughtUp(added()),
            RAFTYARD_CHANGE_ADD_VOTER => MemberChange::AddVoter(added()),
            RAFTYARD_CHANGE_ADD_LEARNER => MemberChange::AddLearner(added()),
            RAFTYARD_CHANGE_PROMOTE => MemberChange::Promote(existing()?),
            RAFTYARD_CHANGE_DEMOTE => MemberChange::Demote(existing()?),
            RAFTYARD_CHANGE_REMOVE => MemberChange::Remove(existing()?),
            RAFTYARD_CHANGE_PREFER_LEADER => MemberChange::PreferLeader(existing()?),
            _ => return Err(Error::argument(format!("kind is {kind}, but must be a RAFTYARD_CHANGE_ constant"))),
        })
    }
}

impl Member {
    const fn ids(&self) -> raftyard_node::Member {
        raftyard_node::Member { node: NodeId(self.node), replica: ReplicaId(self.replica) }
    }
}

impl GroupMembership {
    pub(crate) fn lend(
        configuration: &Configuration,
        index: LogIndex,
        context: Option<&Bytes>,
        arena: &mut Arena,
    ) -> *const GroupMembership {
        let kind = |replica| {
            if configuration.keeps_vote(replica) {
                RAFTYARD_MEMBER_VOTER
            } else if configuration.is_voter(replica) {
                RAFTYARD_MEMBER_OUTGOING
            } else if configuration.is_promoting(replica) {
                RAFTYARD_MEMBER_CATCHING_UP
            } else {
                RAFTYARD_MEMBER_LEARNER
            }
        };
        let convert = |member: &raftyard_node::Member| Member {
            node: member.node.0,
            replica: member.replica.0,
            kind: kind(member.replica),
        };
        let (members, count) = arena.array(configuration.members().iter().map(convert).collect());
        let context = context.map(|context| arena.bytes(context)).unwrap_or_default();
        arena.one(GroupMembership {
            members,
            count,
            index: index.0,
            highest_replica: configuration.highest_replica().0,
            preferred_leader: id_or_zero(configuration.preferred_leader()),
            context,
            is_joint: configuration.is_joint(),
        })
    }
}
