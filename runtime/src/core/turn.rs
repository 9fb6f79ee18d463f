//! The end of a turn: the core polls each group that changed, adds its records to the log's batch, sends or holds its
//! messages, and applies its committed entries.

use super::Core;
use super::context::Phase;
use super::group::deadlines::Slot;
use super::group::machine::Machine;
use super::group::replica::Replica;
use super::host::Host;
use super::log::durable::{HeldMessage, Waiting};
use super::port::{Notice, Output};
use crate::event::Event;
use crate::mail::{Answer, CreateGroupError, RemoveError, Unavailable, Unknown};
use raftyard_raft::planted::{Bug, planted};
use raftyard_raft::{Body, Durability, Entry, Instant, Message, NodeId, Outgoing, Persist, ReplicaId, Term};
use raftyard_storage::wal::StateChange;
use std::time::Duration;

/// Maximum size of the entries applied per group per turn. The rest follows in the next turn, so that other groups are not
/// delayed.
const APPLY_BYTES_MAX: usize = 64 << 10;
/// The total [cost](crate::group::StateMachine::cost_estimator) of commands and reads after which a turn postpones costly work.
/// Groups are still polled, because delaying votes and acknowledgements too would depose leaders.
const COST_MAX: Duration = Duration::from_millis(10);
/// Maximum number of groups polled per turn. After a restart, or when a peer goes down, all groups change at once. Polling them
/// all in one turn would delay this core's heartbeats until its peers hold elections, and all groups would change again.
const POLLED_MAX: usize = 4096;
/// After this long without a batch the log writes an empty one, which proves that the previous batch is durable.
const SEAL_AFTER: Duration = Duration::from_millis(5);

impl Core {
    /// Ends the turn. Call it after handling the available inputs, and then execute all outputs.
    pub fn end_turn(&mut self) {
        if !self.deferred.is_empty() {
            self.resume_deferred();
        }
        if !self.following.is_empty() {
            for mail in self.following.advance(&mut self.host) {
                self.handle_mail(self.host.cx.now, mail);
            }
        }
        self.host.answer_apply_statuses();
        self.admission.serve_backlog(&mut self.host);
        self.host.note_progress();
        if matches!(self.host.cx.phase, Phase::Running | Phase::Stopping) {
            self.host.record_losses();
            self.host.links.retired.record(&mut self.host.log.wal);
            self.lifecycle.record_restarts(&mut self.host);
            self.lifecycle.record_removals(&mut self.host);
            self.lifecycle.create_in_bulk(&mut self.host);
            self.lifecycle.record_creations(&mut self.host);
            self.leadership.begin_campaigns(&mut self.host);
            if self.leadership.draining.has_work() {
                let begun = self.leadership.draining.hand_over(&mut self.host);
                self.hold_proposals(self.host.cx.now, begun);
            }
            self.host.idle_groups();
            self.snapshots.receive_snapshots(&mut self.host);
            self.poll_groups();
            self.advance_moves();
            self.lifecycle.answer_replacements(&mut self.host);
            self.snapshots.compact_logs(&mut self.host);
            self.snapshots.send_snapshots(&mut self.host);
            self.host.evict();
            self.host.answer_requests();
        }
        if self.host.links.wanted.has_new() {
            self.host.meet_wanted();
        }
        self.checks.advance(&mut self.host);
        self.clean_up_failed();
        self.serve_readers();
        self.queries.collect(&mut self.host);
        let filling = self.host.log.wal.filling();
        self.host.log.wal.submit();
        if self.host.log.wal.filling() != filling {
            self.admission.go_on_recording(&mut self.host);
        }
        self.host.log.meter.note_turn(&self.host.log.wal, self.host.cx.now);
        self.host.log.seal_at = if self.host.log.wal.wants_seal() {
            self.host.log.seal_at.or(Some(self.host.cx.now.after(SEAL_AFTER)))
        } else {
            None
        };
        self.host.poll_disk();
        self.host.links.flush(&mut self.host.cx.outputs);
        self.end_shutdown();
        self.host.cx.behind = false;
        if let Some(tracer) = &mut self.host.cx.tracer {
            tracer.note_turn_ended();
        }
    }

    /// Continues everything that waited for a batch that is now durable.
    pub(super) fn release(&mut self, now: Instant) {
        if let Some(failure) = self.host.log.wal.failure() {
            if self.host.cx.phase != Phase::Failed {
                let failure = failure.to_string();
                self.fail_log(now, Notice::WalFailed { core: self.host.cx.config.core, failure });
            }
            return;
        }
        let released = self.host.log.wal.released();
        if let Some(tracer) = &mut self.host.cx.tracer {
            tracer.note_released(released);
        }
        for handled in 0.. {
            if handled % Self::PREFETCH_MAX == 0 {
                self.host.prefetch_released();
            }
            let Some(waiting) = self.host.log.durable.pop_released(released) else { return };
            match waiting {
                Waiting::Receipt(slot, receipt) => self.host.update_durable(slot, receipt),
                Waiting::Message(slot, held) => self.host.send_held(slot, held),
                Waiting::Creation(creation) => self.create(now, *creation),
                Waiting::Reopening(slot, recovered) => self.reopen(slot, now, *recovered),
                Waiting::Removal(slot, reply) => {
                    self.host.groups.free.push(slot);
                    self.host.cx.report(Event::GroupRemoved { group: self.host.groups[slot].raft.group() });
                    self.host.cx.answer(Answer::RemoveGroup(reply, Ok(())));
                }
                Waiting::Peer(link) => self.peer_recorded(now, link),
                Waiting::Compacted(reply) => self.host.cx.answer(Answer::Compact(reply, Ok(()))),
                Waiting::Arrival(id) => self.lifecycle.arrival_recorded(&mut self.host, id),
                Waiting::MovedIn(id) => self.lifecycle.moved_in(&mut self.host, id),
                Waiting::MovedOut(group) => {
                    self.lifecycle.moved_out(&mut self.host, group);
                    self.go_on_moving();
                }
            }
        }
    }

    /// Serves log readers, up to the limit for one turn.
    fn serve_readers(&mut self) {
        if self.host.is_without_readers() {
            return;
        }
        self.host.renew_readers();
        while let Some(mail) = self.host.next_reader() {
            self.handle_mail(self.host.cx.now, mail);
        }
        self.host.renew_readers();
    }

    /// Spends the turn's cost budget on the groups that have waited longest. Returns the remaining budget.
    fn poll_postponed(&mut self) -> Duration {
        let mut budget = COST_MAX;
        for _ in 0..POLLED_MAX {
            if budget.is_zero() || !self.can_poll_postponed() {
                break;
            }
            let slot = self.host.groups.postponed.pop_front().expect("a postponed group exists");
            self.host.groups[slot].postponed = false;
            self.poll_group(slot, &mut budget);
        }
        budget
    }

    pub(super) fn can_poll_postponed(&self) -> bool {
        let wal = &self.host.log.wal;
        !self.host.groups.postponed.is_empty() && (wal.is_cramped() || wal.has_room())
    }

    fn poll_groups(&mut self) {
        let (mut polled, mut budget) = (0, self.poll_postponed());
        let mut dirty = std::mem::take(&mut self.host.groups.dirty);
        // On a full disk, the batch may have no space for a long time. Groups that have nothing to record must not wait for it.
        let cramped = self.host.log.wal.is_cramped();
        for (place, &slot) in dirty.iter().enumerate().take(POLLED_MAX) {
            if !cramped && !self.host.log.wal.has_room() {
                break;
            }
            if place.is_multiple_of(Self::PREFETCH_MAX) && dirty.len() > 1 && self.host.prefetches() {
                let next = dirty[place..].iter().take(Self::PREFETCH_MAX);
                self.host.log.wal.look_ahead(next.map(|&slot| self.host.groups[slot].raft.group()));
            }
            self.host.groups[slot].dirty = false;
            self.poll_group(slot, &mut budget);
            polled += 1;
        }
        dirty.drain(..polled);
        // Groups that were not polled go first in the next turn, before the groups that `poll_group` marked again.
        dirty.append(&mut self.host.groups.dirty);
        self.host.groups.dirty = dirty;
    }

    /// Runs the steps that have work. Most polls need only two or three steps, so each step has a cheap guard.
    fn poll_group(&mut self, slot: Slot, budget: &mut Duration) {
        let group = &mut self.host.groups[slot];
        if !group.runs() {
            return;
        }
        group.taken = 0;
        if group.raft.may_persist() {
            self.poll_persist(slot);
        }
        if self.host.groups[slot].raft.may_send() {
            self.poll_messages(slot);
        }
        let group = &self.host.groups[slot];
        if group.engine.is_some() {
            self.host.feed_engine(slot);
        } else if group.may_apply() {
            self.apply(slot, budget);
        }
        if self.host.groups[slot].runs() {
            self.host.evict_applied(slot);
            if self.host.groups[slot].raft.may_fetch() {
                self.host.poll_fetches(slot);
            }
            self.snapshots.check_log_length(&mut self.host, slot);
            if self.host.groups[slot].kept.queued {
                self.durability.note_long_log(self.host.cx.now, slot);
            }
        }
        self.host.groups[slot].check_leadership(&mut self.host.cx.outputs);
        self.host.end_poll(slot);
        self.leadership.note_leader(&mut self.host, slot);
        if self.host.groups[slot].is_witness {
            self.host.hand_over_as_witness(slot);
        }
        self.host.resume_takeover(slot);
        self.host.report_former_member(slot);
    }

    fn apply(&mut self, slot: Slot, budget: &mut Duration) {
        let group = &mut self.host.groups[slot];
        let applies = group.raft.commit().min(group.raft.durable()) > group.raft.applied();
        let (before, told) = (group.raft.applied(), group.told());
        let (id, responses, outputs) = (group.raft.group(), &mut self.responses, &mut self.host.cx.outputs);
        let began = if applies { self.admission.start_timing(id) } else { None };
        let applied = group.apply(APPLY_BYTES_MAX, budget, responses, outputs);
        if let Some(began) = began {
            self.admission.finish_timing(id, began);
        }
        match applied {
            Ok(answered) => {
                let raft = &group.raft;
                let advanced = raft.applied() > before;
                let has_entries = raft.commit().min(raft.durable()) > raft.applied();
                if budget.is_zero() && !group.postponed && (has_entries || group.reads.len() > 0) {
                    group.postponed = true;
                    self.host.groups.postponed.push_back(slot);
                }
                // If nothing could be applied, the next entries are being read from disk, and their arrival marks the
                // group again.
                if advanced && has_entries {
                    self.host.poll_again(slot);
                }
                if has_entries {
                    self.host.watch_replica(slot);
                }
                if let Some(expires) = answered {
                    self.host.note_answered(expires);
                }
                if advanced {
                    self.host.note_applied(slot);
                    if let Some(tracer) = &self.host.cx.tracer {
                        tracer.note_applied(&self.host.groups[slot].raft, before);
                    }
                }
                self.host.report_news(slot, told);
            }
            Err(failed) => self.fail_group(slot, failed),
        }
    }

    /// Handles a log failure. Nothing can be acknowledged from now on, so every leader steps down, the connections to peers are
    /// closed, and all pending requests fail.
    pub(super) fn fail_log(&mut self, now: Instant, notice: Notice) {
        self.host.cx.failed_closing |= self.host.cx.phase == Phase::Closing;
        self.host.cx.phase = Phase::Failed;
        self.host.cx.outputs.push_back(Output::Notice(notice));
        self.host.cx.report(Event::CoreFailed { core: self.host.cx.config.core });
        if self.host.is_over() {
            self.host.links.close_all(&mut self.host.cx.outputs);
        } else {
            self.host.links.close_all_but_heartbeats(&mut self.host.cx.outputs);
        }
        for group in self.host.groups.iter_mut() {
            group.raft.step_down(now);
            group.give_up(Unknown::WalFailed, &mut self.host.cx.outputs);
        }
        for slot in self.host.groups.slots() {
            self.host.groups.count_waiting(slot);
            self.leadership.note_leader(&mut self.host, slot);
        }
        self.host.fail_readers();
        self.snapshots.drop_all_snapshots(&mut self.host, Unavailable::WalFailed);
        self.lifecycle.give_up_restarts(&mut self.host, Unavailable::WalFailed);
        self.give_up_records(Unavailable::WalFailed, CreateGroupError::WalFailed);
        self.lifecycle.fail_openings(&mut self.host);
        self.lifecycle.fail_bulk_creation(&mut self.host);
        self.lifecycle.fail_moves(&mut self.host);
        if !self.shutdowns.is_empty() {
            self.host.close_engines();
        }
    }

    /// Fails the requests whose records will never become durable, whether or not those records are in a batch yet.
    fn give_up_records(&mut self, reason: Unavailable, not_created: CreateGroupError) {
        let waiting: Vec<Waiting> = self.lifecycle.take_unrecorded().chain(self.host.log.durable.drain()).collect();
        for waiting in waiting {
            match waiting {
                Waiting::Creation(creation) => {
                    if let Machine::Engine(cell, _) = &creation.machine.machine {
                        self.host.close(creation.group, cell.clone());
                    }
                    let (requester, group) = (creation.requester, creation.group);
                    self.lifecycle.answer_creation(&mut self.host, requester, group, Err(not_created));
                }
                Waiting::Removal(_, reply) => {
                    let error = RemoveError::Unavailable(reason);
                    self.host.cx.outputs.extend([Answer::RemoveGroup(reply, Err(error))]);
                }
                Waiting::Compacted(reply) => {
                    self.host.cx.outputs.extend([Answer::Compact(reply, Err(reason.into()))]);
                }
                Waiting::Receipt(..) | Waiting::Message(..) | Waiting::Reopening(..) | Waiting::Peer(_) => {}
                Waiting::Arrival(_) | Waiting::MovedIn(_) | Waiting::MovedOut(_) => {}
            }
        }
    }

    /// Completes a shutdown once every caller has a response, that is, once the proposals in flight are applied or have expired.
    /// Appends from other leaders may still be in flight. They were not acknowledged, so those leaders send them again.
    ///
    /// A shutdown does not wait for space on a full disk. Operations in progress then end as they would in a crash.
    fn end_shutdown(&mut self) {
        let cramped = self.host.log.wal.is_cramped();
        if cramped && self.host.cx.phase == Phase::Stopping {
            for group in self.host.groups.iter_mut().filter(|group| group.raft.has_to_persist()) {
                group.give_up(Unknown::Stopped, &mut self.host.cx.outputs);
            }
        }
        let created = self.lifecycle.is_idle(&self.host.groups) || cramped;
        let finished = || created && self.host.groups.iter().all(|group| group.next_expiry().is_none());
        if self.host.cx.phase == Phase::Stopping
            && finished()
            && (self.host.log.wal.is_idle() || self.host.log.wal.awaits_room())
        {
            self.host.cx.phase = Phase::Closing;
            self.snapshots.drop_all_snapshots(&mut self.host, Unavailable::Stopped);
            self.lifecycle.give_up_restarts(&mut self.host, Unavailable::Stopped);
            self.host.links.close_all(&mut self.host.cx.outputs);
            self.host.close_engines();
            self.host.log.wal.close();
            self.host.log.wal.submit();
            self.host.poll_disk();
        }
        if self.host.log.wal.is_closed() && self.host.cx.jobs.is_idle() && !self.shutdowns.is_empty() {
            // On a full disk the shutdown has not waited for creations and restarts, so their engines may be open.
            self.host.close_remaining_engines();
            self.give_up_records(Unavailable::Stopped, CreateGroupError::Stopped);
            if self.host.cx.jobs.is_idle() {
                self.host.cx.outputs.extend(self.shutdowns.drain(..).map(Answer::Shutdown));
            }
        }
    }

    fn poll_persist(&mut self, slot: Slot) {
        if self.host.groups[slot].engine.as_ref().is_some_and(|engine| engine.installing) {
            // The log must not be reset to a snapshot that the engine does not hold durably yet.
            return;
        }
        while self.host.log.wal.has_room()
            || self.host.log.wal.has_room_for(self.host.groups[slot].raft.next_to_persist())
        {
            let room = self.host.room_in_batch(slot);
            let group = &mut self.host.groups[slot];
            let (id, replica) = (group.raft.group(), group.raft.replica());
            if room == 0 && group.raft.has_to_persist() {
                return self.admission.wait_for_next_batch(slot);
            }
            let Some(persist) = group.raft.poll_persist(self.host.log.wal.room_bytes().min(room)) else { return };
            let Persist { base, hard_state, limit, entries, receipt } = persist;
            if base.is_some() || limit.is_some() {
                let reset = base.is_some();
                let base = base.map(|b| (b.position, (*b.configuration).clone(), b.configuration_index));
                // An installed snapshot replaced the log and takes effect with this record, so the record refers to it. In all
                // other cases the log already knows the snapshot.
                let snapshot = group.kept.snapshot.filter(|_| reset);
                let change = StateChange { base, reset, hard_state, limit, snapshot, identity: None };
                self.host.log.wal.record_state(id, replica, change);
                group.kept.reset_due &= !reset;
            }
            let bytes = entries.0.iter().chain(entries.1).map(Entry::cost).sum::<usize>() as u64;
            group.kept.entry_bytes += bytes;
            self.admission.note_bytes(id, bytes);
            self.host.log.meter.note_appended(entries.0.len() + entries.1.len(), bytes);
            let seq = self.host.log.wal.record_group(id, replica, hard_state, entries);
            if let Some(tracer) = &mut self.host.cx.tracer {
                tracer.note_recorded(seq, id, entries);
            }
            self.host.log.durable.push(seq, Waiting::Receipt(slot, receipt));
            self.host.note_recorded(slot, seq, bytes as usize);
            if !self.host.groups[slot].raft.may_persist() {
                return;
            }
        }
        // The batch is full. The rest goes into the next one.
        self.host.poll_again(slot);
    }

    fn poll_messages(&mut self, slot: Slot) {
        let released = self.host.log.wal.released();
        let mut need_snapshot: Vec<(NodeId, ReplicaId, Term)> = Vec::new();
        let Replica { raft, identity, last_batch, .. } = &mut self.host.groups[slot];
        let held_until = (*last_batch > released && !planted(Bug::AnswerBeforeDurable)).then_some(*last_batch);
        while let Some(outgoing) = raft.poll_message() {
            let Outgoing { message, node, durability } = outgoing;
            if let Body::Snapshot { .. } = message.body {
                need_snapshot.push((node, message.to, message.term));
                continue;
            }
            if let (Durability::AfterPersist, Some(seq)) = (durability, held_until) {
                let Message { group, from, to, term, body } = message;
                let body = body.detached().expect("appends are never held");
                self.host
                    .log
                    .durable
                    .push(seq, Waiting::Message(slot, HeldMessage { group, from, to, term, body, node }));
                continue;
            }
            let to = message.to;
            if !self.host.links.send(node, *identity, &message) {
                // The message is lost. Mark the peer, so that only one append at a time is sent until a response shows its
                // progress.
                raft.handle_unreachable(to);
            }
        }
        for (node, to, term) in need_snapshot {
            self.snapshots.want_snapshot(&mut self.host, slot, node, to, term);
        }
    }

    /// A node is unreachable: messages that were sent to its replicas may be lost.
    pub(super) fn handle_unreachable(&mut self, node: NodeId) {
        self.host.cx.report(Event::PeerUnreachable { node, core: self.host.cx.config.core });
        self.snapshots.retry_soon(self.host.cx.now, node);
        self.host.end_sessions_with(node);
        self.host.update_unreachable(node);
    }
}

impl Host {
    fn poll_disk(&mut self) {
        while let Some((id, op)) = self.log.wal.poll_io() {
            self.cx.outputs.push_back(Output::Io { id, op });
        }
    }

    fn send_held(&mut self, slot: Slot, held: HeldMessage) {
        if !self.links.send(held.node, self.groups[slot].identity, &held.message()) {
            self.groups[slot].raft.handle_unreachable(held.to);
        }
    }
}
