//! Measures partitions on the example's store. `docs/performance.md` describes each measurement.

mod resting;
mod scheduling;

use clap::{Parser, ValueEnum};
use futures_util::future::join_all;
use raftyard_cluster::{Cluster, ClusterConfig, KeyRange, NodeSpec, PartitionStore, Request};
use raftyard_node::{Bytes, Node, NodeBuilder, NodeId};
use raftyard_ranges_example::ports::reserve_addresses;
use raftyard_ranges_example::store::{self, command};
use rustix::time::{ClockId, clock_gettime};
use std::error::Error;
use std::path::Path;
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

type Result<T> = std::result::Result<T, Box<dyn Error + Send + Sync>>;

const SPLITS: u32 = 41;
/// The number of partitions for the throughput.
const PARTITIONS: u32 = 1000;
/// Each initial partition has this many keys.
const KEYS_PER_PARTITION: u32 = 1000;

#[derive(Parser)]
#[command(
    name = "ranges-bench",
    about = "Measures splits, throughput, the catalog and the scheduler. Writes to the current directory"
)]
struct Arguments {
    /// What to measure
    measurement: Measurement,
    /// The number of partitions of the large catalog, the resting cluster or the model
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u32).range(100..=1_000_000))]
    partitions: u32,
    /// For the catalog and the rest: the number of nodes in each cluster
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=256))]
    nodes: u16,
    /// The number of writes in flight for the throughput
    #[arg(long, default_value_t = 1024, value_parser = clap::value_parser!(u32).range(1..=4096))]
    in_flight: u32,
    /// For the throughput: how often each setup runs
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=1000))]
    rounds: u32,
    /// For the throughput: how many milliseconds each setup runs in a round
    #[arg(long, default_value_t = 2000, value_parser = clap::value_parser!(u64).range(1..=600_000))]
    millis: u64,
    /// For the pause: the amount of data that is written before each split, and that the stores have not synced yet
    #[arg(long, value_name = "MIB", default_value_t = 0, value_parser = clap::value_parser!(u32).range(..=64))]
    backlog: u32,
}

#[derive(Clone, Copy, ValueEnum)]
enum Measurement {
    /// The longest pause of a writer during a split, on three nodes
    Pause,
    /// One node with 1,000 partitions, against its engine alone
    Throughput,
    /// The time of a split and the idle CPU, with a small and a large catalog
    Catalog,
    /// The CPU time and the traffic of a cluster without load
    Rest,
    /// The scheduler's time and the data that it moves, in a model of 256 nodes
    Scheduler,
}

fn main() -> ExitCode {
    run().inspect_err(|error| eprintln!("error: {error}")).map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS)
}

fn run() -> Result<()> {
    let (arguments, root) = (Arguments::parse(), tempfile::Builder::new().prefix("ranges-bench-").tempdir_in(".")?);
    match arguments.measurement {
        Measurement::Pause => pause(root.path(), arguments.backlog),
        Measurement::Throughput => throughput(root.path(), &arguments),
        Measurement::Catalog => catalog(root.path(), arguments.nodes.into(), arguments.partitions),
        Measurement::Rest => resting::run(root.path(), arguments.nodes.into(), arguments.partitions),
        Measurement::Scheduler => Ok(scheduling::run(arguments.partitions)?),
    }
}

fn pause(root: &Path, backlog_mib: u32) -> Result<()> {
    let nodes = open(root, 3, 1)?;
    let (mut normal, mut with_split, mut without_split) = (Vec::new(), Vec::new(), Vec::new());
    // The writer's key is in the child of every split.
    let write = || timed(|| Ok(nodes[0].propose(key(u32::MAX), put()).wait()?));
    for split in 1..=SPLITS {
        for _ in 0..backlog_mib {
            nodes[0].propose(key(split - 1), vec![command::PUT; 1 << 20]).wait()?;
        }
        normal.extend((0..100).map(|_| write()).collect::<Result<Vec<_>>>()?);
        let (is_done, start) = (AtomicBool::new(false), Instant::now());
        with_split.push(std::thread::scope(|scope| -> Result<Duration> {
            let splitter = scope.spawn(|| (split_at(&nodes[0], split), is_done.store(true, Ordering::Relaxed)).0);
            let mut longest = Duration::ZERO;
            while !is_done.load(Ordering::Relaxed) {
                longest = longest.max(write()?);
            }
            splitter.join().expect("it returns its errors")?;
            (0..10).try_fold(longest, |longest, _| Ok(longest.max(write()?)))
        })?);
        // The host also pauses writers. A period of the same length shows how much, once the split's reports have been written.
        let length = start.elapsed();
        longest_within(Duration::from_millis(100), write)?;
        without_split.push(longest_within(length, write)?);
    }
    let normal = median(normal);
    println!("normal write, median: {normal:.2?}");
    println!("longest write in each of {SPLITS} periods:");
    for (name, mut times) in [("with a split", with_split), ("without a split", without_split)] {
        times.sort_unstable();
        let [p50, p90, max] = [50, 90, 100].map(|percent| {
            let time = times[(times.len() - 1) * percent / 100];
            format!("{time:.2?} ({:.1} times)", time.div_duration_f64(normal))
        });
        println!("  {name:16} p50 {p50:22} p90 {p90:22} max {max}");
    }
    Ok(())
}

/// Repeats a write for a period, and returns the longest time that it took.
fn longest_within(period: Duration, write: impl Fn() -> Result<Duration>) -> Result<Duration> {
    let (start, mut longest) = (Instant::now(), Duration::ZERO);
    while start.elapsed() < period {
        longest = longest.max(write()?);
    }
    Ok(longest)
}

/// Each run has a new database, and closes it, so that no run pays for the flushes, syncs and measurements that follow another.
fn throughput(root: &Path, &Arguments { in_flight, rounds, millis, .. }: &Arguments) -> Result<()> {
    let length = Duration::from_millis(millis);
    // Without a shared batch, each partition syncs its own share of the writes in flight.
    let engine_setups = [
        ("one sync per partition's batch", in_flight.div_ceil(PARTITIONS), true),
        ("one sync for all writes in flight", in_flight, true),
        ("no sync", in_flight, false),
    ];
    let (mut cluster_rates, mut engine_rates) = (Vec::new(), engine_setups.map(|_| Vec::new()));
    for round in 1..=rounds {
        eprintln!("round {round} of {rounds}");
        cluster_rates.push(cluster_rate(tempfile::tempdir_in(root)?.path(), length, in_flight)?);
        for (rates, (_, batch_size, syncs)) in engine_rates.iter_mut().zip(engine_setups) {
            rates.push(engine_rate(tempfile::tempdir_in(root)?.path(), length, batch_size, syncs)?);
        }
    }
    let cluster = median(cluster_rates);
    println!("{:48} {cluster:7} writes/s", "Cluster");
    for (rate, (setup, ..)) in engine_rates.map(median).into_iter().zip(engine_setups) {
        println!("engine alone, {setup:34} {rate:7} writes/s (Cluster: {:.2} times)", cluster as f64 / rate as f64);
    }
    Ok(())
}

/// Returns the writes per second of one round.
fn cluster_rate(directory: &Path, length: Duration, in_flight: u32) -> Result<u64> {
    let cluster = open(directory, 1, PARTITIONS)?.remove(0);
    let start = Instant::now();
    let writer = async |first: u32| {
        let mut writes = 0;
        while start.elapsed() < length {
            cluster.propose(spread(first + writes * in_flight), put()).await?;
            writes += 1;
        }
        Result::Ok(writes)
    };
    let writes =
        futures_lite::future::block_on(join_all((0..in_flight).map(writer))).into_iter().sum::<Result<u32>>()?;
    let rate = (f64::from(writes) / start.elapsed().as_secs_f64()) as u64;
    cluster.shutdown()?;
    Ok(rate)
}

/// Returns the writes per second of one round.
fn engine_rate(directory: &Path, length: Duration, batch_size: u32, syncs: bool) -> Result<u64> {
    let store = store::open(directory)?;
    let (start, mut writes, range) = (Instant::now(), 0, KeyRange::default());
    while start.elapsed() < length {
        let mut batch = store.begin()?;
        (writes..writes + batch_size)
            .try_for_each(|number| batch.apply(Request::new(&spread(number), &put(), &range)).map(drop))?;
        batch.commit(&[])?;
        if syncs {
            store.sync()?;
        }
        writes += batch_size;
    }
    let rate = (f64::from(writes) / start.elapsed().as_secs_f64()) as u64;
    // The next round must not pay for these writes.
    store.sync()?;
    Ok(rate)
}

/// Maps consecutive numbers to keys in different partitions.
fn spread(number: u32) -> Bytes {
    key(number.wrapping_mul(2_654_435_761) % (PARTITIONS * KEYS_PER_PARTITION))
}

fn catalog(root: &Path, nodes: usize, partitions: u32) -> Result<()> {
    let large = open(&root.join("large"), nodes, partitions)?;
    let cpu = || Duration::try_from(clock_gettime(ClockId::ProcessCPUTime));
    // The first review of the catalog follows its last change, after a pause that grows with its size.
    let settle = Duration::from_secs(10) + Duration::from_millis(partitions.into());
    eprintln!("waiting {settle:?} for the background work to end");
    std::thread::sleep(settle);
    let (before, window) = (cpu()?, Duration::from_secs(10));
    std::thread::sleep(window);
    let percent = (cpu()? - before).div_duration_f64(window) * 100.0;
    println!(
        "idle CPU with {partitions} partitions: {percent:.2} % of a core, {:.2} % per node",
        percent / nodes as f64
    );
    let small = open(&root.join("small"), nodes, 100)?;
    let mut times = [Vec::new(), Vec::new()];
    for split in 0..SPLITS {
        for (times, cluster) in times.iter_mut().zip([&small[0], &large[0]]) {
            let at = split * KEYS_PER_PARTITION + 1;
            times.push(timed(|| Ok((split_at(cluster, at)?, cluster.propose(key(at), put()).wait()?)))?);
            std::thread::sleep(Duration::from_millis(50));
        }
    }
    let [small, large] = times.map(median);
    println!("split and first write with 100 partitions: {small:.2?}");
    println!(
        "split and first write with {partitions} partitions: {large:.2?} ({:.2} times)",
        large.div_duration_f64(small)
    );
    Ok(())
}

fn open(root: &Path, nodes: usize, partitions: u32) -> Result<Vec<Cluster>> {
    start_nodes(root, nodes, partitions, |id, builder, config| {
        Ok(Cluster::open(builder, config, store::open(&root.join(format!("data-{id}")))?)?)
    })
}

/// Starts a cluster in this process, and waits until every partition has a leader and has been measured.
fn start_nodes(
    root: &Path,
    nodes: usize,
    partitions: u32,
    mut open: impl FnMut(NodeId, NodeBuilder, ClusterConfig) -> Result<Cluster>,
) -> Result<Vec<Cluster>> {
    let (addresses, _reservations) = reserve_addresses(nodes)?;
    let mut config =
        ClusterConfig::new((1..).map(NodeId).zip(addresses).map(|(id, address)| NodeSpec::new(id, address)));
    config.initial_splits = (1..partitions).map(|partition| key(partition * KEYS_PER_PARTITION)).collect();
    config.merge_bytes = 0;
    let open = |node: &NodeSpec| open(node.id, builder_of(root, node), config.clone());
    let clusters = config.initial_nodes.iter().map(open).collect::<Result<Vec<_>>>()?;
    loop {
        let ready = clusters[0]
            .status()
            .wait()
            .map_or(0, |status| status.partitions.iter().filter(|listed| listed.usage.is_some()).count());
        eprintln!("{ready} of {partitions} partitions are ready");
        if ready == partitions as usize {
            return Ok(clusters);
        }
        std::thread::sleep(Duration::from_secs(1));
    }
}

fn builder_of(root: &Path, node: &NodeSpec) -> NodeBuilder {
    Node::builder(node.id, root.join(format!("log-{}", node.id))).listen(node.address).pin(false)
}

fn split_at(cluster: &Cluster, number: u32) -> Result<()> {
    Ok(cluster.split(&cluster.route(&key(number)).ok_or("the partition is unknown")?, key(number)).wait().map(drop)?)
}

fn key(number: u32) -> Bytes {
    Bytes::copy_from_slice(&number.to_be_bytes())
}

/// The command that stores a value of 128 bytes.
fn put() -> Bytes {
    Bytes::from_static(&[command::PUT; 129])
}

fn timed<T>(action: impl FnOnce() -> Result<T>) -> Result<Duration> {
    let start = Instant::now();
    action().map(|_| start.elapsed())
}

fn median<T: Ord>(mut values: Vec<T>) -> T {
    values.sort_unstable();
    values.swap_remove(values.len() / 2)
}
