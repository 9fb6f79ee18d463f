//! The nodes of the cluster, either from a configured list or discovered through a beacon.

use super::ServeError;
use super::options::{Cluster, Options};
use super::slots::Slots;
use raftyard::beacon::{Address, AddressError, Beacon, BeaconLost, Directory, Place};
use raftyard::{NodeConfig, NodeId};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::{Ipv4Addr, SocketAddr};
use std::str::FromStr;
use std::sync::Arc;

/// The address of a node in the notation of Redis: `host:port@port`. The first port is for clients, the one after the
/// `@` for other nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Ports {
    /// The address for clients.
    pub(super) clients: Address,
    /// The port of the node's first core, for other nodes.
    pub(super) replication: u16,
}

impl Ports {
    /// The default distance from the port for clients up to the port for other nodes, as in Redis.
    const REPLICATION_OFFSET: u16 = 10_000;

    /// An address with the default port for other nodes; `None` if that port would be too high.
    pub(super) fn new(clients: Address) -> Option<Ports> {
        let replication = clients.port().checked_add(Ports::REPLICATION_OFFSET)?;
        Some(Ports { clients, replication })
    }

    fn place(&self, cores: Option<u16>) -> Place {
        let address = Address::new(self.clients.host(), self.replication).expect("the host and the port were checked");
        Place { address, cores, clients: Some(self.clients.clone()) }
    }
}

impl FromStr for Ports {
    type Err = AddressError;

    fn from_str(text: &str) -> Result<Ports, AddressError> {
        let error = || AddressError { text: text.to_owned() };
        let Some((clients, port)) = text.rsplit_once('@') else {
            return Ports::new(text.parse()?).ok_or_else(error);
        };
        let replication = port.parse().ok().filter(|port| *port > 0).ok_or_else(error)?;
        Ok(Ports { clients: clients.parse()?, replication })
    }
}

impl fmt::Display for Ports {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{}", self.clients, self.replication)
    }
}

/// All nodes, and how to find their addresses.
#[derive(Debug)]
pub(super) struct Nodes {
    own: NodeId,
    ports: Ports,
    all: BTreeSet<NodeId>,
    pub(super) directory: Arc<Directory>,
    /// The beacon, which ends when this is dropped.
    beacon: Option<Arc<Beacon>>,
}

impl Nodes {
    /// Begins to look for the other nodes. The beacon keeps its votes in the data directory too.
    pub(super) fn find(options: &Options, cluster: Cluster) -> Result<Nodes, ServeError> {
        let cores = Some(options.node.cores);
        match cluster {
            Cluster::Listed { own, nodes } => {
                let ports = nodes[&own].clone();
                let place = |(node, ports): (&NodeId, &Ports)| (*node, ports.place(cores.filter(|_| *node == own)));
                let directory = Directory::fixed(nodes.iter().map(place).collect()).map_err(ServeError::System)?;
                let all = nodes.into_keys().collect();
                Ok(Nodes { own, ports, all, directory: Arc::new(directory), beacon: None })
            }
            Cluster::Beacon { own, ports, all, mut config } => {
                config.data_dir = options.node.data_dir.join("beacon");
                let tls = config.tls.clone();
                let beacon = Arc::new(Beacon::start(*config)?);
                let directory = Directory::join(&beacon, tls, own, ports.place(cores), all.clone());
                let directory = Arc::new(directory.map_err(ServeError::System)?);
                Ok(Nodes { own, ports, all, directory, beacon: Some(beacon) })
            }
        }
    }

    /// This node.
    pub(super) fn own(&self) -> NodeId {
        self.own
    }

    /// All nodes, including this one.
    pub(super) fn all(&self) -> impl Iterator<Item = NodeId> {
        self.all.iter().copied()
    }

    /// The preferred leader of a group. Neighbouring groups have the same one, so that clients get fewer ranges of
    /// slots.
    pub(super) fn chosen_leader(&self, slots: Slots, place: usize) -> NodeId {
        let chosen = place * self.all.len() / usize::from(slots.groups());
        self.all().nth(chosen).expect("a place is below the number of groups")
    }

    /// The address of a node, if known.
    pub(super) fn place(&self, node: NodeId) -> Option<Place> {
        self.directory.place(node)
    }

    /// The address of a node for clients, if known.
    pub(super) fn clients(&self, node: NodeId) -> Option<Address> {
        self.place(node)?.clients
    }

    /// The node's configuration, with the ids of the other nodes. This directory resolves their addresses.
    pub(super) fn config(&self, options: &Options) -> NodeConfig {
        let nowhere = SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0));
        NodeConfig {
            node: self.own,
            listen: SocketAddr::new(options.listen_ip(&self.ports), self.ports.replication),
            peers: self.all().map(|node| (node, nowhere)).collect::<BTreeMap<_, _>>(),
            ..options.node.clone()
        }
    }

    /// Ends the beacon.
    pub(super) fn shutdown(self) -> Result<(), BeaconLost> {
        // If a connection is resolving an address at this moment, the beacon ends right after that.
        self.beacon.and_then(Arc::into_inner).map_or(Ok(()), Beacon::shutdown)
    }

    /// Whether the beacon has ended by itself.
    pub(super) fn has_ended(&self) -> bool {
        self.beacon.as_ref().is_some_and(|beacon| beacon.has_ended())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_are_written_as_redis_does() {
        for (text, means) in [("a:1@2", "a:1@2"), ("a:6379", "a:6379@16379"), ("[::1]:7@8", "[::1]:7@8")] {
            assert_eq!(text.parse::<Ports>().expect(text).to_string(), means);
        }
        for bad in ["a", "a:1@", "a:1@0", "a:65000", "@1", "a:1@x"] {
            bad.parse::<Ports>().expect_err(bad);
        }
    }
}
