//! The connections between the cores of a [`SimCluster`], and their faults.

use super::cluster::{CoreAddr, SimCluster};
use super::scripted_peer::{DialResponse, ScriptedPeer};
use raftyard_raft::NodeId;
use raftyard_runtime::core::port::{CoreId, Input, LinkId};
use raftyard_runtime::wire::{Frame, FrameKind, Hello, Purpose};
use std::collections::{BTreeMap, BTreeSet};

/// One end of a connection.
pub(crate) type Endpoint = (CoreAddr, LinkId);

#[derive(Default)]
pub(crate) struct Network {
    /// Maps each endpoint of an open connection to the other endpoint.
    connections: BTreeMap<Endpoint, Endpoint>,
    accepted: u64,
    /// If set, all connections lead to the test.
    pub(super) scripted_peer: Option<ScriptedPeer>,
    /// The number of buffers that each endpoint has sent.
    pub(crate) buffers_sent: BTreeMap<Endpoint, u64>,
    /// The number of bytes that all endpoints have sent.
    pub(crate) bytes_sent: usize,
    /// Maximum size of a read, for traffic that is neither delayed nor blocked. By default, each buffer is one read.
    pub(crate) read_bytes_max: Option<usize>,
    /// The core that receives nothing. Its traffic collects in `undelivered`.
    pub(crate) blocked_receiver: Option<CoreAddr>,
    undelivered: Vec<(LinkId, Vec<u8>)>,
    /// The first node cannot connect to the second node.
    pub(crate) blocked_dial: Option<(NodeId, NodeId)>,
    /// Nodes that can neither dial nor be dialled.
    pub(crate) isolated: BTreeSet<NodeId>,
    /// The purpose of each dialled connection that has sent its handshake.
    purposes: BTreeMap<Endpoint, Purpose>,
    /// The connections with this purpose from the first node to the second node complete no send after their handshake. Their
    /// buffers collect in `unsent`.
    pub(crate) saturated: Option<(NodeId, NodeId, Purpose)>,
    unsent: Vec<(Endpoint, Vec<u8>)>,
    /// Whether the next send completes although its connection is saturated.
    passes_next: bool,
}

impl Network {
    pub(super) fn new(scripted_peer: Option<DialResponse>) -> Network {
        Network { scripted_peer: scripted_peer.map(ScriptedPeer::new), ..Network::default() }
    }

    /// Removes a node's connections, and returns them as pairs of the node's endpoint and the peer's endpoint.
    pub(super) fn remove_connections_of(&mut self, node: NodeId) -> Vec<(Endpoint, Endpoint)> {
        self.connections.retain(|_, (remote, _)| remote.0 != node);
        self.connections.extract_if(.., |(local, _), _| local.0 == node).collect()
    }

    /// The cores whose open connections a core has accepted, with one item for each connection.
    pub(crate) fn accepted_by(&self, addr: CoreAddr) -> Vec<CoreAddr> {
        let accepted = self.connections.iter().filter(|((local, link), _)| *local == addr && link.is_accepted());
        accepted.map(|(_, (remote, _))| *remote).collect()
    }

    /// Whether a send is waiting on a [saturated](Network::saturated) connection.
    pub(crate) fn has_unsent(&self) -> bool {
        !self.unsent.is_empty()
    }

    fn next_accepted_link(&mut self) -> LinkId {
        self.accepted += 1;
        LinkId::accepted(self.accepted)
    }

    fn allows_dial(&self, from: NodeId, to: NodeId) -> bool {
        self.blocked_dial != Some((from, to)) && !self.isolated.contains(&from) && !self.isolated.contains(&to)
    }
}

impl SimCluster {
    /// Closes all connections of a node, and prevents new connections while the node is in [`Network::isolated`].
    pub(crate) fn isolate(&mut self, node: NodeId) {
        self.network.isolated.insert(node);
        self.reset_connections(|(local, _), (remote, _)| local.0 == node || remote.0 == node);
    }

    /// Resets all connections between the second cores of the nodes. These connections carry messages, not heartbeats.
    pub(crate) fn reset_second_core_connections(&mut self) {
        self.reset_connections(|(local, _), (remote, _)| local.1 == CoreId(1) && remote.1 == CoreId(1));
    }

    /// Closes the connections that one node has dialled to another node, and sets [`Network::blocked_dial`].
    pub(crate) fn block_direction(&mut self, from: NodeId, to: NodeId) {
        self.network.blocked_dial = Some((from, to));

        let is_dialled =
            |(addr, link): Endpoint, (other, _): Endpoint| (addr.0, other.0) == (from, to) && !link.is_accepted();
        self.reset_connections(|local, remote| is_dialled(local, remote) || is_dialled(remote, local));
    }

    fn reset_connections(&mut self, selects: impl Fn(Endpoint, Endpoint) -> bool) {
        let selected = self.network.connections.extract_if(.., |local, remote| selects(*local, *remote));
        for ((addr, link), _) in selected.collect::<Vec<_>>() {
            self.input(addr, Input::LinkDown(link));
        }
    }

    /// Unblocks [`Network::blocked_receiver`], and delivers the traffic that it has missed.
    pub(crate) fn unblock_receiver(&mut self) {
        let addr = self.network.blocked_receiver.take().expect("a receiver is blocked");
        for (link, bytes) in std::mem::take(&mut self.network.undelivered) {
            self.input(addr, Input::Bytes { link, bytes: &bytes });
        }
    }

    /// Clears [`Network::saturated`], and completes the sends that have waited.
    pub(crate) fn end_saturation(&mut self) {
        self.network.saturated = None;
        for (local, buffer) in std::mem::take(&mut self.network.unsent) {
            self.transmit(local, buffer);
        }
    }

    /// Completes the oldest send that waits on a [saturated](Network::saturated) connection, if there is one.
    pub(crate) fn complete_one_send(&mut self) {
        if self.network.has_unsent() {
            let (local, buffer) = self.network.unsent.remove(0);
            self.network.passes_next = true;
            self.transmit(local, buffer);
        }
    }

    /// Makes a core accept a connection.
    pub(super) fn accept(&mut self, addr: CoreAddr) -> LinkId {
        let link = self.network.next_accepted_link();
        self.input(addr, Input::LinkUp(link));
        link
    }

    pub(super) fn dial(&mut self, local @ (from, link): Endpoint, to: CoreAddr) {
        if let Some(peer) = &mut self.network.scripted_peer {
            if let Some(input) = peer.handle_dial(link) {
                self.input(from, input);
            }
        } else if self.cores.contains_key(&to) && self.network.allows_dial(from.0, to.0) {
            let remote = (to, self.accept(to));
            self.network.connections.extend([(local, remote), (remote, local)]);
            self.input(from, Input::LinkUp(link));
        } else {
            self.input(from, Input::LinkDown(link));
        }
    }

    pub(super) fn transmit(&mut self, local @ (from, link): Endpoint, buffer: Vec<u8>) {
        if let Some(peer) = &mut self.network.scripted_peer {
            return peer.received.push(buffer);
        }
        let Some(&(to, remote_link)) = self.network.connections.get(&local) else { return };
        if let Some(hello) = read_hello(&buffer) {
            self.network.purposes.insert(local, hello.purpose);
        } else if let Some(&purpose) = self.network.purposes.get(&local)
            && self.network.saturated == Some((from.0, to.0, purpose))
            && !std::mem::take(&mut self.network.passes_next)
        {
            return self.network.unsent.push((local, buffer));
        }
        *self.network.buffers_sent.entry(local).or_default() += 1;
        let shared = self.cores.get_mut(&from).expect("the sender is running").take_shared(link);
        let sent = shared.slices(&buffer).collect::<Vec<_>>().concat();
        self.network.bytes_sent += sent.len();
        if self.delays.intercept(from, to, remote_link, &sent) {
            // `deliver_delayed` delivers the buffer.
        } else if self.network.blocked_receiver == Some(to) {
            self.network.undelivered.push((remote_link, sent));
        } else {
            for bytes in sent.chunks(self.network.read_bytes_max.unwrap_or(usize::MAX)) {
                self.input(to, Input::Bytes { link: remote_link, bytes });
            }
        }
        self.input(from, Input::Sent { link, buffer });
    }

    pub(super) fn close(&mut self, local: Endpoint) {
        if let Some(peer) = &mut self.network.scripted_peer {
            peer.closed.push(local.1);
        } else if let Some(remote @ (addr, link)) = self.network.connections.remove(&local) {
            self.network.connections.remove(&remote);
            self.input(addr, Input::LinkDown(link));
        }
    }
}

/// Returns the handshake that a buffer starts with, if any.
fn read_hello(buffer: &[u8]) -> Option<Hello> {
    // Checking the kind first avoids a checksum over every buffer.
    let buffer = (buffer.get(5) == Some(&(FrameKind::Hello as u8))).then_some(buffer)?;
    let (frame, _) = Frame::parse(buffer, buffer.len()).ok()??;
    Hello::read(frame.body).ok()
}
