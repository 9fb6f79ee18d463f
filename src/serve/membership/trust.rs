//! Decides how far this node trusts the peer at an address before that peer has proved that it knows a password.
//!
//! A node of an earlier release cannot give such a proof, and it accepts only the password itself. An impostor can claim
//! to be such a node, so the claim counts only if something else supports it.

use super::client::{Access, Trust};
use super::protocol::Sender;
use super::topology::NODES_MAX;
use super::{Membership, lock};
use raftyard::beacon::Address;
use std::collections::HashMap;
use std::time::{Duration, Instant};

/// How long an announcement stays valid. A running node repeats it several times per second.
const ANNOUNCEMENT_LIFETIME: Duration = Duration::from_secs(5);
const OLDER_PEERS_MAX: usize = 2 * NODES_MAX;

/// The addresses that nodes of an earlier release have announced after they authenticated to this node.
#[derive(Debug, Default)]
pub(super) struct OlderPeers(HashMap<Address, Instant>);

impl OlderPeers {
    fn note(&mut self, address: &Address, now: Instant) {
        self.0.retain(|_, announced| now - *announced < ANNOUNCEMENT_LIFETIME);
        if self.0.len() < OLDER_PEERS_MAX {
            self.0.insert(address.clone(), now);
        }
    }

    fn contains(&self, address: &Address, now: Instant) -> bool {
        self.0.get(address).is_some_and(|announced| now - *announced < ANNOUNCEMENT_LIFETIME)
    }
}

impl Membership {
    /// Records a member that has authenticated without the challenge-response login.
    pub(in crate::serve) fn note_older_peer(&self, sender: &Sender) {
        lock(&self.older_peers).note(&sender.address.clients, Instant::now());
    }

    /// The access for periodic requests to a peer. Nodes do not announce themselves before they belong to a cluster, so
    /// until then this node has to trust the addresses in its settings.
    pub(super) fn access_to_peer(&self, address: &Address) -> Access {
        self.access_to(address, self.topology().is_none())
    }

    /// `is_operators_choice` means that the operator has named the address for this purpose.
    pub(super) fn access_to(&self, address: &Address, is_operators_choice: bool) -> Access {
        let is_found = |id: &u64| self.nodes.found(*id).is_some_and(|ports| ports.clients == *address);
        let access = lock(&self.access).clone();
        // Earlier releases have no admin password, so a node that has one makes no exceptions for them.
        let admits_older = !access.credentials.admin.is_set();
        let trust = if admits_older && lock(&self.older_peers).contains(address, Instant::now()) {
            Trust::Vouched
        } else if self.nodes.beacon_tls.is_none() && self.nodes.founders.iter().any(is_found) {
            Trust::Hearsay
        } else if admits_older && is_operators_choice {
            Trust::Vouched
        } else {
            Trust::Known
        };
        Access { trust, ..access }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_announcement_covers_one_address_and_expires() {
        let [announced, other] = ["a:1", "a:2"].map(|text| text.parse::<Address>().expect("valid"));
        let (mut peers, now) = (OlderPeers::default(), Instant::now());
        peers.note(&announced, now);
        assert!(peers.contains(&announced, now + ANNOUNCEMENT_LIFETIME / 2));
        assert!(!peers.contains(&other, now));
        assert!(!peers.contains(&announced, now + ANNOUNCEMENT_LIFETIME));
    }
}
