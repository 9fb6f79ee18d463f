//! Decides how far this node trusts the peer at an address before that peer has proved that it knows a password.
//!
//! An address is untrusted unless a rule here names it. Do not invert this by looking for the address in the beacon:
//! the beacon's contents can change between the choice of an address and the connection to it.

use super::client::{Access, Trust};
use super::{ServerMembership, lock};
use raftyard_beacon::Address;

impl ServerMembership {
    /// The access to a peer whose address comes from the settings, the topology or the beacon.
    pub(super) fn access_to_peer(&self, address: &Address) -> Access {
        self.access_with(if self.is_configured(address) { Trust::Known } else { Trust::Unverified })
    }

    /// The access to an empty node whose address the operator has named in a command.
    pub(super) fn access_to_joining(&self) -> Access {
        self.access_with(Trust::Known)
    }

    fn access_with(&self, trust: Trust) -> Access {
        Access { trust, ..lock(&self.access).clone() }
    }

    /// Whether the address is in the settings, or in a beacon that only authenticated members can change.
    fn is_configured(&self, address: &Address) -> bool {
        let nodes = &self.nodes;
        let is_found = |id: &u64| nodes.discovered(*id).is_some_and(|ports| ports.clients == *address);
        nodes.seeds.contains(address)
            || nodes.peers.values().any(|ports| ports.clients == *address)
            || (nodes.beacon_tls.is_some() && nodes.initial_members.iter().any(is_found))
    }
}
