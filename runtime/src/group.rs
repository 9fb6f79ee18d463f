//! What users see of a group: its configuration, its status, and its state machine.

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

/// A group to create. Every member's node must be given the same configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupConfig {
    /// The group's id; the same on all nodes.
    pub group: GroupId,
    /// Its members.
    pub configuration: Configuration,
    /// The preferred leader. It campaigns at once, so that a thousand new groups neither wait for an election time-out
    /// nor hold rival elections, and it gets the leadership back after an absence. Pass the same on every node. It is
    /// kept with the members, and [`MemberChange::PreferLeader`](raftyard_raft::MemberChange::PreferLeader) changes it.
    /// Any voter can lead in the meantime. `None`: a voter chosen by the group's id, so that leaders spread evenly.
    pub preferred_leader: Option<NodeId>,
}

/// A replica to create on this node, for a group that exists on other nodes. It knows no members and does nothing until
/// a change of members adds it; then the group's leader contacts it.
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
    /// Follows a leader, or waits for an election.
    Follower,
    /// Asks the other voters whether it could win an election.
    PreCandidate,
    /// Asks the other voters for their votes.
    Candidate,
    /// Leads the group.
    Leader,
    /// This node's disk lost it. The group's leader has it replaced by a new replica on this node. If so many members
    /// are lost that no leader can be elected, an operator must intervene.
    Lost,
    /// Stopped on this node; [`GroupStatus::failure`] holds the reason.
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
    /// Its role.
    pub role: RoleName,
    /// Its term.
    pub term: Term,
    /// The node of the current leader, if known.
    pub leader: Option<NodeId>,
    /// The node that should lead the group whenever it is available. `None`: no member is known yet.
    pub preferred_leader: Option<NodeId>,
    /// The group's members according to the newest configuration in this replica's log, committed or not. A replica that
    /// has learned of its removal is not listed, even if its log lacks the entry that removed it.
    pub configuration: Arc<Configuration>,
    /// Index of the entry that contains this configuration; zero for the initial members.
    pub configuration_index: LogIndex,
    /// Index of its last entry.
    pub last_index: LogIndex,
    /// Highest index durable on this node.
    pub durable_index: LogIndex,
    /// Highest index known to be committed.
    pub commit_index: LogIndex,
    /// Highest index applied to the state machine.
    pub applied_index: LogIndex,
    /// The status of the other members. Empty unless this replica is the leader, because only the leader knows it.
    pub peers: Vec<PeerStatus>,
    /// Why the replica is stopped on this node; `None` if it runs.
    pub failure: Option<Box<Failure>>,
}

impl GroupStatus {
    /// Members that have stopped answering their leader; [`PeerStatus::down_for`] is for how long.
    pub fn down_replicas(&self) -> impl Iterator<Item = &PeerStatus> {
        self.peers.iter().filter(|peer| peer.down_for.is_some())
    }

    /// Members whose nodes can't be reached.
    pub fn unreachable(&self) -> impl Iterator<Item = &PeerStatus> {
        self.peers.iter().filter(|peer| !peer.reachable)
    }

    /// Members that need a snapshot to catch up.
    pub fn pending_replicas(&self) -> impl Iterator<Item = &PeerStatus> {
        self.peers.iter().filter(|peer| peer.pending)
    }
}

/// The status of another member, as its leader knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize))]
pub struct PeerStatus {
    /// The member.
    pub replica: ReplicaId,
    /// Its node.
    pub node: NodeId,
    /// The member has every entry up to this index, durably.
    pub match_index: LogIndex,
    /// How long the member has acknowledged no heartbeat, if that is longer than `election_timeout_max`. A new leader
    /// counts from its election.
    pub down_for: Option<Duration>,
    /// Whether this node is connected to the core that hosts the member.
    pub reachable: bool,
    /// Whether the member needs a snapshot, because the leader's log no longer has the entries that it is missing.
    pub pending: bool,
}

impl PeerStatus {
    /// Whether the member answers its leader and can follow the log without a snapshot.
    pub fn is_healthy(&self) -> bool {
        self.reachable && self.down_for.is_none() && !self.pending
    }
}

/// The status of a core.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize))]
pub struct CoreStatus {
    /// Its number.
    pub core: u16,
    /// Groups it hosts.
    pub groups: usize,
    /// Groups it leads.
    pub leads: usize,
    /// Groups that it leads although another node is their preferred leader. They are transferred when that node is
    /// available.
    pub leads_for_others: usize,
    /// Proposals accepted and not answered yet; at most `proposals_max`.
    pub proposals: usize,
    /// Reads waiting for an answer; at most `reads_max`.
    pub reads: usize,
    /// Bytes of log entries in memory. Above `log_bytes_max` the core accepts no proposals.
    pub log_bytes: usize,
    /// The few groups that the core worked for most, busiest first. They are counted over windows of ten seconds; this
    /// is the last complete window, or the first one while it lasts. Among many groups one is counted only from when a
    /// sample has found it.
    pub busiest: Vec<GroupLoad>,
}

/// The work that a core did for one group in a window of at least ten seconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize))]
pub struct GroupLoad {
    /// The group.
    pub group: GroupId,
    /// Bytes of entries recorded in the log.
    pub bytes: u64,
    /// Time spent in its state machine.
    pub apply_time: Duration,
}

/// Why a replica is stopped on this node. The group's other replicas continue;
/// [`Mail::Restart`](crate::mail::Mail::Restart) restarts this one.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize))]
pub struct Failure {
    /// The error or the panic message of the state machine.
    pub reason: String,
    /// The last entry that the state machine had taken from its [`Commands`]; zero if the state machine is not the
    /// cause.
    pub index: LogIndex,
    /// How many times in a row it has failed at this entry. If this is above one, a restart alone does not help,
    /// because the state machine can't apply the entry.
    pub times: u32,
}

/// The application's part of a group. It runs on the group's core and must not block, because a blocked core serves
/// none of its groups: what blocks is an [`Engine`](crate::engine::Engine). It is `Send`, because it moves along when its group moves to another core of the node.
pub trait StateMachine: Send {
    /// What a state machine with its own durable storage holds: the log position up to which it is durable, and the
    /// members at that position, if it keeps them ([`Configuration::joining`] if not). The position may be ahead of the
    /// log, and behind what was applied. Missing entries are applied again, so a command above this position may be
    /// applied a second time after a restart. A new state machine returns position zero.
    ///
    /// `None`: the state machine is kept in memory. After a restart the log is applied to it again. If the log was
    /// compacted, the state machine is first restored from the snapshot that the log keeps.
    fn durable(&self) -> Option<Base> {
        None
    }

    /// Whether it holds no data. Asked whenever it is opened at position zero. If it has some, a new group is refused and one
    /// that exists fails here: no entry of the log would bring that data to other members. Implement it if the storage may be
    /// older than the group; `export_state` and `Node::import_group` begin a group with such data.
    fn is_empty(&self) -> bool {
        true
    }

    /// The replica is opened with this state machine: its group is created or joined, the node starts, or the group
    /// restarts after a failure. Called once, before any command. `base` is the position that it goes on from, and the
    /// members there; later changes of them follow with [`apply_membership`](StateMachine::apply_membership). The members
    /// are empty if the replica joins a group and knows none yet. `term` is the last one that the replica has taken part
    /// in; zero if there was none.
    ///
    /// A state machine that a snapshot from another node made is not told: [`SnapshotSink::finish`] got the same base.
    fn on_open(&mut self, base: &Base, term: Term) {
        let _ = (base, term);
    }

    /// Applies committed commands in order, each exactly once. Push one response for each command; missing responses
    /// are empty.
    fn apply(&mut self, commands: Commands<'_>, responses: &mut Responses);

    /// For a machine with small commands or queries that can take long: a quick function that estimates their time. When
    /// the estimates of a core's groups add up to 10 ms, those with costly work go on in later turns, in order.
    /// Heartbeats, elections and the other groups are not held up.
    ///
    /// Replicas need not estimate alike. By default a turn is bounded in bytes only.
    fn cost_estimator(&self) -> Option<fn(&[u8]) -> std::time::Duration> {
        None
    }

    /// Answers a query without changing anything ([`read`](crate::mail::Mail::Read)). The default returns an empty
    /// answer.
    fn read(&mut self, query: &Bytes) -> Bytes {
        let _ = query;
        Bytes::new()
    }

    /// The members changed at this position in the order of the commands. `context` is the data that was proposed with
    /// the change.
    ///
    /// A change of more than one voter causes two calls. The first has the joint configuration
    /// ([`Configuration::is_joint`]) and the caller's context. The second has the final configuration and an empty context.
    /// To use the context when the change is complete, keep it in the state machine's state between the two calls.
    fn apply_membership(&mut self, index: LogIndex, configuration: &Configuration, context: &Bytes) {
        let _ = (index, configuration, context);
    }

    /// This replica follows another leader now, has become the leader itself (`leader` is then this node), or knows of
    /// no leader. It is called after the fact, so more may have changed by then, but every lasting state is reported.
    /// Use it to prepare for leadership or to route requests. It does not guarantee that no other node leads.
    fn on_leader_change(&mut self, leader: Option<NodeId>, term: Term) {
        let _ = (leader, term);
    }

    /// The group has failed on this node, because this state machine or a snapshot of it panicked or returned an error. It
    /// is the last call: the state may be half changed, and a restart opens another state machine.
    fn on_fatal(&mut self, reason: &str) {
        let _ = reason;
    }

    /// This node's replica of the group is being removed for good: delete everything that this state machine has stored.
    /// It must be deleted durably: the group can't come back to this node while there is something left of it.
    /// If it is dropped without this call, it will be opened again. Called before the removal is durable; if the node ends
    /// just then, the next start may find the group without its data, and the removal has to be repeated.
    ///
    /// # Errors
    /// Something could not be deleted. The removal continues, and the node logs the reason.
    fn destroy(self: Box<Self>) -> io::Result<()> {
        Ok(())
    }

    /// A consistent snapshot of the present state, which is read piece by piece while the state machine continues.
    /// `None`: no snapshot is available now; the core asks again later. As long as none ever is, the log can't be
    /// compacted, and peers that need compacted entries can't catch up.
    fn snapshot(&mut self) -> Option<Box<dyn SnapshotSource>> {
        None
    }

    /// A sink for a snapshot of this group from another node, which will replace this state machine as a whole. Until
    /// then this one continues. `None`: snapshots are not supported; a replica that needs entries that the others have
    /// compacted can't catch up then.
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

/// A snapshot of a state machine. An error or a panic stops the group on this node.
pub trait SnapshotSource {
    /// The next piece, ideally of about `bytes_max` bytes; `None` at the end. Called until it returns `None`.
    ///
    /// # Errors
    /// The snapshot can't be read.
    fn next(&mut self, bytes_max: usize) -> io::Result<Option<Bytes>>;
}

/// Assembles a snapshot. If it is dropped before it is finished, it must leave no trace. An error or a panic stops the
/// group on this node.
pub trait SnapshotSink {
    /// Takes the next piece. Pieces may be split differently than the source returned them.
    ///
    /// # Errors
    /// The piece can't be stored.
    fn write(&mut self, piece: &[u8]) -> io::Result<()>;

    /// Called after the last piece: makes a state machine of the snapshot. It replaces the old one, which is dropped. A
    /// state machine with its own durable storage must be durable at `base` when this returns, and report that from
    /// [`StateMachine::durable`].
    ///
    /// # Errors
    /// The snapshot is not a valid state.
    fn finish(self: Box<Self>, base: &Base) -> io::Result<Box<dyn StateMachine>>;
}

/// Creates the state machine of a group: when the group is created, and at every start for each group in the log.
/// Called on the group's core. A panic stops that group alone.
pub trait StateMachineFactory: Send + Sync {
    /// Opens the state machine of `group`.
    fn open(&self, group: GroupId) -> Box<dyn StateMachine>;

    /// Settings of `group` on this node. Called whenever a replica of it is opened, so they may change with each start.
    fn options(&self, group: GroupId) -> GroupOptions {
        let _ = group;
        GroupOptions::default()
    }

    /// This factory, with other options for its groups. It is how a closure gets some:
    /// `(|_: GroupId| Counter::default()).with_options(|group| ..)`.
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

/// Settings of one group on this node. What is `None` is as the node's configuration has it. More may be added, so begin
/// with [`GroupOptions::default`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct GroupOptions {
    /// Roughly how many bytes of applied entries the group's log keeps for peers that lag behind, in the place of
    /// `NodeConfig::retain_bytes`. A log is compacted once it holds twice as much.
    pub retain_bytes: Option<u64>,
    /// Most applied entries that it keeps for them, in the place of `NodeConfig::retain_entries`.
    pub retain_entries: Option<u64>,
    /// Whether the log is compacted only when the application asks for it (`GroupHandle::compact`), so that it decides
    /// when snapshots are made. On a full disk the node compacts it all the same.
    pub compact_by_hand: bool,
    /// How much this node's replica should lead, from 0 to 254. When the group needs a leader, a replica
    /// refuses its pre-vote to one with an equal log and a lower priority, and campaigns itself. It deposes no leader, and a
    /// majority may still elect another, or a leader hand over to another.
    /// Above 0 it keeps the leadership when leaders are spread over the nodes, and gives it
    /// only to a leader that the members name ([`GroupConfig::preferred_leader`]).
    pub election_priority: u8,
    /// Whether this node is only a witness of the group: its replica votes and keeps the log, and no state machine is opened.
    /// Two members with data and a witness go on while any one of the three is away, for the price of two copies. A witness
    /// has no snapshot to give: a member that lacks more than the witness's log retains waits for another one with data.
    /// Witnesses must be fewer than half of the voters.
    ///
    /// A witness refuses proposals and reads with `NotLeader`. If it is elected, it brings the others what they lack and hands
    /// over. To get the data to this node after all, start it without this option; if its log was
    /// compacted the group then fails here, and `GroupHandle::restart` has the others refill it. That discards
    /// its log, so do it while a member with data has caught up.
    pub witness: bool,
}

/// A factory of state machines, and the options of their groups: see [`StateMachineFactory::with_options`].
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

/// One committed command.
#[derive(Clone, Copy, Debug)]
pub struct Command<'a> {
    /// Its index in the log.
    pub index: LogIndex,
    /// Its term.
    pub term: Term,
    /// The proposed bytes. Cloning shares them.
    pub data: &'a Bytes,
}

/// A committed entry of a group's log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogEntry {
    /// Its index in the log.
    pub index: LogIndex,
    /// Its term.
    pub term: Term,
    /// What it contains.
    pub content: EntryContent,
}

/// The content of an entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EntryContent {
    /// The proposed bytes of a command.
    Command(Bytes),
    /// A change of members.
    Membership {
        /// The members from this entry on.
        configuration: Configuration,
        /// The data that was proposed with the change.
        context: Bytes,
    },
    /// Nothing: a leader began its term with it.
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

/// Committed commands, in order.
#[derive(Clone, Debug)]
pub struct Commands<'a> {
    entries: std::iter::Chain<std::slice::Iter<'a, raftyard_raft::Entry>, std::slice::Iter<'a, raftyard_raft::Entry>>,
    /// Index of the last command taken. If the state machine panics, this command is the likely cause.
    taken: &'a AtomicU64,
}

impl<'a> Commands<'a> {
    pub(crate) fn new(entries: Entries<'a>, taken: &'a AtomicU64) -> Commands<'a> {
        Commands { entries: entries.0.iter().chain(entries.1.iter()), taken }
    }
}

impl<'a> Iterator for Commands<'a> {
    type Item = Command<'a>;

    fn next(&mut self) -> Option<Command<'a>> {
        let entry = self.entries.find(|e| e.kind == EntryKind::Command)?;
        self.taken.store(entry.index.0, Ordering::Relaxed);
        Some(Command { index: entry.index, term: entry.term, data: &entry.data })
    }
}

/// The responses to a run of commands, in the same order.
#[derive(Debug, Default)]
pub struct Responses {
    responses: Vec<Bytes>,
}

impl Responses {
    /// Adds the response to the next command.
    pub fn push(&mut self, response: Bytes) {
        self.responses.push(response);
    }

    /// Makes the number of responses `count`: adds empty ones, or drops those beyond it.
    pub(crate) fn fill_up(&mut self, count: usize) {
        self.responses.resize(count, Bytes::new());
    }

    pub(crate) fn drain(&mut self) -> impl Iterator<Item = Bytes> + '_ {
        self.responses.drain(..)
    }
}
