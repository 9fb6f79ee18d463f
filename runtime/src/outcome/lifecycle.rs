//! The results of requests that create, find or restart this node's replica of a group.

use super::Unavailable;
use crate::core::port::CoreId;
use raftyard_raft::{GroupId, LogIndex, NodeId, ReplicaId};

/// The reason why a group was not created.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum CreateGroupError {
    /// The group already exists on this node. If the group is being removed, it still counts as existing until the
    /// removal is durable.
    #[error("group {0} exists on this node")]
    Exists(GroupId),
    /// The initial configuration is a joint configuration. A group must start with a single set of voters.
    #[error("a group cannot start with a joint configuration")]
    Joint,
    /// A replica id is 0. Replica ids start at 1.
    #[error("replica ids start at 1")]
    ZeroReplica,
    /// This node is not a member of the configuration.
    #[error("group {group} has no member on node {node}")]
    NotMember {
        /// The group.
        group: GroupId,
        /// This node.
        node: NodeId,
    },
    /// A member is on a node whose address this node does not know. Add that node to `NodeConfig::peers` and restart
    /// this node. To add nodes without a restart, open the node with a resolver (`NodeBuilder::resolver`).
    #[error(
        "group {group} has a member on node {node}, which is not among this node's peers; add the missing node to the \
         setting `peers` and restart this node, or make the resolver return the missing node's address"
    )]
    UnknownNode {
        /// The group.
        group: GroupId,
        /// The node.
        node: NodeId,
    },
    /// The group id is 0. Group ids start at 1.
    #[error("group ids start at 1")]
    ZeroId,
    /// The group's state machine is not at the position at which the group's log starts.
    #[error(
        "group {group} can't be opened: applied index {applied} is outside the log, which runs from index {expected} to \
         index {expected}"
    )]
    Machine {
        /// The group.
        group: GroupId,
        /// The state machine's applied index.
        applied: LogIndex,
        /// The index at which the log starts. It is 0 unless the group is adopted.
        expected: LogIndex,
    },
    /// The state machine of a new replica already contains data. That data is not in the log, so the other members
    /// would never receive it.
    #[error(
        "group {0} can't be opened: its state machine already contains data that the other members would not receive: \
         export the data with `export_state`, empty the state machine, and pass the exported file to \
         `Node::import_group`"
    )]
    NotEmpty(GroupId),
    /// The node already has a replica or a state machine's data for this group id, but with different members or a
    /// different initial state.
    #[error(
        "group {0} can't be opened: this node's replica or state machine already has data for this group id, but with \
         different members or a different initial state; pass the same members, or remove that data first"
    )]
    OtherHistory(GroupId),
    /// The state machine or its factory returned an error or panicked. The node logs the reason, and sends it to
    /// subscribers as [`Event::GroupNotCreated`](crate::event::Event::GroupNotCreated).
    #[error(
        "the state machine of group {group} cannot be opened: the state machine or its factory returned an error or \
         panicked; the node's log messages have the reason"
    )]
    MachineFailed {
        /// The group.
        group: GroupId,
    },
    /// The group's engine did not open in time, so the group was not created. Subscribers also receive
    /// [`Event::GroupNotCreated`](crate::event::Event::GroupNotCreated).
    #[error(
        "the engine of group {group} did not open in time, because it is stalled or all apply threads are busy; try \
         again later"
    )]
    EngineTimedOut {
        /// The group.
        group: GroupId,
    },
    /// The core's mailbox is full, or too many groups are being created on this core. The group was not created.
    #[error(
        "overloaded: the core's mailbox (mailbox_max) is full, or too many groups are being created on this core; try \
         again later"
    )]
    Overloaded,
    /// The disk that holds the core's write-ahead log is full.
    #[error("the disk of this core's write-ahead log is full; free some space, then try again")]
    DiskFull,
    /// The replica id is too low. It must be higher than the id of any replica of this group that was removed from this
    /// node.
    #[error("replica {replica} of group {group} was removed from this node, and replica ids cannot be reused")]
    Removed {
        /// The group.
        group: GroupId,
        /// The replica.
        replica: ReplicaId,
    },
    /// This node has lost data, and may previously have had a voting replica of this group. If the replica were created
    /// again, it could vote twice in the same term.
    ///
    /// There are two possible causes. One is that a write-ahead log lost records, and the node cannot tell which groups
    /// they belonged to. The other is that a peer remembers this node with a different data directory. Instead of
    /// creating the group, ask the group's leader to add this node, as a learner or with
    /// [`AddVoterWhenCaughtUp`](raftyard_raft::MemberChange::AddVoterWhenCaughtUp). This node then joins the group
    /// automatically, with a new replica id.
    #[error(
        "this node lost records that may belong to group {group}, so it cannot create the group. Instead, add this \
         node as a member by calling change_membership on the group's leader. This node then joins automatically"
    )]
    Forgetful {
        /// The group.
        group: GroupId,
    },
    /// The core's write-ahead log has failed. The group may exist after a restart.
    #[error("this core's write-ahead log failed; the group may exist after a restart")]
    WalFailed,
    /// The node is shutting down, or the group's core has stopped. The group may exist after a restart.
    #[error("the node stopped; the group may exist after a restart")]
    Stopped,
}

/// The location of a group, as far as this node knows it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum GroupLocation {
    /// This node has a replica of the group.
    #[non_exhaustive]
    Here {
        /// The core that hosts it.
        core: CoreId,
    },
    /// This node had a replica of the group, but the replica was removed.
    #[non_exhaustive]
    Removed {
        /// The removed replica. A future replica of the group on this node must have a higher id.
        replica: ReplicaId,
        /// The nodes of the other members at the time of the removal. The group may have moved since then, but those
        /// nodes may know its new location.
        ///
        /// The list is empty if this node no longer remembers the group's members. Each core remembers the members of
        /// several thousand removed groups, but only in memory. This information is therefore lost when the node stops.
        nodes: Vec<NodeId>,
    },
    /// This node has no record of the group. It never had a replica, or has lost all records of its replica.
    Unknown,
}

/// The reason why a group was not restarted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RestartError {
    /// The group has not failed on this node, or is running again.
    #[error("the group has not failed on this node")]
    NotFailed,
    /// A restart of the group is in progress. Either another caller waits for it, or the engine is slow to open and the restart
    /// continues in the background. A later call fails with [`NotFailed`](RestartError::NotFailed) if that restart has succeeded.
    #[error("the group is still being restarted; try again later")]
    InProgress,
    /// The state machine cannot be opened, or cannot be recovered from the data on disk. The group's status contains
    /// the reason.
    #[error("the group cannot be opened again on this node; the group's status has the reason")]
    NotOpened,
    /// The group cannot process requests on this node.
    #[error(transparent)]
    Unavailable(#[from] Unavailable),
}
