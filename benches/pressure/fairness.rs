//! Measures the latency of lightly loaded groups, alternately with and without a greedy group.

use crate::Failure;
use crate::load::{Load, Tally, median};
use crate::testbed::Testbed;
use clap::Args;
use raftyard::settings::NodeConfig;
use raftyard_benches::clock::nanos;
use raftyard_testkit::Rng;
use std::time::Duration;

#[derive(Clone, Debug, Args)]
pub(crate) struct Options {
    /// Rounds, each with and without the greedy group
    #[arg(long, value_name = "N", default_value_t = 7)]
    rounds: usize,
    /// Duration of each half of a round in seconds
    #[arg(long, value_name = "S", default_value_t = 3)]
    seconds: u64,
    /// Total operations per second of all light groups
    #[arg(long, value_name = "N", default_value_t = 2000.0)]
    rate: f64,
    /// Proposals in flight for the greedy group
    #[arg(long, value_name = "N", default_value_t = 4096)]
    greed: usize,
}

pub(crate) fn run(options: &crate::Options, fairness: &Options) -> Result<(), Failure> {
    if options.groups < 2 {
        return Err("--groups: at least 2 are required, one greedy and one light".into());
    }
    let testbed = Testbed::open(options, &NodeConfig::default())?;
    let mut ratios = Vec::new();
    println!(
        "{:>8}{:>12}{:>12}{:>12}{:>12}{:>9}{:>14}",
        "round", "p50 ms", "p99 ms", "p50 with", "p99 with", "ratio", "greedy op/s"
    );
    for round in 0..=fairness.rounds {
        // Alternate the order, so that neither half benefits from running first.
        let order = if round % 2 == 0 { [0, fairness.greed] } else { [fairness.greed, 0] };
        let mut halves = order.map(|greed| (greed, half(&testbed, options, fairness, greed)));
        halves.sort_by_key(|(greed, _)| *greed);
        let [(_, (without, _)), (_, (with, greedy))] = halves;
        if round == 0 {
            continue;
        }
        let ratio = with.quantile(0.99) / without.quantile(0.99);
        let rate = greedy.applied as f64 / fairness.seconds as f64;
        println!(
            "{round:>8}{:>12.3}{:>12.3}{:>12.3}{:>12.3}{ratio:>9.2}{rate:>14.0}",
            without.quantile(0.5),
            without.quantile(0.99),
            with.quantile(0.5),
            with.quantile(0.99),
        );
        for (reason, count) in with.rejected.iter().chain(&with.unknown) {
            println!("{:8}{count:>12} light: {reason}", "");
        }
        ratios.push(ratio);
    }
    println!("median: the light groups' p99 is {:.2} times their p99 without the greedy group", median(ratios));
    testbed.shutdown()
}

/// Runs half a round. Returns the results of the light groups and of the greedy group, which has index 0.
fn half(testbed: &Testbed, options: &crate::Options, fairness: &Options, greed: usize) -> (Tally, Tally) {
    let leader = testbed.leaders[0];
    // Use only the groups that are led by the same core as the greedy group.
    let light: Vec<usize> = (1..options.groups as usize).filter(|&group| testbed.leaders[group] == leader).collect();
    let mut rng = Rng::new(3);
    let started = nanos();
    let window = Duration::from_secs(fairness.seconds).as_nanos() as u64;
    let mut load = Load::new(testbed, options.value_bytes);
    let mut greedy = Load::new(testbed, options.value_bytes);
    loop {
        let elapsed = nanos() - started;
        if elapsed >= window && load.in_flight() + greedy.in_flight() == 0 {
            return (load.tally, greedy.tally);
        }
        if elapsed < window {
            let due = (fairness.rate * elapsed as f64 / 1e9) as u64;
            for _ in load.tally.offered..due {
                load.offer(light[rng.index(light.len())]);
            }
            for _ in 0..greed.saturating_sub(greedy.in_flight()).min(64) {
                greedy.offer(0);
            }
        }
        load.collect();
        greedy.collect();
        std::thread::yield_now();
    }
}
