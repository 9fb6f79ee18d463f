//! Finds the problems that only the growth of counters shows.
//!
//! Each problem has a rule with the window and the duration of its example alert, so that the node reports the problem
//! whenever that alert fires. A second, shorter rule reports an acute case sooner. No rule reacts to a single failover.

use super::sample::Sample;
use crate::problem::Problem;
use raftyard_node::health::WriteLatency;
use std::collections::{BTreeMap, VecDeque};

/// The longest window of any rule, in seconds.
const WINDOW_MAX: u64 = 900;
pub(super) const FAILED_SHARE_MAX: f64 = 0.01;
pub(super) const ELECTIONS_PER_GROUP_MAX: u64 = 5;
/// The limit for the 99th percentile of durable writes. It is one of the histogram's bounds.
pub(super) const WRITE_MICROS_MAX: u64 = 100_000;

pub(super) struct Trend {
    pub(super) kind: &'static str,
    message: &'static str,
    /// Each rule is the window over which the counters grow, and how long the condition must hold, in seconds.
    pub(super) rules: &'static [(u64, u64)],
    holds: fn(&Point, &Point) -> bool,
}

pub(super) const TRENDS: [Trend; 4] = [
    Trend {
        kind: "requests_failing",
        message: "more than 1% of the requests fail with TRYAGAIN, CLUSTERDOWN, LOADING or UNKNOWN",
        rules: &[(300, 600), (3, 6)],
        holds: |before, now| share(before.failed_requests, now.failed_requests) > FAILED_SHARE_MAX,
    },
    Trend {
        kind: "disk_slow",
        message: "more than 1% of a core's durable writes take over 100 ms",
        rules: &[(300, 600)],
        holds: |before, now| before.slow_writes.iter().zip(&now.slow_writes).any(|(old, new)| share(*old, *new) > 0.01),
    },
    Trend {
        kind: "frequent_elections",
        message: "the groups keep changing their leaders",
        rules: &[(900, 900), (60, 60)],
        holds: |before, now| now.elections - before.elections > ELECTIONS_PER_GROUP_MAX * now.groups.max(before.groups),
    },
    Trend {
        kind: "connections_rejected",
        message: "client connections are rejected because connections_max is reached",
        rules: &[(300, 600), (10, 0)],
        holds: |before, now| now.rejected_connections > before.rejected_connections,
    },
];

/// The counters at one second of the uptime. A pair holds the number of bad events and the number of all events.
#[derive(Debug, Default)]
struct Point {
    second: u64,
    failed_requests: (u64, u64),
    /// By core.
    slow_writes: Vec<(u64, u64)>,
    elections: u64,
    groups: u64,
    rejected_connections: u64,
}

#[derive(Debug, Default)]
pub(super) struct Trends {
    /// Oldest first, with at most one point per second.
    points: VecDeque<Point>,
    /// For each kind and window, the second since which the condition has held.
    since: BTreeMap<(&'static str, u64), u64>,
}

impl Trends {
    /// Records a sample, and returns the current problems.
    pub(super) fn update(&mut self, sample: &Sample) -> Vec<Problem> {
        self.add(Point::of(sample))
    }

    fn add(&mut self, now: Point) -> Vec<Problem> {
        let mut found = Vec::new();
        for trend in &TRENDS {
            let fired = trend.rules.iter().filter(|(window, duration)| {
                let first = self.points.partition_point(|point| point.second + window < now.second);
                if !self.points.get(first).is_some_and(|before| (trend.holds)(before, &now)) {
                    self.since.remove(&(trend.kind, *window));
                    return false;
                }
                *self.since.entry((trend.kind, *window)).or_insert(now.second) + duration <= now.second
            });
            found.extend((fired.count() > 0).then(|| Problem::new(trend.kind, None, trend.message.to_owned())));
        }
        if self.points.back().is_none_or(|last| last.second < now.second) {
            self.points.retain(|point| point.second + WINDOW_MAX >= now.second);
            self.points.push_back(now);
        }
        found
    }
}

impl Point {
    fn of(Sample { uptime, health, clients, leader_changes }: &Sample) -> Point {
        let outcomes = [clients.reads.outcomes, clients.writes.outcomes];
        let failed = outcomes.iter().map(|[_, _, unavailable, unknown, _]| unavailable + unknown).sum();
        let fast = WriteLatency::BOUNDS_MICROS.partition_point(|bound| *bound <= WRITE_MICROS_MAX);
        let writes = health.cores.iter().map(|core| &core.disk.writes.counts);
        Point {
            second: uptime.as_secs(),
            failed_requests: (failed, outcomes.as_flattened().iter().sum()),
            slow_writes: writes.map(|counts| (counts[fast..].iter().sum(), counts.iter().sum())).collect(),
            elections: *leader_changes,
            groups: health.groups.led + health.groups.followed + health.groups.leaderless + health.groups.failed,
            rejected_connections: clients.rejected,
        }
    }
}

/// The share of bad events between two points. The cores' counters restart from zero when the node is reopened.
fn share(before: (u64, u64), now: (u64, u64)) -> f64 {
    now.0.saturating_sub(before.0) as f64 / now.1.saturating_sub(before.1).max(1) as f64
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first and the last second of one hour in which a problem is reported.
    fn reported(kind: &str, point: impl Fn(u64) -> Point) -> Option<(u64, u64)> {
        let mut trends = Trends::default();
        let is_reported = |second: &u64| {
            trends.add(Point { second: *second, ..point(*second) }).iter().any(|problem| problem.kind == kind)
        };
        let seconds = Vec::from_iter((0..3600).filter(is_reported));
        Some((*seconds.first()?, *seconds.last()?))
    }

    #[test]
    fn lasting_and_recurring_failures_are_reported_but_one_failover_is_not() {
        let failing = |failed: fn(u64) -> u64| {
            reported("requests_failing", |at| Point { failed_requests: (failed(at), at), ..Point::default() })
        };
        assert_eq!(failing(|at| at.clamp(100, 103) - 100), None);
        assert_eq!(failing(|at| at.clamp(100, 160) - 100), Some((107, 162)));
        assert_eq!(failing(|at| at / 30), Some((630, 3599)));
    }

    #[test]
    fn slow_writes_elections_and_rejections_are_reported_beyond_their_limits() {
        let slow = |every| move |at| Point { slow_writes: vec![(0, 100 * at), (at / every, at)], ..Point::default() };
        assert_eq!([20, 200].map(|every| reported("disk_slow", slow(every))), [Some((620, 3599)), None]);
        let elections = |groups| move |at| Point { elections: at, groups, ..Point::default() };
        let found = [2, 100, 200].map(|groups| reported("frequent_elections", elections(groups)));
        assert_eq!(found, [Some((71, 3599)), Some((1401, 3599)), None]);
        let one_rejection = |at| Point { rejected_connections: u64::from(at >= 50), ..Point::default() };
        assert_eq!(reported("connections_rejected", one_rejection), Some((50, 59)));
    }
}
