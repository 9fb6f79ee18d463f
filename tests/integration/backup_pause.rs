//! Measures how long the writers of a cluster wait while a backup starts.

use raftyard::cluster::{Backup, Cluster, ClusterConfig, NodeSpec, Request};
use raftyard::lsm::{LsmStore, Transaction, View};
use raftyard::{Bytes, Node, NodeId};
use raftyard_testkit::free_address;
use std::io::{self, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

const PARTITIONS: usize = 1000;
const WRITERS: usize = 32;
const ROUNDS: usize = 5;

/// Discards a backup. The start of the backup is over when its first bytes arrive.
struct Output(Arc<AtomicBool>);

impl Write for Output {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.store(true, Ordering::Relaxed);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn put(command: Request, transaction: &mut Transaction) -> io::Result<Bytes> {
    transaction.put(command.key, command.data)?;
    Ok(Bytes::new())
}

fn get(query: Request, view: &View) -> io::Result<Bytes> {
    Ok(view.get(query.key)?.unwrap_or_default())
}

fn key(partition: usize) -> Bytes {
    format!("{partition:04}").into()
}

/// Writes to all partitions at full speed until `work` sets its flag. Returns the longest write, and the result of
/// `work`.
fn longest_write<T>(nodes: &[Cluster], work: impl FnOnce(Arc<AtomicBool>) -> T) -> (Duration, T) {
    let is_over = Arc::new(AtomicBool::new(false));
    let write = |writer: usize| {
        let partitions = (writer..PARTITIONS).step_by(WRITERS).cycle();
        let timed = partitions.take_while(|_| !is_over.load(Ordering::Relaxed)).map(|partition| {
            let started = Instant::now();
            nodes[writer % nodes.len()].propose_exactly_once(key(partition), "value").wait().expect("no write fails");
            started.elapsed()
        });
        timed.max().unwrap_or_default()
    };

    std::thread::scope(|scope| {
        let writers: Vec<_> = (0..WRITERS).map(|writer| scope.spawn(move || write(writer))).collect();
        let result = work(Arc::clone(&is_over));
        is_over.store(true, Ordering::Relaxed);

        let longest = writers.into_iter().map(|writer| writer.join().expect("no writer panics")).max();
        (longest.unwrap_or_default(), result)
    })
}

#[test]
#[ignore = "a benchmark, which needs an optimised build and a quiet host"]
fn longest_write_while_a_backup_starts() {
    let directory = crate::scratch_dir();
    let specs = [1, 2, 3].map(|id| NodeSpec::new(NodeId(id), free_address()));
    let mut config = ClusterConfig::new(specs.clone());
    config.initial_splits = (1..PARTITIONS).map(key).collect();

    let nodes = specs.map(|NodeSpec { id, address, .. }| {
        let path = directory.path().join(id.to_string());
        let store = LsmStore::open(path.join("store"), put, get).expect("the store opens");
        let builder = Node::builder(id, path.join("log")).listen(address);
        Cluster::open(builder, config.clone(), store).expect("the node starts")
    });
    longest_write(&nodes, |_| std::thread::sleep(Duration::from_secs(10)));

    for _ in 0..ROUNDS {
        let (without, ()) = longest_write(&nodes, |_| std::thread::sleep(Duration::from_secs(2)));
        let (longest, backup) = longest_write(&nodes, |is_over| nodes[0].backup_to(Output(is_over)).wait());

        let Backup { partitions, consistency, .. } = backup.expect("the backup succeeds");
        println!(
            "longest write: {longest:.0?} (without a backup: {without:.0?}); {partitions} partitions, {consistency}"
        );
    }

    for node in nodes {
        node.shutdown().expect("the node stops");
    }
}
