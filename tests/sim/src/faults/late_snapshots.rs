//! Delays a snapshot until its group has a new leader. The receiver has seen a later term by then, so the snapshot is stale.
//!
//! Two frames would end the transfer before the receiver offers the snapshot to its replica: the abort from the deposed leader,
//! and the new leader's request for a berth. They are usually delayed too.

use crate::network::{kind, snapshot_begin};
use crate::world::{Event, World};
use raftyard_raft::{GroupId, Instant};
use raftyard_runtime::wire::FrameKind;
use std::time::Duration;

/// How long the receiver may need to record a snapshot after its last chunk has arrived.
const RECORDING_TIME: Duration = Duration::from_millis(40);

/// The snapshot that was delayed most recently.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LateSnapshot {
    group: GroupId,
    connection: usize,
    receiver: usize,
    complete_at: Instant,
}

impl World {
    /// If the frame announces a snapshot, sometimes delays the rest of it and makes the leader hand over in the meantime.
    pub(crate) fn delay_snapshot(&mut self, connection: usize, side: usize, frame: &[u8]) {
        // A request for a berth has the same kind of frame, but no snapshot follows it if the leader is deposed.
        let Some(begin) = snapshot_begin(frame).filter(|begin| self.in_storm && !begin.is_request()) else { return };
        if !self.rng.chance(35) {
            return;
        }
        self.coverage.record("snapshot late");
        let ends = self.net.connections[connection].ends;
        let (leader, receiver) = (ends[1 - side].node, ends[side].node);
        let delay = self.rng.micros(20_000, 120_000);
        self.net.hold(self.now, connection, side, delay);
        let complete_at = self.now.after(delay + RECORDING_TIME);
        let is_protected = self.rng.chance(75);
        self.late_snapshot =
            is_protected.then_some(LateSnapshot { group: begin.group, connection, receiver, complete_at });
        let wait = self.rng.micros(500, 10_000);
        self.after(wait, Event::HandOver { leader, group: begin.group, not_to: receiver });
    }

    /// If the frame would end the transfer of the late snapshot, holds the connection until that snapshot is complete. Call this
    /// before the frame is sent.
    pub(crate) fn protect_late_snapshot(&mut self, connection: usize, side: usize, frame: &[u8]) {
        let Some(late) = self.late_snapshot.filter(|late| self.now < late.complete_at) else { return };
        if connection == late.connection {
            if kind(frame) == FrameKind::SnapshotAbort as u8 {
                self.coverage.record("snapshot abort late");
                self.net.hold(self.now, connection, side, RECORDING_TIME);
            }
        } else if self.net.connections[connection].ends[side].node == late.receiver
            && snapshot_begin(frame).is_some_and(|begin| begin.group == late.group)
        {
            self.coverage.record("rival snapshot late");
            self.net.hold(self.now, connection, side, late.complete_at.since(self.now));
        }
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
