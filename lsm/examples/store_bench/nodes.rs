//! The subjects that measure whole nodes with default settings, at sizes beyond one partition.

use crate::{BATCH_WRITES, PAIR_BYTES, Result, noise, open, process_figure};
use raftyard_cluster::{Cluster, ClusterConfig, ClusterStatus, NodeCondition, NodeSpec};
use raftyard_lsm::LsmStore;
use raftyard_node::{Bytes, Node, NodeId};
use std::collections::VecDeque;
use std::io;
use std::net::TcpListener;
use std::ops::Range;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{OnceLock, mpsc};
use std::time::{Duration, Instant};
use xxhash_rust::xxh3::xxh3_128;

pub(crate) const PARTITIONS: u64 = 48;
const MANY_PARTITIONS: u64 = 10_000;
/// A bulk load prints its figures for this many periods.
const PERIODS: u64 = 10;
const STATUS_INTERVAL: Duration = Duration::from_millis(500);
const MEMORY_INTERVAL: Duration = Duration::from_millis(50);
const SETTLING_TIMEOUT: Duration = Duration::from_secs(1800);
const MIB: f64 = (1 << 20) as f64;

/// Writes new scattered keys at full speed. The last period is compared with the first.
pub(crate) fn bulk(root: &Path, pairs: u64) -> Result<()> {
    let cluster = start_alone(root, open(root)?, PARTITIONS)?;
    let is_done = AtomicBool::new(false);
    let (sampler, samples) = mpsc::channel();

    let (periods, verdicts) = std::thread::scope(|scope| {
        let watcher = scope.spawn(|| count_verdicts(&cluster, &is_done));
        scope.spawn(|| sample_memory(&sampler, &is_done));

        let periods = (0..PERIODS).map(|period| {
            let load = write(&cluster, pairs * period / PERIODS..pairs * (period + 1) / PERIODS, 1024)?;
            let memory_mib = median(samples.try_iter().collect())?;

            let gib = (pairs * (period + 1) / PERIODS * PAIR_BYTES) as f64 / MIB / 1024.0;
            eprintln!("{gib:.1} GiB: {:.0} per second, {:.0?} at most, {memory_mib:.0} MiB", load.rate, load.longest);
            Ok((load, memory_mib))
        });
        let periods = periods.collect::<Result<Vec<_>>>();

        is_done.store(true, Ordering::Relaxed);
        (periods, watcher.join().expect("the watcher does not panic"))
    });

    let periods = periods?;
    let [(first, first_mib), .., (last, last_mib)] = &periods[..] else { unreachable!("there are several periods") };
    let longest = periods.iter().map(|(load, _)| load.longest).max().unwrap_or_default();

    println!("bulk_longest_ms {}", longest.as_millis());
    println!("bulk_verdicts {verdicts}");
    println!("bulk_rate_ratio {:.2}", last.rate / first.rate);
    println!("bulk_memory_ratio {:.2}", last_mib / first_mib);
    Ok(cluster.shutdown()?)
}

/// Compares the rates of scattered writes of 128 bytes.
pub(crate) fn partitions(root: &Path, pairs: u64) -> Result<()> {
    let mut rates = Vec::new();

    for count in [PARTITIONS, MANY_PARTITIONS] {
        eprintln!("writing to {count} partitions");
        let root = tempfile::tempdir_in(root)?;
        let cluster = start_alone(root.path(), open(root.path())?, count)?;

        let rate = write(&cluster, 0..8 * pairs, 128)?.rate;
        println!("partitions_{count}_per_s {rate:.0}");
        rates.push(rate);
        cluster.shutdown()?;
    }

    println!("partitions_ratio {:.2}", rates[1] / rates[0]);
    Ok(())
}

/// Adds a second node, which receives a replica of each partition. The first node is idle, and writes next to nothing.
pub(crate) fn join(root: &Path, pairs: u64) -> Result<()> {
    let specs = [new_spec(1)?, new_spec(2)?];
    let mut config = ClusterConfig::join([specs[0].address]);
    config.initial_splits = splits(4);
    config.replicas = 2;

    let start = |spec: &NodeSpec| -> Result<Cluster> {
        let root = root.join(spec.id.to_string());
        let builder = Node::builder(spec.id, root.join("log")).listen(spec.address);
        Ok(Cluster::open(builder, config.clone(), open(&root)?)?)
    };
    let [first, second] = [start(&specs[0])?, start(&specs[1])?];
    first.create([specs[0].clone()]).wait()?;

    eprintln!("writing {pairs} pairs");
    write(&first, 0..pairs, 1024)?;
    let before = wait_for_quiet_disk()?;

    eprintln!("adding a node");
    first.add_node(specs[1].clone()).wait()?;
    wait_for_status(&first, |status| status.is_settled && status.nodes[1].replicas >= status.partitions.len())?;

    println!("join_written_ratio {:.2}", (wait_for_quiet_disk()? - before) / (pairs * PAIR_BYTES) as f64);
    second.shutdown()?;
    Ok(first.shutdown()?)
}

/// Puts one new key and deletes one old key per second.
pub(crate) fn trickle(root: &Path, pairs: u64, length: Duration) -> Result<()> {
    let store = LsmStore::open(
        root.join("store"),
        |command, transaction| match command.data.is_empty() {
            true => transaction.delete(command.key).map(|()| Bytes::new()),
            false => transaction.put(command.key, command.data).map(|()| Bytes::new()),
        },
        |_, _| Ok(Bytes::new()),
    )?;
    let cluster = start_alone(root, store, PARTITIONS)?;
    write(&cluster, 0..pairs, 1024)?;
    let before = wait_for_quiet_disk()?;
    let log_before = log_bytes()?;

    let started = Instant::now();
    for second in 0..length.as_secs() {
        if second % 60 == 0 {
            eprintln!("{second} s: {:.1} MiB", (written_bytes()? - before) / MIB);
        }

        cluster.propose(key(pairs + second), noise(b"", 1024)).wait()?;
        cluster.propose(key(second), "").wait()?;
        std::thread::sleep(Duration::from_secs(second + 1).saturating_sub(started.elapsed()));
    }

    let log = log_bytes()? - log_before;
    let per_hour = |bytes: f64| bytes / MIB * 3600.0 / length.as_secs_f64();
    println!("trickle_store_mib_per_hour {:.1}", per_hour(written_bytes()? - before - log));
    println!("trickle_log_mib_per_hour {:.1}", per_hour(log));
    Ok(cluster.shutdown()?)
}

struct Load {
    rate: f64,
    longest: Duration,
}

fn write(cluster: &Cluster, numbers: Range<u64>, value_bytes: u64) -> Result<Load> {
    let values: Vec<Bytes> = (0..65_521_u64).map(|number| noise(&number.to_le_bytes(), value_bytes)).collect();
    let started = Instant::now();

    let mut longest = Duration::ZERO;
    let mut in_flight = VecDeque::new();
    for number in numbers.clone() {
        let value = values[number as usize % values.len()].clone();
        in_flight.push_back((Instant::now(), cluster.propose(key(number), value).start()));

        let kept = if number + 1 == numbers.end { 0 } else { BATCH_WRITES as usize };
        for (sent, request) in in_flight.drain(..in_flight.len().saturating_sub(kept)) {
            request.wait()?;
            longest = longest.max(sent.elapsed());
        }
    }

    Ok(Load { rate: (numbers.end - numbers.start) as f64 / started.elapsed().as_secs_f64(), longest })
}

pub(crate) fn start_alone(root: &Path, store: LsmStore, partitions: u64) -> Result<Cluster> {
    let cluster = open_alone(root, store, partitions)?;
    wait_for_status(&cluster, |status| status.is_settled)?;
    Ok(cluster)
}

/// Only one such node runs at a time. All of them have the same address, so a restart does not change it.
pub(crate) fn open_alone(root: &Path, store: LsmStore, partitions: u64) -> Result<Cluster> {
    static SPEC: OnceLock<NodeSpec> = OnceLock::new();
    let unused = new_spec(1)?;
    let spec = SPEC.get_or_init(|| unused).clone();
    let builder = Node::builder(spec.id, root.join("log")).listen(spec.address);

    let mut config = ClusterConfig::new([spec]);
    config.initial_splits = splits(partitions);
    config.replicas = 1;

    Ok(Cluster::open(builder, config, store)?)
}

pub(crate) fn new_spec(id: u64) -> io::Result<NodeSpec> {
    Ok(NodeSpec::new(NodeId(id), TcpListener::bind("127.0.0.1:0")?.local_addr()?))
}

pub(crate) fn splits(partitions: u64) -> Vec<Bytes> {
    (1..partitions).map(|number| (u64::MAX / partitions * number).to_be_bytes().to_vec().into()).collect()
}

pub(crate) fn key(number: u64) -> Bytes {
    xxh3_128(&number.to_le_bytes()).to_be_bytes().to_vec().into()
}

/// Returns the number of statuses in which the node was down or had a fault. A busy node has none.
fn count_verdicts(cluster: &Cluster, is_done: &AtomicBool) -> usize {
    let mut count = 0;

    while !is_done.load(Ordering::Relaxed) {
        let verdict = match cluster.status().wait().map(|mut status| status.nodes.remove(0)) {
            Ok(node) if !node.is_down && (node.condition == NodeCondition::Healthy || node.condition.is_busy()) => None,
            Ok(node) => Some(format!("{:?} {}", node.condition, node.problem.unwrap_or_default())),
            Err(error) => Some(error.to_string()),
        };

        verdict.iter().for_each(|verdict| eprintln!("verdict: {verdict}"));
        count += usize::from(verdict.is_some());
        std::thread::sleep(STATUS_INTERVAL);
    }
    count
}

/// Sends the resident size in MiB at intervals. It varies from second to second, so one sample would say little.
fn sample_memory(samples: &mpsc::Sender<f64>, is_done: &AtomicBool) {
    while !is_done.load(Ordering::Relaxed)
        && let Ok(kib) = process_figure("self/status", "VmRSS:")
        && samples.send(kib / 1024.0).is_ok()
    {
        std::thread::sleep(MEMORY_INTERVAL);
    }
}

fn median(mut samples: Vec<f64>) -> Result<f64> {
    samples.sort_by(f64::total_cmp);
    Ok(*samples.get(samples.len() / 2).ok_or("a period was too short for a sample; raise --mib")?)
}

pub(crate) fn wait_for_status(cluster: &Cluster, is_reached: impl Fn(&ClusterStatus) -> bool) -> Result<()> {
    let started = Instant::now();

    while !cluster.status().wait().is_ok_and(|status| is_reached(&status)) {
        if started.elapsed() > SETTLING_TIMEOUT {
            return Err("the cluster has not settled".into());
        }
        std::thread::sleep(STATUS_INTERVAL);
    }
    Ok(())
}

/// Waits for the background work, and returns the bytes that the process has written.
fn wait_for_quiet_disk() -> Result<f64> {
    let mut before = written_bytes()?;

    loop {
        std::thread::sleep(Duration::from_secs(12));
        let after = written_bytes()?;
        if after - std::mem::replace(&mut before, after) < MIB {
            return Ok(after);
        }
    }
}

fn written_bytes() -> Result<f64> {
    process_figure("self/io", "write_bytes:")
}

/// Returns the bytes that the cores of node 1 have written.
fn log_bytes() -> Result<f64> {
    let mut bytes = 0.0;

    for thread in std::fs::read_dir("/proc/self/task")? {
        let thread = format!("self/task/{}", thread?.file_name().display());
        if std::fs::read_to_string(format!("/proc/{thread}/comm")).is_ok_and(|name| name.starts_with("raftyard-1-")) {
            bytes += process_figure(&format!("{thread}/io"), "write_bytes:")?;
        }
    }
    Ok(bytes)
}
