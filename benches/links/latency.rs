//! Measures the latency of writes at a low rate. A write should take one round trip more than on loopback.

use crate::Failure;
use crate::load::{Load, Outcomes, SMALL_GROUP};
use crate::options::{Options, SMALL_VALUE_BYTES};
use crate::report::{Report, millis, progress, verdict};
use crate::testbed::{NODES, Setup, Testbed, Window};
use std::time::Duration;

const ROUND_TRIPS_MAX: f64 = 1.1;
/// Shorter round trips have no target, because a tenth of them is less than the error of the relay's timer.
const TARGET_ROUND_TRIP_MS_MIN: u64 = 10;
const RAMP: Duration = Duration::from_secs(1);

const COLUMNS: [&str; 6] = ["Round trip", "p50", "p99", "Failed writes", "Target for p50", "Result"];

pub(crate) fn run(options: &Options) -> Result<Report, Failure> {
    let explanation = format!(
        "One group writes {SMALL_VALUE_BYTES} B at a low rate for {:?}. The target is {ROUND_TRIPS_MAX} times the round trip \
         plus the p50 on loopback.",
        options.window()
    );
    let mut report = Report::new("Latency", explanation, &COLUMNS);
    progress(format_args!("latency: loopback"));
    let loopback = measure_idle(options, Setup::Loopback)?.outcomes[0];
    let loopback_ms = loopback.p50_ms.ok_or("no write succeeded on loopback")?;
    report.add_row(row(Setup::Loopback.to_string(), &loopback, None));
    for link in options.links(&[1, 30], &[0, 1]) {
        progress(format_args!("latency: {link}"));
        let outcomes = measure_idle(options, Setup::Links(link))?.outcomes[0];
        let target = ROUND_TRIPS_MAX * link.round_trip_ms as f64 + loopback_ms;
        let target = (link.round_trip_ms >= TARGET_ROUND_TRIP_MS_MIN).then_some(target);
        report.add_row(row(link.to_string(), &outcomes, target));
    }
    Ok(report)
}

/// Measures the small group's writes on otherwise idle nodes.
pub(crate) fn measure_idle(options: &Options, setup: Setup) -> Result<Window, Failure> {
    let mut testbed = Testbed::start(&options.rig, setup)?;
    testbed.create(SMALL_GROUP..=SMALL_GROUP, NODES)?;
    testbed.start_load(Load::light())?;
    testbed.measure(RAMP, options.window())
}

fn row(round_trip: String, outcomes: &Outcomes, target_ms: Option<f64>) -> Vec<String> {
    let is_met = |target| outcomes.failed() == 0 && outcomes.p50_ms.is_some_and(|p50| p50 <= target);
    vec![
        round_trip,
        millis(outcomes.p50_ms),
        millis(outcomes.p99_ms),
        format!("{} of {}", outcomes.failed(), outcomes.failed() + outcomes.applied),
        millis(target_ms),
        target_ms.map_or("-".to_owned(), |target| verdict(is_met(target))),
    ]
}
