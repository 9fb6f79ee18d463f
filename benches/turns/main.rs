//! Measures the cost of a write in the cores of three nodes only. There are no sockets, system calls or other threads, and the
//! disk discards writes. The results are more stable than those of a full cluster, and slow profilers such as cachegrind can
//! run it.
//! `cargo run --release -p raftyard-benches --bin turns -- --help`

use bytes::Bytes;
use clap::Parser;
use raftyard_benches::count::Count;
use raftyard_raft::{Configuration, GroupId, Instant, LogIndex, Member, NodeId, ReplicaId, Role};
use raftyard_runtime::core::port::{Input, LinkId, Output};
use raftyard_runtime::group::GroupConfig;
use raftyard_runtime::request::{Applied, ProposeError, Request};
use raftyard_runtime::{Core, CoreConfig};
use raftyard_storage::io::{IoId, IoOp, IoOutput, IoResult, WalId};
use raftyard_storage::sim::SimDisk;
use raftyard_storage::wal::{StoreId, Wal, WalConfig};
use raftyard_testkit::Rng;
use rustc_hash::FxHashMap;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

const NODES: u64 = 3;
/// Number of heartbeats after which the timeouts of the last proposals have expired.
const HEARTBEATS_UNTIL_IDLE: u32 = 100;

/// Measures the cost of a write in the cores of three nodes, without system calls
#[derive(Clone, Debug, Parser)]
#[command(name = "turns")]
struct Options {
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

/// A single-core node, and the input that has arrived since its last turn.
struct Node {
    core: Core,
    disk: SimDisk,
    bytes: Vec<(LinkId, Vec<u8>)>,
    written: Vec<(IoId, IoResult)>,
}

struct Cluster {
    now: Instant,
    /// The simulated duration of a turn.
    turn: Duration,
    nodes: Vec<Node>,
    /// The other end of each connection.
    ends: FxHashMap<(usize, LinkId), (usize, LinkId)>,
    accepted: u64,
    turns: u64,
    batches: u64,
}

impl Cluster {
    fn open(turn: Duration) -> Cluster {
        let nodes = (1..=NODES).map(|node| {
            let config = CoreConfig {
                node: NodeId(node),
                store: StoreId(node.into()),
                peers: (1..=NODES).map(NodeId).filter(|peer| *peer != NodeId(node)).collect(),
                ..CoreConfig::default()
            };
            let mut disk = SimDisk::new();
            let (wal, recovered) = Wal::open(&mut disk, WalConfig::new(WalId(0)), node).expect("an empty disk opens");
            let mut load = |wal: &Wal, group| wal.load_snapshot(&mut disk, group);
            let machines = Arc::new(|_: GroupId| Count::default());
            let core = Core::open(config, wal, recovered, machines, &mut load, Instant(0), node);
            Node {
                core: core.expect("an empty log has no groups that could fail to open"),
                disk,
                bytes: Vec::new(),
                written: Vec::new(),
            }
        });
        Cluster {
            now: Instant(0),
            turn,
            nodes: nodes.collect(),
            ends: FxHashMap::default(),
            accepted: 0,
            turns: 0,
            batches: 0,
        }
    }

    /// Runs one turn on every node, with the input that has arrived so far.
    fn turn(&mut self) {
        for index in 0..self.nodes.len() {
            self.turns += 1;
            self.now = self.now.after(self.turn);
            let node = &mut self.nodes[index];
            for (id, result) in node.written.drain(..) {
                node.core.handle(self.now, Input::IoDone { id, result });
            }
            let mut received = std::mem::take(&mut node.bytes);
            for (link, buffer) in received.drain(..) {
                self.nodes[index].core.handle(self.now, Input::Bytes { link, bytes: &buffer });
                if let Some(&(remote, link)) = self.ends.get(&(index, link)) {
                    self.nodes[remote].core.handle(self.now, Input::Sent { link, buffer });
                }
            }
            self.nodes[index].bytes = received;
            let core = &mut self.nodes[index].core;
            if core.next_deadline().is_some_and(|deadline| deadline <= self.now) {
                core.handle(self.now, Input::Deadline);
            }
            core.end_turn();
            while let Some(output) = self.nodes[index].core.poll_output() {
                self.execute_output(index, output);
            }
        }
    }

    fn execute_output(&mut self, index: usize, output: Output) {
        match output {
            Output::Io { id, op: IoOp::Write { buffer, .. } } => {
                self.batches += 1;
                self.nodes[index].written.push((id, Ok(IoOutput::Buffer(buffer))));
            }
            Output::Io { id, op: IoOp::Zero { .. } } => self.nodes[index].written.push((id, Ok(IoOutput::Done))),
            Output::Io { id, op } => {
                let node = &mut self.nodes[index];
                node.disk.submit(id, op);
                let result = node.disk.complete(id);
                node.written.push((id, result));
            }
            Output::Dial { link, node: NodeId(node), .. } => {
                self.accepted += 1;
                let remote = (node as usize - 1, LinkId::accepted(self.accepted));
                self.ends.extend([((index, link), remote), (remote, (index, link))]);
                self.nodes[remote.0].core.handle(self.now, Input::LinkUp(remote.1));
                self.nodes[index].core.handle(self.now, Input::LinkUp(link));
            }
            Output::Send { link, buffer } => {
                let (remote, link) = self.ends[&(index, link)];
                self.nodes[remote].bytes.push((link, buffer));
            }
            Output::Answer(response) => response.deliver(),
            Output::Aggregate { aggregate, .. } => {
                self.nodes[index].core.handle(self.now, Input::Aggregate(aggregate));
            }
            Output::Close(_) | Output::ToCore { .. } | Output::Placed(_) | Output::Event(_) => {}
            Output::Job(_) => unreachable!("the state machines run on their cores"),
            Output::Notice(notice) => panic!("unexpected notice: {notice}"),
        }
    }

    /// Creates groups whose leaders are assigned to the nodes round-robin.
    fn create(&mut self, groups: u64) {
        let members = (1..=NODES).map(|n| Member { replica: ReplicaId(n), node: NodeId(n) });
        let configuration = Configuration::new(members.collect()).expect("distinct nodes");
        let config = |group: u64| GroupConfig {
            group: GroupId(group),
            configuration: configuration.clone(),
            preferred_leader: Some(leader_of(group)),
        };
        for node in &mut self.nodes {
            let request =
                Request::CreateGroups { configs: (1..=groups).map(config).collect(), reply: oneshot::channel().0 };
            node.core.handle(self.now, Input::Mail(request));
        }
        while !(1..=groups).all(|group| self.is_led(group)) {
            self.turn();
        }
    }

    /// Advances time by `heartbeats` heartbeat intervals, with one turn per node in each interval.
    fn run_idle(&mut self, heartbeats: u32) {
        self.turn = CoreConfig::default().heartbeat_interval / NODES as u32;
        (0..heartbeats).for_each(|_| self.turn());
    }

    fn is_led(&self, group: u64) -> bool {
        let replica = self.nodes[leader_of(group).0 as usize - 1].core.replica(GroupId(group));
        replica.is_some_and(|raft| raft.role() == Role::Leader && raft.commit() > LogIndex(0))
    }
}

fn leader_of(group: u64) -> NodeId {
    NodeId(group % NODES + 1)
}

type ResponseReceiver = oneshot::Receiver<Result<Applied, ProposeError>>;

/// Performs `writes` writes, each in a random group.
///
/// # Errors
/// A write was rejected because the load exceeds the cores' limits.
fn load(
    cluster: &mut Cluster,
    groups: u64,
    concurrency: u64,
    writes: u64,
    value: &Bytes,
    random: &mut Rng,
) -> Result<(), ProposeError> {
    let mut in_flight: Vec<ResponseReceiver> = Vec::new();
    let mut submitted = 0;
    let mut completed = 0;
    while completed < writes {
        while submitted < writes && submitted - completed < concurrency {
            let group = random.below(groups) + 1;
            let (reply, receiver) = oneshot::channel();
            let request = Request::Propose { group: GroupId(group), data: Bytes::copy_from_slice(value), reply };
            let node = &mut cluster.nodes[leader_of(group).0 as usize - 1];
            node.core.handle(cluster.now, Input::Mail(request));
            in_flight.push(receiver);
            submitted += 1;
        }
        cluster.turn();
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

fn main() -> ExitCode {
    match run(&Options::parse()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("turns: a write was rejected; try a lower --concurrency or --value-bytes: {error}");
            ExitCode::FAILURE
        }
    }
}

fn run(options: &Options) -> Result<(), ProposeError> {
    println!("{:>10}{:>14}{:>18}{:>20}", "groups", "us per write", "turns per write", "batches per write");
    for &groups in &options.groups {
        let mut cluster = Cluster::open(Duration::from_micros(options.turn_us));
        cluster.create(groups);
        let mut random = Rng::new(1);
        let value = Bytes::from(vec![7; options.value_bytes as usize]);
        load(&mut cluster, groups, options.concurrency, options.writes / 10 + 1, &value, &mut random)?;
        (cluster.turns, cluster.batches) = (0, 0);
        let started = std::time::Instant::now();
        measured_writes(|| load(&mut cluster, groups, options.concurrency, options.writes, &value, &mut random))?;
        let took = started.elapsed().as_secs_f64() * 1e6;
        let each = |count: f64| count / options.writes as f64;
        let (turns, batches) = (each(cluster.turns as f64), each(cluster.batches as f64));
        println!("{groups:>10}{:>14.2}{turns:>18.3}{batches:>20.3}", each(took));
        if options.heartbeats > 0 {
            cluster.run_idle(HEARTBEATS_UNTIL_IDLE);
            measured_heartbeats(&mut cluster, options.heartbeats);
        }
    }
    Ok(())
}

/// `scripts/instructions.sh` counts the instructions inside this function and the next, and finds them by name.
#[inline(never)]
fn measured_writes<T>(writes: impl FnOnce() -> T) -> T {
    std::hint::black_box(writes())
}

#[inline(never)]
fn measured_heartbeats(cluster: &mut Cluster, heartbeats: u32) {
    cluster.run_idle(heartbeats);
    std::hint::black_box(cluster);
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
        let (mut cluster, mut random) = (Cluster::open(Duration::from_micros(50)), Rng::new(1));
        cluster.create(groups);
        let mut run = || load(&mut cluster, groups, 64, writes, &value, &mut random).expect("the load is low");
        run();
        // The caller allocates each command and its reply channel. The rest is mostly per turn, or the growth of the log's index.
        let by_cores = allocations::count(run) - 2 * writes as usize;
        assert!(by_cores < writes as usize / 2, "{by_cores} allocations for {writes} writes");
    }
}
