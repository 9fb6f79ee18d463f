//! A status in words and tables, the same for the page and for the terminal.

use super::status::{CoreRow, Groups, Status, Traffic, printable};
use crate::cli::table::write_columns;
use crate::numbers::{figure, thousands};
use std::fmt;

/// A table with a title.
pub(super) struct Section {
    pub(super) title: &'static str,
    /// The head, then the rows.
    pub(super) lines: Vec<Vec<String>>,
}

impl Section {
    fn new<const N: usize>(
        title: &'static str,
        head: [&str; N],
        rows: impl IntoIterator<Item = [String; N]>,
    ) -> Section {
        let cell = |text: String| if text.is_empty() { "-".to_owned() } else { printable(&text) };
        let lines = std::iter::once(head.map(str::to_owned)).chain(rows);
        Section { title, lines: lines.map(|cells| cells.map(cell).into()).collect() }
    }
}

/// For a terminal.
impl fmt::Display for Status {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "Node {} is {}\n{}", self.node, self.state(), facts(self).join(", "))?;
        for problem in &self.problems {
            writeln!(f, "! {}", printable(&problem.message))?;
        }
        for section in sections(self) {
            writeln!(f, "\n{}", section.title)?;
            write_columns(f, section.lines.iter().map(Vec::as_slice))?;
        }
        Ok(())
    }
}

/// What stands under the heading.
pub(super) fn facts(status: &Status) -> Vec<String> {
    let Groups { led, followed, leaderless, failed } = status.groups;
    let groups = [led, followed, leaderless, failed].into_iter().fold(0, u64::saturating_add);
    let mut facts = vec![
        format!("version {}", printable(&status.version)),
        format!("up {}", duration(status.uptime_seconds)),
        count(groups, "group"),
        count(status.connections, "client"),
    ];
    if let Some(memory) = &status.memory {
        let limit =
            if memory.limit_bytes > 0 { format!(" (limit {})", bytes(memory.limit_bytes)) } else { String::new() };
        facts.push(format!("{} in {} of memory{limit}", count(memory.keys, "key"), bytes(memory.used_bytes)));
    }
    if let Some(space) = &status.filesystem {
        facts.push(format!("{} of {} free", bytes(space.available_bytes), bytes(space.size_bytes)));
    }
    facts
}

/// The tables that have rows.
pub(super) fn sections(status: &Status) -> impl Iterator<Item = Section> {
    let all = [nodes(status), requests(status), cores(status), disks(status), unhealthy(status), busiest(status)];
    all.into_iter().filter(|section| section.lines.len() > 1)
}

fn nodes(status: &Status) -> Section {
    let rows = status.nodes.iter().map(|row| {
        [
            format!("{}{}", row.node, if row.node == status.node { " (this)" } else { "" }),
            if row.up { "up" } else { "DOWN" }.to_owned(),
            row.address.clone(),
            row.zone.clone(),
            row.version.clone(),
            thousands(row.groups),
            thousands(row.leads),
            thousands(row.replicas_lagging),
            thousands(row.replicas_down),
        ]
    });
    Section::new(
        "Nodes",
        ["node", "state", "address", "zone", "version", "replicas", "leading", "lagging", "down"],
        rows,
    )
}

fn requests(status: &Status) -> Section {
    let rows = [("reads", &status.reads), ("writes", &status.writes)].map(|(kind, requests)| {
        let [rate, p50, p99] = traffic(requests);
        [kind.to_owned(), rate, p50, p99]
    });
    Section::new("Requests", ["kind", "per second", "p50 ms", "p99 ms"], rows)
}

fn cores(status: &Status) -> Section {
    let rows = status.cores.iter().map(|row| {
        let Groups { led, followed, leaderless, failed } = row.groups;
        let entries = row.entries_per_second.round() as u64;
        [row.core.into(), led, followed, leaderless, failed, row.proposals_pending, entries].map(thousands)
    });
    Section::new("Cores", ["core", "leads", "follows", "no leader", "failed", "pending", "entries/s"], rows)
}

fn disks(status: &Status) -> Section {
    let rows = status.cores.iter().map(|row| {
        let state = match row {
            CoreRow { log_failure: Some(_), .. } => "FAILED",
            CoreRow { disk_full: true, .. } => "FULL",
            CoreRow { disk_slow: true, .. } => "SLOW",
            _ => "ok",
        };
        let [rate, p50, p99] = traffic(&row.disk_writes);
        [
            row.core.to_string(),
            state.to_owned(),
            bytes(row.log_bytes),
            bytes(row.bytes_per_second as u64),
            rate,
            p50,
            p99,
        ]
    });
    Section::new("Disk", ["core", "state", "log size", "appended/s", "writes/s", "p50 ms", "p99 ms"], rows)
}

fn unhealthy(status: &Status) -> Section {
    let rows = status.unhealthy.iter().map(|row| [row.group.to_string(), slots(row.slots), row.problem.clone()]);
    Section::new("Groups that most need attention", ["group", "slots", "problem"], rows)
}

fn busiest(status: &Status) -> Section {
    let rows = status.busiest.iter();
    let rows = rows.map(|row| {
        [row.group.to_string(), slots(row.slots), row.core.to_string(), bytes(row.bytes), figure(row.apply_ms)]
    });
    Section::new("Busiest groups in the last 10 seconds", ["group", "slots", "core", "appended", "apply ms"], rows)
}

fn traffic(traffic: &Traffic) -> [String; 3] {
    [Some(traffic.per_second), traffic.p50_ms, traffic.p99_ms].map(|value| value.map(figure).unwrap_or_default())
}

fn slots(slots: Option<(u16, u16)>) -> String {
    slots.map(|(first, last)| format!("{first}-{last}")).unwrap_or_default()
}

fn bytes(bytes: u64) -> String {
    match bytes.max(1).ilog(1024) {
        0 => format!("{bytes} B"),
        power => {
            let unit = ["KiB", "MiB", "GiB", "TiB", "PiB", "EiB"][power as usize - 1];
            format!("{} {unit}", figure(bytes as f64 / 1024_u64.pow(power) as f64))
        }
    }
}

/// "1 group", "2 groups".
pub(super) fn count(number: u64, noun: &str) -> String {
    format!("{} {noun}{}", thousands(number), if number == 1 { "" } else { "s" })
}

/// A time in its two largest units.
pub(super) fn duration(seconds: u64) -> String {
    match (seconds / 86_400, seconds / 3600 % 24, seconds / 60 % 60, seconds % 60) {
        (0, 0, 0, seconds) => format!("{seconds}s"),
        (0, 0, minutes, seconds) => format!("{minutes}m {seconds}s"),
        (0, hours, minutes, _) => format!("{hours}h {minutes}m"),
        (days, hours, ..) => format!("{days}d {hours}h"),
    }
}
