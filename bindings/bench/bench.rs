//! The Rust program with which `scripts/bench/figures.sh bindings` compares the other languages. Three nodes in this
//! process have storage that does nothing, and one thread keeps 1,024 durable writes in flight. Like the C library, it
//! uses the system's allocator.
//!
//! It prints the writes per second, and the CPU time per write in microseconds.

#[path = "../../benches/cpu.rs"]
pub mod cpu;
#[path = "../../benches/turns/nothing.rs"]
mod nothing;

use futures_util::stream::{FuturesUnordered, StreamExt};
use nothing::Nothing;
use raftyard_cluster::{Cluster, ClusterConfig, NodeSpec};
use raftyard_node::machine::Engine;
use raftyard_node::{
    Bytes, Commands, Configuration, GroupConfig, GroupId, Member, Node, NodeBuilder, NodeId, ReplicaId, Responses,
};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{io, thread};

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

const USAGE: &str = "usage: bench-rust engine|store|cluster GROUPS SECONDS DIRECTORY";
const NODES: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];
const IN_FLIGHT: usize = 1024;
const VALUE: Bytes = Bytes::from_static(&[7; 128]);

struct Run {
    groups: usize,
    window: Duration,
    directory: String,
}

struct EmptyEngine;

impl Engine for EmptyEngine {
    fn apply(&mut self, commands: Commands<'_>, _: &mut Responses) -> io::Result<()> {
        commands.for_each(drop);
        Ok(())
    }
}

fn main() -> Result<()> {
    let [path, groups, seconds, directory] =
        <[String; 4]>::try_from(std::env::args().skip(1).collect::<Vec<_>>()).map_err(|_| USAGE)?;
    let groups = groups.parse::<std::num::NonZeroUsize>()?.get();
    let run = Run { groups, window: Duration::try_from_secs_f64(seconds.parse()?)?, directory };
    match path.as_str() {
        "engine" => run.on_groups(|builder| Ok(builder.open_engines(|_| io::Result::Ok(EmptyEngine))?)),
        "store" => run.on_groups(|builder| Ok(builder.open_store(Arc::new(Nothing))?)),
        "cluster" => run.on_partitions(),
        _ => Err(USAGE.into()),
    }
}

fn address(node: NodeId) -> SocketAddr {
    ([127, 0, 0, 1], 12980 + node.0 as u16).into()
}

impl Run {
    fn builder(&self, node: NodeId) -> NodeBuilder {
        Node::builder(node, format!("{}/{node}", self.directory)).listen(address(node)).pin(false)
    }

    fn on_groups(&self, open: impl Fn(NodeBuilder) -> Result<Node>) -> Result<()> {
        let peers = |own| NODES.into_iter().filter(move |peer| *peer != own).map(|peer| (peer, address(peer)));
        let nodes = NODES.into_iter().map(|id| open(self.builder(id).peers(peers(id)))).collect::<Result<Vec<_>>>()?;
        let configuration = Configuration::new(NODES.map(|node| Member { replica: ReplicaId(node.0), node }).to_vec())?;
        let handles: Vec<_> =
            (0..self.groups).map(|number| nodes[number % 3].group(GroupId(number as u64 + 1))).collect();
        let config = |number: usize| GroupConfig {
            group: handles[number].id(),
            configuration: configuration.clone(),
            preferred_leader: Some(NODES[number % 3]),
        };
        // The leader comes last, so that its first election succeeds.
        for turn in 1..=3 {
            for (index, node) in nodes.iter().enumerate() {
                let numbers = (0..self.groups).filter(|number| (number + turn) % 3 == index);
                node.create_groups(numbers.map(config).collect()).wait()?;
            }
        }
        for handle in &handles {
            while handle.propose(VALUE).wait().is_err() {
                thread::sleep(Duration::from_millis(20));
            }
        }
        self.measure(|number| handles[number].propose(VALUE))
    }

    fn on_partitions(&self) -> Result<()> {
        let keys: Vec<Bytes> = (0..self.groups).map(|number| format!("{number:08}").into()).collect();
        let mut config = ClusterConfig::new(NODES.map(|node| NodeSpec::new(node, address(node))));
        (config.initial_splits, config.merge_bytes) = (keys[1..].to_vec(), 0);
        let open = |id| Ok(Cluster::open(self.builder(id), config.clone(), Nothing)?);
        let nodes = NODES.into_iter().map(open).collect::<Result<Vec<_>>>()?;
        let leaders: Vec<NodeId> = loop {
            let status = nodes[0].status().wait()?;
            match status.partitions.iter().map(|partition| partition.usage.and(partition.leader)).collect() {
                Some(leaders) if status.is_settled => break leaders,
                _ => thread::sleep(Duration::from_millis(200)),
            }
        };
        self.measure(|number| nodes[leaders[number].0 as usize - 1].propose(keys[number].clone(), VALUE))
    }

    fn measure<T, E, F: Future<Output = std::result::Result<T, E>>>(&self, write: impl Fn(usize) -> F) -> Result<()> {
        let mut writes: FuturesUnordered<F> = (0..IN_FLIGHT).map(|number| write(number % self.groups)).collect();
        let mut random = 1_u64;
        let mut run = async |window| {
            let (started, mut counts) = (Instant::now(), [0.0; 2]);
            while started.elapsed() < window {
                for _ in 0..IN_FLIGHT {
                    counts[usize::from(matches!(writes.next().await, Some(Ok(_))))] += 1.0;
                    random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                    writes.push(write((random >> 33) as usize % self.groups));
                }
            }
            counts
        };
        futures_lite::future::block_on(run(Duration::from_secs(1)));
        let (started, cpu) = (Instant::now(), cpu::cpu_time());
        let [failed, done] = futures_lite::future::block_on(run(self.window));
        println!(
            "{:.0} {:.2}",
            done / started.elapsed().as_secs_f64(),
            (cpu::cpu_time() - cpu).as_secs_f64() * 1e6 / done
        );
        if failed > done / 1000.0 { Err(format!("{failed} writes have failed").into()) } else { Ok(()) }
    }
}
