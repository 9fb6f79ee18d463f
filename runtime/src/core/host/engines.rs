//! Submits work to engines and handles the results.

use super::Host;
use crate::core::context::Phase;
use crate::core::ids::Slot;
use crate::core::machine::engine::EngineResult;
use crate::core::operations::events::{report_changes, report_members};

impl Host {
    pub(in crate::core) fn handle_engine_result(&mut self, slot: Slot, result: EngineResult) {
        let (now, applied) = (self.cx.now, self.replicas[slot].applied_index());
        if !result.entries.is_empty() {
            self.cx.latencies.applies.record(now.since(result.submitted_at));
        }
        let answered = if self.replicas[slot].runs() && self.cx.phase != Phase::Failed {
            self.replicas
                .update(&mut self.cx, &self.links, slot, |replica, cx| {
                    Ok::<_, ()>(replica.handle_engine_result(now, result, &mut cx.outputs))
                })
                .unwrap_or_default()
        } else {
            // The replica is paused for a move, and the move is waiting for this result.
            let answered = self.replicas[slot].handle_engine_result(now, result, &mut self.cx.outputs);
            self.replicas.count_waiting(slot);
            answered
        };
        if let Some(completed) = answered {
            self.replicas[slot].note_completed(&mut self.cx, completed);
        }
        self.readers.note_applied(&self.replicas, slot);
        report_members(&mut self.cx, &self.replicas, &mut self.links.messages(), slot, applied);
    }

    /// Submits a replica's pending work to its engine.
    pub(in crate::core) fn feed_engine(&mut self, slot: Slot) {
        let notified = self.replicas[slot].notified();
        let (now, bytes_max) = (self.cx.now, self.cx.config.apply_bytes_max);
        self.replicas[slot].feed_engine(now, slot, bytes_max, &self.cx.jobs, &mut self.cx.outputs);
        if self.replicas[slot].engine.as_ref().is_some_and(|engine| !engine.is_idle()) {
            self.watch.watch_replica(&mut self.replicas, slot);
        }
        report_changes(&mut self.cx, &self.replicas, &mut self.links.messages(), slot, notified);
    }
}
