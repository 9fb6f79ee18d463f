//! Combines the heartbeats between cores with the state of the log. Heartbeats report how far the first core's log is durable.

use super::Host;
use crate::core::port::Aggregate;
use raftyard_raft::Instant;

impl Host {
    /// Sends the heartbeats of one interval. Returns false if this core cannot write to its log, in which case its leaders have
    /// resigned.
    pub(in crate::core) fn send_heartbeats(&mut self, now: Instant) -> bool {
        self.links.reset_follow_ups();
        let Some(parts) = self.liveness().begin_interval(now) else { return false };
        self.log.advance_mark(&mut self.cx);
        self.liveness().submit_heartbeats(parts);
        true
    }

    /// Sends one frame to each peer node, with the heartbeats that all cores have submitted.
    pub(in crate::core) fn flush_heartbeats(&mut self) {
        let mark = self.log.mark(&self.cx);
        self.liveness().send_submitted(mark);
    }

    /// Handles heartbeat data from another core of this node.
    pub(in crate::core) fn handle_aggregate(&mut self, aggregate: Aggregate) {
        match aggregate {
            Aggregate::Submitted(parts) => self.liveness().take_submitted(parts),
            Aggregate::Heard { link, from, parts, mark, at } => {
                self.links.note_mark(from.node, mark);
                // The heartbeats may have waited while this core slept, which must not delay failure detection.
                self.liveness().receive_heartbeats(at, link, from, parts);
            }
            Aggregate::Carried => self.liveness().note_multiplexer_alive(),
            Aggregate::Wrote(batches) => self.log.note_other_log(batches),
        }
    }
}
