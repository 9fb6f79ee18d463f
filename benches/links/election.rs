//! Compares a small group's elections on an idle link with its elections on a link that other groups saturate.

use crate::Failure;
use crate::load::{SMALL_GROUP, Workload};
use crate::node::Request;
use crate::options::{MIB, Options};
use crate::relay::Link;
use crate::report::{Report, percent, progress, verdict};
use crate::testbed::{NODES, Setup, Testbed};
use raftyard::settings::NodeConfig;
use std::time::{Duration, Instant};

/// The small group has only two voters, so every election needs the saturated link of node 1. With three voters, nodes 2 and 3
/// could elect a leader over their idle links.
const VOTERS: usize = 2;
/// A trial that has no leader after this time fails, and no further trial runs.
const TRIAL_TIMEOUT: Duration = Duration::from_secs(12);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

const COLUMNS: [&str; 9] = [
    "Round trip",
    "Busy load",
    "Idle: median, max",
    "Saturated: median, max",
    "Target: median, max",
    "Link used",
    "Elections in busy groups",
    "Busy groups with a leader",
    "Result",
];

pub(crate) fn run(options: &Options) -> Result<Report, Failure> {
    let explanation = format!(
        "Each of {} trials restarts both replicas of a small group, and waits for a leader. The busy groups offer twice the \
         link's rate, and must keep their leaders. The target is twice the time on the idle link plus `election_timeout_min`.",
        options.trials()
    );
    let mut report = Report::new("Elections on a saturated link", explanation, &COLUMNS);
    for link in options.links(&[1], &[0]) {
        for workload in options.workloads(&[16], &[MIB]) {
            report.add_row(measure(options, link, workload)?);
        }
    }
    Ok(report)
}

fn measure(options: &Options, link: Link, workload: Workload) -> Result<Vec<String>, Failure> {
    let mut testbed = Testbed::start(&options.rig, Setup::Links(link))?;
    testbed.create(1..=workload.groups, NODES)?;
    testbed.create(SMALL_GROUP..=SMALL_GROUP, VOTERS)?;
    progress(format_args!("election: {link}; idle"));
    let idle = run_trials(&mut testbed, options.trials())?.ok_or("no leader was elected on the idle link")?;

    progress(format_args!("election: {link}; {workload}"));
    let before = testbed.leadership(1..=workload.groups)?;
    testbed.start_load(workload.saturating(&options.rig))?;
    std::thread::sleep(options.ramp());
    let first = testbed.counters()?;
    let saturated = run_trials(&mut testbed, options.trials())?;
    let last = testbed.counters()?;
    let usage = testbed.usage(&first, &last);
    let after = testbed.leadership(1..=workload.groups)?;

    let target = idle.map(|time| time * 2 + NodeConfig::default().election_timeout_min);
    let is_fast = saturated.is_some_and(|times| times.iter().zip(&target).all(|(time, target)| time <= target));
    let format = |[median, max]: [Duration; 2]| format!("{:.2} s, {:.2} s", median.as_secs_f64(), max.as_secs_f64());
    Ok(vec![
        link.to_string(),
        workload.to_string(),
        format(idle),
        saturated.map_or_else(|| format!("no leader after {TRIAL_TIMEOUT:?}"), format),
        format(target),
        percent(usage.link),
        (after.terms - before.terms).to_string(),
        format!("{} of {}", after.led, workload.groups),
        verdict(is_fast && after.terms == before.terms && after.led == workload.groups),
    ])
}

/// Returns the median and the maximum of the election times, or `None` if a trial timed out.
fn run_trials(testbed: &mut Testbed<'_>, trials: u64) -> Result<Option<[Duration; 2]>, Failure> {
    let mut times = Vec::new();
    for trial in 1..=trials {
        let Some(time) = elect(testbed)? else { return Ok(None) };
        progress(format_args!("  trial {trial} of {trials}: {time:.2?}"));
        times.push(time);
    }
    times.sort();
    Ok(Some([times[times.len() / 2], times[times.len() - 1]]))
}

/// Restarts all replicas of the small group, and returns the time until one of them leads.
fn elect(testbed: &mut Testbed<'_>) -> Result<Option<Duration>, Failure> {
    (0..VOTERS).try_for_each(|node| testbed.call::<()>(node, &Request::Close(SMALL_GROUP)))?;
    // A leader that is closed asks another voter to take over. Let that request reach the closed replica, because a restarted
    // replica would skip its election timeout.
    std::thread::sleep(NodeConfig::default().heartbeat_interval * 3);
    (0..VOTERS).try_for_each(|node| testbed.call::<()>(node, &Request::Restart(SMALL_GROUP)))?;
    let started = Instant::now();
    while started.elapsed() < TRIAL_TIMEOUT {
        if testbed.leadership(SMALL_GROUP..=SMALL_GROUP)?.led == 1 {
            return Ok(Some(started.elapsed()));
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    Ok(None)
}
