//! The configuration of a run, as data and as text.

use crate::options::{Arrivals, BenchArgs, PathArg};
use raftyard_terminal::value::thousands;
use serde::{Deserialize, Serialize};

/// The requested settings, and the CPU placement that the run used.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Config {
    #[serde(flatten)]
    pub(crate) args: BenchArgs,
    pub(crate) pinned: bool,
    pub(crate) machine_cores: usize,
}

impl Config {
    /// The lines before the table.
    pub(crate) fn introduction(&self) -> String {
        let mut text = format!("raftyard bench: {}\n", super::table::printable(&self.description()));
        if !self.pinned && self.args.is_in_process() {
            let (cores, machine) = (self.args.cores(), counted(self.machine_cores as u32, "CPU"));
            text +=
                &format!("unpinned: the cluster has {cores} cores in total, but this process may use only {machine}\n");
        }
        text
    }

    pub(super) fn description(&self) -> String {
        let args = &self.args;
        let noun = if args.hosts.is_empty() { "node" } else { "remote node" };
        let nodes = match args.target.first() {
            Some(target) => format!("{} at {target}", counted(args.nodes, "node")),
            None => format!("{} of {}", counted(args.nodes, noun), counted(args.cores_per_node, "core")),
        };
        let up_to = args.value_bytes_max.map(|max| format!(" to {max}")).unwrap_or_default();
        let arrivals = if args.arrivals == Arrivals::Fixed { "fixed" } else { "Poisson" };
        let parts = [
            Some(format!("{nodes}, {}", counted(args.groups, "group"))),
            match args.path {
                PathArg::Machine => None,
                PathArg::Engine | PathArg::Store | PathArg::Cluster => Some(format!("applied by {:?}", args.path)),
                PathArg::Forwarded => Some("applied by Cluster, forwarded by node 1".to_owned()),
            },
            args.records.map(|records| format!("{} records in LsmStore", thousands(records.into()))),
            args.mix.map(|mix| format!("mix {mix:?}")),
            args.tls.then(|| "TLS".to_owned()),
            (args.busy_poll_us > 0).then(|| format!("busy-polling for {} us", args.busy_poll_us)),
            args.skew().map(|exponent| format!("zipfian {exponent}")),
            Some(format!("values of {}{up_to} B", args.value_bytes)),
            (args.reads > 0).then(|| format!("{} % {:?} reads", args.reads, args.read_mode).to_lowercase()),
            Some(match (args.rate, &args.sweep) {
                (Some(rate), _) => format!("open loop at {}/s ({arrivals})", thousands(rate.into())),
                (None, Some(_)) => format!("open loop at half the knee ({arrivals})"),
                (None, None) => format!("concurrency {}", args.concurrency),
            }),
            (args.rate.is_some() || args.sweep.is_some()).then(|| format!("at most {} in flight", args.concurrency)),
            (args.stages > 0).then(|| format!("stages traced for 1 write in {}", args.stages)),
            args.retain_bytes.map(|bytes| format!("{} B retained per group", thousands(bytes))),
            args.retain_bytes_per_core().map(|bytes| format!("{} B retained per core", thousands(bytes))),
            args.long.then(|| "long run".to_owned()),
            Some(format!("{} s, seed {}", args.duration.as_secs_f64(), args.seed)),
        ];
        parts.into_iter().flatten().collect::<Vec<_>>().join(", ")
    }
}

fn counted(count: impl Into<u32>, noun: &str) -> String {
    match count.into() {
        1 => format!("1 {noun}"),
        count => format!("{count} {noun}s"),
    }
}
