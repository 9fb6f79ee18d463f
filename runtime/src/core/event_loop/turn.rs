//! The work at the end of a turn, and the work that waited for a batch to become durable.

use super::Core;
use crate::core::context::Phase;
use crate::core::log::durable::Waiting;
use crate::core::log::reader::WalReader;
use crate::core::port::Notice;
use crate::event::Event;
use crate::request::Answer;
use raftyard_raft::Instant;
use raftyard_storage::wal::Share;
use std::time::Duration;

/// After this long without a batch the log writes an empty one, which proves that the previous batch is durable.
const SEAL_AFTER: Duration = Duration::from_millis(5);

impl Core {
    /// Ends the turn. Call it after handling the available inputs, and then execute all outputs.
    pub fn end_turn(&mut self) {
        self.finish_turn(false);
    }

    /// Like [`end_turn`](Core::end_turn), but keeps the log's batch open, so that the records of the next turn can join it. The batch
    /// is still written if it is full or the core is stopping. If the result is true, records may be waiting, and the driver must call
    /// `end_turn` before it sleeps. The method gains nothing while a write is in flight.
    #[must_use]
    pub fn end_turn_without_write(&mut self) -> bool {
        self.finish_turn(true)
    }

    fn finish_turn(&mut self, may_defer_write: bool) -> bool {
        if self.host.links.has_held() {
            self.advance_held();
        }
        if !self.deferred.is_empty() {
            self.resume_deferred();
        }
        if !self.following.is_empty() {
            for request in self.following.advance(
                &mut self.host.cx,
                &mut self.host.replicas,
                &mut WalReader::new(&mut self.host.log.wal),
                &self.host.links,
                &mut self.host.readers,
            ) {
                self.handle_request(self.host.cx.now, request);
            }
        }
        self.host.watch.respond_to_status_requests(&mut self.host.cx);
        self.admission.serve_backlog(&mut self.host.admission_view());
        self.host.log.note_progress(&self.host.cx);
        if matches!(self.host.cx.phase, Phase::Running | Phase::Stopping) {
            // A shutdown must not wait for other leaders to stop sending entries.
            if !self.is_flushing {
                if !self.host.replicas.next_read_round.rows.is_empty() {
                    self.read_checks.send_round(&mut self.host.read_check_view());
                }
                self.run_steps_that_record();
                self.admission.serve_blocked(&mut self.host.admission_view());
                self.snapshots.send_snapshots(&mut self.host.snapshot_view());
                self.host.log.evict(&self.host.cx, &mut self.host.replicas);
            }
            self.host.liveness().respond_to_requests();
        }
        if self.host.links.unresolved.has_new() {
            self.host.links.resolve_pending_peers(&mut self.host.cx);
        }
        if !self.checks.is_empty() {
            self.checks.advance(&mut self.host.check_view());
        }
        self.clean_up_failed();
        self.serve_readers();
        if !self.queries.is_empty() {
            self.queries.collect(&mut self.host.status_view());
        }
        let wal = &mut self.host.log.wal;
        let filling = wal.active_batch();
        let defers = may_defer_write
            && self.host.cx.phase == Phase::Running
            && !wal.is_idle()
            && wal.has_room()
            && !wal.is_batch_full();
        if !defers {
            wal.submit();
        }
        if self.host.log.wal.active_batch() != filling {
            self.admission.resume_recording(&mut self.host.cx, &mut self.host.replicas, &self.host.links);
        }
        self.host.log.meter.note_turn(&self.host.log.wal, self.host.cx.now);
        self.host.log.seal_at = if self.host.log.wal.wants_seal() {
            self.host.log.seal_at.or(Some(self.host.cx.now.after(SEAL_AFTER)))
        } else {
            None
        };
        self.host.log.poll_io(&mut self.host.cx);
        self.calls.end_turn(&mut self.host.call_view());
        self.host.links.flush(&mut self.host.cx.outputs);
        if self.host.replicas.proposals == 1 {
            self.host.share_lone_reply();
        }
        self.end_shutdown();
        self.host.cx.behind = false;
        if let Some(tracer) = &mut self.host.cx.tracer {
            tracer.note_turn_ended();
        }
        defers
    }

    /// Runs the steps of a turn that add records to the batch. Each step has its own share of the batch, so neither the entries
    /// of groups nor another step can starve it.
    #[inline(always)]
    fn run_steps_that_record(&mut self) {
        self.host.log.wal.select_share(Share::Replicas);
        self.host.log.record_losses();
        self.host.links.retired.record(&mut self.host.cx, &mut self.host.log);
        self.host.links.record_provisional(&mut self.host.log.wal);
        self.lifecycle.record_restarts(&self.host.cx, &self.host.replicas, &mut self.host.log);
        self.lifecycle.record_removals(&self.host.replicas, &mut self.host.log);
        self.host.log.wal.select_share(Share::Creations);
        self.lifecycle.create_in_bulk(&mut self.host.creation_view());
        self.lifecycle.record_creations(&self.host.replicas, &mut self.host.log);
        self.leadership.begin_campaigns(&mut self.host.campaign_view());
        if self.leadership.draining.has_work() {
            let begun = self.leadership.draining.hand_over(&mut self.host.handover_view());
            self.hold_proposals(self.host.cx.now, begun);
        }
        self.host.liveness().check_idle_groups();
        self.host.log.wal.select_share(Share::ReceivedSnapshots);
        for row in self.snapshots.receive_snapshots(&mut self.host.snapshot_view()) {
            self.host.readers.note_applied(&self.host.replicas, row);
        }
        self.host.log.wal.select_share(Share::Entries);
        if self.host.cx.config.replay_on_open {
            self.commits.resume(&mut self.host.cx, &mut self.host.replicas, &self.host.log.wal, &self.host.links);
            self.poll_groups();
            self.host.log.wal.select_share(Share::Replicas);
            self.commits.record(&self.host.replicas, &mut self.host.log);
        } else {
            self.poll_groups();
        }
        self.host.log.wal.select_share(Share::Moves);
        self.advance_moves();
        self.lifecycle.respond_to_replacements(&self.host.replicas, &mut self.host.links.outbox());
        self.host.log.wal.select_share(Share::Compactions);
        self.snapshots.compact_logs(&mut self.host.compaction_view());
        self.host.log.wal.select_share(Share::Immediate);
    }

    /// Continues everything that waited for a batch that is now durable.
    #[inline(never)]
    pub(in crate::core) fn continue_after_write(&mut self, now: Instant) {
        if let Some(failure) = self.host.log.wal.failure() {
            if self.host.cx.phase != Phase::Failed {
                let failure = failure.to_string();
                self.fail_log(now, Notice::WalFailed { core: self.host.cx.config.core, failure });
            }
            return;
        }
        let stable = self.host.log.wal.last_stable();
        if let Some(tracer) = &mut self.host.cx.tracer {
            tracer.note_stable(stable);
        }
        loop {
            self.host.deliver_receipts(stable);
            let Some(waiting) = self.host.log.durable.pop_stable(stable) else { return };
            match waiting {
                Waiting::Receipt(..) | Waiting::Acceptance(..) => unreachable!("these receipts were just removed"),
                Waiting::Message(row, held) => self.host.send_held(row, held),
                Waiting::Creation(creation) => self.create(now, *creation),
                Waiting::Reopening(row, recovered) => self.reopen(row, now, *recovered),
                Waiting::Removal(row, reply) => {
                    self.host.replicas.free.push(row);
                    self.host.cx.report(Event::GroupRemoved { group: self.host.replicas[row].raft.group() });
                    self.host.cx.answer(Answer::RemoveGroup(reply, Ok(())));
                }
                Waiting::Peer(link) => self.peer_recorded(now, link),
                Waiting::Retirement(reply) => self.host.cx.answer(Answer::CloseGroup(reply, Ok(()))),
                Waiting::Compacted(reply) => self.host.cx.answer(Answer::Compact(reply, Ok(()))),
                Waiting::Arrival(id) => self.lifecycle.arrival_recorded(&mut self.host.cx, id),
                Waiting::MovedIn(id) => self.lifecycle.moved_in(&mut self.host.cx, &self.host.log.wal, id),
                Waiting::MovedOut(group) => {
                    self.lifecycle.moved_out(&self.host.replicas, group);
                    self.run_move_steps();
                }
            }
        }
    }

    /// Serves log readers, up to the limit for one turn.
    fn serve_readers(&mut self) {
        if self.host.readers.is_idle() {
            return;
        }
        self.host.readers.reset_budget();
        while let Some(request) = self.host.readers.next_ready() {
            self.handle_request(self.host.cx.now, request);
        }
        self.host.readers.reset_budget();
    }
}
