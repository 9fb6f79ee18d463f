//! The connections between simulated nodes.

use super::CORE;
use raftyard_node::NodeId;
use raftyard_node::settings::Resolver;
use raftyard_runtime::core::port::{Input, LinkId};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;

#[derive(Default)]
pub(super) struct Network {
    /// The input for the next turn of each running node.
    pub(super) inboxes: BTreeMap<u64, Vec<Delivery>>,
    /// The other end of each connection.
    ends: BTreeMap<(u64, LinkId), (u64, LinkId)>,
    pub(super) cut_off: BTreeSet<u64>,
    pub(super) cut_links: BTreeSet<(u64, u64)>,
    accepted: u64,
    pub(super) addresses: BTreeMap<u64, SocketAddr>,
    pub(super) resolvers: BTreeMap<u64, Arc<dyn Resolver>>,
    /// How often each node has dialled a wrong address for each peer.
    misses: BTreeMap<(u64, u64), usize>,
}

pub(super) enum Delivery {
    Input(Box<Input<'static>>),
    Bytes(LinkId, Vec<u8>),
}

impl Network {
    pub(super) fn notify(&mut self, node: u64, input: Input<'static>) {
        self.inboxes.get_mut(&node).unwrap().push(Delivery::Input(Box::new(input)));
    }

    /// Returns the node that a connection for `peer` reaches. Like a driver, it tries the peer's addresses in turn.
    fn locate(&mut self, node: u64, peer: u64) -> Option<u64> {
        if self.addresses.is_empty() {
            return Some(peer);
        }

        let misses = self.misses.entry((node, peer)).or_default();
        let address = self.resolvers[&node].addresses(NodeId(peer), CORE).into_iter().cycle().nth(*misses)?;
        let reached = self.addresses.iter().find(|(_, own)| **own == address).map(|(id, _)| *id);

        *misses += usize::from(reached != Some(peer));
        reached
    }

    pub(super) fn dial(&mut self, node: u64, link: LinkId, peer: u64) {
        let Some(peer) = self.locate(node, peer) else { return self.notify(node, Input::LinkDown(link)) };
        let is_cut_off = self.cut_off.contains(&node) || self.cut_off.contains(&peer);
        if !self.inboxes.contains_key(&peer) || is_cut_off || self.cut_links.contains(&(node, peer)) {
            return self.notify(node, Input::LinkDown(link));
        }

        self.accepted += 1;
        let accepted = LinkId::accepted(self.accepted);
        self.ends.insert((node, link), (peer, accepted));
        self.ends.insert((peer, accepted), (node, link));

        self.notify(node, Input::LinkUp(link));
        self.notify(peer, Input::LinkUp(accepted));
    }

    pub(super) fn send(&mut self, node: u64, link: LinkId, buffer: Vec<u8>) {
        let Some(&(peer, remote)) = self.ends.get(&(node, link)) else { return };

        self.inboxes.get_mut(&peer).unwrap().push(Delivery::Bytes(remote, buffer.clone()));
        self.notify(node, Input::Sent { link, buffer });
    }

    pub(super) fn close(&mut self, node: u64, link: LinkId) {
        let Some((peer, remote)) = self.ends.remove(&(node, link)) else { return };
        self.ends.remove(&(peer, remote));

        self.notify(node, Input::LinkDown(link));
        self.notify(peer, Input::LinkDown(remote));
    }

    pub(super) fn disconnect(&mut self, node: u64) {
        let ends: Vec<_> = self.ends.keys().copied().filter(|(owner, _)| *owner == node).collect();
        for (_, link) in ends {
            self.close(node, link);
        }
    }
}
