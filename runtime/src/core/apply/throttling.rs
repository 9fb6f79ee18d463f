//! Slows down the writers of a group if no majority of its voters keeps up. A minority is left behind.
//!
//! A leader compares its peers' positions once per *period*, which is the stall timeout. A peer's position covers both
//! its log and its state machine. A throttle limits a rate and never waits for an acknowledgement, so a peer that fails
//! cannot stop the writers. Only the groups of a store with a [`Gauge`](crate::store::Gauge) are throttled.

use crate::core::context::Context;
use crate::core::group::ReplicaTable;
use crate::core::group::lagging::Throttle;
use crate::core::ids::Row;
use raftyard_raft::{Configuration, GroupId, Instant, LogIndex, Peer, ReplicaId, Role, Term};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// The majority must lose ground in this many periods in a row. A peer may have run for only a part of the first one.
const LOSING_PERIODS_MIN: u32 = 2;
/// The writers do not follow a majority that is this many times slower than they were. Its stores are degraded.
const SLOWDOWN_MAX: u64 = 8;
/// The writers leave one in this many parts of the majority's rate unused, so that it catches up.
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
    /// Whether a lagging peer gains ground, or will do so because of the throttle.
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
                Some(before) => before.end_period(current, raft.configuration(), responds),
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

        // Admission control already limits the writers to the leader's speed, so the leader counts as current.
        let peers = raft.peers().filter(|peer| !peer.needs_snapshot).map(position);
        let positions = peers.chain([(raft.replica(), raft.commit())]).collect();
        Sample { commit: raft.commit(), positions, ..Sample::default() }
    }

    /// Returns the sample for the next period, or `None` if the group is idle.
    fn end_period(
        mut self,
        current: Sample,
        members: &Configuration,
        responds: impl Fn(ReplicaId) -> bool,
    ) -> Option<Sample> {
        self.periods += 1;

        let keeps_up = |id| current.positions.iter().any(|(other, position)| *other == id && *position >= self.commit);
        let majority_keeps_up = members.has_quorum(keeps_up);
        if majority_keeps_up {
            self.limiter = Limiter::default();
        }

        let is_between_steps = self.lagging(&current).any(|(replica, entries)| entries == 0 && responds(replica));
        if is_between_steps && self.periods < PERIODS_MAX {
            return Some(self);
        }

        let committed = current.commit.0.saturating_sub(self.commit.0).div_ceil(self.periods);
        let advancing = self.lagging(&current).filter(|(_, entries)| *entries > 0);
        let rates: Vec<_> = advancing.map(|(replica, entries)| (replica, entries.div_ceil(self.periods))).collect();

        let reaches = |id, rate| keeps_up(id) || rates.iter().any(|(other, own)| *other == id && *own >= rate);
        let sustained = rates.iter().map(|(_, rate)| *rate).filter(|rate| members.has_quorum(|id| reaches(id, *rate)));
        let majority_rate = sustained.max().filter(|_| !majority_keeps_up);
        self.limiter.update(committed, majority_rate);

        let is_catching_up = majority_rate.is_some() || rates.iter().any(|(_, rate)| *rate >= committed);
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
    /// The arguments are the entries per period of the group, and of its fastest majority if that majority lags.
    fn update(&mut self, committed: u64, majority_rate: Option<u64>) {
        let is_throttled = self.quota.is_some();
        if !is_throttled {
            self.unthrottled = committed;
        }

        let sound = majority_rate.filter(|rate| rate.saturating_mul(SLOWDOWN_MAX) >= self.unthrottled);
        let Some(rate) = sound.filter(|rate| is_throttled || *rate <= committed) else {
            *self = Limiter::default();
            return;
        };

        // The rate at most halves, because a peer may have failed during the period.
        let quota = (rate - rate / HEADROOM_DIVISOR).max(committed / 2).max(ENTRIES_MIN);
        self.losing_periods = self.losing_periods.saturating_add(1);
        self.quota = (self.losing_periods >= LOSING_PERIODS_MIN).then_some(quota);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use raftyard_raft::{Member, NodeId};

    /// The leader commits 100 entries per period, and each voter and the learner advance by the given number.
    fn after_four_periods(voters: &[u64], learner: u64) -> Sample {
        let rates = [&[learner, 100], voters].concat();
        let member = |id: usize| Member { replica: ReplicaId(id as u64), node: NodeId(id as u64) };
        let members = Configuration::with_learners((2..=rates.len()).map(member).collect(), vec![member(1)]).unwrap();

        let sample = |period: u64| Sample {
            commit: LogIndex(100 * period),
            positions: (1..).zip(&rates).map(|(id, rate)| (ReplicaId(id), LogIndex(rate * period))).collect(),
            ..Sample::default()
        };
        (11..15).fold(sample(10), |before, period| before.end_period(sample(period), &members, |_| false).unwrap())
    }

    #[test]
    fn a_slow_minority_neither_throttles_the_writers_nor_holds_the_log() {
        for voters in [&[100, 60][..], &[100, 100], &[100, 100, 60, 0]] {
            let sample = after_four_periods(voters, 60);
            assert_eq!((sample.limiter.quota, sample.is_catching_up), (None, false), "{voters:?}");
        }
    }

    #[test]
    fn the_fastest_majority_sets_the_rate() {
        for voters in [&[80, 60][..], &[80, 0], &[100, 80, 60, 60]] {
            let sample = after_four_periods(voters, 60);
            assert_eq!((sample.limiter.quota, sample.is_catching_up), (Some(70), true), "{voters:?}");
        }
    }
}
