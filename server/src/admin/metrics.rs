//! `/metrics`. Labels name cores, peers and fixed kinds, never groups, keys or clients: the number of series is bounded.

use super::VERSION;
use super::problems::KINDS;
use super::sample::Sample;
use super::status::{NodeRow, Status};
use crate::front::counters::{LATENCY_BOUNDS_US, OUTCOMES};
use Value::{Counter, Gauge, Histogram};
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, MetricEncoder, NoLabelSet, text};
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::Registry;
use raftyard_node::health::{CoreHealth, GroupCounts, WriteLatency};
use raftyard_terminal::memory::resident_bytes;
use std::fmt;
use std::time::Duration;

/// Converts the output of [`encode`] to the Prometheus text format. In that format, the `HELP` and `TYPE` lines of a
/// counter include the suffix `_total`, and there is no end marker. The samples are the same.
pub(super) fn to_prometheus_text(open_metrics: &str) -> String {
    let counters: Vec<_> =
        open_metrics.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.strip_suffix(" counter")).collect();
    let convert = |line: &str| match line.splitn(4, ' ').collect::<Vec<_>>()[..] {
        ["#", "EOF"] => String::new(),
        ["#", keyword, name, rest] if counters.contains(&name) => format!("# {keyword} {name}_total {rest}\n"),
        _ => format!("{line}\n"),
    };
    open_metrics.lines().map(convert).collect()
}

/// The metrics in the text format of OpenMetrics.
pub(super) fn encode(status: Status, sample: Sample) -> String {
    let mut registry = Registry::with_prefix("raftyard");
    registry.register_collector(Box::new(Metrics { status, sample }));
    let mut out = String::new();
    text::encode(&mut out, &registry).expect("writing to a string can't fail");
    out
}

#[derive(Debug)]
struct Metrics {
    status: Status,
    sample: Sample,
}

type Labels = Vec<(&'static str, String)>;

enum Value<'a> {
    Gauge(u64),
    Counter(u64),
    /// The buckets' counts, their bounds in microseconds, and the sum.
    Histogram(&'a [u64], &'a [u64], Duration),
}

impl Collector for Metrics {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let out = &mut Families(encoder);
        self.node(out)?;
        self.clients(out)?;
        self.peers(out)?;
        self.groups(out)?;
        self.cores(out)
    }
}

impl Metrics {
    fn node(&self, out: &mut Families<'_>) -> fmt::Result {
        let status = &self.status;
        let labels = vec![label("node_id", status.node), label("version", VERSION)];
        out.family("build_info", "The node's id and version.", [(labels, Gauge(1))])?;
        out.single("uptime_seconds", "Time since the process started.", Gauge(status.uptime_seconds))?;
        out.single("ready", "1 if /readyz succeeds, otherwise 0.", Gauge(status.ready.into()))?;
        let problems = KINDS.iter().map(|kind| {
            let found = status.problems.iter().filter(|problem| problem.kind == kind.name);
            (vec![label("kind", kind.name)], Gauge(found.count() as u64))
        });
        out.family(
            "problems",
            "Number of current problems by kind, as shown in the log and on the status page.",
            problems,
        )?;
        let expiries = status.certificates.iter();
        out.family(
            "certificate_expiry_timestamp_seconds",
            "Time at which a certificate that the node uses expires, in seconds since the Unix epoch.",
            expiries.map(|row| (vec![label("certificate", &row.certificate)], Gauge(row.expires_at))),
        )?;
        if let bytes @ 1.. = resident_bytes() {
            out.single("resident_memory_bytes", "Resident memory of the process.", Gauge(bytes))?;
        }
        if let Some(memory) = &status.memory {
            out.single("memory_used_bytes", "Estimated memory of the keys on this node.", Gauge(memory.used_bytes))?;
            out.single("memory_limit_bytes", "The node's maxmemory, or 0 for no limit.", Gauge(memory.limit_bytes))?;
            out.single("memory_rejected_writes", "Writes rejected with OOM.", Counter(memory.rejected_writes))?;
            out.single("keys", "Keys in all replicas on this node.", Gauge(memory.keys))?;
            out.single("keys_expiring", "Keys with a TTL in all replicas on this node.", Gauge(memory.expiring_keys))?;
        }
        let Some(space) = &status.filesystem else { return Ok(()) };
        out.single("filesystem_size_bytes", "Size of the data directory's filesystem.", Gauge(space.size_bytes))?;
        out.single(
            "filesystem_available_bytes",
            "Free space on the data directory's filesystem.",
            Gauge(space.available_bytes),
        )
    }

    fn clients(&self, out: &mut Families<'_>) -> fmt::Result {
        let clients = &self.sample.clients;
        out.single("connections", "Open client connections.", Gauge(clients.connections))?;
        out.single("connections_accepted", "Client connections accepted.", Counter(clients.accepted))?;
        out.single(
            "connections_rejected",
            "Client connections rejected because connections_max was reached.",
            Counter(clients.rejected),
        )?;
        let kinds = [("read", &clients.reads), ("write", &clients.writes)];
        let outcomes = kinds.iter().flat_map(|&(kind, requests)| {
            let counts = OUTCOMES.iter().zip(requests.outcomes);
            counts.map(move |(outcome, count)| (vec![label("kind", kind), label("outcome", outcome)], Counter(count)))
        });
        out.family("requests", "Completed requests that read or write keys, by kind and outcome.", outcomes)?;
        let latencies = kinds.map(|(kind, requests)| {
            let sum = Duration::from_micros(requests.latency_sum_us);
            (vec![label("kind", kind)], Histogram(&requests.latency, &LATENCY_BOUNDS_US, sum))
        });
        out.family("request_duration_seconds", "Time from receiving a request to its reply.", latencies)
    }

    fn peers(&self, out: &mut Families<'_>) -> fmt::Result {
        let mut each = |name, help, value: fn(&NodeRow) -> u64| {
            let peers = self.status.nodes.iter().filter(|row| row.node != self.status.node);
            out.family(name, help, peers.map(|row| (vec![label("peer", row.node)], Gauge(value(row)))))
        };
        each("peer_up", "1 if the peer is reachable and serving, otherwise 0.", |peer| peer.up.into())?;
        each(
            "replicas_down",
            "Number of unresponsive replicas on the peer, in groups that this node leads.",
            |peer| peer.replicas_down,
        )?;
        each(
            "replicas_stalled",
            "The peer's replicas with a stalled state machine, in groups that this node leads.",
            |peer| peer.replicas_stalled,
        )?;
        each(
            "replicas_apply_lag_entries",
            "Largest apply lag among the peer's lagging replicas, in groups that this node leads.",
            |peer| peer.apply_lag_entries,
        )?;
        each("replicas_lagging", "The peer's replicas that lag far behind, in groups that this node leads.", |peer| {
            peer.replicas_lagging
        })
    }

    fn groups(&self, out: &mut Families<'_>) -> fmt::Result {
        let groups = self.sample.health.cores.iter().flat_map(|core| {
            let GroupCounts { led, followed, leaderless, failed, .. } = core.groups;
            [("led", led), ("followed", followed), ("leaderless", leaderless), ("failed", failed)]
                .map(|(state, count)| (vec![label("core", core.load.core), label("state", state)], Gauge(count)))
        });
        out.family("groups", "Number of groups, by the state of this node's replica.", groups)?;
        let without_majority = Gauge(self.status.groups_without_majority);
        out.single(
            "groups_without_majority",
            "Groups in the cluster that do not have a majority of their voters up.",
            without_majority,
        )?;
        out.single(
            "leader_changes",
            "Leader changes seen by the replicas on this node.",
            Counter(self.sample.leader_changes),
        )
    }

    fn cores(&self, out: &mut Families<'_>) -> fmt::Result {
        let mut each = |name, help, value: fn(&CoreHealth) -> Value<'_>| {
            let cores = self.sample.health.cores.iter();
            out.family(name, help, cores.map(|core| (vec![label("core", core.load.core)], value(core))))
        };
        each("proposals_pending", "Proposals that are waiting for a result.", |core| {
            Gauge(core.load.proposals as u64)
        })?;
        each("reads_pending", "Reads that are waiting for a result.", |core| Gauge(core.load.reads as u64))?;
        each("apply_stalled", "Replicas whose state machine is stalled.", |core| Gauge(core.apply.stalled))?;
        each(
            "apply_lag_entries",
            "Largest number of committed entries that any one replica on this node has not applied yet.",
            |core| Gauge(core.apply.lag_entries_max),
        )?;
        each(
            "apply_stall_handovers",
            "Leadership transfers started because the leader's state machine was stalled.",
            |core| Counter(core.apply.handovers),
        )?;
        each("snapshots_sent", "Snapshots sent to peers.", |core| Counter(core.snapshots_sent))?;
        each("snapshots_failed", "Snapshots that could not be sent.", |core| Counter(core.snapshots_failed))?;
        each("snapshots_installed", "Snapshots installed on this node.", |core| Counter(core.snapshots_installed))?;
        each("wal_appended_entries", "Entries appended to the log.", |core| Counter(core.disk.appended_entries))?;
        each("wal_appended_bytes", "Bytes of appended entries.", |core| Counter(core.disk.appended_bytes))?;
        each("wal_file_bytes", "Size of the log's files.", |core| Gauge(core.disk.file_bytes))?;
        each("wal_live_bytes", "Size of the log records that are still needed.", |core| Gauge(core.disk.live_bytes))?;
        each("wal_memory_bytes", "Size of the log entries held in memory.", |core| Gauge(core.load.log_bytes as u64))?;
        each("wal_write_duration_seconds", "Time taken to make a batch durable.", |core| {
            Histogram(&core.disk.writes.counts, &WriteLatency::BOUNDS_MICROS, core.disk.writes.sum)
        })
    }
}

struct Families<'a>(DescriptorEncoder<'a>);

impl Families<'_> {
    fn single(&mut self, name: &str, help: &str, value: Value<'_>) -> fmt::Result {
        value.encode(self.0.encode_descriptor(name, help, None, value.metric_type())?)
    }

    fn family<'v>(
        &mut self,
        name: &str,
        help: &str,
        series: impl IntoIterator<Item = (Labels, Value<'v>)>,
    ) -> fmt::Result {
        let mut series = series.into_iter().peekable();
        let Some((_, first)) = series.peek() else { return Ok(()) };
        let mut encoder = self.0.encode_descriptor(name, help, None, first.metric_type())?;
        series.try_for_each(|(labels, value)| value.encode(encoder.encode_family(&labels)?))
    }
}

impl Value<'_> {
    fn metric_type(&self) -> MetricType {
        match self {
            Gauge(_) => MetricType::Gauge,
            Counter(_) => MetricType::Counter,
            Histogram(..) => MetricType::Histogram,
        }
    }

    fn encode(&self, mut encoder: MetricEncoder<'_>) -> fmt::Result {
        match self {
            // The encoder rejects larger values, and a filesystem may report any size.
            Gauge(value) => encoder.encode_gauge(&i64::try_from(*value).unwrap_or(i64::MAX)),
            Counter(value) => encoder.encode_counter::<NoLabelSet, _, u64>(value, None),
            Histogram(counts, bounds_micros, sum) => {
                let bounds = bounds_micros.iter().map(|&bound| bound as f64 / 1e6).chain([f64::INFINITY]);
                let buckets: Vec<_> = bounds.zip(counts.iter().copied()).collect();
                encoder.encode_histogram::<NoLabelSet>(sum.as_secs_f64(), counts.iter().sum(), &buckets, None)
            }
        }
    }
}

fn label(name: &'static str, value: impl ToString) -> (&'static str, String) {
    (name, value.to_string())
}
