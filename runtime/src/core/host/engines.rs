//! Submits work to engines and handles the results.

use super::Host;
use crate::core::context::Phase;
use crate::core::ids::Slot;
use crate::core::machine::engine::Fed;
use crate::core::operations::events::{report_members, report_news};

impl Host {
    pub(in crate::core) fn take_fed(&mut self, slot: Slot, fed: Fed) {
        let (now, applied) = (self.cx.now, self.replicas[slot].applied_index());
        let answered = if self.replicas[slot].runs() && self.cx.phase != Phase::Failed {
            self.replicas
                .update(&mut self.cx, &self.links, slot, |held, cx| {
                    Ok::<_, ()>(held.take_fed(now, fed, &mut cx.outputs))
                })
                .unwrap_or_default()
        } else {
            // The replica is paused for a move, and the move is waiting for this result.
            let answered = self.replicas[slot].take_fed(now, fed, &mut self.cx.outputs);
            self.replicas.count_waiting(slot);
            answered
        };
        if let Some(expires) = answered {
            self.cx.note_answered(expires);
        }
        self.readers.note_applied(&self.replicas, slot);
        report_members(&mut self.cx, &self.replicas, &mut self.links, slot, applied);
    }

    /// Submits a replica's pending work to its engine.
    pub(in crate::core) fn feed_engine(&mut self, slot: Slot) {
        let told = self.replicas[slot].told();
        let (now, bytes_max) = (self.cx.now, self.cx.config.apply_bytes_max);
        self.replicas[slot].feed_engine(now, slot, bytes_max, &self.cx.jobs, &mut self.cx.outputs);
        if self.replicas[slot].engine.as_ref().is_some_and(|engine| !engine.is_idle()) {
            self.watch.watch_replica(&mut self.replicas, slot);
        }
        report_news(&mut self.cx, &self.replicas, &mut self.links, slot, told);
    }
}
