//! Requests to a core from other threads, and the answers to them.

use crate::apply::ApplyStatus;
use crate::consistency::{ConsistencyReport, VerifyError};
use crate::core::CoreMessage;
use crate::core::jobs::Done;
use crate::core::port::CoreId;
use crate::group::{CoreStatus, GroupConfig, GroupStatus, Joining, LogEntry};
use crate::health::CoreHealth;
use crate::identity::{GroupIdentity, HistoryPin};
use bytes::Bytes;
use raftyard_raft::{Base, GroupId, LogIndex, LogPosition, Member, MemberChange, NodeId, ReplicaId};
use raftyard_storage::starts::Lineage;
use std::fmt;
use std::pin::Pin;
use std::time::Duration;

pub use crate::outcome::{
    Applied, CampaignError, ChangeError, ChangeIfError, Changed, CompactError, CreateGroupError, EntriesError,
    ForceError, GroupLocation, Limit, MoveError, NotChanged, NotCreated, NotProposed, Overload, ProposeError,
    ReadAnswer, ReadError, ReadMode, RemoveError, RestartError, SnapshotError, TransferError, Unavailable, Unknown,
};

/// The sending half of a one-shot channel for an answer. If it is dropped without an answer, the receiver learns that
/// the core is gone.
pub type Reply<T> = oneshot::Sender<T>;

/// Sends the answer to a request to create many groups. An error means that none was created.
pub type BulkCreationReply = Reply<Result<Vec<NotCreated>, CreateGroupError>>;

/// Sends the answer to a status query over many groups.
pub type StatusReply = Reply<Result<Vec<GroupStatus>, Unavailable>>;

/// Sends the status of a core. It is a list of one, so that the answers of several cores can be joined.
pub type LoadReply = Reply<Result<Vec<CoreStatus>, Unavailable>>;

/// Sends the health of a core, also as a list of one.
pub type HealthReply = Reply<Result<Vec<CoreHealth>, Unavailable>>;

/// Which groups a status query covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Only {
    /// All groups.
    Everybody,
    /// Groups that need attention: those without a known leader, those that failed or were lost on this node, and those
    /// led here with a member that is down, unreachable, or needs a snapshot. Also groups with a stalled state machine
    /// on this node or, if they are led here, on another node.
    Unhealthy,
}

/// A piece of a snapshot that a program reads.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Exported {
    /// Names the snapshot in the requests for its next pieces.
    pub number: u64,
    /// The position of the last entry that is in the snapshot.
    pub position: LogPosition,
    /// The next piece; `None` at the end.
    pub piece: Option<Bytes>,
}

/// A step by which a replica is given its first state.
#[derive(Clone, Debug)]
pub enum ImportStep {
    /// The position and the members that the group begins with: the same on all members.
    Begin(Base),
    /// The next piece.
    Piece(Bytes),
    /// That was all.
    End,
}

/// Begins a task of the application. Dropping it tells whoever waits that it never ran.
pub struct Task(pub Box<dyn FnOnce() -> Pin<Box<dyn Future<Output = ()>>> + Send>);

impl fmt::Debug for Task {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Task")
    }
}

/// A request to a core.
#[derive(Debug)]
pub enum Mail {
    /// Replicate a command.
    Propose {
        /// The group.
        group: GroupId,
        /// The command.
        data: Bytes,
        /// Receives the answer.
        reply: Reply<Result<Applied, ProposeError>>,
    },
    /// Create this node's replica of a group.
    CreateGroup {
        /// The group.
        config: GroupConfig,
        /// Receives the answer when the creation is durable.
        reply: Reply<Result<(), CreateGroupError>>,
    },
    /// Check whether a group may begin with these members, and create nothing.
    CheckMembers {
        /// The group.
        config: GroupConfig,
        /// Receives the answer.
        reply: Reply<Result<(), CreateGroupError>>,
    },
    /// Create this node's replicas of many groups.
    CreateGroups {
        /// The groups. Any number is allowed.
        configs: Vec<GroupConfig>,
        /// Receives the answer when every creation is durable or refused: the groups that were refused.
        reply: BulkCreationReply,
    },
    /// Create this node's replica of a group that exists elsewhere.
    JoinGroup {
        /// The group and the replica.
        joining: Joining,
        /// Receives the answer when the creation is durable.
        reply: Reply<Result<(), CreateGroupError>>,
    },
    /// Create this node's replica of a new group, whose initial state follows with [`Mail::Import`].
    JoinToImport {
        /// The group and the replica.
        joining: Joining,
        /// The identity of the new group.
        identity: GroupIdentity,
        /// Receives the answer when the creation is durable. After [`CreateGroupError::Exists`] the import may continue
        /// with the existing replica.
        reply: Reply<Result<(), CreateGroupError>>,
    },
    /// Remove this node's replica of a group permanently.
    RemoveGroup {
        /// The group.
        group: GroupId,
        /// Remove it even if it is still a member. To the other members this is the same as a lost disk.
        anyway: bool,
        /// Receives the answer when the removal is durable.
        reply: Reply<Result<(), RemoveError>>,
    },
    /// Send a query to the state machine.
    Read {
        /// The group.
        group: GroupId,
        /// The required guarantee.
        mode: ReadMode,
        /// The query.
        query: Bytes,
        /// Receives the answer.
        reply: Reply<Result<ReadAnswer, ReadError>>,
    },
    /// Send a query to the state machine of this node's replica, whose state may be old.
    ReadStale {
        /// The group.
        group: GroupId,
        /// Everything that was acknowledged longer ago than this must be in the state.
        staleness_max: Duration,
        /// The query.
        query: Bytes,
        /// Receives the answer.
        reply: Reply<Result<ReadAnswer, ReadError>>,
    },
    /// Read committed entries of the log.
    Entries {
        /// The group.
        group: GroupId,
        /// The first entry.
        first: LogIndex,
        /// The last entry.
        last: LogIndex,
        /// About how many bytes of entries to return, but at least one entry.
        bytes_max: usize,
        /// Whether to wait for the first entry if it is not committed here yet.
        wait: bool,
        /// Receives the answer.
        reply: Reply<Result<Vec<LogEntry>, EntriesError>>,
    },
    /// Wait for the applied entries from `first` on, provided that this position belongs to the replica's history.
    Follow {
        /// The group.
        group: GroupId,
        /// The first entry.
        first: LogIndex,
        /// The approximate maximum size of the entries. At least one entry is returned.
        bytes_max: usize,
        /// The history that the caller has followed so far.
        pin: HistoryPin,
        /// Receives the answer.
        reply: Reply<Result<Vec<LogEntry>, EntriesError>>,
    },
    /// Report where the log begins.
    FirstIndex {
        /// The group.
        group: GroupId,
        /// Receives the answer.
        reply: Reply<Result<LogIndex, Unavailable>>,
    },
    /// Report where the log ends.
    LastPosition {
        /// The group.
        group: GroupId,
        /// Receives the answer.
        reply: Reply<Result<LogPosition, Unavailable>>,
    },
    /// Transfer the leadership to the replica on another node.
    TransferLeadership {
        /// The group.
        group: GroupId,
        /// The node that is to lead.
        to: NodeId,
        /// Receives the answer.
        reply: Reply<Result<(), TransferError>>,
    },
    /// Change the members.
    ChangeMembership {
        /// The group.
        group: GroupId,
        /// The changes, made in one step.
        changes: Vec<MemberChange>,
        /// Data passed to the state machines with the change.
        context: Bytes,
        /// Receives the answer.
        reply: Reply<Result<Changed, ChangeError>>,
    },
    /// Change the members, unless they have changed since the caller looked at them.
    ChangeMembershipIf {
        /// The group.
        group: GroupId,
        /// Index of the configuration that must be the leader's.
        expected: LogIndex,
        /// The changes, made in one step.
        changes: Vec<MemberChange>,
        /// Data passed to the state machines with the change.
        context: Bytes,
        /// Receives the answer.
        reply: Reply<Result<Changed, ChangeIfError>>,
    },
    /// Compare the state machines of all replicas.
    Verify {
        /// The group.
        group: GroupId,
        /// How long to wait for the replicas.
        timeout: Duration,
        /// Receives the answer.
        reply: Reply<Result<ConsistencyReport, VerifyError>>,
    },
    /// Campaign for leadership, unless a leader has sent heartbeats recently.
    Campaign {
        /// The group.
        group: GroupId,
        /// Receives the answer.
        reply: Reply<Result<(), CampaignError>>,
    },
    /// Make this node's replica the only voter of a group that has lost its majority permanently.
    ForceMembership {
        /// The group.
        group: GroupId,
        /// Replicas that become its learners.
        learners: Vec<Member>,
        /// Receives the answer.
        reply: Reply<Result<Changed, ForceError>>,
    },
    /// Compact a group's log: discard the entries up to `index`.
    Compact {
        /// The group.
        group: GroupId,
        /// The last entry to discard.
        index: LogIndex,
        /// Receives the answer when the compaction is durable.
        reply: Reply<Result<(), CompactError>>,
    },
    /// Read a snapshot of this node's replica, piece by piece.
    Export {
        /// The group.
        group: GroupId,
        /// The snapshot, as its first piece named it; 0 for a new one.
        number: u64,
        /// Receives the next piece.
        reply: Reply<Result<Exported, SnapshotError>>,
    },
    /// Give a replica that has just joined, and knows no members, the state with which its group begins.
    Import {
        /// The group.
        group: GroupId,
        /// Names the attempt, among all of this node. One that begins ends the one before.
        number: u64,
        /// The next step.
        step: ImportStep,
        /// Receives the answer when the next step may follow. True: the replica holds the whole state durably.
        reply: Reply<Result<bool, SnapshotError>>,
    },
    /// Restart a group that failed on this node, from what the disk holds.
    Restart {
        /// The group.
        group: GroupId,
        /// Receives the answer when the group is open.
        reply: Reply<Result<(), RestartError>>,
    },
    /// Move this node's replica of a group to another core of the node.
    MoveGroup {
        /// The group.
        group: GroupId,
        /// The core to move it to.
        to: CoreId,
        /// Receives the answer when the group runs there.
        reply: Reply<Result<(), MoveError>>,
    },
    /// A message from another core of the node about a group that moves.
    Core(CoreMessage),
    /// From the core that a group moved away from: a peer sent a message there for this replica, which should be on
    /// this core. If the disk lost it, this core has it re-created.
    Missed {
        /// The group.
        group: GroupId,
        /// The replica.
        replica: ReplicaId,
    },
    /// From another core of the node: it has learned of a start of a peer.
    Met {
        /// The peer.
        node: NodeId,
        /// What the peer reported about its starts.
        lineage: Box<Lineage>,
    },
    /// From another core of the node: a group names this node, or it has connected.
    Named {
        /// The node.
        node: NodeId,
    },
    /// Send and take fewer bytes of snapshots, or more.
    LimitSnapshots {
        /// So many in a second from now on, each way.
        bytes_per_second: u64,
    },
    /// Give all leaderships away and avoid new ones, or end that.
    Drain {
        /// Whether the node is draining from now on.
        draining: bool,
    },
    /// Disconnect another node, and never dial it or let it in again.
    Retire {
        /// The node.
        node: NodeId,
    },
    /// Run a task on the core's own thread.
    Spawn(Task),
    /// What came of a [job](crate::core::port::Output::Job) of this core.
    Done(Done),
    /// Report the status of a group.
    Status {
        /// The group.
        group: GroupId,
        /// Receives the answer.
        reply: Reply<Result<GroupStatus, Unavailable>>,
    },
    /// Report how far the replicas of a group have applied its log.
    ApplyStatus {
        /// The group.
        group: GroupId,
        /// Receives the answer.
        reply: Reply<Result<ApplyStatus, Unavailable>>,
    },
    /// Report what this node knows of where a group is.
    Locate {
        /// The group.
        group: GroupId,
        /// Receives the answer.
        reply: Reply<Result<GroupLocation, Unavailable>>,
    },
    /// Report the status of the core itself.
    Load {
        /// Receives the answer.
        reply: LoadReply,
    },
    /// Report how the core, its log, its groups and its peers are doing.
    Health {
        /// Receives the answer.
        reply: HealthReply,
    },
    /// Report the status of all groups of the core.
    StatusQuery {
        /// Which of them to include.
        only: Only,
        /// Receives the answer.
        reply: StatusReply,
    },
    /// Report the status of one group as [`Mail::StatusQuery`] would. The list is empty if the group is not here.
    StatusQueryOf {
        /// The group.
        group: GroupId,
        /// Whether to include it only if it is unhealthy.
        only: Only,
        /// Receives the answer.
        reply: StatusReply,
    },
    /// Shut down: accept no more proposals, complete those under way, and answer every caller.
    Shutdown {
        /// Receives the answer.
        reply: Reply<()>,
    },
}

impl Mail {
    /// Size of the payload, which counts towards the mailbox's limit in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        match self {
            Mail::Propose { data, .. } => data.len(),
            Mail::Read { query, .. } | Mail::ReadStale { query, .. } => query.len(),
            Mail::ChangeMembership { context, .. } | Mail::ChangeMembershipIf { context, .. } => context.len(),
            _ => 0,
        }
    }
}

/// An answer that is ready to be delivered. The core only produces it; the driver delivers it, which wakes the caller.
#[derive(Debug)]
pub enum Answer {
    /// To [`Mail::Propose`].
    Propose(Reply<Result<Applied, ProposeError>>, Result<Applied, ProposeError>),
    /// To [`Mail::CreateGroup`], [`Mail::CheckMembers`] and [`Mail::JoinGroup`].
    CreateGroup(Reply<Result<(), CreateGroupError>>, Result<(), CreateGroupError>),
    /// To [`Mail::CreateGroups`].
    CreateGroups(BulkCreationReply, Result<Vec<NotCreated>, CreateGroupError>),
    /// To [`Mail::RemoveGroup`].
    RemoveGroup(Reply<Result<(), RemoveError>>, Result<(), RemoveError>),
    /// To [`Mail::Read`] and [`Mail::ReadStale`].
    Read(Reply<Result<ReadAnswer, ReadError>>, Result<ReadAnswer, ReadError>),
    /// To [`Mail::Entries`] and [`Mail::Follow`].
    Entries(Reply<Result<Vec<LogEntry>, EntriesError>>, Result<Vec<LogEntry>, EntriesError>),
    /// To [`Mail::FirstIndex`].
    FirstIndex(Reply<Result<LogIndex, Unavailable>>, Result<LogIndex, Unavailable>),
    /// To [`Mail::LastPosition`].
    LastPosition(Reply<Result<LogPosition, Unavailable>>, Result<LogPosition, Unavailable>),
    /// To [`Mail::TransferLeadership`].
    Transfer(Reply<Result<(), TransferError>>, Result<(), TransferError>),
    /// To [`Mail::ChangeMembership`].
    Change(Reply<Result<Changed, ChangeError>>, Result<Changed, ChangeError>),
    /// To [`Mail::ChangeMembershipIf`].
    ChangeIf(Reply<Result<Changed, ChangeIfError>>, Result<Changed, ChangeIfError>),
    /// To [`Mail::Verify`].
    Verify(Reply<Result<ConsistencyReport, VerifyError>>, Result<ConsistencyReport, VerifyError>),
    /// To [`Mail::Campaign`].
    Campaign(Reply<Result<(), CampaignError>>, Result<(), CampaignError>),
    /// To [`Mail::ForceMembership`].
    Force(Reply<Result<Changed, ForceError>>, Result<Changed, ForceError>),
    /// To [`Mail::Compact`].
    Compact(Reply<Result<(), CompactError>>, Result<(), CompactError>),
    /// To [`Mail::Export`].
    Export(Reply<Result<Exported, SnapshotError>>, Result<Exported, SnapshotError>),
    /// To [`Mail::Import`].
    Import(Reply<Result<bool, SnapshotError>>, Result<bool, SnapshotError>),
    /// To [`Mail::Restart`].
    Restart(Reply<Result<(), RestartError>>, Result<(), RestartError>),
    /// To [`Mail::MoveGroup`].
    MoveGroup(Reply<Result<(), MoveError>>, Result<(), MoveError>),
    /// To [`Mail::Status`].
    Status(Reply<Result<GroupStatus, Unavailable>>, Result<Box<GroupStatus>, Unavailable>),
    /// To [`Mail::ApplyStatus`].
    ApplyStatus(Reply<Result<ApplyStatus, Unavailable>>, Result<Box<ApplyStatus>, Unavailable>),
    /// To [`Mail::Locate`].
    Locate(Reply<Result<GroupLocation, Unavailable>>, Result<GroupLocation, Unavailable>),
    /// To [`Mail::Load`].
    Load(LoadReply, Result<Vec<CoreStatus>, Unavailable>),
    /// To [`Mail::Health`].
    Health(HealthReply, Result<Vec<CoreHealth>, Unavailable>),
    /// To [`Mail::StatusQuery`].
    StatusQuery(StatusReply, Result<Vec<GroupStatus>, Unavailable>),
    /// To [`Mail::Shutdown`].
    Shutdown(Reply<()>),
}

impl Answer {
    /// Sends the answer to the caller. If the caller no longer waits, the answer is dropped.
    pub fn deliver(self) {
        match self {
            Answer::Propose(reply, result) => drop(reply.send(result)),
            Answer::CreateGroup(reply, result) => drop(reply.send(result)),
            Answer::CreateGroups(reply, result) => drop(reply.send(result)),
            Answer::RemoveGroup(reply, result) => drop(reply.send(result)),
            Answer::Read(reply, result) => drop(reply.send(result)),
            Answer::Entries(reply, result) => drop(reply.send(result)),
            Answer::FirstIndex(reply, result) => drop(reply.send(result)),
            Answer::LastPosition(reply, result) => drop(reply.send(result)),
            Answer::Transfer(reply, result) => drop(reply.send(result)),
            Answer::Change(reply, result) => drop(reply.send(result)),
            Answer::ChangeIf(reply, result) => drop(reply.send(result)),
            Answer::Verify(reply, result) => drop(reply.send(result)),
            Answer::Campaign(reply, result) => drop(reply.send(result)),
            Answer::Force(reply, result) => drop(reply.send(result)),
            Answer::Compact(reply, result) => drop(reply.send(result)),
            Answer::Export(reply, result) => drop(reply.send(result)),
            Answer::Import(reply, result) => drop(reply.send(result)),
            Answer::Restart(reply, result) => drop(reply.send(result)),
            Answer::MoveGroup(reply, result) => drop(reply.send(result)),
            Answer::Status(reply, status) => drop(reply.send(status.map(|s| *s))),
            Answer::ApplyStatus(reply, status) => drop(reply.send(status.map(|s| *s))),
            Answer::Locate(reply, result) => drop(reply.send(result)),
            Answer::Load(reply, result) => drop(reply.send(result)),
            Answer::Health(reply, result) => drop(reply.send(result)),
            Answer::StatusQuery(reply, result) => drop(reply.send(result)),
            Answer::Shutdown(reply) => drop(reply.send(())),
        }
    }
}
