//! A status in words and tables, the same for the page and for the terminal.

use super::status::{CoreRow, Groups, Stage, Status, Traffic, printable};
use crate::slots::{SLOTS, Slots};
use raftyard_node::GroupId;
use raftyard_terminal::table::write_columns;
use raftyard_terminal::value::{figure, size, thousands};
use std::collections::BTreeMap;
use std::fmt;

/// A table with a title.
pub(super) struct Section {
    pub(super) title: &'static str,
    /// The header, then the rows.
    pub(super) lines: Vec<Vec<String>>,
    /// For each row, whether it shows a failure. Missing entries are false.
    pub(super) failures: Vec<bool>,
    /// The completed and the total amount of work, if the page shows a progress bar.
    pub(super) progress: Option<(u16, u16)>,
}

impl Section {
    fn new<const N: usize>(
        title: &'static str,
        head: [&str; N],
        rows: impl IntoIterator<Item = [String; N]>,
    ) -> Section {
        let cell = |text: String| if text.is_empty() { "-".to_owned() } else { printable(&text) };
        let lines = std::iter::once(head.map(str::to_owned)).chain(rows);
        Section {
            title,
            lines: lines.map(|cells| cells.map(cell).into()).collect(),
            failures: Vec::new(),
            progress: None,
        }
    }

    /// Marks the rows that show a failure.
    fn failing(self, failures: impl IntoIterator<Item = bool>) -> Section {
        Section { failures: failures.into_iter().collect(), ..self }
    }

    /// Merges the rows that differ only in their first `keys` cells. Those cells then list the merged values.
    fn collapsed(self, keys: usize) -> Section {
        let mut sets: Vec<Vec<usize>> = Vec::new();
        for row in 1..self.lines.len() {
            match sets.iter_mut().find(|set| self.lines[set[0]][keys..] == self.lines[row][keys..]) {
                Some(set) => set.push(row),
                None => sets.push(vec![row]),
            }
        }
        let merge = |set: &Vec<usize>| {
            let merged = (0..keys).map(|column| ranges(set.iter().map(|row| self.lines[*row][column].as_str())));
            merged.chain(self.lines[set[0]][keys..].iter().cloned()).collect()
        };
        let lines = std::iter::once(self.lines[0].clone()).chain(sets.iter().map(merge)).collect();
        let failures = sets.iter().map(|set| self.failures.get(set[0] - 1) == Some(&true)).collect();
        Section { lines, failures, ..self }
    }
}

/// For a terminal.
impl fmt::Display for Status {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "Node {} is {}\n{}", self.node, self.state(), facts(self).join(", "))?;
        for problem in &self.problems {
            writeln!(f, "! {} {}", printable(&problem.message), printable(&problem.reference()))?;
        }
        for section in sections(self) {
            writeln!(f, "\n{}", section.title)?;
            write_columns(f, section.lines.iter().map(Vec::as_slice))?;
        }
        Ok(())
    }
}

/// The summary lines below the heading.
pub(super) fn facts(status: &Status) -> Vec<String> {
    let Groups { led, followed, leaderless, failed } = status.groups;
    let groups = [led, followed, leaderless, failed].into_iter().fold(0, u64::saturating_add);
    let mut facts = vec![
        format!("version {}", printable(&status.version)),
        format!("up {}", duration(status.uptime_seconds)),
        count(groups, "group"),
        count(status.connections, "client"),
    ];
    facts.extend(status.io_driver.as_ref().map(|driver| format!("I/O driver {}", printable(driver))));
    if let Some(resharding) = &status.resharding {
        let [moved, all] = [resharding.moved_slots, SLOTS].map(|slots| thousands(slots.into()));
        facts
            .push(format!("resharding to {} ({moved} of {all} slots moved)", count(resharding.groups.into(), "group")));
    }
    if let Some(memory) = &status.memory {
        let limit =
            if memory.limit_bytes > 0 { format!(" (limit {})", size(memory.limit_bytes)) } else { String::new() };
        facts.push(format!("{} in {} of memory{limit}", count(memory.keys, "key"), size(memory.used_bytes)));
    }
    if let Some(space) = &status.filesystem {
        facts.push(format!("{} of {} free", size(space.available_bytes), size(space.size_bytes)));
    }
    facts
}

/// The tables that have rows.
pub(super) fn sections(status: &Status) -> impl Iterator<Item = Section> {
    let all = [
        nodes(status),
        requests(status),
        cores(status),
        disks(status),
        unhealthy(status),
        busiest(status),
        certificates(status),
    ];
    resharding(status).into_iter().chain(all).filter(|section| section.lines.len() > 1)
}

fn resharding(status: &Status) -> Option<Section> {
    let resharding = status.resharding.as_ref()?;
    let title = match resharding.stage? {
        Stage::Creating => "Resharding, stage 1 of 3: creating the new groups",
        Stage::Moving => "Resharding, stage 2 of 3: moving the slots",
        Stage::Finishing => "Resharding, stage 3 of 3: finishing",
    };
    let generations = [
        ("old", resharding.old_groups, resharding.old_without_leader, resharding.moved_slots..SLOTS),
        ("new", resharding.groups, resharding.new_without_leader, 0..resharding.moved_slots),
    ];
    let rows = generations.map(|(name, groups, without_leader, served)| {
        let share = format!("{:.1}%", served.len() as f64 * 100.0 / f64::from(SLOTS));
        let served = slots((!served.is_empty()).then(|| (served.start, served.end - 1)));
        [name.to_owned(), thousands(groups.into()), thousands(without_leader), served, share]
    });
    let section = Section::new(title, ["generation", "groups", "no leader", "serves slots", "share"], rows)
        .failing([resharding.old_without_leader > 0, resharding.new_without_leader > 0]);
    Some(Section { progress: Some((resharding.moved_slots, SLOTS)), ..section })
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
    .failing(status.nodes.iter().map(|row| !row.up))
}

fn requests(status: &Status) -> Section {
    let rows = [("reads", &status.reads), ("writes", &status.writes)].map(|(kind, requests)| {
        let rates = [requests.per_second, requests.errors_per_second, requests.redirects_per_second];
        let [succeeded, failed, redirected] = rates.map(figure);
        let [p50, p99] = [requests.p50_ms, requests.p99_ms].map(|value| value.map(figure).unwrap_or_default());
        [kind.to_owned(), succeeded, failed, redirected, p50, p99]
    });
    Section::new("Requests", ["kind", "succeeded/s", "errors/s", "redirects/s", "p50 ms", "p99 ms"], rows)
        .failing([&status.reads, &status.writes].map(|requests| requests.errors_per_second > 0.0))
}

fn cores(status: &Status) -> Section {
    let rows = status.cores.iter().map(|row| {
        let Groups { led, followed, leaderless, failed } = row.groups;
        let entries = row.entries_per_second.round() as u64;
        [row.core.into(), led, followed, leaderless, failed, row.proposals_pending, entries].map(thousands)
    });
    Section::new("Cores", ["core", "leads", "follows", "no leader", "failed", "pending", "entries/s"], rows)
        .collapsed(1)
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
        [row.core.to_string(), state.to_owned(), size(row.log_bytes), size(row.bytes_per_second as u64), rate, p50, p99]
    });
    Section::new("Disk", ["core", "state", "log size", "appended/s", "writes/s", "p50 ms", "p99 ms"], rows)
        .failing(status.cores.iter().map(|row| row.log_failure.is_some() || row.disk_full))
        .collapsed(1)
}

fn unhealthy(status: &Status) -> Section {
    let rows =
        status.unhealthy.iter().map(|row| (row.group, [group(row.group), slots(row.slots), row.problem.clone()]));
    by_generation(status, "Groups that most need attention", ["group", "slots", "problem"], rows)
}

fn busiest(status: &Status) -> Section {
    let rows = status.busiest.iter().map(|row| {
        (row.group, [group(row.group), slots(row.slots), row.core.to_string(), size(row.bytes), figure(row.apply_ms)])
    });
    by_generation(
        status,
        "Busiest groups in the last 10 seconds",
        ["group", "slots", "core", "appended", "apply ms"],
        rows,
    )
}

/// A table whose rows start with a group and its slots. Each row comes with its group's id. The generations of a
/// resharding have the same numbers and slots, so only the rows of one generation are merged.
fn by_generation<const N: usize>(
    status: &Status,
    title: &'static str,
    head: [&str; N],
    rows: impl Iterator<Item = (u64, [String; N])>,
) -> Section {
    let mut generations = BTreeMap::<_, Vec<_>>::new();
    for (id, cells) in rows {
        let division = Slots::from_group_id(GroupId(id));
        let with_slots = division.filter(|slots| slots.index_with_slots(GroupId(id)).is_some());
        let label = match status.resharding.as_ref().zip(with_slots) {
            Some((resharding, slots)) if resharding.groups == slots.groups() => "new ",
            Some(_) => "old ",
            None => "",
        };
        generations.entry((division.map(Slots::generation), label)).or_default().push(cells);
    }
    let mut section = Section::new(title, head, []);
    for ((_, label), rows) in generations {
        for mut cells in Section::new(title, head, rows).collapsed(2).lines.into_iter().skip(1) {
            cells[0].insert_str(0, label);
            section.lines.push(cells);
        }
    }
    section
}

fn certificates(status: &Status) -> Section {
    let rows = status.certificates.iter().map(|row| {
        let remaining = if row.remaining_seconds == 0 { "EXPIRED".to_owned() } else { duration(row.remaining_seconds) };
        [row.certificate.clone(), remaining]
    });
    Section::new("Certificates", ["certificate", "expires in"], rows)
        .failing(status.certificates.iter().map(|row| row.expiring))
}

/// The short number of a group, counted from 1. A group's id also encodes the number of groups, and has up to 14 digits.
fn group(id: u64) -> String {
    match Slots::from_group_id(GroupId(id)).and_then(|slots| Some((slots.index_of(GroupId(id))?, slots.groups()))) {
        Some((group_index, groups)) if group_index == usize::from(groups) => "topology".to_owned(),
        Some((group_index, _)) => (group_index + 1).to_string(),
        None => id.to_string(),
    }
}

/// Joins numbers and ranges, so that `3`, `1-2` and `7` become `1-3, 7`. Words follow at the end.
fn ranges<'a>(cells: impl Iterator<Item = &'a str>) -> String {
    let (mut numbers, mut words) = (Vec::<(u64, u64)>::new(), Vec::new());
    for cell in cells.filter(|cell| *cell != "-") {
        let (first, last) = cell.split_once('-').unwrap_or((cell, cell));
        match first.parse().ok().zip(last.parse().ok()) {
            Some(range) => numbers.push(range),
            None => words.push(cell.to_owned()),
        }
    }
    numbers.sort_unstable();
    numbers.dedup_by(|next, kept| {
        let adjoins = kept.1.checked_add(1) == Some(next.0);
        if adjoins {
            kept.1 = next.1;
        }
        adjoins
    });
    let text = |(first, last): (u64, u64)| if first == last { first.to_string() } else { format!("{first}-{last}") };
    let parts: Vec<_> = numbers.into_iter().map(text).chain(words).collect();
    if parts.is_empty() { "-".to_owned() } else { parts.join(", ") }
}

fn traffic(traffic: &Traffic) -> [String; 3] {
    [Some(traffic.per_second), traffic.p50_ms, traffic.p99_ms].map(|value| value.map(figure).unwrap_or_default())
}

fn slots(slots: Option<(u16, u16)>) -> String {
    slots.map(|(first, last)| format!("{first}-{last}")).unwrap_or_default()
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
