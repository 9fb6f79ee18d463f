//! Turns monotonic counters into rates and quantiles, by comparing them with their values from a few seconds ago.

use super::VERSION;
use super::status::{BusyGroup, CoreRow, Groups, HistoryPoint, NodeRow, Requests, Status, Traffic, UnhealthyGroup};
use crate::front::counters::{self, LATENCY_BOUNDS_US, Totals};
use crate::membership::View;
use crate::slots::Slots;
use raftyard_node::health::{CoreHealth, DiskHealth, GroupCounts, Health, WriteLatency};
use raftyard_node::{GroupId, NodeId};
use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

/// Samples over which rates are taken.
const WINDOW_MAX: usize = 10;
/// Maximum number of points in a chart.
pub(super) const HISTORY_MAX: usize = 120;
const BUSIEST_MAX: usize = 10;
/// A disk is slow if a write in the window took longer. It is one of the histogram's bounds.
pub(super) const SLOW_WRITE: Duration = Duration::from_millis(500);

/// All counters at one moment.
#[derive(Clone, Debug, Default)]
pub(super) struct Sample {
    pub(super) uptime: Duration,
    pub(super) health: Arc<Health>,
    pub(super) clients: Totals,
    pub(super) leader_changes: u64,
}

/// The recent past, oldest first.
#[derive(Debug, Default)]
pub(super) struct Samples {
    window: VecDeque<Sample>,
    history: VecDeque<HistoryPoint>,
}

impl Samples {
    pub(super) fn push(&mut self, sample: Sample) {
        self.history.extend(self.window.back().map(|before| requests_between(before, &sample)));
        self.history.drain(..self.history.len().saturating_sub(HISTORY_MAX));
        self.window.push_back(sample);
        self.window.drain(..self.window.len().saturating_sub(WINDOW_MAX));
    }

    /// The figures of a status. The node's phase, readiness, filesystem and problems are left to the caller.
    pub(super) fn status(&self, now: &Sample, own: NodeId, view: &View) -> Status {
        let before = self.window.front().unwrap_or(now);
        let HistoryPoint { reads, writes } = requests_between(before, now);
        let (nodes, groups_without_majority) = cluster(own, view, &now.health);
        // The cores' figures are as old as the newest sample.
        let elapsed = self.window.back().unwrap_or(now).uptime.saturating_sub(before.uptime);
        let unused = DiskHealth::default();
        let cores = now.health.cores.iter().enumerate().map(|(index, core)| {
            core_row(core, before.health.cores.get(index).map_or(&unused, |core| &core.disk), elapsed)
        });
        let unhealthy = now.health.unhealthy.iter().map(|found| UnhealthyGroup {
            group: found.group.0,
            slots: slots_of(found.group),
            problem: found.problem.to_string(),
        });
        Status {
            node: own.0,
            version: VERSION.to_owned(),
            io_driver: now.health.io_driver.map(|driver| driver.to_string()),
            uptime_seconds: now.uptime.as_secs(),
            nodes,
            groups: groups(now.health.groups),
            groups_without_majority,
            groups_under_replicated: view.under_replicated,
            connections: now.clients.connections,
            reads,
            writes,
            cores: cores.collect(),
            busiest: busiest(&now.health),
            unhealthy: unhealthy.collect(),
            history: self.history.iter().cloned().collect(),
            ..Status::default()
        }
    }
}

/// Returns all nodes, and the number of groups without a live majority.
fn cluster(own: NodeId, view: &View, health: &Health) -> (Vec<NodeRow>, u64) {
    let mut rows = BTreeMap::new();
    for (&id, node) in &view.nodes {
        let (address, zone, version) = (node.ports.clients.to_string(), node.zone.clone(), node.version.clone());
        let (up, starting) = (node.up || id == own, node.starting);
        rows.insert(
            id,
            NodeRow { node: id.0, address, zone, version, up, starting, cores: node.cores, ..NodeRow::default() },
        );
    }
    for peer in &health.peers {
        let Some(row) = rows.get_mut(&peer.node) else { continue };
        (row.replicas_down, row.replicas_lagging) = (peer.replicas_down, peer.replicas_lagging);
        (row.replicas_stalled, row.apply_lag_entries) = (peer.replicas_stalled, peer.apply_lag_entries_max);
        // A node may respond to clients while it is unreachable for replication.
        row.up &= peer.connected;
    }
    let mut without_majority = 0;
    for group in &view.groups {
        let mut up = 0;
        for &(member, _) in &group.members {
            // A member that has not been seen since startup has no known address.
            let row = rows.entry(member).or_insert_with(|| NodeRow { node: member.0, ..NodeRow::default() });
            row.groups += 1;
            row.leads += u64::from(group.leader == Some(member));
            up += usize::from(row.up);
        }
        without_majority += u64::from(!group.members.is_empty() && up * 2 <= group.members.len());
    }
    (rows.into_values().collect(), without_majority)
}

fn core_row(core: &CoreHealth, before: &DiskHealth, elapsed: Duration) -> CoreRow {
    let disk = &core.disk;
    let writes = increase(&before.writes.counts, &disk.writes.counts);
    let fast = WriteLatency::BOUNDS_MICROS.partition_point(|&bound| Duration::from_micros(bound) <= SLOW_WRITE);
    CoreRow {
        core: core.load.core,
        groups: groups(core.groups),
        proposals_pending: core.load.proposals as u64,
        apply_stalled: core.apply.stalled,
        entries_per_second: rate(disk.appended_entries.saturating_sub(before.appended_entries), elapsed),
        bytes_per_second: rate(disk.appended_bytes.saturating_sub(before.appended_bytes), elapsed),
        log_bytes: disk.file_bytes,
        disk_writes: traffic(&writes, &WriteLatency::BOUNDS_MICROS, elapsed),
        disk_slow: disk.pending_for > SLOW_WRITE || writes[fast..].iter().any(|&count| count > 0),
        disk_full: disk.full,
        log_failure: disk.failure.clone(),
    }
}

fn groups(GroupCounts { led, followed, leaderless, failed, .. }: GroupCounts) -> Groups {
    Groups { led, followed, leaderless, failed }
}

fn busiest(health: &Health) -> Vec<BusyGroup> {
    let loads = health.cores.iter().flat_map(|core| core.load.busiest.iter().map(|load| (core.load.core, load)));
    let mut loads: Vec<_> = loads.collect();
    // Use the same weighting as the cores: one byte counts as one nanosecond.
    loads.sort_by_key(|(_, load)| Reverse(load.apply_time + Duration::from_nanos(load.bytes)));
    let groups = loads.into_iter().take(BUSIEST_MAX).map(|(core, load)| BusyGroup {
        group: load.group.0,
        slots: slots_of(load.group),
        core,
        bytes: load.bytes,
        apply_ms: load.apply_time.as_micros() as f64 / 1e3,
    });
    groups.collect()
}

fn slots_of(group: GroupId) -> Option<(u16, u16)> {
    let slots = Slots::from_group_id(group)?;
    Some(slots.range(slots.index_with_slots(group)?).into_inner())
}

fn requests_between(before: &Sample, now: &Sample) -> HistoryPoint {
    let elapsed = now.uptime.saturating_sub(before.uptime);
    let between = |before: &counters::Requests, now: &counters::Requests| {
        let Traffic { p50_ms, p99_ms, .. } =
            traffic(&increase(&before.latency, &now.latency), &LATENCY_BOUNDS_US, elapsed);
        let [succeeded, redirected, failed @ ..] = increase(&before.outcomes, &now.outcomes);
        let [per_second, redirects_per_second, errors_per_second] =
            [succeeded, redirected, failed.iter().sum()].map(|count| rate(count, elapsed));
        Requests { per_second, errors_per_second, redirects_per_second, p50_ms, p99_ms }
    };
    HistoryPoint {
        reads: between(&before.clients.reads, &now.clients.reads),
        writes: between(&before.clients.writes, &now.clients.writes),
    }
}

/// The cores' counters restart from zero when the node is reopened.
fn increase<const N: usize>(before: &[u64; N], now: &[u64; N]) -> [u64; N] {
    std::array::from_fn(|bucket| now[bucket].saturating_sub(before[bucket]))
}

fn rate(count: u64, elapsed: Duration) -> f64 {
    if elapsed.is_zero() { 0.0 } else { (count as f64 / elapsed.as_secs_f64() * 100.0).round() / 100.0 }
}

fn traffic(counts: &[u64], bounds_micros: &[u64], elapsed: Duration) -> Traffic {
    let [p50_ms, p99_ms] = [0.5, 0.99].map(|share| quantile_ms(counts, bounds_micros, share));
    Traffic { per_second: rate(counts.iter().sum(), elapsed), p50_ms, p99_ms }
}

/// Interpolates within a bucket, and gives the highest bound for the bucket beyond it, as Prometheus does.
fn quantile_ms(counts: &[u64], bounds_micros: &[u64], share: f64) -> Option<f64> {
    let mut rank = counts.iter().sum::<u64>() as f64 * share;
    let mut lower = 0.0;
    for (bucket, &count) in counts.iter().enumerate() {
        let upper = bounds_micros.get(bucket).map_or(lower, |&bound| bound as f64);
        if count > 0 && rank <= count as f64 {
            return Some((lower + (upper - lower) * rank / count as f64).round() / 1e3);
        }
        (rank, lower) = (rank - count as f64, upper);
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantiles_lie_within_their_buckets() {
        let median = |counts: [u64; 3]| quantile_ms(&counts, &[1000, 3000], 0.5);
        assert_eq!([[0, 0, 0], [4, 0, 0], [0, 4, 0], [1, 0, 9]].map(median), [None, Some(0.5), Some(2.0), Some(3.0)]);
    }

    #[test]
    fn failed_and_redirected_writes_do_not_count_as_writes() {
        let mut now = Sample { uptime: Duration::from_secs(2), ..Sample::default() };
        now.clients.writes.outcomes[..5].copy_from_slice(&[2, 4, 10, 20, 30]);
        now.clients.writes.latency[0] = 66;
        let writes = requests_between(&Sample::default(), &now).writes;
        assert_eq!((writes.per_second, writes.redirects_per_second, writes.errors_per_second), (1.0, 2.0, 30.0));
    }

    #[test]
    fn rates_ignore_samples_older_than_the_window() {
        let (mut samples, mut sample) = (Samples::default(), Sample::default());
        for second in 0..200 {
            sample.uptime = Duration::from_secs(second);
            sample.clients.writes.outcomes[0] += if second < 180 { 1000 } else { 7 };
            samples.push(sample.clone());
        }
        let status = samples.status(&sample, NodeId(1), &View::default());
        assert_eq!((status.writes.per_second, status.reads.per_second), (7.0, 0.0));
        assert_eq!((status.history.len(), status.history[0].writes.per_second), (HISTORY_MAX, 1000.0));
    }
}
