//! The status page. It is one document without scripts or external resources, and contains no text from the application.

use crate::NodeId;
use crate::health::{CoreHealth, Health, WriteLatency};
use std::fmt::{self, Formatter};
use std::time::Duration;

/// A log counts as stalled while a write has been in flight for longer than this.
const STALLED_AFTER: Duration = Duration::from_millis(500);

const HEAD: &str = r#"<!doctype html>
<html lang="en">
<meta charset="utf-8">
<meta name="viewport" content="width=device-width, initial-scale=1">
<meta http-equiv="refresh" content="5">
<link rel="icon" href="data:,">
<style>
:root { color-scheme: light dark; background: Canvas; font: 15px system-ui, sans-serif }
body { margin: 1.5em }
div { overflow-x: auto }
table { border-collapse: collapse }
th, td { padding: .3em .8em; border-bottom: 1px solid #8886; text-align: right }
td { white-space: nowrap }
.bad { color: #c22 }
@media (prefers-color-scheme: dark) { .bad { color: #f77 } }
</style>"#;

pub(super) struct Page<'a> {
    pub(super) node: NodeId,
    pub(super) health: &'a Health,
}

impl fmt::Display for Page<'_> {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let Page { node, health } = self;
        let has_problem = !health.unhealthy.is_empty() || health.cores.iter().any(|core| log_state(core) != "ok");
        let (state, class) = if has_problem { ("needs attention", "bad") } else { ("healthy", "") };
        writeln!(f, "{HEAD}\n<title>Node {node}: {state} - Raftyard</title>")?;
        writeln!(f, r#"<h1>Raftyard node {node}: <span class="{class}">{state}</span></h1>"#)?;
        if let Some(driver) = health.io_driver {
            writeln!(f, "<p>I/O driver: {driver}</p>")?;
        }
        let unhealthy = health.unhealthy.iter().map(|found| [found.group.to_string(), found.problem.to_string()]);
        table(f, "Groups that need attention", ["Group", "Problem"], unhealthy)?;
        let groups = health.cores.iter().map(|CoreHealth { load, groups, .. }| {
            [load.core.into(), groups.led, groups.followed, groups.leaderless, groups.failed, load.proposals as u64]
                .map(|count| count.to_string())
        });
        table(f, "Groups", ["Core", "Led", "Followed", "Leaderless", "Failed", "Pending proposals"], groups)?;
        let logs = health.cores.iter().map(|core| {
            let [proposals, applies, writes] =
                [&core.proposal_latency, &core.apply_latency, &core.disk.writes].map(p99);
            [
                core.load.core.to_string(),
                log_state(core).to_owned(),
                format!("{} MiB", core.disk.file_bytes >> 20),
                proposals,
                applies,
                writes,
            ]
        });
        table(
            f,
            "Logs, and p99 latencies since startup",
            ["Core", "Log", "Size", "Proposal", "Apply", "Log write"],
            logs,
        )?;
        let peers = health.peers.iter().map(|peer| {
            let [node, down, lagging, stalled] =
                [peer.node.0, peer.replicas_down, peer.replicas_lagging, peer.replicas_stalled]
                    .map(|count| count.to_string());
            [node, if peer.connected { "yes" } else { "no" }.to_owned(), down, lagging, stalled]
        });
        table(
            f,
            "Peers, in the groups that this node leads",
            ["Node", "Connected", "Replicas down", "Lagging", "Stalled"],
            peers,
        )?;
        writeln!(f, "</html>")
    }
}

fn log_state(core: &CoreHealth) -> &'static str {
    match (&core.disk.failure, core.disk.full) {
        (Some(_), _) => "failed",
        (None, true) => "disk full",
        (None, false) if core.disk.pending_for > STALLED_AFTER => "stalled",
        (None, false) => "ok",
    }
}

/// The bound of the bucket that contains the 99th percentile.
fn p99(latency: &WriteLatency) -> String {
    let (total, mut seen) = (latency.counts.iter().sum::<u64>(), 0);
    let bucket = latency.counts.iter().position(|count| {
        seen += count;
        seen >= total - total / 100
    });
    match (total, bucket.and_then(|bucket| WriteLatency::BOUNDS_MICROS.get(bucket))) {
        (0, _) => "-".to_owned(),
        (_, Some(bound)) => format!("≤ {:?}", Duration::from_micros(*bound)),
        (_, None) => format!(
            "over {:?}",
            Duration::from_micros(WriteLatency::BOUNDS_MICROS[WriteLatency::BOUNDS_MICROS.len() - 1])
        ),
    }
}

/// Writes a table, unless it has no rows.
fn table<const N: usize>(
    f: &mut Formatter<'_>,
    title: &str,
    head: [&str; N],
    rows: impl Iterator<Item = [String; N]>,
) -> fmt::Result {
    let rows: String = rows.map(|cells| format!("<tr><td>{}</tr>\n", cells.join("<td>"))).collect();
    if rows.is_empty() {
        Ok(())
    } else {
        writeln!(f, "<h2>{title}</h2><div><table><tr><th>{}</tr>\n{rows}</table></div>", head.join("<th>"))
    }
}
