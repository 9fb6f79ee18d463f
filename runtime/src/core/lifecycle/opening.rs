//! Engines that are being opened for groups that are created, restarted or replaced. That may take long, so it is a job; a
//! state machine of this core is opened at once.

use super::creation::Wanted;
use crate::core::group::deadlines::Slot;
use crate::core::group::engine::EngineCell;
use crate::core::group::life::Life;
use crate::core::group::machine::Machine;
use crate::core::host::Host;
use crate::core::jobs::{Lane, Outcome};
use crate::core::lifecycle::Lifecycle;
use crate::core::log::durable::Requester;
use crate::core::snapshot::restoring::open_machine_with;
use crate::mail::{Answer, CreateGroupError, RemoveError, Reply, Unavailable};
use raftyard_raft::{GroupId, ReplicaId};
use raftyard_storage::wal::RecoveredGroup;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Names one engine that is being opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::core) struct OpeningId(u64);

/// What the group needs the engine for.
pub(in crate::core) enum Purpose {
    /// It is created.
    Create(Wanted, Requester),
    /// It was stopped, and goes on with what the log has.
    Reopen(Slot),
    /// A new replica takes the place of one that the disk lost.
    Replace(Option<Slot>, ReplicaId),
}

/// The engines that are being opened, and those that delete what they have.
#[derive(Default)]
pub(super) struct Openings {
    number: u64,
    under_way: BTreeMap<OpeningId, (GroupId, Purpose)>,
    /// The callers who wait for the removal of these replicas.
    destroying: BTreeMap<Slot, Reply<Result<(), RemoveError>>>,
}

impl Openings {
    /// Whether engines delete what they have.
    pub(super) fn destroys(&self) -> bool {
        !self.destroying.is_empty()
    }

    pub(super) fn len(&self) -> usize {
        self.under_way.len()
    }
}

impl Lifecycle {
    /// Has the engine of a group opened, with the snapshot that the log keeps of it.
    pub(in crate::core) fn open_engine(
        &mut self,
        host: &Host,
        purpose: Purpose,
        cell: EngineCell,
        group: RecoveredGroup,
        snapshot: Option<Vec<u8>>,
    ) {
        if let Purpose::Create(..) | Purpose::Replace(None, _) = purpose {
            // Nobody else may create it meanwhile.
            self.creating.insert(group.group);
        }
        self.openings.number += 1;
        let id = OpeningId(self.openings.number);
        self.openings.under_way.insert(id, (group.group, purpose));
        let (machines, group) = (Arc::clone(&host.cx.machines), Box::new(group));
        host.cx.jobs.give(Lane::of(group.group), move || {
            let machine = Machine::open(&*machines, group.group, cell).map_err(|failed| failed.reason);
            let opened = machine.and_then(|machine| {
                open_machine_with(machine, &group, snapshot.as_deref()).map_err(|error| error.to_string())
            });
            Outcome::Opened { id, group, result: opened }
        });
    }

    /// What an engine was opened for; `None` if nobody needs it any more.
    pub(in crate::core) fn end_opening(&mut self, id: OpeningId) -> Option<Purpose> {
        let (group, purpose) = self.openings.under_way.remove(&id)?;
        if let Purpose::Create(..) | Purpose::Replace(None, _) = purpose {
            self.end_creation(group);
        }
        Some(purpose)
    }

    /// Whether a new replica may still take its place on this node, now that its engine is open. The one before it has stood
    /// still since.
    pub(in crate::core) fn takes_place(
        &self,
        host: &Host,
        group: GroupId,
        slot: Option<Slot>,
        replica: ReplicaId,
    ) -> bool {
        match slot {
            None => self.lacks(host, group, None, replica),
            Some(slot) => {
                let held = &host.groups[slot];
                host.groups.index.get(&group) == Some(&slot)
                    && matches!(held.life, Life::Reopening)
                    && held.raft.replica() < replica
            }
        }
    }

    /// Whether an engine of this group is being opened.
    pub(in crate::core) fn is_opening(&self, group: GroupId) -> bool {
        self.openings.under_way.values().any(|(of, _)| *of == group)
    }

    /// Has the engine of a removed group delete what it has stored. The removal is recorded after that.
    pub(in crate::core) fn destroy_engine(
        &mut self,
        host: &mut Host,
        slot: Slot,
        reply: Reply<Result<(), RemoveError>>,
    ) {
        self.openings.destroying.insert(slot, reply);
        host.destroy_engine(slot);
    }

    pub(in crate::core) fn engine_destroyed(&mut self, slot: Slot) {
        if let Some(reply) = self.openings.destroying.remove(&slot) {
            self.enqueue_removal(slot, reply);
        }
    }

    /// The log failed: what was to follow can't be recorded any more.
    pub(in crate::core) fn fail_openings(&mut self, host: &mut Host) {
        for (group, purpose) in std::mem::take(&mut self.openings.under_way).into_values() {
            if let Purpose::Create(_, requester) = purpose {
                self.answer_creation(host, requester, group, Err(CreateGroupError::WalFailed));
            }
        }
        for reply in std::mem::take(&mut self.openings.destroying).into_values() {
            host.cx.answer(Answer::RemoveGroup(reply, Err(Unavailable::WalFailed.into())));
        }
    }
}
