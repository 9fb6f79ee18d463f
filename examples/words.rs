//! Counts words in a durable, partitioned database on three nodes.

use raftyard::cluster::{Cluster, ClusterConfig, NodeSpec, Request};
use raftyard::lsm::{LsmStore, Transaction, View};
use raftyard::{Bytes, Node, NodeId};
use std::{error::Error, io};

/// A command increments the counter of its key. It runs on every replica.
fn increment(command: Request, transaction: &mut Transaction) -> io::Result<Bytes> {
    let old: u64 = String::from_utf8_lossy(&count(command, transaction)?).parse().unwrap_or(0);
    let new = (old + 1).to_string();

    transaction.put(command.key, &new)?;
    Ok(new.into())
}

/// A query returns the counter of its key.
fn count(query: Request, view: &View) -> io::Result<Bytes> {
    Ok(view.get(query.key)?.unwrap_or("0".into()))
}

fn main() -> Result<(), Box<dyn Error>> {
    let port: u16 = std::env::args().nth(1).map_or(Ok(7000), |port| port.parse())?;
    let specs = [1, 2, 3].map(|id: u16| NodeSpec::new(NodeId(id.into()), ([127, 0, 0, 1], port + id).into()));

    // In production, each node is a separate process on a separate host.
    let mut nodes = Vec::new();
    for NodeSpec { id, address, .. } in &specs {
        let store = LsmStore::open(format!("data/{id}/store"), increment, count)?;
        let builder = Node::builder(*id, format!("data/{id}/log")).listen(*address);
        nodes.push(Cluster::open(builder, ClusterConfig::new(specs.clone()), store)?);
    }

    // Any node accepts any request. Await the result on any executor, or block with `wait`.
    for word in "to be or not to be".split(' ') {
        nodes[0].propose_exactly_once(word, "").wait()?;
    }
    println!("be: {}", String::from_utf8_lossy(&nodes[2].read("be", "").wait()?));

    Ok(nodes.into_iter().try_for_each(Cluster::shutdown)?)
}
