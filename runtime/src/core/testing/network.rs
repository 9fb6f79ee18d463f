//! Captures the frames that a test host sends, and connects two test hosts.

use super::TestHost;
use crate::core::config::CoreConfig;
use crate::core::host::Host;
use crate::core::ids::{CoreId, LinkId};
use crate::core::port::Output;
use crate::core::transport::Accepted;
use crate::core::transport::accepted::RemoteCore;
use crate::wire::{BatchReader, Frame, FrameKind, HEADER_BYTES, RECEIPT_KIND, Receipt};
use raftyard_raft::{GroupId, NodeId, Sender};
use std::collections::VecDeque;

/// A frame that was sent to another node.
pub(in crate::core) struct SentFrame {
    pub(in crate::core) to: NodeId,
    pub(in crate::core) kind: FrameKind,
    pub(in crate::core) payload: Vec<u8>,
    pub(in crate::core) body: Vec<u8>,
}

impl TestHost {
    /// Nodes 1 and 2, connected to each other.
    pub(in crate::core) fn pair() -> (TestHost, TestHost) {
        let second = |config: &mut CoreConfig| (config.node, config.peers) = (NodeId(2), vec![NodeId(1), NodeId(3)]);
        let (mut one, mut other) = (TestHost::new(), TestHost::with(second));
        one.connect(2);
        other.connect(1);
        (one, other)
    }

    /// Connects this core to the only core of `node` in both directions, and brings up all connections requested so far.
    pub(in crate::core) fn connect(&mut self, node: u64) {
        let Host { links, cx, .. } = &mut self.parts;
        links.set_cores(NodeId(node), 1);
        links.connect(NodeId(node), GroupId(1));
        links.handle_deadline(cx.now, &mut cx.outputs);
        for link in (1..100).map(LinkId::dialled) {
            if links.dialled_peer(link).is_some_and(|(of, ..)| of == NodeId(node)) {
                links.handle_dial_established(cx.now, link);
            }
        }
        let (link, from) = (LinkId::accepted(node), Sender { node: NodeId(node), keeps_promises: true });
        links.handle_up(cx.now, link, &mut cx.outputs);
        links.set_accepted_state(link, Accepted::Up { from });
    }

    /// Ends a turn: polls the groups that changed, and sends their messages.
    pub(in crate::core) fn turn(&mut self) {
        self.parts.log.note_progress(&self.parts.cx);
        self.liveness().check_idle_groups();
        for row in std::mem::take(&mut self.replicas.dirty) {
            self.replicas[row].leave_poll_list();
            self.settle(row);
            let Host { replicas, links, .. } = &mut self.parts;
            while let Some(outgoing) = raftyard_raft::Raft::poll_message(&mut replicas[row].raft) {
                links.send(outgoing.node, Default::default(), &outgoing.message);
            }
            self.parts.replicas.end_poll(&self.parts.cx, row);
        }
        self.liveness().respond_to_requests();
    }

    /// Delivers the sent frames to `other`. Returns their size in bytes, excluding coalesced heartbeats.
    pub(in crate::core) fn deliver_to(&mut self, other: &mut TestHost) -> usize {
        let (now, from) = (other.cx.now, Sender { node: self.cx.config.node, keeps_promises: true });
        let link = LinkId::accepted(from.node.0);
        let mut said = 0;
        for SentFrame { kind, payload, body, .. } in self.sent() {
            let bytes = HEADER_BYTES + payload.len() + body.len();
            other.links.note_received(now, link, bytes);
            let frame = Frame { kind, payload: &payload, body: &body };
            // A receipt has the kind of a heartbeat frame, but no log mark.
            if kind == RECEIPT_KIND && payload.is_empty() {
                other.links.handle_receipt(from.node, CoreId(0), Receipt::read(&body).expect("a receipt"));
                said += bytes;
                continue;
            }
            if kind == FrameKind::Heartbeats {
                other.liveness().dispatch_heartbeats(now, link, from, &frame).expect("the frame is well-formed");
                continue;
            }
            said += bytes;
            if kind != FrameKind::Messages {
                let remote = RemoteCore { from, core: CoreId(0), cores: 1 };
                other.liveness().handle_coalescing(now, remote, &frame).expect("the frame is well-formed");
                continue;
            }
            let mut reader = BatchReader::default();
            let mut messages = reader.open(&frame).expect("the frame is well-formed");
            while let Some(message) = messages.read().expect("the frame is well-formed") {
                let row = *other.replicas.index.get(&message.group).expect("it is there");
                let handled = other.update(row, |replica, cx| replica.raft.handle_message(cx.now, from, message));
                handled.expect("a message that a replica may send");
            }
        }
        said
    }

    /// Advances both hosts to the next heartbeat, and exchanges their frames. Returns the bytes exchanged, excluding coalesced
    /// heartbeats.
    pub(in crate::core) fn exchange_with(&mut self, other: &mut TestHost) -> usize {
        for host in [&mut *self, other] {
            let interval = host.cx.config.heartbeat_interval;
            let now = host.pass(interval);
            host.send_heartbeats(now);
            host.flush_heartbeats();
        }
        let mut said = 0;
        for _ in 0..3 {
            self.turn();
            said += self.deliver_to(other);
            other.turn();
            said += other.deliver_to(self);
        }
        said
    }

    /// The frames that were sent since the last call.
    pub(in crate::core) fn sent(&mut self) -> Vec<SentFrame> {
        let (mut outputs, mut sent) = (VecDeque::new(), Vec::new());
        self.links.flush(&mut outputs);
        for output in outputs {
            let Output::Send { link, buffer } = output else { unreachable!("it only sends") };
            let (to, ..) = self.links.dialled_peer(link).expect("it is in use");
            let mut rest = &buffer[..];
            while let Some((frame, len)) = Frame::parse(rest, usize::MAX).expect("a frame") {
                let (payload, body) = (frame.payload.to_vec(), frame.body.to_vec());
                sent.push(SentFrame { to, kind: frame.kind, payload, body });
                rest = &rest[len..];
            }
            self.links.handle_sent(link, buffer);
        }
        sent
    }
}
