//! The summary of a run. The JSON file serialises this summary, and the table and the HTML report are derived only from
//! it.

mod chart;
mod compare;
mod config;
pub(super) mod files;
mod hosts;
mod long_run;
mod page;
mod sections;
pub(super) mod table;

pub(super) use compare::Comparison;
pub(super) use config::Config;
pub(super) use hosts::HostSummary;

use super::baseline::{Baseline, Pair};
use super::bounded::Findings;
use super::disk::Written;
use super::environment::Environment;
use super::histogram::Latency;
use super::load::{History, Interval};
use super::long_run::LongRun;
use super::meters::Readings;
use super::paced_baseline::PacedBaseline;
use super::run::Measured;
use super::stages::{Stage, StageRecorders, Traced};
use super::sweep::Sweep;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;

/// The report. Fields are only ever added, and at the end: scripts read them, some by their order.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Report {
    raftyard_version: String,
    pub(super) config: Config,
    throughput_ops_per_s: f64,
    latency_us: Latency,
    /// The user and system CPU time of all nodes and the client. It is unknown for running nodes.
    cpu_us_per_op: Option<f64>,
    /// The resident memory of the processes with nodes at the end of the load.
    rss_bytes: u64,
    /// The memory that creating the groups and electing their leaders added, per replica. It is unknown for running
    /// nodes, and for a `Cluster`, which creates its partitions while it starts.
    pub(super) rss_bytes_per_replica: Option<f64>,
    floor: Baseline,
    /// The number of operations acknowledged within the window. Throughput is based on this number.
    pub(super) acknowledged: u64,
    /// The total number of acknowledged operations, including the warm-up and the last replies. All of them were
    /// verified.
    acknowledged_in_all: u64,
    /// The number of failed attempts, by kind of error. An operation that failed with `not_leader` or `overloaded_*`
    /// was retried.
    errors: BTreeMap<String, u64>,
    /// Writes whose outcome stayed unknown.
    unknown: u64,
    pub(super) verified: Verified,
    /// The median latency divided by the sum of the baseline medians.
    p50_over_floor: Option<f64>,
    /// The p99 latency divided by the sum of the baseline p99 values, measured with one writer per node.
    p99_over_contended_floor: Option<f64>,
    client_cpu_us_per_op: Option<f64>,
    steal_percent: Option<f64>,
    open_loop: Option<OpenLoop>,
    sweep: Option<Sweep>,
    #[serde(default)]
    environment: Environment,
    /// Present only if the load has both reads and writes.
    write_latency_us: Option<Latency>,
    read_latency_us: Option<Latency>,
    stages: Option<BTreeMap<String, Stage>>,
    traced: Option<Traced>,
    #[serde(default)]
    timeline: Vec<Point>,
    /// Closed loop: the longest wait of an operation that failed, or outlasted the window. Such operations are not
    /// included in any percentile.
    omitted_max_us: Option<f64>,
    /// Problems that occurred with running nodes.
    #[serde(default)]
    pub(super) notes: Vec<String>,
    /// Open loop: bare durable writes at the pace of the load.
    paced_floor: Option<PacedBaseline>,
    /// The latency divided by the duration of those writes, at the same percentile.
    p50_over_paced_floor: Option<f64>,
    p99_over_paced_floor: Option<f64>,
    /// The bytes that the nodes wrote during the load and its warm-ups. They are unknown for running nodes.
    written: Option<Written>,
    device_bytes_per_batch_byte: Option<f64>,
    long_run: Option<LongRun>,
    /// Empty unless the nodes ran on separate hosts.
    #[serde(default)]
    pub(super) hosts: Vec<HostSummary>,
}

/// The results of the verification. A field is `None` if that check was not performed.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Verified {
    pub(super) replicas_equal: Option<bool>,
    pub(super) acknowledged_applied_once: Option<bool>,
    pub(super) stale_reads: Option<u64>,
}

impl Verified {
    pub(super) fn of(findings: &Findings, stale_reads: Option<u64>) -> Verified {
        Verified {
            replicas_equal: Some(findings.replicas_equal()),
            acknowledged_applied_once: Some(findings.acknowledged_applied_once()),
            stale_reads,
        }
    }
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct OpenLoop {
    rate: u32,
    /// Operations that were due within the window.
    offered: u64,
    /// The number of offered operations that were never acknowledged.
    unfinished: u64,
}

/// An interval of the measured time.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Point {
    end_s: f64,
    ops_per_s: f64,
    /// None if nothing was acknowledged.
    p50_us: Option<f64>,
    p99_us: Option<f64>,
    max_us: Option<f64>,
    cpus: f64,
}

impl Report {
    /// Summarises a run.
    pub(super) fn new(
        config: Config,
        measured: Measured,
        readings: Readings,
        history: &History,
        verified: Verified,
    ) -> Report {
        let Measured { rate, load, sweep, written, long_run } = measured;
        let Readings { floor, paced_floor, environment, rss_bytes, .. } = readings;
        let (acknowledged, latency_us) = (load.acknowledged(), load.latencies().summary());
        let per_op = |cpu: Duration| ratio(cpu.as_secs_f64() * 1e6, acknowledged as f64).unwrap_or(0.0);
        let mixed = load.reads.count() > 0 && load.writes.count() > 0;
        let (stages, traced) =
            load.stages.as_ref().filter(|stages| !stages.is_empty()).map(StageRecorders::summary).unzip();
        let mut report = Report {
            raftyard_version: env!("CARGO_PKG_VERSION").to_owned(),
            throughput_ops_per_s: load.throughput(),
            cpu_us_per_op: config.args.target.is_empty().then(|| per_op(load.usage.process)),
            rss_bytes,
            rss_bytes_per_replica: None,
            acknowledged,
            acknowledged_in_all: history.acknowledged,
            errors: history.errors.iter().map(|(kind, count)| ((*kind).to_owned(), *count)).collect(),
            unknown: history.unknown,
            p50_over_floor: None,
            p99_over_contended_floor: None,
            client_cpu_us_per_op: Some(per_op(load.usage.thread)),
            steal_percent: load.usage.steal_percent(),
            open_loop: rate.map(|rate| OpenLoop {
                rate,
                offered: latency_us.count,
                unfinished: load.unfinished.count(),
            }),
            write_latency_us: mixed.then(|| load.writes.summary()),
            read_latency_us: mixed.then(|| load.reads.summary()),
            omitted_max_us: rate.is_none().then_some(load.omitted_nanos_max as f64 / 1e3),
            notes: Vec::new(),
            timeline: timeline(&load.intervals),
            config,
            latency_us,
            floor,
            verified,
            sweep,
            environment,
            stages,
            traced,
            // If only reads have completed, their latency must not be compared with this baseline.
            paced_floor: paced_floor.filter(|_| load.writes.count() > 0 || load.reads.count() == 0),
            p50_over_paced_floor: None,
            p99_over_paced_floor: None,
            written,
            device_bytes_per_batch_byte: written.and_then(Written::ratio),
            long_run,
            hosts: Vec::new(),
        };
        report.divide_by_baseline();
        report
    }

    fn divide_by_baseline(&mut self) {
        let floor = &self.floor.pooled;
        self.p50_over_floor = ratio(self.latency_us.p50, floor.own.p50());
        self.p99_over_contended_floor = ratio(self.latency_us.p99, floor.contended.map_or(0.0, Pair::p99));
        let (writes, paced) = (self.write_latency(), self.paced_floor.map(|paced| paced.latency()));
        (self.p50_over_paced_floor, self.p99_over_paced_floor) =
            paced.map_or((None, None), |paced| (ratio(writes.p50, paced.p50), ratio(writes.p99, paced.p99)));
    }

    fn write_latency(&self) -> &Latency {
        self.write_latency_us.as_ref().unwrap_or(&self.latency_us)
    }

    fn label(&self) -> &str {
        self.config.args.label.as_deref().unwrap_or("this run")
    }
}

fn timeline(intervals: &[Interval]) -> Vec<Point> {
    let points = intervals.iter().scan(Duration::ZERO, |end, Interval { length, latencies, cpus }| {
        *end += *length;
        let [p50_us, p99_us, max_us] =
            [0.5, 0.99, 1.0].map(|at| (latencies.count() > 0).then(|| latencies.micros_at(at)));
        let ops_per_s = latencies.count() as f64 / length.as_secs_f64();
        Some(Point { end_s: end.as_secs_f64(), ops_per_s, p50_us, p99_us, max_us, cpus: *cpus })
    });
    points.collect()
}

/// Returns `None` if `base` is zero.
pub(super) fn ratio(value: f64, base: f64) -> Option<f64> {
    (base > 0.0).then(|| value / base)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::baseline::Quantiles;
    use crate::load::{self, Answer};
    use crate::options::BenchArgs;
    use raftyard_node::entries::LogIndex;

    /// A one-second run of 2,000 operations that take 4 ms each.
    pub(super) fn sample() -> Report {
        let (mut load, mut history) = load::tests::run(None, |_, _, _| (Answer::Done(LogIndex(1)), 500));
        // The load has measured this host, whose steal time would add a warning to the report.
        load.usage = crate::usage::Usage::default();
        load.usage.process = Duration::from_millis(40);
        history.errors.insert("not_leader", 3);
        history.unknown = 1;
        let quantiles = |p50, p99| Quantiles { p50, p99, count: 100 };
        let pair = |p50, p99| Pair { durable_write_us: quantiles(p50, p99), loopback_rtt_us: quantiles(95.0, 100.0) };
        let mut floor = Baseline::default();
        (floor.pooled.own, floor.pooled.contended) = (pair(105.0, 153.0), Some(pair(200.0, 900.0)));
        let config = Config { args: BenchArgs::default(), pinned: false, machine_cores: 2 };
        let verified =
            Verified { replicas_equal: Some(true), acknowledged_applied_once: Some(true), stale_reads: None };
        let readings = Readings { floor, ..Readings::default() };
        let report = Report::new(config, Measured { load, ..Measured::default() }, readings, &history, verified);
        Report { rss_bytes_per_replica: Some(1700.0), ..report }
    }

    #[test]
    fn a_report_summarises_counts_throughput_and_baseline_ratios() {
        let report = sample();
        assert_eq!((report.acknowledged, report.acknowledged_in_all, report.unknown), (2000, 2207, 1));
        assert_eq!((report.throughput_ops_per_s, report.cpu_us_per_op), (2000.0, Some(20.0)));
        assert_eq!(report.p50_over_floor.map(f64::round), Some(20.0));
        assert_eq!(report.p99_over_contended_floor.map(f64::round), Some(4.0));
    }

    #[test]
    fn a_stall_that_outlasts_a_closed_loop_is_not_hidden() {
        let mut served = 0;
        let (load, history) = load::tests::run(None, |_, _, _| {
            served += 1;
            (Answer::Done(LogIndex(1)), if served == 500 { 2_000_000 } else { 1000 })
        });
        let report = Report::new(
            sample().config,
            Measured { load, ..Measured::default() },
            Readings::default(),
            &history,
            Verified::default(),
        );
        assert!(report.warnings().concat().contains("an operation took 2,007 ms"), "{:?}", report.warnings());
    }

    /// Users' scripts may select these medians by position.
    #[test]
    fn the_json_lists_the_latency_write_and_round_trip_medians_first() {
        let json = serde_json::to_string(&sample()).expect("serialises");
        let medians = json.split("\"p50\":").skip(1).take(3).map(|rest| &rest[..3]);
        assert_eq!(medians.collect::<Vec<_>>(), ["400", "105", "95."]);
    }

    #[test]
    fn the_json_has_the_promised_fields() {
        let json = serde_json::to_value(sample()).expect("serialises");
        for path in [
            "/config/nodes",
            "/config/cores_per_node",
            "/config/groups",
            "/config/value_bytes",
            "/config/concurrency",
            "/config/duration_s",
            "/config/warmup_s",
            "/config/seed",
            "/throughput_ops_per_s",
            "/latency_us/p50",
            "/latency_us/p90",
            "/latency_us/p99",
            "/latency_us/p999",
            "/latency_us/p9999",
            "/latency_us/max",
            "/cpu_us_per_op",
            "/rss_bytes",
            "/rss_bytes_per_replica",
            "/floor/durable_write_us/p50",
            "/floor/durable_write_us/p99",
            "/floor/loopback_rtt_us/p50",
            "/floor/loopback_rtt_us/p99",
            "/acknowledged",
            "/unknown",
        ] {
            assert!(json.pointer(path).is_some_and(serde_json::Value::is_number), "{path} in {json:#}");
        }
        assert_eq!(json.pointer("/config/durability"), Some(&"sync".into()));
        assert_eq!(json.pointer("/errors/not_leader"), Some(&3.into()));
        assert_eq!(json.pointer("/verified/replicas_equal"), Some(&true.into()));
        assert_eq!(json.pointer("/verified/acknowledged_applied_once"), Some(&true.into()));
    }
}
