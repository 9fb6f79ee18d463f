//! The work at the end of a turn, and the work that waited for a batch to become durable.

use super::Core;
use crate::core::context::Phase;
use crate::core::host::Host;
use crate::core::ids::Slot;
use crate::core::log::durable::{HeldMessage, Waiting};
use crate::core::port::{Notice, Output};
use crate::event::Event;
use crate::mail::Answer;
use raftyard_raft::Instant;
use std::time::Duration;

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
        let filling = self.host.log.wal.active_batch();
        self.host.log.wal.submit();
        if self.host.log.wal.active_batch() != filling {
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
    pub(in crate::core) fn release(&mut self, now: Instant) {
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
}

impl Host {
    pub(super) fn poll_disk(&mut self) {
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
