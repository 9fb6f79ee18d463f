//! Ambushes a leader that returns from a partition. The followers' promises are about to expire, and a rival campaigns just as
//! the cores agree to coalesce the group's heartbeats again. That agreement is not a promise, so the leader must not rely on it.

use crate::faults::ambush::{Ambush, Trap};
use crate::network::kind;
use crate::world::{Event, World};
use raftyard_raft::{GroupId, Instant};
use raftyard_runtime::wire::{CoreHeartbeat, Frame, FrameKind};
use std::time::Duration;

/// A leader that has reconnected, and the time until which the ambush may be triggered.
pub(crate) type ReturningLeader = Option<(Ambush, Instant)>;

impl World {
    /// Suspends the requests to the group, and schedules the isolation of its leader.
    pub(crate) fn prepare_return(&mut self, ambush: Ambush) {
        self.clients.pause_requests(ambush.group, self.now.after(Duration::from_millis(400)));
        self.after(Duration::from_millis(60), Event::Ambush { ambush });
    }

    pub(crate) fn isolate_leader(&mut self, ambush: Ambush) {
        self.cut_off(ambush.leader);
        let absence = self.rng.micros(210_000, 290_000);
        self.after(absence, Event::Ambush { ambush: Ambush { trap: Trap::Return, ..ambush } });
    }

    /// Reconnects the leader over new connections.
    pub(crate) fn reconnect_leader(&mut self, ambush: Ambush) {
        self.heal_network();
        for connection in self.net.of_node(ambush.leader) {
            self.reset(connection);
        }
        self.returning_leader = Some((ambush, self.now.after(Duration::from_millis(250))));
    }

    /// Waits for the leader's request to coalesce with a follower. The rival then campaigns, and that follower is cut off from
    /// the leader right after its reply.
    pub(crate) fn watch_returning_leader(&mut self, from: usize, to: usize, frame: &[u8]) {
        let Some((ambush, until)) = self.returning_leader else { return };
        let Ambush { group, leader, rival, .. } = ambush;
        if self.now >= until || !self.in_storm {
            self.returning_leader = None;
        } else if from == leader && to != rival && requests_coalescing_by_range(frame, group) {
            self.returning_leader = None;
            self.coverage.record("rival as a leader returns");
            self.log(|_| format!("node {} campaigns in group {group} while node {} returns", rival + 1, leader + 1));
            self.net.blocked.extend([(leader, rival), (rival, leader)]);
            self.after(Duration::ZERO, Event::Campaign { node: rival, group });
            let apart = Ambush { trap: Trap::Separate, rival: to, ..ambush };
            self.after(Duration::from_millis(5), Event::Ambush { ambush: apart });
            let long = self.now.after(Duration::from_millis(400));
            self.clients.pause_requests(group, self.now);
            self.clients.focus_on(group, long);
            self.after(Duration::from_millis(400), Event::HealNetwork);
        }
    }

    /// Cuts the follower off from the leader after it has replied.
    pub(crate) fn separate_follower(&mut self, ambush: Ambush) {
        let Ambush { leader, rival, .. } = ambush;
        self.net.blocked.extend([(leader, rival), (rival, leader)]);
    }
}

/// Whether a frame asks to coalesce a range that includes the group. Such a request does not name the group, and so carries no
/// heartbeat for it.
fn requests_coalescing_by_range(frame: &[u8], group: GroupId) -> bool {
    if kind(frame) != FrameKind::CoalesceRequest as u8 {
        return false;
    }
    let frame = Frame::parse(frame, usize::MAX).ok().flatten();
    let heartbeat = frame.and_then(|(frame, _)| CoreHeartbeat::read(frame.body).ok()).unwrap_or_default();
    heartbeat.buckets.iter().any(|bucket| (bucket.first..=bucket.last).contains(&group))
}
