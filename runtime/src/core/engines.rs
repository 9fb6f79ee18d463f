//! Submits work to engines and handles the results.

use super::context::Phase;
use super::group::life::Life;
use super::group::replica::Snapshot;
use super::host::Host;
use super::ids::Slot;
use super::jobs::{Lane, OpeningId, Outcome};
use super::lifecycle::engine_waits::JobProgress;
use super::machine::engine::{EngineCell, Fed};
use super::machine::{Contained, Machine, MachineFailed, contain};
use raftyard_raft::{Base, GroupId, Instant};
use std::sync::Arc;

impl Host {
    /// Whether the replica in `slot` still expects results from this engine. It does not if it has stopped or has another engine.
    pub(super) fn takes_from(&self, slot: Slot, engine: &EngineCell) -> bool {
        let held = &self.groups[slot];
        matches!(held.life, Life::Running | Life::Moving(_))
            && held.engine.as_ref().is_some_and(|known| known.cell.is(engine))
    }

    pub(super) fn take_fed(&mut self, slot: Slot, fed: Fed) {
        let (now, applied) = (self.cx.now, self.groups[slot].applied_index());
        let answered = if self.groups[slot].runs() && self.cx.phase != Phase::Failed {
            self.update(slot, |held, cx| Ok::<_, ()>(held.take_fed(now, fed, &mut cx.outputs))).unwrap_or_default()
        } else {
            // The replica is paused for a move, and the move is waiting for this result.
            let answered = self.groups[slot].take_fed(now, fed, &mut self.cx.outputs);
            self.groups.count_waiting(slot);
            answered
        };
        if let Some(expires) = answered {
            self.note_answered(expires);
        }
        self.note_applied(slot);
        self.report_members(slot, applied);
    }

    /// Takes a snapshot of a group's state machine. See [`Replica::snapshot`](super::group::replica::Replica::snapshot). At most
    /// `snapshots_max` engines produce a snapshot at a time, because each snapshot may be a full copy of an engine's data.
    pub(super) fn snapshot_of(&mut self, slot: Slot, base: Base) -> Result<Snapshot, MachineFailed> {
        let asked = self.groups.snapshots.contains(&slot);
        if self.groups[slot].engine.is_some() && !asked && self.groups.snapshots.len() >= self.cx.config.snapshots_max {
            return Ok(Snapshot::Later { begins: false });
        }
        let snapshot = self.groups[slot].snapshot(base)?;
        match &snapshot {
            Snapshot::Later { begins: true } => self.groups.snapshots.push(slot),
            Snapshot::Later { .. } | Snapshot::OnCore(..) => {}
            Snapshot::None | Snapshot::OfEngine(..) => self.groups.snapshots.retain(|of| *of != slot),
        }
        Ok(snapshot)
    }

    /// Drops engine snapshots that their requesters did not collect in time, and the snapshot requests of stopped replicas.
    pub(super) fn drop_forgotten_snapshots(&mut self, now: Instant) {
        let timeout = self.cx.config.snapshot_timeout;
        let Host { groups, cx, .. } = self;
        for slot in std::mem::take(&mut groups.snapshots) {
            let held = &mut groups[slot];
            let (runs, group) = (held.runs(), held.raft.group());
            let Some(engine) = &mut held.engine else { continue };
            if runs && engine.keeps_snapshot(now, timeout) {
                groups.snapshots.push(slot);
            } else if let Some(source) = engine.drop_snapshot() {
                cx.jobs.discard(group, source);
            }
        }
    }

    /// Submits a replica's pending work to its engine.
    pub(super) fn feed_engine(&mut self, slot: Slot) {
        let told = self.groups[slot].told();
        let (now, bytes_max) = (self.cx.now, self.cx.config.apply_bytes_max);
        self.groups[slot].feed_engine(now, slot, bytes_max, &self.cx.jobs, &mut self.cx.outputs);
        if self.groups[slot].engine.as_ref().is_some_and(|engine| !engine.is_idle()) {
            self.watch_replica(slot);
        }
        self.report_news(slot, told);
    }

    /// Lets an engine take new work again after it was quiesced for a move.
    pub(super) fn resume_engine(&mut self, slot: Slot) {
        if self.groups[slot].engine.as_mut().is_some_and(|engine| engine.resume()) {
            self.poll_again(slot);
        }
    }

    /// Closes the engine of a replica, if it has one.
    pub(super) fn close_engine(&self, slot: Slot) {
        if let Some(engine) = &self.groups[slot].engine {
            self.close(self.groups[slot].raft.group(), engine.cell.clone());
        }
    }

    pub(super) fn close(&self, group: GroupId, cell: EngineCell) {
        self.cx.jobs.give(Lane::of(group), move || {
            drop(cell.open().take());
            Outcome::Stirred
        });
    }

    /// Starts a job in which an engine deletes its data. If the engine has failed, the job opens another instance for the
    /// deletion.
    pub(super) fn destroy_engine(&self, id: OpeningId, slot: Slot, cell: EngineCell, progress: JobProgress) {
        let (group, machines) = (self.groups[slot].raft.group(), Arc::clone(&self.cx.machines));
        self.cx.jobs.give(Lane::of(group), move || {
            progress.track(&*machines, || {
                let opened = if cell.open().is_some() {
                    Ok(())
                } else {
                    Machine::open(&*machines, group, cell.clone()).map(drop)
                };
                let engine = cell.open().take();
                let result = opened
                    .and_then(|()| engine.map_or(Ok(()), |engine| contain(|| Contained::release(engine).destroy())));
                Outcome::Destroyed { id, slot, result }
            })
        });
    }

    /// Closes all engines, because the core stops.
    pub(super) fn close_engines(&self) {
        self.groups.slots().for_each(|slot| self.close_engine(slot));
    }

    /// Closes the engines that were opened after [`Self::close_engines`]. No job may be running, because the core would
    /// have to wait for its engine.
    pub(super) fn close_remaining_engines(&self) {
        let is_open = |&slot: &Slot| self.groups[slot].engine.as_ref().is_some_and(|held| held.cell.open().is_some());
        let open: Vec<Slot> = self.groups.slots().filter(is_open).collect();
        open.into_iter().for_each(|slot| self.close_engine(slot));
    }
}
