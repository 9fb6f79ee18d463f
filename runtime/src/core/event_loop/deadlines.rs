//! Handles expired deadlines: the work of each heartbeat interval, and the timeouts of replicas.

use super::Core;
use crate::core::context::Phase;
use raftyard_raft::{GroupId, Instant};

/// Maximum number of deadlines handled per turn. The rest are handled in the next turn.
const DUE_MAX: usize = 4096;

impl Core {
    pub(in crate::core) fn handle_deadline(&mut self, now: Instant) {
        if self.host.is_over() {
            return;
        }
        let heartbeat = self.host.heartbeats.next <= now;
        if heartbeat {
            self.host.heartbeats.next = self.host.heartbeat_after(now);
        }
        if self.host.cx.phase == Phase::Failed {
            // A core whose log failed still sends the heartbeats of the node's other cores. Its connections are checked
            // only when one is due.
            self.host.links.handle_deadline(now, &mut self.host.cx.outputs);
            if heartbeat {
                self.host.flush_heartbeats();
            }
            return;
        }
        if self.host.log.seal_at.take_if(|at| *at <= now).is_some() {
            self.host.log.wal.seal();
        }
        self.snapshots.retry_disk(&mut self.host, now);
        self.snapshots.handle_transfer_deadline(&mut self.host, now);
        self.host.links.handle_deadline(now, &mut self.host.cx.outputs);
        if heartbeat {
            let handed_over = self.host.sample_replicas();
            self.hold_proposals(now, handed_over);
            self.durability.handle_heartbeat(&mut self.host);
            if self.host.send_heartbeats(now) {
                self.hand_over_leaderships(now);
            }
            self.host.flush_heartbeats();
            self.lifecycle.request_replacements(&mut self.host, now);
            self.lifecycle.ask_for_failed(&mut self.host, now);
            self.lifecycle.expire_refills(&mut self.host, now);
            self.lifecycle.expire_moves(&mut self.host, now);
            self.conflicts.expire(&self.host);
            self.lifecycle.expire_engine_waits(&mut self.host);
            self.admission.handle_heartbeat(now);
            self.host.drop_forgotten_snapshots(now);
            self.host.meet_wanted();
            self.host.forget_unnamed();
        }
        // Unread input may contain messages or heartbeats from a leader. While there is unread input, deadlines are delayed by
        // one election timeout, so that elections do not depose live leaders.
        let grace = if self.host.cx.behind { self.host.cx.settings.election_timeout_min.as_nanos() } else { 0 };
        let due = Instant(now.0.saturating_sub(u64::try_from(grace).unwrap_or(u64::MAX)));
        for _ in 0..DUE_MAX {
            let Some(slot) = self.host.groups.deadlines.pop_due(due) else { break };
            if self.host.is_at_rest(slot) {
                continue;
            }
            self.host.update_due(slot, |host| {
                self.leadership.handle_replica_deadline(host, now, slot);
                host.groups[slot].expire(now, &mut host.cx.outputs);
            });
        }
    }

    /// Transfers leadership to the groups' preferred leaders.
    fn hand_over_leaderships(&mut self, now: Instant) {
        self.leadership.update_draining(&mut self.host);
        let begun = self.leadership.balance(&mut self.host, now);
        self.hold_proposals(now, begun);
    }

    /// Holds proposals to groups whose leadership transfers have started, until the new leaders are known.
    pub(super) fn hold_proposals(&mut self, now: Instant, groups: Vec<GroupId>) {
        let until = now.after(self.host.cx.settings.election_timeout_max);
        groups.into_iter().for_each(|group| self.admission.hold(group, until));
    }
}
