//! The benchmark's flags, their bounds and their defaults.

use super::baseline::TOLERANCE_PERCENT;
use clap::builder::ArgPredicate::IsPresent;
use clap::{Args, FromArgMatches, Subcommand, ValueEnum};
use raftyard_node::ReadMode;
use raftyard_node::settings::{IoDriver, NodeConfig};
use raftyard_terminal::value::{self, Unit};
use serde::{Deserialize, Serialize};
use std::fmt::Display;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::Duration;

/// The number of bytes at the start of every value that identify the operation.
pub(super) const VALUE_BYTES_MIN: usize = 8;
/// Maximum size of a value for a `Cluster`, whose entries also contain a key and a header.
const PARTITION_VALUE_BYTES_MAX: u32 = 8_000_000;
/// Maximum number of nodes.
pub(super) const NODES_MAX: usize = 9;
/// Maximum rate of an open loop. It is more than one client thread can send.
pub(super) const RATE_MAX: u32 = 10_000_000;
/// The number of records in the ready-made store, unless `--records` is given.
const RECORDS_DEFAULT: u32 = 100_000;
/// The port of `raftyard bench node`, unless its address has one.
const HOST_PORT_DEFAULT: u16 = 7400;
/// Maximum number of runs in a comparison, which equals the number of colours in the HTML report.
const RUNS_MAX: usize = 9;
/// By default, the groups on one core retain this many bytes in total during a long run. With the library's default,
/// the logs of 1,000 groups could grow by tens of gigabytes before the first compaction.
const LONG_RETAIN_BYTES_PER_CORE: u64 = 64 << 20;

/// `raftyard bench`: a run, one node of a run, or a report of earlier runs.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true, mut_args = allow_negative_numbers)]
pub struct BenchCommand {
    #[command(subcommand)]
    pub(super) tool: Option<Tool>,
    #[command(flatten)]
    pub(super) args: BenchArgs,
}

#[derive(Debug, Subcommand)]
pub(super) enum Tool {
    /// Show earlier runs side by side. Each run is compared with the first run. A run is not compared if its hardware
    /// baseline (disk and network latency) differs from the first run's by more than --floor-tolerance.
    Report(ReportArgs),
    /// Run one node for `raftyard bench --hosts`, which sends all other settings. The node exits after one run. It does
    /// not authenticate its client, so use it only on a trusted network.
    Node(NodeArgs),
}

#[derive(Debug, Args)]
pub(super) struct NodeArgs {
    /// The address on which to wait for the client. The node also uses the following port. The default port is 7400
    #[arg(long, value_name = "HOST[:PORT]", value_parser = host)]
    pub(super) listen: String,

    /// Directory for the node's data. It must be new or empty, and it is deleted afterwards [default: a new directory
    /// inside the current one]
    #[arg(long, value_name = "DIR")]
    pub(super) data_dir: Option<PathBuf>,
}

#[derive(Debug, Args)]
pub(super) struct ReportArgs {
    /// Up to 9 files written by `raftyard bench --json`
    #[arg(value_name = "JSON", required = true, num_args = 1..=RUNS_MAX, action = clap::ArgAction::Set)]
    pub(super) runs: Vec<PathBuf>,

    /// Also write a self-contained HTML report with charts to this file
    #[arg(long, value_name = "FILE")]
    pub(super) html: Option<PathBuf>,

    /// Compare two runs only if their hardware baselines (disk and network latency) differ by at most this much
    #[arg(long, value_name = "PERCENT", default_value_t = TOLERANCE_PERCENT, value_parser = integer_in(0..=u32::MAX))]
    pub(super) floor_tolerance: u32,
}

/// What to run. Kept as given, for the report.
#[derive(Clone, Debug, Args, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct BenchArgs {
    /// Number of nodes, all in this process. Every group has a replica on each node
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = integer_in::<u16>(1..=NODES_MAX as u16))]
    pub(super) nodes: u16,

    /// Number of cores per node. Each core is a thread with its own log
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = integer_in::<u16>(1..=64))]
    pub(super) cores_per_node: u16,

    /// Number of Raft groups
    #[arg(long, value_name = "N", default_value_t = 1000, value_parser = integer_in::<u32>(1..=1_000_000))]
    pub(super) groups: u32,

    /// The interface through which commands are proposed and applied
    #[arg(long, value_enum, default_value_t = PathArg::Machine, conflicts_with = "target",
          default_value_if("mix", IsPresent, "cluster"), default_value_if("store", "lsm", "cluster"))]
    pub(super) path: PathArg,

    /// Size of each value. The first 8 bytes identify the operation
    #[arg(long, value_name = "BYTES", default_value_t = 128, default_value_if("mix", IsPresent, "1000"),
          value_parser = Unit::Bytes.flag(VALUE_BYTES_MIN as u32..=8 << 20))]
    pub(super) value_bytes: u32,

    /// Choose each value's size uniformly between --value-bytes and this size
    #[arg(long, value_name = "BYTES", value_parser = Unit::Bytes.flag(VALUE_BYTES_MIN as u32..=8 << 20))]
    pub(super) value_bytes_max: Option<u32>,

    /// Percentage of operations that are linearizable reads
    #[arg(long, value_name = "PERCENT", default_value_t = 0, value_parser = integer_in::<u32>(0..=100),
          group = "reading", default_value_ifs([("mix", "a", "50"), ("mix", "b", "95"), ("mix", "c", "100")]))]
    #[serde(rename = "reads_percent")]
    pub(super) reads: u32,

    /// How reads are served
    #[arg(long, value_enum, value_name = "MODE", default_value_t = ReadModeArg::Index, requires = "reading")]
    pub(super) read_mode: ReadModeArg,

    /// How operations are spread over the groups, or over the records of --store lsm
    #[arg(long, value_enum, default_value_t = Popularity::Uniform,
          default_value_ifs([("zipf_exponent", IsPresent, "zipfian"), ("mix", IsPresent, "zipfian")]))]
    pub(super) popularity: Popularity,

    /// Exponent of the zipfian distribution [default: 0.99]
    #[arg(long, value_name = "S", value_parser = exponent)]
    pub(super) zipf_exponent: Option<f64>,

    /// Number of operations in flight. With --rate or --sweep, this number is an upper limit and defaults to 4096
    #[arg(long, value_name = "N", default_value_t = 64, value_parser = integer_in::<u32>(1..=65_536),
          default_value_ifs([("rate", IsPresent, "4096"), ("sweep", IsPresent, "4096")]))]
    pub(super) concurrency: u32,

    /// Start this many operations per second, without waiting for earlier operations to finish (an open loop). Latency
    /// is measured from each operation's scheduled start
    #[arg(long, value_name = "N", group = "open_loop",
          value_parser = integer_in::<u32>(1..=RATE_MAX))]
    pub(super) rate: Option<u32>,

    /// Find the highest sustainable open-loop rate (the knee), then measure at half that rate. If you list rates, only
    /// those are tried. Otherwise, the benchmark chooses the rates to try
    #[arg(long, value_name = "RATE,..", group = "open_loop", num_args = 0..=1, value_delimiter = ',',
          value_parser = integer_in::<u32>(1..=RATE_MAX))]
    pub(super) sweep: Option<Vec<u32>>,

    /// How operations are spaced in time with --rate or --sweep
    #[arg(long, value_enum, default_value_t = Arrivals::Fixed, requires = "open_loop")]
    pub(super) arrivals: Arrivals,

    /// How long --sweep measures each rate
    #[arg(long, value_name = "TIME", default_value = "1s", value_parser = positive_duration, requires = "sweep")]
    #[serde(rename = "step_duration_s", with = "seconds")]
    pub(super) step_duration: Duration,

    /// How long to measure, such as 10s, 500ms or 2m. With --long, the default is 10m
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = positive_duration,
          default_value_if("long", "true", "10m"))]
    #[serde(rename = "duration_s", with = "seconds")]
    pub(super) duration: Duration,

    /// How long to apply load before measuring. Warm-up operations are verified too
    #[arg(long, value_name = "TIME", default_value = "1s", value_parser = duration)]
    #[serde(rename = "warmup_s", with = "seconds")]
    pub(super) warmup: Duration,

    /// Skip the pause halfway through the run. The benchmark normally uses that pause to measure the hardware baseline
    /// (raw disk and network latency)
    #[arg(long)]
    pub(super) no_pause: bool,

    /// Break down write latency by stage. Traces one in every N writes, or every write if N is omitted. A value of 0
    /// disables tracing. With --html, N defaults to 16 if this flag is absent
    #[arg(long, value_name = "N", num_args = 0..=1, default_value_t = 0, default_missing_value = "1",
          value_parser = integer_in(0..=u32::MAX),
          default_value_ifs([("target", IsPresent, "0"), ("html", IsPresent, "16")]))]
    #[serde(rename = "stages_one_in")]
    pub(super) stages: u32,

    /// How many microseconds an idle core keeps polling for input before it sleeps. Use this only if every core has a
    /// dedicated CPU
    #[arg(long, value_name = "US", default_value_t = 0, value_parser = Unit::Microseconds.flag(0..=1_000_000_u32), conflicts_with = "target")]
    #[serde(default)]
    pub(super) busy_poll_us: u32,

    /// How the cores perform I/O: io_uring, epoll or epoll_buffered. With auto, they prefer io_uring and fall back
    /// where that is unavailable
    #[arg(long, value_name = "DRIVER", default_value_t, conflicts_with = "target")]
    #[serde(skip)]
    pub(super) io_driver: IoDriver,

    /// Use TLS between the in-process nodes, with temporary certificates
    #[cfg_attr(feature = "tls", arg(long, conflicts_with_all = ["target", "hosts"]))]
    #[cfg_attr(not(feature = "tls"), arg(skip))]
    pub(super) tls: bool,

    /// Benchmark existing `raftyard serve` nodes instead of an in-process cluster. One address is enough to discover
    /// all nodes
    #[arg(long, value_name = "HOST:PORT,..", value_delimiter = ',', value_parser = target,
          conflicts_with_all = ["nodes", "cores_per_node", "groups", "durability", "read_mode", "stages"])]
    pub(super) target: Vec<String>,

    /// Number of pipelined connections to each target node
    #[arg(long, value_name = "N", default_value_t = 4, requires = "target",
          value_parser = integer_in::<u16>(1..=256))]
    pub(super) connections: u16,

    /// Read the target's password from the first line of this file [default: the file in RAFTYARD_PASSWORD_FILE, or the
    /// value of RAFTYARD_PASSWORD]
    #[arg(long, value_name = "FILE")]
    #[serde(skip)]
    pub(super) password_file: Option<PathBuf>,

    /// Connect to the target with TLS and trust this CA: a certificate file, or a directory that contains ca.crt
    #[cfg_attr(feature = "tls", arg(long, value_name = "PATH"))]
    #[cfg_attr(not(feature = "tls"), arg(skip))]
    #[serde(skip)]
    pub(super) tls_ca: Option<PathBuf>,

    /// Directory for the nodes' data. It must be new or empty, and it is deleted afterwards [default: a new directory
    /// inside the current one]
    #[arg(long, value_name = "DIR")]
    #[serde(serialize_with = "lossy")]
    pub(super) data_dir: Option<PathBuf>,

    /// Whether writes are made durable before they are acknowledged
    #[arg(long, value_enum, default_value_t = DurabilityArg::Sync)]
    pub(super) durability: DurabilityArg,

    /// Also write the report to this file as JSON
    #[arg(long, value_name = "FILE")]
    #[serde(serialize_with = "lossy")]
    pub(super) json: Option<PathBuf>,

    /// Also write a self-contained HTML report with charts to this file
    #[arg(long, value_name = "FILE")]
    #[serde(skip)]
    pub(super) html: Option<PathBuf>,

    /// Write .hgrm files for HdrHistogram's plotter into this directory
    #[arg(long, value_name = "DIR")]
    #[serde(skip)]
    pub(super) hgrm: Option<PathBuf>,

    /// The name of this run in reports
    #[arg(long, value_name = "TEXT")]
    pub(super) label: Option<String>,

    /// Random seed for the choice of groups and values
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = integer_in(0..=u64::MAX))]
    pub(super) seed: u64,

    /// Run long enough for the logs to be compacted, and compare the last minute with the first. The load never pauses,
    /// and verification uses bounded memory
    #[arg(long, conflicts_with = "target")]
    pub(super) long: bool,

    /// Size of the applied entries that each group's log retains. A lower value makes compaction start sooner. With
    /// --long, each core also retains at most 64 MiB, unless this is above the default [default: the library's default]
    #[arg(long, value_name = "BYTES", conflicts_with = "target",
          value_parser = Unit::Bytes.flag(1..=NodeConfig::RETAIN_MAX))]
    pub(super) retain_bytes: Option<u64>,

    /// Where a `Cluster` keeps the values. With lsm, --path defaults to cluster
    #[arg(long, value_enum, default_value_t = StoreArg::None, conflicts_with_all = ["target", "mix"],
          default_value_if("mix", IsPresent, "lsm"))]
    pub(super) store: StoreArg,

    /// Number of records in --store lsm. All of them are written before the load starts [default: 100000]
    #[arg(long, value_name = "N", value_parser = integer_in::<u32>(1..=100_000_000))]
    pub(super) records: Option<u32>,

    /// Run a mix like that of YCSB on --store lsm. By default, it has zipfian keys and values of 1000 bytes
    #[arg(long, value_enum, group = "reading", conflicts_with = "target")]
    pub(super) mix: Option<Mix>,

    /// Run one node on each of these hosts, and only the client in this process. Start `raftyard bench node` on each
    /// host first
    #[arg(long, value_name = "HOST[:PORT],..", value_delimiter = ',', value_parser = host,
          conflicts_with_all = ["nodes", "target", "long", "data_dir"])]
    pub(super) hosts: Vec<String>,

    /// How long to wait for a host to start listening, and for a host that is silent during the load
    #[arg(long, value_name = "TIME", default_value = "15s", value_parser = positive_duration, requires = "hosts")]
    #[serde(skip)]
    pub(super) host_timeout: Duration,
}

/// `--store`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum StoreArg {
    /// The values are verified, but not stored
    None,
    /// The ready-made `LsmStore`, with its default settings
    Lsm,
}

/// `--mix`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Mix {
    /// 50% reads and 50% updates
    A,
    /// 95% reads and 5% updates
    B,
    /// Only reads
    C,
}

/// `--path`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum PathArg {
    /// A `StateMachine` for each group, which runs on the core and must not block
    Machine,
    /// An `Engine` for each group, which runs on the apply threads
    Engine,
    /// One `Store` for all groups of a node, which runs on the apply threads
    Store,
    /// A `Cluster` with one partition per group. Each request goes to the node of its partition's leader
    Cluster,
    /// Like `cluster`, but all requests go to the first node, which forwards them
    Forwarded,
}

impl PathArg {
    pub(super) fn has_partitions(self) -> bool {
        matches!(self, PathArg::Cluster | PathArg::Forwarded)
    }
}

/// `--arrivals`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Arrivals {
    /// Equal intervals
    Fixed,
    /// Exponentially distributed intervals, as with many independent clients
    Poisson,
}

/// `--popularity`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Popularity {
    /// Every group or record is equally likely
    Uniform,
    /// The k-th group or record is chosen with a probability proportional to 1 / k^S, where S is --zipf-exponent
    Zipfian,
}

/// `--read-mode`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum ReadModeArg {
    /// The leader serves reads after a round of heartbeats (ReadIndex)
    Index,
    /// The leader serves reads under its lease
    Lease,
    /// A follower serves reads after it gets the read index from the leader
    Follower,
}

impl From<ReadModeArg> for ReadMode {
    fn from(mode: ReadModeArg) -> ReadMode {
        match mode {
            ReadModeArg::Index => ReadMode::Index,
            ReadModeArg::Lease => ReadMode::Lease,
            ReadModeArg::Follower => ReadMode::Follower,
        }
    }
}

/// `--durability`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum DurabilityArg {
    /// Every write is fsynced before it is acknowledged
    Sync,
    /// Writes are not fsynced, so a power failure loses acknowledged operations
    None,
    /// Unknown, because the nodes of a --target cluster do not report their durability setting
    #[value(skip)]
    #[default]
    Unknown,
}

impl DurabilityArg {
    /// Returns the description for the results table.
    pub(super) fn description(self) -> &'static str {
        match self {
            DurabilityArg::Sync => "sync (acknowledged writes are durable on a majority)",
            DurabilityArg::Unknown => "unknown (the nodes do not report it)",
            DurabilityArg::None => "NONE (a power failure loses acknowledged operations)",
        }
    }
}

impl Default for BenchArgs {
    /// The settings that apply without flags. They also fill in any setting that is missing from an earlier version's
    /// report.
    fn default() -> BenchArgs {
        let matches = BenchArgs::augment_args(clap::Command::new("bench")).get_matches_from(["bench"]);
        BenchArgs::from_arg_matches(&matches).expect("no flag is required")
    }
}

impl BenchArgs {
    /// Returns an error message if the flags contradict each other.
    pub(super) fn contradiction(&self) -> Option<&'static str> {
        if self.zipf_exponent.is_some() && self.popularity == Popularity::Uniform {
            Some("--zipf-exponent has no effect with --popularity uniform; remove one of them")
        } else if self.read_mode == ReadModeArg::Follower && self.nodes == 1 {
            Some("--read-mode follower needs a follower; raise --nodes, or list more --hosts")
        } else if self.hosts.len() > NODES_MAX {
            Some("every host has a replica of every group, so --hosts allows at most 9 hosts; list fewer")
        } else if self.store == StoreArg::Lsm && !cfg!(feature = "lsm") {
            Some("--store lsm and --mix need the ready-made store, which this build lacks; build with --features lsm")
        } else if self.store == StoreArg::Lsm && !self.path.has_partitions() {
            Some("--store lsm and --mix need a Cluster; use --path cluster or --path forwarded")
        } else if self.records.is_some() && self.store != StoreArg::Lsm {
            Some("--records needs a store that keeps values; add --store lsm or --mix")
        } else if self.keys() < self.groups {
            Some("every group needs a record; raise --records or lower --groups")
        } else if self.path.has_partitions() && !cfg!(feature = "cluster") {
            Some("this --path needs Cluster, which this build lacks; build with --features cli")
        } else if self.path == PathArg::Forwarded && self.nodes == 1 {
            Some(
                "--path forwarded needs another node to forward to; raise --nodes, list more --hosts, or use --path cluster",
            )
        } else if self.path.has_partitions()
            && self.value_bytes_max.unwrap_or(self.value_bytes) > PARTITION_VALUE_BYTES_MAX
        {
            Some(
                "a Cluster adds a key to each entry, so this --path allows values of at most 8000000 bytes; lower --value-bytes and --value-bytes-max",
            )
        } else if self.target.is_empty() && (self.tls_ca.is_some() || self.password_file.is_some()) {
            Some("--tls-ca and --password-file apply only to running nodes; specify the nodes with --target")
        } else {
            None
        }
    }

    /// Fills in the settings that other flags imply, so that the report shows them.
    pub(super) fn apply_implied(&mut self) {
        self.no_pause |= self.long;

        if self.store == StoreArg::Lsm {
            self.records.get_or_insert(RECORDS_DEFAULT);
        }
        if !self.hosts.is_empty() {
            self.nodes = self.hosts.len() as u16;
        }
    }

    /// The number of keys that the load uses. Key `k` belongs to the zero-based group `k % groups`.
    pub(super) fn keys(&self) -> u32 {
        self.records.unwrap_or(self.groups)
    }

    /// Maximum number of requests in flight. The records are preloaded concurrently, whatever the load is.
    pub(super) fn slots(&self) -> usize {
        const PRELOAD_SLOTS_MAX: u32 = 256;
        const PRELOAD_BYTES_MAX: u32 = 4 << 20;

        let value_bytes = self.value_bytes_max.unwrap_or(self.value_bytes).max(1);
        let preload = self.records.map_or(0, |_| PRELOAD_SLOTS_MAX.min(PRELOAD_BYTES_MAX / value_bytes));
        self.concurrency.max(preload) as usize
    }

    /// Whether the nodes run in the client's process.
    pub(super) fn is_in_process(&self) -> bool {
        self.target.is_empty() && self.hosts.is_empty()
    }

    /// The retention budget of each core. A long run has a budget, unless `--retain-bytes` asks for more than the default.
    pub(super) fn retain_bytes_per_core(&self) -> Option<u64> {
        let retains_more = self.retain_bytes.is_some_and(|bytes| bytes > NodeConfig::default().retain_bytes);
        (self.long && !retains_more).then_some(LONG_RETAIN_BYTES_PER_CORE)
    }

    /// The exponent of a zipfian load. The default is the value that YCSB uses.
    pub(super) fn skew(&self) -> Option<f64> {
        (self.popularity == Popularity::Zipfian).then(|| self.zipf_exponent.unwrap_or(0.99))
    }

    /// Cores of all nodes together.
    pub(super) fn cores(&self) -> usize {
        usize::from(self.nodes) * usize::from(self.cores_per_node)
    }

    /// Replicas of all groups together.
    pub(super) fn replicas(&self) -> u64 {
        u64::from(self.groups) * u64::from(self.nodes)
    }
}

/// Makes clap reject `--rate -5` as an invalid value instead of an unknown flag.
fn allow_negative_numbers(flag: clap::Arg) -> clap::Arg {
    let takes_values = flag.get_action().takes_values();
    flag.allow_negative_numbers(takes_values)
}

fn integer_in<N: TryFrom<u64> + PartialOrd + Display + Clone>(
    range: RangeInclusive<N>,
) -> impl Fn(&str) -> Result<N, String> + Clone {
    let rule = format!("must be a whole number from {} to {}", range.start(), range.end());
    move |text| Unit::Count.parse_in(text, &range).map_err(|_| rule.clone())
}

fn target(text: &str) -> Result<String, &'static str> {
    let address = value::host_and_port(text, 6379);
    if address.starts_with(':') || address.contains(['"', '\'', '@']) { Err("expected HOST:PORT") } else { Ok(address) }
}

fn host(text: &str) -> Result<String, &'static str> {
    let address = value::host_and_port(text, HOST_PORT_DEFAULT);

    // The node's replication port follows this port.
    match address.rsplit_once(':').map(|(host, port)| (host, port.parse::<u16>())) {
        Some((host, Ok(1..=65_000))) if !host.is_empty() => Ok(address),
        _ => Err("expected HOST or HOST:PORT, with a port from 1 to 65000"),
    }
}

fn exponent(text: &str) -> Result<f64, &'static str> {
    text.parse().ok().filter(|exponent| (0.0..=10.0).contains(exponent)).ok_or("must be a number from 0 to 10")
}

fn positive_duration(text: &str) -> Result<Duration, String> {
    match duration(text)? {
        Duration::ZERO => Err("must be greater than zero".to_owned()),
        duration => Ok(duration),
    }
}

/// Parses a number with a unit. The maximum is one day, so that sums of durations cannot overflow.
fn duration(text: &str) -> Result<Duration, String> {
    let has_unit = value::bare(text).ends_with(char::is_alphabetic);
    let millis = Unit::Milliseconds.parse(text).filter(|_| has_unit);
    let duration =
        Duration::from_millis(millis.ok_or("must be whole milliseconds, written with a unit: ms, s, m or h")?);
    if duration > Duration::from_hours(24) { Err("must be at most 24 hours".to_owned()) } else { Ok(duration) }
}

/// Serialises a path lossily, so that a path that is not UTF-8 cannot prevent the report of a finished run.
fn lossy<S: serde::Serializer>(path: &Option<PathBuf>, serializer: S) -> Result<S::Ok, S::Error> {
    path.as_ref().map(|path| path.to_string_lossy()).serialize(serializer)
}

mod seconds {
    use serde::{Deserialize, Deserializer, Serializer, de::Error};
    use std::time::Duration;

    pub(super) fn serialize<S: Serializer>(duration: &Duration, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_f64(duration.as_secs_f64())
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Duration, D::Error> {
        Duration::try_from_secs_f64(f64::deserialize(deserializer)?).map_err(D::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_need_a_unit() {
        assert_eq!(duration("10s"), Ok(Duration::from_secs(10)));
        assert_eq!(duration("500ms"), Ok(Duration::from_millis(500)));
        assert_eq!(duration("2m"), Ok(Duration::from_secs(120)));
        assert_eq!(duration("0s"), Ok(Duration::ZERO));
        for refused in ["", "10", "s", "-1s", "25h", "99999999999999999999s", "9999999m"] {
            assert!(duration(refused).is_err(), "{refused:?}");
        }
        assert!(positive_duration("0ms").is_err());
    }

    #[test]
    fn durations_accept_leading_zeroes_and_up_to_one_day() {
        for (text, millis) in [
            ("007s", 7_000),
            ("1.5 s", 1_500),
            ("1h", 3_600_000),
            ("0000000000000000000000001m", 60_000),
            ("1000ms", 1_000),
            ("1001ms", 1_001),
            ("86400000ms", 86_400_000),
            ("86400s", 86_400_000),
            ("1440m", 86_400_000),
        ] {
            assert_eq!(duration(text), Ok(Duration::from_millis(millis)), "{text}");
        }
    }

    #[test]
    fn an_invalid_duration_is_reported_with_the_rule_that_it_breaks() {
        for (texts, rule) in [
            (&["0", "ms", "1us", "1m30s", "18446744073709551615s", "18446744073709551615s1000ms"][..], "ms, s, m or h"),
            (&["86400001ms", "1441m", "18446744073709551615ms"], "at most 24 hours"),
        ] {
            for text in texts {
                assert!(duration(text).expect_err(text).ends_with(rule), "{text}");
            }
        }
    }
}
