//! Requests for one group: proposals, reads, membership changes and leadership transfers. The protocol decides each request, and
//! this file keeps the reply until the outcome is known.

use super::admission::backpressure::ProposeReply;
use super::group::control::ChangeReply;
use super::group::reads::{ReadReply, Wait};
use super::group::replica::Replica;
use super::host::Host;
use super::ids::Slot;
use crate::mail::{
    Answer, CampaignError, ChangeIfError, Changed, ForceError, Limit, NotChanged, NotProposed, ReadError, ReadMode,
    Reply, TransferError, Unavailable,
};
use crate::outcome::ProposeError;
use bytes::Bytes;
use raftyard_raft::planted::{Bug, planted};
use raftyard_raft::{
    Body, ConfigurationEntry, GroupId, Instant, LogIndex, LogPosition, Member, MemberChange, Message, NodeId, Raft,
    ReplicaId, Role,
};
use std::time::Duration;

impl Host {
    pub(super) fn handle_read(&mut self, now: Instant, group: GroupId, mode: ReadMode, query: Bytes, reply: ReadReply) {
        self.handle_read_with(now, group, query, reply, |replica| begin_read(&mut replica.raft, now, mode));
    }

    /// Handles a read that must observe everything committed more than `staleness_max` ago.
    pub(super) fn handle_stale_read(
        &mut self,
        now: Instant,
        group: GroupId,
        staleness_max: Duration,
        query: Bytes,
        reply: ReadReply,
    ) {
        self.handle_read_with(now, group, query, reply, |Replica { raft, reads, .. }| {
            reads.freshness.get_or_insert_default().begin_read(raft, now, staleness_max)
        });
    }

    fn handle_read_with(
        &mut self,
        now: Instant,
        group: GroupId,
        query: Bytes,
        reply: ReadReply,
        begin: impl FnOnce(&mut Replica) -> Result<Wait, raftyard_raft::ReadError>,
    ) {
        let slot = match self.slot_for_read(group) {
            Ok(slot) => slot,
            Err(error) => return self.cx.answer(Answer::Read(reply, Err(error.into()))),
        };
        let begin = |replica: &mut Replica| match replica.is_witness {
            true => Err(raftyard_raft::ReadError::NotLeader { leader: replica.other_leader() }),
            false => begin(replica),
        };
        self.update(slot, |replica, cx| match begin(replica) {
            Ok(wait) => {
                replica.reads.push(wait, query, now.after(cx.config.proposal_timeout), reply);
                true
            }
            Err(error) => {
                cx.answer(Answer::Read(reply, Err(read_refused(error))));
                false
            }
        });
    }

    /// Replies at once to a follower's read request if the follower could not serve the read, because it was removed or
    /// waits for a snapshot. Returns whether the request is settled.
    pub(super) fn reject_hopeless_read(&mut self, slot: Slot, from: Member, id: u64) -> bool {
        let raft = &self.groups[slot].raft;
        if needs_snapshot(raft, from.replica) {
            self.send_for(slot, from, raft.term(), Body::ReadAnswer { id, index: None });
            return true;
        }
        self.notify_if_removed(slot, from);
        false
    }

    /// Redirects the waiting reads to the leader when it announces a snapshot that the replica needs.
    pub(super) fn reject_reads_before_snapshot(&mut self, slot: Slot, snapshot: &Message<'_>) {
        let Replica { raft, reads, .. } = &mut self.groups[slot];
        let Body::Snapshot { last, .. } = snapshot.body else { return };
        if snapshot.term == raft.term() && last.index > raft.last().index {
            let leader = raft.leader().map(|leader| leader.node);
            reads.reject(ReadError::NotLeader { leader }, &mut self.cx.outputs);
            self.groups.count_waiting(slot);
        }
    }

    fn slot_for_read(&self, group: GroupId) -> Result<Slot, Unavailable> {
        let slot = self.available(group)?;
        if self.groups.reads >= self.cx.config.reads_max {
            return Err(Unavailable::Overloaded(self.overload(Limit::Reads)));
        }
        Ok(slot)
    }

    pub(super) fn handle_first_index(&mut self, group: GroupId, reply: Reply<Result<LogIndex, Unavailable>>) {
        let first = self.available(group).map(|slot| self.groups[slot].raft.base().position.index.next());
        self.cx.answer(Answer::FirstIndex(reply, first));
    }

    pub(super) fn handle_last_position(&mut self, group: GroupId, reply: Reply<Result<LogPosition, Unavailable>>) {
        let last = self.available(group).map(|slot| self.groups[slot].raft.last());
        self.cx.answer(Answer::LastPosition(reply, last));
    }

    pub(super) fn handle_change(
        &mut self,
        now: Instant,
        group: GroupId,
        changes: &[MemberChange],
        context: Bytes,
        reply: ChangeReply,
    ) {
        let slot = match self.slot_for_change(group, changes, &context) {
            Ok(slot) => slot,
            Err(error) => return self.cx.answer(reply.refused(error)),
        };
        self.update(slot, |replica, cx| match begin_change(&mut replica.raft, changes, context) {
            Ok(position) => {
                let expires = now.after(cx.config.proposal_timeout);
                replica.control().await_change(position, expires, reply, &mut cx.outputs);
                true
            }
            Err(error) => {
                cx.answer(reply.refused(error));
                false
            }
        });
    }

    /// Changes the members if the configuration is still the expected one.
    pub(super) fn handle_change_if(
        &mut self,
        now: Instant,
        group: GroupId,
        expected: LogIndex,
        changes: &[MemberChange],
        context: Bytes,
        reply: Reply<Result<Changed, ChangeIfError>>,
    ) {
        // The change is proposed in this very call, so nothing can happen to the replica after the check.
        let slot = self.available(group);
        let checked = slot.map(|slot| self.update(slot, |replica, _| check_expected(&replica.raft, expected)));
        match checked {
            Ok(Err(error)) => self.cx.answer(Answer::ChangeIf(reply, Err(error))),
            _ => self.handle_change(now, group, changes, context, ChangeReply::ChangedIf(reply)),
        }
    }

    fn slot_for_change(&self, group: GroupId, changes: &[MemberChange], context: &Bytes) -> Result<Slot, NotChanged> {
        let slot = self.slot_for_proposal(group, context.len() + ConfigurationEntry::OVERHEAD_BYTES_MAX)?;
        for change in changes {
            // No replica of this group could ever connect to such a member.
            if let MemberChange::AddVoter(member)
            | MemberChange::AddVoterWhenCaughtUp(member)
            | MemberChange::AddLearner(member) = change
                && member.node != self.cx.config.node
                && !self.can_reach(member.node)
            {
                return Err(NotChanged::UnknownNode(member.node));
            }
        }
        self.groups[slot].check_data_voter_remains(changes)?;
        Ok(slot)
    }

    pub(super) fn handle_campaign(&mut self, now: Instant, group: GroupId, reply: Reply<Result<(), CampaignError>>) {
        let result = self.available(group).map_err(CampaignError::from);
        let result = result.and_then(|slot| Ok(self.update(slot, |replica, _| replica.raft.campaign(now))?));
        self.cx.answer(Answer::Campaign(reply, result));
    }

    pub(super) fn handle_force(
        &mut self,
        now: Instant,
        group: GroupId,
        learners: Vec<Member>,
        reply: Reply<Result<Changed, ForceError>>,
    ) {
        let slot = match self.available(group) {
            Ok(slot) => slot,
            Err(error) => return self.cx.answer(Answer::Force(reply, Err(error.into()))),
        };
        self.update(slot, |replica, cx| {
            if let Err(error) = replica.raft.force_membership(now, learners) {
                cx.answer(Answer::Force(reply, Err(error.into())));
                return false;
            }
            let (replica_id, last) = (replica.raft.replica(), replica.raft.last());
            tracing::warn!(
                %group, replica = %replica_id, last_index = %last.index, last_term = %last.term,
                "MEMBERSHIP FORCED by an operator: this replica becomes the only voter. Any committed entries that \
                 this replica does not have are lost. The excluded replicas must never start again, because they could \
                 elect a second leader"
            );
            let (term, expires) = (replica.raft.term(), now.after(cx.config.proposal_timeout));
            replica.control().await_force(term, expires, ChangeReply::Forced(reply), &mut cx.outputs);
            true
        });
    }

    /// Proposes a command for a group that has not used up its share of this turn.
    pub(super) fn take_proposal(&mut self, expires: Instant, slot: Slot, data: Bytes, reply: ProposeReply) {
        let bytes = data.len();
        let proposed = self.update(slot, |replica, cx| match replica.propose(data) {
            Ok(position) => {
                replica.wait(position, expires, reply, &mut cx.outputs);
                if let Some(tracer) = &mut cx.tracer {
                    tracer.note_proposed(&replica.raft);
                }
                Ok(())
            }
            Err(error) => Err((error, reply)),
        });
        match proposed {
            Ok(()) => self.take_share(slot, bytes),
            Err((error, reply)) => {
                let why = self.not_proposed(error);
                self.cx.answer(Answer::Propose(reply, Err(ProposeError::NotProposed(why))));
            }
        }
    }

    fn not_proposed(&self, error: raftyard_raft::ProposeError) -> NotProposed {
        match error {
            raftyard_raft::ProposeError::NotLeader { leader } => {
                NotProposed::NotLeader { leader: leader.map(|leader| leader.node) }
            }
            raftyard_raft::ProposeError::Transferring { .. } => NotProposed::Transferring,
            raftyard_raft::ProposeError::Uncommitted => NotProposed::Overloaded(self.overload(Limit::Uncommitted)),
        }
    }

    /// Finds the group for a proposal of `bytes`, and checks that the core can take it.
    pub(super) fn slot_for_proposal(&self, group: GroupId, bytes: usize) -> Result<Slot, NotProposed> {
        let slot = self.available(group)?;
        let bytes_max = self.cx.config.entry_bytes_max;
        if bytes > bytes_max {
            return Err(NotProposed::TooLarge { bytes, bytes_max });
        }
        if self.groups.log_bytes > self.cx.config.log_bytes_max {
            return Err(NotProposed::Overloaded(self.overload(Limit::LogMemory)));
        }
        // A follower redirects to the leader instead, and a leader that is transferring leadership will soon do the same.
        let keeps_group = |raft: &Raft| raft.is_alone() || raft.role() == Role::Leader && raft.transferee().is_none();
        if self.log.wal.is_full() && keeps_group(&self.groups[slot].raft) {
            return Err(NotProposed::DiskFull);
        }
        Ok(slot)
    }

    /// Starts a leadership transfer. Returns whether it was started.
    pub(super) fn handle_transfer(
        &mut self,
        now: Instant,
        group: GroupId,
        to: NodeId,
        reply: Reply<Result<(), TransferError>>,
    ) -> bool {
        let slot = match self.available(group) {
            Ok(slot) => slot,
            Err(error) => {
                self.cx.answer(Answer::Transfer(reply, Err(error.into())));
                return false;
            }
        };
        self.update(slot, |replica, cx| match begin_transfer(&mut replica.raft, now, to) {
            Ok(to) => {
                let expires = now.after(cx.config.proposal_timeout);
                replica.control().await_transfer(to, expires, reply, &mut cx.outputs);
                true
            }
            Err(error) => {
                cx.answer(Answer::Transfer(reply, Err(error)));
                false
            }
        })
    }
}

impl Replica {
    /// Proposes a command. A witness rejects it, because it has no state machine that could produce a response.
    fn propose(&mut self, data: Bytes) -> Result<LogPosition, raftyard_raft::ProposeError> {
        if self.is_witness && !planted(Bug::WitnessAnswers) {
            return Err(raftyard_raft::ProposeError::NotLeader { leader: self.other_leader() });
        }
        self.raft.propose(data)
    }
}

/// Whether this replica leads, and the peer cannot catch up without a snapshot.
fn needs_snapshot(raft: &Raft, peer: ReplicaId) -> bool {
    raft.peers().any(|known| known.member.replica == peer && known.needs_snapshot)
}

fn begin_read(raft: &mut Raft, now: Instant, mode: ReadMode) -> Result<Wait, raftyard_raft::ReadError> {
    match mode {
        ReadMode::Lease => raft.lease_read(now).map(Wait::Applied),
        ReadMode::Index if raft.role() != Role::Leader => {
            Err(raftyard_raft::ReadError::NotLeader { leader: raft.leader() })
        }
        ReadMode::Index | ReadMode::Follower => raft.read_index(now).map(Wait::Ticket),
    }
}

fn read_refused(error: raftyard_raft::ReadError) -> ReadError {
    match error {
        raftyard_raft::ReadError::NotLeader { leader } => {
            ReadError::NotLeader { leader: leader.map(|leader| leader.node) }
        }
        raftyard_raft::ReadError::NoCommitYet => ReadError::NoCommitYet,
        raftyard_raft::ReadError::LeasesOff => ReadError::LeasesOff,
        raftyard_raft::ReadError::NoLease => ReadError::NoLease,
    }
}

/// Compares the configuration only on a leader that may change the membership, because only that leader knows the current
/// configuration. Any other replica passes this check, and the change itself then fails with the actual reason.
fn check_expected(raft: &Raft, expected: LogIndex) -> Result<(), ChangeIfError> {
    let index = raft.configuration_index();
    let differs = raft.may_change_membership().is_ok() && index != expected;
    if differs { Err(ChangeIfError::Changed { expected, index }) } else { Ok(()) }
}

fn begin_change(raft: &mut Raft, changes: &[MemberChange], context: Bytes) -> Result<LogPosition, NotChanged> {
    use raftyard_raft::ChangeError as Refused;
    raft.change_membership(changes, context).map_err(|error| match error {
        Refused::NotLeader { leader } => NotProposed::NotLeader { leader: leader.map(|leader| leader.node) }.into(),
        Refused::Transferring { .. } => NotProposed::Transferring.into(),
        Refused::Pending { index } => NotChanged::Pending { index },
        Refused::NoCommitYet => NotChanged::NoCommitYet,
        Refused::Configuration(error) => NotChanged::Configuration(error),
    })
}

fn begin_transfer(raft: &mut Raft, now: Instant, to: NodeId) -> Result<ReplicaId, TransferError> {
    use raftyard_raft::TransferError as Refused;
    let member = raft.configuration().member_on(to).ok_or(TransferError::NotVoter(to))?;
    if raft.configuration().keeps_vote(member.replica) && needs_snapshot(raft, member.replica) {
        return Err(TransferError::TimedOut);
    }
    raft.transfer_leadership(now, member.replica).map_err(|error| match error {
        Refused::NotLeader { leader } => TransferError::NotLeader { leader: leader.map(|leader| leader.node) },
        Refused::AlreadyLeads => TransferError::AlreadyLeads,
        Refused::NotVoter(_) => TransferError::NotVoter(to),
        Refused::InProgress { to } => TransferError::InProgress { to },
    })?;
    Ok(member.replica)
}
