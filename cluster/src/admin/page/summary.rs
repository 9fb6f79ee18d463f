//! The cluster's state, its totals and its problems.

use super::html::{Text, Tone, badge, write_remainder};
use crate::admin::report;
use crate::display::{counted, duration, ids};
use crate::status::{ClusterProblem, ClusterStatus, ProblemKind};
use raftyard_node::notation::{size, thousands};
use std::fmt::{self, Formatter};

/// Maximum number of problems of one kind. Many dead nodes must not hide the less serious problems.
const PROBLEMS_PER_KIND_MAX: usize = 6;

pub(super) fn state(status: &ClusterStatus) -> (Tone, &'static str) {
    match status.problems.first().map(|problem| problem.kind) {
        None if status.is_settled => (Tone::Good, "Healthy"),
        None => (Tone::Good, "Healthy, and settling"),
        Some(ProblemKind::NotMember) => (Tone::Critical, "Not in a cluster"),
        Some(ProblemKind::NoCatalog) => (Tone::Critical, "Catalog unreachable"),
        Some(ProblemKind::Restoring) => (Tone::Critical, "Restoring a backup"),
        Some(ProblemKind::RequestsFail) => (Tone::Critical, "Requests fail"),
        Some(kind) if kind.is_critical() => (Tone::Critical, "Partitions unavailable"),
        Some(_) => (Tone::Warning, "Serving, but needs attention"),
    }
}

pub(super) fn write_headline(f: &mut Formatter<'_>, status: &ClusterStatus) -> fmt::Result {
    let (tone, state) = state(status);
    write!(f, r#"<section id="summary"><div class="headline"><h1 class="{tone}">{state}</h1>"#)?;

    if !status.catalog.is_reachable && !status.nodes.is_empty() {
        let age = status.catalog.age.map_or("from before a restart".to_owned(), |age| duration(age) + " old");
        f.write_str(&badge(Tone::Critical, format_args!("last known state, {age}")))?;
    }
    if status.is_balancing_paused {
        f.write_str(&badge(Tone::Info, "balancing is paused"))?;
    }
    f.write_str("</div>")?;

    if !status.nodes.is_empty() {
        f.write_str(r#"<dl class="totals">"#)?;
        write_counts(f, status)?;
        write_usage(f, status)?;
        f.write_str("</dl>")?;
    }
    f.write_str("</section>")
}

fn write_counts(f: &mut Formatter<'_>, status: &ClusterStatus) -> fmt::Result {
    let working = status.nodes.iter().filter(|node| node.condition.is_working()).count();
    let in_maintenance = status.nodes.iter().filter(|node| node.is_in_maintenance).count();
    let value = share(working, status.nodes.len(), Tone::Warning);
    write_total(f, "Working nodes", &value, &format!("{in_maintenance} in maintenance"))?;

    let problems = status.partitions.iter().filter_map(|partition| partition.problem);
    let failing = problems.filter(|problem| ProblemKind::from(*problem).is_critical()).count();
    let serving = if status.is_restoring { 0 } else { status.partitions.len() - failing };
    let value = share(serving, status.partitions.len(), Tone::Critical);
    write_total(f, "Serving partitions", &value, &format!("replicas of each: {}", report::replicas(status)))?;

    let catalog = &status.catalog;
    let available = catalog.voters.iter().filter(|node| !catalog.unavailable.contains(node)).count();
    let tone = if catalog.is_reachable { Tone::Warning } else { Tone::Critical };
    let leader = catalog.leader.map_or("no leader".to_owned(), |leader| format!("led by {leader}"));
    let value = share(available, catalog.voters.len(), tone);
    write_total(f, "Catalog voters", &value, &format!("on {}; {leader}", ids(&catalog.voters)))
}

fn write_usage(f: &mut Formatter<'_>, status: &ClusterStatus) -> fmt::Result {
    let usages = status.partitions.iter().filter_map(|partition| partition.usage);
    let bytes = usages.map(|usage| usage.bytes).fold(0, u64::saturating_add);
    let load = status.nodes.iter().map(|node| node.usage.load).fold(0, u64::saturating_add);
    let stored = status.nodes.iter().map(|node| node.usage.bytes).fold(0, u64::saturating_add);

    write_total(f, "Data", &size(bytes), &format!("{} in all replicas", size(stored)))?;
    write_total(f, "Load", &thousands(load), "requests per second")
}

/// The value has the colour `tone` unless it is complete.
fn share(part: usize, whole: usize, tone: Tone) -> String {
    let tone = if part == whole { Tone::Good } else { tone };
    format!(
        r#"<strong class="{tone}">{}</strong> <small>of {}</small>"#,
        thousands(part as u64),
        thousands(whole as u64)
    )
}

fn write_total(f: &mut Formatter<'_>, name: &str, value_html: &str, note: &str) -> fmt::Result {
    writeln!(f, r#"<div class="card"><dt>{name}<dd class="value">{value_html}<dd>{}</div>"#, Text::sentence(note))
}

pub(super) fn write_problems(f: &mut Formatter<'_>, status: &ClusterStatus) -> fmt::Result {
    if status.is_healthy() {
        return Ok(());
    }

    let kinds = status.problems.chunk_by(|left, right| left.kind == right.kind);
    let shown: Vec<_> = kinds.flat_map(|problems| problems.iter().take(PROBLEMS_PER_KIND_MAX)).collect();

    write!(f, r#"<section id="problems"><h2>{}</h2><ul class="card">"#, counted(status.problems.len(), "problem"))?;
    shown.iter().try_for_each(|problem| write_problem(f, problem))?;
    f.write_str("</ul>")?;

    write_remainder(f, status.problems.len(), shown.len())?;
    f.write_str("</section>")
}

fn write_problem(f: &mut Formatter<'_>, problem: &ClusterProblem) -> fmt::Result {
    let tone = Tone::of(problem.kind);
    write!(f, "<li>{}<div><strong>{}</strong><p>", badge(tone, tone), Text::sentence(&problem.text))?;

    for (part, is_command) in problem.advice.split('`').zip([false, true].into_iter().cycle()) {
        match is_command {
            true => write!(f, "<kbd>{}</kbd>", Text::sentence(part))?,
            false => write!(f, "{}", Text::sentence(part))?,
        }
    }
    writeln!(f, " <small>{}</small></div>", problem.runbook)
}

pub(super) fn write_footer(f: &mut Formatter<'_>, status: &ClusterStatus) -> fmt::Result {
    let ClusterStatus { node, format, application_version, .. } = status;
    let identity = status.identity.map_or("without an identity".to_owned(), |identity| identity.to_string());

    writeln!(
        f,
        "<footer>Cluster {identity}, format {format}, application version {application_version}, as node {node} sees \
         it. This page is read-only. Run its commands with <kbd>raftyard partitions</kbd>.</footer>"
    )
}
