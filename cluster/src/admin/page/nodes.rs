//! A card for each node, grouped by zone.

use super::html::{Text, Tone, badge, bar, rate};
use crate::admin::report;
use crate::display::duration;
use crate::status::{ClusterStatus, NodeStatus};
use raftyard_node::NodeId;
use raftyard_node::notation::{size, thousands};
use std::collections::BTreeMap;
use std::fmt::{self, Formatter};

pub(super) fn write(f: &mut Formatter<'_>, status: &ClusterStatus) -> fmt::Result {
    let mut zones = BTreeMap::<&str, Vec<&NodeStatus>>::new();
    for node in &status.nodes {
        zones.entry(&node.spec.zone).or_default().push(node);
    }

    let mut quarantined = BTreeMap::<NodeId, u64>::new();
    for node in status.partitions.iter().flat_map(|partition| &partition.differing) {
        *quarantined.entry(*node).or_default() += 1;
    }

    f.write_str(r#"<section id="nodes"><h2>Nodes</h2><div class="zones">"#)?;
    for (zone, mut nodes) in zones {
        let name = Text::name(if zone.is_empty() { "No zone" } else { zone });
        let working = nodes.iter().filter(|node| node.condition.is_working()).count();
        write!(
            f,
            "<div class=\"zone\"><h3><bdi>{name}</bdi> <small>{working} of {} working</small></h3>",
            nodes.len()
        )?;

        nodes.sort_by_key(|node| node.condition.is_working());
        for node in nodes {
            write_card(f, status, node, quarantined.get(&node.spec.id).copied())?;
        }
        f.write_str("</div>")?;
    }
    f.write_str("</div></section>")
}

fn write_card(
    f: &mut Formatter<'_>,
    status: &ClusterStatus,
    node: &NodeStatus,
    quarantined: Option<u64>,
) -> fmt::Result {
    let id = node.spec.id;
    let tone = tone(status, node);
    let since = node.unhealthy_for.map(|time| format!(" · {}", duration(time))).unwrap_or_default();
    let health = badge(tone, report::health(status, node) + &since);

    let mut badges = roles(status, node);
    badges.extend(quarantined.map(|count| badge(Tone::Warning, thousands(count) + " quarantined")));

    write!(f, r#"<article id="node-{id}" class="card {tone}"><h4>Node {id} {health}</h4>"#)?;
    write!(f, "<p><code>{}</code> {}</p>", Text::name(&node.address()), badges.join(" "))?;

    let knows_leaders = report::knows_leaders(status, node);
    let replicas = report::lower_bound(node.replicas as u64, !status.is_partial, thousands);
    let leaders = report::lower_bound(node.leaders as u64, knows_leaders, thousands);
    let load = report::lower_bound(node.usage.load, knows_leaders, rate);
    write!(f, "<dl><dt>Replicas<dd>{replicas}<dt>Leaders<dd>{leaders}")?;
    write!(f, "<dt>Data<dd>{}<dt>Load<dd>{load}</dl>", report::stored_bytes(status, node))?;

    write_space(f, status, node)?;
    writeln!(f, "<p>{}</p></article>", Text::name(&versions(node)))
}

fn tone(status: &ClusterStatus, node: &NodeStatus) -> Tone {
    let is_named = status.problems.iter().any(|problem| problem.node == Some(node.spec.id));

    if !node.condition.is_working() {
        Tone::Critical
    } else if is_named || node.is_down {
        Tone::Warning
    } else if node.condition.is_busy() {
        Tone::Info
    } else {
        Tone::Good
    }
}

fn roles(status: &ClusterStatus, node: &NodeStatus) -> Vec<String> {
    let id = node.spec.id;
    let mut badges = Vec::new();

    if let Some(role) = report::catalog_role(status, id) {
        badges.push(badge(Tone::Info, format_args!("catalog {role}")));
    }
    if let Some(state) = report::special_state(node) {
        badges.push(badge(Tone::Warning, state));
    }
    badges
}

fn write_space(f: &mut Formatter<'_>, status: &ClusterStatus, node: &NodeStatus) -> fmt::Result {
    let Some(space) = node.space else { return write!(f, "{}<p>Space unknown</p>", bar(Tone::Info, 0, 0)) };

    let percent = space.used_percent();
    let tone = if percent as u64 >= status.settings.fill_percent_max { Tone::Warning } else { Tone::Info };

    f.write_str(&bar(tone, space.used(), space.capacity))?;
    write!(f, "<p>{percent}% of {} used, {} free</p>", size(space.capacity), size(space.free))
}

fn versions(node: &NodeStatus) -> String {
    let mut parts = vec![node.release.clone().unwrap_or("Release unknown".to_owned())];

    parts.extend(node.format.map(|format| format!("format {format}")));
    parts.extend(node.application_version.map(|version| format!("application {version}")));
    parts.extend(node.io_driver.map(|driver| driver.to_string()));
    parts.join(" · ")
}
