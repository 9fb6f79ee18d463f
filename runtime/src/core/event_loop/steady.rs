//! Shortcuts for the messages and the polls of groups whose leader and members are not changing.
//!
//! A shortcut must have exactly the effect of the general code in `frames` or `poll`. If it cannot complete a step, it stops before
//! that step and the general code takes over. The simulator runs schedules with and without the shortcuts, and compares them.

use super::Core;
use super::poll::{APPLY_BYTES_MAX, Turn};
use crate::core::admission::Admission;
use crate::core::admission::fairness::fits_smallest_share;
use crate::core::context::Context;
use crate::core::group::changing::Changing;
use crate::core::group::replica::Replica;
use crate::core::host::Host;
use crate::core::ids::Row;
use crate::core::log::Log;
use crate::core::log::disk::evict_applied;
use crate::core::log::durable::{HeldAcceptance, HeldMessage, Waiting};
use crate::core::transport::Links;
use crate::core::transport::accepted::RemoteCore;
use crate::wire::CompactMessage;
use raftyard_raft::{Entry, Instant};

impl Core {
    /// Whether the state of the core allows the shortcuts. Neither a message for a steady group nor a poll can end that.
    pub(super) fn allows_shortcuts(&self) -> bool {
        let Host { log, watch, .. } = &self.host;
        self.uses_shortcuts && !log.wal.is_full() && !watch.has_takeovers()
    }

    /// Handles a compact message. `row` was the row of its group shortly before, and is verified. Returns false if
    /// the general code must handle the message.
    #[inline(always)]
    pub(super) fn handle_steady_message<const WIDE: bool>(
        &mut self,
        now: Instant,
        remote: RemoteCore,
        row: Row,
        message: CompactMessage<'_, '_, WIDE>,
        allows_shortcuts: bool,
    ) -> bool {
        let Host { cx, replicas, links, batching, .. } = &mut self.host;
        let (CompactMessage::Acceptance(head) | CompactMessage::Append(head, _)) = message;
        // The general code updates the route to a group that has moved.
        if remote.cores > 1 && links.core_hosting(remote.from.node, head.group()) != Some(remote.core) {
            return false;
        }
        // The general code takes the timestamps of messages.
        let allows_shortcuts = allows_shortcuts
            && cx.tracer.as_deref().is_none_or(|tracer| {
                let commands = if let CompactMessage::Append(_, commands) = &message { commands.len() } else { 0 };
                replicas.get(row).is_some_and(|replica| !tracer.may_stamp(&replica.raft, commands))
            });
        let applies =
            |replica: &Replica| replica.runs() && !replica.is_witness() && replica.identity() == head.identity();
        match message {
            CompactMessage::Acceptance(_) => replicas.try_message(
                cx,
                links,
                row,
                applies,
                #[inline(always)]
                |replica| {
                    if !(allows_shortcuts && replica.raft_mut().try_handle_acceptance(remote.from, &head.acceptance()))
                    {
                        return None;
                    }
                    let has_work = replica.has_output();
                    if !has_work {
                        evict_applied(replica, drop);
                    }
                    Some(has_work)
                },
            ),
            CompactMessage::Append(_, commands) => {
                let may_append = allows_shortcuts
                    && replicas.log_bytes <= cx.config.follower_log_bytes_max()
                    && replicas.lagging.backlog_bytes_max.is_none();
                replicas.try_message(
                    cx,
                    links,
                    row,
                    applies,
                    #[inline(always)]
                    |replica| {
                        let append = batching.limit_commit(now, replica, head.append(), commands.len());
                        let raft = replica.raft_mut();
                        (may_append && raft.try_handle_commands(now, remote.from, &append, commands)).then_some(true)
                    },
                )
            }
        }
    }

    /// Takes a replica off the list of changed groups, and polls it. Returns false if the general poll must follow.
    #[inline(always)]
    pub(super) fn poll_steady_group(&mut self, row: Row, turn: &mut Turn) -> bool {
        let Host { cx, replicas, log, links, readers, .. } = &mut self.host;
        let mut changing = replicas.change(row);
        changing.replica.leave_poll_list();
        let may_start = turn.allows_shortcuts && !turn.budget.is_zero();
        if !may_start || !record_and_send(cx, log, links, &mut self.admission, (row, turn.has_room), &mut changing) {
            return false;
        }
        let replica = &mut *changing.replica;
        if replica.has_engine() {
            self.end_steady_engine_poll(row, turn);
            return true;
        }
        if replica.has_entries_to_apply() {
            let (group, before) = (replica.raft.group(), replica.raft.applied());
            let began = self.admission.start_timing(group);
            let applied =
                replica.apply_commands(APPLY_BYTES_MAX, &mut turn.budget, &mut self.responses, &mut cx.outputs);
            if let Some(began) = began {
                self.admission.finish_timing(group, began);
            }
            match applied {
                Ok(Some(completed)) => replica.note_completed(cx, completed),
                Ok(None) => {}
                Err(failed) => {
                    self.fail_group(row, failed);
                    self.end_poll(row, turn);
                    return true;
                }
            }
            let advanced = replica.raft.applied() > before;
            if advanced {
                readers.note_replica_applied(replica);
                if let Some(tracer) = &cx.tracer {
                    tracer.note_applied(&replica.raft, before);
                }
            }
            if replica.has_entries_to_apply() {
                self.continue_applying(row, advanced, turn.budget);
                self.end_poll(row, turn);
                return true;
            }
        }
        evict_applied(
            replica,
            #[inline(always)]
            |entry| links.reader.recycle(entry.data),
        );
        if replica.needs_log_maintenance(&cx.config, false) {
            self.end_poll(row, turn);
        } else if changing.end_steady_poll() {
            replicas.queue_waiting_follower(cx, row);
        }
        true
    }

    /// The rest of [`poll_steady_group`](Core::poll_steady_group) for a replica with an engine.
    #[inline(never)]
    fn end_steady_engine_poll(&mut self, row: Row, turn: &Turn) {
        let Host { cx, replicas, links, watch, .. } = &mut self.host;
        let mut changing = replicas.change(row);
        let replica = &mut *changing.replica;
        if !replica.engine().is_some_and(|engine| engine.is_quiet()) {
            self.host.feed_engine(row);
            return self.end_poll(row, turn);
        }
        if replica.has_entries_to_apply() && replica.feed_commands(cx.now, row, cx.config.apply_bytes_max, &cx.jobs) {
            watch.watch(replica, row);
        }
        evict_applied(replica, |entry| links.reader.recycle(entry.data));
        if replica.has_entries_to_apply() || replica.needs_log_maintenance(&cx.config, false) {
            self.end_poll(row, turn);
        } else if changing.end_steady_poll() {
            replicas.queue_waiting_follower(cx, row);
        }
    }
}

/// Records the new entries of a steady replica, and sends or holds its messages. Returns false if the general poll
/// must follow. `has_room` is whether the batch has space for a record.
#[inline(always)]
fn record_and_send(
    cx: &mut Context,
    log: &mut Log,
    links: &mut Links,
    admission: &mut Admission,
    (row, has_room): (Row, bool),
    Changing { replica, recorded, .. }: &mut Changing<'_>,
) -> bool {
    if !replica.is_steady() {
        return false;
    }
    let (group, id, batch) = (replica.raft.group(), replica.raft.replica(), log.wal.active_batch());
    replica.reset_share();
    let identity = replica.identity();
    let Replica { raft, wal_hint, stored, .. } = &mut **replica;
    let Some(mut raft) = raft.steady() else { return false };
    if let Some(entries) = raft.entries_to_persist() {
        let taken = stored.bytes_in(batch);
        let (count, bytes) = match entries {
            // A single entry may exceed both the share and the space in the batch.
            ([only], []) if fits_smallest_share(cx, taken + 1) => (1, only.cost()),
            (left, right) => {
                let bytes = left.iter().chain(right).map(Entry::cost).sum();
                if !fits_smallest_share(cx, taken + bytes) || bytes > log.wal.room_bytes() {
                    return false;
                }
                (left.len() + right.len(), bytes)
            }
        };
        if !has_room || links.checksums.covers_any(entries, bytes) {
            return false;
        }
        stored.note_recorded(batch, bytes);
        admission.note_bytes(group, bytes as u64);
        log.meter.note_appended(count, bytes as u64);
        log.wal.record_hinted(wal_hint, group, id, None, entries);
        if let Some(tracer) = &mut cx.tracer {
            tracer.note_recorded(batch, group, entries);
        }
        recorded.note(row, batch);
        let receipt = raft.hand_out_entries();
        if let Some((node, message)) = raft.poll_acceptance() {
            match HeldAcceptance::new(receipt, node, &message) {
                Some(held) => log.durable.push(batch, Waiting::Acceptance(row, held)),
                None => {
                    log.durable.push(batch, Waiting::Receipt(row, receipt));
                    log.durable.push(batch, Waiting::Message(row, HeldMessage::new(node, &message)));
                }
            }
            return true;
        }
        log.durable.push(batch, Waiting::Receipt(row, receipt));
    }
    raft.offer_appends(
        #[inline(always)]
        |offer, message| links.try_send_append(identity, offer, message),
    )
}
