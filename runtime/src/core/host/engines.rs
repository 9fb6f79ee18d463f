//! Submits work to engines and handles the results.

use super::Host;
use crate::core::context::Phase;
use crate::core::ids::Row;
use crate::core::machine::engine::EngineWork;
use crate::core::machine::shared_reply::SharedReply;
use crate::core::operations::events::{report_changes, report_members};
use crate::core::port::Output;
use crate::core::throughput::Tick;

impl Host {
    /// Handles the result of a successful job.
    #[inline]
    pub(in crate::core) fn handle_engine_result(&mut self, mut work: Box<EngineWork>) {
        let (now, row) = (self.cx.now, work.row);
        let replica = &mut self.replicas[row];
        let (applied, is_quiet) = (replica.applied_index(), replica.engine().is_some_and(|engine| engine.is_quiet()));
        if !work.entries.is_empty() {
            self.cx.latencies.applies.record(now.since(work.submitted_at));

            let ticks = Tick::of(now).since(Tick::of(work.submitted_at));
            if !self.cx.targets.is_fast(ticks) {
                replica.note_slow_job(&mut self.cx, &work, ticks);
            }
        }
        let needs_poll = (!is_quiet || self.watch.has_takeovers()) && replica.runs() && self.cx.phase != Phase::Failed;
        let answered = if needs_poll {
            self.replicas
                .update(&mut self.cx, &self.links, row, |replica, cx| {
                    Ok::<_, ()>(replica.handle_engine_result(now, &mut work, &mut cx.outputs))
                })
                .unwrap_or_default()
        } else {
            // Either nothing else waits for this result, or the replica is paused for a move that waits for it.
            let answered = replica.handle_engine_result(now, &mut work, &mut self.cx.outputs);
            self.replicas.count_waiting(row);
            answered
        };
        if work.reply.take().is_none()
            && let Some(tracer) = &self.cx.tracer
        {
            tracer.note_applied_up_to(&self.replicas[row].raft, applied, work.applied);
        }
        // A follower's entries came from the reader's pool.
        let is_recycled = !work.needs_responses;
        work.entries.drain(..).filter(|_| is_recycled).for_each(|entry| self.links.reader.recycle(entry.data));
        if work.other.is_some() {
            self.cx.jobs.discard_other_work(&mut work);
        }
        self.cx.jobs.reuse(work);
        if let Some(completed) = answered {
            self.replicas[row].note_completed(&mut self.cx, completed);
        }
        self.readers.note_applied(&self.replicas, row);
        report_members(&mut self.cx, &self.replicas, &mut self.links.outbox(), row, applied);
    }

    /// Lets a job of this turn respond to the core's only proposal. A busy core is awake anyway, so its jobs save the
    /// allocations.
    #[inline(never)]
    pub(in crate::core) fn share_lone_reply(&mut self) {
        let Some(mut work) = self.cx.jobs.awaited_work() else { return };
        let [entry] = &work.entries[..] else { return };

        // The job must not overtake the answer to an earlier proposal.
        let has_answers = self.cx.outputs.iter().any(|output| matches!(output, Output::Answer(_)));
        let is_current = work.cell.as_ref().is_some_and(|cell| self.replicas.expects_result_from(work.row, cell));
        if has_answers || !is_current || work.reply.is_some() {
            return;
        }

        let Some(reply) = self.replicas[work.row].reply_for(entry.position()) else { return };
        if let Some(tracer) = &self.cx.tracer {
            tracer.stamp_response(work.group, entry.index, reply);
        }
        work.reply = Some(SharedReply::new(reply));
    }

    /// Submits a replica's pending work to its engine.
    pub(in crate::core) fn feed_engine(&mut self, row: Row) {
        let notified = self.replicas[row].notified();
        self.replicas[row].feed_engine(self.cx.now, row, &self.cx.config, &self.cx.jobs, &mut self.cx.outputs);
        if self.replicas[row].engine().is_some_and(|engine| !engine.is_idle()) {
            self.watch.watch_replica(&mut self.replicas, row);
        }
        report_changes(&mut self.cx, &self.replicas, &mut self.links.outbox(), row, notified);
    }
}
