//! Crashes a node after it has acknowledged a snapshot but before the snapshot is durable. This happens during the storm, and
//! once after it. After the storm there are no more leader changes to hide the loss, so the leader must detect it.

use crate::world::{Event, World};
use std::time::Duration;

impl World {
    /// Called when a node has replaced a log with a snapshot. May crash the node before that is durable.
    pub(crate) fn lose_snapshot(&mut self, node: usize) {
        let last = !self.in_storm && std::mem::take(&mut self.may_lose_snapshot);
        let lost = last || self.in_storm && self.rng.chance(10);
        if !lost {
            return;
        }
        self.coverage.record(if last { "snapshot lost after the storm" } else { "snapshot lost" });
        // Stall the disk long enough for the acknowledgement to reach the leader.
        let pause = self.rng.micros(1_500, 4_000);
        self.nodes[node].stalled_until = self.now.after(pause + Duration::from_millis(1));
        self.log(|_| format!("node {} crashes before the snapshot is durable", node + 1));
        let incarnation = self.nodes[node].incarnation;
        self.after(pause, Event::Kill { node, incarnation });
    }
}
