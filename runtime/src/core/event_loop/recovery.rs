//! Stops a replica that has failed or lost data, and reopens it from the log.

use super::Core;
use crate::core::group::state::ReplicaState;
use crate::core::host::fetches::FetchOutcome;
use crate::core::ids::Row;
use crate::core::lifecycle::creation::restore_replica;
use crate::core::lifecycle::opening::OpenReason;
use crate::core::lifecycle::restoring::ChunkOutcome;
use crate::core::log::disk::Loss;
use crate::core::log::reader::WalReader;
use crate::core::machine::engine::EngineCell;
use crate::core::machine::opening::{MachineMismatch, check_matches_log, open_machine_with};
use crate::core::machine::{Machine, MachineFailed, OpenedMachine};
use crate::core::operations::engines::close_engine;
use crate::core::operations::failure::{CLOSED_BY_APPLICATION, close_replica, fail_replica};
use crate::outcome::RestartError;
use crate::request::{Unavailable, Unknown};
use raftyard_raft::{GroupId, Instant};
use raftyard_storage::wal::{FetchError, FetchId, FetchedData, RecoveredGroup};
use std::time::Duration;

impl Core {
    /// Stops one group on this node because its state machine failed.
    pub(super) fn fail_group(&mut self, row: Row, failed: MachineFailed) {
        fail_replica(&mut self.host.cx, &mut self.host.replicas, &mut self.host.links.outbox(), row, failed);
        self.clean_up_failed();
    }

    /// Stops a replica and closes its state machine. A replica that has already failed keeps its reason.
    pub(super) fn close_group(&mut self, group: GroupId) -> Result<(), Unavailable> {
        self.host.cx.check_running()?;
        self.lifecycle.check_not_replacing(group)?;
        let row = *self.host.replicas.index.get(&group).ok_or(Unavailable::NoSuchGroup)?;
        if self.host.replicas[row].runs() {
            let links = &mut self.host.links.outbox();
            close_replica(&mut self.host.cx, &mut self.host.replicas, links, row, CLOSED_BY_APPLICATION);
            self.clean_up_failed();
        } else if !matches!(self.host.replicas[row].state(), ReplicaState::Failed(_))
            || self.lifecycle.is_restarting(row)
        {
            return Err(Unavailable::GroupFailed);
        }
        close_engine(&self.host.cx, &self.host.replicas, row);
        self.host.replicas[row].discard_machine();
        Ok(())
    }

    /// Handles an engine failure. If the group is paused for a move to another core, the move is aborted.
    pub(super) fn fail_engine(&mut self, row: Row, failed: MachineFailed) {
        let group = self.host.replicas[row].raft.group();
        if !self.host.replicas[row].runs() {
            self.lifecycle.abort_move(
                &mut self.host.cx,
                &mut self.host.replicas,
                &self.host.links,
                group,
                Unavailable::GroupFailed.into(),
            );
        }
        self.fail_group(row, failed);
        self.run_move_steps();
    }

    /// Drops what other parts of the core keep for groups that failed.
    pub(super) fn clean_up_failed(&mut self) {
        while let Some(row) = self.host.replicas.failed.pop() {
            let group = self.host.replicas[row].raft.group();
            self.host.readers.fail_group(&mut self.host.cx, group, Unknown::GroupFailed);
            self.note_leader(row);
            self.snapshots.drop_snapshots(&mut self.host.snapshot_view(), row);
            self.lifecycle.watch_failed(&self.host.cx, &self.host.replicas, row);
        }
    }

    /// Handles the loss of entries that this replica may have acknowledged. The replica stops, records a restriction based on the
    /// log that it used to have, and is reopened with the remaining entries. Its peers then repair it.
    pub(super) fn handle_loss(&mut self, row: Row, loss: Loss) {
        let replica = &self.host.replicas[row];
        if !replica.runs() {
            return self.lifecycle.note_loss(row, loss);
        }
        let group = replica.raft.group();
        tracing::error!(%group, ?loss, "this replica may have lost entries that it acknowledged; the replica will be repaired from its peers");
        self.stop_to_reopen(row, loss);
    }

    /// Stops a replica until its loss is recorded. It is then reopened with the remaining entries.
    pub(super) fn stop_to_reopen(&mut self, row: Row, loss: Loss) {
        let raft = &self.host.replicas[row].raft;
        let (group, replica) = (raft.group(), raft.replica());
        self.stop_replica(row, ReplicaState::Reopening, Unknown::GroupFailed);
        self.snapshots.drop_snapshots(&mut self.host.snapshot_view(), row);
        self.lifecycle.expect_restart(row);
        self.host.log.losses.push((row, group, replica, loss));
    }

    /// Reopens a replica from disk after a data loss or a failure. All of its records are durable by now.
    pub(super) fn reopen(&mut self, row: Row, now: Instant, recovered: RecoveredGroup) {
        if !self.is_reopening(row, &recovered) {
            return;
        }
        match recovered.snapshot {
            Some(_) => {
                self.snapshot_loader.begin_restoring(&mut WalReader::new(&mut self.host.log.wal), row, recovered)
            }
            None => self.reopen_machine(row, now, recovered, None),
        }
    }

    /// Whether this replica still waits to be opened again. It may have been removed or replaced in the meantime.
    pub(super) fn is_reopening(&self, row: Row, recovered: &RecoveredGroup) -> bool {
        self.host.replicas[row].raft.replica() == recovered.replica
            && self.host.replicas.index.get(&recovered.group) == Some(&row)
    }

    /// Dispatches completed log reads to their requesters, and handles the losses that the log found.
    pub(super) fn poll_fetched_data(&mut self) {
        while let Some(fetched) = self.host.log.wal.poll_fetched() {
            match self.host.handle_fetch_result(fetched) {
                FetchOutcome::Taken => {}
                FetchOutcome::Lost(row, first) => self.handle_loss(row, Loss::From(first)),
                FetchOutcome::Others(id, result) => self.handle_other_fetch(id, result),
            }
        }
        while let Some((group, first)) = self.host.log.wal.poll_lost() {
            if let Some(&row) = self.host.replicas.index.get(&group) {
                self.handle_loss(row, Loss::From(first));
            }
        }
    }

    /// Handles data that no replica requested: it is for a group that moves to another core, or for a state machine
    /// that is being restored.
    fn handle_other_fetch(&mut self, id: FetchId, result: Result<FetchedData, FetchError>) {
        let result = self.lifecycle.handle_move_fetch(&mut self.host.departure_view(), id, result);
        self.run_move_steps();
        let Some(result) = result else { return };
        let log = &mut self.host.log;
        match self.snapshot_loader.take_chunk(&self.host.cx, &mut self.host.replicas, log, id, result) {
            ChunkOutcome::Taken => {}
            ChunkOutcome::Last(row, recovered, bytes) => {
                self.reopen_machine(row, self.host.cx.now, *recovered, Some(bytes))
            }
            ChunkOutcome::Refused(row) => {
                self.lifecycle.finish_restart(
                    &mut self.host.cx,
                    &self.host.replicas,
                    row,
                    Err(RestartError::NotOpened),
                );
            }
        }
    }

    /// Reopens a replica. `snapshot` is the state machine's snapshot from the log, if there is one.
    fn reopen_machine(&mut self, row: Row, now: Instant, recovered: RecoveredGroup, snapshot: Option<Vec<u8>>) {
        if self.host.cx.has_engines() {
            let cell = self.host.replicas[row].engine().map(|engine| engine.cell.clone()).unwrap_or_default();
            let reason = OpenReason::Reopen(row);
            return self.lifecycle.open_engine(&self.host.cx, reason, Machine::open, cell, recovered, snapshot);
        }
        self.host.replicas[row].discard_machine();
        let machine = Machine::open(&*self.host.cx.machines, recovered.group, EngineCell::default());
        let opened = machine.map_err(|failed| format!("its state machine can't be opened again: {}", failed.reason));
        let opened = opened.and_then(|machine| {
            open_machine_with(machine, &recovered, snapshot.as_deref()).map_err(|error| error.to_string())
        });
        self.finish_reopening(row, now, recovered, opened);
    }

    /// Continues a restart with the result of reopening the state machine.
    pub(super) fn finish_reopening(
        &mut self,
        row: Row,
        now: Instant,
        recovered: RecoveredGroup,
        opened: Result<OpenedMachine, String>,
    ) {
        let group = recovered.group;
        let promised = if self.host.cx.config.raft.leases {
            self.host.cx.config.raft.promise_after_restart()
        } else {
            Duration::ZERO
        };
        let promised = promised.max(self.promised_until.since(now));
        let fits = opened.as_ref().map_or(Ok(()), |opened| check_matches_log(opened, &recovered));
        if fits.is_ok() && opened.as_ref().is_ok_and(|opened| opened.members_lost) {
            return self.host.log.losses.push((row, group, recovered.replica, Loss::Everything));
        }
        let raft = &self.host.replicas[row].raft;
        // If the only voter's log is dropped while it adds a second voter, no other replica may have the entries that it
        // acknowledged.
        let others = raft.committed_configuration().0.voters().any(|member| member.replica != raft.replica());
        // A replica that has failed at startup does not know which configurations are committed. It keeps its log until
        // another member shows that it has the entries.
        let others = others || self.lifecycle.failed_since(&self.host.replicas, row).is_some();
        // A replica that knows no members has joined, and never led.
        let can_be_repaired = others && !raft.is_alone() || raft.configuration().is_empty();
        if let Err(MachineMismatch::Behind { applied, .. }) = fits
            && can_be_repaired
        {
            return self.lifecycle.discard_when_safe(
                &self.host.cx,
                &self.host.replicas,
                &mut self.host.log,
                row,
                applied,
            );
        }
        let opened = opened.and_then(|opened| fits.map(|()| opened).map_err(|mismatch| mismatch.to_string()));
        let reopened = opened.and_then(|opened| {
            restore_replica(&self.host.cx, &self.host.log.wal, recovered, opened, promised, now)
                .map_err(|error| error.to_string())
        });
        match reopened {
            Ok(reopened) => {
                self.put(row, reopened);
                if self.host.cx.config.start_closed {
                    self.campaign_if_last_leader(row);
                }
                self.lifecycle.finish_restart(&mut self.host.cx, &self.host.replicas, row, Ok(()));
                if let Some(loss) = self.lifecycle.take_loss(row) {
                    // The log found this loss after the replica's remaining state had been read.
                    self.handle_loss(row, loss);
                }
            }
            Err(reason) => {
                tracing::error!(%group, %reason, "the group can't be opened again on this node");
                self.host.replicas[row].stay_stopped(reason);
                self.lifecycle.finish_restart(
                    &mut self.host.cx,
                    &self.host.replicas,
                    row,
                    Err(RestartError::NotOpened),
                );
            }
        }
    }

    /// Stops a replica, and fails all requests that wait for it or for its entries.
    pub(super) fn stop_replica(&mut self, row: Row, state: ReplicaState, why: Unknown) {
        self.host.replicas.stop(&mut self.host.cx, &self.host.links, row, state, why);
        let group = self.host.replicas[row].raft.group();
        self.host.readers.fail_group(&mut self.host.cx, group, why);
    }
}
