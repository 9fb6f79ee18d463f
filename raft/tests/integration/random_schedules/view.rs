//! A copy of a replica's observable state, for comparing it before and after an event.

use raftyard_raft::{Configuration, DiskLoss, Instant, LogIndex, LogPosition, Raft, ReplicaId, Role, Term};
use std::sync::Arc;

/// The observable state of a replica.
#[derive(Clone, Debug)]
pub(crate) struct View {
    pub(crate) role: Role,
    pub(crate) term: Term,
    pub(crate) vote: Option<ReplicaId>,
    pub(crate) leader: Option<ReplicaId>,
    pub(crate) promise: Instant,
    pub(crate) commit: LogIndex,
    pub(crate) commit_term: Option<Term>,
    pub(crate) base: LogPosition,
    pub(crate) configuration: Arc<Configuration>,
    pub(crate) configuration_index: LogIndex,
    pub(crate) transferee: Option<ReplicaId>,
    pub(crate) limit: DiskLoss,
    /// The replica is a follower with an election deadline.
    pub(crate) may_campaign: bool,
}

impl View {
    pub(crate) fn of(raft: &Raft) -> View {
        View {
            role: raft.role(),
            term: raft.term(),
            vote: raft.vote(),
            leader: raft.leader().map(|leader| leader.replica),
            promise: raft.promise(),
            commit: raft.commit(),
            commit_term: raft.entry_term(raft.commit()),
            base: raft.base().position,
            configuration: raft.configuration().clone(),
            configuration_index: raft.configuration_index(),
            transferee: raft.transferee(),
            limit: raft.limit(),
            may_campaign: raft.role() == Role::Follower && raft.deadline().is_some(),
        }
    }
}
