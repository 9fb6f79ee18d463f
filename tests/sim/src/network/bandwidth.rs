//! Links with a finite rate. The connections of a link take turns to send one packet, so they share it roughly as TCP flows do.
//! A packet's latency starts when it has left the link.
//!
//! A send completes only when its last byte fits into the kernel's send buffer. A partition stops the connections that cross it,
//! so their buffers fill up.

use crate::shape::capacity::LinkCapacity;
use crate::world::{Event, World};
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// Maximum size of a packet.
const PACKET_BYTES: usize = 1_460;
/// How often a link checks whether a partition has healed, if the partition stops all its connections.
const RETRANSMIT_INTERVAL: Duration = Duration::from_millis(20);

/// The sending node, and the receiving node unless the link carries all of the sender's traffic.
pub(crate) type Route = (usize, Option<usize>);
/// One direction of a connection: the connection's position, and the side that receives.
type FlowId = (usize, usize);

/// The bytes that have not left their senders yet.
#[derive(Debug, Default)]
pub(crate) struct Queues {
    /// The flows that have bytes to send.
    flows: BTreeMap<FlowId, Flow>,
    /// The links that have flows or are still sending a packet. Each has exactly one `Transmit` event pending.
    links: BTreeMap<Route, Link>,
}

#[derive(Debug)]
struct Link {
    capacity: LinkCapacity,
    /// The flows in the order of their next packets.
    turns: VecDeque<FlowId>,
}

#[derive(Debug, Default)]
struct Flow {
    /// The content of the kernel's buffer, followed by the bytes that do not fit into it yet.
    bytes: VecDeque<u8>,
    /// The core's buffer, while its send is blocked.
    blocked_send: Option<Vec<u8>>,
    /// The sender has closed the connection. The receiver learns of that after the last byte.
    is_closing: bool,
}

impl Queues {
    /// Postpones the close of a connection until its queued bytes are sent. Returns false if there are none.
    pub(super) fn close_later(&mut self, connection: usize, side: usize) -> bool {
        self.flows.get_mut(&(connection, side)).map(|flow| flow.is_closing = true).is_some()
    }
}

impl World {
    /// Queues bytes for `side` on their link. Returns false if the link is unlimited, and no earlier bytes are queued.
    pub(super) fn queue_on_link(&mut self, connection: usize, side: usize, bytes: &[u8]) -> bool {
        let Queues { flows, links } = &mut self.net.queues;
        if let Some(flow) = flows.get_mut(&(connection, side)) {
            flow.bytes.extend(bytes);
            return true;
        }
        let Some(capacity) = self.shape.capacity.link else { return false };
        flows.entry((connection, side)).or_default().bytes.extend(bytes);
        let ends = self.net.connections[connection].ends;
        let route = (ends[1 - side].node, (!capacity.is_per_node).then_some(ends[side].node));
        let is_idle = !links.contains_key(&route);
        links.entry(route).or_insert(Link { capacity, turns: VecDeque::new() }).turns.push_back((connection, side));
        if is_idle {
            self.after(Duration::ZERO, Event::Transmit { route });
        }
        true
    }

    /// Returns a buffer to the core that sent it to `side`, as soon as the kernel has taken all of its bytes.
    pub(super) fn complete_send(&mut self, connection: usize, side: usize, buffer: Vec<u8>) {
        if let Some(flow) = self.net.queues.flows.get_mut(&(connection, side))
            && self.shape.capacity.link.is_some_and(|link| flow.bytes.len() > link.kernel_buffer_bytes)
        {
            self.coverage.record("kernel send buffer full");
            assert!(flow.blocked_send.replace(buffer).is_none(), "a core has one send in flight per connection");
            return;
        }
        let delay = self.rng.micros(5, 300);
        self.after(delay, Event::Sent { connection, side: 1 - side, buffer });
    }

    /// Sends the next packet of a link.
    pub(crate) fn transmit(&mut self, route: Route) {
        let mut link = self.net.queues.links.remove(&route).expect("a link exists while its event is pending");
        let sent_bytes = (0..link.turns.len()).find_map(|_| self.take_turn(&mut link));
        let busy_for = match sent_bytes {
            Some(bytes) => link.capacity.rate.time_for(bytes as u64),
            None if link.turns.is_empty() => return,
            None => RETRANSMIT_INTERVAL,
        };
        self.net.queues.links.insert(route, link);
        self.after(busy_for, Event::Transmit { route });
    }

    /// Lets the next flow send a packet. Returns the packet's size, or `None` if the flow cannot send.
    fn take_turn(&mut self, link: &mut Link) -> Option<usize> {
        let (connection, side) = link.turns.pop_front()?;
        let mut flow = self.net.queues.flows.remove(&(connection, side)).expect("a flow exists while it has a turn");
        let (ends, is_open) = (self.net.connections[connection].ends, self.net.connections[connection].open);
        if !is_open {
            return None;
        }
        // When the limit is lifted, the rest leaves at once.
        let is_limited = self.shape.capacity.link.is_some();
        let is_stopped = is_limited && self.net.is_blocked(ends[1 - side].node, ends[side].node);
        let len = if is_limited { flow.bytes.len().min(PACKET_BYTES) } else { flow.bytes.len() };
        let sent_bytes = (!is_stopped).then_some(if is_limited { len } else { 0 });
        if let Some(sent_bytes) = sent_bytes {
            let left_at = self.now.after(link.capacity.rate.time_for(sent_bytes as u64));
            let at = self.net.arrival(left_at, connection, side, &mut self.rng);
            self.schedule(at, Event::Bytes { connection, side, bytes: flow.bytes.drain(..len).collect() });
        }
        if let Some(buffer) = flow.blocked_send.take_if(|_| flow.bytes.len() <= link.capacity.kernel_buffer_bytes) {
            self.complete_send(connection, side, buffer);
        }
        if flow.is_closing && (is_stopped || flow.bytes.is_empty()) {
            self.close(connection, side);
        } else if !flow.bytes.is_empty() {
            self.net.queues.flows.insert((connection, side), flow);
            link.turns.push_back((connection, side));
        }
        sent_bytes
    }
}
