//! The public view of a group: its configuration, its status and its state machine.

use crate::consistency::Checksum;
use crate::engine::ApplyThreads;
use bytes::Bytes;
use raftyard_raft::{
    Base, Configuration, ConfigurationEntry, Entries, Entry, EntryKind, GroupId, LogIndex, NodeId, ReplicaId, Term,
};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// The configuration of a new group. Pass the same value on every member's node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupConfig {
    /// The group's id, which is the same on all nodes.
    pub group: GroupId,
    /// The initial members.
    pub configuration: Configuration,
    /// The node that should lead the group whenever it is available. If this is `None`, Raftyard picks a voter based on
    /// the group's id, which spreads leaders evenly over the nodes.
    ///
    /// The preferred leader starts an election as soon as the group is created. A new group therefore does not wait for
    /// an election timeout, and its voters do not start competing elections. While the preferred leader is unavailable,
    /// any voter can lead. Leadership returns to the preferred leader when it is available again.
    ///
    /// Pass the same value on every node. The preferred leader is stored with the membership, and
    /// [`MemberChange::PreferLeader`](raftyard_raft::MemberChange::PreferLeader) changes it.
    pub preferred_leader: Option<NodeId>,
}

/// A replica to create on this node for a group that already exists on other nodes. The replica knows no members. It
/// stays idle until a membership change adds it and the leader contacts it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Joining {
    /// The group's id.
    pub group: GroupId,
    /// The replica's id. It must be higher than every replica id that the group has ever had.
    pub replica: ReplicaId,
}

/// The role of a replica in its group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize), serde(rename_all = "snake_case"))]
pub enum RoleName {
    /// The replica follows a leader, or waits for an election.
    Follower,
    /// The replica is asking the other voters whether it could win an election (pre-vote).
    PreCandidate,
    /// The replica is asking the other voters for their votes.
    Candidate,
    /// The replica leads the group.
    Leader,
    /// This node's disk has lost the replica's data. The group's leader automatically replaces the lost replica with a
    /// new replica on this node. If the remaining replicas are too few to elect a leader, an operator must intervene.
    Lost,
    /// The replica has stopped on this node. [`GroupStatus::failure`] contains the reason.
    Failed,
}

/// The status of a group, as its replica on this node sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize))]
pub struct GroupStatus {
    /// The group.
    pub group: GroupId,
    /// This node's replica.
    pub replica: ReplicaId,
    /// The replica's role.
    pub role: RoleName,
    /// The replica's current term.
    pub term: Term,
    /// The node of the current leader, if known.
    pub leader: Option<NodeId>,
    /// The node that should lead the group whenever it is available, or `None` if the replica knows no members yet.
    pub preferred_leader: Option<NodeId>,
    /// The newest configuration in this replica's log. This configuration may be uncommitted. Once this replica learns
    /// that it was removed from the group, this field no longer lists the replica. That is true even if the replica's
    /// log lacks the entry for the removal.
    pub configuration: Arc<Configuration>,
    /// The index of the entry that contains `configuration`, or zero for the initial configuration.
    pub configuration_index: LogIndex,
    /// The index of the last entry in this replica's log.
    pub last_index: LogIndex,
    /// The highest index that has been fsynced to this node's log.
    pub durable_index: LogIndex,
    /// Highest index known to be committed.
    pub commit_index: LogIndex,
    /// Highest index applied to the state machine.
    pub applied_index: LogIndex,
    /// The status of the other members. Only the leader tracks the other members, so the list is empty on all other
    /// replicas.
    pub peers: Vec<PeerStatus>,
    /// The reason why the replica has stopped on this node, or `None` if it is running.
    pub failure: Option<Box<Failure>>,
}

impl GroupStatus {
    /// Returns the members that have stopped responding to the leader. [`PeerStatus::down_for`] gives the duration.
    pub fn down_replicas(&self) -> impl Iterator<Item = &PeerStatus> {
        self.peers.iter().filter(|peer| peer.down_for.is_some())
    }

    /// Returns the members whose nodes are unreachable.
    pub fn unreachable(&self) -> impl Iterator<Item = &PeerStatus> {
        self.peers.iter().filter(|peer| !peer.reachable)
    }

    /// Returns the members that need a snapshot to catch up.
    pub fn pending_replicas(&self) -> impl Iterator<Item = &PeerStatus> {
        self.peers.iter().filter(|peer| peer.pending)
    }
}

/// The status of another member, as seen by the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize))]
pub struct PeerStatus {
    /// The member's replica id.
    pub replica: ReplicaId,
    /// The member's node.
    pub node: NodeId,
    /// The member has durably stored every entry up to this index.
    pub match_index: LogIndex,
    /// The time since the member last acknowledged a heartbeat. The value is `None` unless the member has been silent
    /// for longer than `election_timeout_max`. A new leader measures this time from its election. Heartbeats do not
    /// count while the member lacks entries and the connections that should deliver them keep stalling.
    pub down_for: Option<Duration>,
    /// Whether this node is connected to the core that hosts the member.
    pub reachable: bool,
    /// Whether the member needs a snapshot, because the leader has compacted entries that the member is missing.
    pub pending: bool,
}

impl PeerStatus {
    /// Returns whether the member responds to the leader and can catch up without a snapshot.
    pub fn is_healthy(&self) -> bool {
        self.reachable && self.down_for.is_none() && !self.pending
    }
}

/// The status of a core.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize))]
pub struct CoreStatus {
    /// The core's number.
    pub core: u16,
    /// The number of groups on this core.
    pub groups: usize,
    /// The number of groups that this core leads.
    pub leads: usize,
    /// The number of groups that this core leads although another node is their preferred leader. The core hands each
    /// of these groups over to its preferred leader once that node is available.
    pub leads_for_others: usize,
    /// The number of proposals in flight, which is at most `proposals_max`.
    pub proposals: usize,
    /// The number of pending reads, which is at most `reads_max`.
    pub reads: usize,
    /// The total size of the log entries in memory. The core rejects proposals while this size exceeds `log_bytes_max`.
    pub log_bytes: usize,
    /// The core's busiest groups, in descending order of load.
    ///
    /// Load is measured in windows of ten seconds. The list describes the last complete window. Until the first window
    /// is complete, the list describes the load so far. If a core has many groups, it measures only a sample of the
    /// groups. A group's load is counted from the moment when the group enters the sample.
    pub busiest: Vec<GroupLoad>,
}

/// The work that a core did for one group in a window of at least ten seconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize))]
pub struct GroupLoad {
    /// The group.
    pub group: GroupId,
    /// The total size of the entries that were written to the log.
    pub bytes: u64,
    /// The time spent in the group's state machine.
    pub apply_time: Duration,
}

/// The reason why a replica has stopped on this node.
///
/// The group's other replicas keep running. Call `GroupHandle::restart` to restart this replica.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize))]
pub struct Failure {
    /// A description of the failure, such as the state machine's error or panic message.
    pub reason: String,
    /// The index of the last command that the state machine took from [`Commands`] before it failed. The index is zero
    /// if the state machine did not cause the failure.
    pub index: LogIndex,
    /// The number of consecutive failures at this index. A number above one means that the state machine cannot apply
    /// this entry, and another restart will not help.
    pub times: u32,
}

/// The application's replicated state in one group.
///
/// Every replica applies the same commands in the same order, so [`apply`](StateMachine::apply) must be deterministic.
///
/// A state machine runs on its group's core and **must not block**, because that would stall every group on the core.
/// If your code performs blocking I/O, implement [`Engine`](crate::engine::Engine) instead. The trait requires `Send`
/// because a group can move to another core.
///
/// Only `apply` is required. Without [`snapshot`](StateMachine::snapshot) and [`restore`](StateMachine::restore),
/// however, the log of an in-memory state machine grows without limit.
///
/// # Examples
///
/// This in-memory counter supports reads and snapshots. The `raftyard` crate exports all the types that it uses.
///
/// ```
/// # use {bytes::Bytes, raftyard_raft::Base, raftyard_runtime::group::*};
/// use std::io;
///
/// struct Counter(u64);
///
/// impl StateMachine for Counter {
///     fn apply(&mut self, commands: Commands<'_>, responses: &mut Responses) {
///         for _command in commands {
///             self.0 += 1;
///             responses.push(self.0.to_string().into());
///         }
///     }
///
///     fn read(&mut self, _query: &Bytes) -> Bytes {
///         self.0.to_string().into()
///     }
///
///     fn snapshot(&mut self) -> Option<Box<dyn SnapshotSource>> {
///         Some(Box::new(Source(Some(self.0))))
///     }
///
///     fn restore(&mut self) -> Option<Box<dyn SnapshotSink>> {
///         Some(Box::new(Sink(Vec::new())))
///     }
/// }
///
/// /// Holds a copy of the count, so that later commands do not change the snapshot.
/// struct Source(Option<u64>);
///
/// impl SnapshotSource for Source {
///     fn next(&mut self, _bytes_max: usize) -> io::Result<Option<Bytes>> {
///         Ok(self.0.take().map(|count| Bytes::copy_from_slice(&count.to_le_bytes())))
///     }
/// }
///
/// struct Sink(Vec<u8>);
///
/// impl SnapshotSink for Sink {
///     fn write(&mut self, chunk: &[u8]) -> io::Result<()> {
///         self.0.extend_from_slice(chunk);
///         Ok(())
///     }
///
///     fn finish(self: Box<Self>, _base: &Base) -> io::Result<Box<dyn StateMachine>> {
///         let bytes = self.0.try_into().map_err(|_| io::ErrorKind::InvalidData)?;
///         Ok(Box::new(Counter(u64::from_le_bytes(bytes))))
///     }
/// }
///
/// // A snapshot reproduces the state in another state machine.
/// let mut source = Counter(5).snapshot().ok_or("no snapshot")?;
/// let mut sink = Counter(0).restore().ok_or("no sink")?;
/// while let Some(chunk) = source.next(1024)? {
///     sink.write(&chunk)?;
/// }
/// # let base = Base::initial(raftyard_raft::Configuration::joining().into());
/// assert_eq!(sink.finish(&base)?.read(&Bytes::new()), "5");
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub trait StateMachine: Send {
    /// Returns the log position up to which the state machine's own storage has been fsynced. An in-memory state
    /// machine returns `None`, which is the default.
    ///
    /// # State machines with their own storage
    /// The effects of every command up to and including the returned position must survive a power failure. Raftyard
    /// compacts the log only up to that position. When the replica opens, Raftyard replays every entry **after** that
    /// position.
    ///
    /// - A new state machine returns position zero.
    /// - The position may be lower than the last applied index. If the storage also contains the effects of later
    ///   commands, those commands are applied a second time after a restart. Either make the commands idempotent, or
    ///   store the position atomically with the data.
    /// - The position may also be beyond the last entry of this replica's log.
    /// - If your state machine stores only the index, return it with term 0, and Raftyard looks the term up. The log must then
    ///   know that index. Never guess a term, because the replica fails if the log contradicts it.
    /// - If your state machine stores the membership, return the membership as of that position. Otherwise use
    ///   [`Configuration::joining`].
    ///
    /// # In-memory state machines
    /// After a restart, Raftyard rebuilds the state. If the log was compacted, Raftyard first restores the snapshot
    /// that is stored in the log. It then replays the remaining entries.
    fn durable(&self) -> Option<Base> {
        None
    }

    /// Returns whether the state machine contains no data. The default returns `true`.
    ///
    /// Raftyard calls this whenever it opens a state machine that has not applied any entry. Any data in such a state
    /// machine did not come from the log, so the other members would never receive that data. If this method returns
    /// `false` for a new group, the group is not created. If it returns `false` for an existing replica, that replica
    /// fails.
    ///
    /// Implement this method if the storage may contain data from before the group was created. To start a group from
    /// existing data, use `export_state` and `Node::import_group`.
    fn is_empty(&self) -> bool {
        true
    }

    /// Called once when the replica opens, before any command is applied. A replica opens when its group is created or
    /// joined, when the node starts, and when the group restarts after a failure.
    ///
    /// `base` contains the state machine's starting position and the membership at that position. Raftyard applies the
    /// commands that follow this position. Later membership changes arrive through
    /// [`apply_membership`](StateMachine::apply_membership). The membership is empty if the replica is joining a group
    /// and knows no members yet. `term` is the replica's current term, or zero if it has not seen any term yet.
    ///
    /// As an exception, this method is not called on a state machine that was created from another node's snapshot. In
    /// that case, `base` is passed to [`SnapshotSink::finish`] instead.
    fn on_open(&mut self, base: &Base, term: Term) {
        let _ = (base, term);
    }

    /// Applies a batch of committed commands in log order.
    ///
    /// Push one response per command, in the same order. A command without a pushed response gets an empty response.
    /// The resulting state must depend only on the previous state and the commands.
    ///
    /// One instance of a state machine receives each command at most once. After a restart, however, Raftyard **replays
    /// commands** to the new instance. The replay starts after the [`durable`](StateMachine::durable) position. For an
    /// in-memory state machine, the replay starts after the last snapshot. Side effects outside the state machine can
    /// therefore be repeated.
    ///
    /// A panic stops this node's replica. The node's other groups keep running.
    fn apply(&mut self, commands: Commands<'_>, responses: &mut Responses);

    /// Returns a function that estimates how long a command or query takes to execute. Implement this method if a
    /// command of only a few bytes can take a long time. The returned function must be fast.
    ///
    /// In each iteration of a core's event loop, all groups on that core share a budget of 10 ms of estimated work.
    /// When the budget is used up, the core defers the remaining expensive work to later iterations. This keeps
    /// heartbeats, elections and other groups responsive. The order of the work does not change.
    ///
    /// Replicas may use different estimates. Without an estimator, which is the default, the core limits only the
    /// number of bytes that it processes per iteration.
    fn cost_estimator(&self) -> Option<fn(&[u8]) -> std::time::Duration> {
        None
    }

    /// Estimates how long a command or query takes to execute in the current state. Implement this if the time depends
    /// on the stored data, for example on the size of a collection that a query returns.
    ///
    /// The core calls this only if [`cost_estimator`](StateMachine::cost_estimator) returns a function. The default
    /// implementation returns that function's estimate. At the time of the call, earlier commands of the same batch may
    /// not have been applied yet.
    fn estimate_cost(&self, command: &[u8]) -> std::time::Duration {
        self.cost_estimator().map_or(std::time::Duration::ZERO, |cost| cost(command))
    }

    /// Serves a query from `GroupHandle::read` or `GroupHandle::read_stale`. This method must not change the replicated
    /// state. The default returns an empty response.
    fn read(&mut self, query: &Bytes) -> Bytes {
        let _ = query;
        Bytes::new()
    }

    /// Called for each committed membership change, in log order with the commands. `context` is the data that the
    /// caller passed with the change.
    ///
    /// If a change affects more than one voter, Raftyard calls this method twice. The first call has the joint
    /// configuration and the caller's context. The second call has the final configuration and an empty context.
    /// [`Configuration::is_joint`] distinguishes the two calls. If you need the context when the change completes, keep
    /// it in the state machine's state between the calls.
    fn apply_membership(&mut self, index: LogIndex, configuration: &Configuration, context: &Bytes) {
        let _ = (index, configuration, context);
    }

    /// Called when this replica's view of the leader changes. `leader` is the leader's node, which may be this node, or
    /// `None` if no leader is known.
    ///
    /// The call comes after the change, so the leader may already have changed again. Short-lived changes may be
    /// skipped, but the latest change is always reported. Use this callback to prepare for leadership or to route
    /// requests. The call does **not** guarantee that this node is the leader, even if `leader` is this node. Another
    /// node may already have taken over.
    fn on_leader_change(&mut self, leader: Option<NodeId>, term: Term) {
        let _ = (leader, term);
    }

    /// Called when the replica fails because of a panic or an error in this state machine. This includes panics and
    /// errors in the state machine's snapshot sources and sinks.
    ///
    /// This is the last call on this instance. The failure may have left the state partially updated. A restart opens a
    /// new instance.
    fn on_fatal(&mut self, reason: &str) {
        let _ = reason;
    }

    /// Deletes all data that the state machine has stored, because this node's replica is being removed permanently.
    ///
    /// The deletion must be durable. The group cannot be added to this node again while any of the data remains.
    /// Dropping a state machine without this call must not delete its data, because Raftyard will open the replica
    /// again.
    ///
    /// Raftyard calls this method before it has durably recorded the removal. If the node crashes after the call but
    /// before the removal is recorded, the group may still exist at the next startup, without its data. You must then
    /// remove the group again.
    ///
    /// # Errors
    /// Return an error if some data could not be deleted. The node logs the error and continues with the removal.
    fn destroy(self: Box<Self>) -> io::Result<()> {
        Ok(())
    }

    /// Returns a consistent snapshot of the current state.
    ///
    /// Raftyard reads the snapshot in chunks while it continues to apply commands. Those later commands must not affect
    /// the snapshot's contents.
    ///
    /// `None` means that no snapshot is available now, and Raftyard asks again later. The default always returns
    /// `None`. Without snapshots, the log of an in-memory state machine cannot be compacted. The log of a durable state
    /// machine is still compacted, but a follower that needs the discarded entries cannot catch up.
    fn snapshot(&mut self) -> Option<Box<dyn SnapshotSource>> {
        None
    }

    /// Returns a sink that builds a new state machine from a snapshot. The new state machine replaces this instance
    /// when the sink finishes. Until then, this instance stays in use.
    ///
    /// The snapshot comes from another node, from an imported file, or from the local log. Raftyard uses the snapshot
    /// in the local log when it reopens an in-memory state machine.
    ///
    /// `None` means that the state machine cannot accept a snapshot now. The leader **tries again later**, and the
    /// replica cannot catch up until this method returns a sink. If the snapshot comes from an imported file or from
    /// the local log, there is no retry, and the operation fails. The default always returns `None`.
    fn restore(&mut self) -> Option<Box<dyn SnapshotSink>> {
        None
    }

    /// Returns a checksum of the current state, for the consistency check (`GroupHandle::verify`). The checksum must cover
    /// exactly the commands applied so far. Use [`Checksum::in_steps`] for a large state, because this call must not
    /// block. The default returns `None`, and the check then reports the replica as not verified.
    fn checksum(&mut self) -> Option<Checksum> {
        None
    }
}

/// Produces a snapshot of a state machine in chunks. An error or a panic stops the group's replica on this node.
pub trait SnapshotSource {
    /// Returns the next chunk, or `None` after the last chunk. A chunk should have about `bytes_max` bytes.
    ///
    /// # Errors
    /// Return an error if the snapshot cannot be read.
    fn next(&mut self, bytes_max: usize) -> io::Result<Option<Bytes>>;

    /// Called with the receiver's [reply](crate::store::StoreSink::reply), before the first chunk is read. Only the snapshots
    /// that a [`Store`](crate::store::Store) sends to another node get this call.
    fn on_accepted(&mut self, reply: &[u8]) {
        let _ = reply;
    }

    /// The size of the first chunk, if that chunk is a header which the receiver must accept before more is read.
    #[doc(hidden)]
    fn header_bytes(&self) -> usize {
        0
    }

    /// Whether the last step of work has produced no data, and the next call of `next` would start another step.
    #[doc(hidden)]
    fn is_preparing(&self) -> bool {
        false
    }
}

/// Builds a state machine from the chunks of a snapshot.
///
/// If the sink is dropped before [`finish`](SnapshotSink::finish), it must discard everything that it has written. An
/// error or a panic stops the group's replica on this node.
pub trait SnapshotSink {
    /// Receives the next chunk. The chunk boundaries may differ from those that the snapshot source produced.
    ///
    /// # Errors
    /// Return an error if the chunk cannot be stored.
    fn write(&mut self, piece: &[u8]) -> io::Result<()>;

    /// Called after the last chunk. Returns the new state machine, which replaces the old state machine. The old state
    /// machine is then dropped.
    ///
    /// A state machine with its own storage must fsync the restored data before this returns. Its
    /// [`StateMachine::durable`] must then return `base`.
    ///
    /// # Errors
    /// Return an error if the snapshot is invalid.
    fn finish(self: Box<Self>, base: &Base) -> io::Result<Box<dyn StateMachine>>;
}

/// Opens the state machine of each group. Any closure `Fn(GroupId) -> impl StateMachine` is a factory.
///
/// Raftyard calls the factory when a group is created or restarted, and for every existing group at startup. The call
/// runs on the group's core. A panic stops only that group.
pub trait StateMachineFactory: Send + Sync {
    /// Opens the state machine of `group`.
    fn open(&self, group: GroupId) -> Box<dyn StateMachine>;

    /// Returns the options of `group` on this node. This is called whenever the replica is opened, so the options can
    /// change at each restart.
    fn options(&self, group: GroupId) -> GroupOptions {
        let _ = group;
        GroupOptions::default()
    }

    /// Wraps this factory with a function that returns each group's options. Use this to set options when the factory
    /// is a closure.
    ///
    /// # Examples
    ///
    /// ```
    /// # use {raftyard_raft::GroupId, raftyard_runtime::group::*};
    /// # struct Counter(u64);
    /// # impl StateMachine for Counter { fn apply(&mut self, _: Commands<'_>, _: &mut Responses) {} }
    /// let machines = (|_: GroupId| Counter(0)).with_options(|group| {
    ///     let mut options = GroupOptions::default();
    ///     options.witness = group == GroupId(7);
    ///     options
    /// });
    /// assert!(machines.options(GroupId(7)).witness);
    /// ```
    fn with_options<O>(self, options: O) -> WithOptions<Self, O>
    where
        Self: Sized,
        O: Fn(GroupId) -> GroupOptions + Send + Sync,
    {
        WithOptions { machines: self, options }
    }

    /// The engines and their threads, if this is [`ApplyThreads`](crate::engine::ApplyThreads).
    #[doc(hidden)]
    fn apply_threads(&self) -> Option<&ApplyThreads> {
        None
    }
}

/// The settings of one group on this node. Set them with `NodeBuilder::group_options`, or return them from
/// [`StateMachineFactory::options`].
///
/// Later versions may add fields, so start from [`GroupOptions::default`] and assign the fields that you need.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct GroupOptions {
    /// Overrides `NodeConfig::retain_bytes` for this group. This is the approximate total size of the applied entries
    /// that the log retains for lagging followers. The log is compacted when it holds twice this amount. Prefer
    /// `NodeOptions::retain_bytes_per_core`, which does not apply to a group with this setting. Default: None.
    pub retain_bytes: Option<u64>,
    /// Overrides `NodeConfig::retain_entries` for this group. This is the maximum number of applied entries that the
    /// log retains for lagging followers. Prefer `NodeOptions::retain_bytes_per_core`, which does not apply to a group with this
    /// setting. Default: None.
    pub retain_entries: Option<u64>,
    /// Whether to disable automatic compaction. If this is true, your program calls `GroupHandle::compact` to compact
    /// the log, and thereby controls when snapshots are taken. Not even a full disk compacts the log. The node then
    /// rejects writes until you compact the log or free space. Default: false.
    pub compact_by_hand: bool,
    /// The election priority of this node's replica, from 0 to 254. A higher value makes the replica more likely to
    /// lead.
    ///
    /// Priority breaks ties between replicas whose logs are equally up to date. The replica with the higher priority
    /// rejects the other replica's pre-vote and starts an election itself. If its first pre-vote times out, or is
    /// restarted by a call of `campaign`, it ignores its priority until it is a follower again.
    ///
    /// Priority is only a preference. A replica never deposes the current leader merely because it has a higher
    /// priority. A majority can still elect a replica with a lower priority, and a leader can transfer leadership to
    /// any voter.
    ///
    /// If the leader's priority is above 0, automatic leader balancing leaves the leadership with that replica. The
    /// exception is a group that has an explicit [`GroupConfig::preferred_leader`]. Default: 0.
    pub election_priority: u8,
    /// Whether this node's replica is a witness. A witness votes and stores the log, but has no state machine.
    ///
    /// An ordinary voter is a voter that is not a witness. A group of two ordinary voters and one witness tolerates the
    /// failure of any one node, but stores only two copies of the data. Witnesses must make up less than half of a
    /// group's voters.
    ///
    /// A witness cannot send snapshots, so it retains log entries until every ordinary voter has them. While an
    /// ordinary voter is down, the witness's log **grows until its disk is full**. The witness then accepts no
    /// entries until that voter has caught up or you free space.
    ///
    /// A witness rejects proposals and reads with `NotLeader`. If a witness is elected leader, it sends the other
    /// members the entries that they lack, and then transfers leadership.
    ///
    /// To convert a witness into an ordinary member, restart its node without this option. If the witness's log was
    /// compacted, the replica fails at startup, because it cannot rebuild the state. You must then call
    /// `GroupHandle::restart` to get the state from the other members. That call discards the local log, so first make
    /// sure that an ordinary member is up to date. Default: false.
    pub witness: bool,
}

/// A state machine factory combined with a function for group options. See [`StateMachineFactory::with_options`].
#[derive(Clone, Copy, Debug)]
pub struct WithOptions<M, O> {
    machines: M,
    options: O,
}

impl<M, O> StateMachineFactory for WithOptions<M, O>
where
    M: StateMachineFactory,
    O: Fn(GroupId) -> GroupOptions + Send + Sync,
{
    fn open(&self, group: GroupId) -> Box<dyn StateMachine> {
        self.machines.open(group)
    }

    fn options(&self, group: GroupId) -> GroupOptions {
        (self.options)(group)
    }

    fn apply_threads(&self) -> Option<&ApplyThreads> {
        self.machines.apply_threads()
    }
}

impl<F, M> StateMachineFactory for F
where
    F: Fn(GroupId) -> M + Send + Sync,
    M: StateMachine + 'static,
{
    fn open(&self, group: GroupId) -> Box<dyn StateMachine> {
        Box::new(self(group))
    }
}

/// A committed command.
#[derive(Clone, Copy, Debug)]
pub struct Command<'a> {
    /// The command's index in the log.
    pub index: LogIndex,
    /// The term in which the command was proposed.
    pub term: Term,
    /// The proposed bytes. Cloning them does not copy the data.
    pub data: &'a Bytes,
}

/// A committed entry of a group's log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogEntry {
    /// The entry's index in the log.
    pub index: LogIndex,
    /// The entry's term.
    pub term: Term,
    /// The entry's content.
    pub content: EntryContent,
}

/// The content of an entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EntryContent {
    /// The proposed bytes of a command.
    Command(Bytes),
    /// A membership change.
    Membership {
        /// The configuration that takes effect with this entry.
        configuration: Configuration,
        /// The data that was proposed with the change.
        context: Bytes,
    },
    /// The empty entry that a leader appends at the start of its term.
    Empty,
}

impl LogEntry {
    pub(crate) fn of(entry: &Entry) -> LogEntry {
        let content = match entry.kind {
            EntryKind::Command => EntryContent::Command(entry.data.clone()),
            EntryKind::Empty => EntryContent::Empty,
            EntryKind::Configuration => {
                let held = ConfigurationEntry::decode(&entry.data).expect("checked before it was recorded");
                EntryContent::Membership { configuration: held.configuration, context: held.context }
            }
        };
        LogEntry { index: entry.index, term: entry.term, content }
    }
}

/// An iterator over a batch of committed commands, in log order.
#[derive(Clone, Debug)]
pub struct Commands<'a> {
    /// The entries that have not been taken, in two runs.
    current: std::slice::Iter<'a, Entry>,
    later: &'a [Entry],
    /// Index of the last command taken. If the state machine panics, this command is the likely cause.
    taken: &'a AtomicU64,
}

impl<'a> Commands<'a> {
    pub(crate) fn new(entries: Entries<'a>, taken: &'a AtomicU64) -> Commands<'a> {
        Commands { current: entries.0.iter(), later: entries.1, taken }
    }
}

impl<'a> Iterator for Commands<'a> {
    type Item = Command<'a>;

    #[inline]
    fn next(&mut self) -> Option<Command<'a>> {
        let entry = loop {
            match self.current.next() {
                Some(entry) if entry.kind == EntryKind::Command => break entry,
                Some(_) => {}
                None if self.later.is_empty() => return None,
                None => self.current = std::mem::take(&mut self.later).iter(),
            }
        };
        self.taken.store(entry.index.0, Ordering::Relaxed);
        Some(Command { index: entry.index, term: entry.term, data: &entry.data })
    }
}

/// The responses to a batch of commands, in the same order as the commands.
#[derive(Debug, Default)]
pub struct Responses {
    responses: Vec<Bytes>,
}

impl Responses {
    /// Adds the response to the next command.
    #[inline]
    pub fn push(&mut self, response: Bytes) {
        self.responses.push(response);
    }

    /// Pads the list with empty responses, or truncates it, so that it has `count` responses.
    pub(crate) fn fill_up(&mut self, count: usize) {
        self.responses.resize(count, Bytes::new());
    }

    #[cfg(test)]
    pub(crate) const fn len(&self) -> usize {
        self.responses.len()
    }

    #[inline(always)]
    pub(crate) fn clear(&mut self) {
        if !self.responses.is_empty() {
            self.responses.clear();
        }
    }

    pub(crate) fn iter_mut(&mut self) -> std::slice::IterMut<'_, Bytes> {
        self.responses.iter_mut()
    }
}
