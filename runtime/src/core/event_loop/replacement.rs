//! Creates a new replica in place of a replica that this node's disk has lost.

use super::Core;
use crate::core::group::state::ReplicaState;
use crate::core::ids::Row;
use crate::core::lifecycle::creation::may_have_had_other_replica;
use crate::core::lifecycle::opening::OpenReason;
use crate::core::log::disk::Loss;
use crate::core::log::durable::{Creation, Requester};
use crate::core::machine::engine::EngineCell;
use crate::core::machine::opening::{check_matches_log, open_machine_with};
use crate::core::machine::{Machine, MachineFailed, OpenedMachine};
use crate::identity::GroupIdentity;
use crate::outcome::RestartError;
use crate::request::Unknown;
use crate::wire::ReplacementAnswer;
use raftyard_raft::{Configuration, GroupId, LogIndex, LogPosition, Member, NodeId, ReplicaId};
use raftyard_storage::wal::RecoveredGroup;
use std::sync::Arc;

impl Core {
    /// Handles a peer that knows this node by another data directory. That directory's replicas and votes are unknown here. The
    /// node therefore stops creating groups, and treats the replicas that it created before this discovery as lost, unless they
    /// are already in use. Their leaders then assign new replicas to this node.
    pub(super) fn handle_other_directory(&mut self, peer: NodeId) {
        self.lifecycle.note_lost_replicas();
        let suspects: Vec<Row> = self
            .host
            .replicas
            .rows()
            .filter(|row| may_have_had_other_replica(&self.host.replicas, *row, peer))
            .collect();
        suspects.into_iter().for_each(|row| self.handle_loss(row, Loss::Everything));
    }

    /// Handles a leader's report of the highest replica id in use.
    pub(super) fn handle_replacement_answer(&mut self, answer: &ReplacementAnswer) {
        if let Some((row, replica)) =
            self.lifecycle.next_replica(&self.host.cx, &self.host.replicas, &self.host.log.wal, answer)
        {
            self.replace(answer.group, row, replica, Configuration::joining());
        }
    }

    /// Creates an unused replica again, under the id by which a member of the group with `identity` has addressed it.
    #[cold]
    pub(super) fn take_id(&mut self, group: GroupId, row: Row, replica: ReplicaId, identity: GroupIdentity) {
        let own = Member { replica, node: self.host.cx.config.node };
        let members = self.lifecycle.members_for_id(row, group, own, identity);

        self.replace(group, Some(row), replica, members);
    }

    /// Creates a new replica that replaces the one in `row`, if there is one.
    fn replace(&mut self, group: GroupId, row: Option<Row>, replica: ReplicaId, members: Configuration) {
        let created = RecoveredGroup::created(group, replica, Arc::new(members));
        if let Some(row) = row {
            self.snapshots.drop_snapshots(&mut self.host.snapshot_view(), row);
            self.host.replicas[row].discard_machine();
        }

        // Unlike an engine or a state machine, a store must implement `destroy`.
        let may_have_leftovers =
            self.host.log.wal.removed_replica(group).is_some() && self.host.cx.jobs.store().is_none();
        let open = if row.is_none() && may_have_leftovers { Machine::open_after_removal } else { Machine::open };

        if self.host.cx.has_engines() {
            if self.lifecycle.is_opening(group) {
                return;
            }
            let engine = row.and_then(|row| self.host.replicas[row].engine());
            let cell = engine.map(|engine| engine.cell.clone()).unwrap_or_default();
            if let Some(row) = row {
                // The next engine opens in the same cell, so the current engine must receive no further work.
                self.stop_replica(row, ReplicaState::Reopening, Unknown::GroupFailed);
                self.lifecycle.expect_restart(row);
            }
            return self.lifecycle.open_engine(
                &self.host.cx,
                OpenReason::Replace(row, replica),
                open,
                cell,
                created,
                None,
            );
        }
        let machine = open(&*self.host.cx.machines, group, EngineCell::default());
        let opened = machine
            .map_err(|failed| failed.reason)
            .and_then(|machine| open_machine_with(machine, &created, None).map_err(|error| error.to_string()));
        self.finish_replacement(row, &created, opened);
    }

    /// Continues a replacement with the result of opening the state machine for the replica that replaces the one in `row`. A
    /// state machine with its own durable storage has lost nothing, so the new replica continues from its state.
    pub(super) fn finish_replacement(
        &mut self,
        row: Option<Row>,
        created: &RecoveredGroup,
        opened: Result<OpenedMachine, String>,
    ) {
        let RecoveredGroup { group, replica, .. } = *created;
        let machine = opened.and_then(|opened| {
            check_matches_log(&opened, created).map(|()| opened).map_err(|mismatch| mismatch.to_string())
        });
        let machine = match machine {
            Ok(machine) => machine,
            Err(reason) => {
                tracing::error!(%group, %reason, "cannot replace the replica that the disk lost");
                // The old state machine is gone already. Restarting the group tries again.
                match row {
                    Some(row) if self.host.replicas[row].runs() => {
                        self.fail_group(row, MachineFailed::new(reason, None));
                    }
                    Some(row) => {
                        self.host.replicas[row].stay_stopped(reason);
                        self.lifecycle.finish_restart(
                            &mut self.host.cx,
                            &self.host.replicas,
                            row,
                            Err(RestartError::NotOpened),
                        );
                    }
                    None => {}
                }
                return;
            }
        };
        if row.is_some_and(|row| self.host.replicas[row].has_provisional_id()) {
            tracing::info!(%group, %replica, "the group has added this node under another replica id; creating that replica");
        } else {
            tracing::warn!(%group, %replica, "the disk lost this node's replica; replacing it with a new replica");
        }
        if row.is_none() && machine.holds.as_ref().is_some_and(|holds| holds.position.index > LogIndex(0)) {
            tracing::warn!(
                %group,
                "the state machine has existing data, but the log has no record of this group. The node therefore \
                 cannot check that the data belongs to the group. If the group was re-created while this node was \
                 down, check the group's consistency with GroupHandle::verify"
            );
        }
        self.lifecycle.forget_request(group);
        if let Some(row) = row {
            self.host.replicas.index.remove(&group);
            self.stop_replica(row, ReplicaState::Vacant, Unknown::GroupRemoved);
            self.lifecycle.forget_failure(&mut self.host.cx, &mut self.host.replicas, row);
            self.snapshots.drop_snapshots(&mut self.host.snapshot_view(), row);
        }
        let (preferred, requester) = (false, Requester::Core);
        let configuration = Configuration::clone(&created.configuration);
        let identity = if configuration.is_empty() {
            // The new replica may continue with the state machine of the old one, so it belongs to the same history.
            row.map_or(0, |row| self.host.replicas[row].identity().stored(false))
        } else {
            GroupIdentity::imported(&configuration, LogPosition::default(), 0).stored(false)
        };

        let creation =
            Creation { group, replica, configuration, identity, preferred, machine, replaces: row, requester };
        self.lifecycle.enqueue_creation(creation);
    }
}
