//! Polls the replicas that have changed: adds their records to the batch, sends or holds their messages, and applies their
//! committed entries. A full batch delays only a replica's records, and never the other steps of a poll.

use super::Core;
use crate::core::admission::fairness::{free_bytes_in_batch, smallest_share_bytes};
use crate::core::host::Host;
use crate::core::ids::Row;
use crate::core::leadership::witness::hand_over_as_witness;
use crate::core::log::disk::evict_applied;
use crate::core::log::durable::{HeldMessage, Waiting};
use crate::core::operations::events::report_changes;
use crate::core::operations::removal::report_former_member;
use crate::core::transport::bulk::Paused;
use raftyard_raft::{Body, Durability, Entry, NodeId, Outgoing, Persist, ReplicaId, Term};
use raftyard_storage::wal::{Share, StateChange};
use std::time::Duration;

/// Maximum size of the entries applied per group per turn. The rest follows in the next turn, so that other groups are not
/// delayed.
pub(super) const APPLY_BYTES_MAX: usize = 64 << 10;
/// The total [cost](crate::group::StateMachine::cost_estimator) of commands and reads after which a turn postpones costly work.
/// Groups are still polled, because delaying votes and acknowledgements too would depose leaders.
const COST_MAX: Duration = Duration::from_millis(10);
/// Maximum number of groups polled per turn. After a restart, or when a peer goes down, all groups change at once. Polling them
/// all in one turn would delay this core's heartbeats until its peers hold elections, and all groups would change again.
const POLLED_MAX: usize = 4096;

/// The state that all polls of a turn share.
pub(super) struct Turn {
    /// The remaining part of [`COST_MAX`].
    pub(super) budget: Duration,
    /// Recording and fetching entries do not change this.
    is_disk_full: bool,
    pub(super) allows_shortcuts: bool,
    /// Whether the batch has space for any record of a group.
    pub(super) has_room: bool,
}

impl Core {
    /// Spends the turn's cost budget on the groups that have waited longest.
    fn poll_postponed(&mut self, turn: &mut Turn) {
        for _ in 0..POLLED_MAX {
            if turn.budget.is_zero() {
                return;
            }
            let Some(row) = self.host.replicas.pop_postponed() else { return };
            self.poll_group(row, turn);
        }
    }

    /// Gives the space in the batch to the groups that have waited for it.
    #[cold]
    fn poll_unrecorded(&mut self, turn: &mut Turn) {
        for _ in 0..POLLED_MAX {
            if !self.can_poll_unrecorded() {
                break;
            }
            let bytes_max = self.record_bytes_max();
            if let Some(row) = self.host.replicas.pop_unrecorded(bytes_max) {
                self.poll_group(row, turn);
            }
        }
    }

    /// The maximum bytes of entries that a replica would record in an empty batch.
    fn record_bytes_max(&self) -> usize {
        smallest_share_bytes(&self.host.cx).min(self.host.log.wal.config().batch_bytes_max)
    }

    /// Lets the leaders that have waited for a link send their next appends.
    #[cold]
    fn poll_resumed(&mut self, turn: &mut Turn) {
        for _ in 0..POLLED_MAX {
            let Some(Paused { row, to }) = self.host.links.next_resumed() else { return };
            if self.host.replicas[row].raft.resume_appends(to) {
                self.poll_group(row, turn);
            }
        }
    }

    fn can_poll_unrecorded(&self) -> bool {
        let wal = &self.host.log.wal;
        self.host.replicas.has_unrecorded() && (wal.is_confined() || wal.has_room_in(Share::Entries))
    }

    /// Whether polling the groups in another turn could make progress.
    pub(super) fn can_poll(&self) -> bool {
        let (replicas, wal) = (&self.host.replicas, &self.host.log.wal);
        // On a full disk, the groups whose records do not fit stay on the list of changed groups.
        let has_changed = !replicas.dirty.is_empty() && (!wal.is_confined() || wal.has_room_in(Share::Entries));
        has_changed || replicas.has_postponed() || self.can_poll_unrecorded() || self.host.links.can_resume()
    }

    #[inline(never)]
    pub(super) fn poll_groups(&mut self) {
        let mut turn = Turn {
            budget: COST_MAX,
            is_disk_full: self.host.log.wal.is_full(),
            allows_shortcuts: self.allows_shortcuts(),
            has_room: self.host.log.wal.has_room(),
        };
        if self.host.replicas.has_unrecorded() {
            self.poll_unrecorded(&mut turn);
        }
        if self.host.links.has_paused() {
            self.poll_resumed(&mut turn);
        }
        self.poll_postponed(&mut turn);
        let mut dirty = std::mem::take(&mut self.host.replicas.dirty);
        let polled = dirty.len().min(POLLED_MAX);
        for rows in dirty[..polled].chunks(Self::PREFETCH_MAX) {
            if dirty.len() > 1 && self.host.replicas.prefetches() {
                self.prefetch_polls(rows, dirty.len());
            }
            for &row in rows {
                turn.has_room &= !self.host.log.wal.is_batch_full();
                if !self.poll_steady_group(row, &mut turn) {
                    self.poll_group(row, &mut turn);
                }
            }
        }
        dirty.drain(..polled);
        // Groups that were not polled go first in the next turn, before the groups that `poll_group` marked again.
        dirty.append(&mut self.host.replicas.dirty);
        self.host.replicas.dirty = dirty;
    }

    /// Prefetches the state that the polls of `rows` need. The inputs of this turn have changed `changed` replicas.
    fn prefetch_polls(&self, rows: &[Row], changed: usize) {
        let replicas = &self.host.replicas;
        replicas.prefetch_again(rows.iter().copied(), changed);
        for replica in rows.iter().map(|&row| &replicas[row]) {
            if replica.raft.has_entries_in_flight() {
                self.host.log.wal.prefetch_hinted(replica.wal_hint);
            }
        }
    }

    /// Runs the steps that have work. Most polls need only two or three steps, so each step has a cheap guard.
    #[inline(never)]
    fn poll_group(&mut self, row: Row, turn: &mut Turn) {
        let group = &mut self.host.replicas[row];
        if !group.runs() {
            return;
        }
        group.reset_share();
        if group.raft.may_persist() {
            self.poll_persist(row);
        }
        self.poll_messages(row);
        if self.host.cx.config.replay_on_open && self.commits.delays_apply(&self.host.replicas, &self.host.log.wal, row)
        {
            return self.end_poll(row, turn);
        }
        let group = &self.host.replicas[row];
        if group.has_engine() {
            self.host.feed_engine(row);
        } else if group.may_apply() {
            self.apply(row, &mut turn.budget);
        }
        self.end_poll(row, turn);
    }

    /// The steps of a poll that follow the applying of entries.
    pub(super) fn end_poll(&mut self, row: Row, turn: &Turn) {
        let group = &mut self.host.replicas[row];
        if group.runs() {
            evict_applied(group, |entry| self.host.links.reader.recycle(entry.data));
            let needs_maintenance = group.needs_log_maintenance(&self.host.cx.config, turn.is_disk_full);
            if group.has_engine() {
                group.update_quietness(needs_maintenance);
            }
            if needs_maintenance {
                self.maintain_log(row);
            }
        }
        self.host.replicas[row].check_leadership(&mut self.host.cx.outputs);
        self.host.replicas.end_poll(&self.host.cx, row);
        let group = &self.host.replicas[row];
        if group.has_leadership_changed()
            || group.is_witness()
            || group.is_former_member()
            || self.host.watch.has_takeovers()
        {
            self.update_role(row);
        }
    }

    /// Reads the entries that a replica needs from the disk, and queues its log for compaction if the log is too long.
    #[cold]
    fn maintain_log(&mut self, row: Row) {
        if self.host.replicas[row].raft.may_fetch() {
            self.host.poll_fetches(row);
        }
        self.snapshots.check_log_length(
            &self.host.cx,
            &mut self.host.replicas,
            &self.host.log.wal,
            &mut self.host.links.outbox(),
            row,
        );
        if self.host.replicas[row].stored.is_queued() {
            self.durability.note_long_log(self.host.cx.now, row);
        }
    }

    /// Handles a replica that has gained or lost its leadership or its membership, or that may have to pass on or take over a
    /// leadership.
    #[cold]
    fn update_role(&mut self, row: Row) {
        self.note_leader(row);
        if self.host.replicas[row].is_witness() {
            hand_over_as_witness(&mut self.host.cx, &mut self.host.replicas, &self.host.links, row);
        }
        self.host.watch.resume_takeover(
            &mut self.host.cx,
            &mut self.host.replicas,
            &self.host.log,
            &self.host.links,
            row,
        );
        report_former_member(&mut self.host.cx, &mut self.host.replicas, row);
    }

    fn apply(&mut self, row: Row, budget: &mut Duration) {
        let group = &mut self.host.replicas[row];
        let applies = group.has_entries_to_apply();
        let (before, notified) = (group.raft.applied(), group.notified());
        let (id, responses, outputs) = (group.raft.group(), &mut self.responses, &mut self.host.cx.outputs);
        let began = if applies { self.admission.start_timing(id) } else { None };
        let applied = group.apply(APPLY_BYTES_MAX, budget, responses, outputs);
        if let Some(began) = began {
            self.admission.finish_timing(id, began);
        }
        match applied {
            Ok(answered) => {
                let advanced = group.raft.applied() > before;
                if group.has_entries_to_apply() {
                    self.continue_applying(row, advanced, *budget);
                } else if group.reads.len() > 0 {
                    self.postpone_if_exhausted(row, *budget);
                }
                if let Some(completed) = answered {
                    self.host.replicas[row].note_completed(&mut self.host.cx, completed);
                }
                if advanced {
                    self.host.readers.note_applied(&self.host.replicas, row);
                    if let Some(tracer) = &self.host.cx.tracer {
                        tracer.note_applied(&self.host.replicas[row].raft, before);
                    }
                }
                report_changes(&mut self.host.cx, &self.host.replicas, &mut self.host.links.outbox(), row, notified);
            }
            Err(failed) => self.fail_group(row, failed),
        }
    }

    /// Makes sure that a replica applies the rest of its committed entries. `advanced` is whether this poll has applied any.
    #[cold]
    pub(super) fn continue_applying(&mut self, row: Row, advanced: bool, budget: Duration) {
        self.postpone_if_exhausted(row, budget);
        // If nothing could be applied, the next entries are being read from disk, and their arrival marks the group again.
        if advanced {
            self.host.replicas.poll_again(&mut self.host.cx, &self.host.links, row);
        }
        self.host.watch.watch_replica(&mut self.host.replicas, row);
    }

    fn postpone_if_exhausted(&mut self, row: Row, budget: Duration) {
        if budget.is_zero() {
            self.host.replicas.postpone(row);
        }
    }

    fn poll_persist(&mut self, row: Row) {
        if self.host.replicas[row].engine().is_some_and(|engine| engine.installing) {
            // The log must not be reset to a snapshot that the engine does not hold durably yet.
            return;
        }
        while let Some(capacity) = self.capacity_for_next_record(row) {
            let room = free_bytes_in_batch(&self.host.cx, &self.host.replicas, &self.host.log.wal, row);
            let group = &mut self.host.replicas[row];
            let (id, replica) = (group.raft.group(), group.raft.replica());
            if room == 0 && group.raft.has_to_persist() {
                return self.admission.wait_for_next_batch(row);
            }
            let Some(persist) = group.raft.poll_persist(capacity.min(room)) else { return };
            let Persist { base, hard_state, limit, entries, receipt } = persist;
            if base.is_some() || limit.is_some() {
                let reset = base.is_some();
                let base = base.map(|b| (b.position, (*b.configuration).clone(), b.configuration_index));
                // An installed snapshot replaced the log and takes effect with this record, so the record refers to it. In all
                // other cases the log already knows the snapshot.
                let snapshot = if reset { group.stored.record_reset() } else { None };
                let change = StateChange { base, reset, hard_state, limit, snapshot, identity: None };
                self.host.log.wal.record_state(id, replica, change);
            }
            let bytes = match entries {
                ([only], []) => only.cost(),
                (left, right) => left.iter().chain(right).map(Entry::cost).sum(),
            } as u64;
            self.admission.note_bytes(id, bytes);
            self.host.log.meter.note_appended(entries.0.len() + entries.1.len(), bytes);
            let (wal, checksums) = (&mut self.host.log.wal, &mut self.host.links.checksums);
            let seq = if checksums.covers_any(entries, bytes as usize) {
                wal.record_with_checksums(&mut group.wal_hint, id, replica, hard_state, entries, checksums)
            } else {
                wal.record_hinted(&mut group.wal_hint, id, replica, hard_state, entries)
            };
            if let Some(tracer) = &mut self.host.cx.tracer {
                tracer.note_recorded(seq, id, entries);
            }
            self.host.log.durable.push(seq, Waiting::Receipt(row, receipt));
            self.host.replicas.note_recorded(row, seq, bytes as usize);
            if !self.host.replicas[row].raft.may_persist() {
                return;
            }
        }
        self.wait_for_space(row);
    }

    /// Makes a replica wait for a later batch, because the current batch does not accept its next record.
    #[cold]
    fn wait_for_space(&mut self, row: Row) {
        let Host { cx, replicas, log, links, .. } = &mut self.host;
        if log.wal.is_confined() {
            // A full disk may still have space for small records, so no group may wait behind another.
            replicas.poll_again(cx, links, row);
        } else {
            let bytes_max = self.record_bytes_max();
            self.host.replicas.wait_for_batch(row, bytes_max);
        }
    }

    /// How many bytes of entries the batch accepts, or `None` if it does not accept the replica's next record.
    #[inline]
    fn capacity_for_next_record(&self, row: Row) -> Option<usize> {
        let wal = &self.host.log.wal;
        let capacity = wal.room_bytes();
        let fits = if wal.is_confined() {
            wal.has_room() || wal.has_room_for(self.host.replicas[row].raft.next_to_persist())
        } else {
            capacity > 0
        };
        fits.then_some(capacity)
    }

    fn poll_messages(&mut self, row: Row) {
        let stable = self.host.log.wal.last_stable();
        let mut need_snapshot: Vec<(NodeId, ReplicaId, Term)> = Vec::new();
        let replica = &mut self.host.replicas[row];
        let (identity, last_batch, raft) = (replica.identity(), replica.stored.last_batch(), &mut replica.raft);
        let held_until = (last_batch > stable).then_some(last_batch);
        let (group, links) = (raft.group(), &mut self.host.links);
        while let Some((outgoing, channel)) = raft.poll_message_paced(|offer| links.pace(row, group, offer)) {
            let Outgoing { message, node, durability } = outgoing;
            if let Body::Snapshot { .. } = message.body {
                need_snapshot.push((node, message.to, message.term));
                continue;
            }
            if let (Durability::AfterPersist, Some(seq)) = (durability, held_until) {
                self.host.log.durable.push(seq, Waiting::Message(row, HeldMessage::new(node, &message)));
                continue;
            }
            let to = message.to;
            if !links.send_on(channel, node, identity, &message) {
                // The message is lost. Mark the peer, so that only one append at a time is sent until a response shows its
                // progress.
                raft.handle_unreachable(to);
            }
        }
        for (node, to, term) in need_snapshot {
            self.snapshots.queue_snapshot(&mut self.host.snapshot_view(), row, node, to, term);
        }
    }

    /// Called after every event that may have made a replica the leader, or ended its leadership.
    #[inline(always)]
    pub(super) fn note_leader(&mut self, row: Row) {
        if self.leadership.note_leader(&self.host.cx, &mut self.host.replicas, row) {
            self.host.watch.hold_promotions(&mut self.host.replicas, row);
        }
    }
}
