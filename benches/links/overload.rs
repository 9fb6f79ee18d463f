//! Offers multiples of the peak rate while the link or the disk is the bottleneck. The rate of successful writes should stay at
//! the peak, and the accepted writes should succeed.

use crate::Failure;
use crate::load::{Pace, Workload};
use crate::options::{Bottleneck, MIB, Options, SMALL_VALUE_BYTES};
use crate::report::{Report, millis, percent, progress, rate, verdict};
use crate::testbed::{NODES, Setup, Testbed};

const PEAK_SHARE_MIN: f64 = 0.9;
const UNKNOWN_SHARE_MAX: f64 = 0.01;
/// The share of the intended load that the generator must offer for the result to count as met.
const OFFERED_SHARE_MIN: f64 = 0.9;

const COLUMNS: [&str; 12] = [
    "Bottleneck",
    "Load",
    "Peak/s",
    "Offered",
    "Successful (target: 90% of peak)",
    "Unknown (target: under 1%)",
    "p50",
    "p99",
    "Elections",
    "Largest log: live, files",
    "Bottleneck used",
    "Result",
];

pub(crate) fn run(options: &Options) -> Result<Report, Failure> {
    let explanation = format!(
        "The peak is the best rate of a closed loop that the followers keep up with. \
         An open loop runs for {:?} after a ramp of {:?}. Unknown outcomes are a share of the accepted writes. \
         The latencies are those of the successful writes. Elections include the ramp.",
        options.overload_window(),
        options.ramp()
    );
    let mut report = Report::new("Overload", explanation, &COLUMNS);
    let setups = options.bottleneck.iter().flat_map(|bottleneck| match bottleneck {
        Bottleneck::Link => options.links(&[1], &[0]).into_iter().map(Setup::Links).collect(),
        Bottleneck::Disk => vec![Setup::SlowDisks],
    });
    for setup in setups {
        for workload in options.workloads(&[16], &[SMALL_VALUE_BYTES, MIB]) {
            let peak = measure_peak(options, setup, workload)?;
            for &times in options.times() {
                report.add_row(measure_overload(options, setup, workload, peak, times)?);
            }
        }
    }
    Ok(report)
}

/// Returns the highest rate of successful writes in closed loops with different concurrencies.
///
/// A write commits with one follower. While the other follower falls behind, the leader can therefore commit more writes than
/// its link can replicate. That rate cannot be sustained, so the peak counts only the share that reached the followers.
fn measure_peak(options: &Options, setup: Setup, workload: Workload) -> Result<f64, Failure> {
    let mut testbed = Testbed::start(&options.rig, setup)?;
    testbed.create(1..=workload.groups, NODES)?;
    let concurrencies = workload.concurrencies();
    let window = options.overload_window() / if options.quick { 3 } else { 2 };
    let mut peak = 0.0_f64;
    for &writes in if options.quick { &concurrencies[1..2] } else { &concurrencies } {
        testbed.start_load(workload.at(Pace::InFlight(writes)))?;
        let measured = testbed.measure(options.duration(3, 1), window)?;
        let applied = measured.outcomes[0].applied_per_second() * measured.replicated.min(1.0);
        testbed.stop_loads()?;
        progress(format_args!("overload: {setup}; {workload}; {writes} in flight reach {}/s", rate(applied)));
        peak = peak.max(applied);
    }
    if peak > 0.0 { Ok(peak) } else { Err(format!("no write succeeded in a closed loop ({setup}; {workload})").into()) }
}

/// Uses new nodes, so that no backlog of an earlier load affects the result.
fn measure_overload(
    options: &Options,
    setup: Setup,
    workload: Workload,
    peak: f64,
    times: u64,
) -> Result<Vec<String>, Failure> {
    progress(format_args!("overload: {setup}; {workload}; {times} times the peak"));
    let mut testbed = Testbed::start(&options.rig, setup)?;
    testbed.create(1..=workload.groups, NODES)?;
    let before = testbed.leadership(1..=workload.groups)?;
    testbed.start_load(workload.at(Pace::PerSecond(peak * times as f64)))?;
    let window = testbed.measure(options.ramp(), options.overload_window())?;
    let elections = testbed.leadership(1..=workload.groups)?.terms - before.terms;

    let outcomes = window.outcomes[0];
    let offered = outcomes.offered as f64 / outcomes.seconds / peak;
    let successful = outcomes.applied_per_second() / peak;
    let unknown = outcomes.unknown as f64 / (outcomes.applied + outcomes.unknown).max(1) as f64;
    let is_met = successful >= PEAK_SHARE_MIN && unknown < UNKNOWN_SHARE_MAX;
    let is_load_too_low = offered < times as f64 * OFFERED_SHARE_MIN;
    Ok(vec![
        setup.to_string(),
        workload.to_string(),
        rate(peak),
        format!("{offered:.1}x"),
        percent(successful),
        percent(unknown),
        millis(outcomes.p50_ms),
        millis(outcomes.p99_ms),
        elections.to_string(),
        format!("{}, {} MiB", window.live_bytes_max / MIB, window.file_bytes_max / MIB),
        percent(if let Setup::SlowDisks = setup { window.usage.disk } else { window.usage.link }),
        if is_met && is_load_too_low { format!("invalid: {times}x not reached") } else { verdict(is_met) },
    ])
}
