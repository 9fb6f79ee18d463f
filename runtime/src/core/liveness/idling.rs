//! Finds out when a coalesced group that has changed is idle again.
//!
//! A group that is written frequently is checked once per heartbeat interval, because its next append probably carries the commit
//! index. A group that is written rarely is checked as soon as its write has completed, while its replicas are still in the CPU
//! caches. The check also stands in for the group's deadlines, so that such a write needs no timer.

use super::{Heartbeats, Liveness};
use crate::core::context::Context;
use crate::core::group::ReplicaTable;
use crate::core::group::prefetch::PREFETCH_MAX;
use crate::core::group::replica::coalescing::HeartbeatListing;
use crate::core::ids::Row;
use raftyard_raft::{Instant, LogIndex, Role};

/// How often per interval the core checks for groups that may have become idle.
const IDLE_CHECKS: u32 = 8;
/// The core checks earlier if this many groups are due. A follower's core visits the groups of a frame several times in one turn,
/// so they should fit into its cache.
pub(super) const IDLE_BATCH: usize = 64;
/// A group counts as rarely written if this many intervals have started since its last check.
const RARE_INTERVALS: u16 = 2;
/// A check that has waited for this many intervals no longer stands in for deadlines.
const OVERDUE_INTERVALS: u32 = 2;

/// A coalesced group that changed at `since`, when its log ended at `last`.
#[derive(Clone, Copy, Debug)]
pub(super) struct IdleCheck {
    since: Instant,
    row: Row,
    last: LogIndex,
}

impl IdleCheck {
    /// The time by which the group's deadlines are scheduled again, either by the check or by the heartbeat that finds it overdue.
    fn latest(&self, cx: &Context) -> Instant {
        self.since.after(cx.config.heartbeat_interval.saturating_mul(OVERDUE_INTERVALS + 1))
    }

    fn is_due(&self, cx: &Context) -> bool {
        self.since.after(cx.config.heartbeat_interval) <= cx.now
    }

    /// Whether a rarely written group has completed its write, or there is no reason to wait for that any longer.
    fn is_ready(&self, cx: &Context, replicas: &ReplicaTable) -> bool {
        let replica = &replicas[self.row];
        let is_complete = !replica.is_dirty() && replica.proposals() == 0 && replica.raft.needed_by_none() >= self.last;
        is_complete || replica.raft.last().index != self.last || self.is_due(cx)
    }
}

impl Heartbeats {
    /// Queues a coalesced group that has changed for a check.
    pub(super) fn queue_idle_check(&mut self, cx: &Context, replicas: &mut ReplicaTable, row: Row) {
        let replica = &mut replicas[row];
        let check = IdleCheck { since: cx.now, row, last: replica.raft.last().index };
        let is_rare = (self.intervals as u16).wrapping_sub(replica.coalescing().checked_in) >= RARE_INTERVALS;
        let list = if is_rare && replica.raft.role() == Role::Leader { &mut self.woken } else { &mut self.idling };
        list.push_back(check);
        replica.join_heartbeat_list(HeartbeatListing::Later);
        replicas.defer_deadlines(row, check.latest(cx));
    }
}

impl Liveness<'_> {
    /// Checks the coalesced groups that may have become idle, and sends their commit indexes to the followers that do not know
    /// them yet. Runs several times per interval to keep turns short.
    pub(in crate::core) fn check_idle_groups(&mut self) {
        let Heartbeats { idling, woken, idle_at, .. } = &*self.heartbeats;
        let is_time = self.cx.now >= *idle_at
            || idling.get(IDLE_BATCH - 1).is_some_and(|check| check.is_due(self.cx))
            || woken.len() >= IDLE_BATCH
                && [0, IDLE_BATCH - 1].into_iter().all(|at| woken[at].is_ready(self.cx, self.replicas));
        // A follower treats a coalescing request as a heartbeat, so a core that cannot write must send neither.
        if !is_time || self.is_stalled {
            return;
        }
        self.heartbeats.idle_at = self.cx.now.after(self.cx.config.heartbeat_interval / IDLE_CHECKS);
        self.check_woken();
        self.check_idling();
        for pairing_index in 0..self.heartbeats.pairings.len() {
            self.send_requests(pairing_index);
            self.send_notices(pairing_index);
        }
    }

    /// Checks the rarely written groups, up to the first group whose write is still in flight.
    fn check_woken(&mut self) {
        for looked in 0..self.heartbeats.woken.len() {
            if looked % PREFETCH_MAX == 0 {
                self.replicas.prefetch(self.heartbeats.woken.iter().map(|check| check.row));
            }
            let next = self.heartbeats.woken.pop_front_if(|check| check.is_ready(self.cx, self.replicas));
            let Some(check) = next else { return };
            self.run_check(check, |this, row| {
                let replica = &this.replicas[row];
                if replica.runs() && !replica.raft.is_waiting() && this.announce_commit(row) {
                    this.unlist(row);
                    this.note_idle(row);
                } else if check.is_due(this.cx) && !this.replicas[row].is_replicating_since(check.last) {
                    this.heartbeat_group(this.cx.now, row);
                } else {
                    this.unlist(row);
                    this.heartbeats.queue_for_heartbeat(this.cx, this.replicas, row);
                }
            });
        }
    }

    /// Checks the groups that have been listed for an interval. A continuously written group needs neither a notice nor a request.
    fn check_idling(&mut self) {
        for looked in 0..self.heartbeats.idling.len() {
            if looked % PREFETCH_MAX == 0 {
                let due = self.heartbeats.idling.iter().take_while(|check| check.is_due(self.cx));
                self.replicas.prefetch(due.map(|check| check.row));
            }
            let Some(check) = self.heartbeats.idling.pop_front_if(|check| check.is_due(self.cx)) else { return };
            self.run_check(check, |this, row| {
                let replica = &this.replicas[row];
                if replica.is_replicating_since(check.last) {
                    let last = replica.raft.last().index;
                    this.heartbeats.idling.push_back(IdleCheck { since: this.cx.now, row, last });
                } else {
                    this.heartbeat_group(this.cx.now, row);
                }
            });
        }
    }

    /// Runs `examine` unless the check is stale, and then schedules the deadlines for which the check has stood in.
    #[inline(always)]
    fn run_check(&mut self, check: IdleCheck, examine: impl FnOnce(&mut Self, Row)) {
        let was_deferred = self.replicas.end_deferral(check.row, check.latest(self.cx));
        if self.replicas[check.row].coalescing().listed == HeartbeatListing::Later {
            examine(self, check.row);
        }
        if was_deferred {
            self.replicas.schedule(check.row);
        }
    }

    /// Schedules the deadlines of the groups whose checks are overdue. A core makes no checks while its disk is stalled or it is
    /// shutting down, but requests must still time out.
    pub(super) fn schedule_overdue(&mut self) {
        let patience = self.cx.config.heartbeat_interval.saturating_mul(OVERDUE_INTERVALS);
        for list in [&self.heartbeats.woken, &self.heartbeats.idling] {
            for check in list.iter().take_while(|check| self.cx.now.since(check.since) >= patience) {
                if self.replicas.end_deferral(check.row, check.latest(self.cx)) {
                    self.replicas.schedule(check.row);
                }
            }
        }
    }

    /// Takes a group off its list, because it is being checked.
    pub(super) fn unlist(&mut self, row: Row) {
        self.replicas[row].leave_heartbeat_list(self.heartbeats.intervals);
    }

    /// Frees the memory that a group needs only while it is written.
    pub(super) fn note_idle(&mut self, row: Row) {
        let raft = &mut self.replicas[row].raft;
        raft.shrink_to_fit();
        self.cx.counters.groups_settled += u64::from(raft.role() == Role::Leader);
    }
}
