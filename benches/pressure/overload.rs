//! Offers many times the cluster's capacity for a minute. Memory should stay within the configured limits, throughput should
//! stay at its peak, accepted proposals should complete promptly, and every proposal must get a response.

use crate::Failure;
use crate::cluster::{Cluster, nanos};
use crate::load::{Load, Tally};
use clap::Args;
use raftyard::NodeConfig;
use raftyard_benches::random::Random;
use std::time::{Duration, Instant};

/// Maximum number of proposals between two polls for responses.
const BURST_MAX: u64 = 1024;

#[derive(Clone, Debug, Args)]
pub(crate) struct Options {
    /// Offers so many times what the cluster sustains
    #[arg(long, value_name = "N", default_value_t = 10.0)]
    times: f64,
    /// For so many seconds
    #[arg(long, value_name = "S", default_value_t = 60)]
    seconds: u64,
    /// Seconds to look for the peak, before and after
    #[arg(long, value_name = "S", default_value_t = 10)]
    peak_seconds: u64,
    /// Memory for the log entries of each node
    #[arg(long, value_name = "MIB", default_value_t = 128)]
    log_mib: usize,
    /// Proposals that a core may have under way
    #[arg(long, value_name = "N", default_value_t = NodeConfig::default().proposals_max)]
    proposals_max: usize,
    /// Proposals under way while the peak is looked for
    #[arg(long, value_name = "N", default_value_t = 8192)]
    peak: usize,
}

pub(crate) fn run(options: &crate::Options, overload: &Options) -> Result<(), Failure> {
    let config = NodeConfig {
        log_bytes_max: overload.log_mib << 20,
        proposals_max: overload.proposals_max,
        ..NodeConfig::default()
    };
    let config = NodeConfig { mailbox_bytes_max: 16 << 20, send_buffer_bytes_max: 16 << 20, ..config };
    // Compact the logs continuously, so that the metadata about their entries stops growing.
    let config = NodeConfig { retain_entries: 1000, ..config };
    let cluster = Cluster::open(options, &config)?;
    let resident = resident_bytes()?;
    let peak_for = Duration::from_secs(overload.peak_seconds);
    let before = peak(&cluster, options, overload.peak, peak_for)?;
    println!("peak before     {before:>12.0} operations/s");

    let rate = before * overload.times;
    let window = Duration::from_secs(overload.seconds);
    let (tally, highest) = offer(&cluster, options, rate, window)?;
    let offered = tally.offered as f64 / window.as_secs_f64();
    let applied = tally.applied as f64 / window.as_secs_f64();
    let after = peak(&cluster, options, overload.peak, peak_for)?;
    println!("peak after      {after:>12.0} operations/s");
    println!("offered         {offered:>12.0} operations/s, {:.1} times the peak before", offered / before);
    println!(
        "applied         {applied:>12.0} operations/s, {:.0} % of the peaks' mean",
        200.0 * applied / (before + after)
    );
    let [p50, p99, p999, max] = [0.5, 0.99, 0.999, 1.0].map(|quantile| tally.quantile(quantile));
    println!("latency         p50 {p50:.1}, p99 {p99:.1}, p99.9 {p999:.1}, max {max:.1} ms, of those applied");
    for (why, count) in tally.refused.iter().chain(&tally.unknown) {
        println!("not applied     {count:>12} {why}");
    }
    println!("answers         {:>12} of {} proposals", tally.answers(), tally.offered);
    let budget = budget(&config) * options.nodes as usize;
    println!(
        "memory          {:>12} MiB more than without load at most, {} MiB allowed to {} nodes",
        highest.saturating_sub(resident) >> 20,
        budget >> 20,
        options.nodes
    );
    cluster.shutdown()?;
    if tally.answers() == tally.offered { Ok(()) } else { Err("some proposals were not answered".into()) }
}

/// Returns the maximum memory that a single-core node may use for requests, entries and messages.
fn budget(config: &NodeConfig) -> usize {
    let others = 2;
    // A follower's log may use 25% more memory than a leader's.
    config.mailbox_bytes_max + config.log_bytes_max / 4 * 5 + others * 2 * config.send_buffer_bytes_max
}

/// Measures peak throughput in a closed loop with `under_way` proposals in flight.
fn peak(cluster: &Cluster, options: &crate::Options, under_way: usize, window: Duration) -> Result<f64, Failure> {
    let groups = options.groups;
    let mut load = Load::new(cluster, options.value_bytes);
    let mut random = Random(1);
    let warm = Instant::now() + window / 5;
    let mut began = None;
    loop {
        let now = Instant::now();
        match began {
            None if now >= warm => began = Some((now, load.tally.applied)),
            Some((began, before)) if now >= began + window => {
                let rate = (load.tally.applied - before) as f64 / (now - began).as_secs_f64();
                finish(&mut load)?;
                return Ok(rate);
            }
            _ => {}
        }
        let mut free = under_way.saturating_sub(load.under_way()).min(BURST_MAX as usize);
        if free == 0 {
            std::thread::sleep(Duration::from_micros(50));
        }
        while free > 0 {
            load.offer(random.below(groups) as usize);
            free -= 1;
        }
        load.collect();
    }
}

/// Offers `rate` operations per second in an open loop. Returns the tally and the peak resident memory.
fn offer(cluster: &Cluster, options: &crate::Options, rate: f64, window: Duration) -> Result<(Tally, u64), Failure> {
    let mut load = Load::new(cluster, options.value_bytes);
    let mut random = Random(2);
    let (began, mut highest) = (nanos(), 0);
    let mut shown = (0, 0);
    loop {
        let passed = nanos() - began;
        if passed >= window.as_nanos() as u64 {
            break;
        }
        // If the generator is behind schedule, it catches up in bursts of at most `BURST_MAX` proposals.
        let due = (rate * passed as f64 / 1e9) as u64;
        for _ in 0..due.saturating_sub(load.tally.offered).min(BURST_MAX) {
            load.offer(random.below(options.groups) as usize);
        }
        load.collect();
        let second = passed / 1_000_000_000;
        if second > shown.0 {
            let resident = resident_bytes()?;
            highest = highest.max(resident);
            let applied = load.tally.applied - shown.1;
            println!(
                "  {second:>3} s {applied:>9} applied, {:>7} under way, {:>5} MiB",
                load.under_way(),
                resident >> 20
            );
            shown = (second, load.tally.applied);
        }
    }
    finish(&mut load)?;
    Ok((load.tally, highest))
}

/// Waits for all outstanding responses. Each must arrive within the proposal timeout; this allows twice that time.
fn finish(load: &mut Load<'_>) -> Result<(), Failure> {
    let until = Instant::now() + NodeConfig::default().proposal_timeout * 2;
    while load.under_way() > 0 {
        load.collect();
        if Instant::now() > until {
            return Err(format!("{} proposals have no answer", load.under_way()).into());
        }
        std::thread::sleep(Duration::from_millis(1));
    }
    Ok(())
}

fn resident_bytes() -> Result<u64, Failure> {
    let pages: u64 = std::fs::read_to_string("/proc/self/statm")?.split(' ').nth(1).ok_or("no statm")?.parse()?;
    Ok(pages * rustix::param::page_size() as u64)
}
