//! Delayed traffic and paused threads. No data is lost, and each connection preserves its order.

use super::cluster::CoreAddr;
use super::network::Endpoint;
use raftyard_raft::Instant;
use raftyard_runtime::core::port::{Aggregate, Input, LinkId};
use raftyard_runtime::wire::{FrameKind, HEADER_BYTES};
use std::collections::BTreeSet;

/// The two kinds of traffic between cores, which can be delayed separately.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Traffic {
    Heartbeats,
    Messages,
}

/// A sender, a receiver and a kind of traffic.
type Route = (CoreAddr, CoreAddr, Traffic);

/// A buffer that was sent but has not been delivered yet.
struct DelayedBuffer {
    route: Route,
    /// The receiver's id for the connection.
    link: LinkId,
    bytes: Vec<u8>,
}

/// A thread that was paused just after it read the clock, and the input that has arrived for it since.
pub(super) struct PausedCore {
    pub(super) core: CoreAddr,
    pub(super) clock: Instant,
    pub(super) aggregates: Vec<Aggregate>,
    pub(super) received: Vec<(LinkId, Vec<u8>)>,
}

#[derive(Default)]
pub(crate) struct Delays {
    routes: Vec<Route>,
    buffers: Vec<DelayedBuffer>,
    paused: Option<PausedCore>,
    /// The endpoints that have received heartbeats.
    heartbeat_endpoints: BTreeSet<Endpoint>,
}

impl Delays {
    /// Holds back the traffic on a route until [`SimCluster::deliver_delayed`](super::SimCluster::deliver_delayed).
    pub(crate) fn start(&mut self, from: CoreAddr, to: CoreAddr, traffic: Traffic) {
        self.routes.push((from, to, traffic));
    }

    /// Whether the connection with this receiving endpoint carries heartbeats.
    pub(crate) fn carries_heartbeats(&self, endpoint: Endpoint) -> bool {
        self.heartbeat_endpoints.contains(&endpoint)
    }

    /// Whether a frame of this kind is being delayed.
    pub(crate) fn holds_frame(&self, from: CoreAddr, to: CoreAddr, kind: FrameKind) -> bool {
        let mut buffers = self.buffers.iter().filter(|buffer| (buffer.route.0, buffer.route.1) == (from, to));
        buffers.any(|buffer| contains_frame(&buffer.bytes, kind))
    }

    pub(super) fn end(&mut self, from: CoreAddr, to: CoreAddr, traffic: Traffic) -> Vec<(LinkId, Vec<u8>)> {
        self.routes.retain(|route| *route != (from, to, traffic));
        let due = self.buffers.extract_if(.., |buffer| buffer.route == (from, to, traffic));
        due.map(|buffer| (buffer.link, buffer.bytes)).collect()
    }

    /// Queues a buffer if its route is delayed or earlier buffers of its connection are still queued. Returns whether it did.
    pub(super) fn intercept(&mut self, from: CoreAddr, to: CoreAddr, link: LinkId, bytes: &[u8]) -> bool {
        let mut traffic = Traffic::Messages;
        let is_their_keepalive = contains_frame(bytes, FrameKind::Keepalive) && self.carries_heartbeats((to, link));
        if contains_frame(bytes, FrameKind::Heartbeats) || is_their_keepalive {
            traffic = Traffic::Heartbeats;
            self.heartbeat_endpoints.insert((to, link));
        }
        let route = (from, to, traffic);
        let has_backlog = self.buffers.iter().any(|buffer| (buffer.route.1, buffer.link) == (to, link));
        let is_delayed = has_backlog || self.routes.contains(&route);
        if is_delayed {
            self.buffers.push(DelayedBuffer { route, link, bytes: bytes.to_vec() });
        }
        is_delayed
    }

    pub(super) fn pause(&mut self, core: CoreAddr, clock: Instant) {
        self.paused = Some(PausedCore { core, clock, aggregates: Vec::new(), received: Vec::new() });
    }

    pub(super) fn is_paused(&self, core: CoreAddr) -> bool {
        self.paused.as_ref().is_some_and(|paused| paused.core == core)
    }

    /// Queues the input if the core is paused. Otherwise returns the input.
    pub(super) fn queue_if_paused<'a>(&mut self, core: CoreAddr, input: Input<'a>) -> Option<Input<'a>> {
        let Some(paused) = self.paused.as_mut().filter(|paused| paused.core == core) else { return Some(input) };
        match input {
            Input::Aggregate(aggregate) => paused.aggregates.push(aggregate),
            Input::Bytes { link, bytes } => paused.received.push((link, bytes.to_vec())),
            Input::Deadline => {}
            other => panic!("unexpected input for a paused core: {other:?}"),
        }
        None
    }

    pub(super) fn take_paused(&mut self) -> PausedCore {
        self.paused.take().expect("a core is paused")
    }
}

fn contains_frame(mut buffer: &[u8], kind: FrameKind) -> bool {
    while buffer.len() >= HEADER_BYTES {
        let length_at = |at: usize| u32::from_le_bytes(buffer[at..at + 4].try_into().expect("four bytes")) as usize;
        let is_receipt = buffer[5] == FrameKind::Heartbeats as u8 && length_at(8) == 0;
        if buffer[5] == kind as u8 && !is_receipt {
            return true;
        }
        buffer = &buffer[(HEADER_BYTES + length_at(8) + length_at(12)).min(buffer.len())..];
    }
    false
}
