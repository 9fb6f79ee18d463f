//! Stops and restarts a node while all groups are under write load. Measures how soon leadership is balanced again, and what
//! that costs the writers. Latency during the leadership transfers is compared with latency just before them, when the node is
//! up but leads no groups.

use crate::Failure;
use crate::load::{Load, Tally};
use crate::testbed::Testbed;
use clap::Args;
use raftyard::settings::NodeConfig;
use raftyard_benches::clock::nanos;
use raftyard_testkit::Rng;
use std::time::Duration;

/// Interval between checks of the leader distribution.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Clone, Debug, Args)]
pub(crate) struct Options {
    /// Operations per second
    #[arg(long, value_name = "N", default_value_t = 1000.0)]
    rate: f64,
    /// Leadership transfers per core and second; 0 disables them
    #[arg(long, value_name = "N", default_value_t = NodeConfig::default().leader_handovers_per_second)]
    handovers: u32,
    /// Duration of the outage, and of each measurement before and after it
    #[arg(long, value_name = "S", default_value_t = 8)]
    seconds: u64,
    /// Maximum time to wait until leadership is balanced again
    #[arg(long, value_name = "S", default_value_t = 300)]
    patience: u64,
}

struct Run<'a> {
    testbed: Testbed,
    options: &'a crate::Options,
    rate: f64,
    /// For each group, the node that clients try first.
    leaders: Vec<usize>,
    rng: Rng,
}

pub(crate) fn run(options: &crate::Options, comeback: &Options) -> Result<(), Failure> {
    let config = NodeConfig { leader_handovers_per_second: comeback.handovers, ..NodeConfig::default() };
    let testbed = Testbed::open(options, &config)?;
    let leaders = testbed.leaders.clone();
    let mut run = Run { testbed, options, rate: comeback.rate, leaders, rng: Rng::new(5) };
    let window = Duration::from_secs(comeback.seconds);
    println!(
        "{:>26}{:>10}{:>10}{:>10}{:>10}{:>10}{:>10}",
        "", "seconds", "p50 ms", "p99 ms", "p99.9 ms", "max ms", "unknown"
    );
    run.load("all nodes", window, |_| Ok(false))?;
    run.testbed.stop(0)?;
    run.load("one node down", window, |_| Ok(false))?;
    run.testbed.start(0)?;
    let (led, displaced) = run.testbed.led()?;
    // Leadership returns to the node only after it has been healthy for a while.
    run.load("node restarted", window, |_| Ok(false))?;
    let patience = Duration::from_secs(if comeback.handovers == 0 { comeback.seconds } else { comeback.patience });
    let took = run.load("rebalancing", patience, |testbed| Ok(testbed.led()? == (led.max(1), 0)))?;
    run.load("balanced", window, |_| Ok(false))?;
    let (_, left) = run.testbed.led()?;
    println!(
        "{displaced} of {led} groups were not led by their preferred node; {left} remain after {:.0} s",
        (took + window).as_secs_f64()
    );
    run.testbed.shutdown()
}

impl Run<'_> {
    /// Writes to random groups until `done` returns true or the window ends. Returns the elapsed time.
    fn load(
        &mut self,
        label: &str,
        window: Duration,
        done: impl Fn(&Testbed) -> Result<bool, Failure>,
    ) -> Result<Duration, Failure> {
        let (started, mut last_check) = (nanos(), nanos());
        let end = started + window.as_nanos() as u64;
        let mut load = Load::persistent(&self.testbed, std::mem::take(&mut self.leaders), self.options.value_bytes);
        let mut ended_at = None;
        while ended_at.is_none() || load.in_flight() > 0 {
            let now = nanos();
            if ended_at.is_none() {
                let due = (self.rate * (now - started) as f64 / 1e9) as u64;
                for _ in load.tally.offered..due {
                    load.offer(self.rng.below(self.options.groups) as usize);
                }
                if now >= end {
                    ended_at = Some(now);
                } else if now - last_check >= CHECK_INTERVAL.as_nanos() as u64 {
                    last_check = now;
                    ended_at = done(&self.testbed)?.then_some(now);
                }
            }
            load.collect();
            std::thread::sleep(Duration::from_micros(100));
        }
        let took = Duration::from_nanos(ended_at.unwrap_or(end) - started);
        let (tally, leaders) = load.into_parts();
        self.leaders = leaders;
        print(label, took, &tally);
        Ok(took)
    }
}

fn print(label: &str, took: Duration, tally: &Tally) {
    let seconds = took.as_secs_f64();
    let [p50, p99, p999, max] = [0.5, 0.99, 0.999, 1.0].map(|quantile| tally.quantile(quantile));
    let unknown: u64 = tally.unknown.values().sum();
    println!("{label:>26}{seconds:>10.1}{p50:>10.2}{p99:>10.2}{p999:>10.2}{max:>10.1}{unknown:>10}");
    for (reason, count) in &tally.rejected {
        println!("{:26}{count:>10} retried: {reason}", "");
    }
}
