//! Measures the store, and prints one line `name value` for each figure. The subject `records` prints JSON.

mod features;
mod nodes;
mod records;

use clap::{Parser, ValueEnum};
use futures_util::future::join_all;
use raftyard_cluster::{Cluster, ClusterConfig, KeyRange, NodeSpec, PartitionStore, RecordChange, Request};
use raftyard_lsm::LsmStore;
use raftyard_node::{Bytes, Node, NodeId};
use std::error::Error;
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Write};
use std::net::TcpListener;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::time::{Duration, Instant};
use xxhash_rust::xxh3::xxh3_64_with_seed;

type Result<T> = std::result::Result<T, Box<dyn Error>>;

const PAIR_BYTES: u64 = 16 + 1024;
const CHUNK_BYTES: usize = 1 << 20;
const BATCH_WRITES: u64 = 1024;
const ROUNDS: usize = 3;
const THROUGHPUT_KEYS: u64 = 1_000_000;
const FREEING_TIMEOUT: Duration = Duration::from_secs(60);
/// The first bytes of the keys in the measured partition, and in its neighbour.
const PARTITION: &str = "p";
const NEIGHBOUR: &str = "q";

#[derive(Parser)]
#[command(version, about = "Measures the ready-made store")]
struct Arguments {
    /// The directory for temporary data
    #[arg(long, alias = "data-dir")]
    dir: PathBuf,
    /// The size of the data, which the first four subjects keep in one partition
    #[arg(long, default_value_t = 256, value_parser = clap::value_parser!(u64).range(1..=65_536))]
    mib: u64,
    /// The length of each round of the throughput, of each rate of a feature, or of the trickle
    #[arg(long, default_value_t = 2.0)]
    seconds: f64,
    /// What to measure
    #[arg(default_values = ["transfer", "measure", "space", "throughput"])]
    subjects: Vec<Subject>,
    /// Run only this half of a transfer, on the data in the directory
    #[arg(long, hide = true)]
    half: Option<Half>,
    #[command(flatten)]
    records: records::Options,
}

#[derive(Clone, Copy, ValueEnum)]
enum Subject {
    Transfer,
    Measure,
    Space,
    Throughput,
    Bulk,
    Partitions,
    Join,
    Trickle,
    Records,
    Features,
    Backup,
}

#[derive(Clone, Copy, ValueEnum)]
enum Half {
    Send,
    Install,
}

fn main() -> ExitCode {
    run().inspect_err(|error| eprintln!("error: {error}")).map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS)
}

fn run() -> Result<()> {
    let Arguments { dir, mib, seconds, subjects, half, records } = Arguments::parse();
    match half {
        Some(Half::Send) => return send(&dir),
        Some(Half::Install) => return install(&dir),
        None => fs::create_dir_all(&dir)?,
    }

    let pairs = (mib << 20) / PAIR_BYTES;
    for subject in subjects {
        let root = tempfile::tempdir_in(&dir)?;

        match subject {
            Subject::Transfer => transfer(root.path(), pairs)?,
            Subject::Measure => measure(root.path(), pairs)?,
            Subject::Space => space(root.path(), pairs)?,
            Subject::Throughput => throughput(root.path(), Duration::try_from_secs_f64(seconds)?)?,
            Subject::Bulk => nodes::bulk(root.path(), pairs)?,
            Subject::Partitions => nodes::partitions(root.path(), pairs)?,
            Subject::Join => nodes::join(root.path(), pairs)?,
            Subject::Trickle => nodes::trickle(root.path(), pairs, Duration::try_from_secs_f64(seconds)?)?,
            Subject::Records => records::measure(root.path(), &records)?,
            Subject::Features => features::measure(root.path(), pairs, Duration::try_from_secs_f64(seconds)?)?,
            Subject::Backup => features::backup(root.path(), pairs)?,
        }
    }

    Ok(())
}

/// Each half runs in a new process, whose allocator has no freed memory that would hide the growth.
fn transfer(root: &Path, pairs: u64) -> Result<()> {
    fill(&open(root)?, PARTITION, pairs)?;

    for half in ["send", "install"] {
        let status = Command::new(std::env::current_exe()?).args(["--half", half, "--dir"]).arg(root).status()?;
        if !status.success() {
            return Err(format!("cannot {half} the partition").into());
        }
    }

    Ok(())
}

fn send(root: &Path) -> Result<()> {
    let store = open(root)?;
    let mut file = File::create(root.join("snapshot"))?;
    let before_kib = process_figure("self/status", "VmRSS:")?;

    let mut source = store.snapshot(&partition())?;
    while let Some(chunk) = source.next(CHUNK_BYTES)? {
        file.write_all(&chunk)?;
    }

    println!("send_mib {:.1}", (process_figure("self/status", "VmHWM:")? - before_kib) / 1024.0);
    Ok(file.sync_all()?)
}

fn install(root: &Path) -> Result<()> {
    let store = open(root)?;
    let mut file = BufReader::with_capacity(CHUNK_BYTES, File::open(root.join("snapshot"))?);
    let before_kib = process_figure("self/status", "VmRSS:")?;

    let started = Instant::now();
    let mut sink = store.restore(&partition())?;
    while !file.fill_buf()?.is_empty() {
        sink.write(file.buffer())?;
        file.consume(CHUNK_BYTES);
    }
    fill(&store, NEIGHBOUR, 4 * BATCH_WRITES)?;

    let finishing = Instant::now();
    sink.finish(&partition(), &[record()])?;
    let finish = finishing.elapsed();
    store.sync()?;

    println!("install_mib {:.1}", (process_figure("self/status", "VmHWM:")? - before_kib) / 1024.0);
    println!("install_s {:.2}", started.elapsed().as_secs_f64());
    println!("finish_ms {:.2}", finish.as_secs_f64() * 1000.0);
    Ok(())
}

/// A quarter of the pairs is overwritten, and the store is reopened to empty its cache.
fn measure(root: &Path, pairs: u64) -> Result<()> {
    fill(&open(root)?, PARTITION, pairs)?;
    fill(&open(root)?, PARTITION, pairs / 4)?;
    let store = open(root)?;

    let before = process_figure("thread-self/io", "rchar:")?;
    let size = store.measure(&partition())?;
    let read = process_figure("thread-self/io", "rchar:")? - before;

    let truth = (pairs * PAIR_BYTES) as f64;
    println!("measure_read_percent {:.2}", read / truth * 100.0);
    println!("measure_error_percent {:.1}", (size.bytes as f64 - truth).abs() / truth * 100.0);
    Ok(())
}

/// The partition shares its tables with a neighbour of the same size, which stays.
fn space(root: &Path, pairs: u64) -> Result<()> {
    eprintln!("writing two partitions");
    let store = open(root)?;
    let keys = (0..pairs).flat_map(|number| [PARTITION, NEIGHBOUR].map(|prefix| key(prefix, number, pairs)));
    write_large(&store, keys)?;
    store.sync()?;

    let mut batch = store.begin()?;
    batch.clear(&partition())?;
    batch.commit(&[record()])?;

    // Everything but the neighbour's pairs counts as not freed.
    let size = (pairs * PAIR_BYTES) as f64;
    let started = Instant::now();
    let mut freed_percent = 0.0;
    while freed_percent < 80.0 && started.elapsed() < FREEING_TIMEOUT {
        std::thread::sleep(Duration::from_millis(100));
        freed_percent = (2.0 - disk_usage(root) as f64 / size) * 100.0;
    }

    println!("freed_percent {freed_percent:.1}");
    println!("freed_s {:.1}", started.elapsed().as_secs_f64());
    Ok(())
}

fn throughput(root: &Path, length: Duration) -> Result<()> {
    let values: Vec<Bytes> = (0..BATCH_WRITES).map(|number| noise(&number.to_le_bytes(), 128)).collect();
    let pair = |number| (key(PARTITION, number, THROUGHPUT_KEYS), values[number as usize % values.len()].clone());

    let mut engine_rates = Vec::new();
    let mut node_rates = Vec::new();
    for round in 1..=ROUNDS {
        eprintln!("round {round} of {ROUNDS}");
        engine_rates.push(engine_rate(tempfile::tempdir_in(root)?.path(), length, pair)?);
        node_rates.push(node_rate(tempfile::tempdir_in(root)?.path(), length, pair)?);
    }

    let [engine, node] = [engine_rates, node_rates].map(|mut rates| {
        rates.sort_by(f64::total_cmp);
        rates[ROUNDS / 2]
    });
    println!("engine_per_s {engine:.0}");
    println!("node_per_s {node:.0}");
    println!("throughput_ratio {:.2}", node / engine);
    Ok(())
}

fn engine_rate(root: &Path, length: Duration, pair: impl Fn(u64) -> (Bytes, Bytes)) -> Result<f64> {
    let store = open(root)?;

    let started = Instant::now();
    let mut writes = 0;
    while started.elapsed() < length {
        write(&store, (writes..writes + BATCH_WRITES).map(&pair))?;
        store.sync()?;
        writes += BATCH_WRITES;
    }

    Ok(writes as f64 / started.elapsed().as_secs_f64())
}

fn node_rate(root: &Path, length: Duration, pair: impl Fn(u64) -> (Bytes, Bytes)) -> Result<f64> {
    let address = TcpListener::bind("127.0.0.1:0")?.local_addr()?;
    let builder = Node::builder(NodeId(1), root.join("log")).listen(address);
    let cluster = Cluster::open(builder, ClusterConfig::new([NodeSpec::new(NodeId(1), address)]), open(root)?)?;
    cluster.propose(NEIGHBOUR, "").wait()?;

    let started = Instant::now();
    let writer = async |first: u64| {
        let mut writes = 0;
        while started.elapsed() < length {
            let (key, value) = pair(first + writes * BATCH_WRITES);
            cluster.propose(key, value).await?;
            writes += 1;
        }
        Ok(writes)
    };
    let counts = futures_lite::future::block_on(join_all((0..BATCH_WRITES).map(writer)));
    let rate = counts.into_iter().sum::<Result<u64>>()? as f64 / started.elapsed().as_secs_f64();

    cluster.shutdown()?;
    Ok(rate)
}

fn open(root: &Path) -> io::Result<LsmStore> {
    LsmStore::open(
        root.join("store"),
        |command, transaction| transaction.put(command.key, command.data).map(|()| Bytes::new()),
        |query, view| Ok(view.get(query.key)?.unwrap_or_default()),
    )
}

fn fill(store: &LsmStore, prefix: &str, pairs: u64) -> io::Result<()> {
    eprintln!("writing {pairs} pairs");
    write_large(store, (0..pairs).map(|number| key(prefix, number, pairs)))
}

fn write_large(store: &LsmStore, keys: impl Iterator<Item = Bytes>) -> io::Result<()> {
    let mut pairs = keys.map(|key| (key.clone(), noise(&key, 1024))).peekable();
    while pairs.peek().is_some() {
        write(store, pairs.by_ref().take(BATCH_WRITES as usize))?;
    }

    Ok(())
}

fn write(store: &LsmStore, pairs: impl Iterator<Item = (Bytes, Bytes)>) -> io::Result<()> {
    let mut batch = store.begin()?;
    for (key, value) in pairs {
        batch.apply(Request::new(&key, &value, &KeyRange::default()))?;
    }

    batch.commit(&[record()])
}

fn record() -> RecordChange {
    RecordChange { key: "record".into(), value: Some("position".into()) }
}

fn partition() -> KeyRange {
    KeyRange::with_prefix(PARTITION)
}

/// Maps consecutive numbers to `count` keys in a scattered order.
fn key(prefix: &str, number: u64, count: u64) -> Bytes {
    format!("{prefix}{:015}", number % count * 2_654_435_761 % count).into()
}

fn noise(seed: &[u8], length: u64) -> Bytes {
    (0..length / 8).flat_map(|index| xxh3_64_with_seed(seed, index).to_le_bytes()).collect()
}

fn process_figure(file: &str, label: &str) -> Result<f64> {
    let text = fs::read_to_string(format!("/proc/{file}"))?;
    let figure = text.split_whitespace().skip_while(|word| *word != label).nth(1);

    Ok(figure.ok_or_else(|| format!("the kernel does not report {label}"))?.parse()?)
}

fn disk_usage(path: &Path) -> u64 {
    match fs::read_dir(path) {
        Ok(entries) => entries.flatten().map(|entry| disk_usage(&entry.path())).sum(),
        Err(_) => path.metadata().map_or(0, |metadata| metadata.blocks() * 512),
    }
}
