//! Decides to which cores of a peer this core stays connected.
//!
//! A core always dials one core of each peer, its *counterpart*, which hosts the same groups if possible. Through
//! that connection and its reverse, every core learns the peer's identity and log mark, even before they
//! share a group. Any other core is dialled when there is something to send to it, or when it has dialled this core.
//!
//! The counterpart depends on the peer's number of cores, and only the first core is certain to exist. A core
//! therefore starts with a *probe*: a connection to the first core that ends with its handshake.

use super::{Links, OutLink, Traffic};
use crate::core::group::ReplicaTable;
use crate::core::group::state::ReplicaState;
use crate::core::ids::{CoreId, LinkId, MULTIPLEXER};
use crate::core::port::Output;
use raftyard_raft::NodeId;
use std::collections::VecDeque;

impl Links {
    /// The core of a peer that this core always dials, if it is known.
    pub(super) fn counterpart(&self, node: NodeId) -> Option<CoreId> {
        if self.hello.core == MULTIPLEXER {
            return Some(MULTIPLEXER);
        }

        Some(self.core_layout.counterpart(self.hello.core, self.layout_of(node)?))
    }

    /// Whether the connection to this core's counterpart on a node is up.
    pub(in crate::core) fn is_connected(&self, node: NodeId) -> bool {
        let index = self.counterpart(node).and_then(|core| self.out_by_place.get(&(node, core, Traffic::Messages)));
        index.is_some_and(|&index| self.out[index].is_up())
    }

    /// Dials the counterpart on a node whose welcome has arrived. The first core has dialled it from the start.
    pub(in crate::core) fn connect_counterpart(&mut self, node: NodeId) {
        if let Some(core) = self.counterpart(node).filter(|_| self.hello.core != MULTIPLEXER) {
            self.link_to(node, core, Traffic::Messages);
        }
    }

    /// Closes `link` permanently if it is a probe.
    pub(in crate::core) fn finish_probe(&mut self, link: LinkId, outputs: &mut VecDeque<Output>) {
        let is_probe = self.out_by_link.get(&link).is_some_and(|&index| self.out[index].traffic == Traffic::Probe);
        if is_probe {
            self.retain_dialled(|out| out.link != link, outputs);
        }
    }

    /// Probes a node again if its counterpart could not be dialled, because the node may have fewer cores now.
    pub(super) fn handle_failed_dial(&mut self, index: usize) {
        let OutLink { node, core, traffic, .. } = self.out[index];

        if traffic == Traffic::Messages && core != MULTIPLEXER && self.counterpart(node) == Some(core) {
            self.link_to(node, MULTIPLEXER, Traffic::Probe);
        }
    }

    /// Stops dialling the cores that have lost a connection with this core, unless they share a group with it or are
    /// still connected to it. Otherwise, two cores would keep dialling each other back after every restart.
    ///
    /// An established connection is never closed for being unused, because that could fail a call that is in flight.
    #[inline]
    pub(in crate::core) fn drop_unneeded(&mut self, replicas: &ReplicaTable, outputs: &mut VecDeque<Output>) {
        if !self.disconnected.is_empty() {
            self.review_disconnected(replicas, outputs);
        }
    }

    #[cold]
    fn review_disconnected(&mut self, replicas: &ReplicaTable, outputs: &mut VecDeque<Output>) {
        let mut unneeded = std::mem::take(&mut self.disconnected);
        unneeded.retain(|&(node, core)| {
            self.counterpart(node).is_some_and(|counterpart| counterpart != core) && !self.receives_from(node, core)
        });

        for replica in replicas.iter().filter(|replica| !matches!(replica.state(), ReplicaState::Vacant)) {
            if unneeded.is_empty() {
                return;
            }

            for member in replica.raft.configuration().members() {
                if let Some(core) = self.core_hosting(member.node, replica.raft.group()) {
                    unneeded.remove(&(member.node, core));
                }
            }
        }

        let is_in_use = |out: &OutLink| out.is_up() || out.traffic == Traffic::Probe || !out.paused.is_empty();
        self.retain_dialled(|out| is_in_use(out) || !unneeded.contains(&(out.node, out.core)), outputs);
    }
}
