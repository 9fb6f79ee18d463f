//! The handle of a group.

mod forwarding;
pub(crate) mod log_reader;
pub(crate) mod propose_within;
pub(crate) mod time_limit;
pub(crate) mod verify;

use crate::delivery::pending::Pending;
use crate::delivery::send_request;
use crate::group::log_reader::CommittedEntries;
use crate::group::time_limit::TimeLimit;
use crate::requests::{
    Campaign, ChangeMembership, ChangeMembershipIf, Compact, Entries, FirstIndex, ForceMembership, LastPosition,
    Locate, Propose, Read, ReadLease, Restart, Status, Transfer,
};
use bytes::Bytes;
use raftyard_raft::{GroupId, LogIndex, Member, MemberChange, NodeId};
use raftyard_runtime::apply::ApplyStatus;
use raftyard_runtime::cores::Cores;
use raftyard_runtime::deadline::Deadline;
use raftyard_runtime::identity::HistoryPin;
use raftyard_runtime::request::{ReadMode, Request, Unavailable};
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Pause between two queries for the leader. Much shorter than an election.
const LEADER_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// A handle to this node's replica of a group. Get one from [`Node::group`](crate::Node::group).
///
/// A handle is cheap to clone, and works on any thread and any async executor. Its methods send their request
/// immediately and return a [`Pending`] result.
///
/// # Examples
///
/// ```
/// use raftyard::errors::ProposeError;
/// use raftyard::{Bytes, GroupHandle};
///
/// async fn write(group: &GroupHandle, command: &'static str) -> Result<Bytes, ProposeError> {
///     Ok(group.propose(command).await?.response)
/// }
/// # use raftyard_testkit::doc_examples as example;
/// # let (_cluster, node) = example::leader();
/// # let runtime = tokio::runtime::Builder::new_current_thread().build()?;
/// # assert_eq!(runtime.block_on(write(&node.group(raftyard::GroupId(1)), "increment"))?, "1");
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug)]
pub struct GroupHandle {
    group: GroupId,
    cores: Arc<Cores>,
    pub(crate) limit: TimeLimit,
}

impl GroupHandle {
    pub(crate) const fn cores(&self) -> &Arc<Cores> {
        &self.cores
    }

    pub(crate) fn new(group: GroupId, cores: Arc<Cores>) -> GroupHandle {
        GroupHandle { group, cores, limit: TimeLimit::Deadline(Deadline::NONE) }
    }

    /// Returns the group's id.
    #[must_use]
    pub fn id(&self) -> GroupId {
        self.group
    }

    /// Proposes a command.
    ///
    /// The command is sent immediately, whether or not you await the result. Dropping the result does not cancel the
    /// proposal, unless the handle comes from [`with_timeout`](GroupHandle::with_timeout). The result resolves when this
    /// node has applied the command. By then, the command is durable on a majority.
    ///
    /// Only the leader accepts proposals. Any other node returns
    /// [`NotProposed::NotLeader`](crate::errors::NotProposed::NotLeader), which names the leader if it is known. To
    /// send the command to the leader instead, use [`propose_on_leader`](GroupHandle::propose_on_leader).
    ///
    /// # Errors
    /// - [`ProposeError::NotProposed`](crate::errors::ProposeError::NotProposed) means that this proposal will never be
    ///   applied, so you can safely propose the command again.
    /// - [`ProposeError::Unknown`](crate::errors::ProposeError::Unknown) means that the command may have been applied,
    ///   or may be applied later. Proposing it again can apply it twice. Use a
    ///   [`SessionClient`](crate::sessions::SessionClient) to retry safely.
    ///
    /// # Examples
    ///
    /// ```
    /// # use raftyard::*;
    /// # use raftyard::errors::{NotProposed, ProposeError};
    /// # use raftyard_testkit::doc_examples as example;
    /// # let (_cluster, node) = example::leader();
    /// # let group = node.group(GroupId(1));
    /// match group.propose("increment").wait() {
    ///     Ok(applied) => println!("applied at index {}: {:?}", applied.index, applied.response),
    ///     Err(ProposeError::NotProposed(NotProposed::NotLeader { leader })) => println!("redirect to {leader:?}"),
    ///     Err(ProposeError::NotProposed(reason)) => println!("safe to retry: {reason}"),
    ///     Err(ProposeError::Unknown(reason)) => println!("may have been applied: {reason}"),
    /// }
    /// ```
    pub fn propose(&self, command: impl Into<Bytes>) -> Propose {
        self.send(|reply| Request::Propose { group: self.group, data: command.into(), reply })
    }

    /// Blocks this thread until this node knows the group's leader, and returns the leader's node id. Returns `None` if
    /// the timeout `within` expires before a leader is known.
    ///
    /// A group has no leader until an election completes. An election is needed after the group is created, after a
    /// restart, and after the previous leader fails.
    ///
    /// Do not call this on an async executor or on a core's thread. On those threads, poll
    /// [`status`](GroupHandle::status) or implement
    /// [`StateMachine::on_leader_change`](crate::StateMachine::on_leader_change).
    ///
    /// # Errors
    /// Returns an error if the group cannot process requests on this node.
    ///
    /// # Examples
    ///
    /// ```
    /// # use raftyard::*;
    /// # use raftyard_testkit::doc_examples as example;
    /// # use std::time::Duration;
    /// # let (cluster, node) = example::node();
    /// node.create_group(cluster.group_of_all(GroupId(1))).wait()?;
    /// let leader = node.group(GroupId(1)).wait_for_leader(Duration::from_secs(30))?;
    /// assert_eq!(leader, Some(node.id()));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn wait_for_leader(&self, within: Duration) -> Result<Option<NodeId>, Unavailable> {
        let started = Instant::now();
        loop {
            let leader = self.status().wait()?.leader;
            if leader.is_some() || started.elapsed() >= within {
                return Ok(leader);
            }
            std::thread::sleep(LEADER_POLL_INTERVAL);
        }
    }

    /// Performs a linearizable read, by passing `query` to [`StateMachine::read`](crate::StateMachine::read) on this
    /// node.
    ///
    /// The response reflects every command that any node acknowledged before this call. The read does not write to the
    /// log. `mode` selects how the replica confirms that it is up to date:
    ///
    /// | Mode | Served by | Cost |
    /// |---|---|---|
    /// | [`ReadMode::Index`] | The leader | One round of heartbeats, shared by concurrent reads |
    /// | [`ReadMode::Lease`] | The leader | No messages (this mode relies on bounded clock drift) |
    /// | [`ReadMode::Follower`] | Any replica except a witness | A request to the leader, plus one round of heartbeats |
    ///
    /// # Examples
    ///
    /// ```
    /// # use raftyard::*;
    /// # use raftyard_testkit::doc_examples as example;
    /// # let (_cluster, node) = example::leader();
    /// # let group = node.group(GroupId(1));
    /// group.propose("increment").wait()?;
    /// assert_eq!(group.read(ReadMode::Index, "count").wait()?.response, "1");
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn read(&self, mode: ReadMode, query: impl Into<Bytes>) -> Read {
        let request = |reply| Request::Read { group: self.group, mode, query: query.into(), reply };
        self.send(request)
    }

    /// Waits until this node's state reflects every command that any node acknowledged before this call.
    ///
    /// You can then read your storage on any thread, concurrently with later commands, and the read is linearizable. The barrier
    /// has the same modes and errors as [`read`](GroupHandle::read), but it does not call the state machine or wait for other
    /// reads. The result contains the applied index and an empty response.
    ///
    /// The replica may be removed, or may install a snapshot, while you read. Use a storage snapshot or a read transaction, and
    /// check in it that the group's position is still stored.
    ///
    /// # Examples
    ///
    /// ```
    /// # use raftyard::*;
    /// # use raftyard_testkit::doc_examples as example;
    /// # let (_cluster, node) = example::leader();
    /// # let group = node.group(GroupId(1));
    /// let applied = group.propose("increment").wait()?;
    /// assert!(group.read_barrier(ReadMode::Follower).wait()?.index >= applied.index);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn read_barrier(&self, mode: ReadMode) -> Read {
        self.send(|reply| Request::ReadBarrier { group: self.group, mode, reply })
    }

    /// Returns how long this leader's lease lasts. No other replica can become the leader before then, unless this
    /// leader transfers its leadership. It also does that automatically, for example if its disk is full, so use
    /// [`read_barrier`](GroupHandle::read_barrier) for a linearizable read.
    ///
    /// # Errors
    /// Fails like a read with [`ReadMode::Lease`], and with [`ReadError::NoLease`](crate::errors::ReadError::NoLease)
    /// during a transfer.
    pub fn lease(&self) -> ReadLease {
        self.send(|reply| Request::Lease { group: self.group, reply })
    }

    /// Reads from this node's replica with bounded staleness. The replica may have any role.
    ///
    /// The response reflects every command that was acknowledged more than `staleness_max` before this call. It may
    /// also reflect later commands.
    ///
    /// If the replica knows that its state is fresh enough, it responds immediately. On the first call to `read_stale`,
    /// the replica asks the leader to confirm that the replica's state is up to date. The replica asks again once that
    /// confirmation is half of `staleness_max` old. All readers of the group share one confirmation. Under continuous
    /// reads, the confirmation is therefore always recent. If the replica then loses contact with its leader, it can
    /// keep serving reads for about half of `staleness_max` or longer.
    ///
    /// **Staleness is measured on this node's clock** (`CLOCK_BOOTTIME`). The measurement starts when the replica
    /// requests a confirmation, and ends at this call. Network delays and the clocks of other nodes do not affect the
    /// bound. However, the clock of a paused virtual machine may stop. The staleness can then exceed the bound by the
    /// length of the pause.
    ///
    /// # Errors
    /// The read fails if the replica may be too stale and cannot get a confirmation. It fails with
    /// [`ReadError::NotLeader`](crate::errors::ReadError::NotLeader) if no leader is known. If the leader does not
    /// reply, the read fails with [`ReadError::LeaderChanged`](crate::errors::ReadError::LeaderChanged), or with
    /// [`ReadError::TimedOut`](crate::errors::ReadError::TimedOut) after `proposal_timeout`.
    ///
    /// # Examples
    ///
    /// ```
    /// # use raftyard::*;
    /// # use raftyard_testkit::doc_examples as example;
    /// # let (_cluster, node) = example::leader();
    /// # let group = node.group(GroupId(1));
    /// let answer = group.read_stale(std::time::Duration::from_secs(5), "count").wait()?;
    /// println!("{:?} as of index {}", answer.response, answer.index);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn read_stale(&self, staleness_max: Duration, query: impl Into<Bytes>) -> Read {
        let request = |reply| Request::ReadStale { group: self.group, staleness_max, query: query.into(), reply };
        self.send(request)
    }

    /// Reads the committed entries in `range` from this node's log. Only entries that this node has applied are
    /// returned.
    ///
    /// The size of the result is limited to about `bytes_max` bytes or 1 MiB, whichever is smaller. As an exception, a
    /// single entry that exceeds this limit is returned on its own. To read more, call again and start after the last
    /// returned entry. The result is empty if no entry in the range has been applied yet.
    ///
    /// # Examples
    ///
    /// ```
    /// # use raftyard::*;
    /// # use raftyard::entries::EntryContent;
    /// # use raftyard_testkit::doc_examples as example;
    /// # let (_cluster, node) = example::leader();
    /// # let group = node.group(GroupId(1));
    /// let applied = group.propose("increment").wait()?;
    /// let entries = group.entries(applied.index.., 64 << 10).wait()?;
    /// assert_eq!(entries[0].content, EntryContent::Command("increment".into()));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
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
        let request = |reply| Request::Entries { group: self.group, first, last, bytes_max, wait: false, reply };
        self.send(request)
    }

    /// Waits until this node has applied the entry at `index`, and returns only that entry. The call needs no leader,
    /// so it can wait for a [replay](crate::settings::NodeOptions::replay_on_open).
    ///
    /// The call fails if the replica stops. [`EntriesError::Compacted`](crate::errors::EntriesError::Compacted) means
    /// that the entry has been applied, but is no longer in the log.
    ///
    /// # Examples
    ///
    /// ```
    /// # use raftyard::*;
    /// # let (_cluster, node) = raftyard_testkit::doc_examples::leader();
    /// # let group = node.group(GroupId(1));
    /// let index = group.propose("increment").wait()?.index;
    /// assert_eq!(group.when_applied(index).wait()?[0].index, index);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn when_applied(&self, index: LogIndex) -> Entries {
        let group = self.group;
        self.send(|reply| Request::Entries { group, first: index, last: index, bytes_max: 0, wait: true, reply })
    }

    /// Returns about 1 MiB of the durable entries from `first` on. **They need not be committed.** The recovery of
    /// partitions uses this method, which is not part of the supported API.
    #[doc(hidden)]
    pub fn log_tail(&self, first: LogIndex) -> Entries {
        self.send(|reply| Request::LogTail { group: self.group, first, reply })
    }

    /// Returns the index at which this node's log starts. All earlier entries have been compacted. If the log is empty,
    /// this is the index of its next entry. The call does not read from disk, and also works on a closed replica.
    pub fn first_index(&self) -> FirstIndex {
        self.send(|reply| Request::FirstIndex { group: self.group, reply })
    }

    /// Returns the term and index of the last entry in this node's log, which may be uncommitted. The call does not
    /// read from disk.
    pub fn last_position(&self) -> LastPosition {
        self.send(|reply| Request::LastPosition { group: self.group, reply })
    }

    /// Streams every committed entry from index `first`, as this node applies it. Use this for change data capture.
    ///
    /// You can call this on any member, because all members have the same entries at the same indexes. A reader does
    /// not delay log compaction. If the reader's next entry has already been compacted, the reader gets
    /// [`EntriesError::Compacted`](crate::errors::EntriesError::Compacted). It must then resynchronise from a snapshot
    /// or from a query of the state machine.
    ///
    /// Restoring a group from a backup starts a new log, so positions from before the restore become invalid. A reader
    /// that was already returning entries before the restore fails with
    /// [`EntriesError::Compacted`](crate::errors::EntriesError::Compacted). A new reader gets the same error if `first`
    /// is beyond the next entry to be committed. However, once the new log has grown past a position that you stored
    /// before the restore, Raftyard cannot detect that the position is invalid. You must therefore **discard stored
    /// positions when you restore a group**.
    ///
    /// # Examples
    ///
    /// ```
    /// # use raftyard::*;
    /// # use raftyard::entries::EntryContent;
    /// # use raftyard_testkit::doc_examples as example;
    /// # let (_cluster, node) = example::leader();
    /// # let group = node.group(GroupId(1));
    /// let applied = group.propose("increment").wait()?;
    /// let mut entries = group.follow(applied.index);
    /// assert_eq!(entries.wait()?.content, EntryContent::Command("increment".into()));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[must_use]
    pub fn follow(&self, first: LogIndex) -> CommittedEntries {
        CommittedEntries::new(self.clone(), first)
    }

    /// Requests the entries starting at `first`. The result resolves as soon as at least one entry is available.
    pub(crate) fn next_entries(&self, first: LogIndex, bytes_max: usize, pin: HistoryPin) -> Entries {
        let request = |reply| Request::Follow { group: self.group, first, bytes_max, pin, reply };
        send_request(self.cores.mailbox_of(self.group), request)
    }

    /// Transfers leadership to the voter on node `to`. The result resolves when the transfer has completed or failed.
    ///
    /// During the transfer, new proposals wait while the target catches up and takes over. If the transfer succeeds,
    /// the waiting proposals fail with an error that names the new leader. If the target does not take over within an
    /// election timeout, the transfer fails and the current leader keeps leading. The transfer also fails if the target
    /// is waiting for a snapshot, or if the target's state machine does not catch up within `election_timeout_max`.
    /// A target whose log catches up late still gets `election_timeout_min` for its election. The result waits for the
    /// winner of that election, for at most `proposal_timeout`.
    ///
    /// The transfer does not change the preferred leader. If another node is the preferred leader, leadership later
    /// returns to that node, unless
    /// [`leader_handovers_per_second`](crate::settings::NodeConfig::leader_handovers_per_second) is 0. Use
    /// [`MemberChange::PreferLeader`](crate::requests::MemberChange::PreferLeader) to change the preferred leader
    /// permanently.
    ///
    /// # Examples
    ///
    /// ```
    /// # use raftyard::*;
    /// # use raftyard_testkit::doc_examples as example;
    /// # use std::time::{Duration, Instant};
    /// # let cluster = testing::TestCluster::new(2);
    /// # let nodes = [1, 2].map(|id| example::open(&cluster, NodeId(id)));
    /// # for node in &nodes { node.create_group(cluster.group_of_all(GroupId(1))).wait()?; }
    /// # let started = Instant::now();
    /// // A transfer can fail, for example if the leader changes in the meantime, so repeat it.
    /// loop {
    ///     let leader = nodes[0].group(GroupId(1)).wait_for_leader(Duration::from_secs(30))?.ok_or("no leader")?;
    ///     let (from, to) = if leader == nodes[0].id() { (&nodes[0], &nodes[1]) } else { (&nodes[1], &nodes[0]) };
    ///     match from.group(GroupId(1)).transfer_leadership(to.id()).wait() {
    ///         Ok(()) => break,
    ///         Err(error) if started.elapsed() > Duration::from_secs(60) => return Err(error.into()),
    ///         Err(_) => std::thread::sleep(Duration::from_millis(10)),
    ///     }
    /// }
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn transfer_leadership(&self, to: NodeId) -> Transfer {
        let request = |reply| Request::TransferLeadership { group: self.group, to, reply };
        self.send(request)
    }

    /// Changes the group's membership atomically: either all `changes` take effect or none does. Call this on the
    /// leader.
    ///
    /// If the change affects more than one voter, the group passes through a joint configuration (Raft paper,
    /// section 6). The result resolves when the whole change is complete. On the node of each new member, you must
    /// create the replica with [`Node::join_group`](crate::Node::join_group), before or after this call. Every state
    /// machine receives `context` in [`StateMachine::apply_membership`](crate::StateMachine::apply_membership).
    ///
    /// A new voter with an empty log can delay commits. Prefer [`MemberChange::AddVoterWhenCaughtUp`], or add a learner
    /// and promote it after it has caught up.
    ///
    /// # Examples
    ///
    /// ```
    /// # use raftyard::*;
    /// # use raftyard::requests::MemberChange;
    /// # use raftyard_testkit::doc_examples as example;
    /// # let (cluster, node) = example::leader();
    /// # let (group, node_2) = (node.group(GroupId(1)), example::open(&cluster, NodeId(2)));
    /// let member = Member { replica: ReplicaId(2), node: NodeId(2) };
    /// node_2.join_group(group.id(), member.replica).wait()?;
    /// group.change_membership(vec![MemberChange::AddLearner(member)], "").wait()?;
    /// assert!(group.status().wait()?.configuration.is_learner(member.replica));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn change_membership(&self, changes: Vec<MemberChange>, context: impl Into<Bytes>) -> ChangeMembership {
        let request = |reply| Request::ChangeMembership { group: self.group, changes, context: context.into(), reply };
        self.send(request)
    }

    /// Changes the membership like [`change_membership`](GroupHandle::change_membership), but only if the group's
    /// configuration index is still `expected`.
    ///
    /// This is a compare-and-swap. Use it when your change is correct only for the membership that you last read. The
    /// leader checks the index and proposes the change in one atomic step.
    ///
    /// Take `expected` from [`GroupStatus::configuration_index`](crate::status::GroupStatus::configuration_index),
    /// [`Changed::index`](crate::requests::Changed::index) or
    /// [`StateMachine::apply_membership`](crate::StateMachine::apply_membership). The initial configuration has index
    /// zero. If you take the index from a status, first check that `commit_index` is at least `configuration_index`.
    /// Otherwise the configuration is uncommitted, and a different leader could write another configuration at the same
    /// index.
    ///
    /// # Examples
    ///
    /// ```
    /// # use raftyard::*;
    /// # use raftyard::requests::MemberChange;
    /// # use raftyard_testkit::doc_examples as example;
    /// # let (cluster, node) = example::leader();
    /// # let (group, node_2) = (node.group(GroupId(1)), example::open(&cluster, NodeId(2)));
    /// # node_2.join_group(group.id(), ReplicaId(2)).wait()?;
    /// let expected = group.status().wait()?.configuration_index;
    /// let add = MemberChange::AddLearner(Member { replica: ReplicaId(2), node: NodeId(2) });
    /// group.change_membership_if(expected, vec![add], "").wait()?;
    ///
    /// // The first change has made `expected` outdated.
    /// let remove = MemberChange::Remove(ReplicaId(2));
    /// assert!(group.change_membership_if(expected, vec![remove], "").wait().is_err());
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn change_membership_if(
        &self,
        expected: LogIndex,
        changes: Vec<MemberChange>,
        context: impl Into<Bytes>,
    ) -> ChangeMembershipIf {
        let (group, context) = (self.group, context.into());
        let request = |reply| Request::ChangeMembershipIf { group, expected, changes, context, reply };
        self.send(request)
    }

    /// Makes this node's replica start an election now. The result resolves when the election has started.
    ///
    /// This does not depose a leader that is in contact with a majority.
    pub fn campaign(&self) -> Campaign {
        let request = |reply| Request::Campaign { group: self.group, reply };
        self.send(request)
    }

    /// Recovers a group that has **permanently lost its majority**. This can lose acknowledged commands.
    ///
    /// The call replaces the membership without the agreement of any other member. This node's replica becomes the only
    /// voter, and the members in `learners` become learners. All other replicas are excluded. The change is recorded in
    /// the group's log, and the node logs a warning. Any acknowledged command that this replica does not have is lost.
    ///
    /// If an excluded replica ever starts again, two independent copies of the group can exist (split brain). Follow
    /// these steps:
    ///
    /// 1. Permanently stop the replicas that you are going to exclude.
    /// 2. Choose the surviving replica with the most up-to-date log ([`GroupHandle::last_position`]). Compare the terms
    ///    first, and then the indexes.
    /// 3. Force the membership on that replica only. If that replica is a witness, `learners` must include a member
    ///    with a state machine. Promote that member afterwards.
    /// 4. Add new members.
    pub fn force_membership(&self, learners: Vec<Member>) -> ForceMembership {
        let request = |reply| Request::ForceMembership { group: self.group, learners, reply };
        self.send(request)
    }

    /// Compacts this node's log by durably discarding the entries up to and including `index`.
    ///
    /// The call also discards entries that automatic compaction would retain for lagging followers
    /// ([`NodeConfig::retain_bytes`](crate::settings::NodeConfig::retain_bytes)). A follower that needs those entries
    /// receives a snapshot instead. For an in-memory state machine, the node first writes a snapshot of the whole state
    /// to the log.
    ///
    /// Logs are compacted automatically, so most programs never call this.
    ///
    /// # Examples
    ///
    /// ```
    /// # use raftyard::*;
    /// # use raftyard_testkit::doc_examples as example;
    /// # let (_cluster, node) = example::leader();
    /// # let group = node.group(GroupId(1));
    /// let applied = group.propose("increment").wait()?;
    /// group.compact(applied.index).wait()?;
    /// assert!(group.first_index().wait()? > applied.index);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn compact(&self, index: LogIndex) -> Compact {
        self.send(|reply| Request::Compact { group: self.group, index, reply })
    }

    /// Restarts this node's replica after its state machine has panicked or returned an error
    /// ([`GroupStatus::failure`](crate::status::GroupStatus::failure)).
    ///
    /// The old state machine is dropped and a new state machine is opened. The replica reads its local log and replays
    /// the commands that the new state machine lacks. It then receives newer commands from the leader. The result
    /// resolves when the replica is open. Requests that were pending at the failure have already failed, and are not
    /// retried.
    ///
    /// If the state machine's storage has lost commands that were already compacted out of the local log, the replica
    /// cannot replay them. In that case, **the restart discards the local log**, and the replica receives the whole state again
    /// from the other members. If you still have the state machine's correct files, restore them before you call this.
    ///
    /// A voter discards its log only if the other members can elect or keep a leader without its vote. It therefore
    /// first waits for evidence that they can. The voter waits for up to six times `election_timeout_max`. Without such
    /// evidence, the voter keeps its log and the call fails with
    /// [`RestartError::NotOpened`](crate::errors::RestartError::NotOpened). `GroupStatus::failure` then explains how to
    /// recover.
    pub fn restart(&self) -> Restart {
        self.send(|reply| Request::Restart { group: self.group, reply })
    }

    /// Reports which core hosts the group on this node. If this node's replica was removed, the result lists
    /// the other nodes that hosted the group at the time of the removal.
    ///
    /// If a request fails with [`Unavailable::NoSuchGroup`], use this method to find the next node to try.
    pub fn locate(&self) -> Locate {
        self.send(|reply| Request::Locate { group: self.group, reply })
    }

    /// Reports how far the group's replicas have applied its log, and whether their state machines keep up.
    ///
    /// Every replica reports its own progress. The leader also asks the other members, and waits up to
    /// `election_timeout_min` for their replies. The call does not wait for any state machine.
    ///
    /// # Errors
    /// Returns an error if the group does not run on this node, or if too many calls to this method are in progress on
    /// the group's core.
    pub fn apply_status(&self) -> Pending<Result<ApplyStatus, Unavailable>> {
        self.send(|reply| Request::ApplyStatus { group: self.group, reply })
    }

    /// Returns the status of this node's replica.
    ///
    /// # Examples
    ///
    /// ```
    /// # use raftyard::*;
    /// # use raftyard::status::RoleName;
    /// # use raftyard_testkit::doc_examples as example;
    /// # let (_cluster, node) = example::leader();
    /// # let group = node.group(GroupId(1));
    /// let status = group.status().wait()?;
    /// assert_eq!((status.role, status.leader), (RoleName::Leader, Some(NodeId(1))));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn status(&self) -> Status {
        self.send(|reply| Request::Status { group: self.group, reply })
    }
}
