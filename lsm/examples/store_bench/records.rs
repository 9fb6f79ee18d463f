//! Raftyard's side of the comparison with dragonboat on Pebble. Three nodes with default settings read and replace
//! random records. The flags, the records and the reports are like those of the programs in `benches/rivals`.

use crate::nodes::{new_spec, splits, wait_for_status};
use crate::{BATCH_WRITES, Result, open};
use clap::{Args, value_parser};
use raftyard_cluster::{Cluster, ClusterConfig, Operation, RequestError};
use raftyard_node::{Bytes, Node};
use std::collections::VecDeque;
use std::path::Path;
use std::time::{Duration, Instant};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

const VALUE_BYTES: usize = 128;
/// The rest of a value is a checksum of these bytes and of the record's number.
const PAYLOAD_BYTES: usize = VALUE_BYTES - size_of::<u64>();
/// The unit of the CPU times in `/proc`.
const TICK: Duration = Duration::from_millis(10);

#[derive(Args)]
#[command(next_help_heading = "Options of the subject `records`")]
pub(crate) struct Options {
    /// The number of records, which are written before the first window
    #[arg(long, default_value_t = 200_000, value_parser = value_parser!(u64).range(1..))]
    records: u64,
    /// The number of partitions
    #[arg(long, default_value_t = 48, value_parser = value_parser!(u64).range(1..))]
    groups: u64,
    /// The percentage of operations that are linearizable reads
    #[arg(long, default_value_t = 0, value_parser = value_parser!(u64).range(..=100))]
    reads: u64,
    /// The operations in flight. Each number of a list such as 1,1024 gets one window
    #[arg(long, default_value = "1024", value_delimiter = ',', value_parser = value_parser!(u64).range(1..))]
    concurrency: Vec<u64>,
    /// The length of the load before each window
    #[arg(long, default_value_t = 1000)]
    warmup_ms: u64,
    /// The length of each window
    #[arg(long, default_value_t = 5000)]
    duration_ms: u64,
}

/// Prints one line of JSON for each window. A failed request or a wrong value fails the whole run.
pub(crate) fn measure(root: &Path, options: &Options) -> Result<()> {
    let nodes = start_nodes(root, options.groups)?;
    let mut client = Client { nodes: &nodes, options, in_flight: VecDeque::new(), draws: 0 };

    eprintln!("writing {} records", options.records);
    for record in 0..options.records {
        client.send(record, false);
        client.complete_until(BATCH_WRITES)?;
    }

    for &concurrency in &options.concurrency {
        client.complete_until(0)?;
        client.run(concurrency, Duration::from_millis(options.warmup_ms))?;

        let started = Instant::now();
        let cpu_before = cpu_time()?;
        let latencies = client.run(concurrency, Duration::from_millis(options.duration_ms))?;
        report(latencies, started.elapsed(), cpu_time()? - cpu_before)?;
    }

    client.complete_until(0)?;
    Ok(nodes.into_iter().try_for_each(Cluster::shutdown)?)
}

fn start_nodes(root: &Path, partitions: u64) -> Result<Vec<Cluster>> {
    let specs = [new_spec(1)?, new_spec(2)?, new_spec(3)?];
    let mut config = ClusterConfig::new(specs.clone());
    config.initial_splits = splits(partitions);

    let mut nodes = Vec::new();
    for spec in specs {
        let root = root.join(spec.id.to_string());
        let builder = Node::builder(spec.id, root.join("log")).listen(spec.address);
        nodes.push(Cluster::open(builder, config.clone(), open(&root)?)?);
    }

    wait_for_status(&nodes[0], |status| status.is_settled)?;
    Ok(nodes)
}

/// Sends each request to the node of its leader, and collects the responses in the order of the requests.
struct Client<'a> {
    nodes: &'a [Cluster],
    options: &'a Options,
    in_flight: VecDeque<Pending>,
    draws: u64,
}

struct Pending {
    record: u64,
    is_read: bool,
    sent_at: Instant,
    response: Operation<std::result::Result<Bytes, RequestError>>,
}

impl Client<'_> {
    /// Returns the latencies of the operations that have completed. The others stay in flight.
    fn run(&mut self, concurrency: u64, length: Duration) -> Result<Vec<Duration>> {
        let started = Instant::now();
        let mut latencies = Vec::new();

        while started.elapsed() < length {
            let record = self.random() % self.options.records;
            let is_read = self.random() % 100 < self.options.reads;
            self.send(record, is_read);

            if self.in_flight.len() as u64 >= concurrency {
                latencies.push(self.complete_oldest()?);
            }
        }

        Ok(latencies)
    }

    fn send(&mut self, record: u64, is_read: bool) {
        let key = [xxh3_64(&record.to_le_bytes()).to_be_bytes(), record.to_be_bytes()].concat();
        let sent_at = Instant::now();

        let leader = self.nodes[0].leader_of(&key).map_or(0, |id| id.0 as usize - 1);
        let node = &self.nodes[leader];
        let request = if is_read { node.read(key, "") } else { node.propose(key, self.new_value(record)) };

        self.in_flight.push_back(Pending { record, is_read, sent_at, response: request.start() });
    }

    fn complete_until(&mut self, in_flight_max: u64) -> Result<()> {
        while self.in_flight.len() as u64 > in_flight_max {
            self.complete_oldest()?;
        }

        Ok(())
    }

    /// Returns the operation's latency.
    fn complete_oldest(&mut self) -> Result<Duration> {
        let Pending { record, is_read, sent_at, response } = self.in_flight.pop_front().expect("a request is pending");
        let value = response.wait()?;

        if is_read && !is_value_of(record, &value) {
            return Err(format!("a read of record {record} returned a wrong value of {} bytes", value.len()).into());
        }
        Ok(sent_at.elapsed())
    }

    fn new_value(&mut self, record: u64) -> Vec<u8> {
        let mut value = Vec::with_capacity(VALUE_BYTES);
        while value.len() < PAYLOAD_BYTES {
            value.extend(self.random().to_le_bytes());
        }

        value.extend(checksum(record, &value));
        value
    }

    fn random(&mut self) -> u64 {
        self.draws += 1;
        xxh3_64(&self.draws.to_le_bytes())
    }
}

fn is_value_of(record: u64, value: &[u8]) -> bool {
    value.split_at_checked(PAYLOAD_BYTES).is_some_and(|(payload, rest)| rest == checksum(record, payload))
}

fn checksum(record: u64, payload: &[u8]) -> [u8; 8] {
    xxh3_64_with_seed(payload, record).to_le_bytes()
}

fn report(mut latencies: Vec<Duration>, elapsed: Duration, cpu: Duration) -> Result<()> {
    if latencies.is_empty() {
        return Err("no operation completed within the window; raise --duration-ms".into());
    }

    latencies.sort_unstable();
    let count = latencies.len();
    let [p50, p99] = [50, 99].map(|percent| latencies[count * percent / 100].as_secs_f64() * 1e6);
    let rate = count as f64 / elapsed.as_secs_f64();
    let cpu_us = cpu.as_secs_f64() * 1e6 / count as f64;

    let latency = format!(r#"{{"p50":{p50:.1},"p99":{p99:.1}}}"#);
    println!(r#"{{"throughput_ops_per_s":{rate:.1},"cpu_us_per_op":{cpu_us:.2},"latency_us":{latency},"unknown":0}}"#);
    Ok(())
}

/// Returns the user and system time of this process.
fn cpu_time() -> Result<Duration> {
    let stat = std::fs::read_to_string("/proc/self/stat")?;
    let (_, after_name) = stat.rsplit_once(')').ok_or("/proc/self/stat has no program name")?;

    let times = after_name.split_whitespace().skip(11).take(2);
    times.map(|ticks| Ok(TICK * ticks.parse()?)).sum()
}
