//! The handle of a group.

use crate::log_reader::CommittedEntries;
use crate::pending::{Pending, Unheard, ask};
use bytes::Bytes;
use raftyard_raft::{GroupId, LogIndex, LogPosition, Member, MemberChange, NodeId};
use raftyard_runtime::apply::ApplyStatus;
use raftyard_runtime::core::port::CoreId;
use raftyard_runtime::cores::Cores;
use raftyard_runtime::group::{GroupConfig, GroupStatus, Joining, LogEntry};
use raftyard_runtime::identity::HistoryPin;
use raftyard_runtime::mail::{
    Applied, CampaignError, ChangeError, ChangeIfError, Changed, CompactError, CreateGroupError, EntriesError,
    ForceError, GroupLocation, Mail, MoveError, NotChanged, NotProposed, Overload, ProposeError, ReadAnswer, ReadError,
    ReadMode, RemoveError, RestartError, TransferError, Unavailable, Unknown,
};
use raftyard_runtime::mailbox::Mailbox;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Pause between two queries for the leader. Much shorter than an election.
const LOOK_AGAIN: Duration = Duration::from_millis(5);

/// The answer to [`GroupHandle::propose`].
pub type Propose = Pending<Result<Applied, ProposeError>>;

/// The answer to [`GroupHandle::entries`].
pub type Entries = Pending<Result<Vec<LogEntry>, EntriesError>>;

/// The answer to [`GroupHandle::first_index`].
pub type FirstIndex = Pending<Result<LogIndex, Unavailable>>;
/// The answer to [`GroupHandle::last_position`].
pub type LastPosition = Pending<Result<LogPosition, Unavailable>>;

/// The answer to [`GroupHandle::read`] and [`GroupHandle::read_stale`].
pub type Read = Pending<Result<ReadAnswer, ReadError>>;

/// The answer to [`GroupHandle::transfer_leadership`].
pub type Transfer = Pending<Result<(), TransferError>>;

/// The answer to [`GroupHandle::change_membership`].
pub type ChangeMembership = Pending<Result<Changed, ChangeError>>;

/// The answer to [`GroupHandle::change_membership_if`].
pub type ChangeMembershipIf = Pending<Result<Changed, ChangeIfError>>;

/// The answer to [`GroupHandle::campaign`].
pub type Campaign = Pending<Result<(), CampaignError>>;

/// The answer to [`GroupHandle::force_membership`].
pub type ForceMembership = Pending<Result<Changed, ForceError>>;

/// The answer to [`GroupHandle::compact`].
pub type Compact = Pending<Result<(), CompactError>>;

/// The answer to [`GroupHandle::restart`].
pub type Restart = Pending<Result<(), RestartError>>;

/// The answer to [`GroupHandle::status`].
pub type Status = Pending<Result<GroupStatus, Unavailable>>;

/// The answer to [`GroupHandle::locate`].
pub type Locate = Pending<Result<GroupLocation, Unavailable>>;

/// The answer to [`Node::remove_group`](crate::Node::remove_group).
pub type RemoveGroup = Pending<Result<(), RemoveError>>;

/// The answer to [`Node::move_group`](crate::Node::move_group).
pub type MoveGroup = Pending<Result<(), MoveError>>;

/// The answer to [`Node::create_group`](crate::Node::create_group) and [`Node::join_group`](crate::Node::join_group).
pub type CreateGroup = Pending<Result<(), CreateGroupError>>;

/// A handle of a group on this node. Cheap to clone, and usable from any thread and any executor.
#[derive(Clone, Debug)]
pub struct GroupHandle {
    group: GroupId,
    cores: Arc<Cores>,
}

impl GroupHandle {
    pub(crate) const fn cores(&self) -> &Arc<Cores> {
        &self.cores
    }

    pub(crate) fn new(group: GroupId, cores: Arc<Cores>) -> GroupHandle {
        GroupHandle { group, cores }
    }

    /// The group's id.
    #[must_use]
    pub fn id(&self) -> GroupId {
        self.group
    }

    /// Proposes a command. It is sent at once, whether or not the result is awaited. The answer comes when this node
    /// has applied the command, which is then durable on a majority. Only the leader accepts proposals; any other node
    /// answers with the name of the leader.
    ///
    /// Dropping the result does not cancel the command.
    pub fn propose(&self, command: impl Into<Bytes>) -> Propose {
        ask(self.cores.mailbox_of(self.group), |reply| Mail::Propose { group: self.group, data: command.into(), reply })
    }

    /// Blocks this thread until this node knows the group's leader, and returns the leader's node; `None` if there was
    /// no leader for as long as `within`. A group has no leader until its members have elected one: when it is new,
    /// after a start, and when its leader is lost. Don't call this on an executor or on a core: ask for the
    /// [`status`](GroupHandle::status) there, or have the state machine notified
    /// ([`StateMachine::on_leader_change`](crate::StateMachine::on_leader_change)).
    ///
    /// # Errors
    /// The group can't process requests on this node.
    pub fn wait_for_leader(&self, within: Duration) -> Result<Option<NodeId>, Unavailable> {
        let began = Instant::now();
        loop {
            let leader = self.status().wait()?.leader;
            if leader.is_some() || began.elapsed() >= within {
                return Ok(leader);
            }
            std::thread::sleep(LOOK_AGAIN);
        }
    }

    /// Sends a query to the group's state machine ([`StateMachine::read`](crate::StateMachine::read)) on this node,
    /// without writing to the log. The answer reflects every command that any node had acknowledged before this call.
    /// `mode` selects how this is ensured, and at what cost: [`ReadMode::Index`] needs one round of heartbeats, shared
    /// by all reads of a turn; [`ReadMode::Lease`] needs nothing; [`ReadMode::Follower`] needs a request to the leader
    /// in addition to the leader's round.
    pub fn read(&self, mode: ReadMode, query: impl Into<Bytes>) -> Read {
        let mail = |reply| Mail::Read { group: self.group, mode, query: query.into(), reply };
        ask(self.cores.mailbox_of(self.group), mail)
    }

    /// Sends a query to the state machine of this node's replica, whatever its role, and accepts an old state: the answer
    /// reflects every command that was acknowledged longer than `staleness_max` before this call, and perhaps later ones.
    /// It comes at once if the replica knows that it is no older. The replica learns that from its leader: it asks with
    /// the first such read, and again when half of `staleness_max` has passed, one question for all readers of the group.
    /// So a replica that is read all the time, and loses its leader, serves on for about half of `staleness_max` or longer.
    ///
    /// **The bound is a time on this node's clock** (`CLOCK_BOOTTIME`), from the question to the leader to this call.
    /// Other nodes' clocks and the network's delays don't matter. If this machine is paused and its clock stands still
    /// meanwhile, as a virtual machine's may, the state can be older by the length of the pause.
    ///
    /// The read fails if the replica may be older and its leader can't tell: with [`ReadError::NotLeader`] if none is
    /// known, with [`ReadError::LeaderChanged`] or, after `proposal_timeout`, [`ReadError::TimedOut`] if it doesn't
    /// answer.
    pub fn read_stale(&self, staleness_max: Duration, query: impl Into<Bytes>) -> Read {
        let mail = |reply| Mail::ReadStale { group: self.group, staleness_max, query: query.into(), reply };
        ask(self.cores.mailbox_of(self.group), mail)
    }

    /// Reads committed entries of this node's log: those in `range`, as far as they are applied here, up to about
    /// `bytes_max` bytes but at least one. An answer has at most 1 MiB, or a single larger entry, so ask again from behind
    /// the last one. It is empty if there is none yet.
    pub fn entries(&self, range: impl RangeBounds<LogIndex>, bytes_max: usize) -> Entries {
        let first = match range.start_bound() {
            Bound::Included(first) => *first,
            Bound::Excluded(before) => LogIndex(before.0.saturating_add(1)),
            Bound::Unbounded => LogIndex(1),
        };
        let last = match range.end_bound() {
            Bound::Included(last) => *last,
            Bound::Excluded(after) => after.previous(),
            Bound::Unbounded => LogIndex(u64::MAX),
        };
        let mail = |reply| Mail::Entries { group: self.group, first, last, bytes_max, wait: false, reply };
        ask(self.cores.mailbox_of(self.group), mail)
    }

    /// The index of the first entry that this node's log has, or will have: all before it are compacted. Reads nothing from
    /// the disk.
    pub fn first_index(&self) -> FirstIndex {
        ask(self.cores.mailbox_of(self.group), |reply| Mail::FirstIndex { group: self.group, reply })
    }

    /// The term and index of the last entry in this node's log, committed or not. Reads nothing from the disk.
    pub fn last_position(&self) -> LastPosition {
        ask(self.cores.mailbox_of(self.group), |reply| Mail::LastPosition { group: self.group, reply })
    }

    /// Every committed entry from `first` on, as it is applied on this node: for change capture. On any member; the order
    /// and the indexes are the same on all. The log is not kept for those who follow it: who falls behind what this node
    /// retains is told that it was compacted, and needs a snapshot or a query of the state machine to begin anew.
    ///
    /// A position is valid only in one history of the group. After the group has been restored from a backup, the reader
    /// fails with [`EntriesError::Compacted`] if it has read from the earlier history, or if `first` is beyond the entry
    /// that is committed next. A new reader cannot detect an old position that the restored log has already reached, so
    /// discard stored positions when you restore a group.
    #[must_use]
    pub fn follow(&self, first: LogIndex) -> CommittedEntries {
        CommittedEntries::new(self.clone(), first)
    }

    /// The entries from `first` on, as soon as there is one.
    pub(crate) fn next_entries(&self, first: LogIndex, bytes_max: usize, pin: HistoryPin) -> Entries {
        let mail = |reply| Mail::Follow { group: self.group, first, bytes_max, pin, reply };
        ask(self.cores.mailbox_of(self.group), mail)
    }

    /// Transfers the leadership to the voter on node `to`. Proposals wait until the new leader has caught up and taken
    /// over, and are then answered with its name. The answer to this call comes when the transfer is complete or has
    /// failed. After an election time-out the old leader continues.
    ///
    /// The transfer is temporary. If another node is the preferred leader, the leadership goes back to it after a
    /// while, unless [`leader_handovers_per_second`](crate::NodeConfig::leader_handovers_per_second) is 0.
    /// [`MemberChange::PreferLeader`](crate::MemberChange::PreferLeader) sets the preferred leader permanently.
    pub fn transfer_leadership(&self, to: NodeId) -> Transfer {
        let mail = |reply| Mail::TransferLeadership { group: self.group, to, reply };
        ask(self.cores.mailbox_of(self.group), mail)
    }

    /// Changes the members. Either all of `changes` take effect or none does (Raft paper, section 6). The answer comes
    /// when the change is complete, including the second step that is needed when more than one voter changes. Each new
    /// member's node must create its replica with [`Node::join_group`](crate::Node::join_group), before or after this
    /// call. `context` is passed to every state machine with the new members
    /// ([`StateMachine::apply_membership`](crate::StateMachine::apply_membership)).
    ///
    /// A new voter without any entries can delay commits. It is better to add a learner, and to promote it when it has
    /// caught up.
    pub fn change_membership(&self, changes: Vec<MemberChange>, context: impl Into<Bytes>) -> ChangeMembership {
        let mail = |reply| Mail::ChangeMembership { group: self.group, changes, context: context.into(), reply };
        ask(self.cores.mailbox_of(self.group), mail)
    }

    /// Changes the members like [`change_membership`](GroupHandle::change_membership), but only if `expected` is still
    /// the index of the group's configuration: a compare-and-swap, for callers that decide by the members they saw. The
    /// leader checks that in the same step in which it proposes the change.
    ///
    /// The index is that of [`GroupStatus::configuration_index`], [`Changed::index`] or
    /// [`StateMachine::apply_membership`](crate::StateMachine::apply_membership); zero for the initial members. From a
    /// status take it only if `commit_index` has reached it: before that, another leader's configuration may get the
    /// same index.
    pub fn change_membership_if(
        &self,
        expected: LogIndex,
        changes: Vec<MemberChange>,
        context: impl Into<Bytes>,
    ) -> ChangeMembershipIf {
        let (group, context) = (self.group, context.into());
        let mail = |reply| Mail::ChangeMembershipIf { group, expected, changes, context, reply };
        ask(self.cores.mailbox_of(self.group), mail)
    }

    /// Lets this node's replica campaign now. This has no effect on a leader that is in contact with a majority. The
    /// answer comes when the campaign has begun.
    pub fn campaign(&self) -> Campaign {
        let mail = |reply| Mail::Campaign { group: self.group, reply };
        ask(self.cores.mailbox_of(self.group), mail)
    }

    /// **For a group that has permanently lost its majority.** Makes this node's replica the group's only voter and
    /// `learners` its learners, without the consent of any other member. This is recorded in the group's log and logged
    /// by the node.
    ///
    /// Commands that the lost majority had acknowledged and that this replica does not have are lost. If a replica that
    /// was left out ever starts again, the group exists twice. Therefore stop those replicas permanently; of the
    /// remaining ones choose the replica with the highest last term and index ([`GroupHandle::last_position`]); force the
    /// membership there and nowhere else; then add new members. If that one is a witness, name a member with data as its
    /// learner, and promote it.
    pub fn force_membership(&self, learners: Vec<Member>) -> ForceMembership {
        let mail = |reply| Mail::ForceMembership { group: self.group, learners, reply };
        ask(self.cores.mailbox_of(self.group), mail)
    }

    /// Compacts this node's log: durably discards the entries up to `index`, including those that are kept for peers
    /// that lag behind ([`NodeConfig::retain_bytes`](crate::NodeConfig::retain_bytes)). A peer that needs them gets a
    /// snapshot. For a state machine in memory, a snapshot is recorded first, which writes its whole state. Logs are
    /// compacted automatically; call this only if you know better.
    pub fn compact(&self, index: LogIndex) -> Compact {
        ask(self.cores.mailbox_of(self.group), |reply| Mail::Compact { group: self.group, index, reply })
    }

    /// Restarts this node's replica after it has failed here ([`GroupStatus::failure`]) because its state machine
    /// panicked or returned an error. The old state machine is dropped and a new one is opened. It gets missing
    /// commands from this node's disk, and later ones from the group's leader. The answer comes when the replica is
    /// open. Requests that waited when it failed were answered then.
    ///
    /// If the state machine's own storage lost commands that this node's log no longer has, **the log is discarded here**,
    /// and the other members send the replica everything. Put the right files back first if you have them.
    pub fn restart(&self) -> Restart {
        ask(self.cores.mailbox_of(self.group), |reply| Mail::Restart { group: self.group, reply })
    }

    /// Asks what this node knows of where the group is: on which of its cores, or on which other nodes if its replica was
    /// removed from here. For callers that were answered [`Unavailable::NoSuchGroup`] and look for the next node to ask.
    pub fn locate(&self) -> Locate {
        ask(self.cores.mailbox_of(self.group), |reply| Mail::Locate { group: self.group, reply })
    }

    /// Reports how far the group's replicas have applied its log, and whether their state machines keep up.
    ///
    /// Any replica reports its own progress. The leader also asks the other members, and waits up to
    /// `election_timeout_min` for their replies. The call does not wait for any state machine.
    ///
    /// # Errors
    /// The group does not run on this node, or too many of these requests are in progress on its core.
    pub fn apply_status(&self) -> Pending<Result<ApplyStatus, Unavailable>> {
        ask(self.cores.mailbox_of(self.group), |reply| Mail::ApplyStatus { group: self.group, reply })
    }

    /// Requests the status of this node's replica of the group.
    pub fn status(&self) -> Status {
        ask(self.cores.mailbox_of(self.group), |reply| Mail::Status { group: self.group, reply })
    }
}

/// Sends the creation of a group to its core.
pub(crate) fn create(mailbox: &Mailbox, config: GroupConfig) -> CreateGroup {
    ask(mailbox, |reply| Mail::CreateGroup { config, reply })
}

/// Sends the removal of a group to its core.
pub(crate) fn remove(mailbox: &Mailbox, group: GroupId, anyway: bool) -> RemoveGroup {
    ask(mailbox, |reply| Mail::RemoveGroup { group, anyway, reply })
}

/// Sends the move of a group to its present core.
pub(crate) fn move_to(mailbox: &Mailbox, group: GroupId, to: CoreId) -> MoveGroup {
    ask(mailbox, |reply| Mail::MoveGroup { group, to, reply })
}

/// Sends the creation of a replica of an existing group to its core.
pub(crate) fn join(mailbox: &Mailbox, joining: Joining) -> CreateGroup {
    ask(mailbox, |reply| Mail::JoinGroup { joining, reply })
}

impl Unheard for ProposeError {
    const CLOSED: ProposeError = ProposeError::NotProposed(NotProposed::ShuttingDown);
    const LOST: ProposeError = ProposeError::Unknown(Unknown::Stopped);

    fn full(overload: Overload) -> ProposeError {
        ProposeError::NotProposed(NotProposed::Overloaded(overload))
    }
}

impl Unheard for Unavailable {
    const CLOSED: Unavailable = Unavailable::Stopped;
    const LOST: Unavailable = Unavailable::Stopped;

    fn full(overload: Overload) -> Unavailable {
        Unavailable::Overloaded(overload)
    }
}

impl Unheard for EntriesError {
    const CLOSED: EntriesError = EntriesError::Unavailable(Unavailable::CLOSED);
    const LOST: EntriesError = EntriesError::Unavailable(Unavailable::LOST);

    fn full(overload: Overload) -> EntriesError {
        EntriesError::Unavailable(Unavailable::full(overload))
    }
}

impl Unheard for ReadError {
    const CLOSED: ReadError = ReadError::Unavailable(Unavailable::CLOSED);
    const LOST: ReadError = ReadError::Unavailable(Unavailable::LOST);

    fn full(overload: Overload) -> ReadError {
        ReadError::Unavailable(Unavailable::full(overload))
    }
}

impl Unheard for ChangeError {
    const CLOSED: ChangeError = ChangeError::NotChanged(NotChanged::NotProposed(NotProposed::ShuttingDown));
    const LOST: ChangeError = ChangeError::Unknown(Unknown::Stopped);

    fn full(overload: Overload) -> ChangeError {
        ChangeError::NotChanged(NotChanged::NotProposed(NotProposed::Overloaded(overload)))
    }
}

impl Unheard for ChangeIfError {
    const CLOSED: ChangeIfError = ChangeIfError::Change(ChangeError::CLOSED);
    const LOST: ChangeIfError = ChangeIfError::Change(ChangeError::LOST);

    fn full(overload: Overload) -> ChangeIfError {
        ChangeIfError::Change(ChangeError::full(overload))
    }
}

impl Unheard for ForceError {
    const CLOSED: ForceError = ForceError::Unavailable(Unavailable::CLOSED);
    const LOST: ForceError = ForceError::Unknown(Unknown::Stopped);

    fn full(overload: Overload) -> ForceError {
        ForceError::Unavailable(Unavailable::full(overload))
    }
}

impl Unheard for TransferError {
    const CLOSED: TransferError = TransferError::Unavailable(Unavailable::CLOSED);
    const LOST: TransferError = TransferError::Unavailable(Unavailable::LOST);

    fn full(overload: Overload) -> TransferError {
        TransferError::Unavailable(Unavailable::full(overload))
    }
}

impl Unheard for CampaignError {
    const CLOSED: CampaignError = CampaignError::Unavailable(Unavailable::CLOSED);
    const LOST: CampaignError = CampaignError::Unavailable(Unavailable::LOST);

    fn full(overload: Overload) -> CampaignError {
        CampaignError::Unavailable(Unavailable::full(overload))
    }
}

impl Unheard for CompactError {
    const CLOSED: CompactError = CompactError::Unavailable(Unavailable::CLOSED);
    const LOST: CompactError = CompactError::Unavailable(Unavailable::LOST);

    fn full(overload: Overload) -> CompactError {
        CompactError::Unavailable(Unavailable::full(overload))
    }
}

impl Unheard for RestartError {
    const CLOSED: RestartError = RestartError::Unavailable(Unavailable::CLOSED);
    const LOST: RestartError = RestartError::Unavailable(Unavailable::LOST);

    fn full(overload: Overload) -> RestartError {
        RestartError::Unavailable(Unavailable::full(overload))
    }
}

impl Unheard for MoveError {
    fn full(overload: Overload) -> MoveError {
        MoveError::Unavailable(Unavailable::full(overload))
    }
    const CLOSED: MoveError = MoveError::Unavailable(Unavailable::CLOSED);
    const LOST: MoveError = MoveError::Unavailable(Unavailable::LOST);
}

impl Unheard for RemoveError {
    const CLOSED: RemoveError = RemoveError::Unavailable(Unavailable::CLOSED);
    const LOST: RemoveError = RemoveError::Unavailable(Unavailable::LOST);

    fn full(overload: Overload) -> RemoveError {
        RemoveError::Unavailable(Unavailable::full(overload))
    }
}

impl Unheard for CreateGroupError {
    const CLOSED: CreateGroupError = CreateGroupError::Stopped;
    const LOST: CreateGroupError = CreateGroupError::Stopped;

    fn full(_: Overload) -> CreateGroupError {
        CreateGroupError::Overloaded
    }
}
