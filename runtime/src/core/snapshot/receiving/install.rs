//! Replaces a state machine and its log with a complete snapshot.

use super::{Incoming, Installing, note_installed, reminder_interval};
use crate::core::group::replica::retention::Kept;
use crate::core::host::Host;
use crate::core::ids::Slot;
use crate::core::machine::MachineFailed;
use crate::core::machine::envelope::empty_envelope;
use crate::core::snapshot::Snapshots;
use crate::core::snapshot::streams::Sink;
use crate::wire::{Said, SnapshotAnswer};
use raftyard_raft::planted::{Bug, planted};
use raftyard_raft::{Base, Instant};
use raftyard_storage::wal::StateChange;

impl Snapshots {
    /// Records the members of incoming snapshots for state machines with their own storage. The log stores them as a snapshot
    /// with no state machine data.
    pub(super) fn record_members(&mut self, host: &mut Host) {
        while host.log.wal.has_room_for(0)
            && let Some(place) = self.receiving.incoming.iter().position(Incoming::needs_members)
        {
            let Incoming { slot, begin, .. } = &self.receiving.incoming[place];
            let (slot, group, replica, position) = (*slot, begin.group, begin.to, begin.base.position);
            // If the same snapshot arrived before and was not installed, the log already has the members.
            if host.groups[slot].kept.snapshot.is_none_or(|(known, _)| known != position) {
                let envelope = empty_envelope(&begin.base);
                let snapshot = Some((position, envelope.len() as u64));
                host.log.wal.record_chunk(group, replica, position, 0, &envelope);
                let seq = host.log.wal.record_state(group, replica, StateChange { snapshot, ..StateChange::default() });
                host.groups[slot].kept.snapshot = snapshot;
                host.note_recorded(slot, seq, 0);
            }
            self.receiving.incoming[place].members_in = Some(host.groups[slot].last_batch);
        }
    }

    /// Offers a complete snapshot to the protocol, and installs it unless the protocol no longer needs it.
    pub(super) fn install(&mut self, host: &mut Host, incoming: Incoming) {
        let Incoming { slot, sender, begin, sink, log, received: bytes, .. } = incoming;
        let position = begin.base.position;
        let (before, applied) = (host.groups[slot].raft.base().position, host.groups[slot].raft.applied());
        host.notify_protocol(host.cx.now, sender, slot, &begin);
        let group = &mut host.groups[slot];
        let taken = before != position && group.raft.base().position == position;
        if taken || planted(Bug::SnapshotUnasked) {
            let recorded = group.kept.snapshot.filter(|(known, _)| *known == position);
            let snapshot = log.map(|log| (position, log.recorded)).or(recorded);
            let kept = Kept { base: position.index, snapshot, reset_due: true, ..Kept::default() };
            let queued = group.kept.queued;
            group.kept = Kept { queued, ..kept };
            let sink = match sink {
                Sink::OnCore(sink) => sink,
                Sink::OfEngine(writer) => {
                    if let Some(engine) = &mut group.engine {
                        engine.installing = true;
                    }
                    group.begin_after(&begin.base, &mut host.cx.outputs);
                    writer.install(slot, begin.base.clone());
                    let reminded_at = host.cx.now;
                    let installing = Installing { slot, sender, begin, bytes, applied, reminded_at };
                    return self.receiving.installing.push(installing);
                }
            };
            if let Err(failed) = group.install(sink, &begin.base, &mut host.cx.outputs) {
                self.send_final_answer(host, sender, begin, Said::Failed);
                self.fail(host, slot, failed);
                return;
            }
            note_installed(host, slot, sender, &begin, applied);
        } else {
            host.log.wal.abandon_snapshot(begin.group);
            if sender.node == host.cx.config.node {
                tracing::warn!(group = %begin.group, "the import was rejected because the replica is not new: it \
                     already has a log, or has lost an earlier log");
                return self.send_final_answer(host, sender, begin, Said::Failed);
            }
        }
        self.send_final_answer(host, sender, begin, Said::Done);
    }

    /// Handles the end of an engine's snapshot installation. On success, `result` is the engine's durable position.
    pub(in crate::core) fn engine_installed(
        &mut self,
        host: &mut Host,
        slot: Slot,
        result: Result<Option<Base>, MachineFailed>,
    ) {
        let place = self.receiving.installing.iter().position(|installing| installing.slot == slot);
        let ended = place.map(|place| self.receiving.installing.swap_remove(place));
        let said = if result.is_ok() { Said::Done } else { Said::Failed };
        match result {
            Ok(durable) => {
                host.update(slot, |held, _| held.end_installation(durable));
                if let Some(Installing { sender, begin, applied, .. }) = &ended {
                    note_installed(host, slot, *sender, begin, *applied);
                }
            }
            Err(failed) => {
                self.fail(host, slot, failed);
            }
        }
        if let Some(Installing { sender, begin, .. }) = ended {
            self.send_final_answer(host, sender, begin, said);
        }
    }

    /// Notifies the senders that their snapshots are still being installed.
    pub(super) fn remind_senders(&mut self, host: &mut Host, now: Instant) {
        let interval = reminder_interval(&host.cx.config);
        for installing in &mut self.receiving.installing {
            if installing.reminded_at.after(interval) <= now {
                installing.reminded_at = now;
                let answer =
                    SnapshotAnswer { transfer: installing.begin.transfer, said: Said::Taken(installing.bytes) };
                host.send_snapshot_answer(installing.sender, installing.begin.group, &answer);
            }
        }
    }
}
