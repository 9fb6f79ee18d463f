//! Closes connections without dialling them again.

use super::{Accepted, DialState, Links, OutLink};
use crate::core::ids::LinkId;
use crate::core::port::Output;
use crate::wire::Purpose;
use raftyard_raft::NodeId;
use std::collections::{BTreeSet, VecDeque};

impl Links {
    /// Closes all connections and dials none again: the core's log has failed, or the core shuts down.
    pub(in crate::core) fn close_all(&mut self, outputs: &mut VecDeque<Output>) {
        self.close_except(None, outputs);
        self.peers.clear();
    }

    /// Closes all connections except heartbeat connections, which are still dialled again if they break.
    pub(in crate::core) fn close_all_except_heartbeats(&mut self, outputs: &mut VecDeque<Output>) {
        self.close_except(Some(Purpose::Heartbeats), outputs);
    }

    /// The peers and wanted nodes with which no connection is established in either direction.
    pub(super) fn absent(&self) -> BTreeSet<NodeId> {
        let mut absent: BTreeSet<NodeId> = self.peers.keys().copied().chain(self.unresolved.nodes()).collect();
        for out in self.out.iter().filter(|out| matches!(out.state, DialState::Up { .. })) {
            absent.remove(&out.node);
        }
        for accepted in self.accepted.values() {
            if let Accepted::Recording { from } | Accepted::Held { from } | Accepted::Up { from } = accepted.state {
                absent.remove(&from.node);
            }
        }
        absent
    }

    /// The connections with a node, in both directions.
    pub(in crate::core) fn with(&self, node: NodeId) -> Vec<LinkId> {
        let dialled = self.out.iter().filter(|out| out.node == node && self.out_by_link.contains_key(&out.link));
        let accepted = self.accepted.iter().filter(|(_, accepted)| {
            matches!(accepted.state, Accepted::Recording { from } | Accepted::Held { from } | Accepted::Up { from } if from.node == node)
        });
        dialled.map(|out| out.link).chain(accepted.map(|(link, _)| *link)).collect()
    }

    /// Records which run of a peer has accepted a dialled connection.
    pub(in crate::core) fn note_boot(&mut self, link: LinkId, boot: u64) {
        if let Some(&index) = self.out_by_link.get(&link) {
            self.out[index].boot = boot;
        }
    }

    /// The established connections to runs of a node other than `boot`. If the node's machine crashed, nothing has closed them.
    pub(in crate::core) fn to_other_runs(&self, node: NodeId, boot: u64) -> Vec<LinkId> {
        let stale = self.out.iter().filter(|out| out.node == node && out.is_up() && out.boot != boot);
        stale.map(|out| out.link).collect()
    }

    /// Stops dialling an absent node. Unless the node is retired, its store id and last incarnation are remembered, so that no
    /// other node can connect under its id.
    pub(in crate::core) fn forget(&mut self, node: NodeId, outputs: &mut VecDeque<Output>) {
        self.unresolved.remove(node);
        self.remembered.extend(self.peers.remove_entry(&node));
        self.remembered.retain(|node, _| !self.retired.contains(*node));
        self.moved.retain(|(of, _), _| *of != node);
        self.retain_dialled(|out| out.node != node, outputs);
    }

    fn close_except(&mut self, kept: Option<Purpose>, outputs: &mut VecDeque<Output>) {
        self.retain_dialled(|out| Some(out.traffic.purpose()) == kept, outputs);
        self.senders.clear();
        let closed = self.accepted.extract_if(.., |_, accepted| Some(accepted.purpose) != kept);
        outputs.extend(closed.map(|(link, _)| Output::Close(link)));
        self.held.retain(|link, _| self.accepted.contains_key(link));
    }

    pub(super) fn retain_dialled(&mut self, stays: impl Fn(&OutLink) -> bool, outputs: &mut VecDeque<Output>) {
        let closed = self.out_by_link.extract_if(|_, index| !stays(&self.out[*index]));
        outputs.extend(closed.map(|(link, _)| Output::Close(link)));
        self.out.retain(stays);
        self.resumed = None;
        self.out_by_place.clear();
        self.routes.fill_with(Default::default);
        self.unflushed.clear();
        self.saturated.clear();

        for (index, out) in self.out.iter().enumerate() {
            self.unflushed.extend(out.is_unflushed.then_some(index));
            self.saturated.extend((!out.paused.is_empty()).then_some(index));
            self.out_by_place.insert((out.node, out.core, out.traffic), index);
            if let Some(by_link) = self.out_by_link.get_mut(&out.link) {
                *by_link = index;
            }
        }
    }
}
