//! Opens engines for groups that are being created, restarted or replaced. Opening an engine may be slow, so it runs as a job. A
//! state machine that runs on this core is opened synchronously instead.

use super::Lifecycle;
use super::creation::NewReplica;
use super::engine_waits::{EngineWaits, JobProgress};
use crate::cause::Cause;
use crate::core::context::Context;
use crate::core::group::ReplicaTable;
use crate::core::group::state::ReplicaState;
use crate::core::ids::Row;
use crate::core::jobs::{Lane, OpeningId, Outcome};
use crate::core::log::durable::Requester;
use crate::core::machine::engine::EngineCell;
use crate::core::machine::opening::open_machine_with;
use crate::core::machine::{Contained, Machine, Opener, contain};
use crate::event::Event;
use crate::request::{Answer, ControlError, CreateGroupError, Reply, Unavailable};
use asyncband::oneshot;
use raftyard_raft::{GroupId, ReplicaId};
use raftyard_storage::wal::{RecoveredGroup, Wal};
use std::collections::BTreeMap;
use std::sync::Arc;

type RemoveReply = Reply<Result<(), ControlError>>;

/// Why an engine is being opened.
pub(in crate::core) enum OpenReason {
    /// The group is being created.
    Create(NewReplica, Requester),
    /// The replica was stopped, and resumes from its log.
    Reopen(Row),
    /// A new replica replaces a replica that the disk lost.
    Replace(Option<Row>, ReplicaId),
}

/// The engines that are being opened or are deleting their data.
#[derive(Default)]
pub(super) struct Openings {
    number: u64,
    in_progress: BTreeMap<OpeningId, (GroupId, OpenReason)>,
    /// The replicas that are being removed, and the callers that are still waiting for that.
    destroying: BTreeMap<OpeningId, (Row, Option<RemoveReply>)>,
    waits: EngineWaits,
}

impl Openings {
    /// Whether a caller waits for an engine to delete its data.
    pub(super) fn destroys(&self) -> bool {
        self.destroying.values().any(|(_, reply)| reply.is_some())
    }

    const fn next_id(&mut self) -> OpeningId {
        self.number += 1;
        OpeningId(self.number)
    }

    pub(super) fn len(&self) -> usize {
        self.in_progress.len()
    }
}

impl Lifecycle {
    /// Starts a job that opens the group's engine, with the snapshot from the log if there is one.
    pub(in crate::core) fn open_engine(
        &mut self,
        cx: &Context,
        open_reason: OpenReason,
        open: Opener,
        cell: EngineCell,
        group: RecoveredGroup,
        snapshot: Option<Vec<u8>>,
    ) {
        if let OpenReason::Create(..) | OpenReason::Replace(None, _) = open_reason {
            // Block other attempts to create the group meanwhile.
            self.begin_creation(group.group, matches!(open_reason, OpenReason::Replace(..)));
        }
        let id = self.openings.next_id();
        let progress = self.openings.waits.begin(id, cell.clone(), cx.now);
        self.openings.in_progress.insert(id, (group.group, open_reason));
        let (machines, group) = (Arc::clone(&cx.machines), Box::new(group));
        cx.jobs.give(Lane::of(group.group), move || {
            progress.track(&*machines, || {
                let machine = open(&*machines, group.group, cell).map_err(|failed| failed.reason);
                let opened = machine.and_then(|machine| {
                    open_machine_with(machine, &group, snapshot.as_deref()).map_err(|error| error.to_string())
                });
                Outcome::Opened { id, group, result: opened }
            })
        });
    }

    /// Ends an opening and returns its purpose, or `None` if the engine is no longer needed.
    pub(in crate::core) fn end_opening(&mut self, id: OpeningId) -> Option<OpenReason> {
        self.openings.waits.end(id);
        let (group, open_reason) = self.openings.in_progress.remove(&id)?;
        if let OpenReason::Create(..) | OpenReason::Replace(None, _) = open_reason {
            self.end_creation(group);
        }
        Some(open_reason)
    }

    /// Whether a replacement replica may still be created now that its engine is open. Its predecessor has been stopped since the
    /// opening started.
    pub(in crate::core) fn may_replace(
        &self,
        cx: &Context,
        replicas: &ReplicaTable,
        wal: &Wal,
        group: GroupId,
        row: Option<Row>,
        replica: ReplicaId,
    ) -> bool {
        match row {
            None => self.lacks(cx, replicas, wal, group, None, replica),
            Some(row) => {
                let hosted = &replicas[row];
                replicas.index.get(&group) == Some(&row)
                    && matches!(hosted.state(), ReplicaState::Reopening)
                    && hosted.raft.replica() < replica
            }
        }
    }

    /// Whether an engine of this group is being opened.
    pub(in crate::core) fn is_opening(&self, group: GroupId) -> bool {
        self.openings.in_progress.values().any(|(of, _)| *of == group)
    }

    /// Starts a job in which the engine of a removed group deletes its data. The removal is recorded afterwards.
    pub(in crate::core) fn destroy_engine(
        &mut self,
        cx: &Context,
        replicas: &ReplicaTable,
        row: Row,
        reply: RemoveReply,
    ) {
        let cell = replicas[row].engine().expect("the caller has checked for an engine").cell.clone();
        let id = self.openings.next_id();
        self.openings.destroying.insert(id, (row, Some(reply)));
        start_destroy_job(cx, replicas, id, row, cell.clone(), self.openings.waits.begin(id, cell, cx.now));
    }

    pub(in crate::core) fn engine_destroyed(&mut self, id: OpeningId, row: Row) {
        self.openings.waits.end(id);
        if let Some((_, reply)) = self.openings.destroying.remove(&id) {
            self.enqueue_removal(row, reply.unwrap_or_else(|| oneshot::channel().0));
        }
    }

    /// Fails the requests that have waited too long for an engine. A creation is abandoned. A restart or a removal continues
    /// when the engine responds.
    pub(in crate::core) fn expire_engine_waits(&mut self, cx: &mut Context, replicas: &ReplicaTable) {
        for id in self.openings.waits.expired(cx) {
            if let Some((row, reply)) = self.openings.destroying.get_mut(&id) {
                let group = replicas[*row].raft.group();
                tracing::warn!(
                    %group,
                    "the removal of the group is delayed, because the engine has not deleted its data yet; the removal \
                     continues when the engine responds"
                );
                cx.outputs
                    .extend(reply.take().map(|reply| Answer::RemoveGroup(reply, Err(ControlError::RemovalDelayed))));
                self.openings.waits.end(id);
            }
            let Some((group, open_reason)) = self.openings.in_progress.get(&id) else { continue };
            let group = *group;
            tracing::warn!(
                %group,
                "the engine has not opened in time; either the engine is stalled, or all apply threads are busy"
            );
            match *open_reason {
                OpenReason::Reopen(row) | OpenReason::Replace(Some(row), _) => {
                    if replicas.index.get(&group) == Some(&row) {
                        self.respond_to_restart_caller(cx, row);
                    }
                }
                OpenReason::Create(..) | OpenReason::Replace(None, _) => self.abandon_opening(cx, id, group),
            }
        }
    }

    fn abandon_opening(&mut self, cx: &mut Context, id: OpeningId, group: GroupId) {
        // The engine must be closed before a repeated request opens another one on the same files.
        if let Some(cell) = self.openings.waits.end(id) {
            cx.jobs.close_engine(group, cell);
        }
        if let Some(OpenReason::Create(_, requester)) = self.end_opening(id) {
            let reason = "the engine did not open in time; check that its factory does not hang".to_owned();
            cx.report(Event::GroupNotCreated { group, reason, cause: Cause::EngineTimedOut });
            self.respond_to_creation(cx, requester, group, Err(CreateGroupError::EngineTimedOut { group }));
        }
    }

    /// Fails all pending creations and removals that wait for an engine. The log has failed, so they can no longer be recorded.
    pub(in crate::core) fn fail_openings(&mut self, cx: &mut Context) {
        self.openings.waits = EngineWaits::default();
        for (group, open_reason) in std::mem::take(&mut self.openings.in_progress).into_values() {
            if let OpenReason::Create(_, requester) = open_reason {
                self.respond_to_creation(cx, requester, group, Err(CreateGroupError::WalFailed));
            }
        }
        for reply in std::mem::take(&mut self.openings.destroying).into_values().filter_map(|(_, reply)| reply) {
            cx.answer(Answer::RemoveGroup(reply, Err(Unavailable::WalFailed.into())));
        }
    }
}

/// Starts a job in which an engine deletes its data. If the engine has failed, the job opens another instance for the
/// deletion. A store needs no instance, and may be unable to open the group.
fn start_destroy_job(
    cx: &Context,
    replicas: &ReplicaTable,
    id: OpeningId,
    row: Row,
    cell: EngineCell,
    progress: JobProgress,
) {
    let (group, machines) = (replicas[row].raft.group(), Arc::clone(&cx.machines));
    let store = cx.jobs.store();
    cx.jobs.give(Lane::of(group), move || {
        progress.track(&*machines, || {
            if let Some(store) = store.filter(|_| cell.open().is_none()) {
                return Outcome::Destroyed { id, row, result: contain(|| store.destroy(group)) };
            }
            let opened =
                if cell.open().is_some() { Ok(()) } else { Machine::open(&*machines, group, cell.clone()).map(drop) };
            let engine = cell.open().take();
            let result = opened
                .and_then(|()| engine.map_or(Ok(()), |engine| contain(|| Contained::into_inner(engine).destroy())));
            Outcome::Destroyed { id, row, result }
        })
    });
}
