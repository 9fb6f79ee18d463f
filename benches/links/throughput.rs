//! Measures how much of the leader's link large writes can use.

use crate::Failure;
use crate::load::{Pace, Workload};
use crate::options::{MIB, Options};
use crate::relay::Link;
use crate::report::{Report, percent, progress, rate, verdict};
use crate::testbed::{NODES, Setup, Testbed};

const LINK_SHARE_MIN: f64 = 0.8;

const COLUMNS: [&str; 7] = [
    "Round trip",
    "Load",
    "Writes/s",
    "Unknown outcomes",
    "Link used",
    "Link used for entries (target: 80%)",
    "Result",
];

pub(crate) fn run(options: &Options) -> Result<Report, Failure> {
    let explanation = format!(
        "A closed loop runs for {:?}. The share for entries counts the bytes that the two followers appended, so it excludes \
         headers and retransmissions. TCP/IP headers take 3.5% of the link. A write with an unknown outcome misses the target.",
        options.window()
    );
    let mut report = Report::new("Throughput of large writes", explanation, &COLUMNS);
    for link in options.links(&[1, 30], &[0, 1]) {
        for workload in options.workloads(&[1, 16], &[MIB]) {
            progress(format_args!("throughput: {link}; {workload}"));
            report.add_row(measure(options, link, workload)?);
        }
    }
    Ok(report)
}

fn measure(options: &Options, link: Link, workload: Workload) -> Result<Vec<String>, Failure> {
    let mut testbed = Testbed::start(&options.rig, Setup::Links(link))?;
    testbed.create(1..=workload.groups, NODES)?;
    let [_, medium, _] = workload.concurrencies();
    testbed.start_load(workload.at(Pace::InFlight(medium)))?;
    let window = testbed.measure(options.duration(3, 1), options.window())?;
    let outcomes = window.outcomes[0];
    Ok(vec![
        link.to_string(),
        workload.to_string(),
        rate(outcomes.applied_per_second()),
        outcomes.unknown.to_string(),
        percent(window.usage.link),
        percent(window.usage.link_for_entries),
        verdict(window.usage.link_for_entries >= LINK_SHARE_MIN && outcomes.unknown == 0),
    ])
}
