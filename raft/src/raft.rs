//! One replica's protocol state, its constructor, its inputs and its commands.
//!
//! The rules are in `election`, `authority`, `follower`, `leader`, `membership`, `reads`, `transfer` and `snapshot`, and `output`
//! builds the outputs. This module owns the state and dispatches each input to its rule. It must never act on a message that has
//! not passed `check`.

use crate::check::MessageError;
use crate::configuration::Configuration;
use crate::fetch::Page;
use crate::flags::{Flag, Flags};
use crate::leader::Leadership;
use crate::limit::DiskLoss;
use crate::log::Log;
use crate::message::{Body, Message, Sender};
use crate::output::{QueuedReply, Receipt};
use crate::random::Random;
use crate::reads::{PendingRead, ReadRequests};
use crate::restore::{RestoreError, Restored};
use crate::settings::Settings;
use crate::transfer::Transfer;
use crate::types::{Entry, EntryKind, GroupId, HardState, Instant, LogIndex, LogPosition, Member, ReplicaId, Term};
use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use bytes::Bytes;

/// One replica of one group.
///
/// A replica is passive. In each turn, the caller feeds it inputs and then polls it, in this order:
///
/// 1. Pass any number of inputs (`handle_*`) and commands, such as [`propose`](Raft::propose).
/// 2. Call [`poll_persist`](Raft::poll_persist) until it returns `None` or the batch is full, and start writing the results.
/// 3. Call [`poll_message`](Raft::poll_message) until it returns `None`. Messages marked [`Durability::Now`] may be sent
///    immediately. Messages marked [`Durability::AfterPersist`] must wait until everything from step 2, in this turn and in
///    earlier turns, is durable.
/// 4. Call [`poll_committed`](Raft::poll_committed) until it returns `None` or the state machine can accept no more entries.
/// 5. Call [`poll_fetch`](Raft::poll_fetch) until it returns `None`, and read those entries from disk. There are no fetches
///    unless the replica was opened with [paged](Restored::paged) entries or the caller has used [`evict`](Raft::evict).
///
/// When a write from `poll_persist` is durable, the caller reports that with [`handle_persisted`](Raft::handle_persisted) in a
/// later turn. Several writes may be in flight. They must be reported in the order in which they were polled, and a failed write
/// must never be reported. Messages may be lost, duplicated and reordered.
///
/// [`Durability::Now`]: crate::Durability::Now
/// [`Durability::AfterPersist`]: crate::Durability::AfterPersist
///
/// ```
/// use raftyard_raft::*;
/// use std::sync::Arc;
///
/// let member = Member { replica: ReplicaId(1), node: NodeId(1) };
/// let configuration = Arc::new(Configuration::new(vec![member]).unwrap());
/// let settings = Arc::new(Settings::default());
/// let restored = Restored::fresh(configuration);
/// let mut raft = Raft::new(GroupId(1), ReplicaId(1), restored, settings, Instant(0), 42).unwrap();
///
/// let mut disk: Vec<Entry> = Vec::new();
/// let mut machine: Vec<bytes::Bytes> = Vec::new();
/// let mut receipts: Vec<Receipt> = Vec::new();
/// let mut proposed = false;
/// while machine.is_empty() {
///     // 1. inputs
///     for receipt in receipts.drain(..) {
///         raft.handle_persisted(receipt);
///     }
///     if let Some(deadline) = raft.deadline() {
///         raft.handle_deadline(deadline);
///     }
///     if raft.role() == Role::Leader && !proposed {
///         raft.propose("set x 1".into()).unwrap();
///         proposed = true;
///     }
///     // 2. one durable write (here: a vector)
///     while let Some(persist) = raft.poll_persist(1 << 20) {
///         if let Some(first) = persist.entries.0.first() {
///             disk.truncate(first.index.0 as usize - 1); // an entry replaces what was at its index and after
///         }
///         disk.extend(persist.entries.0.iter().chain(persist.entries.1).cloned());
///         receipts.push(persist.receipt);
///     }
///     // 3. messages: a group of one has nobody to talk to
///     assert!(raft.poll_message().is_none());
///     // 4. the state machine
///     while let Some((left, right)) = raft.poll_committed(1 << 20) {
///         machine.extend(left.iter().chain(right).filter(|e| e.kind == EntryKind::Command).map(|e| e.data.clone()));
///     }
/// }
/// assert_eq!(machine, ["set x 1"]);
/// ```
#[derive(Debug)]
pub struct Raft {
    pub(crate) group: GroupId,
    pub(crate) replica: ReplicaId,
    /// The latest configuration in the log, whether or not it is committed (Raft thesis, section 4.1).
    pub(crate) configuration: Arc<Configuration>,
    /// Index of that entry.
    pub(crate) configuration_index: LogIndex,
    pub(crate) settings: Arc<Settings>,
    pub(crate) log: Log,
    pub(crate) term: Term,
    /// The candidate that this replica voted for in `term`, or zero.
    pub(crate) vote: ReplicaId,
    pub(crate) state: State,
    /// The leader of `term`, or zero if it is unknown. Its node is found in the configuration or, if the leader is not a member
    /// of that configuration, in [`Rare::outsider`].
    pub(crate) leader: ReplicaId,
    /// Invariant: everything up to here is committed, and in this log.
    pub(crate) commit: LogIndex,
    /// The last index that was handed out to be applied. Invariant: it exceeds neither `commit` nor the durable index.
    pub(crate) applied: LogIndex,
    pub(crate) deadline: Instant,
    /// Until this time, the replica does not help to elect any leader, including itself. It promised that to a leader, or may
    /// have done so before it restarted.
    pub(crate) promise: Instant,
    pub(crate) random: Random,
    pub(crate) rare: Option<Box<Rare>>,
    /// This replica's index in the configuration's members, if it is a member.
    pub(crate) own_index: Option<u8>,
    /// If two replicas have equal logs, the replica with the higher priority should lead.
    pub(crate) priority: u8,
    pub(crate) flags: Flags,
}

/// State that few replicas need at any one time. It is allocated separately to keep idle replicas small.
#[derive(Debug, Default)]
pub(crate) struct Rare {
    /// Queued replies, other than acknowledgements to the current leader. There is at most one of each kind per peer.
    pub(crate) replies: Vec<QueuedReply>,
    /// The earlier configurations with their indexes, oldest first, starting with the configuration in force at the log's base. A
    /// truncation reverts to one of them.
    pub(crate) former: Vec<(LogIndex, Arc<Configuration>)>,
    /// The leadership transfer in progress.
    pub(crate) transfer: Option<Transfer>,
    /// Read index requests from members, which wait until this leader has confirmed its leadership.
    pub(crate) pending_reads: Vec<PendingRead>,
    /// This follower's read index requests to its leader.
    pub(crate) read_requests: Option<ReadRequests>,
    /// The configuration that an operator forced. The replica appends it as its first entry when it becomes the leader.
    pub(crate) forced: Option<Configuration>,
    /// The leader, if it is not a member of this replica's configuration.
    pub(crate) outsider: Option<Member>,
    /// Voters that are still to be asked whether this replica is a member, by member index.
    pub(crate) membership_queries: u32,
    /// Fetches of entries that are only on disk, at most one per purpose.
    pub(crate) pages: Vec<Page>,
    /// The index that a learner must reach to be promoted: the commit index at this leader's last quorum check. Zero means the
    /// current commit index.
    pub(crate) promotion_target: LogIndex,
    /// The last index and the size of the uncommitted entries that this leader evicted. Their bytes still count as uncommitted.
    pub(crate) evicted_uncommitted: (LogIndex, usize),
    /// No entry after this index is handed out to be applied.
    pub(crate) apply_limit: Option<LogIndex>,
    /// The restriction that applies because the disk lost data.
    pub(crate) limit: DiskLoss,
    /// Set while the end of a restriction is not persisted yet. The log up to this index ended the restriction.
    pub(crate) lifted: Option<LogIndex>,
}

/// A replica's role, with the state that only that role needs.
#[derive(Debug)]
pub(crate) enum State {
    Follower(Following),
    PreCandidate(Ballot),
    Candidate(Ballot),
    Leader(Box<Leadership>),
}

/// The acknowledgements that a follower owes its leader.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Following {
    /// The highest index that the current leader's appends have verified. One reply acknowledges many appends.
    pub(crate) accepted: LogIndex,
    /// The send time of the latest heartbeat to acknowledge.
    pub(crate) heartbeat: Instant,
}

/// The state of a campaign. The sets of members are bit masks by member index.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Ballot {
    /// The members that granted their vote or pre-vote.
    pub(crate) granted: u32,
    /// The voters that have not been sent a request yet.
    pub(crate) requests: u32,
    /// Whether a pre-candidate has abandoned an earlier attempt since it was last a follower.
    pub(crate) has_failed: bool,
}

pub(crate) const NO_REPLICA: ReplicaId = ReplicaId(0);

/// Why a command was not appended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// This replica is not the leader.
    #[error("not the leader{}", leader_hint(.leader))]
    NotLeader {
        /// The leader, if known.
        leader: Option<Member>,
    },
    /// Too many bytes are uncommitted ([`Settings::uncommitted_bytes_max`]).
    #[error("too many uncommitted bytes (uncommitted_bytes_max)")]
    Uncommitted,
    /// A leadership transfer is in progress. Retry soon.
    #[error("the leadership is being transferred to replica {to}")]
    Transferring {
        /// The target of the transfer.
        to: ReplicaId,
    },
}

impl Raft {
    /// Opens a replica from its recovered state. `seed` determines the election timeouts and the ids of read requests. It must
    /// differ between replicas and between restarts.
    ///
    /// # Errors
    ///
    /// Returns an error if a setting is invalid, or if this crate could not have persisted the recovered state.
    pub fn new(
        group: GroupId,
        replica: ReplicaId,
        restored: Restored,
        settings: Arc<Settings>,
        now: Instant,
        seed: u64,
    ) -> Result<Raft, RestoreError> {
        settings.validate()?;
        let changes = restored.check()?;
        let applied = restored.machine.as_ref().map_or(restored.applied, |machine| machine.position.index);
        let Restored { hard_state, base, paged, entries, applied: _, machine, limit, promised_for } = restored;
        let mut raft = Raft {
            group,
            replica,
            own_index: own_index_in(&base.configuration, replica),
            configuration: base.configuration,
            configuration_index: base.configuration_index,
            settings,
            log: Log::restore(base.position, &paged.terms, paged.last, entries),
            term: hard_state.term,
            vote: hard_state.vote.unwrap_or_default(),
            state: State::Follower(Following::default()),
            leader: NO_REPLICA,
            // The commit index is not persisted. Applied entries are known to be committed, and the rest is learned again.
            commit: applied,
            applied,
            deadline: Instant::NEVER,
            // A promise that was made before the restart still binds the replica.
            promise: if promised_for.is_zero() { Instant(0) } else { now.after(promised_for) },
            random: Random::new(seed),
            rare: None,
            priority: 0,
            flags: Flags::default(),
        };
        for (index, configuration) in paged.configurations.into_iter().chain(changes) {
            raft.adopt(index, Arc::new(configuration));
        }
        if let Some(machine) = machine.filter(|machine| !raft.log.contains(machine.position)) {
            if machine.position.term > raft.term {
                // The snapshot was installed, but a crash lost its leader's term. The replica has sent nothing in that term.
                raft.enter_term(machine.position.term);
            }
            raft.reset_to(machine);
        }
        if limit != DiskLoss::None {
            raft.rare().limit = limit;
            raft.lift_by_base(now, raft.log.base());
            raft.lift_by_append(now, raft.log.base().index);
        }
        if limit == DiskLoss::Amnesia {
            // A replica with amnesia produces no output, not even disk writes.
            raft.flags = Flags::default();
        }
        raft.reset_deadline(now);
        Ok(raft)
    }

    /// Reports to a newly opened replica that the entry at `position` is committed, so that it applies the entries up to there
    /// without a leader. Has no effect unless the log contains that entry.
    pub fn restore_commit(&mut self, position: LogPosition) {
        if self.log.contains(position) && self.limit() != DiskLoss::Amnesia {
            self.commit_to(position.index);
        }
    }

    /// Returns the position of the last entry that is both committed and durable, or the log's base if that is later. A caller may
    /// store it for [`restore_commit`](Raft::restore_commit).
    #[must_use]
    pub fn durable_commit(&self) -> LogPosition {
        self.log.position(self.commit.min(self.log.durable()).max(self.log.base().index))
    }

    /// Handles a message that a peer sent from the node `from`.
    ///
    /// # Errors
    ///
    /// Returns an error, and changes nothing, if no correct replica of this group could have sent the message to this replica.
    pub fn handle_message(&mut self, now: Instant, from: Sender, message: Message<'_>) -> Result<(), MessageError> {
        if self.limit() == DiskLoss::Amnesia {
            return Ok(());
        }
        self.check(from, &message)?;
        let peer = Member { replica: message.from, node: from.node };
        if message.body.is_for_leaders() && self.configuration.member_index(peer.replica).is_none() {
            // Ignore responses and read requests from a non-member, and do not adopt its term.
            return Ok(());
        }
        match message.body {
            // Pre-votes carry a term that has not started yet, so the usual term rules do not apply to them.
            Body::PreVote { last, priority } => self.handle_pre_vote(now, peer, message.term, last, priority),
            Body::PreVoteAnswer { granted: true } => self.handle_pre_vote_granted(now, peer, message.term),
            Body::NotMember { index } if peer.replica == self.leader => self.handle_removal(index),
            Body::NotMember { index } => self.handle_not_member(index),
            _ if message.term < self.term => self.reply_to_stale(peer, &message.body),
            // Do not even adopt the term, because that alone would depose the leader (Raft thesis, section 4.2.3).
            Body::Vote { transfer: false, .. } if message.term > self.term && self.supports_leader(now) => {}
            _ => {
                // A higher term turns every role into a follower (Raft paper, section 5.1).
                if message.term > self.term {
                    self.enter_term(message.term);
                    self.become_follower(now);
                }
                self.handle_in_term(now, peer, from.keeps_promises, message.body);
            }
        }
        Ok(())
    }

    /// Like [`handle_message`](Raft::handle_message) for `message.with_entries(entries)`, but may move the data out of `entries`
    /// instead of cloning it. The first clone of a `Bytes` allocates.
    ///
    /// # Errors
    ///
    /// Returns the same errors as [`handle_message`](Raft::handle_message).
    #[inline]
    pub fn handle_message_taking(
        &mut self,
        now: Instant,
        from: Sender,
        message: &Message<'_>,
        entries: &mut [Entry],
    ) -> Result<(), MessageError> {
        match message.body {
            Body::Append { previous, commit, .. } if message.term == self.term && !self.is_limited() => {
                self.check(from, &message.with_entries(entries))?;
                let peer = Member { replica: message.from, node: from.node };
                self.note_leader_contact(now, peer);
                let taken = entries.iter_mut().map(|entry| Entry { data: core::mem::take(&mut entry.data), ..*entry });
                self.handle_append(now, peer, previous, commit, taken);
                Ok(())
            }
            Body::AppendAccepted { matched } if message.term == self.term && !self.is_limited() => {
                self.check(from, message)?;
                self.handle_append_accepted(now, message.from, matched);
                Ok(())
            }
            _ => self.handle_message(now, from, message.with_entries(entries)),
        }
    }

    /// Handles an expired deadline. A follower or candidate campaigns, and a leader checks that it is still in contact with a
    /// majority. An early call has no effect.
    pub fn handle_deadline(&mut self, now: Instant) {
        if now < self.deadline {
            return;
        }
        if matches!(self.state, State::Leader(_)) {
            return self.check_leadership(now);
        }
        self.flags.clear(Flag::DefersCampaign);
        if self.campaign(now).is_err() {
            self.query_membership();
            self.reset_deadline(now);
        }
    }

    /// Reports that the write with this `receipt`, and every earlier write, is durable. Only now do the replica's own vote and
    /// its own entries count towards a majority (Raft thesis, section 10.2.1).
    #[inline(always)]
    pub fn handle_persisted(&mut self, receipt: Receipt) {
        let durable_grew = self.log.persisted(receipt.generation, receipt.index);
        if matches!(self.state, State::Candidate(_)) && receipt.term == self.term && receipt.has_own_vote {
            assert_eq!(self.vote, self.replica, "a candidate votes for itself");
            self.count_own_vote();
        }
        if durable_grew && matches!(self.state, State::Leader(_)) {
            self.advance_commit();
        }
    }

    /// Reports that the connection to the node of `replica` was lost. Appends in flight may never arrive, so the leader sends one
    /// append at a time until one is accepted. Has no effect unless this replica is the leader.
    pub fn handle_unreachable(&mut self, replica: ReplicaId) {
        if let Some(peer) = self.peer(replica) {
            peer.handle_disconnected();
        }
    }

    /// Reports that the node of `replica` is connected again. If that peer lacks entries, the leader sends an append now instead
    /// of waiting for heartbeats to detect the gap. Has no effect unless this replica is the leader.
    pub fn handle_reachable(&mut self, replica: ReplicaId) {
        if let Some(peer) = self.peer(replica) {
            peer.handle_connected();
        }
    }

    /// Appends a command to the leader's log. The command is committed when [`poll_committed`](Raft::poll_committed) returns
    /// an entry with the returned position. If `poll_committed` returns a different entry at that index, the command will
    /// never be committed.
    ///
    /// # Errors
    ///
    /// Returns an error if this replica is not the leader, is transferring its leadership, or has too many uncommitted bytes.
    /// Nothing is appended in that case.
    #[inline(always)]
    pub fn propose(&mut self, data: Bytes) -> Result<LogPosition, ProposeError> {
        let State::Leader(leadership) = &self.state else {
            return Err(ProposeError::NotLeader { leader: self.leader() });
        };
        if let Some(to) = self.transferee() {
            return Err(ProposeError::Transferring { to });
        }
        let entry = Entry { term: self.term, index: self.log.last_index().next(), kind: EntryKind::Command, data };
        let uncommitted = leadership.uncommitted_bytes;
        if uncommitted > 0 && uncommitted.saturating_add(entry.cost()) > self.settings.uncommitted_bytes_max {
            return Err(ProposeError::Uncommitted);
        }
        let position = entry.position();
        self.append_as_leader(entry);
        Ok(position)
    }
}

impl Raft {
    /// Dispatches a message from this replica's current term.
    fn handle_in_term(&mut self, now: Instant, peer: Member, keeps_promises: bool, body: Body<'_>) {
        match body {
            Body::Vote { last, transfer } => self.handle_vote(now, peer, last, transfer),
            Body::VoteAnswer { granted } => {
                if granted {
                    self.count_vote(peer.replica);
                }
            }
            Body::Append { previous, commit, entries } => {
                self.note_leader_contact(now, peer);
                self.handle_append(now, peer, previous, commit, entries.0.iter().chain(entries.1).cloned());
            }
            Body::Heartbeat { commit, sent } => {
                self.note_leader_contact(now, peer);
                self.handle_heartbeat(commit, sent);
            }
            Body::Snapshot { last, configuration, configuration_index } => {
                self.note_leader_contact(now, peer);
                self.handle_snapshot(now, last, configuration, configuration_index);
            }
            Body::TimeoutNow { last } => self.handle_timeout_now(now, peer, last),
            Body::AppendAccepted { matched } => self.handle_append_accepted(now, peer.replica, matched),
            Body::AppendRejected { rejected, hint, lost, .. } => {
                self.handle_append_rejected(peer.replica, rejected, hint, lost);
            }
            Body::HeartbeatAnswer { sent, lost } => {
                if let Some(peer) = self.peer(peer.replica) {
                    peer.probe |= lost;
                }
                self.handle_heartbeat_answer(peer.replica, sent, keeps_promises);
            }
            Body::ReadRequest { id } => self.handle_read_request(now, peer, id),
            Body::ReadAnswer { id, index } => self.handle_read_answer(id, index),
            // A rejected pre-vote matters only for its term, which the caller has already handled. The other two kinds never get
            // here.
            Body::PreVoteAnswer { .. } | Body::PreVote { .. } | Body::NotMember { .. } => {}
        }
    }

    pub(crate) fn hard_state(&self) -> HardState {
        HardState { term: self.term, vote: (self.vote.0 != 0).then_some(self.vote) }
    }

    /// Returns the leader of the current term. Its ids are zero if there is no known leader.
    #[inline(always)]
    pub(crate) fn leading(&self) -> Member {
        let node = self.configuration.node_of(self.leader);
        let outsider = || self.rare.as_ref().and_then(|rare| rare.outsider).unwrap_or_default();
        node.map_or_else(outsider, |node| Member { replica: self.leader, node })
    }

    /// Returns the rarely used state, and allocates it if necessary.
    pub(crate) fn rare(&mut self) -> &mut Rare {
        self.rare.get_or_insert_default()
    }

    /// Frees the rarely used state if it is empty.
    pub(crate) fn free_rare_if_empty(&mut self) {
        self.rare.take_if(|rare| rare.is_empty());
    }
}

impl Rare {
    fn is_empty(&self) -> bool {
        self.former.is_empty() && self.has_only_history()
    }

    /// Whether there is no state but the earlier configurations, which stay until the log is compacted.
    #[inline(never)]
    pub(crate) fn has_only_history(&self) -> bool {
        let nothing_queued = self.replies.is_empty()
            && self.pending_reads.is_empty()
            && self.read_requests.is_none()
            && self.membership_queries == 0;
        let nothing_planned = self.transfer.is_none() && self.forced.is_none() && self.outsider.is_none();
        let nothing_planned =
            nothing_planned && self.promotion_target == LogIndex(0) && self.evicted_uncommitted.1 == 0;
        let nothing_planned = nothing_planned && self.apply_limit.is_none();
        let intact = self.limit == DiskLoss::None && self.lifted.is_none();
        nothing_queued && nothing_planned && intact && self.pages.is_empty()
    }
}

pub(crate) fn own_index_in(configuration: &Configuration, replica: ReplicaId) -> Option<u8> {
    let member_index = configuration.member_index(replica)?;
    Some(u8::try_from(member_index).expect("a configuration has at most MEMBERS_MAX members"))
}

pub(crate) fn leader_hint(leader: &Option<Member>) -> alloc::string::String {
    match leader {
        Some(leader) => alloc::format!("; replica {} leads", leader.replica),
        None => "; no leader is known".into(),
    }
}
