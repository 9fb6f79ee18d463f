//! Offers many times the cluster's capacity for a minute. Memory should stay within the configured limits, throughput should
//! stay at its peak, accepted proposals should complete promptly, and every proposal must get a response.

use crate::Failure;
use crate::load::{Load, Tally};
use crate::testbed::Testbed;
use clap::Args;
use raftyard::settings::NodeConfig;
use raftyard_benches::clock::nanos;
use raftyard_benches::memory::resident_bytes;
use raftyard_testkit::Rng;
use std::time::{Duration, Instant};

/// Maximum number of proposals between two polls for responses.
const BURST_MAX: u64 = 1024;

#[derive(Clone, Debug, Args)]
pub(crate) struct Options {
    /// Offered load, as a multiple of the peak throughput
    #[arg(long, value_name = "N", default_value_t = 10.0)]
    times: f64,
    /// Duration of the overload in seconds
    #[arg(long, value_name = "S", default_value_t = 60)]
    seconds: u64,
    /// Duration of the peak measurements before and after the overload
    #[arg(long, value_name = "S", default_value_t = 10)]
    peak_seconds: u64,
    /// Memory for the log entries of each node
    #[arg(long, value_name = "MIB", default_value_t = 128)]
    log_mib: usize,
    /// Maximum number of proposals in flight per core
    #[arg(long, value_name = "N", default_value_t = NodeConfig::default().proposals_max)]
    proposals_max: usize,
    /// Proposals in flight during the peak measurements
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
    let testbed = Testbed::open(options, &config)?;
    let resident = resident_bytes()?;
    let peak_for = Duration::from_secs(overload.peak_seconds);
    let before = peak(&testbed, options, overload.peak, peak_for)?;
    println!("peak before     {before:>12.0} operations/s");

    let rate = before * overload.times;
    let window = Duration::from_secs(overload.seconds);
    let (tally, highest) = offer(&testbed, options, rate, window)?;
    let offered = tally.offered as f64 / window.as_secs_f64();
    let applied = tally.applied as f64 / window.as_secs_f64();
    let after = peak(&testbed, options, overload.peak, peak_for)?;
    println!("peak after      {after:>12.0} operations/s");
    println!("offered         {offered:>12.0} operations/s, {:.1} times the peak before", offered / before);
    println!(
        "applied         {applied:>12.0} operations/s, {:.0} % of the peaks' mean",
        200.0 * applied / (before + after)
    );
    let [p50, p99, p999, max] = [0.5, 0.99, 0.999, 1.0].map(|quantile| tally.quantile(quantile));
    println!("latency         p50 {p50:.1}, p99 {p99:.1}, p99.9 {p999:.1}, max {max:.1} ms for applied proposals");
    for (reason, count) in tally.rejected.iter().chain(&tally.unknown) {
        println!("not applied     {count:>12} {reason}");
    }
    println!("responses       {:>12} of {} proposals", tally.responses(), tally.offered);
    let budget = budget(&config) * options.nodes as usize;
    println!(
        "memory          {:>12} MiB peak above idle; the limit is {} MiB for {} nodes",
        highest.saturating_sub(resident) >> 20,
        budget >> 20,
        options.nodes
    );
    testbed.shutdown()?;
    if tally.responses() == tally.offered { Ok(()) } else { Err("some proposals got no response".into()) }
}

/// Returns the maximum memory that a single-core node may use for requests, entries and messages.
fn budget(config: &NodeConfig) -> usize {
    let others = 2;
    // A follower's log may use 25% more memory than a leader's.
    config.mailbox_bytes_max + config.log_bytes_max / 4 * 5 + others * 2 * config.send_buffer_bytes_max
}

/// Measures peak throughput in a closed loop with `in_flight` proposals in flight.
fn peak(testbed: &Testbed, options: &crate::Options, in_flight: usize, window: Duration) -> Result<f64, Failure> {
    let groups = options.groups;
    let mut load = Load::new(testbed, options.value_bytes);
    let mut rng = Rng::new(1);
    let warm = Instant::now() + window / 5;
    let mut started = None;
    loop {
        let now = Instant::now();
        match started {
            None if now >= warm => started = Some((now, load.tally.applied)),
            Some((started, before)) if now >= started + window => {
                let rate = (load.tally.applied - before) as f64 / (now - started).as_secs_f64();
                finish(&mut load)?;
                return Ok(rate);
            }
            _ => {}
        }
        let mut free = in_flight.saturating_sub(load.in_flight()).min(BURST_MAX as usize);
        if free == 0 {
            std::thread::sleep(Duration::from_micros(50));
        }
        while free > 0 {
            load.offer(rng.below(groups) as usize);
            free -= 1;
        }
        load.collect();
    }
}

/// Offers `rate` operations per second in an open loop. Returns the tally and the peak resident memory.
fn offer(testbed: &Testbed, options: &crate::Options, rate: f64, window: Duration) -> Result<(Tally, u64), Failure> {
    let mut load = Load::new(testbed, options.value_bytes);
    let mut rng = Rng::new(2);
    let (started, mut highest) = (nanos(), 0);
    let mut shown = (0, 0);
    loop {
        let elapsed = nanos() - started;
        if elapsed >= window.as_nanos() as u64 {
            break;
        }
        // If the generator is behind schedule, it catches up in bursts of at most `BURST_MAX` proposals.
        let due = (rate * elapsed as f64 / 1e9) as u64;
        for _ in 0..due.saturating_sub(load.tally.offered).min(BURST_MAX) {
            load.offer(rng.below(options.groups) as usize);
        }
        load.collect();
        let second = elapsed / 1_000_000_000;
        if second > shown.0 {
            let resident = resident_bytes()?;
            highest = highest.max(resident);
            let applied = load.tally.applied - shown.1;
            println!(
                "  {second:>3} s {applied:>9} applied, {:>7} in flight, {:>5} MiB",
                load.in_flight(),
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
    while load.in_flight() > 0 {
        load.collect();
        if Instant::now() > until {
            return Err(format!("{} proposals have no response", load.in_flight()).into());
        }
        std::thread::sleep(Duration::from_millis(1));
    }
    Ok(())
}
