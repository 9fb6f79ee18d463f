//! The HTML report, which is a single file without scripts or external resources. All text from a run goes through
//! [`escape`].

use super::chart::{self, Scale, Series};
use super::compare::letter;
use super::sections::{Row, row};
use super::{Comparison, Point, Report};
use crate::long_run::{MIB, Period};
use crate::stages::{STAGES, Stage};
use crate::sweep::Step;
use raftyard_terminal::html::escape;
use raftyard_terminal::value::figure;

const HEAD: &str = "<!doctype html>\n<html lang='en'><head><meta charset='utf-8'>\
    <meta name='viewport' content='width=device-width, initial-scale=1'>\
    <meta http-equiv='Content-Security-Policy' content=\"default-src 'none'; style-src 'unsafe-inline'\">";

type Points = Vec<(f64, f64)>;

/// A chart, with a solid and a dashed line for each run.
struct Chart {
    title: &'static str,
    caption: &'static str,
    scales: (Scale, Scale),
    lines: fn(&Report) -> [Points; 2],
}

const CHARTS: [Chart; 6] = [
    Chart {
        title: "Latency by percentile",
        caption: "Both axes are logarithmic. Dashed: the hardware baseline (p50 of a durable write plus a round trip).",
        scales: (Scale::Percentile, Scale::Latency),
        lines: percentiles,
    },
    Chart {
        title: "Latency by rate",
        caption: "Latency at each offered rate of the sweep, in operations per second. Solid: p50. Dashed: p99.",
        scales: (Scale::Linear, Scale::Latency),
        lines: |run| [over_rate(run, |step| step.p50_us), over_rate(run, |step| step.p99_us)],
    },
    Chart {
        title: "Latency over time",
        caption: "Latency of the operations since the previous point. Solid: p50. Dashed: p99.",
        scales: (Scale::Seconds, Scale::Latency),
        lines: |run| [over_time(run, |point| point.p50_us), over_time(run, |point| point.p99_us)],
    },
    Chart {
        title: "Throughput",
        caption: "Acknowledged operations per second, averaged since the previous point.",
        scales: (Scale::Seconds, Scale::Linear),
        lines: |run| [over_time(run, |point| Some(point.ops_per_s)), Vec::new()],
    },
    Chart {
        title: "CPU",
        caption: "CPUs used by the benchmark process, averaged since the previous point.",
        scales: (Scale::Seconds, Scale::Linear),
        lines: |run| [over_time(run, |point| Some(point.cpus)), Vec::new()],
    },
    Chart {
        title: "Memory and disk",
        caption: "MiB used by all nodes during a long run. Solid: resident memory. Dashed: log files.",
        scales: (Scale::Seconds, Scale::Linear),
        lines: |run| [over_periods(run, |period| period.rss_bytes), over_periods(run, |period| period.log_file_bytes)],
    },
];

pub(super) fn render(comparison: Comparison<'_>) -> String {
    let runs = comparison.runs.iter().enumerate().collect::<Vec<_>>();
    let title = escape(&comparison.runs.iter().map(Report::label).collect::<Vec<_>>().join(", "));
    let style = include_str!("page.css");
    let mut page = format!("{HEAD}<title>raftyard bench: {title}</title>\n<style>\n{style}</style></head>\n");
    page += "<body><main><h1>raftyard bench</h1>\n";
    for &(index, run) in &runs {
        page += &format!("<p><b>{}</b> <small>{}</small></p>\n", name(index, run), escape(&run.config.description()));
    }
    for warning in comparison.warnings() {
        page += &format!("<p class='warning'>{}</p>\n", escape(&warning));
    }
    // Drawing runs in one chart implies a comparison, so only comparable runs share a chart.
    let (together, apart): (Vec<_>, Vec<_>) = runs.iter().partition(|(index, _)| comparison.refusal(*index).is_none());
    page += &section("Results", &(card("Summary", &table(&comparison.figure_rows())) + &charts(&together)));
    for run in apart {
        page += &section(&format!("{}, not compared", letter(run.0)), &charts(&[run]));
    }
    let each = |body: fn(&Report) -> String| {
        runs.iter().map(|&(index, run)| card(&name(index, run), &body(run))).collect::<String>()
    };
    page += &section("Long run", &each(|run| table(&run.long_run_rows())));
    page += &section("Stages", &each(stages));
    page += &section("Sweep", &each(|run| table(&run.sweep_rows())));
    page += &section("Hosts", &each(|run| table(&run.host_rows())));
    page += &section("Hardware baseline", &each(|run| table(&run.baseline_rows()) + &table(&run.ratio_rows())));
    page += &section("Operations", &each(operations));
    page += &section("Environment", &each(environment));
    page + "</main></body></html>\n"
}

fn charts(runs: &[(usize, &Report)]) -> String {
    let cards = CHARTS.iter().filter_map(|Chart { title, caption, scales, lines }| {
        let (mut series, mut legend) = (Vec::new(), String::new());
        for &(colour, run) in runs {
            let [solid, dashed] = lines(run);
            if runs.len() > 1 && !solid.is_empty() {
                legend += &format!("<span>{}</span>", name(colour, run));
            }
            series.extend([(false, solid), (true, dashed)].map(|(dashed, points)| Series { colour, dashed, points }));
        }
        let svg = chart::render(title, *scales, &series)?;
        Some(card(
            title,
            &format!("<div class='chart'>{svg}</div><p class='legend'>{legend}</p><small>{caption}</small>"),
        ))
    });
    cards.collect()
}

fn percentiles(run: &Report) -> [Points; 2] {
    let count = run.latency_us.count as f64;
    let curve = run.latency_us.cumulative().map(|(micros, total)| (count / (count - total as f64 + 1.0), micros));
    let curve = curve.collect::<Points>();
    let floor = curve.iter().map(|point| (point.0, run.floor.pooled.own.p50())).collect();
    [curve, floor]
}

fn over_time(run: &Report, value: fn(&Point) -> Option<f64>) -> Points {
    run.timeline.iter().map(|point| (point.end_s, value(point).unwrap_or(f64::NAN))).collect()
}

fn over_periods(run: &Report, bytes: fn(&Period) -> u64) -> Points {
    run.long_run
        .iter()
        .flat_map(|long| &long.periods)
        .map(|period| (period.end_s, bytes(period) as f64 / MIB))
        .collect()
}

fn over_rate(run: &Report, value: fn(&Step) -> f64) -> Points {
    run.sweep.iter().flat_map(|sweep| &sweep.steps).map(|step| (step.rate.into(), value(step))).collect()
}

fn stages(run: &Report) -> String {
    let (Some(stages), Some(traced)) = (&run.stages, &run.traced) else {
        return "<small>Not measured. Stages require --stages, a workload with writes, and an in-process cluster.</small>".to_owned();
    };
    let bar = |what: &str, value: fn(&Stage) -> f64| {
        let mut html = format!("<small>{what}: {} us</small><div class='bar'>", figure(value(&traced.total_us)));
        for (colour, name) in STAGES.into_iter().enumerate() {
            let micros = stages.get(name).map_or(0.0, value);
            html += &format!("<span class='c{colour}' style='flex:{micros:.2}' title='{name}: {micros:.1} us'></span>");
        }
        html + "</div>"
    };
    let mut html =
        bar("Mean", |stage| stage.latency.mean) + &bar("Tail mean (slowest 1 % of writes)", |stage| stage.tail_mean);
    html += "<p class='legend'>";
    for (colour, name) in STAGES.iter().enumerate() {
        html += &format!("<span><i class='c{colour}'></i>{}</span>", name.replace('_', " "));
    }
    html += &format!("</p>{}", table(&run.stage_rows()));
    html + "<small>The means add up to the total, but the percentiles do not. The leader writes its log concurrently \
         with replication. The log write stage therefore counts only the time that the write still needs after \
         replication has finished.</small>"
}

fn operations(run: &Report) -> String {
    table(&run.latency_rows()) + &table(&[vec![row("outcome", [""])], run.outcome_rows()].concat())
}

fn environment(run: &Report) -> String {
    let fact = |(name, fact): &(String, String)| format!("<dt>{}</dt><dd>{}</dd>", escape(name), escape(fact));
    format!("<dl>{}</dl>", run.facts().iter().map(fact).collect::<String>())
}

fn table(rows: &[Row]) -> String {
    if rows.is_empty() {
        return String::new();
    }
    let mut html = "<div class='table' tabindex='0'><table>".to_owned();
    for (index, (name, cells)) in rows.iter().enumerate() {
        let tag = if index == 0 { "th" } else { "td" };
        html += &format!("<tr><th>{}</th>", escape(name));
        html.extend(cells.iter().map(|cell| format!("<{tag}>{}</{tag}>", escape(cell))));
        html += "</tr>\n";
    }
    html + "</table></div>"
}

fn name(index: usize, run: &Report) -> String {
    format!("<i class='c{index}'></i>{}: {}", letter(index), escape(run.label()))
}

fn section(title: &str, cards: &str) -> String {
    if cards.is_empty() { String::new() } else { format!("<h2>{title}</h2><div class='cards'>{cards}</div>\n") }
}

fn card(title: &str, body: &str) -> String {
    if body.is_empty() { String::new() } else { format!("<section><h3>{title}</h3>{body}</section>\n") }
}

#[cfg(test)]
mod tests {
    use super::super::tests::sample;
    use super::*;

    #[test]
    fn all_text_from_a_run_is_escaped() {
        let (mut run, text) = (sample(), || "<em>&".to_owned());
        (run.config.args.label, run.config.args.target, run.raftyard_version) = (Some(text()), vec![text()], text());
        run.environment.insert(text(), text());
        run.errors.insert(text(), 1);
        let page = render(Comparison { runs: &[run.clone(), run], tolerance_percent: 25 });
        assert!(page.contains("&lt;em&gt;&amp;") && !page.contains("<em>"));
    }

    #[test]
    fn runs_with_different_baselines_get_separate_charts() {
        let mut runs = [sample(), sample()];
        runs[1].floor.pooled.own.durable_write_us.p50 *= 1.5;
        let charts =
            |tolerance_percent| render(Comparison { runs: &runs, tolerance_percent }).matches("<h3>CPU").count();
        assert_eq!((charts(25), charts(60)), (2, 1));
    }
}
