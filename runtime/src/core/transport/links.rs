//! A core's connections. The core sends messages over the connections that it dialled, and receives messages over the connections
//! that it accepted. This file decides which peers are admitted, buffers outgoing data, and schedules reconnects. It must never
//! depend on the meaning of messages.

mod closing;
mod error;
mod hosting;
pub(in crate::core) mod received;
#[cfg(test)]
mod tests;
mod wanted;

use crate::core::config::CoreConfig;
use crate::core::peers::Peer;
use crate::core::peers::retired::Retired;
use crate::core::port::{CoreId, LinkId, Output};
use crate::identity::GroupIdentity;
use crate::wire::{
    BatchReader, BatchWriter, Decoder, FrameKind, HEADER_BYTES, HeartbeatPart, Hello, Introduction, Purpose,
    WIRE_VERSION_NEWEST, finish_frame, format_descriptor, start_frame,
};
use raftyard_raft::{GroupId, Instant, Message, NodeId, Sender};
use raftyard_storage::starts::{LogMark, PeerStart};
use raftyard_storage::wal::{BatchSeq, StoreId};
use rustc_hash::FxHashMap;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;
use wanted::Wanted;

pub(in crate::core) use error::LinkError;
pub(in crate::core) use received::{Received, Speaker};

/// The core that multiplexes the heartbeats of its node.
pub(in crate::core) const MULTIPLEXER: CoreId = CoreId(0);
/// Maximum number of accepted connections that have not sent a handshake. Further connections are closed immediately. Identified
/// connections are limited per node ([`Links::has_place_for`]).
const UNIDENTIFIED_MAX: usize = 256;
const BACKOFF_MIN: Duration = Duration::from_millis(20);
const BACKOFF_MAX: Duration = Duration::from_secs(1);
/// Back-off after a refusal, which only an operator can resolve.
const BACKOFF_REFUSED: Duration = Duration::from_secs(5);
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// A send buffer that a burst has grown beyond this is freed.
const BUFFER_KEPT_BYTES: usize = 4 << 20;

/// The state of a dialled connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::core) enum Dialled {
    /// Down, until it is dialled again.
    Resting { until: Instant },
    /// Connecting, waiting for the handshake response, or waiting for the peer's identity to be durable.
    Greeting { until: Instant },
    /// Messages can be sent.
    Up { since: Instant },
}

/// The connection to one core of another node. This state persists across reconnects.
#[derive(Debug)]
struct OutLink {
    node: NodeId,
    core: CoreId,
    purpose: Purpose,
    link: LinkId,
    state: Dialled,
    backoff: Duration,
    decoder: Decoder,
    writer: BatchWriter,
    /// Whether messages carry the identity of their sender, which needs wire version 7.
    sends_identities: bool,
    /// Bytes that wait to be sent.
    buffer: Vec<u8>,
    /// The second buffer; `None` while the driver is sending it.
    spare: Option<Vec<u8>>,
    /// Bytes handed to the driver since the connection was dialled.
    sent_bytes: u64,
}

/// The state of an accepted connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::core) enum Accepted {
    /// The peer has not introduced itself yet.
    Silent { until: Instant },
    /// The peer is known, but its identity is not durable yet.
    Recording { from: Sender },
    /// Messages can be received.
    Up { from: Sender },
}

#[derive(Debug)]
struct InLink {
    state: Accepted,
    /// The peer's core that dialled.
    core: CoreId,
    purpose: Purpose,
    decoder: Decoder,
    received: Received,
}

/// All connections of a core.
#[derive(Debug)]
pub(in crate::core) struct Links {
    pub(in crate::core) peers: BTreeMap<NodeId, Peer>,
    /// The recorded identities of nodes that are not currently peers.
    remembered: BTreeMap<NodeId, Peer>,
    pub(in crate::core) wanted: Wanted,
    pub(in crate::core) retired: Retired,
    /// When the core last swept for nodes to forget, and which nodes were absent then.
    pub(in crate::core) swept: (Instant, BTreeSet<NodeId>),
    out: Vec<OutLink>,
    out_by_place: FxHashMap<(NodeId, CoreId, Purpose), usize>,
    out_by_link: FxHashMap<LinkId, usize>,
    /// Caches `out_by_place` for messages: by node, and then by that node's core. It is cleared whenever `out` loses a
    /// connection or a peer's number of cores changes.
    routes: FxHashMap<NodeId, Box<[Option<usize>]>>,
    accepted: BTreeMap<LinkId, InLink>,
    dialled: u64,
    /// Groups of this core whose replica on another node was moved away from the core that the group's id determines.
    moved: FxHashMap<(NodeId, GroupId), CoreId>,
    hello: Hello,
    /// The payload of every handshake frame.
    introduction: Vec<u8>,
    /// The newest wire version that this core uses.
    wire_version: u8,
    send_buffer_bytes_max: usize,
    frame_bytes_max: usize,
    /// The message layout that a peer must have.
    pub(in crate::core) format: u32,
    /// Taken out while a frame is read.
    pub(in crate::core) reader: BatchReader,
}

impl Links {
    pub(in crate::core) fn new(config: &CoreConfig, known: &[(NodeId, StoreId)], opened_at: BatchSeq) -> Links {
        let mut remembered: BTreeMap<NodeId, Peer> = BTreeMap::new();
        for (node, store) in known {
            // The directory of a node whose id has the highest bit looks like a start, so such a record is read as both.
            remembered.entry(*node).or_default().store = Some((*store, BatchSeq(0)));
            if let Some((node, start)) = PeerStart::recorded(*node, *store) {
                remembered.entry(node).or_default().start = Some((start, BatchSeq(0)));
            }
        }
        let retired = Retired::new(known);
        remembered.retain(|node, _| !retired.contains(*node));
        let peers = config.peers.iter().filter(|node| !retired.contains(**node));
        let peers = peers.map(|node| (*node, remembered.remove(node).unwrap_or_default())).collect();
        let hello = Hello {
            format: format_descriptor(),
            cluster: config.cluster,
            node: config.node,
            core: config.core,
            cores: config.cores,
            store: config.store,
            boot: config.boot,
            to_node: NodeId(0),
            to_core: CoreId(0),
            entry_bytes_max: u32::try_from(config.entry_bytes_max).expect("entry_bytes_max is below 4 GiB"),
            frame_bytes_max: u32::try_from(config.frame_bytes_max).expect("frame_bytes_max is below 4 GiB"),
            promise_nanos: config.promise_nanos(),
            purpose: Purpose::Messages,
        };
        Links {
            peers,
            remembered,
            wanted: Wanted::default(),
            retired,
            swept: Default::default(),
            out: Vec::new(),
            out_by_place: FxHashMap::default(),
            out_by_link: FxHashMap::default(),
            routes: FxHashMap::default(),
            accepted: BTreeMap::new(),
            dialled: 0,
            moved: FxHashMap::default(),
            hello,
            introduction: Introduction::new(config.start, config.names, opened_at).encode(),
            wire_version: WIRE_VERSION_NEWEST,
            send_buffer_bytes_max: config.send_buffer_bytes_max,
            frame_bytes_max: config.frame_bytes_max,
            format: format_descriptor(),
            reader: BatchReader::default(),
        }
    }

    pub(in crate::core) fn introduction(&self) -> &[u8] {
        &self.introduction
    }

    /// Whether both this node and `node` support a wire version. False until a handshake with `node` has succeeded.
    pub(in crate::core) fn supports(&self, node: NodeId, version: u8) -> bool {
        self.uses(version) && self.peers.get(&node).is_some_and(|peer| peer.wire_version >= version)
    }

    /// Whether this node supports a wire version.
    pub(in crate::core) const fn uses(&self, version: u8) -> bool {
        self.wire_version >= version
    }

    /// Announces and uses at most this wire version.
    pub(in crate::core) fn limit_wire_version(&mut self, version: u8) {
        self.wire_version = self.wire_version.min(version);
        self.introduction[0] = self.wire_version;
    }

    /// Dials the first core of every peer, whose handshake reports how many cores that node has. The core that multiplexes
    /// heartbeats dials a second connection for them.
    pub(in crate::core) fn dial_all(&mut self, now: Instant, outputs: &mut VecDeque<Output>) {
        let nodes: Vec<NodeId> = self.peers.keys().copied().collect();
        nodes.into_iter().for_each(|node| self.dial_node(node, now, outputs));
    }

    fn dial_node(&mut self, node: NodeId, now: Instant, outputs: &mut VecDeque<Output>) {
        let carries = self.hello.core == MULTIPLEXER;
        let purposes: &[Purpose] =
            if carries { &[Purpose::Messages, Purpose::Heartbeats] } else { &[Purpose::Messages] };
        for &purpose in purposes {
            let place = self.out_link(node, CoreId(0), purpose);
            self.dial(place, now, outputs);
        }
    }

    /// Adds a node to the peers, with its recorded identity, and dials it.
    pub(in crate::core) fn add_peer(&mut self, node: NodeId, now: Instant, outputs: &mut VecDeque<Output>) {
        let peer = self.remembered.remove(&node).unwrap_or_default();
        self.peers.insert(node, Peer { cores: None, ..peer });
        self.routes.remove(&node);
        self.swept.1.remove(&node);
        self.dial_node(node, now, outputs);
    }

    /// A node has just connected to this one, so it is up: connections to it that wait in back-off are dialled at the
    /// next deadline.
    pub(in crate::core) fn reset_backoff(&mut self, now: Instant, node: NodeId) {
        for out in self.out.iter_mut().filter(|out| out.node == node) {
            if let Dialled::Resting { until } = &mut out.state {
                *until = now.min(*until);
                out.backoff = BACKOFF_MIN;
            }
        }
    }

    /// Puts a message into the send buffer for the core that hosts its group. Returns false if the message was dropped,
    /// because that core is unreachable or the buffer is full.
    pub(in crate::core) fn send(&mut self, node: NodeId, identity: GroupIdentity, message: &Message<'_>) -> bool {
        let Some(place) = self.message_route(node, message.group) else { return false };
        let out = &mut self.out[place];
        if !matches!(out.state, Dialled::Up { .. }) {
            return false;
        }
        let bytes = BatchWriter::bytes_of(message);
        let open = out.writer.open_bytes(&out.buffer);
        let waiting = out.buffer.len() + open;
        // An entry from a node with higher limits may be larger than the whole buffer. One such message is allowed at a time.
        if waiting + bytes > self.send_buffer_bytes_max
            && (bytes <= self.send_buffer_bytes_max || waiting > self.send_buffer_bytes_max)
        {
            return false;
        }
        if open > 0 && open + bytes > self.frame_bytes_max {
            out.writer.finish(&mut out.buffer);
        }
        out.writer.push(&mut out.buffer, message);
        if out.sends_identities {
            out.writer.push_identity(identity);
        }
        true
    }

    /// The connection for snapshots to the core that hosts a group, if it is up. It is dialled if there was none yet.
    pub(in crate::core) fn snapshot_link(&mut self, node: NodeId, group: GroupId) -> Option<LinkId> {
        let place = self.route(node, group, Purpose::Snapshots)?;
        let out = &self.out[place];
        matches!(out.state, Dialled::Up { .. }).then_some(out.link)
    }

    /// Puts a frame of a snapshot into the send buffer. A transfer limits its own bytes in flight, so the buffer's
    /// limit doesn't apply.
    pub(in crate::core) fn send_snapshot(&mut self, link: LinkId, kind: FrameKind, payload: &[u8], body: &[u8]) {
        if let Some(&place) = self.out_by_link.get(&link) {
            put_frame(&mut self.out[place], kind, payload, body);
        }
    }

    /// Sends a frame that is not a batch of messages to the core that hosts a group, in order with the messages.
    /// Returns false if it was dropped.
    pub(in crate::core) fn send_apart(&mut self, node: NodeId, group: GroupId, kind: FrameKind, body: &[u8]) -> bool {
        self.send_with_payload(node, group, kind, &[], body)
    }

    /// Like [`send_apart`](Links::send_apart), for a frame with a payload.
    pub(in crate::core) fn send_with_payload(
        &mut self,
        node: NodeId,
        group: GroupId,
        kind: FrameKind,
        payload: &[u8],
        body: &[u8],
    ) -> bool {
        let Some(place) = self.route(node, group, Purpose::Messages) else { return false };
        self.put_apart(place, kind, payload, body)
    }

    /// Like `send_with_payload`, but to a specific core.
    pub(in crate::core) fn send_to_core(
        &mut self,
        node: NodeId,
        core: CoreId,
        kind: FrameKind,
        payload: &[u8],
        body: &[u8],
    ) -> bool {
        let known = self.peers.get(&node).and_then(|peer| peer.cores).is_some_and(|cores| core.0 < cores);
        let place = known.then(|| self.link_to(node, core, Purpose::Messages));
        place.is_some_and(|place| self.put_apart(place, kind, payload, body))
    }

    /// Sends the heartbeats of this node's cores to another node, in one frame if they fit. They are dropped if the previous
    /// heartbeats are still in the send buffer, because the next interval repeats them.
    pub(in crate::core) fn send_heartbeats_to(&mut self, node: NodeId, mark: LogMark, parts: &[HeartbeatPart]) {
        let Some(&place) = self.out_by_place.get(&(node, MULTIPLEXER, Purpose::Heartbeats)) else { return };
        let out = &mut self.out[place];
        if !matches!(out.state, Dialled::Up { .. }) || !out.buffer.is_empty() {
            return;
        }
        let (mark, mut body) = (mark.encode(), Vec::new());
        for part in parts {
            if !body.is_empty() && HEADER_BYTES + mark.len() + body.len() + part.bytes() > self.frame_bytes_max {
                put_frame(out, FrameKind::Heartbeats, &mark, &body);
                body.clear();
            }
            part.write(&mut body);
        }
        put_frame(out, FrameKind::Heartbeats, &mark, &body);
    }

    /// The cores that messages can be sent to now.
    pub(in crate::core) fn up(&self) -> Vec<(NodeId, CoreId)> {
        let up = |out: &&OutLink| out.purpose == Purpose::Messages && matches!(out.state, Dialled::Up { .. });
        self.out.iter().filter(up).map(|out| (out.node, out.core)).collect()
    }

    /// Whether messages can be sent to the core of a node that hosts a group.
    pub(in crate::core) fn reaches(&self, node: NodeId, group: GroupId) -> bool {
        let Some(core) = self.core_hosting(node, group) else { return false };
        let place = self.out_by_place.get(&(node, core, Purpose::Messages));
        // A core that was never dialled is dialled with the first message.
        place.is_none_or(|&place| matches!(self.out[place].state, Dialled::Up { .. }))
    }

    fn put_apart(&mut self, place: usize, kind: FrameKind, payload: &[u8], body: &[u8]) -> bool {
        let out = &mut self.out[place];
        let bytes = payload.len() + body.len();
        let room = out.buffer.len() + out.writer.open_bytes(&out.buffer) + bytes < self.send_buffer_bytes_max;
        if !matches!(out.state, Dialled::Up { .. }) || !room {
            return false;
        }
        out.writer.finish(&mut out.buffer);
        put_frame(out, kind, payload, body);
        true
    }

    /// Makes sure that the core of a node that hosts a group is dialled.
    pub(in crate::core) fn connect(&mut self, node: NodeId, group: GroupId) {
        self.route(node, group, Purpose::Messages);
    }

    /// Dials the core at the other end of an accepted connection, so that this core can respond to it.
    pub(in crate::core) fn connect_back(&mut self, link: LinkId) {
        if let Some((node, core)) = self.message_sender(link) {
            self.link_to(node, core, Purpose::Messages);
        }
    }

    /// Whether this core has a connection for messages to a core, up or not.
    pub(in crate::core) fn knows(&self, node: NodeId, core: CoreId) -> bool {
        self.out_by_place.contains_key(&(node, core, Purpose::Messages))
    }

    /// Hands the send buffers to the driver, one at a time for each connection.
    pub(in crate::core) fn flush(&mut self, outputs: &mut VecDeque<Output>) {
        for out in &mut self.out {
            if let Some(mut spare) = out.spare.take_if(|_| !out.buffer.is_empty()) {
                out.writer.finish(&mut out.buffer);
                spare.clear();
                let buffer = std::mem::replace(&mut out.buffer, spare);
                out.sent_bytes += buffer.len() as u64;
                outputs.push_back(Output::Send { link: out.link, buffer });
            }
        }
    }

    /// Handles a new connection. On a dialled connection, this core sends its handshake. On an accepted connection, it waits for
    /// the peer's handshake.
    pub(in crate::core) fn handle_up(&mut self, now: Instant, link: LinkId, outputs: &mut VecDeque<Output>) {
        if link.is_accepted() {
            let unidentified =
                self.accepted.values().filter(|accepted| matches!(accepted.state, Accepted::Silent { .. }));
            if unidentified.count() >= UNIDENTIFIED_MAX {
                outputs.push_back(Output::Close(link));
                return;
            }
            let state = Accepted::Silent { until: now.after(HANDSHAKE_TIMEOUT) };
            let purpose = Purpose::Messages;
            let received = Received { bytes: 0, at: now };
            let accepted = InLink { state, core: CoreId(0), purpose, decoder: Decoder::default(), received };
            self.accepted.insert(link, accepted);
            return;
        }
        let Some(&place) = self.out_by_link.get(&link) else { return };
        let out = &mut self.out[place];
        let hello = Hello { to_node: out.node, to_core: out.core, purpose: out.purpose, ..self.hello };
        let mut body = Vec::new();
        hello.write(&mut body);
        put_frame(out, FrameKind::Hello, &self.introduction, &body);
    }

    /// Handles a closed connection. If the connection was up and carried outgoing messages, returns the node that became
    /// unreachable.
    pub(in crate::core) fn handle_down(&mut self, now: Instant, link: LinkId) -> Option<NodeId> {
        if link.is_accepted() {
            self.accepted.remove(&link);
            return None;
        }
        let place = *self.out_by_link.get(&link)?;
        self.back_off(place, now, None)
    }

    /// The driver returns a buffer that was sent.
    pub(in crate::core) fn handle_sent(&mut self, link: LinkId, mut buffer: Vec<u8>) {
        let Some(&place) = self.out_by_link.get(&link) else { return };
        if buffer.capacity() > BUFFER_KEPT_BYTES {
            buffer = Vec::new();
        }
        self.out[place].spare = Some(buffer);
    }

    /// Closes a connection. A dialled connection is dialled again later. Returns the node that has become unreachable, as
    /// [`handle_down`](Links::handle_down) does.
    pub(in crate::core) fn close(
        &mut self,
        now: Instant,
        link: LinkId,
        refused: bool,
        outputs: &mut VecDeque<Output>,
    ) -> Option<NodeId> {
        outputs.push_back(Output::Close(link));
        if link.is_accepted() {
            self.accepted.remove(&link);
            return None;
        }
        let place = *self.out_by_link.get(&link)?;
        self.back_off(place, now, refused.then_some(BACKOFF_REFUSED))
    }

    /// The identity of a dialled peer is verified and durable, so messages can be sent.
    pub(in crate::core) fn dialled_up(&mut self, now: Instant, link: LinkId) {
        if let Some(&place) = self.out_by_link.get(&link) {
            self.out[place].state = Dialled::Up { since: now };
            self.out[place].sends_identities = self.supports(self.out[place].node, 7);
        }
    }

    /// The peer and the state of a dialled connection, while it is in use.
    pub(in crate::core) fn dialled_peer(&self, link: LinkId) -> Option<(NodeId, CoreId, Dialled)> {
        let out = &self.out[*self.out_by_link.get(&link)?];
        Some((out.node, out.core, out.state))
    }

    /// What a connection is used for.
    pub(in crate::core) fn purpose(&self, link: LinkId) -> Option<Purpose> {
        match link.is_accepted() {
            true => self.accepted.get(&link).map(|accepted| accepted.purpose),
            false => self.out_by_link.get(&link).map(|&place| self.out[place].purpose),
        }
    }

    /// Notes which core dialled an accepted connection, and for what purpose.
    pub(in crate::core) fn introduce(&mut self, link: LinkId, core: CoreId, purpose: Purpose) {
        if let Some(accepted) = self.accepted.get_mut(&link) {
            (accepted.core, accepted.purpose) = (core, purpose);
        }
    }

    /// Whether a node with `cores` cores may open another connection. Each of its cores needs two connections, and one core needs
    /// a third. Twice that number is allowed, because replaced connections may not have closed yet.
    pub(in crate::core) fn has_place_for(&self, node: NodeId, cores: u16) -> bool {
        let known = self.accepted.values().filter(|accepted| match accepted.state {
            Accepted::Silent { .. } => false,
            Accepted::Recording { from } | Accepted::Up { from } => from.node == node,
        });
        known.count() < 4 * (usize::from(cores) + 1)
    }

    pub(in crate::core) fn accepted_state(&self, link: LinkId) -> Option<Accepted> {
        self.accepted.get(&link).map(|accepted| accepted.state)
    }

    pub(in crate::core) fn set_accepted_state(&mut self, link: LinkId, state: Accepted) {
        if let Some(accepted) = self.accepted.get_mut(&link) {
            accepted.state = state;
        }
    }

    /// Takes the decoder of a connection while bytes are fed to it; `None` if the connection is not in use.
    pub(in crate::core) fn take_decoder(&mut self, link: LinkId) -> Option<Decoder> {
        self.decoder(link).map(std::mem::take)
    }

    /// Returns the decoder, unless the connection was closed meanwhile.
    pub(in crate::core) fn put_decoder(&mut self, link: LinkId, decoder: Decoder) {
        if let Some(place) = self.decoder(link) {
            *place = decoder;
        }
    }

    fn decoder(&mut self, link: LinkId) -> Option<&mut Decoder> {
        if link.is_accepted() {
            return self.accepted.get_mut(&link).map(|accepted| &mut accepted.decoder);
        }
        let place = *self.out_by_link.get(&link)?;
        Some(&mut self.out[place].decoder)
    }

    /// Dials the connections whose back-off has ended, and closes those whose handshake has timed out.
    pub(in crate::core) fn handle_deadline(&mut self, now: Instant, outputs: &mut VecDeque<Output>) {
        for place in 0..self.out.len() {
            match self.out[place].state {
                Dialled::Resting { until } if until <= now => self.dial(place, now, outputs),
                Dialled::Greeting { until } if until <= now => {
                    outputs.push_back(Output::Close(self.out[place].link));
                    self.back_off(place, now, None);
                }
                _ => {}
            }
        }
        self.accepted.retain(|&link, accepted| {
            let silent = matches!(accepted.state, Accepted::Silent { until } if until <= now);
            if silent {
                outputs.push_back(Output::Close(link));
            }
            !silent
        });
    }

    /// When [`handle_deadline`](Links::handle_deadline) is due.
    pub(in crate::core) fn next_deadline(&self) -> Option<Instant> {
        let out = self.out.iter().filter_map(|out| match out.state {
            Dialled::Resting { until } | Dialled::Greeting { until } => Some(until),
            Dialled::Up { .. } => None,
        });
        let accepted = self.accepted.values().filter_map(|accepted| match accepted.state {
            Accepted::Silent { until } => Some(until),
            _ => None,
        });
        out.chain(accepted).min()
    }

    fn out_link(&mut self, node: NodeId, core: CoreId, purpose: Purpose) -> usize {
        let place = self.out.len();
        self.out.push(OutLink {
            node,
            core,
            purpose,
            link: LinkId::dialled(0),
            state: Dialled::Resting { until: Instant(0) },
            backoff: BACKOFF_MIN,
            decoder: Decoder::default(),
            writer: BatchWriter::default(),
            sends_identities: false,
            buffer: Vec::new(),
            spare: None,
            sent_bytes: 0,
        });
        self.out_by_place.insert((node, core, purpose), place);
        place
    }

    fn dial(&mut self, place: usize, now: Instant, outputs: &mut VecDeque<Output>) {
        self.dialled += 1;
        let link = LinkId::dialled(self.dialled);
        let out = &mut self.out[place];
        out.link = link;
        out.state = Dialled::Greeting { until: now.after(HANDSHAKE_TIMEOUT) };
        (out.spare, out.sent_bytes) = (Some(Vec::new()), 0);
        self.out_by_link.insert(link, place);
        outputs.push_back(Output::Dial { link, node: out.node, core: out.core });
    }

    /// Resets a connection that has ended, drops what it had to send, and schedules the next dial.
    fn back_off(&mut self, place: usize, now: Instant, pause: Option<Duration>) -> Option<NodeId> {
        let out = &mut self.out[place];
        self.out_by_link.remove(&out.link);
        // Only a long-lived connection resets the backoff. If the peer closes the connection after each handshake, this core must
        // not dial in a tight loop.
        let was_up = match out.state {
            Dialled::Up { since } => {
                if now.since(since) >= BACKOFF_MAX {
                    out.backoff = BACKOFF_MIN;
                }
                true
            }
            _ => false,
        };
        out.state = Dialled::Resting { until: now.after(pause.unwrap_or(out.backoff)) };
        out.backoff = (out.backoff * 2).min(BACKOFF_MAX);
        out.decoder = Decoder::default();
        out.writer.abandon();
        out.buffer = Vec::new();
        out.spare = None;
        (was_up && out.purpose == Purpose::Messages).then_some(out.node)
    }
}

fn put_frame(out: &mut OutLink, kind: FrameKind, payload: &[u8], body: &[u8]) {
    let start = start_frame(&mut out.buffer);
    out.buffer.extend_from_slice(payload);
    finish_frame(&mut out.buffer, start, kind, body);
}
