//! Stops a replica that has failed or lost data, and reopens it from the log.

use super::Core;
use crate::core::group::life::Life;
use crate::core::ids::Slot;
use crate::core::lifecycle::opening::Purpose;
use crate::core::lifecycle::restoring::ChunkOutcome;
use crate::core::log::disk::{Entries, Loss};
use crate::core::machine::engine::EngineCell;
use crate::core::machine::opening::{Misfit, check_fit, open_machine_with};
use crate::core::machine::{Machine, MachineFailed, OpenedMachine};
use crate::mail::{Unavailable, Unknown};
use crate::outcome::RestartError;
use raftyard_raft::Instant;
use raftyard_storage::wal::{FetchError, FetchId, FetchedData, RecoveredGroup};
use std::time::Duration;

impl Core {
    /// Stops one group on this node because its state machine failed.
    pub(super) fn fail_group(&mut self, slot: Slot, failed: MachineFailed) {
        self.host.fail_replica(slot, failed);
        self.clean_up_failed();
    }

    /// Handles an engine failure. If the group is paused for a move to another core, the move is aborted.
    pub(super) fn fail_engine(&mut self, slot: Slot, failed: MachineFailed) {
        let group = self.host.groups[slot].raft.group();
        if !self.host.groups[slot].runs() {
            self.lifecycle.give_up_move(&mut self.host, group, Unavailable::GroupFailed.into());
        }
        self.fail_group(slot, failed);
        self.go_on_moving();
    }

    /// Drops what other parts of the core keep for groups that failed.
    pub(super) fn clean_up_failed(&mut self) {
        while let Some(slot) = self.host.groups.failed.pop() {
            self.leadership.note_leader(&mut self.host, slot);
            self.snapshots.drop_snapshots(&mut self.host, slot);
            self.lifecycle.watch_failed(&self.host, slot);
        }
    }

    /// Handles the loss of entries that this replica may have acknowledged. The replica stops, records a restriction based on the
    /// log that it used to have, and is reopened with the remaining entries. Its peers then repair it.
    pub(super) fn handle_loss(&mut self, slot: Slot, loss: Loss) {
        let held = &self.host.groups[slot];
        if !held.runs() {
            return self.lifecycle.note_loss(slot, loss);
        }
        let group = held.raft.group();
        tracing::error!(%group, ?loss, "this replica may have lost entries that it acknowledged; the replica will be repaired from its peers");
        self.stop_to_reopen(slot, loss);
    }

    /// Stops a replica until its loss is recorded. It is then reopened with the remaining entries.
    pub(super) fn stop_to_reopen(&mut self, slot: Slot, loss: Loss) {
        let raft = &self.host.groups[slot].raft;
        let (group, replica) = (raft.group(), raft.replica());
        self.host.stop(slot, Life::Reopening, Unknown::GroupFailed);
        self.snapshots.drop_snapshots(&mut self.host, slot);
        self.lifecycle.expect_restart(slot);
        self.host.log.losses.push((slot, group, replica, loss));
    }

    /// Reopens a replica from disk after a data loss or a failure. All of its records are durable by now.
    pub(super) fn reopen(&mut self, slot: Slot, now: Instant, recovered: RecoveredGroup) {
        if !self.is_reopening(slot, &recovered) {
            return;
        }
        match recovered.snapshot {
            Some(_) => self.snapshots.begin_restoring(&mut self.host, slot, recovered),
            None => self.open_again(slot, now, recovered, None),
        }
    }

    /// Whether this replica still waits to be opened again. It may have been removed or replaced in the meantime.
    pub(super) fn is_reopening(&self, slot: Slot, recovered: &RecoveredGroup) -> bool {
        self.host.groups[slot].raft.replica() == recovered.replica
            && self.host.groups.index.get(&recovered.group) == Some(&slot)
    }

    /// Dispatches completed log reads to their requesters, and handles the losses that the log found.
    pub(super) fn take_fetched(&mut self) {
        while let Some(fetched) = self.host.log.wal.poll_fetched() {
            match self.host.take_entries(fetched) {
                Entries::Taken => {}
                Entries::Lost(slot, first) => self.handle_loss(slot, Loss::From(first)),
                Entries::Others(id, result) => self.take_fetched_for_others(id, result),
            }
        }
        while let Some((group, first)) = self.host.log.wal.poll_lost() {
            if let Some(&slot) = self.host.groups.index.get(&group) {
                self.handle_loss(slot, Loss::From(first));
            }
        }
    }

    /// Handles data that no replica requested: it is for a group that moves to another core, or for a state machine
    /// that is being restored.
    fn take_fetched_for_others(&mut self, id: FetchId, result: Result<FetchedData, FetchError>) {
        let result = self.lifecycle.take_to_move(&mut self.host, id, result);
        self.go_on_moving();
        let Some(result) = result else { return };
        match self.snapshots.take_chunk(&mut self.host, id, result) {
            ChunkOutcome::Taken => {}
            ChunkOutcome::Last(slot, recovered, bytes) => {
                self.open_again(slot, self.host.cx.now, *recovered, Some(bytes))
            }
            ChunkOutcome::Refused(slot) => {
                self.lifecycle.finish_restart(&mut self.host, slot, Err(RestartError::NotOpened));
            }
        }
    }

    /// Reopens a replica. `snapshot` is the state machine's snapshot from the log, if there is one.
    fn open_again(&mut self, slot: Slot, now: Instant, recovered: RecoveredGroup, snapshot: Option<Vec<u8>>) {
        if self.host.cx.has_engines() {
            let cell = self.host.groups[slot].engine.as_ref().map(|engine| engine.cell.clone()).unwrap_or_default();
            return self.lifecycle.open_engine(&self.host, Purpose::Reopen(slot), cell, recovered, snapshot);
        }
        self.host.groups[slot].discard_machine();
        let machine = Machine::open(&*self.host.cx.machines, recovered.group, EngineCell::default());
        let opened = machine.map_err(|failed| format!("its state machine can't be opened again: {}", failed.reason));
        let opened = opened.and_then(|machine| {
            open_machine_with(machine, &recovered, snapshot.as_deref()).map_err(|error| error.to_string())
        });
        self.opened_again(slot, now, recovered, opened);
    }

    /// Continues a restart with the result of reopening the state machine.
    pub(super) fn opened_again(
        &mut self,
        slot: Slot,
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
        let fits = opened.as_ref().map_or(Ok(()), |opened| check_fit(opened, &recovered));
        if fits.is_ok() && opened.as_ref().is_ok_and(|opened| opened.members_lost) {
            return self.host.log.losses.push((slot, group, recovered.replica, Loss::Everything));
        }
        let raft = &self.host.groups[slot].raft;
        // If the only voter's log is dropped while it adds a second voter, no other replica may have the entries that it
        // acknowledged.
        let others = raft.committed_configuration().0.voters().any(|member| member.replica != raft.replica());
        // A replica that knows no members has joined, and never led.
        let refilled = others && !raft.is_alone() || raft.configuration().is_empty();
        if let Err(Misfit::Behind { applied, .. }) = fits
            && refilled
        {
            return self.lifecycle.refill(&mut self.host, slot, applied);
        }
        let opened = opened.and_then(|opened| fits.map(|()| opened).map_err(|misfit| misfit.to_string()));
        let reopened = opened
            .and_then(|opened| self.host.restored(recovered, opened, promised, now).map_err(|error| error.to_string()));
        match reopened {
            Ok(reopened) => {
                self.put(slot, reopened);
                self.lifecycle.finish_restart(&mut self.host, slot, Ok(()));
                if let Some(loss) = self.lifecycle.take_loss(slot) {
                    // The log found this loss after the replica's remaining state had been read.
                    self.handle_loss(slot, loss);
                }
            }
            Err(reason) => {
                tracing::error!(%group, %reason, "the group can't be opened again on this node");
                self.host.groups[slot].life = Life::Failed(reason);
                self.lifecycle.finish_restart(&mut self.host, slot, Err(RestartError::NotOpened));
            }
        }
    }
}
