//! Dials the cores of other nodes, and dials them again after a back-off when a connection ends.

use super::peers::Peer;
use super::silence::Silence;
use super::usage::Usage;
use super::window::Window;
use super::{BACKOFF_MAX, BACKOFF_MIN, DialState, HANDSHAKE_TIMEOUT, Links, OutLink, Traffic};
use crate::core::fair_queue::FairQueue;
use crate::core::ids::{CoreId, LinkId, MULTIPLEXER};
use crate::core::port::Output;
use crate::wire::{BatchWriter, Decoder};
use raftyard_raft::{GroupId, Instant, NodeId};
use std::collections::VecDeque;
use std::time::Duration;

impl Links {
    /// Dials the first core of every peer. This node's first core keeps a connection for messages and a connection for
    /// heartbeats, and any other core only [probes](super::topology) the peer.
    pub(in crate::core) fn dial_all(&mut self, now: Instant, outputs: &mut VecDeque<Output>) {
        let nodes: Vec<NodeId> = self.peers.keys().copied().collect();
        nodes.into_iter().for_each(|node| self.dial_node(node, now, outputs));
    }

    fn dial_node(&mut self, node: NodeId, now: Instant, outputs: &mut VecDeque<Output>) {
        let carries = self.hello.core == MULTIPLEXER;
        let kinds: &[Traffic] = if carries { &[Traffic::Messages, Traffic::Heartbeats] } else { &[Traffic::Probe] };
        for &traffic in kinds {
            let index = self.out_link(node, CoreId(0), traffic);
            self.dial(index, now, outputs);
        }
    }

    /// Adds a node to the peers, with its recorded identity, and dials it.
    pub(super) fn add_peer(&mut self, node: NodeId, now: Instant, outputs: &mut VecDeque<Output>) {
        let peer = self.remembered.remove(&node).unwrap_or_default();
        self.peers.insert(node, Peer { layout: None, reached: None, ..peer });
        self.forget_routes(node);
        self.swept.1.remove(&node);
        self.dial_node(node, now, outputs);
    }

    /// A node has just connected to this one, so it is up: connections to it that wait in back-off are dialled at the
    /// next deadline.
    pub(in crate::core) fn reset_backoff(&mut self, now: Instant, node: NodeId) {
        for out in self.out.iter_mut().filter(|out| out.node == node) {
            if let DialState::BackingOff { until } = &mut out.state {
                *until = now.min(*until);
                self.deadline = self.deadline.min(*until);
                out.backoff = BACKOFF_MIN;
            }
        }
    }

    /// Makes sure that the core of a node that hosts a group is dialled.
    pub(in crate::core) fn connect(&mut self, node: NodeId, group: GroupId) {
        self.route(node, group, Traffic::Messages);
    }

    /// Dials the core at the other end of an accepted connection, so that this core can respond to it.
    pub(in crate::core) fn connect_back(&mut self, link: LinkId) {
        if let Some((node, core)) = self.message_sender(link) {
            self.link_to(node, core, Traffic::Messages);
        }
    }

    /// A dialled peer has sent an acceptable welcome, so messages can be sent.
    pub(in crate::core) fn handle_dial_established(&mut self, now: Instant, link: LinkId) {
        if let Some(&index) = self.out_by_link.get(&link) {
            self.out[index].state = DialState::Up { since: now };
        }
    }

    /// The peer and the state of a dialled connection, while it is in use.
    pub(in crate::core) fn dialled_peer(&self, link: LinkId) -> Option<(NodeId, CoreId, DialState)> {
        let out = &self.out[*self.out_by_link.get(&link)?];
        Some((out.node, out.core, out.state))
    }

    /// The core that receives messages over a dialled connection; `None` if the connection is for something else, or is not up.
    pub(in crate::core) fn message_receiver(&self, link: LinkId) -> Option<(NodeId, CoreId)> {
        let out = &self.out[*self.out_by_link.get(&link)?];
        (out.traffic == Traffic::Messages && matches!(out.state, DialState::Up { .. })).then_some((out.node, out.core))
    }

    /// Whether this core has a connection for messages to a core, up or not.
    pub(in crate::core) fn knows(&self, node: NodeId, core: CoreId) -> bool {
        self.out_by_place.contains_key(&(node, core, Traffic::Messages))
    }

    /// The cores that messages can be sent to now.
    pub(in crate::core) fn up(&self) -> Vec<(NodeId, CoreId)> {
        let up = |out: &&OutLink| out.traffic == Traffic::Messages && matches!(out.state, DialState::Up { .. });
        self.out.iter().filter(up).map(|out| (out.node, out.core)).collect()
    }

    /// Whether messages can be sent to the core of a node that hosts a group.
    pub(in crate::core) fn reaches(&self, node: NodeId, group: GroupId) -> bool {
        let Some(core) = self.core_hosting(node, group) else { return false };
        let index =
            self.cached_link(node, core).or_else(|| self.out_by_place.get(&(node, core, Traffic::Messages)).copied());
        // A core that was never dialled is dialled with the first message.
        index.is_none_or(|index| matches!(self.out[index].state, DialState::Up { .. }))
    }

    pub(super) fn out_link(&mut self, node: NodeId, core: CoreId, traffic: Traffic) -> usize {
        let index = self.out.len();
        self.out.push(OutLink {
            node,
            core,
            traffic,
            link: LinkId::dialled(0),
            state: DialState::BackingOff { until: Instant(0) },
            backoff: BACKOFF_MIN,
            decoder: Decoder::default(),
            writer: BatchWriter::sharing(self.shared_bytes_min),
            dialled_at: Instant(0),
            next_clock_sample: Instant::NEVER,
            boot: 0,
            silence: Silence::default(),
            buffer: Vec::new(),
            call_batch: Vec::new(),
            is_unflushed: false,
            spare: None,
            sent_bytes: 0,
            sending_bytes: 0,
            call_bytes: 0,
            window: Window::new(self.send_buffer_bytes_max),
            usage: Usage::default(),
            paused: FairQueue::default(),
        });
        self.out_by_place.insert((node, core, traffic), index);
        index
    }

    pub(super) fn dial(&mut self, index: usize, now: Instant, outputs: &mut VecDeque<Output>) {
        self.dialled += 1;
        let link = LinkId::dialled(self.dialled);
        let out = &mut self.out[index];
        out.link = link;
        let until = now.after(HANDSHAKE_TIMEOUT);
        out.state = DialState::Handshaking { until };
        self.deadline = self.deadline.min(until);
        out.dialled_at = now;
        out.next_clock_sample = Instant::NEVER;
        (out.spare, out.sent_bytes) = (Some(Vec::new()), 0);
        out.window.restart();
        self.out_by_link.insert(link, index);
        outputs.push_back(Output::Dial { link, node: out.node, core: out.core });
    }

    /// Resets a connection that has ended, drops what it had to send, and schedules the next dial.
    pub(super) fn back_off(&mut self, index: usize, now: Instant, pause: Option<Duration>) -> Option<NodeId> {
        let out = &mut self.out[index];
        self.out_by_link.remove(&out.link);
        // Only a long-lived connection resets the backoff. If the peer closes the connection after each handshake, this core must
        // not dial in a tight loop.
        let was_up = match out.state {
            DialState::Up { since } => {
                if now.since(since) >= BACKOFF_MAX {
                    out.backoff = BACKOFF_MIN;
                }
                true
            }
            _ => false,
        };
        out.window.restart();
        let until = now.after(pause.unwrap_or(out.backoff));
        out.state = DialState::BackingOff { until };
        self.deadline = self.deadline.min(until);
        out.backoff = (out.backoff * 2).min(BACKOFF_MAX);
        out.decoder = Decoder::default();
        out.writer.abandon();
        (out.buffer, out.call_batch, out.call_bytes) = (Vec::new(), Vec::new(), 0);
        out.spare = None;

        if !was_up {
            let (node, link) = (out.node, out.link);
            self.note_unreachable(node, link);
            self.handle_failed_dial(index);
            return None;
        }

        self.disconnected.insert((out.node, out.core));
        (out.traffic == Traffic::Messages).then_some(out.node)
    }
}
