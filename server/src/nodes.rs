//! Addresses of nodes, from the settings or through a beacon.

use super::ServeError;
use super::options::{Cluster, Options, PORT};
use raftyard_beacon::{Address, AddressError, Beacon, BeaconLost, Directory, NodeAddress, TlsFiles};
use raftyard_node::NodeId;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::SocketAddr;
use std::str::FromStr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The address of a node in Redis notation: `host:port@port`. The first port is the client port, and the second is the
/// replication port.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub(crate) struct Ports {
    /// The address for clients.
    pub(super) clients: Address,
    /// The replication port of the node's first core.
    pub(super) replication: u16,
}

impl Ports {
    /// The default offset of the replication port from the client port, as in Redis.
    const REPLICATION_OFFSET: u16 = 10_000;

    /// Creates an address with the default replication port. Returns `None` if that port would be out of range.
    pub(super) fn new(clients: Address) -> Option<Ports> {
        let replication = clients.port().checked_add(Ports::REPLICATION_OFFSET)?;
        Some(Ports { clients, replication })
    }

    pub(super) fn node_address(&self, cores: Option<u16>) -> NodeAddress {
        let address = Address::new(self.clients.host(), self.replication).expect("the host and the port were checked");
        NodeAddress { address, cores, clients: Some(self.clients.clone()) }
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

impl TryFrom<String> for Ports {
    type Error = AddressError;

    fn try_from(text: String) -> Result<Ports, AddressError> {
        text.parse()
    }
}

impl From<Ports> for String {
    fn from(ports: Ports) -> String {
        ports.to_string()
    }
}

/// Parses a client address leniently. It may be a URL, include the replication port, or have no port.
pub(super) fn client_address(text: &str) -> Result<Address, AddressError> {
    let text = text.trim().trim_start_matches("redis://").trim_end_matches('/');
    let text =
        text.rsplit_once('@').filter(|(_, port)| port.parse::<u16>().is_ok()).map_or(text, |(address, _)| address);
    match text.trim_start_matches(':').parse() {
        Ok(port) => Address::new("127.0.0.1", port),
        Err(_) => text.parse().or_else(|error| Address::new(text, PORT).map_err(|_| error)),
    }
}

/// This node and its peers, according to the settings.
#[derive(Debug)]
pub(super) struct Nodes {
    /// The id in the settings.
    pub(super) asked: Option<u64>,
    pub(super) ports: Ports,
    /// The initial members, which bootstrap the cluster if none of them belongs to one. Empty for a node that only
    /// joins.
    pub(super) initial_members: BTreeSet<u64>,
    pub(super) seeds: Vec<Address>,
    /// The other nodes in the list.
    pub(super) peers: BTreeMap<NodeId, Ports>,
    /// The beacon's port, if this node runs a beacon.
    pub(super) beacon_listen: Option<SocketAddr>,
    /// The beacon's certificates, if it requires TLS.
    pub(super) beacon_tls: Option<TlsFiles>,
    beacon: Mutex<Option<(Arc<Beacon>, Directory)>>,
}

impl Nodes {
    /// Starts the beacon, if one is configured. The beacon also stores its votes in the data directory.
    pub(super) fn find(options: &Options, cluster: Cluster) -> Result<Nodes, ServeError> {
        let (asked, ports) = (cluster.own().map(|own| own.0), cluster.own_ports().clone());
        let (mut beacon_listen, mut beacon_tls) = (None, None);
        let (initial_members, peers, beacon) = match cluster {
            Cluster::Joining { .. } => Default::default(),
            Cluster::Listed { own, mut nodes } => {
                let initial_members = nodes.keys().copied().collect();
                nodes.remove(&own);
                (initial_members, nodes, None)
            }
            Cluster::Beacon { own, ports, all, mut config } => {
                config.data_dir = options.node.data_dir.join("beacon");
                config.tls = config.tls.take().or_else(|| options.beacon_tls());
                (beacon_listen, beacon_tls) = (config.listen, config.tls.clone());
                let tls = config.tls.clone();
                let beacon = Arc::new(Beacon::start(*config)?);
                let directory =
                    Directory::join(&beacon, tls, own, ports.node_address(Some(options.node.cores)), all.clone());
                (all, BTreeMap::new(), Some((beacon, directory.map_err(ServeError::System)?)))
            }
        };
        let initial_members = BTreeSet::into_iter(initial_members).map(|node| node.0).collect();
        Ok(Nodes {
            asked,
            ports,
            initial_members,
            seeds: options.join.clone(),
            peers,
            beacon_listen,
            beacon_tls,
            beacon: Mutex::new(beacon),
        })
    }

    /// The address of another node in the peer list.
    pub(super) fn listed(&self, node: u64) -> Option<Ports> {
        self.peers.get(&NodeId(node)).cloned()
    }

    /// The address that the beacon has discovered for a node.
    pub(super) fn discovered(&self, node: u64) -> Option<Ports> {
        let address = self.beacon().as_ref()?.1.place(NodeId(node))?;
        Some(Ports { clients: address.clients?, replication: address.address.port() })
    }

    /// Describes the problem of this node's beacon member, if the node runs a member that has a problem.
    pub(super) fn beacon_trouble(&self) -> Option<String> {
        let status = self.beacon().as_ref()?.0.status();
        let no_leader = "the beacon has no leader, so nodes cannot publish new addresses; check that a majority of the \
                         beacon's members is running";
        status.trouble.map(|trouble| trouble.to_string()).or(status.leader.is_none().then(|| no_leader.to_owned()))
    }

    /// Shuts down the beacon.
    pub(super) fn shutdown(&self) -> Result<(), BeaconLost> {
        // If an address lookup is in progress, the beacon shuts down as soon as the lookup completes.
        let beacon = self.beacon().take().and_then(|(beacon, _)| Arc::into_inner(beacon));
        beacon.map_or(Ok(()), Beacon::shutdown)
    }

    /// Whether the beacon has stopped unexpectedly.
    pub(super) fn has_ended(&self) -> bool {
        self.beacon().as_ref().is_some_and(|(beacon, _)| beacon.has_ended())
    }

    fn beacon(&self) -> MutexGuard<'_, Option<(Arc<Beacon>, Directory)>> {
        self.beacon.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_use_the_redis_notation() {
        for (text, means) in [("a:1@2", "a:1@2"), ("a:6379", "a:6379@16379"), ("[::1]:7@8", "[::1]:7@8")] {
            assert_eq!(text.parse::<Ports>().expect(text).to_string(), means);
        }
        for bad in ["a", "a:1@", "a:1@0", "a:65000", "@1", "a:1@x"] {
            bad.parse::<Ports>().expect_err(bad);
        }
    }
}
