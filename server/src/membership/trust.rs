//! Decides how far this node trusts the peer at an address before that peer has proved that it knows a password.
//!
//! A node of an earlier release cannot give such a proof, and it accepts only the password itself. An impostor can claim
//! to be such a node, so the claim alone never counts. A real older node authenticates to this node with the password
//! and asks for a report several times per second. This node sends a password only while it receives such calls, and it
//! sends only the password that it received.
//!
//! An address is untrusted unless a rule here names it. Do not invert this by looking for the address in the beacon:
//! the beacon's contents can change between the choice of an address and the connection to it.

use super::client::{Access, Trust};
use super::protocol::Sender;
use super::topology::NODES_MAX;
use super::{Membership, lock};
use crate::credentials::Password;
use raftyard_beacon::Address;
use std::collections::HashMap;
use std::time::{Duration, Instant};

/// How long a call stays valid. A running node repeats it several times per second.
const CALL_LIFETIME: Duration = Duration::from_secs(5);
const OLDER_PEERS_MAX: usize = 2 * NODES_MAX;

/// The recent calls from nodes of an earlier release, by the address that each caller announced. A node that does not
/// belong to a cluster yet announces no address.
#[derive(Debug, Default)]
pub(super) struct OlderPeers(HashMap<Option<Address>, Call>);

#[derive(Debug)]
struct Call {
    at: Instant,
    /// The password with which the caller authenticated.
    password: Password,
}

impl OlderPeers {
    fn note(&mut self, address: Option<Address>, password: Password, now: Instant) {
        self.0.retain(|_, call| now - call.at < CALL_LIFETIME);
        if self.0.len() < OLDER_PEERS_MAX {
            self.0.insert(address, Call { at: now, password });
        }
    }

    /// The password of the older peer that has announced `address`.
    fn password_at(&self, address: &Address, now: Instant) -> Option<&Password> {
        let call = self.0.get(&Some(address.clone()))?;
        (now - call.at < CALL_LIFETIME).then_some(&call.password)
    }

    /// The password of the older peer that has called most recently.
    fn latest_password(&self, now: Instant) -> Option<&Password> {
        let call = self.0.values().max_by_key(|call| call.at)?;
        (now - call.at < CALL_LIFETIME).then_some(&call.password)
    }
}

impl Membership {
    /// Records a request for a report from a peer that has authenticated with `password` instead of a proof.
    pub(crate) fn note_older_peer(&self, sender: Option<&Sender>, password: Password) {
        let address = sender.map(|sender| sender.address.clients.clone());
        lock(&self.older_peers).note(address, password, Instant::now());
    }

    /// The access to a peer whose address comes from the settings, the topology or the beacon. Older nodes announce no
    /// address before they belong to a cluster, so until then this node has to rely on the addresses in its settings.
    pub(super) fn access_to_peer(&self, address: &Address) -> Access {
        let is_configured = self.is_configured(address);
        let trust = if is_configured { Trust::Known } else { Trust::Unverified };
        self.access_to(address, trust, is_configured && self.topology().is_none())
    }

    /// The access to an empty node whose address the operator has named in a command.
    pub(super) fn access_to_joining(&self, address: &Address) -> Access {
        self.access_to(address, Trust::Known, true)
    }

    /// The access to an empty node at the address of the member that it replaces. The operator has not named that
    /// address in the command, and it may come from the beacon.
    pub(super) fn access_to_replacement(&self, address: &Address) -> Access {
        if self.is_configured(address) { self.access_to_joining(address) } else { self.access_to_peer(address) }
    }

    /// `trust` applies unless the peer may run an earlier release. `may_be_unannounced` means that any older caller may
    /// be the peer at this address.
    fn access_to(&self, address: &Address, trust: Trust, may_be_unannounced: bool) -> Access {
        let access = lock(&self.access).clone();
        let (older, now) = (lock(&self.older_peers), Instant::now());
        let received = older.password_at(address, now).or(older.latest_password(now).filter(|_| may_be_unannounced));
        // A node that has an admin password has no client password for its peers, so it never has a fallback.
        let fallback = received.filter(|password| access.credentials.client.contains(password)).cloned();
        Access { trust: if fallback.is_some() { Trust::Exempt } else { trust }, fallback, ..access }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_call_covers_one_address_and_expires() {
        let [announced, other] = ["a:1", "a:2"].map(|text| text.parse::<Address>().expect("valid"));
        let (mut peers, now) = (OlderPeers::default(), Instant::now());
        let password = Password::new("secret").expect("not empty");
        peers.note(Some(announced.clone()), password.clone(), now);
        assert_eq!(peers.password_at(&announced, now + CALL_LIFETIME / 2), Some(&password));
        assert_eq!(peers.latest_password(now + CALL_LIFETIME / 2), Some(&password));
        assert_eq!(peers.password_at(&other, now), None);
        assert_eq!(peers.password_at(&announced, now + CALL_LIFETIME), None);
        assert_eq!(peers.latest_password(now + CALL_LIFETIME), None);
    }
}
