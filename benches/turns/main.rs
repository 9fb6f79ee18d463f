//! Measures the cost of a write in the cores of three nodes only. There are no sockets, system calls or other threads, and the
//! disk discards writes. The results are more stable than those of a full cluster, and slow profilers such as cachegrind can
//! run it.
//! `cargo run --release -p raftyard-benches --bin turns -- --help`

mod nodes;
mod nothing;
mod partitions;

use asyncband::oneshot;
use bytes::Bytes;
use clap::{Parser, ValueEnum};
use nodes::Nodes;
use nothing::Nothing;
use partitions::Partitions;
use raftyard_benches::count::Count;
use raftyard_raft::GroupId;
use raftyard_runtime::engine::ApplyThreads;
use raftyard_runtime::request::{Applied, ProposeError, Request};
use raftyard_testkit::Rng;
use std::error::Error;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

/// Number of heartbeats after which the timeouts of the last proposals have expired.
const HEARTBEATS_UNTIL_IDLE: u32 = 100;

/// Measures the cost of a write in the cores of three nodes, without system calls
#[derive(Clone, Debug, Parser)]
#[command(name = "turns")]
struct Options {
    /// How the writes reach the application
    #[arg(long, value_enum, default_value_t = Path::Machine)]
    path: Path,
    /// Raft groups, each with a replica on all three nodes
    #[arg(long, value_name = "N", value_delimiter = ',', default_value = "1,64,1000,10000", value_parser = clap::value_parser!(u64).range(1..=1_000_000))]
    groups: Vec<u64>,
    /// Number of writes in flight
    #[arg(long, value_name = "N", default_value_t = 64, value_parser = clap::value_parser!(u64).range(1..=4096))]
    concurrency: u64,
    /// Writes for each number of groups
    #[arg(long, value_name = "N", default_value_t = 200_000, value_parser = clap::value_parser!(u64).range(1..))]
    writes: u64,
    /// Size of each value
    #[arg(long, value_name = "BYTES", default_value_t = 128, value_parser = clap::value_parser!(u64).range(0..=65_536))]
    value_bytes: u64,
    /// Simulated duration of a turn; longer turns mean fewer writes between two heartbeats
    #[arg(long, value_name = "US", default_value_t = 280, value_parser = clap::value_parser!(u64).range(1..=10_000))]
    turn_us: u64,
    /// Number of heartbeat intervals for which the groups stay idle after the writes
    #[arg(long, value_name = "N", default_value_t = 0)]
    heartbeats: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Path {
    /// A `StateMachine` per group
    Machine,
    /// A `Store` per node
    Store,
    /// A `Cluster`; each write goes to its leader's node
    Cluster,
    /// A `Cluster`; all writes go to the first node
    Forwarded,
}

/// A closed loop of writes, each to a random group.
struct Load {
    groups: u64,
    concurrency: u64,
    value: Bytes,
}

impl Load {
    /// Returns an error if a write was rejected because the load exceeds the cores' limits.
    fn run_on_groups(&self, nodes: &mut Nodes, writes: u64, random: &mut Rng) -> Result<(), ProposeError> {
        let mut in_flight: Vec<oneshot::Receiver<Result<Applied, ProposeError>>> = Vec::new();
        let mut submitted = 0;
        let mut completed = 0;
        while completed < writes {
            while submitted < writes && submitted - completed < self.concurrency {
                let group = random.below(self.groups) + 1;
                let (reply, receiver) = oneshot::channel();
                let data = Bytes::copy_from_slice(&self.value);
                nodes.send(group, Request::Propose { group: GroupId(group), data, reply });
                in_flight.push(receiver);
                submitted += 1;
            }
            nodes.turn();
            let mut rejection = None;
            in_flight.retain(|receiver| match receiver.try_recv() {
                Ok(outcome) => {
                    rejection = rejection.or(outcome.err());
                    completed += 1;
                    false
                }
                Err(oneshot::TryRecvError::Empty) => true,
                Err(oneshot::TryRecvError::Disconnected) => panic!("a request was dropped without a response"),
            });
            if let Some(rejection) = rejection {
                return Err(rejection);
            }
        }
        Ok(())
    }
}

fn main() -> ExitCode {
    let options = Options::parse();
    println!("{:>10}{:>14}{:>18}{:>20}", "groups", "us per write", "turns per write", "batches per write");
    match options.groups.iter().try_for_each(|groups| run(&options, *groups)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("turns: the load failed; try a lower --groups, --concurrency or --value-bytes: {error}");
            ExitCode::FAILURE
        }
    }
}

fn run(options: &Options, groups: u64) -> Result<(), Box<dyn Error>> {
    let (turn, mut random) = (Duration::from_micros(options.turn_us), Rng::new(1));
    let load = Load { groups, concurrency: options.concurrency, value: vec![7; options.value_bytes as usize].into() };
    let (mut nodes, mut partitions) = match options.path {
        Path::Machine | Path::Store => (open_groups(options.path, groups, turn), None),
        Path::Cluster | Path::Forwarded => {
            let (nodes, partitions) = Partitions::open(groups, turn, options.path == Path::Forwarded)?;
            (nodes, Some(partitions))
        }
    };
    let mut write = |nodes: &mut Nodes, writes| -> Result<(), Box<dyn Error>> {
        match &mut partitions {
            Some(partitions) => Ok(partitions.run(nodes, &load, writes, &mut random)?),
            None => Ok(load.run_on_groups(nodes, writes, &mut random)?),
        }
    };
    write(&mut nodes, options.writes / 10 + 1)?;
    (nodes.turns, nodes.batches) = (0, 0);
    let started = std::time::Instant::now();
    measured_writes(|| write(&mut nodes, options.writes))?;
    let took = started.elapsed().as_secs_f64() * 1e6;
    let each = |count: f64| count / options.writes as f64;
    let (turns, batches) = (each(nodes.turns as f64), each(nodes.batches as f64));
    println!("{groups:>10}{:>14.2}{turns:>18.3}{batches:>20.3}", each(took));
    if options.heartbeats > 0 {
        nodes.run_idle(HEARTBEATS_UNTIL_IDLE);
        measured_heartbeats(&mut nodes, options.heartbeats);
    }
    Ok(())
}

fn open_groups(path: Path, groups: u64, turn: Duration) -> Nodes {
    let mut nodes = Nodes::open(turn, |_| match path {
        Path::Store => Arc::new(ApplyThreads::with_store(0, Arc::new(Nothing))),
        _ => Arc::new(|_: GroupId| Count::default()),
    });
    nodes.create(groups);
    nodes
}

/// `scripts/checks/instructions.sh` counts the instructions inside this function and the next, and finds them by name.
#[inline(never)]
fn measured_writes<T>(writes: impl FnOnce() -> T) -> T {
    std::hint::black_box(writes())
}

#[inline(never)]
fn measured_heartbeats(nodes: &mut Nodes, heartbeats: u32) {
    nodes.run_idle(heartbeats);
    std::hint::black_box(nodes);
}

#[cfg(test)]
mod tests {
    use super::*;
    use raftyard_testkit::allocations::{self, CountingAllocator};

    #[global_allocator]
    static ALLOCATOR: CountingAllocator = CountingAllocator;

    #[test]
    fn cores_do_not_allocate_for_each_write_to_a_busy_group() {
        let (groups, writes, value) = (1000, 30_000, Bytes::from(vec![7; 128]));
        let (mut nodes, mut random) = (open_groups(Path::Machine, groups, Duration::from_micros(50)), Rng::new(1));
        let load = Load { groups, concurrency: 64, value };
        let mut run = || load.run_on_groups(&mut nodes, writes, &mut random).expect("the load is low");
        run();
        // The caller allocates each command and its reply channel. The rest is mostly per turn, or the growth of the log's index.
        let by_cores = allocations::count(run) - 2 * writes as usize;
        assert!(by_cores < writes as usize / 2, "{by_cores} allocations for {writes} writes");
    }
}
