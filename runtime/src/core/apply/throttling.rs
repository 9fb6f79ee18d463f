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
/// A peer may advance in rare, large steps, for example if many groups share a slow link. A measurement waits at most
/// this many periods for the next step of a peer that responds.
const PERIODS_MAX: u64 = 8;
/// A group may always append this many entries per period.
const ENTRIES_MIN: u64 = 4;

/// The state of the active groups that a core leads, at the start of their current measurements.
#[derive(Debug, Default)]
pub(super) struct Throttling {
    started: Instant,
    groups: BTreeMap<(GroupId, Term), Sample>,
}

#[derive(Debug, Default)]
struct Sample {
    commit: LogIndex,
    positions: Vec<(ReplicaId, LogIndex)>,
    /// The number of periods that have ended since.
    periods: u64,
    is_catching_up: bool,
    limiter: Limiter,
}

/// Chooses the rate of one group.
#[derive(Clone, Copy, Debug, Default)]
struct Limiter {
    losing_periods: u32,
    /// The entries per period before the throttle has started.
    unthrottled: u64,
    /// How many entries the group may append per period, or `None` if there is no limit.
    quota: Option<u64>,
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
        let mut earlier = std::mem::take(&mut self.groups);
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
            let responds = |id| raft.peers().any(|peer| peer.member.replica == id && cx.now.since(peer.acked) < period);

            let current = Sample::of(replicas, row);
            let next = match earlier.remove(&key) {
                Some(before) => before.end_period(current, responds),
                None => Some(current),
            };
            let Some(sample) = next else { continue };

            if sample.is_catching_up {
                replicas.lagging.note_catching_up(row);
            }
            if let Some(entries) = sample.limiter.quota {
                replicas.lagging.throttle(row, Throttle { since: cx.now, last, entries, period });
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
        Sample { commit: raft.commit(), positions, ..Sample::default() }
    }

    /// Returns the sample for the next period, or `None` if the group is idle.
    fn end_period(mut self, current: Sample, responds: impl Fn(ReplicaId) -> bool) -> Option<Sample> {
        self.periods += 1;
        let is_between_steps = self.lagging(&current).any(|(replica, entries)| entries == 0 && responds(replica));
        if is_between_steps && self.periods < PERIODS_MAX {
            return Some(self);
        }

        let committed = current.commit.0.saturating_sub(self.commit.0).div_ceil(self.periods);
        let rates = self.lagging(&current).map(|(_, entries)| entries.div_ceil(self.periods));
        let advances: Vec<u64> = rates.filter(|entries| *entries > 0).collect();
        self.limiter.update(committed, &advances);

        let is_catching_up = !advances.is_empty();
        (is_catching_up || committed > 0).then_some(Sample { is_catching_up, limiter: self.limiter, ..current })
    }

    /// The peers that still lack entries of this sample, each with the number of entries by which it has advanced.
    fn lagging(&self, current: &Sample) -> impl Iterator<Item = (ReplicaId, u64)> {
        let lagging = current.positions.iter().filter(|(_, position)| *position < self.commit);

        lagging.filter_map(|(replica, position)| {
            let (_, earlier) = self.positions.iter().find(|(other, _)| other == replica)?;
            Some((*replica, position.0.saturating_sub(earlier.0)))
        })
    }
}

impl Limiter {
    /// The arguments are the entries per period of the group, and of its lagging peers.
    fn update(&mut self, committed: u64, advances: &[u64]) {
        let is_throttled = self.quota.is_some();
        if !is_throttled {
            self.unthrottled = committed;
        }

        let sound = advances.iter().copied().filter(|entries| entries.saturating_mul(SLOWDOWN_MAX) >= self.unthrottled);
        let Some(slowest) = sound.min().filter(|entries| is_throttled || *entries <= committed) else {
            *self = Limiter::default();
            return;
        };

        // The rate at most halves, because the peer may have failed during the period.
        let quota = (slowest - slowest / HEADROOM_DIVISOR).max(committed / 2).max(ENTRIES_MIN);
        self.losing_periods = self.losing_periods.saturating_add(1);
        self.quota = (self.losing_periods >= LOSING_PERIODS_MIN).then_some(quota);
    }
}
