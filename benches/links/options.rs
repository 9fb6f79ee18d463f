//! The command line, and the durations that follow from it.

use crate::Failure;
use crate::load::Workload;
use crate::relay::Link;
use clap::{Args, Parser, Subcommand, ValueEnum, value_parser};
use raftyard::settings::NodeConfig;
use std::path::PathBuf;
use std::time::Duration;

pub(crate) const MIB: u64 = 1 << 20;
pub(crate) const SMALL_VALUE_BYTES: u64 = 128;

#[derive(Debug, Parser)]
#[command(name = "links")]
pub(crate) struct Arguments {
    #[command(subcommand)]
    pub(crate) role: Role,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Role {
    /// Measures three nodes on slow links and slow disks; run it through scripts/bench/links.sh
    #[command(override_usage = "scripts/bench/links.sh [OPTIONS] [MEASUREMENT]...")]
    Measure(Box<Options>),
    /// Runs one node; the benchmark starts these processes itself
    #[command(hide = true)]
    Node(crate::node::Start),
}

#[derive(Debug, Args)]
pub(crate) struct Options {
    /// The measurements to run
    #[arg(value_name = "MEASUREMENT", default_values = ["overload", "election", "neighbours", "latency", "throughput"])]
    pub(crate) measurements: Vec<Measurement>,
    /// Use short windows and fewer cases, so that each measurement takes at most about a minute
    #[arg(long)]
    pub(crate) quick: bool,
    /// Duration of each window, excluding the ramp [default: 12; with --quick, 6 for overload and otherwise 4]
    #[arg(long, value_name = "S", value_parser = value_parser!(u64).range(1..=3600))]
    seconds: Option<u64>,
    /// Numbers of busy groups [default: 16; for throughput, 1,16]
    #[arg(long, value_name = "N,..", value_delimiter = ',', value_parser = value_parser!(u64).range(1..=100_000))]
    groups: Vec<u64>,
    /// Sizes of the busy groups' values [default: 128,1048576; for election and throughput, 1048576]
    #[arg(long, value_name = "N,..", value_delimiter = ',', value_parser = value_parser!(u64).range(1..=8 * MIB))]
    value_bytes: Vec<u64>,
    /// Round trips [default: 1; for latency and throughput, 1,30]
    #[arg(long, value_name = "MS,..", value_delimiter = ',', value_parser = value_parser!(u64).range(0..=500))]
    round_trip_ms: Vec<u64>,
    /// Packet loss in each direction [default: 0; for latency and throughput, 0,1]
    #[arg(long, value_name = "N,..", value_delimiter = ',', value_parser = value_parser!(u64).range(0..=20))]
    loss_percent: Vec<u64>,
    /// Overload: the bottlenecks
    #[arg(long, value_name = "NAME,..", value_delimiter = ',', default_value = "link,disk")]
    pub(crate) bottleneck: Vec<Bottleneck>,
    /// Overload: the offered loads, as multiples of the peak rate [default: 2,10; with --quick, 10]
    #[arg(long, value_name = "N,..", value_delimiter = ',', value_parser = value_parser!(u64).range(1..=100))]
    times: Vec<u64>,
    /// Election: the number of trials [default: 7; with --quick, 3]
    #[arg(long, value_name = "N", value_parser = value_parser!(u64).range(1..=1000))]
    trials: Option<u64>,
    #[command(flatten)]
    pub(crate) rig: Rig,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Measurement {
    /// Successful writes at multiples of the peak rate
    Overload,
    /// Election time on an idle link and on a saturated link
    Election,
    /// Latency of a small group while other groups fill the link
    Neighbours,
    /// Latency of writes at a low rate
    Latency,
    /// Share of the leader's link that large writes use
    Throughput,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Bottleneck {
    Link,
    Disk,
}

/// The resources that `scripts/bench/links.sh` has created. The script passes these flags.
#[derive(Debug, Args)]
pub(crate) struct Rig {
    /// The nodes' network namespaces are the files with this prefix and the suffixes `-1` to `-3`.
    #[arg(long, hide = true)]
    pub(crate) namespaces: String,
    /// The cgroups that throttle the disk, named like the namespaces. Absent if the host cannot throttle the disk.
    #[arg(long, hide = true)]
    pub(crate) cgroups: Option<String>,
    #[arg(long, hide = true)]
    pub(crate) rate_mbit: u64,
    #[arg(long, hide = true)]
    pub(crate) disk_mib: u64,
    #[arg(long, hide = true)]
    pub(crate) dir: PathBuf,
}

impl Rig {
    pub(crate) fn link_bytes_per_second(&self) -> f64 {
        self.rate_mbit as f64 * 1e6 / 8.0
    }
}

impl Options {
    /// Rejects options that would make a measurement fail or mislead after others have already run.
    pub(crate) fn validate(&self) -> Result<(), Failure> {
        if !self.measurements.contains(&Measurement::Overload) {
            return Ok(());
        }
        let timeout = NodeConfig::default().proposal_timeout;
        if self.overload_window() <= timeout {
            return Err(format!("overload needs --seconds to exceed the proposal timeout of {timeout:?}").into());
        }
        if self.bottleneck.contains(&Bottleneck::Disk) && self.rig.cgroups.is_none() {
            return Err("no cgroup can throttle this disk; choose another --dir, or pass --bottleneck link".into());
        }
        Ok(())
    }

    pub(crate) fn window(&self) -> Duration {
        self.seconds.map_or(self.duration(12, 4), Duration::from_secs)
    }

    pub(crate) fn overload_window(&self) -> Duration {
        self.seconds.map_or(self.duration(12, 6), Duration::from_secs)
    }

    /// The time for which an excessive load runs before its window. Except in a quick run, the ramp exceeds the proposal
    /// timeout, so that the queues are full and timeouts occur throughout the window.
    pub(crate) fn ramp(&self) -> Duration {
        self.duration(6, 3)
    }

    /// Chooses between the seconds of a full run and the seconds of a quick run.
    pub(crate) fn duration(&self, full: u64, quick: u64) -> Duration {
        Duration::from_secs(if self.quick { quick } else { full })
    }

    pub(crate) fn times(&self) -> &[u64] {
        given_or(&self.times, if self.quick { &[10] } else { &[2, 10] })
    }

    pub(crate) fn trials(&self) -> u64 {
        self.trials.unwrap_or(if self.quick { 3 } else { 7 })
    }

    /// Returns all combinations of group counts and value sizes. The arguments are the measurement's defaults.
    pub(crate) fn workloads(&self, groups: &[u64], value_bytes: &[u64]) -> Vec<Workload> {
        let combinations = product(given_or(&self.groups, groups), given_or(&self.value_bytes, value_bytes));
        combinations.map(|(groups, value_bytes)| Workload { groups, value_bytes }).collect()
    }

    /// Returns all combinations of round trips and loss rates. The arguments are the measurement's defaults.
    pub(crate) fn links(&self, round_trip_ms: &[u64], loss_percent: &[u64]) -> Vec<Link> {
        let combinations =
            product(given_or(&self.round_trip_ms, round_trip_ms), given_or(&self.loss_percent, loss_percent));
        combinations.map(|(round_trip_ms, loss_percent)| Link { round_trip_ms, loss_percent }).collect()
    }
}

fn given_or<'a>(given: &'a [u64], default: &'a [u64]) -> &'a [u64] {
    if given.is_empty() { default } else { given }
}

fn product(outer: &[u64], inner: &[u64]) -> impl Iterator<Item = (u64, u64)> {
    outer.iter().flat_map(move |&first| inner.iter().map(move |&second| (first, second)))
}
