//! Formats the results as Markdown, and shows progress.

use comfy_table::{Table, presets};
use raftyard_benches::clock::nanos;
use std::fmt;

/// The result of one measurement: a heading, an explanation and a table.
pub(crate) struct Report {
    title: &'static str,
    explanation: String,
    table: Table,
}

impl Report {
    pub(crate) fn new(title: &'static str, explanation: String, columns: &[&str]) -> Report {
        let mut table = Table::new();
        table.load_style(presets::ASCII_MARKDOWN).set_header(columns);
        Report { title, explanation, table }
    }

    pub(crate) fn add_row(&mut self, cells: Vec<String>) {
        progress(format_args!("  {}", cells.join(" | ")));
        self.table.add_row(cells);
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "### {}\n\n{}\n\n{}", self.title, self.explanation, self.table)
    }
}

/// Prints the elapsed time and a message to stderr.
pub(crate) fn progress(message: fmt::Arguments<'_>) {
    let seconds = nanos() / 1_000_000_000;
    eprintln!("[{:2}:{:02}] {message}", seconds / 60, seconds % 60);
}

pub(crate) fn verdict(is_met: bool) -> String {
    if is_met { "met" } else { "**missed**" }.to_owned()
}

pub(crate) fn percent(share: f64) -> String {
    format!("{:.1}%", share * 100.0)
}

/// Formats a latency. There is no latency if no write succeeded.
pub(crate) fn millis(ms: Option<f64>) -> String {
    match ms {
        None => "-".to_owned(),
        Some(ms) => format!("{ms:.*} ms", usize::from(ms < 100.0)),
    }
}

pub(crate) fn rate(per_second: f64) -> String {
    format!("{per_second:.*}", usize::from(per_second < 100.0))
}
