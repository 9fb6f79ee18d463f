//! A storage engine with many partitions. Each partition is a Raft group with replicas on three nodes, and all
//! partitions on a node share one redb database. The engine is in `partitions/engine.rs`.
//!
//! The first argument sets the number of partitions. The default is 2,000.

use raftyard::errors::{CreateGroupError, NotProposed, ProposeError, ReadError};
use raftyard::{Configuration, GroupConfig, GroupId, Member, Node, NodeId, ReadMode, ReplicaId};
use raftyard_partitions_example::{Partition, open_store};
use rustix::net::{self, AddressFamily, SocketFlags, SocketType};
use std::collections::BTreeMap;
use std::error::Error;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::fd::OwnedFd;
use std::time::{Duration, Instant};

/// Number of threads per node that apply commands, in addition to the node's cores.
const APPLY_THREADS: usize = 4;
/// How long a request is retried. This leaves time for an election if a majority of the nodes is running.
const RETRY_TIMEOUT: Duration = Duration::from_secs(10);

/// Proposes a command, and follows `NotLeader` redirects until the leader accepts it.
fn write(nodes: &[Node], partition: u64, text: &str) -> Result<(), ProposeError> {
    let (mut target, started) = (0, Instant::now());
    loop {
        match nodes[target].group(GroupId(partition)).propose(text.to_owned()).wait() {
            Ok(_) => return Ok(()),
            Err(ProposeError::NotProposed(why)) if started.elapsed() < RETRY_TIMEOUT => match why {
                NotProposed::NotLeader { leader: Some(leader) } => target = leader.0 as usize - 1,
                _ => std::thread::sleep(Duration::from_millis(10)),
            },
            // After `Unverified`, the command may have been applied. Only the caller knows whether a retry is safe.
            Err(error) => return Err(error),
        }
    }
}

/// Performs a linearizable read on this node's replica. A read is safe to retry after any error.
fn read(node: &Node, partition: u64, key: &str) -> Result<String, ReadError> {
    let started = Instant::now();
    loop {
        match node.group(GroupId(partition)).read(ReadMode::Follower, key.to_owned()).wait() {
            Ok(answer) => return Ok(String::from_utf8_lossy(&answer.response).into_owned()),
            Err(_) if started.elapsed() < RETRY_TIMEOUT => std::thread::sleep(Duration::from_millis(10)),
            Err(error) => return Err(error),
        }
    }
}

/// Returns a free loopback address, and a socket that reserves it. The system assigns the port to no other socket while this socket
/// is open. A node can still listen on the port, because both sockets set `SO_REUSEADDR` and this socket never listens.
fn reserve_address() -> io::Result<(SocketAddr, OwnedFd)> {
    let socket = net::socket_with(AddressFamily::INET, SocketType::STREAM, SocketFlags::CLOEXEC, None)?;
    net::sockopt::set_socket_reuseaddr(&socket, true)?;
    net::bind(&socket, &SocketAddr::from((Ipv4Addr::LOCALHOST, 0)))?;
    Ok((net::getsockname(&socket)?.try_into()?, socket))
}

fn main() -> Result<(), Box<dyn Error>> {
    let partitions: u64 = std::env::args().nth(1).map_or(Ok(2_000), |count| count.parse())?;
    let reserved = [reserve_address()?, reserve_address()?, reserve_address()?];
    let peers: BTreeMap<NodeId, SocketAddr> =
        (1..).map(NodeId).zip(reserved.iter().map(|(address, _)| *address)).collect();
    let mut nodes = Vec::new();
    for (&node, &listen) in &peers {
        let data_dir = std::path::PathBuf::from(format!("data/node-{node}"));
        std::fs::create_dir_all(&data_dir)?;
        let store = open_store(format!("data/node-{node}.redb").as_ref())?;
        let builder = Node::builder(node, data_dir).listen(listen).peers(peers.clone()).pin(false);
        let partitions = move |group: GroupId| Partition::open(&store, group.0).map_err(io::Error::other);
        nodes.push(builder.apply_threads(APPLY_THREADS).open_engines(partitions)?);
    }
    let members = peers.keys().map(|&node| Member { replica: ReplicaId(node.0), node }).collect();
    let configuration = Configuration::new(members)?;
    let config = |group| GroupConfig { group, configuration: configuration.clone(), preferred_leader: None };
    for node in &nodes {
        let created = node.create_groups((1..=partitions).map(GroupId).map(config).collect()).wait();
        // On later runs, the groups already exist.
        let refused = created.err().map(|error| error.refused).unwrap_or_default();
        if let Some(other) = refused.iter().find(|refused| !matches!(refused.error, CreateGroupError::Exists(_))) {
            return Err(other.error.into());
        }
    }
    let run = read(&nodes[2], 1, "run")?.parse().unwrap_or(0) + 1;
    for partition in 1..=partitions {
        write(&nodes, partition, &format!("run={run}"))?;
    }
    let mut verified = 0;
    for partition in 1..=partitions {
        verified += u64::from(read(&nodes[2], partition, "run")? == run.to_string());
    }
    println!("run {run}: verified {verified} of {partitions} partitions");
    nodes.into_iter().try_for_each(Node::shutdown)?;
    Ok(())
}
