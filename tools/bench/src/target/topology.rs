//! Asks a running node which nodes and groups its cluster has, and which node leads each group.

use super::TargetError;
use super::access::{Access, call};
use super::resp::Reply;
use crate::options::{BenchArgs, DurabilityArg};
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::time::Duration;

/// The hash slots of the Redis Cluster protocol.
const HASH_SLOTS: usize = 16384;
/// Maximum number of nodes. A core with a separate client port counts as a node.
const NODES_MAX: usize = 4096;
const TIMEOUT: Duration = Duration::from_secs(5);

/// A cluster of `raftyard serve`.
#[derive(Clone, Default)]
pub(crate) struct Topology {
    /// Each node as `MOVED` names it, and the addresses of that name.
    pub(crate) nodes: Vec<(String, Vec<SocketAddr>)>,
    /// The number of server processes, if the cluster reports it.
    pub(crate) processes: Option<u16>,
    /// The leader of each group, as an index into `nodes`.
    pub(crate) leaders: Vec<u16>,
    pub(crate) version: String,
    /// The durability setting of the node that was queried.
    pub(crate) durability: DurabilityArg,
    pub(super) access: Access,
}

impl Topology {
    /// Queries the first target that responds.
    pub(crate) fn discover(args: &BenchArgs) -> Result<Topology, TargetError> {
        let access = Access::load(args)?;
        let mut result = Err(TargetError::NoLeaders);
        for seed in &args.target {
            result = result
                .or_else(|_| ask(seed, &access).map_err(|source| TargetError::Ask { seed: seed.clone(), source }));
        }
        result.and_then(|topology| if topology.nodes.is_empty() { Err(TargetError::NoLeaders) } else { Ok(topology) })
    }

    /// One key in each group, all starting with `prefix`.
    pub(super) fn keys(&self, prefix: &str) -> Vec<String> {
        let mut keys = vec![String::new(); self.leaders.len()];
        let (mut missing, mut tag) = (keys.len(), 0_u32);
        while missing > 0 {
            let hash = crc16::State::<crc16::XMODEM>::calculate(tag.to_string().as_bytes());
            let key = &mut keys[self.group_of(i64::from(hash))];
            if key.is_empty() {
                *key = format!("{prefix}{{{tag}}}");
                missing -= 1;
            }
            tag += 1;
        }
        keys
    }

    /// Groups have equal ranges of hash slots.
    fn group_of(&self, hash: i64) -> usize {
        hash as usize % HASH_SLOTS * self.leaders.len() / HASH_SLOTS
    }

    /// Processes one element of the reply to `CLUSTER SLOTS`.
    fn add_range(&mut self, range: &Reply<'_>) -> io::Result<()> {
        let Reply::Array(range) = range else { return Err(not_raftyard()) };
        let [Reply::Integer(first), Reply::Integer(last), leader, others @ ..] = &range[..] else {
            return Err(not_raftyard());
        };
        let leader = self.add_node(leader)?;
        for group in self.group_of(*first)..=self.group_of(*last) {
            self.leaders[group] = leader;
        }
        others.iter().try_for_each(|node| self.add_node(node).map(drop))
    }

    fn add_node(&mut self, node: &Reply<'_>) -> io::Result<u16> {
        let Reply::Array(node) = node else { return Err(not_raftyard()) };
        let [Reply::Text(host), Reply::Integer(port), ..] = node[..] else { return Err(not_raftyard()) };
        self.find_or_add(&format!("{}:{port}", String::from_utf8_lossy(host)))
    }

    /// The index of the node at `HOST:PORT`, which may have joined since the run started.
    pub(super) fn find_or_add(&mut self, name: &str) -> io::Result<u16> {
        if let Some(known) = self.nodes.iter().position(|(known, _)| known == name) {
            return Ok(known as u16);
        }
        if self.nodes.len() == NODES_MAX {
            return Err(not_raftyard());
        }
        let unresolved = |error| io::Error::other(format!("cannot resolve the node address {name:?}: {error}"));
        let addresses = name.to_socket_addrs().map_err(unresolved)?.collect();
        self.nodes.push((name.to_owned(), addresses));
        Ok(self.nodes.len() as u16 - 1)
    }
}

fn ask(seed: &str, access: &Access) -> io::Result<Topology> {
    let mut socket = access.open(seed, seed.to_socket_addrs()?.as_slice(), TIMEOUT)?;
    let mut topology = call(&mut socket, &[b"INFO"], |reply| {
        let Reply::Text(info) = reply else { return Err(not_raftyard()) };
        let info = String::from_utf8_lossy(info);
        let field = |name| info.lines().find_map(|line| line.strip_prefix(name)).ok_or_else(not_raftyard);
        let groups =
            field("groups:")?.parse().ok().filter(|it| (1..=HASH_SLOTS).contains(it)).ok_or_else(not_raftyard)?;
        Ok(Topology {
            processes: field("nodes:").ok().and_then(|it| it.parse().ok()).filter(|it| *it > 0),
            leaders: vec![0; groups],
            version: field("raftyard_version:")?.to_owned(),
            ..Topology::default()
        })
    })?;
    call(&mut socket, &[b"CLUSTER", b"SLOTS"], |reply| match reply {
        Reply::Array(ranges) => ranges.iter().try_for_each(|range| topology.add_range(range)),
        _ => Err(not_raftyard()),
    })?;
    let durability = call(&mut socket, &[b"CONFIG", b"GET", b"appendfsync"], |reply| match reply {
        Reply::Array(pair) if pair.last() == Some(&Reply::Text(b"always")) => Ok(DurabilityArg::Sync),
        Reply::Array(pair) if pair.last() == Some(&Reply::Text(b"no")) => Ok(DurabilityArg::None),
        _ => Err(not_raftyard()),
    });
    Ok(Topology { durability: durability.unwrap_or(DurabilityArg::Unknown), access: access.clone(), ..topology })
}

pub(super) fn not_raftyard() -> io::Error {
    io::Error::other("the server is not a Raftyard node")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_group_gets_a_key_even_with_one_hash_slot_each() {
        let keys = Topology { leaders: vec![0; HASH_SLOTS], ..Topology::default() }.keys("k");
        // These are the results of `CLUSTER KEYSLOT` for 0 and 1.
        assert_eq!([&keys[13907], &keys[9842]], ["k{0}", "k{1}"]);
        assert!(keys.iter().all(|key| !key.is_empty()));
    }
}
