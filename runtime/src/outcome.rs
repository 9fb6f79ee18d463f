//! The results of requests to a core, and the errors that explain why a request failed.

use crate::core::port::CoreId;
use bytes::Bytes;
use raftyard_raft::{ConfigurationError, GroupId, LogIndex, NodeId, ReplicaId, RestoreError, Term};
use std::time::Duration;

/// A command that was applied to the state machine on the node that accepted the proposal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Applied {
    /// The command's index in the group's log.
    pub index: LogIndex,
    /// The term in which the command was proposed.
    pub term: Term,
    /// The state machine's response.
    pub response: Bytes,
}

/// The reason why a proposal did not return [`Applied`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// The command was rejected, or another leader's entry replaced it. This proposal will never be applied.
    #[error("not proposed: {0}")]
    NotProposed(NotProposed),
    /// The command may have been applied, may be applied later, or may never be applied. Proposing it again can apply
    /// it twice, unless it belongs to a [`Session`](crate::session::Session).
    #[error("outcome unknown: {0}")]
    Unknown(Unknown),
}

/// The reason why a group cannot process a request on this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unavailable {
    /// A queue is full. Try again after the suggested delay.
    #[error(transparent)]
    Overloaded(Overload),
    /// The group is not on this node. `GroupHandle::locate` may be able to tell you which nodes host the group.
    #[error("no such group on this node")]
    NoSuchGroup,
    /// This node's replica has failed. The group's status contains the reason.
    #[error("the group failed on this node; see the group's status")]
    GroupFailed,
    /// The core's write-ahead log has failed, so the core no longer serves requests.
    #[error("this core's write-ahead log failed; see the node's log messages")]
    WalFailed,
    /// The node is shutting down, or the group's core has stopped.
    #[error("the node stopped")]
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

impl From<Unavailable> for NotProposed {
    fn from(unavailable: Unavailable) -> NotProposed {
        match unavailable {
            Unavailable::Overloaded(overload) => NotProposed::Overloaded(overload),
            Unavailable::NoSuchGroup => NotProposed::NoSuchGroup,
            Unavailable::GroupFailed => NotProposed::GroupFailed,
            Unavailable::WalFailed => NotProposed::WalFailed,
            Unavailable::Stopped => NotProposed::ShuttingDown,
        }
    }
}

/// The error for reads and other requests that change nothing, when a core cannot complete a group's in-flight
/// requests.
impl From<Unknown> for Unavailable {
    fn from(why: Unknown) -> Unavailable {
        match why {
            Unknown::WalFailed => Unavailable::WalFailed,
            Unknown::GroupFailed => Unavailable::GroupFailed,
            Unknown::GroupRemoved => Unavailable::NoSuchGroup,
            Unknown::Stopped | Unknown::TimedOut | Unknown::LeaderChanged => Unavailable::Stopped,
        }
    }
}

/// How a read confirms that the replica is up to date.
///
/// Every mode is linearizable: a read observes every write that was acknowledged before the read was requested.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ReadMode {
    /// The leader serves the read after a round of heartbeats confirms that it is still the leader. This is the
    /// ReadIndex protocol (Raft thesis, section 6.4).
    Index,
    /// The leader serves the read immediately, because a majority has promised not to elect another leader yet (Raft
    /// thesis, section 6.4.1). This requires `NodeConfig::leases`, and is safe only while clock drift stays within the
    /// configured bound.
    Lease,
    /// This node's replica asks the leader for the read index, and serves the read once it has applied that index. The
    /// replica may have any role.
    Follower,
}

/// The result of a successful read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReadAnswer {
    /// The applied index at which the state machine served the read.
    pub index: LogIndex,
    /// The state machine's response.
    pub response: Bytes,
}

/// The reason why a read failed. It is always safe to retry a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// This replica is not the leader. For [`ReadMode::Follower`], this error means that the replica has no known
    /// leader.
    #[error("not the leader{}", leader_hint(.leader))]
    NotLeader {
        /// The leader's node, if known.
        leader: Option<NodeId>,
    },
    /// The leader has not committed an entry in its term yet, so it does not know the commit index.
    #[error("the leader has not committed an entry in its term yet; try again soon")]
    NoCommitYet,
    /// [`ReadMode::Lease`] was requested, but `NodeConfig::leases` is false.
    #[error("leases are disabled (leases = false); use another read mode")]
    LeasesOff,
    /// [`ReadMode::Lease`] was requested, but the leader currently holds no lease. A lease requires a recent, durable
    /// promise from a majority not to elect another leader.
    #[error("the leader currently holds no lease; use another read mode, or try again soon")]
    NoLease,
    /// The leader changed or could not confirm its leadership. A read on a follower also fails with this error while the
    /// follower waits for a snapshot.
    #[error("the leader changed, or this replica is waiting for a snapshot; try again, or read on the leader")]
    LeaderChanged,
    /// The read did not complete within `proposal_timeout`. Either the leader did not confirm the read in time, or the
    /// state machine did not answer it in time.
    #[error("the read was not confirmed or served within proposal_timeout")]
    TimedOut,
    /// The group cannot process requests on this node.
    #[error(transparent)]
    Unavailable(#[from] Unavailable),
}

/// A completed membership change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Changed {
    /// Index of the entry that contains the new configuration.
    pub index: LogIndex,
}

/// The reason why a membership change failed or has an unknown outcome.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChangeError {
    /// The membership is unchanged, and this request will never take effect.
    #[error("not changed: {0}")]
    NotChanged(NotChanged),
    /// The change may have completed, may complete later, or may never take effect. The group's status shows the
    /// current members.
    #[error("outcome unknown: {0}")]
    Unknown(Unknown),
}

/// The reason why a membership change will never take effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotChanged {
    /// The change was not proposed, or another leader's entry replaced it.
    #[error(transparent)]
    NotProposed(#[from] NotProposed),
    /// The previous membership change has not completed yet.
    #[error("a membership change is in progress at index {index}; wait until it completes")]
    Pending {
        /// Index of the previous change's entry.
        index: LogIndex,
    },
    /// The leader is not ready for this change yet. It must first commit an entry in its term. It also needs a response
    /// from at least one non-witness voter of the new configuration.
    #[error(
        "the leader has not committed an entry in its term yet, or is still waiting for a response from a \
         non-witness voter of the new configuration; try again soon"
    )]
    NoCommitYet,
    /// The change would result in an invalid configuration.
    #[error(transparent)]
    Configuration(#[from] ConfigurationError),
    /// A new member is on a node whose address this node does not know. Add that node to `NodeConfig::peers` and
    /// restart this node. To add nodes without a restart, open the node with a resolver (`NodeBuilder::resolver`).
    #[error(
        "node {0} is not among this node's peers; add the missing node to the setting `peers` and restart this node, \
         or make the resolver return the missing node's address"
    )]
    UnknownNode(NodeId),
}

/// The reason why a conditional membership change failed or has an unknown outcome.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ChangeIfError {
    /// The leader's configuration index differs from the expected index. The membership is unchanged.
    #[error("not changed: the group's configuration index is {index}, not {expected}")]
    Changed {
        /// The index that the caller expected.
        expected: LogIndex,
        /// The index of the leader's configuration, or zero for the initial configuration.
        ///
        /// This index can be lower than `expected` for two reasons. Either the expected configuration was never
        /// committed, or this replica is a former leader that has not heard of its successor yet.
        index: LogIndex,
    },
    /// The change failed for a reason that is unrelated to the expected configuration index.
    #[error(transparent)]
    Change(#[from] ChangeError),
}

/// The reason why a leadership transfer failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TransferError {
    /// This replica is not the leader.
    #[error("not the leader{}", leader_hint(.leader))]
    NotLeader {
        /// The leader's node, if known.
        leader: Option<NodeId>,
    },
    /// The target is already the leader.
    #[error("this node is already the leader")]
    AlreadyLeads,
    /// The group has no voter on that node, or that voter is about to be demoted or removed.
    #[error("node {0} is not a voter in this group")]
    NotVoter(NodeId),
    /// A transfer to another target is in progress. This error also occurs if about a thousand callers already wait for
    /// a transfer to the same target.
    #[error("a leadership transfer to replica {to} is already in progress")]
    InProgress {
        /// The target of that transfer.
        to: ReplicaId,
    },
    /// The target did not take over in time, or is not ready to lead. A target is not ready while it waits for a
    /// snapshot or while its state machine lags. This node is still the leader.
    #[error(
        "the target of the leadership transfer has not caught up or did not take over in time; this node is still the \
         leader"
    )]
    TimedOut,
    /// A node other than the target became the leader.
    #[error("another node became the leader{}", leader_hint(.leader))]
    LeaderChanged {
        /// The leader's node, if known.
        leader: Option<NodeId>,
    },
    /// The group cannot process requests on this node.
    #[error(transparent)]
    Unavailable(#[from] Unavailable),
}

/// The reason why a replica did not start an election.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CampaignError {
    /// The replica's current state does not allow an election.
    #[error(transparent)]
    Refused(#[from] raftyard_raft::CampaignError),
    /// The group cannot process requests on this node.
    #[error(transparent)]
    Unavailable(#[from] Unavailable),
}

/// The reason why a forced membership change failed or has an unknown outcome.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ForceError {
    /// The replica's current state does not allow a forced change.
    #[error(transparent)]
    Refused(#[from] raftyard_raft::ForceError),
    /// The change may have completed, may complete later, or may never take effect. The group's status shows the
    /// current members.
    #[error("outcome unknown: {0}")]
    Unknown(Unknown),
    /// The group cannot process requests on this node.
    #[error(transparent)]
    Unavailable(#[from] Unavailable),
}

/// The reason why a log was not compacted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CompactError {
    /// The index is above the applied index. Only applied entries can be discarded.
    #[error("index {index} is above the applied index {applied}")]
    NotApplied {
        /// The requested index.
        index: LogIndex,
        /// The applied index.
        applied: LogIndex,
    },
    /// The state machine has its own storage, and has not reported the requested index as durable yet.
    #[error("index {index} is above the state machine's durable index {durable}")]
    NotDurable {
        /// The requested index.
        index: LogIndex,
        /// The index up to which the state machine is durable.
        durable: LogIndex,
    },
    /// The log has already been compacted beyond this index.
    #[error("index {index} is already compacted: the log starts after {base}")]
    Compacted {
        /// The requested index.
        index: LogIndex,
        /// The last index that has been compacted.
        base: LogIndex,
    },
    /// This replica does not know the membership at the requested index. The group's initial membership is not stored
    /// in a log entry. This replica joined the group later and has received only log entries. It therefore knows the
    /// membership only for indexes at or above the index of the first configuration entry.
    #[error(
        "the membership at index {index} is not known on this node; pass an index that is at least the index of the \
         first membership change"
    )]
    MembersUnknown {
        /// The requested index.
        index: LogIndex,
    },
    /// An in-memory state machine returned no snapshot, or made no progress on its snapshot for `snapshot_timeout`. The
    /// log of an in-memory state machine cannot be compacted without a snapshot.
    #[error("the state machine returned no snapshot, and the log can't be compacted without one")]
    NoSnapshot,
    /// This replica is receiving a snapshot from the leader, and the snapshot will replace the whole log.
    #[error("this replica is receiving a snapshot from the leader, and the snapshot will replace the whole log")]
    Overtaken,
    /// The group cannot process requests on this node.
    #[error(transparent)]
    Unavailable(#[from] Unavailable),
}

/// The reason why a snapshot could not be exported from a group or imported into a new group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SnapshotError {
    /// The state machine returned no snapshot. Either the state machine is not ready to produce a snapshot, or it does
    /// not support snapshots.
    #[error("the state machine returned no snapshot")]
    None,
    /// The core has reached its limit of concurrent snapshots (`snapshots_max`). Try again later.
    #[error("the core has reached its limit of concurrent snapshots (snapshots_max); try again later")]
    Busy,
    /// The operation made no progress for too long, or a newer attempt replaced it.
    #[error("the snapshot was interrupted; try again")]
    Interrupted,
    /// The file cannot be imported, because the group already has state or was created from a different file.
    #[error("the group already has state; a file can only be imported into a new group")]
    HasState,
    /// The state machine did not accept the snapshot.
    #[error("the state machine did not accept the snapshot; see this node's log messages")]
    Refused,
    /// The group cannot process requests on this node.
    #[error(transparent)]
    Unavailable(#[from] Unavailable),
}

/// The reason why a proposal will never be applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotProposed {
    /// This replica is not the leader.
    #[error("not the leader{}", leader_hint(.leader))]
    NotLeader {
        /// The leader's node, if known.
        leader: Option<NodeId>,
    },
    /// A queue or the memory for log entries is full. Try again after the suggested delay.
    #[error(transparent)]
    Overloaded(Overload),
    /// The group is not on this node.
    #[error("no such group on this node")]
    NoSuchGroup,
    /// The command is larger than `entry_bytes_max`.
    #[error("the command has {bytes} bytes, but at most {bytes_max} are allowed (entry_bytes_max)")]
    TooLarge {
        /// The size of the command in bytes.
        bytes: usize,
        /// The limit.
        bytes_max: usize,
    },
    /// The leadership is being transferred to another node. Try again soon.
    #[error("the leadership is being transferred; try again soon")]
    Transferring,
    /// Another leader's entry replaced the command in the log.
    #[error("a new leader overwrote the entry before it was committed")]
    Superseded,
    /// The disk that holds the core's write-ahead log is full. Reads still work, and writes resume when space is
    /// available.
    #[error("the disk of this core's write-ahead log is full; free some space, and writes resume automatically")]
    DiskFull,
    /// The core's write-ahead log has failed, so the core no longer accepts commands.
    #[error("this core's write-ahead log failed; see the node's log messages")]
    WalFailed,
    /// This node's replica has failed. The group's status contains the reason.
    #[error("the group failed on this node; see the group's status")]
    GroupFailed,
    /// The node is shutting down.
    #[error("the node is shutting down")]
    ShuttingDown,
}

/// The reason why the outcome of a proposal is unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unknown {
    /// The command was not applied within `proposal_timeout`, or within the caller's own timeout. The command may be
    /// uncommitted, or it may be committed and waiting for a busy state machine. The group's status shows the commit
    /// index and the applied index.
    #[error("not applied in time (proposal_timeout); the command may be committed and waiting for the state machine")]
    TimedOut,
    /// The node shut down, or the group's core stopped, before the proposal completed.
    #[error("the node stopped before the outcome was known")]
    Stopped,
    /// The core's write-ahead log failed before the proposal completed.
    #[error("this core's write-ahead log failed; see the node's log messages")]
    WalFailed,
    /// The leader that accepted the command lost its leadership. The former leader does not know whether the new leader
    /// will commit the command.
    #[error("the leader lost its leadership before it knew whether the command was committed")]
    LeaderChanged,
    /// The group failed before the proposal was complete.
    #[error("the group failed on this node; see the group's status")]
    GroupFailed,
    /// The group was removed from this node before the proposal was complete.
    #[error("the group was removed from this node")]
    GroupRemoved,
}

/// A limit was reached, so the request was rejected and had no effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("overloaded: {limit} is full; try again in {retry_after:?}")]
pub struct Overload {
    /// The limit that was reached.
    pub limit: Limit,
    /// The suggested delay before a retry, estimated from the core's current throughput. An earlier retry will probably
    /// be rejected again.
    pub retry_after: Duration,
}

/// A limit that can cause a request to be rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Limit {
    /// `mailbox_max`: requests in the core's mailbox.
    #[error("the core's mailbox (mailbox_max)")]
    Mailbox,
    /// `mailbox_bytes_max`: bytes of the requests in the core's mailbox.
    #[error("the core's mailbox (mailbox_bytes_max)")]
    MailboxBytes,
    /// `proposals_max`: proposals in flight on the core. A leader also reports this limit if the proposals in flight would keep
    /// another proposal from completing within `proposal_timeout`.
    #[error("the core's queue of proposals (proposals_max, or as many as can complete within proposal_timeout)")]
    Proposals,
    /// `log_bytes_max`: bytes of entries in the core's memory.
    #[error("the core's log memory (log_bytes_max)")]
    LogMemory,
    /// `reads_max`: reads that wait for confirmation.
    #[error("the core's queue of reads (reads_max)")]
    Reads,
    /// The core's queue of pending compaction requests.
    #[error("the core's queue of compaction requests")]
    Compactions,
    /// The number of groups that are moving to another core.
    #[error("the core's queue of group moves")]
    Moves,
    /// The core's queue of status queries that cover all groups.
    #[error("the core's queue of status queries")]
    Surveys,
    /// `uncommitted_bytes_max`: bytes of a group's uncommitted entries.
    #[error("the group's uncommitted entries (uncommitted_bytes_max)")]
    Uncommitted,
}

/// The reason why entries could not be read from a group's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EntriesError {
    /// The first requested entry has been compacted from this node's log.
    ///
    /// `GroupHandle::follow` also returns this error if the group was restored from a backup after the reader obtained
    /// its position.
    #[error("the log was compacted; it now starts at entry {first}")]
    Compacted {
        /// The index at which the log now starts.
        first: LogIndex,
    },
    /// The entries are temporarily unreadable on this node's disk, or the disk has lost them. Read them from another
    /// member.
    #[error("these entries cannot be read from disk; try again soon, or on another node")]
    Unreadable,
    /// The group cannot process requests on this node.
    #[error(transparent)]
    Unavailable(#[from] Unavailable),
}

/// The reason why a group was not created.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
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
    /// The stored state of the group's state machine is inconsistent with the group's log.
    #[error("group {group} can't be opened: {error}")]
    Machine {
        /// The group.
        group: GroupId,
        /// The cause.
        error: RestoreError,
    },
    /// The state machine or its factory returned an error or panicked. The node logs the reason, and sends it to
    /// subscribers as [`Event::GroupNotCreated`](crate::event::Event::GroupNotCreated).
    #[error(
        "the state machine of group {group} cannot be opened: the state machine or its factory returned an error or \
         panicked; the node's log messages have the reason"
    )]
    MachinePanicked {
        /// The group.
        group: GroupId,
    },
    /// The core's mailbox is full, too many groups are being created on this core, or the group's engine did not open in
    /// time. The group was not created. Try again later.
    #[error(
        "overloaded: the core's mailbox (mailbox_max) is full, too many groups are being created on this core, or the \
         engine did not open in time; try again later"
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

/// A group that a bulk request failed to create.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NotCreated {
    /// The group.
    pub group: GroupId,
    /// The reason why the group was not created.
    pub error: CreateGroupError,
}

/// The reason why a group was not removed from this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RemoveError {
    /// As far as this node knows, its replica is still a member of the group. First remove the replica from the
    /// membership with `GroupHandle::change_membership`. `Node::remove_group_anyway` skips this check. If you skip the
    /// check, the other members behave as if this node's disk had lost the replica.
    #[error(
        "replica {replica} is a member of group {group}; first remove the replica from the group by calling \
         change_membership, or use remove_group_anyway"
    )]
    Member {
        /// The group.
        group: GroupId,
        /// The replica.
        replica: ReplicaId,
    },
    /// The group cannot process requests on this node.
    #[error(transparent)]
    Unavailable(#[from] Unavailable),
}

/// The reason why a group was not restarted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RestartError {
    /// The group has not failed on this node, or is running again.
    #[error("the group has not failed on this node")]
    NotFailed,
    /// Another restart of the group is in progress.
    #[error("the group is already being restarted")]
    InProgress,
    /// The state machine cannot be opened, or cannot be recovered from the data on disk. The group's status contains
    /// the reason. If the engine is merely slow to open, the restart continues in the background.
    #[error("the group can't be opened again on this node; see the group's status")]
    NotOpened,
    /// The group cannot process requests on this node.
    #[error(transparent)]
    Unavailable(#[from] Unavailable),
}

/// The reason why a group was not moved to another core. The group stays on its current core.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MoveError {
    /// The node has no such core.
    #[error("no core {}: this node has cores 0 to {}", core.0, cores - 1)]
    NoSuchCore {
        /// The requested core.
        core: CoreId,
        /// The number of cores.
        cores: u16,
    },
    /// The group is already being moved.
    #[error("the group is already being moved")]
    InProgress,
    /// The group was too busy to move. Either its log was compacted or replaced too many times while the log was being
    /// copied to the target core, or its engine did not finish its current work within `engine_stall_timeout`.
    #[error(
        "the group was not moved: its log was compacted or replaced too often while the log was being copied to the \
         target core, or the group's engine is stalled; try again"
    )]
    Restless,
    /// The group or the target core cannot process requests.
    #[error(transparent)]
    Unavailable(#[from] Unavailable),
}

fn leader_hint(leader: &Option<NodeId>) -> String {
    match leader {
        Some(node) => format!("; node {node} leads"),
        None => "; no leader is known".to_owned(),
    }
}
