//! Requests for one group: reads, membership changes, campaigns and leadership transfers. The protocol decides each request, and
//! the replica keeps the reply until the outcome is known.

use super::context::Context;
use super::group::control::ChangeReply;
use super::group::reads::{ReadReply, Wait};
use super::ids::Row;
use super::liveness::replicas::Replicas;
use super::operations::limits::row_for_proposal;
use super::operations::reads::{needs_snapshot, serve_confirmed, track_reads};
use super::transport::Links;
use crate::request::{
    Answer, ChangeError, ControlError, Lease, Limit, NotProposed, ReadError, ReadMode, Reply, Unavailable,
};
use bytes::Bytes;
use raftyard_raft::{
    ConfigurationEntry, GroupId, Instant, LogIndex, LogPosition, Member, MemberChange, NodeId, Raft, ReplicaId, Role,
};
use raftyard_storage::wal::Wal;
use std::time::Duration;

/// Handles a request for one group. The replica keeps the reply, so the handler has no state.
pub(super) struct Requests<'a> {
    pub(super) cx: &'a mut Context,
    pub(super) replicas: &'a mut Replicas,
    pub(super) wal: &'a Wal,
    pub(super) links: &'a Links,
}

impl Requests<'_> {
    /// Handles a linearizable read, or a barrier if there is no query.
    pub(super) fn handle_read(
        &mut self,
        now: Instant,
        deadline: Option<Instant>,
        group: GroupId,
        mode: ReadMode,
        query: Option<Bytes>,
        reply: ReadReply,
    ) {
        let row = match self.row_for_read(group) {
            Ok(row) => row,
            Err(error) => return self.cx.answer(Answer::Read(reply, Err(error))),
        };
        if mode == ReadMode::Lease {
            // The pending heartbeats extend the lease.
            self.replicas.update(self.cx, self.links, row, |_, _| false);
        }

        let round = self.replicas.next_read_round.number;
        let replica = &mut self.replicas[row];
        let wait = match begin_read(&replica.raft, now, mode, round) {
            Ok(wait) => wait,
            Err(error) => return self.cx.answer(Answer::Read(reply, Err(read_refused(error)))),
        };
        let has_joined = replica.reads.has_joined_round(round);
        replica.reads.push(wait, query, self.cx.proposal_deadline(now), deadline, reply);

        if mode != ReadMode::Lease {
            self.replicas.next_read_round.rows.extend((!has_joined).then_some(row));
            track_reads(self.replicas, row);
        } else if replica.reads.len() == 1 {
            serve_confirmed(self.cx, self.replicas, self.links, row);
        } else {
            // One poll serves all reads. Checking the earlier reads for each new read would take quadratic time.
            self.replicas.update(self.cx, self.links, row, |_, _| ());
        }
    }

    /// Handles a read that must observe everything committed more than `staleness_max` ago.
    pub(super) fn handle_stale_read(
        &mut self,
        now: Instant,
        deadline: Option<Instant>,
        group: GroupId,
        staleness_max: Duration,
        query: Bytes,
        reply: ReadReply,
    ) {
        let row = match self.row_for_read(group) {
            Ok(row) => row,
            Err(error) => return self.cx.answer(Answer::Read(reply, Err(error))),
        };

        self.replicas.update(self.cx, self.links, row, |replica, cx| {
            let (raft, reads) = replica.raft_and_reads();
            let begun = reads.begin_stale_read(raft, now, staleness_max);

            match begun {
                Ok(wait) => reads.push(wait, Some(query), cx.proposal_deadline(now), deadline, reply),
                Err(error) => cx.answer(Answer::Read(reply, Err(read_refused(error)))),
            }
            begun.is_ok()
        });
    }

    pub(super) fn handle_lease(&mut self, now: Instant, group: GroupId, reply: Reply<Result<Lease, ReadError>>) {
        let lease = self.lease(now, group);
        self.cx.answer(Answer::Lease(reply, lease));
    }

    fn lease(&mut self, now: Instant, group: GroupId) -> Result<Lease, ReadError> {
        let row = self.replicas.available(self.cx, group)?;

        // The update applies the pending heartbeats, which extend the lease. A new leader that waits for its followers
        // to coalesce would send no individual heartbeat for a quarter of an election timeout.
        self.replicas.update(self.cx, self.links, row, |replica, cx| {
            let raft = replica.raft_mut();
            let lacks_lease = raft.lease_read(now) == Err(raftyard_raft::ReadError::NoLease);
            let is_due = lacks_lease && now.since(raft.round()) >= cx.config.heartbeat_interval;

            if is_due {
                raft.send_heartbeats(now);
            }
            is_due
        });

        let raft = &self.replicas[row].raft;
        raft.lease_read(now).map_err(read_refused)?;
        let remaining = raft.lease_remaining(now).ok_or(ReadError::NoLease)?;
        Ok(Lease { term: raft.term(), remaining })
    }

    fn row_for_read(&self, group: GroupId) -> Result<Row, ReadError> {
        let row = self.replicas.available(self.cx, group)?;
        if self.replicas.reads.max(self.cx.jobs.reads()) >= self.cx.config.reads_max {
            return Err(Unavailable::Overloaded(self.cx.overload(Limit::Reads)).into());
        }

        let replica = &self.replicas[row];
        if replica.is_witness() {
            return Err(ReadError::NotLeader { leader: replica.other_leader().map(|leader| leader.node) });
        }
        Ok(row)
    }

    pub(super) fn handle_first_index(&mut self, group: GroupId, reply: Reply<Result<LogIndex, Unavailable>>) {
        let row = self.replicas.running_or_failed(self.cx, group);
        let first = row.map(|row| self.replicas[row].raft.base().position.index.next());
        self.cx.answer(Answer::FirstIndex(reply, first));
    }

    pub(super) fn handle_last_position(&mut self, group: GroupId, reply: Reply<Result<LogPosition, Unavailable>>) {
        let last = self.replicas.available(self.cx, group).map(|row| self.replicas[row].raft.last());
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
        let row = match self.row_for_change(group, changes, &context) {
            Ok(row) => row,
            Err(error) => return self.cx.answer(Answer::Change(reply, Err(error))),
        };
        self.replicas.update(self.cx, self.links, row, |replica, cx| {
            match begin_change(replica.raft_mut(), changes, context) {
                Ok(position) => {
                    let expires = now.after(cx.config.proposal_timeout);
                    replica.control().await_change(position, expires, reply, &mut cx.outputs);
                    true
                }
                Err(error) => {
                    cx.answer(Answer::Change(reply, Err(error)));
                    false
                }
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
        reply: ChangeReply,
    ) {
        // The change is proposed in this very call, so nothing can happen to the replica after the check.
        let row = self.replicas.available(self.cx, group);
        let checked = row.map(|row| {
            self.replicas.update(self.cx, self.links, row, |replica, _| check_expected(&replica.raft, expected))
        });
        match checked {
            Ok(Err(error)) => self.cx.answer(Answer::Change(reply, Err(error))),
            _ => self.handle_change(now, group, changes, context, reply),
        }
    }

    fn row_for_change(&self, group: GroupId, changes: &[MemberChange], context: &Bytes) -> Result<Row, ChangeError> {
        let row = row_for_proposal(
            self.cx,
            self.replicas,
            self.wal,
            group,
            context.len() + ConfigurationEntry::OVERHEAD_BYTES_MAX,
        )?;
        for change in changes {
            // No replica of this group could ever connect to such a member.
            if let MemberChange::AddVoter(member)
            | MemberChange::AddVoterWhenCaughtUp(member)
            | MemberChange::AddLearner(member) = change
                && member.node != self.cx.config.node
                && !member.node.is_placeholder()
                && !self.links.can_reach(self.cx, member.node)
            {
                return Err(ChangeError::UnknownNode(member.node));
            }
        }
        self.replicas[row].check_data_voter_remains(changes)?;
        Ok(row)
    }

    /// A placeholder has no connection and so no coalesced heartbeats, which would otherwise have to end here.
    pub(super) fn handle_bind(&mut self, group: GroupId, member: Member, reply: Reply<Result<(), Unavailable>>) {
        let result = self.replicas.available(self.cx, group).map(|row| {
            self.replicas.update(self.cx, self.links, row, |replica, _| replica.raft_mut().bind(member));
            self.replicas.update_reachable(self.cx, self.links, row, member.node);
        });

        self.cx.answer(Answer::CloseGroup(reply, result));
    }

    pub(super) fn handle_campaign(&mut self, now: Instant, group: GroupId, reply: Reply<Result<(), ControlError>>) {
        let result = self.replicas.available(self.cx, group).map_err(ControlError::from);
        let result = result.and_then(|row| {
            let started = self.replicas.update(self.cx, self.links, row, |replica, _| replica.raft_mut().campaign(now));
            started.map_err(ControlError::of_campaign)
        });
        self.cx.answer(Answer::Campaign(reply, result));
    }

    pub(super) fn handle_force(&mut self, now: Instant, group: GroupId, learners: Vec<Member>, reply: ChangeReply) {
        let row = match self.replicas.available(self.cx, group) {
            Ok(row) => row,
            Err(error) => return self.cx.answer(Answer::Change(reply, Err(error.into()))),
        };
        self.replicas.update(self.cx, self.links, row, |replica, cx| {
            if let Err(error) = replica.raft_mut().force_membership(now, learners) {
                cx.answer(Answer::Change(reply, Err(ChangeError::of_force(error))));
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
            replica.control().await_force(term, expires, reply, &mut cx.outputs);
            true
        });
    }

    /// Starts a leadership transfer. Returns whether it was started.
    pub(super) fn handle_transfer(
        &mut self,
        now: Instant,
        group: GroupId,
        to: NodeId,
        reply: Reply<Result<(), ControlError>>,
    ) -> bool {
        let row = match self.replicas.available(self.cx, group) {
            Ok(row) => row,
            Err(error) => {
                self.cx.answer(Answer::Transfer(reply, Err(error.into())));
                return false;
            }
        };
        self.replicas.update(self.cx, self.links, row, |replica, cx| {
            match begin_transfer(replica.raft_mut(), now, to) {
                Ok(to) => {
                    let expires = now.after(cx.config.proposal_timeout);
                    replica.control().await_transfer(to, expires, reply, &mut cx.outputs);
                    true
                }
                Err(error) => {
                    cx.answer(Answer::Transfer(reply, Err(error)));
                    false
                }
            }
        })
    }
}

fn begin_read(raft: &Raft, now: Instant, mode: ReadMode, round: u64) -> Result<Wait, raftyard_raft::ReadError> {
    match mode {
        ReadMode::Lease => raft.lease_read(now).map(Wait::Applied),
        ReadMode::Index if raft.role() != Role::Leader => {
            Err(raftyard_raft::ReadError::NotLeader { leader: raft.leader() })
        }
        ReadMode::Index | ReadMode::Follower => {
            raft.may_read_index().map(|()| Wait::Check { round, term: raft.term(), ticket: None })
        }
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
fn check_expected(raft: &Raft, expected: LogIndex) -> Result<(), ChangeError> {
    let index = raft.configuration_index();
    let differs = raft.may_change_membership().is_ok() && index != expected;
    if differs { Err(ChangeError::Outdated { expected, index }) } else { Ok(()) }
}

fn begin_change(raft: &mut Raft, changes: &[MemberChange], context: Bytes) -> Result<LogPosition, ChangeError> {
    use raftyard_raft::ChangeError as Refused;
    raft.change_membership(changes, context).map_err(|error| match error {
        Refused::NotLeader { leader } => NotProposed::NotLeader { leader: leader.map(|leader| leader.node) }.into(),
        Refused::Transferring { .. } => NotProposed::Transferring.into(),
        Refused::Pending { index } => ChangeError::Pending { index },
        Refused::NoCommitYet => ChangeError::NoCommitYet,
        Refused::Configuration(error) => ChangeError::Configuration(error),
    })
}

fn begin_transfer(raft: &mut Raft, now: Instant, to: NodeId) -> Result<ReplicaId, ControlError> {
    use raftyard_raft::TransferError as Refused;
    let member = raft.configuration().member_on(to).ok_or(ControlError::TargetNotVoter(to))?;
    if raft.configuration().keeps_vote(member.replica) && needs_snapshot(raft, member.replica) {
        return Err(ControlError::TimedOut);
    }
    raft.transfer_leadership(now, member.replica).map_err(|error| match error {
        Refused::NotLeader { leader } => ControlError::NotLeader { leader: leader.map(|leader| leader.node) },
        Refused::AlreadyLeads => ControlError::AlreadyLeads,
        Refused::NotVoter(_) => ControlError::TargetNotVoter(to),
        Refused::InProgress { to } => ControlError::TransferInProgress { to },
    })?;
    Ok(member.replica)
}
