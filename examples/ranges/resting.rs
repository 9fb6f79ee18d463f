//! Measures a cluster without load. Its nodes run in this process, with real logs and sockets and with stores in memory.

use crate::{Result, builder_of, start_nodes};
use raftyard_cluster::testing::MemoryStore;
use raftyard_cluster::{Cluster, ClusterConfig, NodeSpec};
use raftyard_node::{NodeBuilder, NodeId};
use raftyard_ranges_example::ports::reserve_addresses;
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

const WINDOW: Duration = Duration::from_secs(10);

/// Prints the CPU use of the busiest node, which leads the catalog, and the traffic of all nodes.
pub(crate) fn run(root: &Path, nodes: usize, partitions: u32) -> Result<()> {
    let mut threads_by_node = Vec::new();
    let mut open = |_, builder: NodeBuilder, config| {
        let (earlier, builder) = (thread_times()?, builder.segment_bytes(4 << 20).entry_bytes_max(256 << 10));
        let cluster = Cluster::open(builder, config, MemoryStore::default())?;
        let threads = thread_times()?.into_keys().filter(|thread| !earlier.contains_key(thread));
        threads_by_node.push(threads.collect::<Vec<_>>());
        Ok(cluster)
    };
    let mut clusters = start_nodes(root, nodes.min(3), partitions, &mut open)?;
    // The other nodes get no replicas, because one process cannot have the sockets for all pairs of nodes.
    clusters[0].pause_balancing(true).wait()?;
    let mut config = ClusterConfig::join([clusters[0].status().wait()?.nodes[0].spec.address]);
    config.merge_bytes = 0;
    let (addresses, _reservations) = reserve_addresses(nodes - clusters.len())?;
    for spec in (4..).map(NodeId).zip(addresses).map(|(id, address)| NodeSpec::new(id, address)) {
        eprint!("adding node {} of {nodes}\r", spec.id);
        clusters.push(open(spec.id, builder_of(root, &spec), config.clone())?);
        clusters[0].add_node(spec).wait()?;
    }
    eprintln!("\nwaiting for the background work to end");
    std::thread::sleep(WINDOW);
    let (before, bytes, start) = (thread_times()?, loopback_bytes()?, Instant::now());
    std::thread::sleep(WINDOW);
    let (after, bytes, seconds) = (thread_times()?, loopback_bytes()? - bytes, start.elapsed().as_secs_f64());
    if !clusters[0].status().wait()?.nodes.iter().all(|node| node.is_alive) {
        return Err("some nodes have stopped polling; use fewer nodes on this host".into());
    }
    let used = |thread: &PathBuf| after.get(thread)?.checked_sub(*before.get(thread)?);
    let mut times: Vec<Duration> = threads_by_node.iter().map(|own| own.iter().filter_map(used).sum()).collect();
    times.sort_unstable();
    let [busiest, median] = [times[nodes - 1], times[nodes / 2]].map(|time| time.as_secs_f64() / seconds * 100.0);
    println!("busiest node: {busiest:.2} % of a core, median node: {median:.2} %");
    println!("all traffic: {:.0} kB/s", bytes as f64 / seconds / 1e3);
    std::thread::scope(|scope| clusters.into_iter().for_each(|cluster| drop(scope.spawn(|| cluster.shutdown()))));
    Ok(())
}

/// The CPU time of each thread that belongs to a node. All nodes of a process share the thread of their timers.
fn thread_times() -> Result<BTreeMap<PathBuf, Duration>> {
    let time = |thread: PathBuf| {
        fs::read_to_string(thread.join("comm")).ok().filter(|name| !name.starts_with("futures-timer"))?;
        let nanos = fs::read_to_string(thread.join("schedstat")).ok()?.split(' ').next()?.parse().ok()?;
        Some((thread, Duration::from_nanos(nanos)))
    };
    Ok(fs::read_dir("/proc/self/task")?.filter_map(|thread| time(thread.ok()?.path())).collect())
}

/// The bytes that all programs on this host have sent over the loopback interface, including the headers of their packets.
fn loopback_bytes() -> Result<u64> {
    Ok(fs::read_to_string("/sys/class/net/lo/statistics/tx_bytes")?.trim().parse()?)
}
