//! Creation, failure, restart, move, replacement and removal of the groups of a core.

mod arrival;
pub(super) mod commits;
pub(super) mod creation;
pub(super) mod departure;
mod engine_waits;
mod failure;
mod former_members;
pub(super) mod opening;
mod presence;
mod recreation;
mod replacement;
mod rereplication;
pub(super) mod restoring;

use crate::core::context::Context;
use crate::core::group::ReplicaTable;
use crate::core::ids::Row;
use crate::core::liveness::replicas::Replicas;
use crate::core::log::Log;
use crate::core::log::durable::{Creation, Requester, Waiting};
use crate::core::transport::Links;
use crate::request::{ControlError, Reply, Unavailable};
use creation::BulkCreation;
use departure::Moves;
use failure::Failures;
use former_members::FailedReplicas;
use opening::Openings;
use presence::Joins;
use raftyard_raft::GroupId;
use raftyard_storage::wal::{Share, Wal};
use recreation::Recreation;
use replacement::PendingRequest;
use rereplication::PendingDiscards;
use rustc_hash::FxHashSet;
use std::collections::VecDeque;

/// The lifecycle operations that are in progress on a core.
#[derive(Default)]
pub(super) struct Lifecycle {
    /// Creations that wait for space in a log batch. Bounded by `creations_max`.
    creations: VecDeque<Box<Creation>>,
    /// Calls that create many groups at a time.
    bulk: BulkCreation,
    /// Groups whose creation was requested and is not durable yet.
    creating: FxHashSet<GroupId>,
    /// The groups in `creating` whose new replica is a replacement, which the application has not asked for.
    replacing: FxHashSet<GroupId>,
    /// Removals that wait for space in a batch.
    removals: VecDeque<(Row, Reply<Result<(), ControlError>>)>,
    failures: Failures,
    failed: FailedReplicas,
    discards: PendingDiscards,
    openings: Openings,
    moves: Moves,
    recreation: Recreation,
    joins: Joins,
    /// Requests from nodes that lost their replica of a group led here, awaiting a response. Bounded by `PENDING_MAX`.
    replacements: Vec<PendingRequest>,
    /// Whether this node may have lost replicas without any record of them. If so, it rejects replicas that a caller asks it to
    /// create. It only joins groups in which it is already a member, under new replica ids.
    may_have_lost_replicas: bool,
}

/// The state that requests to create or join a group borrow. They only queue a creation, so they cannot write to the log or send.
pub(super) struct CreationView<'a> {
    pub(super) cx: &'a mut Context,
    pub(super) replicas: &'a ReplicaTable,
    pub(super) wal: &'a Wal,
    pub(super) links: &'a Links,
}

/// The state that a move to another core borrows. It pauses the replica and reads its log, but cannot send to other nodes.
pub(super) struct DepartureView<'a> {
    pub(super) cx: &'a mut Context,
    pub(super) replicas: &'a mut Replicas,
    pub(super) log: &'a mut Log,
    pub(super) links: &'a Links,
}

impl Lifecycle {
    /// Whether another turn could continue a bulk creation or a move.
    pub(super) fn has_work(&self, groups: &ReplicaTable, wal: &Wal) -> bool {
        let waits = self.creations.is_empty() && self.openings.len() > 0;
        self.bulk.has_work() && !waits && wal.has_room_in(Share::Creations)
            || self.moves.has_work(groups) && wal.has_room_in(Share::Moves)
    }

    /// Whether no group is being created or moved, and no caller waits for an engine to delete its data.
    pub(super) fn is_idle(&self, groups: &ReplicaTable) -> bool {
        self.creating.is_empty() && self.bulk.is_empty() && !self.openings.destroys() && self.moves.is_empty(groups)
    }

    /// Queues a creation until a batch has space for it.
    pub(super) fn enqueue_creation(&mut self, creation: Creation) {
        self.begin_creation(creation.group, matches!(creation.requester, Requester::Core));
        self.creations.push_back(Box::new(creation));
    }

    fn begin_creation(&mut self, group: GroupId, is_replacement: bool) {
        self.creating.insert(group);
        self.replacing.extend(is_replacement.then_some(group));
    }

    /// Fails while a group has no replica because its replacement is not durable yet. A caller that wants to remove or close the
    /// replica would otherwise conclude that nothing uses its data.
    pub(super) fn check_not_replacing(&self, group: GroupId) -> Result<(), Unavailable> {
        if self.replacing.contains(&group) { Err(Unavailable::GroupFailed) } else { Ok(()) }
    }

    /// Marks the creation of a group as no longer in progress.
    pub(super) fn end_creation(&mut self, group: GroupId) {
        self.creating.remove(&group);
        self.replacing.remove(&group);
    }

    /// Queues a removal until a batch has space for it.
    pub(super) fn enqueue_removal(&mut self, row: Row, reply: Reply<Result<(), ControlError>>) {
        self.removals.push_back((row, reply));
    }

    /// Takes the creations and removals that are not in a batch yet. Called after the log has failed.
    pub(super) fn take_unrecorded(&mut self) -> impl Iterator<Item = Waiting> {
        let removals = self.removals.drain(..).map(|(row, reply)| Waiting::Removal(row, reply));
        removals.chain(self.creations.drain(..).map(Waiting::Creation))
    }

    pub(super) const fn may_have_lost_replicas(&self) -> bool {
        self.may_have_lost_replicas
    }

    pub(super) const fn note_lost_replicas(&mut self) {
        self.may_have_lost_replicas = true;
    }
}
