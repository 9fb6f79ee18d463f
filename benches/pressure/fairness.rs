//! Measures the latency of lightly loaded groups, alternately with and without a greedy group.

use crate::Failure;
use crate::cluster::{Cluster, nanos};
use crate::load::{Load, Tally, median};
use clap::Args;
use raftyard::NodeConfig;
use raftyard_benches::random::Random;
use std::time::Duration;

#[derive(Clone, Debug, Args)]
pub(crate) struct Options {
    /// Rounds, each with and without the greedy group
    #[arg(long, value_name = "N", default_value_t = 7)]
    rounds: usize,
    /// Seconds of each half of a round
    #[arg(long, value_name = "S", default_value_t = 3)]
    seconds: u64,
    /// Operations a second of all light groups together
    #[arg(long, value_name = "N", default_value_t = 2000.0)]
    rate: f64,
    /// Proposals of the greedy group under way
    #[arg(long, value_name = "N", default_value_t = 4096)]
    greed: usize,
}

pub(crate) fn run(options: &crate::Options, fairness: &Options) -> Result<(), Failure> {
    if options.groups < 2 {
        return Err("--groups: there must be light groups beside the greedy one".into());
    }
    let cluster = Cluster::open(options, &NodeConfig::default())?;
    let mut ratios = Vec::new();
    println!(
        "{:>8}{:>12}{:>12}{:>12}{:>12}{:>9}{:>14}",
        "round", "p50 ms", "p99 ms", "p50 beside", "p99 beside", "times", "greedy op/s"
    );
    for round in 0..=fairness.rounds {
        // Alternate the order, so that neither half benefits from running first.
        let order = if round % 2 == 0 { [0, fairness.greed] } else { [fairness.greed, 0] };
        let mut halves = order.map(|greed| (greed, half(&cluster, options, fairness, greed)));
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
        for (why, count) in with.refused.iter().chain(&with.unknown) {
            println!("{:8}{count:>12} light: {why}", "");
        }
        ratios.push(ratio);
    }
    println!("median: the light groups' p99 is {:.2} times theirs without the greedy one", median(ratios));
    cluster.shutdown()
}

/// Runs half a round. Returns the results of the light groups and of the greedy group, which has index 0.
fn half(cluster: &Cluster, options: &crate::Options, fairness: &Options, greed: usize) -> (Tally, Tally) {
    let leader = cluster.leaders[0];
    // Use only the groups that are led by the same core as the greedy group.
    let light: Vec<usize> = (1..options.groups as usize).filter(|&group| cluster.leaders[group] == leader).collect();
    let mut random = Random(3);
    let began = nanos();
    let window = Duration::from_secs(fairness.seconds).as_nanos() as u64;
    let mut load = Load::new(cluster, options.value_bytes);
    let mut greedy = Load::new(cluster, options.value_bytes);
    loop {
        let passed = nanos() - began;
        if passed >= window && load.under_way() + greedy.under_way() == 0 {
            return (load.tally, greedy.tally);
        }
        if passed < window {
            let due = (fairness.rate * passed as f64 / 1e9) as u64;
            for _ in load.tally.offered..due {
                load.offer(light[random.below(light.len() as u64) as usize]);
            }
            for _ in 0..greed.saturating_sub(greedy.under_way()).min(64) {
                greedy.offer(0);
            }
        }
        load.collect();
        greedy.collect();
        std::thread::yield_now();
    }
}
