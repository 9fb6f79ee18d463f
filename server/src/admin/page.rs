//! The status page. It loads no external resources and works without its script, which only refreshes the page.

use super::sample::HISTORY_MAX;
use super::status::{HistoryPoint, Status};
use super::tables::{Section, facts, sections};
use raftyard_terminal::html::escape;
use raftyard_terminal::value::figure;
use std::fmt::{self, Formatter};

pub(super) const STYLE: &str = include_str!("page/page.css");
pub(super) const SCRIPT: &str = include_str!("page/page.js");

const UNWRAPPED_BYTES_MAX: usize = 16;

const HEAD: &str = r#"<!doctype html>
<html lang="en">
<meta charset="utf-8">
<meta name="viewport" content="width=device-width, initial-scale=1">
<link rel="icon" href="data:,">
<link rel="stylesheet" href="page.css">
<script src="page.js" defer></script>"#;

const FOOT: &str = r#"<footer>Rates and latencies cover the last ten seconds on this node.
Reads and writes count only successful requests, but latencies include errors and redirects.
Lagging and down replicas are counted only in the groups that this node leads.
The group counts include one group that stores the cluster topology and has no slots.
<a href="status.json">status.json</a> <a href="metrics">metrics</a></footer>
</html>"#;

/// A line in a chart: its name, which is also its CSS class, and its value at each moment.
type Series = (&'static str, fn(&HistoryPoint) -> Option<f64>);

const RATES: [Series; 3] = [
    ("reads", |at| Some(at.reads.per_second)),
    ("writes", |at| Some(at.writes.per_second)),
    ("errors", |at| Some(at.reads.errors_per_second + at.writes.errors_per_second).filter(|rate| *rate > 0.0)),
];
const LATENCIES: [Series; 2] = [("reads", |at| at.reads.p99_ms), ("writes", |at| at.writes.p99_ms)];

/// A status as HTML.
pub(super) struct Page<'a>(pub(super) &'a Status);

impl fmt::Display for Page<'_> {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let Page(status) = self;
        let (node, state) = (status.node, status.state());
        let mood = match (status.ready, status.problems.is_empty()) {
            (true, true) => "good",
            (false, false) => "bad",
            _ => "warning",
        };
        writeln!(f, "{HEAD}\n<title>Node {node}: {state} - Raftyard</title>")?;
        writeln!(f, r#"<p id="stale" class="note bad" role="alert" hidden></p><main>"#)?;
        writeln!(f, r#"<h1>Raftyard node {node} <span class="{mood}">{state}</span></h1><ul class="facts">"#)?;
        facts(status).iter().try_for_each(|fact| writeln!(f, "<li>{}</li>", escape(fact)))?;
        writeln!(f, "</ul><div>")?;
        for problem in &status.problems {
            let (message, reference) = (escape(&problem.message), escape(&problem.reference()));
            writeln!(f, r#"<p class="note {mood}">{message} <code>{reference}</code></p>"#)?;
        }
        writeln!(f, r#"</div><div class="cards">"#)?;
        chart(f, "Requests per second", &status.history, &RATES)?;
        chart(f, "Latency, p99 in ms", &status.history, &LATENCIES)?;
        sections(status).try_for_each(|section| table(f, &section))?;
        writeln!(f, "</div></main>\n{FOOT}")
    }
}

fn table(f: &mut Formatter<'_>, section: &Section) -> fmt::Result {
    write!(f, "<section><h2>{}</h2>", section.title)?;
    if let Some((done, total)) = section.progress {
        write!(f, r#"<progress value="{done}" max="{total}" aria-label="{}"></progress>"#, section.title)?;
    }
    writeln!(f, r#"<div class="table"><table>"#)?;
    for (index, cells) in section.lines.iter().enumerate() {
        let tag = if index == 0 { "th" } else { "td" };
        let is_failure = index > 0 && section.failures.get(index - 1) == Some(&true);
        f.write_str(if is_failure { r#"<tr class="bad">"# } else { "<tr>" })?;
        for cell in cells {
            // A long list or sentence must not push the following columns out of view.
            let class = if cell.len() > UNWRAPPED_BYTES_MAX && cell.contains(' ') { r#" class="wrap""# } else { "" };
            write!(f, "<{tag}{class}>{}</{tag}>", escape(cell))?;
        }
        writeln!(f, "</tr>")?;
    }
    writeln!(f, "</table></div></section>")
}

fn chart(f: &mut Formatter<'_>, title: &str, history: &[HistoryPoint], series: &[Series]) -> fmt::Result {
    let top = series.iter().flat_map(|(_, value)| history.iter().filter_map(value)).fold(1.0, f64::max);
    writeln!(f, "<section><h2>{title}</h2><small>{}</small>", figure(top))?;
    writeln!(f, r#"<svg viewBox="0 0 {HISTORY_MAX} 100" preserveAspectRatio="none" role="img" aria-label="{title}">"#)?;
    for (class, value) in series {
        write!(f, r#"<path class="{class}" d=""#)?;
        // Draw from the present backwards. A missing value leaves a gap, and `h0` draws an isolated value as a dot.
        let mut pen = 'M';
        for (x, value) in (0..=HISTORY_MAX).rev().zip(history.iter().rev().map(value)) {
            if let Some(value) = value {
                write!(f, "{pen}{x} {:.1}h0", 100.0 - value / top * 100.0)?;
            }
            pen = if value.is_some() { 'L' } else { 'M' };
        }
        writeln!(f, r#""/>"#)?;
    }
    let legend: String = series.iter().map(|(name, _)| format!(r#"<b class="{name}">{name}</b>"#)).collect();
    writeln!(
        f,
        r#"</svg><small class="axis"><span>2 min ago</span><span>{legend}</span><span>now</span></small></section>"#
    )
}

#[cfg(test)]
mod tests;
