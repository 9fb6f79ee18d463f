//! Requests to a core from other threads, and the replies to them.

use crate::apply::ApplyStatus;
use crate::call::{CompletedCall, OutgoingCall, ServedCall};
use crate::consistency::ConsistencyReport;
use crate::core::CoreMessage;
use crate::core::jobs::Done;
use crate::core::port::CoreId;
use crate::deadline::{CallTag, Deadline};
use crate::founding::{Presence, WantedGroup};
use crate::group::{CoreStatus, GroupConfig, GroupStatus, Joining, LogEntry};
use crate::health::CoreHealth;
use crate::identity::{GroupIdentity, HistoryPin};
use asyncband::oneshot;
use bytes::Bytes;
use raftyard_raft::{Base, GroupId, LogIndex, LogPosition, Member, MemberChange, NodeId, ReplicaId};
use raftyard_storage::incarnations::Lineage;
use std::fmt;
use std::pin::Pin;
use std::time::Duration;

pub use crate::outcome::{
    Applied, ChangeError, Changed, CompactError, ControlError, CreateGroupError, EntriesError, GroupLocation, Lease,
    Limit, NotProposed, Overload, ProposeError, ReadAnswer, ReadError, ReadMode, RestartError, Unavailable, Unknown,
};

/// The sending half of a one-shot reply channel. If it is dropped without a reply, the receiver learns that the core
/// has stopped.
pub type Reply<T> = oneshot::Sender<T>;

/// Sends the reply to a request to create many groups. An error means that no group was created.
pub type BulkCreationReply = Reply<Result<Vec<(GroupId, CreateGroupError)>, CreateGroupError>>;

/// Sends the reply to a status query over many groups.
pub type StatusReply = Reply<Result<Vec<GroupStatus>, Unavailable>>;

/// Sends the status of a core. The list has one element, so that the replies of several cores can be concatenated.
pub type LoadReply = Reply<Result<Vec<CoreStatus>, Unavailable>>;

/// Sends the health of a core, also as a list with one element.
pub type HealthReply = Reply<Result<Vec<CoreHealth>, Unavailable>>;

/// Which groups a status query covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StatusFilter {
    /// All groups.
    Everybody,
    /// Groups that need attention. These are groups without a known leader, groups that failed or were lost on this
    /// node, and groups led by this node with a member that is down, unreachable or needs a snapshot. Groups with a
    /// stalled state machine are also included. For a group that this node leads, that state machine may be on another
    /// node.
    Unhealthy,
    /// Groups with committed entries that this node has not applied, and groups led by this node with a learner or
    /// with a member that lacks committed entries.
    Trailing,
}

/// A chunk of a snapshot that the application exports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Exported {
    /// Identifies the snapshot in the requests for its next chunks.
    pub number: u64,
    /// The position of the last entry that is in the snapshot.
    pub position: LogPosition,
    /// The next chunk, or `None` after the last chunk.
    pub piece: Option<Bytes>,
}

impl Exported {
    /// Pass this as the `number` of [`Request::Export`] to start an export again after it was
    /// [interrupted](ControlError::SnapshotInterrupted). A move between cores interrupts an ordinary export, but waits for an
    /// export that was started with this number.
    pub const RESTART: u64 = u64::MAX;
}

/// A step in the import of a replica's initial state.
#[derive(Clone, Debug)]
pub enum ImportStep {
    /// The group's initial position and members, which must be the same on all members.
    Begin(Base),
    /// The next chunk.
    Piece(Bytes),
    /// All chunks were sent.
    End,
}

/// Starts an application task. Dropping it notifies the caller that the task never ran.
pub struct Task(pub Box<dyn FnOnce() -> Pin<Box<dyn Future<Output = ()>>> + Send>);

impl fmt::Debug for Task {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Task")
    }
}

/// A request to a core.
#[derive(Debug)]
pub enum Request {
    /// Replicate a command.
    Propose {
        /// The group.
        group: GroupId,
        /// The command.
        data: Bytes,
        /// Receives the reply.
        reply: Reply<Result<Applied, ProposeError>>,
    },
    /// Create this node's replica of a group.
    CreateGroup {
        /// The group.
        config: GroupConfig,
        /// Receives the reply when the creation is durable.
        reply: Reply<Result<(), CreateGroupError>>,
    },
    /// Check whether a group may be created with these members, without creating it.
    CheckMembers {
        /// The group.
        config: GroupConfig,
        /// Receives the reply.
        reply: Reply<Result<(), CreateGroupError>>,
    },
    /// Create this node's replicas of many groups.
    CreateGroups {
        /// The groups. Any number is allowed.
        configs: Vec<GroupConfig>,
        /// Receives the list of rejected groups, once every creation is durable or has been rejected.
        reply: BulkCreationReply,
    },
    /// Create this node's replica of a group that exists elsewhere.
    JoinGroup {
        /// The group and the replica.
        joining: Joining,
        /// Receives the reply when the creation is durable.
        reply: Reply<Result<(), CreateGroupError>>,
    },
    /// Create this node's replica of a new group, whose initial state follows with [`Request::Import`].
    JoinToImport {
        /// The group and the replica.
        joining: Joining,
        /// The identity of the new group.
        identity: GroupIdentity,
        /// Receives the reply when the creation is durable. After [`CreateGroupError::Exists`] the import may continue
        /// with the existing replica.
        reply: Reply<Result<(), CreateGroupError>>,
    },
    /// Remove this node's replica of a group permanently.
    RemoveGroup {
        /// The group.
        group: GroupId,
        /// Remove it even if it is still a member. To the other members this is the same as a lost disk.
        anyway: bool,
        /// Receives the reply when the removal is durable.
        reply: Reply<Result<(), ControlError>>,
    },
    /// Send a query to the state machine.
    Read {
        /// The group.
        group: GroupId,
        /// The required guarantee.
        mode: ReadMode,
        /// The query.
        query: Bytes,
        /// Receives the reply.
        reply: Reply<Result<ReadAnswer, ReadError>>,
    },
    /// Send a query to the state machine of this node's replica, whose state may be old.
    ReadStale {
        /// The group.
        group: GroupId,
        /// The state must include every write that was acknowledged longer ago than this.
        staleness_max: Duration,
        /// The query.
        query: Bytes,
        /// Receives the reply.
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
        /// The approximate maximum size of the entries. At least one entry is returned.
        bytes_max: usize,
        /// Whether to wait for the first entry if it is not committed here yet.
        wait: bool,
        /// Receives the reply.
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
        /// Receives the reply.
        reply: Reply<Result<Vec<LogEntry>, EntriesError>>,
    },
    /// Read the durable entries from `first` on, even if they are not committed.
    #[doc(hidden)]
    LogTail {
        /// The group.
        group: GroupId,
        /// The first entry.
        first: LogIndex,
        /// Receives the reply.
        reply: Reply<Result<Vec<LogEntry>, EntriesError>>,
    },
    /// Report the first index of the log.
    FirstIndex {
        /// The group.
        group: GroupId,
        /// Receives the reply.
        reply: Reply<Result<LogIndex, Unavailable>>,
    },
    /// Report the last position of the log.
    LastPosition {
        /// The group.
        group: GroupId,
        /// Receives the reply.
        reply: Reply<Result<LogPosition, Unavailable>>,
    },
    /// Report how long the leader's lease lasts.
    Lease {
        /// The group.
        group: GroupId,
        /// Receives the reply.
        reply: Reply<Result<Lease, ReadError>>,
    },
    /// Transfer the leadership to the replica on another node.
    TransferLeadership {
        /// The group.
        group: GroupId,
        /// The node that is to lead.
        to: NodeId,
        /// Receives the reply.
        reply: Reply<Result<(), ControlError>>,
    },
    /// Change the members.
    ChangeMembership {
        /// The group.
        group: GroupId,
        /// The changes, made in one step.
        changes: Vec<MemberChange>,
        /// Data passed to the state machines with the change.
        context: Bytes,
        /// Receives the reply.
        reply: Reply<Result<Changed, ChangeError>>,
    },
    /// Change the members, unless they have changed since the caller looked at them.
    ChangeMembershipIf {
        /// The group.
        group: GroupId,
        /// The expected index of the leader's configuration.
        expected: LogIndex,
        /// The changes, made in one step.
        changes: Vec<MemberChange>,
        /// Data passed to the state machines with the change.
        context: Bytes,
        /// Receives the reply.
        reply: Reply<Result<Changed, ChangeError>>,
    },
    /// Compare the state machines of all replicas.
    Verify {
        /// The group.
        group: GroupId,
        /// How long to wait for the replicas.
        timeout: Duration,
        /// Receives the reply.
        reply: Reply<Result<ConsistencyReport, ControlError>>,
    },
    /// Campaign for leadership, unless a leader has sent heartbeats recently.
    Campaign {
        /// The group.
        group: GroupId,
        /// Receives the reply.
        reply: Reply<Result<(), ControlError>>,
    },
    /// Make this node's replica the only voter of a group that has lost its majority permanently.
    ForceMembership {
        /// The group.
        group: GroupId,
        /// Replicas that become its learners.
        learners: Vec<Member>,
        /// Receives the reply.
        reply: Reply<Result<Changed, ChangeError>>,
    },
    /// Compact a group's log: discard the entries up to `index`.
    Compact {
        /// The group.
        group: GroupId,
        /// The last entry to discard.
        index: LogIndex,
        /// Receives the reply when the compaction is durable.
        reply: Reply<Result<(), CompactError>>,
    },
    /// Read a snapshot of this node's replica, in chunks.
    Export {
        /// The group.
        group: GroupId,
        /// The snapshot's number, as returned with its first chunk, or 0 to start a new snapshot.
        number: u64,
        /// Receives the next chunk.
        reply: Reply<Result<Exported, ControlError>>,
    },
    /// Import the group's initial state into a replica that has just joined and knows no members.
    Import {
        /// The group.
        group: GroupId,
        /// Identifies the attempt uniquely on this node. Starting a new attempt cancels the previous attempt.
        number: u64,
        /// The next step.
        step: ImportStep,
        /// Receives the reply when the next step may be sent. True means that the replica has durably stored the
        /// complete state.
        reply: Reply<Result<bool, ControlError>>,
    },
    /// Restart a group that failed on this node, from its data on disk.
    Restart {
        /// The group.
        group: GroupId,
        /// Receives the reply when the group is open.
        reply: Reply<Result<(), RestartError>>,
    },
    /// Move this node's replica of a group to another core of the node.
    MoveGroup {
        /// The group.
        group: GroupId,
        /// The core to move it to.
        to: CoreId,
        /// Receives the reply when the group runs there.
        reply: Reply<Result<(), ControlError>>,
    },
    /// A message from another core of the node about a group that moves.
    Core(CoreMessage),
    /// Sent by the core that a group moved away from. That core received a peer's message for this replica, which
    /// should be on this core. If the disk has lost the replica, this core requests a replacement.
    Missed {
        /// The group.
        group: GroupId,
        /// The replica.
        replica: ReplicaId,
    },
    /// Sent by another core of the node that has learned of a peer's startup.
    Met {
        /// The peer.
        node: NodeId,
        /// The startup history that the peer reported.
        lineage: Box<Lineage>,
    },
    /// Sent by another core of the node when a group's membership includes `node`, or when `node` has connected.
    Named {
        /// The node.
        node: NodeId,
    },
    /// Change the bandwidth limit for snapshots.
    LimitSnapshots {
        /// The new limit, which applies separately to sending and to receiving.
        bytes_per_second: u64,
    },
    /// Change the limit with which a service paces snapshots. The lower of the two limits applies.
    PaceSnapshots {
        /// The new limit, which applies separately to sending and to receiving.
        bytes_per_second: u64,
    },
    /// Start or stop draining. A draining node transfers leadership of all its groups and avoids being elected.
    Drain {
        /// Whether the node is draining from now on.
        draining: bool,
    },
    /// Disconnect another node, and never dial it or accept its connections again.
    Retire {
        /// The node.
        node: NodeId,
        /// Receives the result once the ban is durable.
        reply: Reply<Result<(), Unavailable>>,
    },
    /// Run a task on the core's own thread.
    Spawn(Task),
    /// The result of a [job](crate::core::port::Output::Job) of this core.
    Done(Done),
    /// Report the status of a group.
    Status {
        /// The group.
        group: GroupId,
        /// Receives the reply.
        reply: Reply<Result<GroupStatus, Unavailable>>,
    },
    /// Report how far the replicas of a group have applied its log.
    ApplyStatus {
        /// The group.
        group: GroupId,
        /// Receives the reply.
        reply: Reply<Result<ApplyStatus, Unavailable>>,
    },
    /// Report whether the core's log records the removal of a replica. The reply has one item.
    HasRemovals {
        /// Receives the result.
        reply: Reply<Result<Vec<bool>, Unavailable>>,
    },
    /// Report whether a draining core should keep running, because stopping it now would cause avoidable elections.
    IsHandingOver {
        /// Receives the result.
        reply: Reply<bool>,
    },
    /// Report what this node knows of a group, for [`create_or_join`](crate::founding::create_or_join).
    Presence {
        /// The group.
        group: GroupId,
        /// The caller's arguments, if this node is the one that wants a replica. If its replica still waits to be added
        /// to the group, that replica then accepts the id that the group chooses.
        wanted: Option<std::sync::Arc<WantedGroup>>,
        /// Receives the reply.
        reply: Reply<Result<Presence, Unavailable>>,
    },
    /// Report the location of a group, as far as this node knows it.
    Locate {
        /// The group.
        group: GroupId,
        /// Receives the reply.
        reply: Reply<Result<GroupLocation, Unavailable>>,
    },
    /// Report the status of the core itself.
    Load {
        /// Receives the reply.
        reply: LoadReply,
    },
    /// Report the health of the core, its log, its groups and its peers.
    Health {
        /// Receives the reply.
        reply: HealthReply,
    },
    /// Report the status of all groups of the core.
    StatusQuery {
        /// Which of them to include.
        only: StatusFilter,
        /// Receives the reply.
        reply: StatusReply,
    },
    /// Report the status of one group as [`Request::StatusQuery`] would. The list is empty if the group is not here.
    StatusQueryOf {
        /// The group.
        group: GroupId,
        /// Whether to include it only if it is unhealthy.
        only: StatusFilter,
        /// Receives the reply.
        reply: StatusReply,
    },
    /// Makes the shutdown fail the requests in flight, instead of waiting for them.
    HurryShutdown,
    /// Shut down: stop accepting proposals, complete the proposals in flight, and reply to every caller.
    Shutdown {
        /// Receives the reply.
        reply: Reply<()>,
    },
    /// Send a request to another node. See [`Request::forward_proposal`], [`Request::forward_read`] and [`Request::call`].
    Call(Box<OutgoingCall>),
    /// The result of a call that this core received.
    Served(Box<ServedCall>),
    /// Wait until a linearizable read of this node's state is safe. The reply has an empty response.
    ReadBarrier {
        /// The group.
        group: GroupId,
        /// The required guarantee.
        mode: ReadMode,
        /// Receives the reply.
        reply: Reply<Result<ReadAnswer, ReadError>>,
    },
    /// Create this node's replica of a new group, whose state machine already has the initial data.
    AdoptGroup {
        /// The group.
        config: Box<GroupConfig>,
        /// The position that the state machine must report as durable.
        position: LogPosition,
        /// Receives the reply when the creation is durable.
        reply: Reply<Result<(), CreateGroupError>>,
    },
    /// Stop this node's replica and close its state machine, without deleting anything.
    CloseGroup {
        /// The group.
        group: GroupId,
        /// Receives the reply.
        reply: Reply<Result<(), Unavailable>>,
    },
    /// [Bind](raftyard_raft::Raft::bind) a member to its node.
    BindMember {
        /// The group.
        group: GroupId,
        /// The member's replica id, and the node that hosts it.
        member: Member,
        /// Receives the reply.
        reply: Reply<Result<(), Unavailable>>,
    },
    /// Serve a peer's connection that the application has accepted.
    Accept(std::os::fd::OwnedFd),
    /// A proposal [with a deadline](Request::with_deadline). Unlike [`Request::Until`], it needs no allocation.
    ProposeUntil {
        /// The group.
        group: GroupId,
        /// The command.
        data: Bytes,
        /// The command is not appended after this deadline.
        deadline: Deadline,
        /// Receives the reply.
        reply: Reply<Result<Applied, ProposeError>>,
    },
    /// Any other request [with a deadline](Request::with_deadline).
    Until(Deadline, Box<Request>),
    /// Reject a forwarded proposal if it has not been appended yet, because its caller has given up.
    Cancel {
        /// The group.
        group: GroupId,
        /// The call that has carried the proposal.
        call: CallTag,
    },
}

impl Request {
    /// Size of the payload, which counts towards the mailbox's limit in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        match self {
            Request::Propose { data, .. } | Request::ProposeUntil { data, .. } => data.len(),
            Request::Until(_, request) => request.bytes(),
            Request::Read { query, .. } | Request::ReadStale { query, .. } => query.len(),
            Request::ChangeMembership { context, .. } | Request::ChangeMembershipIf { context, .. } => context.len(),
            Request::Call(call) => call.data.len(),
            _ => 0,
        }
    }
}

/// A reply that is ready for delivery. The core only produces the reply. The driver delivers it, which wakes the
/// caller.
#[derive(Debug)]
pub enum Answer {
    /// The reply to [`Request::Propose`].
    Propose(Reply<Result<Applied, ProposeError>>, Result<Applied, ProposeError>),
    /// The reply to [`Request::CreateGroup`], [`Request::CheckMembers`] and [`Request::JoinGroup`].
    CreateGroup(Reply<Result<(), CreateGroupError>>, Result<(), CreateGroupError>),
    /// The reply to [`Request::CreateGroups`].
    CreateGroups(BulkCreationReply, Result<Vec<(GroupId, CreateGroupError)>, CreateGroupError>),
    /// The reply to [`Request::RemoveGroup`].
    RemoveGroup(Reply<Result<(), ControlError>>, Result<(), ControlError>),
    /// The reply to [`Request::Read`] and [`Request::ReadStale`].
    Read(Reply<Result<ReadAnswer, ReadError>>, Result<ReadAnswer, ReadError>),
    /// The reply to [`Request::Entries`] and [`Request::Follow`].
    Entries(Reply<Result<Vec<LogEntry>, EntriesError>>, Result<Vec<LogEntry>, EntriesError>),
    /// The reply to [`Request::FirstIndex`].
    FirstIndex(Reply<Result<LogIndex, Unavailable>>, Result<LogIndex, Unavailable>),
    /// The reply to [`Request::LastPosition`].
    LastPosition(Reply<Result<LogPosition, Unavailable>>, Result<LogPosition, Unavailable>),
    /// The reply to [`Request::Lease`].
    Lease(Reply<Result<Lease, ReadError>>, Result<Lease, ReadError>),
    /// The reply to [`Request::TransferLeadership`].
    Transfer(Reply<Result<(), ControlError>>, Result<(), ControlError>),
    /// The reply to [`Request::ChangeMembership`], [`Request::ChangeMembershipIf`] and [`Request::ForceMembership`].
    Change(Reply<Result<Changed, ChangeError>>, Result<Changed, ChangeError>),
    /// The reply to [`Request::Verify`].
    Verify(Reply<Result<ConsistencyReport, ControlError>>, Result<ConsistencyReport, ControlError>),
    /// The reply to [`Request::Campaign`].
    Campaign(Reply<Result<(), ControlError>>, Result<(), ControlError>),
    /// The reply to [`Request::Compact`].
    Compact(Reply<Result<(), CompactError>>, Result<(), CompactError>),
    /// The reply to [`Request::Export`].
    Export(Reply<Result<Exported, ControlError>>, Result<Exported, ControlError>),
    /// The reply to [`Request::Import`].
    Import(Reply<Result<bool, ControlError>>, Result<bool, ControlError>),
    /// The reply to [`Request::Restart`].
    Restart(Reply<Result<(), RestartError>>, Result<(), RestartError>),
    /// The reply to [`Request::MoveGroup`].
    MoveGroup(Reply<Result<(), ControlError>>, Result<(), ControlError>),
    /// The reply to [`Request::Status`].
    Status(Reply<Result<GroupStatus, Unavailable>>, Result<Box<GroupStatus>, Unavailable>),
    /// The reply to [`Request::ApplyStatus`].
    ApplyStatus(Reply<Result<ApplyStatus, Unavailable>>, Result<Box<ApplyStatus>, Unavailable>),
    /// The reply to [`Request::Presence`].
    Presence(Reply<Result<Presence, Unavailable>>, Result<Presence, Unavailable>),
    /// The reply to [`Request::Locate`].
    Locate(Reply<Result<GroupLocation, Unavailable>>, Result<GroupLocation, Unavailable>),
    /// The reply to [`Request::HasRemovals`].
    HasRemovals(Reply<Result<Vec<bool>, Unavailable>>, Result<Vec<bool>, Unavailable>),
    /// The reply to [`Request::IsHandingOver`].
    IsHandingOver(Reply<bool>, bool),
    /// The reply to [`Request::Load`].
    Load(LoadReply, Result<Vec<CoreStatus>, Unavailable>),
    /// The reply to [`Request::Health`].
    Health(HealthReply, Result<Vec<CoreHealth>, Unavailable>),
    /// The reply to [`Request::StatusQuery`].
    StatusQuery(StatusReply, Result<Vec<GroupStatus>, Unavailable>),
    /// The reply to [`Request::Shutdown`].
    Shutdown(Reply<()>),
    /// The reply to [`Request::Call`].
    Call(Box<CompletedCall>),
    /// The reply to [`Request::CloseGroup`], [`Request::BindMember`] and [`Request::Retire`].
    CloseGroup(Reply<Result<(), Unavailable>>, Result<(), Unavailable>),
}

impl Answer {
    /// Sends the reply to the caller. If the caller is no longer waiting, the reply is dropped.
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
            Answer::Lease(reply, result) => drop(reply.send(result)),
            Answer::Transfer(reply, result) => drop(reply.send(result)),
            Answer::Change(reply, result) => drop(reply.send(result)),
            Answer::Verify(reply, result) => drop(reply.send(result)),
            Answer::Campaign(reply, result) => drop(reply.send(result)),
            Answer::Compact(reply, result) => drop(reply.send(result)),
            Answer::Export(reply, result) => drop(reply.send(result)),
            Answer::Import(reply, result) => drop(reply.send(result)),
            Answer::Restart(reply, result) => drop(reply.send(result)),
            Answer::MoveGroup(reply, result) => drop(reply.send(result)),
            Answer::Status(reply, status) => drop(reply.send(status.map(|s| *s))),
            Answer::ApplyStatus(reply, status) => drop(reply.send(status.map(|s| *s))),
            Answer::Presence(reply, result) => drop(reply.send(result)),
            Answer::Locate(reply, result) => drop(reply.send(result)),
            Answer::Load(reply, result) => drop(reply.send(result)),
            Answer::IsHandingOver(reply, result) => drop(reply.send(result)),
            Answer::HasRemovals(reply, result) => drop(reply.send(result)),
            Answer::Health(reply, result) => drop(reply.send(result)),
            Answer::StatusQuery(reply, result) => drop(reply.send(result)),
            Answer::Shutdown(reply) => drop(reply.send(())),
            Answer::Call(call) => call.deliver(),
            Answer::CloseGroup(reply, result) => drop(reply.send(result)),
        }
    }
}
