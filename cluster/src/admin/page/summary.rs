//! The cluster's state, its totals and its problems.

use super::html::{Text, Tone, badge, write_remainder};
use crate::admin::privacy::may_quote_error;
use crate::admin::report::{self, UNKNOWN, lower_bound};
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
        Some(ProblemKind::Stopped | ProblemKind::NoMajority | ProblemKind::NoSoundCopy | ProblemKind::NoLeader) => {
            (Tone::Critical, "Partitions unavailable")
        }
        Some(ProblemKind::Full) => (Tone::Critical, "Partitions full"),
        Some(kind) if kind.is_critical() => (Tone::Critical, "Requests fail"),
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
    if status.is_partial {
        write_total(f, "Serving partitions", UNKNOWN, "this node knows only its own")?;
    } else {
        let value = share(serving, status.partitions.len(), Tone::Critical);
        write_total(f, "Serving partitions", &value, &format!("replicas of each: {}", report::replicas(status)))?;
    }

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

    let knows_sizes = !status.is_partial && status.partitions.iter().all(|partition| partition.usage.is_some());
    let knows_loads = status.nodes.iter().all(|node| report::knows_leaders(status, node));

    let note = match stored {
        0 if !knows_sizes => "this node has no measurement".to_owned(),
        _ => format!("{} in all replicas", lower_bound(stored, knows_sizes, size)),
    };
    write_total(f, "Data", &lower_bound(bytes, knows_sizes, size), &note)?;
    write_total(f, "Load", &lower_bound(load, knows_loads, thousands), "requests per second")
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
    for (index, problem) in shown.iter().enumerate() {
        let is_advice_new = shown[..index].iter().all(|earlier| earlier.advice != problem.advice);
        write_problem(f, status, problem, is_advice_new)?;
    }
    f.write_str("</ul>")?;

    write_remainder(f, status.problems.len(), shown.len())?;
    f.write_str("</section>")
}

fn write_problem(
    f: &mut Formatter<'_>,
    status: &ClusterStatus,
    problem: &ClusterProblem,
    is_advice_new: bool,
) -> fmt::Result {
    let tone = Tone::of(problem.kind);
    write!(f, "<li>{}<div><strong>", badge(tone, tone))?;
    if may_quote_error(status, problem) {
        write!(f, "{}", Text::sentence(&problem.text))?;
    } else {
        write_with_commands(f, &problem.text)?;
    }
    f.write_str("</strong>")?;

    if is_advice_new {
        f.write_str("<p>")?;
        write_with_commands(f, &problem.advice)?;
        write!(f, " <small>{}</small>", problem.runbook)?;
    }
    writeln!(f, "</div>")
}

/// Turns the backticks around commands into markup.
fn write_with_commands(f: &mut Formatter<'_>, text: &str) -> fmt::Result {
    let escaped = Text::sentence(text).to_string();

    for (part, is_command) in escaped.split('`').zip([false, true].into_iter().cycle()) {
        match is_command {
            true => write!(f, "<kbd>{part}</kbd>")?,
            false => f.write_str(part)?,
        }
    }
    Ok(())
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
