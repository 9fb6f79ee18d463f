//! A simulated network of byte streams. Streams are delayed, split at any byte, reset in the middle of a frame, or blocked in one
//! direction. Unlike TCP, the network can also drop, duplicate, reorder or corrupt whole frames.

pub(crate) mod bandwidth;
pub(crate) mod half_dead;
mod traffic;

use half_dead::LargePackets;
use raftyard_raft::{Instant, Message};
use raftyard_runtime::core::port::LinkId;
use raftyard_runtime::wire::{BatchReader, Frame, FrameKind, HEADER_BYTES, SnapshotBegin};
use raftyard_testkit::Rng;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// One end of a connection: a core in one incarnation of a node, and its id for the connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct End {
    pub(crate) node: usize,
    pub(crate) core: usize,
    pub(crate) incarnation: u64,
    pub(crate) link: LinkId,
}

#[derive(Debug)]
pub(crate) struct Connection {
    /// The end that dialled, and the end that accepted.
    pub(crate) ends: [End; 2],
    /// When the latest bytes for each end arrive. Later bytes arrive after that, because a stream does not reorder.
    arrives: [Instant; 2],
    /// The bytes for each end that a partition is holding back.
    pub(crate) blocked: [Vec<u8>; 2],
    pub(crate) open: bool,
    /// Whether everything for each end is [dropped](half_dead).
    is_dropping: [bool; 2],
    /// Whether the core at each end has closed the connection.
    pub(crate) has_closed: [bool; 2],
    /// Whether the accepting core has recorded the caller.
    is_accepted: bool,
}

#[derive(Debug, Default)]
pub(crate) struct Net {
    pub(crate) connections: Vec<Connection>,
    by_end: BTreeMap<(usize, usize, u64, LinkId), (usize, usize)>,
    /// Pairs (from, to) between which nothing gets through.
    pub(crate) blocked: BTreeSet<(usize, usize)>,
    /// A node that can connect to the others, but that they dial at a wrong address.
    pub(crate) misaddressed: Option<usize>,
    /// The pairs (from, to) with a slow link, and the additional delay.
    pub(crate) slow: BTreeMap<(usize, usize), Duration>,
    /// The pairs (from, to) whose link passes only small packets normally.
    pub(crate) large_packets: BTreeMap<(usize, usize), LargePackets>,
    /// Whether the handshakes announce the wire version of the previous release.
    pub(crate) imitates_previous_release: bool,
    /// Until this time, some frames are dropped, duplicated, delayed or corrupted.
    pub(crate) unreliable_until: Instant,
    /// Until this time, most frames are affected.
    pub(crate) chaotic_until: Instant,
    /// Whether the network has no latency spikes.
    pub(crate) is_steady: bool,
    queues: bandwidth::Queues,
    accepted: u64,
}

/// What happens to a frame in flight.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Delivery {
    Arrives,
    Lost,
    Duplicated,
    Late,
    Corrupted,
}

impl Net {
    pub(crate) fn connect(&mut self, now: Instant, dialled: End, node: usize, core: usize, incarnation: u64) -> usize {
        self.accepted += 1;
        let accepted = End { node, core, incarnation, link: LinkId::accepted(self.accepted) };
        let position = self.connections.len();
        for (side, end) in [dialled, accepted].into_iter().enumerate() {
            self.by_end.insert((end.node, end.core, end.incarnation, end.link), (position, side));
        }
        let ends = [dialled, accepted];
        self.connections.push(Connection {
            ends,
            arrives: [now; 2],
            blocked: Default::default(),
            open: true,
            is_dropping: [false; 2],
            has_closed: [false; 2],
            is_accepted: false,
        });
        position
    }

    /// The open connection that an end belongs to, and which side it is.
    pub(crate) fn find(&self, node: usize, core: usize, incarnation: u64, link: LinkId) -> Option<(usize, usize)> {
        let found = *self.by_end.get(&(node, core, incarnation, link))?;
        self.connections[found.0].open.then_some(found)
    }

    /// Picks the arrival time of bytes that are sent to `side` now.
    pub(crate) fn arrival(&mut self, now: Instant, position: usize, side: usize, rng: &mut Rng) -> Instant {
        let ends = self.connections[position].ends;
        let delay = if rng.chance(2) && !self.is_steady { rng.micros(5_000, 150_000) } else { rng.micros(30, 2_000) };
        let slow = self.slow.get(&(ends[1 - side].node, ends[side].node)).copied().unwrap_or_default();
        let connection = &mut self.connections[position];
        let at = now.after(delay + slow).max(Instant(connection.arrives[side].0 + 1));
        connection.arrives[side] = at;
        at
    }

    /// Holds back everything that is sent to `side` from now on, until `delay` has passed.
    pub(crate) fn hold(&mut self, now: Instant, position: usize, side: usize, delay: Duration) {
        let arrives = &mut self.connections[position].arrives[side];
        *arrives = now.max(*arrives).after(delay);
    }

    /// Picks the fate of a frame that is sent now.
    pub(crate) fn delivery(&self, now: Instant, rng: &mut Rng) -> Delivery {
        if now >= self.unreliable_until {
            return Delivery::Arrives;
        }
        if now < self.chaotic_until && rng.chance(50) {
            return if rng.chance(60) { Delivery::Late } else { Delivery::Duplicated };
        }
        match rng.below(200) {
            0..10 => Delivery::Lost,
            10..34 => Delivery::Duplicated,
            34..54 => Delivery::Late,
            54 => Delivery::Corrupted,
            _ => Delivery::Arrives,
        }
    }

    /// The open connections of a node.
    pub(crate) fn of_node(&self, node: usize) -> Vec<usize> {
        let is_of = |connection: &Connection| connection.open && connection.ends.iter().any(|end| end.node == node);
        (0..self.connections.len()).filter(|&position| is_of(&self.connections[position])).collect()
    }

    pub(crate) fn open(&self) -> Vec<usize> {
        (0..self.connections.len()).filter(|&position| self.connections[position].open).collect()
    }

    pub(crate) fn is_blocked(&self, from: usize, to: usize) -> bool {
        self.blocked.contains(&(from, to))
    }
}

/// Splits a send buffer into frames. A core only sends complete frames.
pub(crate) fn frames(mut buffer: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let header = buffer.first_chunk::<HEADER_BYTES>()?;
        let part =
            |at: usize| u32::from_le_bytes([header[at], header[at + 1], header[at + 2], header[at + 3]]) as usize;
        let (frame, rest) = buffer.split_at_checked(HEADER_BYTES + part(8) + part(12))?;
        buffer = rest;
        Some(frame)
    })
}

/// Applies `find` to the messages of a frame, and returns the first result.
pub(crate) fn find_message<T>(frame: &[u8], mut find: impl FnMut(&Message<'_>) -> Option<T>) -> Option<T> {
    if kind(frame) != FrameKind::Messages as u8 {
        return None;
    }
    let (frame, _) = Frame::parse(frame, usize::MAX).ok()??;
    let mut reader = BatchReader::default();
    let mut batch = reader.open(&frame).ok()?;
    while let Ok(Some(message)) = batch.read() {
        if let Some(found) = find(&message) {
            return Some(found);
        }
    }
    None
}

/// The snapshot that a frame announces.
pub(crate) fn snapshot_begin(frame: &[u8]) -> Option<SnapshotBegin> {
    if kind(frame) != FrameKind::SnapshotBegin as u8 {
        return None;
    }
    let (frame, _) = Frame::parse(frame, usize::MAX).ok()??;
    SnapshotBegin::read(frame.body).ok()
}

/// The size of a frame's payload.
pub(crate) fn payload_bytes(frame: &[u8]) -> usize {
    Frame::parse(frame, usize::MAX).ok().flatten().map_or(0, |(frame, _)| frame.payload.len())
}

/// The kind byte of a frame.
pub(crate) fn kind(frame: &[u8]) -> u8 {
    frame[5]
}
