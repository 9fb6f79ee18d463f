//! Opens, creates and removes groups, and puts their replicas into rows.

use super::{Core, LoadSnapshot, OpenError};
use crate::core::group::replica::Replica;
use crate::core::group::state::ReplicaState;
use crate::core::ids::Row;
use crate::core::jobs::OpeningId;
use crate::core::lifecycle::creation::{check_removable, restore_replica};
use crate::core::lifecycle::opening::OpenReason;
use crate::core::log::disk::Loss;
use crate::core::log::durable::{Creation, Requester};
use crate::core::machine::engine::EngineCell;
use crate::core::machine::opening::{MachineError, check_matches_log, open_machine_with};
use crate::core::machine::{Contained, Machine, MachineFailed, NoMachine, OpenedMachine};
use crate::core::operations::failure::{CLOSED_BY_APPLICATION, close_replica};
use crate::core::operations::identity::set_identity;
use crate::event::Event;
use crate::group::Joining;
use crate::identity::GroupIdentity;
use crate::outcome::ControlError;
use crate::request::{Answer, CreateGroupError, Reply, Unknown};
use raftyard_raft::{Base, ConfigurationEntry, GroupId, Instant, LogIndex, RestoreError};
use raftyard_storage::wal::{BatchSeq, RecoveredGroup, WalError};
use std::sync::Arc;
use std::time::Duration;

impl Core {
    /// Opens one group from its recovered log.
    pub(super) fn open_group(
        &mut self,
        mut group: RecoveredGroup,
        load: LoadSnapshot<'_>,
        promise: Duration,
        now: Instant,
    ) -> Result<(), OpenError> {
        let id = group.group;
        // Discard the chunks of any snapshot that was incomplete when the node stopped.
        self.host.log.wal.abandon_snapshot(id);
        if let Some(reason) = self.reason_to_start_closed(&group) {
            let row = self.restore_without_machine(group, promise, now)?;
            close_replica(&mut self.host.cx, &mut self.host.replicas, &mut self.host.links.outbox(), row, reason);
            self.clean_up_failed();
            return Ok(());
        }
        let mut lost = BatchSeq(0);
        let snapshot = match group.snapshot.map(|_| load(&self.host.log.wal, id)) {
            None => None,
            Some(Ok(bytes)) => Some(bytes),
            // The disk lost the snapshot. The replica keeps only a record of how far it may have acknowledged, and its peers
            // re-replicate everything else.
            Some(Err(WalError::Unreadable { .. })) if self.host.log.wal.has_room() => {
                tracing::error!(group = %id, "the disk lost the state machine's snapshot; the replica will be re-replicated from its peers");
                (lost, group) = self.host.log.wal.record_loss(id, group.replica, LogIndex(0));
                None
            }
            Some(Err(error)) => return Err(OpenError::Snapshot { group: id, error }),
        };
        let machines = Arc::clone(&self.host.cx.machines);
        let (opened, mut group) = crate::off_core::run(move || {
            let machine = Machine::open(&*machines, id, EngineCell::default());
            let machine = machine.map_err(|failed| MachineError::Machine(failed.reason));
            (machine.and_then(|machine| open_machine_with(machine, &group, snapshot.as_deref())), group)
        });
        let opened = match opened {
            Ok(opened) => opened,
            Err(MachineError::Machine(reason)) => return self.open_stopped(group, reason, promise, now),
            // This program does not match the data directory. The error would affect every group, and no restart would fix it.
            Err(error) => return Err(OpenError::Machine { group: id, error }),
        };
        if let Err(mismatch) = check_matches_log(&opened, &group) {
            drop(opened);
            return self.open_stopped(group, mismatch.to_string(), promise, now);
        }
        if opened.members_lost {
            lost = self.host.log.record_unknown_members(&mut group);
        }
        let row = self.restore(group, opened, promise, now);
        let row = row.map_err(|error| OpenError::Restore { group: id, error })?;
        // The loss must be durable before the replica responds to any peer.
        self.host.replicas[row].stored.note_recorded(lost, 0);
        self.campaign_if_last_leader(row);
        Ok(())
    }

    fn reason_to_start_closed(&self, group: &RecoveredGroup) -> Option<&'static str> {
        if self.host.cx.config.start_closed {
            return Some(CLOSED_BY_APPLICATION);
        }

        let store = &self.host.cx.machines.apply_threads()?.store()?.store;
        let newest = group.configurations.last().and_then(|(_, data)| ConfigurationEntry::decode(data).ok());
        let logged = newest.as_ref().map_or(&*group.configuration, |entry| &entry.configuration);

        store.reason_to_start_closed(group.group, logged)
    }

    /// Lets a replica that has probably led its group before the node stopped campaign without waiting for a timeout.
    pub(super) fn campaign_if_last_leader(&mut self, row: Row) {
        let raft = &self.host.replicas[row].raft;
        if raft.vote() == Some(raft.replica()) {
            self.leadership.campaign_first(&self.host.replicas, row);
        }
    }

    /// Opens a group in the failed state, because its state machine is unusable. The other groups keep serving.
    fn open_stopped(
        &mut self,
        group: RecoveredGroup,
        reason: String,
        promise: Duration,
        now: Instant,
    ) -> Result<(), OpenError> {
        let row = self.restore_without_machine(group, promise, now)?;
        self.fail_group(row, MachineFailed::new(reason, Some(LogIndex(0))));
        Ok(())
    }

    /// Restores a replica that the caller must stop at once.
    fn restore_without_machine(
        &mut self,
        group: RecoveredGroup,
        promise: Duration,
        now: Instant,
    ) -> Result<Row, OpenError> {
        let id = group.group;
        let holds = Base {
            position: group.base,
            configuration: Arc::clone(&group.configuration),
            configuration_index: group.configuration_index,
        };
        let machine = match self.host.cx.has_engines() {
            true => Machine::Engine(EngineCell::default(), Some(holds.clone())),
            false => Machine::OnCore(Contained::new(Box::new(NoMachine))),
        };
        let stopped = OpenedMachine::new(machine, Some(holds));
        self.restore(group, stopped, promise, now).map_err(|error| OpenError::Restore { group: id, error })
    }

    fn restore(
        &mut self,
        group: RecoveredGroup,
        opened: OpenedMachine,
        promised_for: Duration,
        now: Instant,
    ) -> Result<Row, RestoreError> {
        let replica = restore_replica(&self.host.cx, &self.host.log.wal, group, opened, promised_for, now)?;
        let row = self.host.replicas.take_free_row();
        self.host.replicas.index.insert(replica.raft.group(), row);
        self.put(row, replica);
        Ok(row)
    }

    /// Opens the replica of a new group, once the record of its creation is durable.
    pub(super) fn create(&mut self, now: Instant, creation: Creation) {
        let Creation { group, replica, configuration, identity, preferred, machine, replaces, requester } = creation;
        self.lifecycle.end_creation(group);
        if let Some(row) = replaces {
            let lost = self.host.replicas[row].raft.limit() == raftyard_raft::DiskLoss::Amnesia;
            self.host.cx.counters.replicas_renewed += u64::from(lost);
            // The removal of the old replica was recorded before the creation, so it is durable too.
            self.host.replicas.free.push(row);
            // The old replica was stopped in the meantime, so subscribers see this as a restart.
            self.host.cx.report(Event::GroupRestarted { group });
        } else if matches!(requester, Requester::Core) {
            self.host.cx.counters.replicas_remembered += 1;
        }
        let configuration = self.host.log.wal.configuration(group).unwrap_or_else(|| Arc::new(configuration));
        let created = RecoveredGroup { identity, ..RecoveredGroup::created(group, replica, configuration) };
        // A replica that did not exist before can't have promised anything.
        let row = self.restore(created, machine, Duration::ZERO, now);
        let row = row.expect("a fresh replica with a fresh machine fits");
        if preferred {
            let hosted = &mut self.host.replicas[row];
            hosted.raft.set_priority(hosted.election_priority().max(u8::from(!hosted.is_witness())));
            self.leadership.campaign_first(&self.host.replicas, row);
        }
        let alone = self.host.replicas[row].raft.is_alone();
        if self.lifecycle.may_have_lost_replicas()
            && !alone
            && matches!(requester, Requester::Single(_) | Requester::Bulk(_))
        {
            // The group was created before a peer reported that this node may have lost replicas. An earlier replica
            // may have voted, so this one counts as lost and is re-created under another id.
            self.stop_to_reopen(row, Loss::Everything);
        }
        self.lifecycle.respond_to_creation(&mut self.host.cx, requester, group, Ok(()));
    }

    /// Creates the replica for an import. If the group exists, the reply indicates whether the import may continue with that
    /// replica.
    pub(super) fn handle_join_to_import(
        &mut self,
        joining: Joining,
        identity: GroupIdentity,
        reply: Reply<Result<(), CreateGroupError>>,
    ) {
        let group = joining.group;
        let Ok(row) = self.host.replicas.available(&self.host.cx, group) else {
            return self.lifecycle.handle_join(&mut self.host.creation_view(), joining, identity, reply);
        };
        let replica = &self.host.replicas[row];
        let has_state = !replica.raft.configuration().is_empty() || replica.raft.last().index > LogIndex(0);
        let error = if replica.identity() == identity || has_state && !replica.identity().is_known() {
            CreateGroupError::Exists(group)
        } else if has_state || replica.raft.leader().is_some() {
            CreateGroupError::OtherHistory(group)
        } else if set_identity(&mut self.host.replicas, &mut self.host.log.wal, row, identity, true) {
            // A snapshot that is being received belongs to the previous identity.
            self.snapshots.drop_snapshots(&mut self.host.snapshot_view(), row);
            CreateGroupError::Exists(group)
        } else {
            CreateGroupError::Overloaded
        };
        self.host.cx.answer(Answer::CreateGroup(reply, Err(error)));
    }

    /// Puts a replica into a row, replacing the one that is there.
    pub(super) fn put(&mut self, row: Row, replica: Replica) {
        if row == self.host.replicas.count() {
            self.host.replicas.push(replica);
        } else {
            self.exchange(row, replica);
        }
        self.host.replicas.update(&mut self.host.cx, &self.host.links, row, |_, _| ());
        self.lifecycle.check_membership(&self.host.cx, &self.host.replicas, row);
    }

    /// Removes a group. Requests for it fail from now on. The removal is recorded when the batch has space, and the reply is sent
    /// when the record is durable.
    pub(super) fn handle_remove(&mut self, group: GroupId, anyway: bool, reply: Reply<Result<(), ControlError>>) {
        let is_ready = self
            .host
            .cx
            .check_running()
            .and(self.lifecycle.check_not_replacing(group))
            .map_err(ControlError::of_removal);
        match is_ready.and_then(|()| check_removable(&self.host.cx, &self.host.replicas, group, anyway)) {
            Ok(row) => {
                self.host.replicas.index.remove(&group);
                self.lifecycle.forget_request(group);
                let failed = !self.host.replicas[row].runs();
                let has_engine = self.host.replicas[row].has_engine();
                self.stop_replica(row, ReplicaState::Vacant, Unknown::GroupRemoved);
                self.note_leader(row);
                self.lifecycle.forget_failure(&mut self.host.cx, &mut self.host.replicas, row);
                self.snapshots.drop_snapshots(&mut self.host.snapshot_view(), row);
                // The group may be created again before another group takes this row, and its new state machine may
                // need the same files.
                if has_engine {
                    return self.lifecycle.destroy_engine(&self.host.cx, &self.host.replicas, row, reply);
                }
                let machines = Arc::clone(&self.host.cx.machines);
                let fresh = (failed && !self.host.replicas[row].is_witness()).then_some(|| machines.open(group));
                if let Err(MachineFailed { reason, .. }) = self.host.replicas[row].destroy_machine(fresh) {
                    tracing::warn!(%group, %reason, "the removed group's state machine may not have deleted all of its data");
                }
                self.lifecycle.enqueue_removal(row, reply);
            }
            Err(error) => self.host.cx.answer(Answer::RemoveGroup(reply, Err(error))),
        }
    }

    /// Passes a newly opened engine to the operation that requested it.
    pub(super) fn handle_engine_opened(
        &mut self,
        id: OpeningId,
        recovered: RecoveredGroup,
        result: Result<OpenedMachine, String>,
    ) {
        let group = recovered.group;
        let cell = match &result {
            Ok(OpenedMachine { machine: Machine::Engine(cell, _), .. }) => Some(cell.clone()),
            _ => None,
        };
        match self.lifecycle.end_opening(id) {
            Some(OpenReason::Create(wanted, requester)) => {
                self.lifecycle.finish_creation(&mut self.host.cx, wanted, requester, result);
            }
            Some(OpenReason::Reopen(row)) if self.is_reopening(row, &recovered) => {
                self.finish_reopening(row, self.host.cx.now, recovered, result);
            }
            Some(OpenReason::Replace(row, replica))
                if self.lifecycle.may_replace(
                    &self.host.cx,
                    &self.host.replicas,
                    &self.host.log.wal,
                    group,
                    row,
                    replica,
                ) =>
            {
                self.finish_replacement(row, &recovered, result);
            }
            // The group was removed or replaced meanwhile.
            Some(OpenReason::Reopen(_) | OpenReason::Replace(..)) | None => drop(result),
        }
        if let Some(cell) = cell.filter(EngineCell::is_alone) {
            // No operation took the engine. Close it in a job, because closing can be as slow as any other engine call.
            self.host.cx.jobs.close_engine(group, cell);
        }
    }

    /// Puts a replica into an occupied row and returns the previous replica, which is subtracted from the core's totals.
    pub(super) fn exchange(&mut self, row: Row, replica: Replica) -> Replica {
        let mut before = self.host.replicas.exchange(row, replica);
        self.host.watch.forget(row);
        self.snapshots.forget_expiry(row);
        self.leadership.forget(&mut before);
        before
    }
}
