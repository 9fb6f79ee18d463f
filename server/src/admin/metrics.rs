//! `/metrics`. Labels name cores, peers and fixed kinds, never groups, keys or clients: the number of series is bounded.

use super::VERSION;
use super::problems::KINDS;
use super::sample::Sample;
use super::status::{NodeRow, Status};
use crate::front::counters::{LATENCY_BOUNDS_US, OUTCOMES};
use crate::slots::SLOTS;
use raftyard_node::metrics::Value::{Counter, Gauge, Histogram};
use raftyard_node::metrics::{self, Family, Labels, Value};
use raftyard_terminal::memory::resident_bytes;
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
    let (all, mut out) = (Metrics { status, sample }, Families(Vec::new()));
    all.node(&mut out);
    all.clients(&mut out);
    all.peers(&mut out);
    all.groups(&mut out);
    metrics::encode([out.0, metrics::core_families(&all.sample.health)].concat())
}

struct Metrics {
    status: Status,
    sample: Sample,
}

impl Metrics {
    fn node(&self, out: &mut Families) {
        let status = &self.status;
        let labels = vec![label("node_id", status.node), label("version", VERSION)];
        out.family("build_info", "The node's id and version.", [(labels, Gauge(1))]);
        out.single("uptime_seconds", "Time since the process started.", Gauge(status.uptime_seconds));
        out.single("ready", "1 if /readyz succeeds, otherwise 0.", Gauge(status.ready.into()));
        let problems = KINDS.iter().map(|kind| {
            let found = status.problems.iter().filter(|problem| problem.kind == kind.name);
            (vec![label("kind", kind.name)], Gauge(found.count() as u64))
        });
        out.family(
            "problems",
            "Number of current problems by kind, as shown in the log and on the status page.",
            problems,
        );
        let expiries = status.certificates.iter();
        out.family(
            "certificate_expiry_timestamp_seconds",
            "Time at which a certificate that the node uses expires, in seconds since the Unix epoch.",
            expiries.map(|row| (vec![label("certificate", &row.certificate)], Gauge(row.expires_at))),
        );
        if let bytes @ 1.. = resident_bytes() {
            out.single("resident_memory_bytes", "Resident memory of the process.", Gauge(bytes));
        }
        if let Some(memory) = &status.memory {
            out.single("memory_used_bytes", "Estimated memory of the keys on this node.", Gauge(memory.used_bytes));
            out.single("memory_limit_bytes", "The node's maxmemory, or 0 for no limit.", Gauge(memory.limit_bytes));
            out.single("memory_rejected_writes", "Writes rejected with OOM.", Counter(memory.rejected_writes));
            out.single("keys", "Keys in all replicas on this node.", Gauge(memory.keys));
            out.single("keys_expiring", "Keys with a TTL in all replicas on this node.", Gauge(memory.expiring_keys));
        }
        let Some(space) = &status.filesystem else { return };
        out.single("filesystem_size_bytes", "Size of the data directory's filesystem.", Gauge(space.size_bytes));
        out.single("filesystem_used_bytes", "Used space on the data directory's filesystem.", Gauge(space.used_bytes));
        out.single(
            "filesystem_available_bytes",
            "Free space on the data directory's filesystem.",
            Gauge(space.available_bytes),
        )
    }

    fn clients(&self, out: &mut Families) {
        let clients = &self.sample.clients;
        out.single("connections", "Open client connections.", Gauge(clients.connections));
        out.single("connections_accepted", "Client connections accepted.", Counter(clients.accepted));
        out.single(
            "connections_rejected",
            "Client connections rejected because connections_max was reached.",
            Counter(clients.rejected),
        );
        let kinds = [("read", &clients.reads), ("write", &clients.writes)];
        let outcomes = kinds.iter().flat_map(|&(kind, requests)| {
            let counts = OUTCOMES.iter().zip(requests.outcomes);
            counts.map(move |(outcome, count)| (vec![label("kind", kind), label("outcome", outcome)], Counter(count)))
        });
        out.family("requests", "Completed requests that read or write keys, by kind and outcome.", outcomes);
        let latencies = kinds.map(|(kind, requests)| {
            let sum = Duration::from_micros(requests.latency_sum_us);
            (
                vec![label("kind", kind)],
                Histogram { counts: requests.latency.into(), bounds_micros: &LATENCY_BOUNDS_US, sum },
            )
        });
        out.family("request_duration_seconds", "Time from receiving a request to its reply.", latencies)
    }

    fn peers(&self, out: &mut Families) {
        let mut each = |name, help, value: fn(&NodeRow) -> u64| {
            let peers = self.status.nodes.iter().filter(|row| row.node != self.status.node);
            out.family(name, help, peers.map(|row| (vec![label("peer", row.node)], Gauge(value(row)))))
        };
        each("peer_up", "1 if the peer is reachable and serving, otherwise 0.", |peer| peer.up.into());
        each("replicas_down", "Number of unresponsive replicas on the peer, in groups that this node leads.", |peer| {
            peer.replicas_down
        });
        each(
            "replicas_stalled",
            "The peer's replicas with a stalled state machine, in groups that this node leads.",
            |peer| peer.replicas_stalled,
        );
        each(
            "replicas_apply_lag_entries",
            "Largest apply lag among the peer's lagging replicas, in groups that this node leads.",
            |peer| peer.apply_lag_entries,
        );
        each("replicas_lagging", "The peer's replicas that lag far behind, in groups that this node leads.", |peer| {
            peer.replicas_lagging
        })
    }

    fn groups(&self, out: &mut Families) {
        let without_majority = Gauge(self.status.groups_without_majority);
        out.single(
            "groups_without_majority",
            "Groups in the cluster that do not have a majority of their voters up.",
            without_majority,
        );
        let resharding = self.status.resharding.as_ref();
        out.single(
            "resharding_remaining_slots",
            "Slots that a resharding has not moved yet, or 0 if no resharding is in progress.",
            Gauge(resharding.map_or(0, |resharding| SLOTS - resharding.moved_slots).into()),
        );
        out.single(
            "leader_changes",
            "Leader changes seen by the replicas on this node.",
            Counter(self.sample.leader_changes),
        )
    }
}

struct Families(Vec<Family>);

impl Families {
    fn single(&mut self, name: &'static str, help: &'static str, value: Value) {
        self.0.push(Family::single(name, help, value));
    }

    fn family(&mut self, name: &'static str, help: &'static str, series: impl IntoIterator<Item = (Labels, Value)>) {
        self.0.push(Family::new(name, help, series));
    }
}

fn label(name: &'static str, value: impl ToString) -> (&'static str, String) {
    (name, value.to_string())
}
