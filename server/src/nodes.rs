//! Addresses of nodes, from the settings or through a beacon.

use super::address::Ports;
use super::error::ServeError;
use super::options::{Cluster, Options};
use raftyard_beacon::{Address, Beacon, BeaconLost, Directory, TlsFiles};
use raftyard_node::NodeId;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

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
