//! The report for a terminal.
//!
//! The columns have fixed widths, so that all sections and all runs line up. A long cell extends its own line only. The
//! shared table printer would widen the whole column instead.

use super::compare::letter;
use super::sections::{Row, row};
use super::{Comparison, Report};
use raftyard_terminal::value::figure;

/// Width of a column of numbers, without the space before it.
const WIDTH: usize = 10;
/// Width of the column of names.
const NAME_WIDTH: usize = 26;
const RULE_WIDTH: usize = NAME_WIDTH + 6 * (WIDTH + 1);

pub(crate) fn of_run(report: &Report) -> String {
    let mut summary = vec![row("operations/s", [figure(report.throughput_ops_per_s)])];
    summary.extend(report.latency_rows());
    let costs = [
        ("CPU per operation, us", report.cpu_us_per_op),
        ("client CPU, us", report.client_cpu_us_per_op),
        ("device bytes per log byte", report.device_bytes_per_batch_byte),
        ("steal, %", report.steal_percent),
        ("resident bytes per replica", report.rss_bytes_per_replica),
    ];
    summary.extend(costs.into_iter().filter_map(|(name, cost)| Some(row(name, [figure(cost?)]))));
    let facts = report.facts().into_iter().map(|(name, fact)| row(&name, [format!("{fact:WIDTH$}")])).collect();
    let (sweep, stages, floor) = (report.sweep_rows(), report.stage_rows(), report.baseline_rows());
    let (long_run, ratios) = (report.long_run_rows(), report.ratio_rows());
    lay_out(
        &[facts, sweep, summary, long_run, stages, report.host_rows(), floor, ratios, report.outcome_rows()],
        &report.warnings(),
    )
}

pub(crate) fn of_comparison(comparison: Comparison<'_>) -> String {
    let mut text = String::new();
    for (index, run) in comparison.runs.iter().enumerate() {
        text += &(printable(&format!("{}  {}: {}", letter(index), run.label(), run.config.description())) + "\n");
    }
    text + &lay_out(&[comparison.figure_rows(), comparison.stage_rows()], &comparison.warnings())
}

fn lay_out(tables: &[Vec<Row>], warnings: &[String]) -> String {
    let mut lines = vec!["-".repeat(RULE_WIDTH)];
    for table in tables.iter().filter(|table| !table.is_empty()) {
        for (name, cells) in table {
            // A long name uses the padding of the first cell.
            let add = |line: String, (column, cell): (usize, &String)| {
                let width = (NAME_WIDTH + column * (WIDTH + 1) + WIDTH).saturating_sub(line.chars().count());
                format!("{line} {cell:>width$}")
            };
            lines.push(cells.iter().enumerate().fold(format!("{name:NAME_WIDTH$}"), add));
        }
        lines.push("-".repeat(RULE_WIDTH));
    }
    lines.extend(warnings.iter().map(|warning| format!("note: {warning}")));
    lines.iter().map(|line| printable(line.trim_end()) + "\n").collect()
}

/// Replaces control characters, so that text from an untrusted report cannot control the terminal.
pub(super) fn printable(text: &str) -> String {
    text.replace(char::is_control, " ")
}

#[cfg(test)]
mod tests {
    use super::super::tests::sample;
    use super::*;

    #[test]
    fn the_table_shows_measurements_and_verification_results() {
        let mut report = sample();
        let table = of_run(&report);
        for words in ["operations/s", "2,000", "p99.99", "sync (", "durable 4 KiB write", "105", "4.00", "not_leader"] {
            assert!(table.contains(words), "{words} in\n{table}");
        }
        assert!(!table.contains("NO") && !table.contains("baseline changed"));
        assert!(table.lines().all(|line| line.len() <= RULE_WIDTH), "{table}");
        report.verified.replicas_equal = Some(false);
        report.floor.before = Some(report.floor.pooled.clone());
        report.floor.after.insert(report.floor.pooled.clone()).own.durable_write_us.p50 += 100.0;
        let table = of_run(&report);
        assert!(table.contains("NOT VERIFIED") && table.contains("the hardware baseline changed by 50 %"), "{table}");
    }

    #[test]
    fn a_long_name_does_not_move_its_number() {
        let text = lay_out(&[vec![row("unknown", ["0"]), row("error overloaded_mailbox_bytes", ["33"])]], &[]);
        assert_eq!(text.lines().nth(1).map(str::len), text.lines().nth(2).map(str::len), "{text}");
    }

    #[test]
    fn a_run_without_samples_shows_no_latency() {
        let table = of_run(&Report { latency_us: Default::default(), ..sample() });
        assert!(table.lines().any(|line| line.starts_with("latency") && line.ends_with('-')), "{table}");
        assert!(!table.contains("relative to the baseline"), "{table}");
    }
}
