//! A node's metrics in the text format of OpenMetrics, and a status page. Both are made from a [`Health`].
//!
//! This module has no HTTP server. Call [`respond`] from a handler of yours. The labels name only cores, peers and fixed states, so the
//! number of series does not depend on the number of groups.

mod encoding;
mod page;

pub use encoding::{Family, Labels, Value, encode};

use crate::NodeId;
use crate::health::{CoreHealth, GroupCounts, Health, PeerHealth, WriteLatency};
use Value::{Counter, Gauge};

/// The body of an HTTP response, and its media type.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Document {
    /// The value of the `Content-Type` header.
    pub content_type: &'static str,
    /// The body.
    pub body: String,
}

/// Serves `metrics`, and the status page at the empty path. Returns `None` for any other path. `path` is relative to the place where
/// you mount the handler, and its slashes and its query are ignored.
///
/// # Examples
///
/// ```
/// # use raftyard_testkit::doc_examples as example;
/// # let (_cluster, node) = example::leader();
/// let document = raftyard_node::metrics::respond(node.id(), &node.health().wait()?, "/metrics").ok_or("not found")?;
/// assert!(document.body.contains(r#"raftyard_groups{core="0",state="led"} 1"#));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[must_use]
pub fn respond(node: NodeId, health: &Health, path: &str) -> Option<Document> {
    match path.split('?').next().unwrap_or(path).trim_matches('/') {
        "" => {
            Some(Document { content_type: "text/html; charset=utf-8", body: page::Page { node, health }.to_string() })
        }
        "metrics" => Some(Document {
            content_type: "application/openmetrics-text; version=1.0.0; charset=utf-8",
            body: encode([core_families(health), peer_families(health)].concat()),
        }),
        _ => None,
    }
}

/// Returns the metrics of the node's cores, groups and logs. Pass them to [`encode`] together with metrics of your own.
#[must_use]
pub fn core_families(health: &Health) -> Vec<Family> {
    let groups = health.cores.iter().flat_map(|core| {
        let GroupCounts { led, followed, leaderless, failed, .. } = core.groups;
        let states = [("led", led), ("followed", followed), ("leaderless", leaderless), ("failed", failed)];
        states.map(|(state, count)| {
            (vec![("core", core.load.core.to_string()), ("state", state.to_owned())], Gauge(count))
        })
    });
    let mut families = vec![Family::new("groups", "Number of groups, by the state of this node's replica.", groups)];
    let mut each = |name, help, value: fn(&CoreHealth) -> Value| {
        let series = health.cores.iter().map(|core| (vec![("core", core.load.core.to_string())], value(core)));
        families.push(Family::new(name, help, series));
    };
    each("proposals_pending", "Proposals that are waiting for a result.", |core| Gauge(core.load.proposals as u64));
    each("reads_pending", "Reads that are waiting for a result.", |core| Gauge(core.load.reads as u64));
    each("apply_stalled", "Replicas whose state machine is stalled.", |core| Gauge(core.apply.stalled));
    each(
        "apply_lag_entries",
        "Largest number of committed entries that any one replica on this node has not applied yet.",
        |core| Gauge(core.apply.lag_entries_max),
    );
    each(
        "apply_stall_handovers",
        "Leadership transfers started because the leader's state machine was stalled.",
        |core| Counter(core.apply.handovers),
    );
    each("snapshots_sent", "Snapshots sent to peers.", |core| Counter(core.snapshots_sent));
    each("snapshots_failed", "Snapshots that could not be sent.", |core| Counter(core.snapshots_failed));
    each("snapshots_installed", "Snapshots installed on this node.", |core| Counter(core.snapshots_installed));
    each("wal_appended_entries", "Entries appended to the log.", |core| Counter(core.disk.appended_entries));
    each("wal_appended_bytes", "Bytes of appended entries.", |core| Counter(core.disk.appended_bytes));
    each("wal_file_bytes", "Size of the log's files.", |core| Gauge(core.disk.file_bytes));
    each("wal_live_bytes", "Size of the log records that are still needed.", |core| Gauge(core.disk.live_bytes));
    each("wal_memory_bytes", "Size of the log entries held in memory.", |core| Gauge(core.load.log_bytes as u64));
    each("wal_index_bytes", "Memory of the log's index.", |core| Gauge(core.disk.index_bytes));
    each("wal_write_duration_seconds", "Time taken to make a batch durable.", |core| histogram(&core.disk.writes));
    each(
        "proposal_duration_seconds",
        "Time from accepting a proposal to applying it, for the oldest proposal of each batch.",
        |core| histogram(&core.proposal_latency),
    );
    each(
        "apply_duration_seconds",
        "Time that an engine or a store takes to apply a batch, including the wait for a thread.",
        |core| histogram(&core.apply_latency),
    );

    let driver = health.io_driver.map(|driver| (vec![("driver", driver.to_string())], Gauge(1)));
    families.push(Family::new("io_driver", "Always 1. The label names the node's I/O driver.", driver));
    families
}

/// Returns the metrics of the node's peers.
#[must_use]
pub fn peer_families(health: &Health) -> Vec<Family> {
    let family = |name, help, value: fn(&PeerHealth) -> u64| {
        Family::new(
            name,
            help,
            health.peers.iter().map(|peer| (vec![("peer", peer.node.to_string())], Gauge(value(peer)))),
        )
    };
    vec![
        family("peer_connected", "1 if this node is in contact with the peer, otherwise 0.", |peer| {
            peer.connected.into()
        }),
        family("replicas_down", "The peer's unresponsive replicas, in groups that this node leads.", |peer| {
            peer.replicas_down
        }),
        family(
            "replicas_lagging",
            "The peer's replicas that lag far behind, in groups that this node leads.",
            |peer| peer.replicas_lagging,
        ),
        family(
            "replicas_stalled",
            "The peer's replicas with a stalled state machine, in groups that this node leads.",
            |peer| peer.replicas_stalled,
        ),
    ]
}

fn histogram(latency: &WriteLatency) -> Value {
    Value::Histogram { counts: latency.counts.into(), bounds_micros: &WriteLatency::BOUNDS_MICROS, sum: latency.sum }
}
