//! Slows down the writers of a group if one of its members advances, but falls further and further behind.
//!
//! A leader compares its peers' positions once per *period*, which is the stall timeout. A peer's position covers both
//! its log and its state machine. A throttle limits a rate and never waits for an acknowledgement, so a peer that fails
//! cannot stop the writers. Only the groups of a store with a [`Gauge`](crate::store::Gauge) are throttled.

use crate::core::context::Context;
use crate::core::group::ReplicaTable;
use crate::core::group::lagging::Throttle;
use crate::core::ids::Row;
use raftyard_raft::{GroupId, Instant, LogIndex, Peer, ReplicaId, Role, Term};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// A peer must lose ground in this many periods in a row. It may have been running for only a part of the first one.
const LOSING_PERIODS_MIN: u32 = 2;
/// A peer that is this many times slower than the unthrottled writers is degraded, and the writers leave it behind.
const SLOWDOWN_MAX: u64 = 8;
/// The writers leave one in this many parts of a peer's rate unused, so that the peer catches up.
const HEADROOM_DIVISOR: u64 = 8;
/// A group may always append this many entries per period.
const ENTRIES_MIN: u64 = 4;

/// The state of the active groups that a core leads, at the start of the current period.
#[derive(Debug, Default)]
pub(super) struct Throttling {
    started: Instant,
    groups: BTreeMap<(GroupId, Term), Sample>,
}

#[derive(Debug)]
struct Sample {
    commit: LogIndex,
    positions: Vec<(ReplicaId, LogIndex)>,
    limiter: Limiter,
}

/// Chooses the rate of one group.
#[derive(Clone, Copy, Debug, Default)]
struct Limiter {
    losing_periods: u32,
    /// The entries per period before the throttle has started.
    unthrottled: u64,
}

impl Throttling {
    /// Ends the period if that is due. `active` has the replicas that have had work since the last heartbeat.
    pub(super) fn review(&mut self, cx: &Context, replicas: &mut ReplicaTable, active: &VecDeque<Row>) {
        let period = cx.now.since(self.started);
        let Some(gauge) = cx.jobs.gauge().filter(|_| period >= cx.stall_timeout()) else { return };

        // The time for which the core was idle must not lower a peer's rate.
        let period_max = cx.stall_timeout().saturating_mul(2);
        let period = period.min(period_max);

        self.started = cx.now;
        let earlier = std::mem::take(&mut self.groups);
        let known = earlier.keys().filter_map(|(group, _)| replicas.index.get(group));
        let rows: BTreeSet<Row> = known.chain(active).copied().collect();
        replicas.lagging.start_period(cx.now.after(period_max));

        for row in rows {
            let raft = &replicas[row].raft;
            if !replicas[row].runs() || raft.role() != Role::Leader || gauge.is_exempt(raft.group()) {
                continue;
            }

            let key = (raft.group(), raft.term());
            let last = raft.last().index;
            let mut sample = Sample::of(replicas, row);

            if let Some(before) = earlier.get(&key) {
                let committed = sample.commit.0.saturating_sub(before.commit.0);
                let advances = sample.advances_since(before);
                if !advances.is_empty() {
                    replicas.lagging.note_catching_up(row);
                } else if committed == 0 {
                    continue;
                }

                sample.limiter = before.limiter;
                if let Some(entries) = sample.limiter.next_quota(committed, &advances) {
                    replicas.lagging.throttle(row, Throttle { since: cx.now, last, entries, period });
                }
            }
            self.groups.insert(key, sample);
        }
    }
}

impl Sample {
    fn of(replicas: &ReplicaTable, row: Row) -> Sample {
        let raft = &replicas[row].raft;
        let position = |peer: Peer| {
            let report = replicas.lagging.report(row, peer.member.replica);
            (peer.member.replica, report.map_or(peer.matched, |report| report.applied.min(peer.matched)))
        };

        let positions = raft.peers().filter(|peer| !peer.needs_snapshot).map(position).collect();
        Sample { commit: raft.commit(), positions, limiter: Limiter::default() }
    }

    /// For each peer that advances but lags by more than a period, the number of entries by which it has advanced.
    fn advances_since(&self, before: &Sample) -> Vec<u64> {
        let lagging = self.positions.iter().filter(|(_, position)| *position < before.commit);
        let advances = lagging.filter_map(|(replica, position)| {
            let (_, earlier) = before.positions.iter().find(|(other, _)| other == replica)?;
            (position > earlier).then(|| position.0 - earlier.0)
        });

        advances.collect()
    }
}

impl Limiter {
    /// Returns how many entries the group may append in the next period, or `None` if there is no limit.
    fn next_quota(&mut self, committed: u64, advances: &[u64]) -> Option<u64> {
        let is_throttled = self.losing_periods >= LOSING_PERIODS_MIN;
        if !is_throttled {
            self.unthrottled = committed;
        }

        let sound = advances.iter().copied().filter(|entries| entries.saturating_mul(SLOWDOWN_MAX) >= self.unthrottled);
        let Some(slowest) = sound.min().filter(|entries| is_throttled || *entries <= committed) else {
            self.losing_periods = 0;
            return None;
        };

        // The rate at most halves, because the peer may have failed during the period.
        let quota = (slowest - slowest / HEADROOM_DIVISOR).max(committed / 2).max(ENTRIES_MIN);
        self.losing_periods = self.losing_periods.saturating_add(1);
        (self.losing_periods >= LOSING_PERIODS_MIN).then_some(quota)
    }
}
