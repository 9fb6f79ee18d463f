//! Delays a snapshot until its group has a new leader. The receiver has seen a later term by then, so the snapshot is stale.

use crate::network::snapshot_begin;
use crate::world::{Event, World};
use raftyard_raft::GroupId;

impl World {
    /// If the frame announces a snapshot, sometimes delays the rest of it and makes the leader hand over in the meantime.
    pub(crate) fn delay_snapshot(&mut self, connection: usize, side: usize, frame: &[u8]) {
        let Some(begin) = snapshot_begin(frame).filter(|_| self.in_storm) else { return };
        if !self.rng.chance(25) {
            return;
        }
        self.coverage.record("snapshot late");
        let ends = self.net.connections[connection].ends;
        let (leader, replica) = (ends[1 - side].node, ends[side].node);
        let delay = self.rng.micros(20_000, 120_000);
        self.net.hold(self.now, connection, side, delay);
        let wait = self.rng.micros(500, 10_000);
        self.after(wait, Event::HandOver { leader, group: begin.group, not_to: replica });
    }

    /// Asks a leader to hand over to a random replica other than the one on `not_to`.
    pub(crate) fn hand_over(&mut self, leader: usize, group: GroupId, not_to: usize) {
        let others = self.replicas(group).map(|(node, _)| node).filter(|&node| node != leader && node != not_to);
        let others: Vec<usize> = others.collect();
        if let Some(to) = self.rng.pick(&others) {
            self.transfer_to(group, leader, to);
        }
    }
}
