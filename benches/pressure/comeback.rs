//! Stops and restarts a node while all groups are under write load. Measures how soon leadership is balanced again, and what
//! that costs the writers. Latency during the leadership transfers is compared with latency just before them, when the node is
//! up but leads no groups.

use crate::Failure;
use crate::cluster::{Cluster, nanos};
use crate::load::{Load, Tally};
use clap::Args;
use raftyard::NodeConfig;
use raftyard_benches::random::Random;
use std::time::Duration;

/// Interval between checks of the leader distribution.
const LOOK_EVERY: Duration = Duration::from_millis(500);

#[derive(Clone, Debug, Args)]
pub(crate) struct Options {
    /// Operations a second
    #[arg(long, value_name = "N", default_value_t = 1000.0)]
    rate: f64,
    /// Leaderships that a core hands over in a second; 0: none
    #[arg(long, value_name = "N", default_value_t = NodeConfig::default().leader_handovers_per_second)]
    handovers: u32,
    /// How long the node is away, and how long is watched before and after
    #[arg(long, value_name = "S", default_value_t = 8)]
    seconds: u64,
    /// Leaderships that never come back are waited for so long
    #[arg(long, value_name = "S", default_value_t = 300)]
    patience: u64,
}

struct Run<'a> {
    cluster: Cluster,
    options: &'a crate::Options,
    rate: f64,
    /// For each group, the node that clients try first.
    leaders: Vec<usize>,
    random: Random,
}

pub(crate) fn run(options: &crate::Options, comeback: &Options) -> Result<(), Failure> {
    let config = NodeConfig { leader_handovers_per_second: comeback.handovers, ..NodeConfig::default() };
    let cluster = Cluster::open(options, &config)?;
    let leaders = cluster.leaders.clone();
    let mut run = Run { cluster, options, rate: comeback.rate, leaders, random: Random(5) };
    let window = Duration::from_secs(comeback.seconds);
    println!(
        "{:>26}{:>10}{:>10}{:>10}{:>10}{:>10}{:>10}",
        "", "seconds", "p50 ms", "p99 ms", "p99.9 ms", "max ms", "unknown"
    );
    run.load("all nodes", window, |_| Ok(false))?;
    run.cluster.end(0)?;
    run.load("one is gone", window, |_| Ok(false))?;
    run.cluster.start(0)?;
    let (led, away) = run.cluster.led()?;
    // Leadership returns to the node only after it has been healthy for a while.
    run.load("it is back", window, |_| Ok(false))?;
    let patience = Duration::from_secs(if comeback.handovers == 0 { comeback.seconds } else { comeback.patience });
    let took = run.load("it is given its leaders", patience, |cluster| Ok(cluster.led()? == (led.max(1), 0)))?;
    run.load("all as before", window, |_| Ok(false))?;
    let (_, left) = run.cluster.led()?;
    println!("{away} of {led} groups were led for others; {left} are, {:.0} s later", (took + window).as_secs_f64());
    run.cluster.shutdown()
}

impl Run<'_> {
    /// Writes to random groups until `done` returns true or the window ends. Returns the elapsed time.
    fn load(
        &mut self,
        what: &str,
        window: Duration,
        done: impl Fn(&Cluster) -> Result<bool, Failure>,
    ) -> Result<Duration, Failure> {
        let (began, mut looked) = (nanos(), nanos());
        let end = began + window.as_nanos() as u64;
        let mut load = Load::persistent(&self.cluster, std::mem::take(&mut self.leaders), self.options.value_bytes);
        let mut over = None;
        while over.is_none() || load.under_way() > 0 {
            let now = nanos();
            if over.is_none() {
                let due = (self.rate * (now - began) as f64 / 1e9) as u64;
                for _ in load.tally.offered..due {
                    load.offer(self.random.below(self.options.groups) as usize);
                }
                if now >= end {
                    over = Some(now);
                } else if now - looked >= LOOK_EVERY.as_nanos() as u64 {
                    looked = now;
                    over = done(&self.cluster)?.then_some(now);
                }
            }
            load.collect();
            std::thread::sleep(Duration::from_micros(100));
        }
        let took = Duration::from_nanos(over.unwrap_or(end) - began);
        let (tally, leaders) = load.into_parts();
        self.leaders = leaders;
        print(what, took, &tally);
        Ok(took)
    }
}

fn print(what: &str, took: Duration, tally: &Tally) {
    let seconds = took.as_secs_f64();
    let [p50, p99, p999, max] = [0.5, 0.99, 0.999, 1.0].map(|quantile| tally.quantile(quantile));
    let unknown: u64 = tally.unknown.values().sum();
    println!("{what:>26}{seconds:>10.1}{p50:>10.2}{p99:>10.2}{p999:>10.2}{max:>10.1}{unknown:>10}");
    for (why, count) in &tally.refused {
        println!("{:26}{count:>10} tried again: {why}", "");
    }
}
