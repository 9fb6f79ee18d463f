//! Determines this node's identity, and which cluster it bootstraps or joins.

use super::{OptionError, Options, Source, text};
use crate::address::{PORT, Ports};
use crate::text::list;
use raftyard_beacon::{Address, BeaconConfig, MemberId};
use raftyard_node::NodeId;
use raftyard_terminal::{beacon_file, value};
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;

const LOG_TARGET: &str = "raftyard::serve::options::cluster";

/// The default offset of the client port from the beacon's port.
const BEACON_OFFSET: u16 = 1000;
const PEERS_VARIABLE: &str = "RAFTYARD_PEERS";

/// The nodes that the settings name.
#[derive(Debug)]
pub(crate) enum Cluster {
    /// All nodes are listed with their addresses, including this one.
    Listed { own: NodeId, nodes: BTreeMap<NodeId, Ports> },
    /// All nodes are known by their ids, and the beacon finds their addresses.
    Beacon { own: NodeId, ports: Ports, all: BTreeSet<NodeId>, config: Box<BeaconConfig> },
    /// This node is not an initial member.
    Joining { own: Option<NodeId>, ports: Ports },
}

impl Cluster {
    /// The id that this node asks for.
    pub(crate) fn own(&self) -> Option<NodeId> {
        match self {
            Cluster::Listed { own, .. } | Cluster::Beacon { own, .. } => Some(*own),
            Cluster::Joining { own, .. } => *own,
        }
    }

    /// The address of this node.
    pub(crate) fn own_ports(&self) -> &Ports {
        match self {
            Cluster::Listed { own, nodes } => &nodes[own],
            Cluster::Beacon { ports, .. } | Cluster::Joining { ports, .. } => ports,
        }
    }
}

impl Options {
    /// Reads the list of peers, or else the beacon's settings. Where there are both, they must agree.
    pub(crate) fn cluster(&self, variable: impl Fn(&str) -> Option<OsString>) -> Result<Cluster, OptionError> {
        let mut finds_itself = self.beacon.is_some();
        for name in ["CLUSTER", "K8S", "BROKER_ID"] {
            // A member's id may be 0.
            let is_off = |text: &str| {
                text.eq_ignore_ascii_case("false") || (name == "K8S" && value::boolean(text) == Some(false))
            };
            finds_itself |= text(&variable, name)?.is_some_and(|text| !is_off(&text));
        }
        let has_peers_variable = variable(PEERS_VARIABLE).is_some();
        let beacon = match finds_itself.then(|| self.beacon(variable)) {
            Some(beacon) if self.id.is_none() && self.peers.is_none() => return beacon,
            Some(beacon) if self.beacon.is_some() => Some(beacon?),
            // These variables have common names, and may be meant for another program.
            beacon => beacon.and_then(Result::ok),
        };
        match beacon {
            Some(Cluster::Beacon { own, ports, all, config }) if all.len() > 1 => {
                let contradicts = |setting| Err(OptionError::Contradiction { setting, own, all: list(&all) });
                match &self.peers {
                    _ if self.id.is_some_and(|id| id != own) => contradicts("node"),
                    Some(peers) if !peers.keys().eq(&all) => contradicts("peers"),
                    Some(_) => self.listed(Some(own)),
                    None => Ok(Cluster::Beacon { own, ports, all, config }),
                }
            }
            // Each node would bootstrap a separate cluster.
            _ if has_peers_variable && self.peers.is_none() && self.join.is_empty() => {
                Err(OptionError::Empty(Source::Variable(PEERS_VARIABLE.to_owned())))
            }
            _ => self.listed(self.id),
        }
    }

    /// Rejects settings that would force a node without data to guess its identity.
    pub(crate) fn check_identity(&self, cluster: &Cluster) -> Result<(), OptionError> {
        match cluster {
            Cluster::Listed { nodes, .. } if nodes.len() > 1 && self.id.is_none() && self.address.is_none() => {
                Err(OptionError::NoNode)
            }
            Cluster::Listed { own, .. } if self.peers.is_none() && own.0 != 1 => {
                tracing::warn!(
                    target: LOG_TARGET,
                    "node = {own}: neither `peers` nor `join` is set, so this node bootstraps a new single-node cluster"
                );
                Ok(())
            }
            _ => Ok(()),
        }
    }

    fn listed(&self, id: Option<NodeId>) -> Result<Cluster, OptionError> {
        let at_address = self.peers.iter().flatten().find(|(_, ports)| Some(*ports) == self.address.as_ref());
        let id = id.or(at_address.map(|(id, _)| *id));
        let ports = || self.address.clone().map_or_else(|| self.ports("127.0.0.1", PORT), Ok);
        let is_listed = id.zip(self.peers.as_ref()).is_some_and(|(id, peers)| peers.contains_key(&id));
        if !is_listed && !self.join.is_empty() {
            return Ok(Cluster::Joining { own: id, ports: ports()? });
        }
        let own = id.unwrap_or(NodeId(1));
        let Some(nodes) = &self.peers else { return Ok(Cluster::Listed { own, nodes: [(own, ports()?)].into() }) };
        let listed = nodes.get(&own).ok_or(OptionError::NotAmongPeers(own))?;
        match &self.address {
            Some(address) if address != listed => {
                Err(OptionError::Address { address: address.clone(), listed: listed.clone() })
            }
            _ => Ok(Cluster::Listed { own, nodes: nodes.clone() }),
        }
    }

    fn beacon(&self, variable: impl Fn(&str) -> Option<OsString>) -> Result<Cluster, OptionError> {
        let members = text(&variable, "CLUSTER")?;
        let mut config = match &self.beacon {
            Some((path, table)) => beacon_file::read(path, table, variable)?,
            None => beacon_file::from_variables(variable)?,
        };
        // `resolve_listen` replaces the beacon's own default by the node's default.
        if config.local_address.take().is_some() {
            config.listen = None;
        }
        config.allow_unauthenticated |= self.allow_unauthenticated;

        // A StatefulSet numbers its pods from 0, but node ids start at 1.
        let counts_from_zero = config.members.keys().any(|id| id.as_str() == "0");
        let node = |id: &MemberId| {
            let number = id.as_str().parse::<u64>().ok().and_then(|id| id.checked_add(u64::from(counts_from_zero)));
            number.filter(|number| *number > 0).map(NodeId).ok_or_else(|| OptionError::Member { id: id.clone() })
        };
        let all = config.members.keys().map(node).collect::<Result<BTreeSet<_>, _>>()?;
        let ports = match &self.address {
            Some(address) => address.clone(),
            None => self.ports(config.address.host(), config.address.port().saturating_add(BEACON_OFFSET))?,
        };
        // This pod is not in the member list, so the beacons of the initial members would reject it.
        let is_own = |member: &str| member.split('=').next().map(str::trim) == Some(config.id.as_str());
        if !self.join.is_empty()
            && (all.len() == 1 || members.is_some_and(|members| !value::entries(&members).any(is_own)))
        {
            return Ok(Cluster::Joining { own: Some(node(&config.id)?), ports });
        }
        Ok(Cluster::Beacon { own: node(&config.id)?, ports, all, config: Box::new(config) })
    }

    fn ports(&self, host: &str, port: u16) -> Result<Ports, OptionError> {
        let port = self.client_port.unwrap_or(port);
        let clients = Address::new(host, port).expect("a host that was checked, and not port 0");
        Ports::new(clients).ok_or(OptionError::Port(port))
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::read;
    use super::*;

    #[test]
    fn the_beacons_variables_are_enough() {
        let resolve = |variables: &'static [(&str, &str)], flags: &[&str]| {
            let variable = |name: &str| variables.iter().find(|(n, _)| *n == name).map(|(_, value)| (*value).into());
            match read(flags, &[], None)?.cluster(variable) {
                Ok(Cluster::Beacon { own, ports, all, .. }) => Ok(format!("{own} of {} at {ports}", all.len())),
                Ok(Cluster::Listed { own, nodes }) => Ok(format!("{own} of {} listed", nodes.len())),
                Ok(Cluster::Joining { ports, .. }) => Ok(format!("joins at {ports}")),
                Err(error) => Err(error.to_string()),
            }
        };
        let members: &[_] = &[("CLUSTER", "1=a:7001,2=b:7001:9"), ("BROKER_ID", "2"), ("NODE_ADDRESS", "b:7001")];
        assert_eq!(resolve(members, &[]), Ok("2 of 2 at b:8001@18001".to_owned()));
        assert_eq!(resolve(members, &["--peers", "1=a:1,2=b:1"]), Ok("2 of 2 listed".to_owned()), "a list wins");
        assert_eq!(resolve(members, &["--node", "2"]), resolve(members, &[]));
        for flags in [["--peers", "1=a:1"], ["--node", "1"]] {
            assert!(resolve(members, &flags).expect_err("a second cluster").contains("node: 2; all nodes: 1, 2"));
        }
        let further: &[_] = &[("K8S", "true"), ("HOSTNAME", "app-1"), ("CLUSTER", "0=app-0.app:19877")];
        assert!(resolve(further, &["--join", "app-0.app"]).expect("valid").starts_with("joins at app-1"));
        let pods: &[_] = &[("K8S", "true"), ("HOSTNAME", "app-0"), ("CLUSTER", "0=app-0.app:19877,1=app-1.app:19877")];
        assert_eq!(resolve(pods, &["--client-port", "6379"]), Ok("1 of 2 at app-0.app:6379@16379".to_owned()));
        let no_peers: &[_] = &[("RAFTYARD_PEERS", "")];
        assert!(resolve(no_peers, &[]).expect_err("a separate cluster").contains("RAFTYARD_PEERS is empty"));
        assert_eq!(resolve(no_peers, &["--join", "a"]), Ok("joins at 127.0.0.1:6379@16379".to_owned()));
        let named: &[_] = &[("BROKER_ID", "one"), ("NODE_ADDRESS", "a:1")];
        assert!(resolve(named, &[]).expect_err("no number").contains("every member id must be a number"));
        assert!(resolve(&[("CLUSTER", "1=a:1")], &[]).expect_err("who is it?").contains("BROKER_ID"));
    }
}
