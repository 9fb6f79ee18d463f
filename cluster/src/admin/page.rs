//! The status page of a cluster. It is one document without scripts or external resources, and escapes all text.

use super::report::{self, Table};
use crate::status::ClusterStatus;
use raftyard_node::NodeId;
use std::fmt::{self, Formatter};

const HEAD: &str = r#"<!doctype html>
<html lang="en">
<meta charset="utf-8">
<meta name="viewport" content="width=device-width, initial-scale=1">
<meta http-equiv="refresh" content="5">
<link rel="icon" href="data:,">
<style>
:root { color-scheme: light dark; background: Canvas; font: 15px system-ui, sans-serif }
body { margin: 1.5em; overflow-wrap: anywhere }
div { overflow-x: auto }
table { border-collapse: collapse }
th, td { padding: .3em .8em; border-bottom: 1px solid #8886; text-align: left; white-space: nowrap }
.bad { color: light-dark(#c22, #f77) }
</style>"#;

pub(super) struct Page<'a> {
    pub(super) node: NodeId,
    pub(super) status: Result<&'a ClusterStatus, &'a String>,
}

impl fmt::Display for Page<'_> {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let problems =
            self.status.map_or_else(|error| vec![format!("The status is unavailable: {error}.")], report::problems);
        let (state, class) = if problems.is_empty() { ("healthy", "") } else { ("needs attention", "bad") };
        writeln!(f, "{HEAD}\n<title>Cluster: {state} - Raftyard</title>")?;
        writeln!(f, r#"<h1>Raftyard cluster: <span class="{class}">{state}</span></h1>"#)?;
        let headline = self.status.map(report::headline).unwrap_or_default();
        writeln!(f, r#"<p>{} This page is from <a href="node">node {}</a>.</p>"#, escape(&headline), self.node)?;
        if !problems.is_empty() {
            let items: String = problems.iter().map(|problem| format!("<li>{}</li>", escape(problem))).collect();
            writeln!(f, r#"<ul class="bad">{items}</ul><p>The runbook is docs/runbooks/partitions.md.</p>"#)?;
        }
        self.status
            .map(report::tables)
            .unwrap_or_default()
            .iter()
            .try_for_each(|(title, table)| write_table(f, title, table))?;
        writeln!(f, "</html>")
    }
}

fn write_table(f: &mut Formatter<'_>, title: &str, Table { headings, rows }: &Table) -> fmt::Result {
    let headings: String = headings.iter().map(|heading| format!("<th>{heading}</th>")).collect();
    writeln!(f, "<h2>{title}</h2>\n<div><table>\n<tr>{headings}</tr>")?;
    for row in rows {
        writeln!(f, "<tr>{}</tr>", row.iter().map(|cell| format!("<td>{}</td>", escape(cell))).collect::<String>())?;
    }
    writeln!(f, "</table></div>")
}

fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}
