//! Replaces a state machine and its log with a complete snapshot.

use super::{Incoming, Installing, note_installed, notify_protocol, reminder_interval, send_snapshot_answer};
use crate::core::context::Context;
use crate::core::group::ReplicaTable;
use crate::core::ids::Row;
use crate::core::machine::MachineFailed;
use crate::core::machine::envelope::empty_envelope;
use crate::core::snapshot::Snapshots;
use crate::core::snapshot::streams::Sink;
use crate::core::snapshot::views::SnapshotView;
use crate::core::transport::outbox::Outbox;
use crate::wire::{SnapshotAnswer, TransferState};
use raftyard_raft::{Base, Instant};
use raftyard_storage::wal::{StateChange, Wal};

impl Snapshots {
    /// Records the members of incoming snapshots for state machines with their own storage. The log stores them as a snapshot
    /// with no state machine data.
    pub(super) fn record_members(&mut self, replicas: &mut ReplicaTable, wal: &mut Wal) {
        while wal.has_room_for(0)
            && let Some(index) = self.receiving.incoming.iter().position(Incoming::needs_members)
        {
            let Incoming { row, begin, .. } = &self.receiving.incoming[index];
            let (row, group, replica, position) = (*row, begin.group, begin.to, begin.base.position);
            // If the same snapshot arrived before and was not installed, the log already has the members.
            if replicas[row].stored.snapshot().is_none_or(|(known, _)| known != position) {
                let envelope = empty_envelope(&begin.base);
                let snapshot = Some((position, envelope.len() as u64));
                wal.record_chunk(group, replica, position, 0, &envelope);
                let seq = wal.record_state(group, replica, StateChange { snapshot, ..StateChange::default() });
                replicas[row].stored.set_snapshot(snapshot);
                replicas.note_recorded(row, seq, 0);
            }
            self.receiving.incoming[index].members_in = Some(replicas[row].stored.last_batch());
        }
    }

    /// Offers a complete snapshot to the protocol, and installs it unless the protocol no longer needs it. Returns whether
    /// the state machine has been replaced. An engine is replaced later.
    pub(super) fn install(&mut self, view: &mut SnapshotView<'_>, incoming: Incoming) -> bool {
        let Incoming { row, sender, begin, sink, log, received: bytes, .. } = incoming;
        let position = begin.base.position;
        let (before, applied) = (view.replicas[row].raft.base().position, view.replicas[row].raft.applied());
        let response = notify_protocol(view.cx, view.replicas, &view.links, view.cx.now, sender, row, &begin);
        let group = &mut view.replicas[row];
        let installs = before != position && group.raft.base().position == position;
        if installs {
            let recorded = group.stored.snapshot().filter(|(known, _)| *known == position);
            let snapshot = log.map(|log| (position, log.recorded)).or(recorded);
            group.stored.reset_to(position.index, snapshot);
            let sink = match sink {
                Sink::OnCore(sink) => sink,
                Sink::OfEngine(writer) => {
                    group.start_installation();
                    group.note_snapshot_installed(&begin.base, &mut view.cx.outputs);
                    writer.install(row, begin.base.clone());
                    let reminded_at = view.cx.now;
                    let installing = Installing { row, sender, begin, bytes, applied, reminded_at };
                    self.receiving.installing.push(installing);
                    return false;
                }
            };
            if let Err(failed) = group.install(sink, &begin.base, &mut view.cx.outputs) {
                self.send_final_response(view.cx, &mut view.links, sender, begin, TransferState::Failed);
                self.fail(view, row, failed);
                return false;
            }
            note_installed(view.cx, view.replicas, &mut view.links, row, sender, &begin, applied);
        } else {
            view.wal.abandon_snapshot(begin.group);
            if sender.node == view.cx.config.node {
                tracing::warn!(group = %begin.group, "the import was rejected because the replica is not new: it \
                     already has a log, or has lost an earlier log");
                self.send_final_response(view.cx, &mut view.links, sender, begin, TransferState::Failed);
                return false;
            }
        }
        self.send_final_response(view.cx, &mut view.links, sender, begin, response);
        installs
    }

    /// Handles the end of an engine's snapshot installation. On success, `result` is the engine's durable position.
    /// Returns whether a transfer has been completed.
    pub(in crate::core) fn engine_installed(
        &mut self,
        view: &mut SnapshotView<'_>,
        row: Row,
        result: Result<Option<Base>, MachineFailed>,
    ) -> bool {
        let index = self.receiving.installing.iter().position(|installing| installing.row == row);
        let ended = index.map(|index| self.receiving.installing.swap_remove(index));
        let said = if result.is_ok() { TransferState::Done } else { TransferState::Failed };
        match result {
            Ok(durable) => {
                view.replicas.update(view.cx, &view.links, row, |replica, _| replica.end_installation(durable));
                if let Some(Installing { sender, begin, applied, .. }) = &ended {
                    note_installed(view.cx, view.replicas, &mut view.links, row, *sender, begin, *applied);
                }
            }
            Err(failed) => {
                self.fail(view, row, failed);
            }
        }
        let Some(Installing { sender, begin, .. }) = ended else { return false };
        self.send_final_response(view.cx, &mut view.links, sender, begin, said);
        said == TransferState::Done
    }

    /// Notifies the senders that their snapshots are still being installed, or wait for a busy store.
    pub(super) fn remind_senders(&mut self, cx: &mut Context, links: &mut Outbox<'_>, now: Instant) {
        let interval = reminder_interval(&cx.config);

        for index in 0..self.receiving.incoming.len() {
            let incoming = &mut self.receiving.incoming[index];
            if incoming.progress_at.after(interval) <= now && cx.jobs.is_store_busy() && incoming.sink.is_busy() {
                incoming.progress_at = now;
                let said = TransferState::Taken(incoming.acknowledged);
                self.send_status(cx, links, index, said);
            }
        }

        for installing in &mut self.receiving.installing {
            if installing.reminded_at.after(interval) <= now {
                installing.reminded_at = now;
                let answer = SnapshotAnswer {
                    transfer: installing.begin.transfer,
                    said: TransferState::Taken(installing.bytes),
                };
                send_snapshot_answer(cx, links, &mut self.imports, installing.sender, installing.begin.group, &answer);
            }
        }
    }
}
