//! Compares the latency of a small group on an idle link with its latency while other groups fill the link.

use crate::Failure;
use crate::latency::measure_idle;
use crate::load::{Load, SMALL_GROUP, Workload};
use crate::options::{MIB, Options, SMALL_VALUE_BYTES};
use crate::relay::Link;
use crate::report::{Report, millis, percent, progress, verdict};
use crate::testbed::{NODES, Setup, Testbed, Window};

/// The busy groups may add this much to the small group's p99.
const ADDED_MS_MAX: f64 = 100.0;

const COLUMNS: [&str; 8] =
    ["Round trip", "Busy load", "Link used", "p50", "p99", "Failed writes", "Target for p99", "Result"];

pub(crate) fn run(options: &Options) -> Result<Report, Failure> {
    let explanation = format!(
        "A small group writes {SMALL_VALUE_BYTES} B at a low rate for {:?}, while the busy groups offer twice the link's rate. \
         Its latencies include retries after rejections. A failed write misses the target.",
        options.window()
    );
    let mut report = Report::new("A small group on a full link", explanation, &COLUMNS);
    for link in options.links(&[1], &[0]) {
        progress(format_args!("neighbours: {link}; idle"));
        let idle = measure_idle(options, Setup::Links(link))?;
        let target = idle.outcomes[0].p99_ms.ok_or("no write succeeded on the idle link")? + ADDED_MS_MAX;
        report.add_row(row(link, "none".to_owned(), &idle, None));
        for workload in options.workloads(&[16], &[SMALL_VALUE_BYTES, MIB]) {
            progress(format_args!("neighbours: {link}; {workload}"));
            report.add_row(row(link, workload.to_string(), &measure_busy(options, link, workload)?, Some(target)));
        }
    }
    Ok(report)
}

fn measure_busy(options: &Options, link: Link, workload: Workload) -> Result<Window, Failure> {
    let mut testbed = Testbed::start(&options.rig, Setup::Links(link))?;
    testbed.create(SMALL_GROUP..=SMALL_GROUP, NODES)?;
    testbed.create(1..=workload.groups, NODES)?;
    testbed.start_load(Load::light())?;
    testbed.start_load(workload.saturating(&options.rig))?;
    testbed.measure(options.ramp(), options.window())
}

fn row(link: Link, busy_load: String, window: &Window, target_ms: Option<f64>) -> Vec<String> {
    let small = window.outcomes[0];
    let is_met = |target| small.failed() == 0 && small.p99_ms.is_some_and(|p99| p99 <= target);
    vec![
        link.to_string(),
        busy_load,
        percent(window.usage.link),
        millis(small.p50_ms),
        millis(small.p99_ms),
        format!("{} of {}", small.failed(), small.failed() + small.applied),
        millis(target_ms),
        target_ms.map_or("-".to_owned(), |target| verdict(is_met(target))),
    ]
}
