//! The running and waiting operations, and the recent events.

use super::html::{Text, Tone, badge, bar, write_remainder};
use crate::admin::report;
use crate::catalog::CATALOG;
use crate::display::{counted, duration, named_nodes};
use crate::scheduler::{OperationState, OperationStatus};
use crate::status::ClusterStatus;
use raftyard_node::notation::thousands;
use std::fmt::{self, Formatter};

/// Maximum number of jobs, and of running operations.
const ROWS_MAX: usize = 20;

pub(super) fn write(f: &mut Formatter<'_>, status: &ClusterStatus) -> fmt::Result {
    f.write_str(r#"<div class="halves"><section id="operations"><h2>Operations</h2><ul class="card">"#)?;
    write_jobs(f, status)?;
    write_operations(f, status)?;
    f.write_str("</ul>")?;
    write_remainder(f, status.operation_count(OperationState::Running), ROWS_MAX)?;

    f.write_str(r#"</section><section id="events"><h2>Recent events</h2><div class="card"><ul>"#)?;
    write_events(f, status)?;
    f.write_str("</ul></div></section></div>")
}

fn write_jobs(f: &mut Formatter<'_>, status: &ClusterStatus) -> fmt::Result {
    for (node, job) in report::jobs(status).take(ROWS_MAX) {
        write!(f, "<li><span><strong>{:?}</strong> on node {node}, job {}</span>", job.kind, job.id)?;
        writeln!(f, "<small>{}</small>{}", report::job_progress(job), bar(Tone::Info, job.bytes_done, job.bytes))?;
    }
    Ok(())
}

fn write_operations(f: &mut Formatter<'_>, status: &ClusterStatus) -> fmt::Result {
    if !status.catalog.is_reachable {
        return f.write_str("<li><small>The operations are unknown without the catalog.</small>");
    }
    if status.operations.is_empty() && report::jobs(status).next().is_none() {
        return f.write_str("<li><small>No operation is running or waiting.</small>");
    }

    for state in OperationState::ALL.into_iter().rev().filter(|state| *state != OperationState::Running) {
        write_waiting(f, status, state)?;
    }

    let mut running: Vec<_> = status.operations.iter().filter(|own| own.state == OperationState::Running).collect();
    running.sort_by_key(|operation| operation.reason);
    running.into_iter().take(ROWS_MAX).try_for_each(|operation| write_running(f, status, operation))
}

/// All operations that wait for the same reason share one line.
fn write_waiting(f: &mut Formatter<'_>, status: &ClusterStatus, state: OperationState) -> fmt::Result {
    let waiting = status.operations.iter().filter(|operation| operation.state == state);
    let Some(first) = waiting.min_by_key(|operation| operation.reason) else { return Ok(()) };

    let tone = if state == OperationState::Queued { Tone::Info } else { Tone::Warning };
    let count = badge(tone, thousands(status.operation_count(state) as u64));
    writeln!(f, "<li><span>{count} {}</span><small>most urgent: {}</small>", state.description(), status.purpose(first))
}

fn write_running(f: &mut Formatter<'_>, status: &ClusterStatus, operation: &OperationStatus) -> fmt::Result {
    let purpose = status.purpose(operation);
    match operation.group {
        CATALOG => write!(f, "<li><span><strong>Catalog</strong>: {purpose}")?,
        group => write!(f, "<li><span><strong>Partition {group}</strong>: {purpose}")?,
    }
    if !operation.targets.is_empty() {
        write!(f, ", to {}", named_nodes(&operation.targets))?;
    }
    if operation.failures > 0 {
        write!(f, " {}", badge(Tone::Warning, counted(operation.failures as usize, "failed attempt")))?;
    }

    match report::progress(operation) {
        Some(text) => {
            writeln!(f, "</span><small>{text}</small>{}", bar(Tone::Info, operation.bytes_done, operation.bytes))
        }
        None => writeln!(f, "</span><small>running</small>"),
    }
}

fn write_events(f: &mut Formatter<'_>, status: &ClusterStatus) -> fmt::Result {
    if status.events.is_empty() {
        return f.write_str("<li><small>This node has seen no event since its start.</small>");
    }

    for event in &status.events {
        let age = duration(status.time.duration_since(event.time).unwrap_or_default());
        let tone = if event.is_warning { Tone::Warning } else { Tone::Info };
        writeln!(f, r#"<li class="{tone}"><small>{age} ago</small><span>{}</span>"#, Text::sentence(&event.text))?;
    }
    Ok(())
}
