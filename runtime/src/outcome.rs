//! The results of requests to a core, and the errors that explain why a request failed.

use crate::core::port::CoreId;
use bytes::Bytes;
use raftyard_raft::{ConfigurationError, GroupId, LogIndex, NodeId, ReplicaId, RestoreError, Term};
use std::time::Duration;

/// A command that was applied to the state machine on this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Applied {
    /// The command's index in the group's log.
    pub index: LogIndex,
    /// The term it was proposed in.
    pub term: Term,
    /// The state machine's response.
    pub response: Bytes,
}

/// Why a proposal was not answered with [`Applied`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// The command was not proposed, or another leader's entry replaced it. It will never be applied.
    #[error("not proposed: {0}")]
    NotProposed(NotProposed),
    /// The command may have been applied, may still be, or may never be. Proposing it again may apply it twice.
    #[error("outcome unknown: {0}")]
    Unknown(Unknown),
}

/// Why a group on this node can't process a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unavailable {
    /// A queue is full. Try again after the suggested delay.
    #[error(transparent)]
    Overloaded(Overload),
    /// The group is not on this node. [`Mail::Locate`](crate::mail::Mail::Locate) asks where it may be
    /// (`GroupHandle::locate`).
    #[error("no such group on this node")]
    NoSuchGroup,
    /// The group failed on this node.
    #[error("the group failed on this node; see its status")]
    GroupFailed,
    /// The core's log failed. The core serves no more requests.
    #[error("this core's write-ahead log failed; see the node's log")]
    WalFailed,
    /// The node is shutting down, or its core has ended.
    #[error("the node stopped")]
    Stopped,
}

/// What a node knows of where a group is.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum GroupLocation {
    /// This node has a replica of the group.
    #[non_exhaustive]
    Here {
        /// The core that hosts it.
        core: CoreId,
    },
    /// This node had a replica of the group, and it was removed.
    #[non_exhaustive]
    Removed {
        /// The replica. Its id, and those below it, can't be used on this node again.
        replica: ReplicaId,
        /// The nodes of the other members when it was removed. The group may have moved on since, but whoever is there
        /// may know where. Empty if the node has forgotten them: it remembers them until it ends, and thousands for each
        /// core.
        nodes: Vec<NodeId>,
    },
    /// This node knows nothing of the group: it never had a replica of it, or lost all trace of one.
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

/// The error for reads and other requests that change nothing, when a core can't complete what is under way for a
/// group.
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

/// The guarantee that a read requires. All of them are linearizable: a read observes every write that was acknowledged
/// before the read was requested.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ReadMode {
    /// The leader answers after a round of heartbeats has confirmed that it still leads (Raft thesis, section 6.4).
    Index,
    /// The leader answers at once, because a majority has promised not to elect another leader yet (Raft thesis,
    /// section 6.4.1). This is safe as long as the clocks drift no more than configured.
    Lease,
    /// This node's replica answers, whatever its role, after asking the leader for the read index.
    Follower,
}

/// A state machine's answer to a read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReadAnswer {
    /// The applied index at which it answered.
    pub index: LogIndex,
    /// The answer.
    pub response: Bytes,
}

/// Why a read failed. Reads can always be repeated.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// This replica is not the leader; or, for [`ReadMode::Follower`], it knows of no leader.
    #[error("not the leader{}", leader_hint(.leader))]
    NotLeader {
        /// The node that leads, if known.
        leader: Option<NodeId>,
    },
    /// The leader has not committed an entry in its term yet, so it does not know the commit index.
    #[error("the leader has committed nothing in its term yet; try again soon")]
    NoCommitYet,
    /// [`ReadMode::Lease`] was requested, and leases are off.
    #[error("leases are off (leases); read with another mode")]
    LeasesOff,
    /// [`ReadMode::Lease`] was requested, and the leader holds no lease: no majority has recently given a durable
    /// promise not to elect another leader.
    #[error("the leader holds no lease now; read with another mode, or try again soon")]
    NoLease,
    /// The leader changed or could not confirm its leadership. A read on a follower also fails with this error while the
    /// follower waits for a snapshot.
    #[error("the leader changed, or this replica waits for a snapshot; try again, or read on the leader")]
    LeaderChanged,
    /// The read was not confirmed, or the state machine did not answer it, within `proposal_timeout`.
    #[error("not confirmed in time (proposal_timeout), or not answered by a busy state machine")]
    TimedOut,
    /// The group can't process requests.
    #[error(transparent)]
    Unavailable(#[from] Unavailable),
}

/// A completed change of members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Changed {
    /// Index of the entry that contains the new configuration.
    pub index: LogIndex,
}

/// Why a change of members failed, or has an unknown outcome.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChangeError {
    /// Nothing was changed, and this change never will be made.
    #[error("not changed: {0}")]
    NotChanged(NotChanged),
    /// The change may be complete, may still complete, or may never be made. The group's status shows its present
    /// members.
    #[error("outcome unknown: {0}")]
    Unknown(Unknown),
}

/// Why a change of members will not be made.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotChanged {
    /// The change was not proposed, or another leader's entry replaced it.
    #[error(transparent)]
    NotProposed(#[from] NotProposed),
    /// The previous change is not complete.
    #[error("a change of members is under way at index {index}; only one is possible at a time")]
    Pending {
        /// Index of the previous change's entry.
        index: LogIndex,
    },
    /// The leader has not committed an entry in its term yet, or has not heard from any voter with data that would remain.
    #[error(
        "the leader has not committed an entry in its term, or has not heard from the remaining voters; try again soon"
    )]
    NoCommitYet,
    /// The change would not lead to a valid configuration.
    #[error(transparent)]
    Configuration(#[from] ConfigurationError),
    /// A new member is on a node that is not among this node's peers.
    #[error("node {0} is not among this node's peers: add it there first")]
    UnknownNode(NodeId),
}

/// Why a change of members that names the configuration it expects failed, or has an unknown outcome.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ChangeIfError {
    /// The leader has another configuration than the expected one. Nothing was changed.
    #[error("not changed: the group's members are those of the configuration at index {index}, not at {expected}")]
    Changed {
        /// The index that the caller expected.
        expected: LogIndex,
        /// Index of the entry that contains the leader's configuration; zero for the initial members. If it is below
        /// the expected one, that was never committed, or another replica leads by now and this one has yet to learn it.
        index: LogIndex,
    },
    /// The change failed for a reason that any change can have.
    #[error(transparent)]
    Change(#[from] ChangeError),
}

/// Why a transfer of leadership failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TransferError {
    /// This replica is not the leader.
    #[error("not the leader{}", leader_hint(.leader))]
    NotLeader {
        /// The node that leads, if known.
        leader: Option<NodeId>,
    },
    /// The node is the leader already.
    #[error("this node is the leader already")]
    AlreadyLeads,
    /// The group has no voter on that node, or that voter is about to be demoted or removed.
    #[error("node {0} has no voter of this group")]
    NotVoter(NodeId),
    /// Another transfer is under way, or the same one, and a thousand callers wait for it.
    #[error("the leadership is being transferred to replica {to} already")]
    InProgress {
        /// The target of that transfer.
        to: ReplicaId,
    },
    /// The target did not take over in time, or cannot because it waits for a snapshot or its state machine lags. This
    /// node is still the leader.
    #[error("the target has not caught up or did not take over in time; this node is still the leader")]
    TimedOut,
    /// Another node became the leader.
    #[error("another node became the leader{}", leader_hint(.leader))]
    LeaderChanged {
        /// The node that leads, if known.
        leader: Option<NodeId>,
    },
    /// The group can't process requests.
    #[error(transparent)]
    Unavailable(#[from] Unavailable),
}

/// Why a replica did not campaign.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CampaignError {
    /// The protocol does not permit it at present.
    #[error(transparent)]
    Refused(#[from] raftyard_raft::CampaignError),
    /// The group can't process requests.
    #[error(transparent)]
    Unavailable(#[from] Unavailable),
}

/// Why a membership was not forced, or has an unknown outcome.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ForceError {
    /// The protocol does not permit it here or at present.
    #[error(transparent)]
    Refused(#[from] raftyard_raft::ForceError),
    /// The change may be complete, may still complete, or may never be made. The group's status shows its present
    /// members.
    #[error("outcome unknown: {0}")]
    Unknown(Unknown),
    /// The group can't process requests.
    #[error(transparent)]
    Unavailable(#[from] Unavailable),
}

/// Why a log was not compacted.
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
    /// The state machine has its own durable storage, and what it holds there does not reach this index yet.
    #[error("index {index} is above what the state machine holds durably, {durable}")]
    NotDurable {
        /// The requested index.
        index: LogIndex,
        /// The index up to which the state machine is durable.
        durable: LogIndex,
    },
    /// The log was compacted up to this index before.
    #[error("index {index} is below the log's base {base}")]
    Compacted {
        /// The requested index.
        index: LogIndex,
        /// The index at which the log begins.
        base: LogIndex,
    },
    /// The members at this index are unknown here. This replica joined the group and received the log from the
    /// beginning, but no entry before this index contains the members.
    #[error("the members at index {index} are not known here; compact the log at the first change of them or after it")]
    MembersUnknown {
        /// The requested index.
        index: LogIndex,
    },
    /// The state machine is kept in memory and returned no snapshot.
    #[error("the state machine returned no snapshot, and the log can't be compacted without one")]
    NoSnapshot,
    /// The leader is sending a snapshot that replaces the whole log.
    #[error("the leader is sending a snapshot that replaces the log")]
    Overtaken,
    /// The group can't process requests.
    #[error(transparent)]
    Unavailable(#[from] Unavailable),
}

/// Why a snapshot was not read from a group, or not given to a new one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SnapshotError {
    /// The state machine has no snapshot now, or never gives any.
    #[error("the state machine returned no snapshot")]
    None,
    /// As many snapshots are under way as the core allows (`snapshots_max`). Try again later.
    #[error("as many snapshots are under way as the core allows (snapshots_max); try again later")]
    Busy,
    /// It stood still for too long, or somebody else began anew.
    #[error("the snapshot was interrupted; begin again")]
    Interrupted,
    /// The group has a state already.
    #[error("the group has a state already; only a new one can be given one")]
    HasState,
    /// The state machine did not take the snapshot.
    #[error("the state machine did not take the snapshot; this node's log says more")]
    Refused,
    /// The group can't process requests.
    #[error(transparent)]
    Unavailable(#[from] Unavailable),
}

/// Why a command will never be applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotProposed {
    /// This replica is not the leader.
    #[error("not the leader{}", leader_hint(.leader))]
    NotLeader {
        /// The node that leads, if known.
        leader: Option<NodeId>,
    },
    /// A queue or the memory for log entries is full. Try again after the suggested delay.
    #[error(transparent)]
    Overloaded(Overload),
    /// The group is not on this node.
    #[error("no such group on this node")]
    NoSuchGroup,
    /// The command is larger than `entry_bytes_max`.
    #[error("the command has {bytes} bytes, at most {bytes_max} are allowed (entry_bytes_max)")]
    TooLarge {
        /// Its size in bytes.
        bytes: usize,
        /// The limit.
        bytes_max: usize,
    },
    /// The leadership is being transferred to another node. Try again soon.
    #[error("the leadership is being transferred; try again soon")]
    Transferring,
    /// Another leader's entry replaced the command in the log.
    #[error("another leader's entry replaced it")]
    Superseded,
    /// The disk of the core's log is full. Reads still work, and writes continue when the disk has space again.
    #[error("the disk of this core's write-ahead log is full; free some space, and writes continue by themselves")]
    DiskFull,
    /// The core's log failed. The core accepts no more commands.
    #[error("this core's write-ahead log failed; see the node's log")]
    WalFailed,
    /// The group failed on this node.
    #[error("the group failed on this node; see its status")]
    GroupFailed,
    /// The node is shutting down.
    #[error("the node is shutting down")]
    ShuttingDown,
}

/// Why the outcome of a proposal is unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unknown {
    /// The command was not applied within `proposal_timeout`. It may be uncommitted, or it may be committed and waiting for
    /// a busy state machine. The group's status shows the commit index and the applied index.
    #[error("not applied in time (proposal_timeout); it may be committed and waiting for the state machine")]
    TimedOut,
    /// The node shut down, or its core ended, before the proposal was complete.
    #[error("the node stopped before the outcome was known")]
    Stopped,
    /// The core's log failed before the proposal was complete.
    #[error("this core's write-ahead log failed; see the node's log")]
    WalFailed,
    /// The replica that accepted the command lost its leadership, and does not know whether the command is committed or
    /// will be.
    #[error("the replica that accepted it lost its leadership before it was known to be committed")]
    LeaderChanged,
    /// The group failed before the proposal was complete.
    #[error("the group failed on this node; see its status")]
    GroupFailed,
    /// The group was removed from this node before the proposal was complete.
    #[error("the group was removed from this node")]
    GroupRemoved,
}

/// A limit was reached. The request was refused and had no effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("overloaded: {limit} is full; try again in {retry_after:?}")]
pub struct Overload {
    /// The limit.
    pub limit: Limit,
    /// When there will probably be room, estimated from the core's present pace. An earlier attempt is likely to be
    /// refused again.
    pub retry_after: Duration,
}

/// A limit that can refuse requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Limit {
    /// `mailbox_max`: requests in the core's mailbox.
    #[error("the core's mailbox (mailbox_max)")]
    Mailbox,
    /// `mailbox_bytes_max`: bytes of the requests in the core's mailbox.
    #[error("the core's mailbox (mailbox_bytes_max)")]
    MailboxBytes,
    /// `proposals_max`: proposals that the core has accepted and not answered yet.
    #[error("the core's queue of proposals (proposals_max)")]
    Proposals,
    /// `log_bytes_max`: bytes of entries in the core's memory.
    #[error("the core's log memory (log_bytes_max)")]
    LogMemory,
    /// `reads_max`: reads that wait for confirmation.
    #[error("the core's queue of reads (reads_max)")]
    Reads,
    /// Compaction requests that wait.
    #[error("the core's queue of compaction requests")]
    Compactions,
    /// Groups that are moving to another core.
    #[error("the core's list of groups that move")]
    Moves,
    /// Status queries over all groups.
    #[error("the core's queue of status queries")]
    Surveys,
    /// `uncommitted_bytes_max`: bytes of a group's uncommitted entries.
    #[error("the group's uncommitted entries (uncommitted_bytes_max)")]
    Uncommitted,
}

/// Why entries of a group's log were not read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EntriesError {
    /// This node's log was compacted beyond the first entry that was asked for. A caller that follows the log also gets this
    /// error if the group was restored from a backup and the caller's position belongs to the earlier history.
    #[error("the log was compacted; it begins with entry {first}")]
    Compacted {
        /// The first entry that the log has, or will have.
        first: LogIndex,
    },
    /// The disk can't read them now, or lost them. Another member has them.
    #[error("the disk can't read these entries now; try again soon, or on another node")]
    Unreadable,
    /// The group can't process requests.
    #[error(transparent)]
    Unavailable(#[from] Unavailable),
}

/// Why a group was not created.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CreateGroupError {
    /// The group exists on this node, or its removal is not durable yet.
    #[error("group {0} exists on this node")]
    Exists(GroupId),
    /// The initial configuration is joint. A group must begin with one set of voters.
    #[error("a group can't begin with a joint configuration")]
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
    /// A member is on a node that is not among this node's peers, so the two could never connect.
    #[error("group {group} has a member on node {node}, which is not among this node's peers: add it there first")]
    UnknownNode {
        /// The group.
        group: GroupId,
        /// The node.
        node: NodeId,
    },
    /// The group id is 0. Group ids start at 1.
    #[error("group ids start at 1")]
    ZeroId,
    /// The group's state machine does not match its log.
    #[error("group {group} can't be opened: {error}")]
    Machine {
        /// The group.
        group: GroupId,
        /// What is wrong.
        error: RestoreError,
    },
    /// The state machine or its factory returned an error or panicked. The node logs the reason, and sends it to
    /// subscribers as [`Event::GroupNotCreated`](crate::event::Event::GroupNotCreated).
    #[error(
        "the state machine of group {group} cannot be opened: it or its factory returned an error or panicked; the node's log has the reason"
    )]
    MachinePanicked {
        /// The group.
        group: GroupId,
    },
    /// The core's mailbox is full, too many groups are being created on this core, or the group's engine did not open in
    /// time. The group was not created. Try again later.
    #[error(
        "overloaded: the core's mailbox (mailbox_max) or its queue of creations is full, or the engine did not open in time; try again later"
    )]
    Overloaded,
    /// The disk of the core's log is full.
    #[error("the disk of this core's write-ahead log is full; free some space, then try again")]
    DiskFull,
    /// This replica, or a later one of the group, was removed from this node before.
    #[error("replica {replica} of group {group} was removed from this node, and a replica id is never used twice")]
    Removed {
        /// The group.
        group: GroupId,
        /// The replica.
        replica: ReplicaId,
    },
    /// This node may once have had a replica of this group that voted: one of its logs lost records of unknown groups,
    /// or a peer knows the node by another data directory. Instead, add the node through the group's leader, as a
    /// learner or with [`AddVoterWhenCaughtUp`](raftyard_raft::MemberChange::AddVoterWhenCaughtUp). The node then joins
    /// by itself under a new replica id.
    #[error("this node lost records, perhaps of group {group}: once it is a member, the node joins by itself")]
    Forgetful {
        /// The group.
        group: GroupId,
    },
    /// The core's log failed. The group may exist after a restart.
    #[error("this core's write-ahead log failed; the group may exist after a restart")]
    WalFailed,
    /// The node is shutting down, or its core has ended. The group may exist after a restart.
    #[error("the node stopped; the group may exist after a restart")]
    Stopped,
}

/// A group that was not created, in a request for many.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NotCreated {
    /// The group.
    pub group: GroupId,
    /// Why it was not created.
    pub error: CreateGroupError,
}

/// Why a group was not removed from this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RemoveError {
    /// As far as this node knows, its replica is still a member of the group. Change the members first, or force the
    /// removal, which is the same as losing the replica's disk.
    #[error("replica {replica} is a member of group {group}; change the members first, or remove it anyway")]
    Member {
        /// The group.
        group: GroupId,
        /// The replica.
        replica: ReplicaId,
    },
    /// The group can't process requests.
    #[error(transparent)]
    Unavailable(#[from] Unavailable),
}

/// Why a group was not restarted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RestartError {
    /// The group has not failed on this node, or is running again.
    #[error("the group has not failed on this node")]
    NotFailed,
    /// Another restart of the group is under way.
    #[error("the group is being restarted already")]
    InProgress,
    /// The state machine can't be opened, or can't be restored from what the disk holds. If an engine merely did not open in
    /// time, the restart continues in the background.
    #[error("the group can't be opened again on this node; see its status")]
    NotOpened,
    /// The group can't process requests.
    #[error(transparent)]
    Unavailable(#[from] Unavailable),
}

/// Why a group was not moved to another core. It continues on its present core.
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
    /// The group is being moved already.
    #[error("the group is being moved already")]
    InProgress,
    /// The log was compacted or replaced too many times while it was copied, or the group's engine did not finish its
    /// current work within `engine_stall_timeout`.
    #[error("the group's log changed too often while it was copied, or its engine is stalled; try again")]
    Restless,
    /// The group or the other core can't process requests.
    #[error(transparent)]
    Unavailable(#[from] Unavailable),
}

fn leader_hint(leader: &Option<NodeId>) -> String {
    match leader {
        Some(node) => format!("; node {node} leads"),
        None => "; no leader is known".to_owned(),
    }
}
