//! Simulates delayed traffic between the nodes of a `House`, and paused threads. No data is lost, and each connection
//! preserves its order.

use crate::house::{End, Place};
use raftyard_raft::Instant;
use raftyard_runtime::core::port::{Aggregate, Input, LinkId};
use raftyard_runtime::wire::{FrameKind, HEADER_BYTES};
use std::collections::BTreeSet;

type Bytes = (LinkId, Vec<u8>);

/// Data that was sent but has not been delivered yet.
struct Late {
    from: Place,
    to: Place,
    beats: bool,
    link: LinkId,
    bytes: Vec<u8>,
}

/// A thread that was paused just after it read the clock, and the input that has arrived for it since.
struct Paused {
    place: Place,
    read: Instant,
    left: Vec<Aggregate>,
    bytes: Vec<Bytes>,
}

#[derive(Default)]
pub(crate) struct Delays {
    /// The delayed routes. Each has a sender, a receiver, and a flag that selects heartbeats (true) or messages
    /// (false).
    ways: Vec<(Place, Place, bool)>,
    late: Vec<Late>,
    paused: Option<Paused>,
    /// The connection ends that have received heartbeats.
    beaten: BTreeSet<End>,
}

impl Delays {
    pub(crate) fn begin(&mut self, from: Place, to: Place, beats: bool) {
        self.ways.push((from, to, beats));
    }

    pub(crate) fn end(&mut self, from: Place, to: Place, beats: bool) -> Vec<Bytes> {
        self.ways.retain(|way| *way != (from, to, beats));
        let come = self.late.extract_if(.., |late| (late.from, late.to, late.beats) == (from, to, beats));
        come.map(|late| (late.link, late.bytes)).collect()
    }

    /// Whether a sent buffer must wait, because its route is delayed or earlier buffers are still waiting.
    pub(crate) fn holds_up(&mut self, from: Place, to: Place, link: LinkId, buffer: &[u8]) -> bool {
        let beats = kinds(buffer).contains(&(FrameKind::Heartbeats as u8));
        if beats {
            self.beaten.insert((to, link));
        }
        let waits = self.late.iter().any(|late| (late.to, late.link) == (to, link));
        let holds = waits || self.ways.contains(&(from, to, beats));
        if holds {
            self.late.push(Late { from, to, beats, link, bytes: buffer.to_vec() });
        }
        holds
    }

    /// Whether the connection with this receiving end carries heartbeats.
    pub(crate) fn carries_beats(&self, end: End) -> bool {
        self.beaten.contains(&end)
    }

    /// Whether a frame of this kind is being delayed.
    pub(crate) fn has(&self, from: Place, to: Place, kind: FrameKind) -> bool {
        let late = self.late.iter().filter(|late| (late.from, late.to) == (from, to));
        late.into_iter().any(|late| kinds(&late.bytes).contains(&(kind as u8)))
    }

    pub(crate) fn pause(&mut self, place: Place, read: Instant) {
        self.paused = Some(Paused { place, read, left: Vec::new(), bytes: Vec::new() });
    }

    pub(crate) fn is_paused(&self, place: Place) -> bool {
        self.paused.as_ref().is_some_and(|paused| paused.place == place)
    }

    /// Queues the input if its thread is paused. Otherwise returns the input.
    pub(crate) fn keep<'a>(&mut self, place: Place, input: Input<'a>) -> Option<Input<'a>> {
        let Some(paused) = self.paused.as_mut().filter(|paused| paused.place == place) else { return Some(input) };
        match input {
            Input::Aggregate(aggregate) => paused.left.push(aggregate),
            Input::Bytes { link, bytes } => paused.bytes.push((link, bytes.to_vec())),
            Input::Deadline => {}
            other => panic!("nothing else comes for it: {other:?}"),
        }
        None
    }

    pub(crate) fn resume(&mut self) -> (Place, Instant, Vec<Aggregate>, Vec<Bytes>) {
        let Paused { place, read, left, bytes } = self.paused.take().expect("it is paused");
        (place, read, left, bytes)
    }
}

/// The kinds of the frames in a buffer.
fn kinds(mut rest: &[u8]) -> Vec<u8> {
    let mut kinds = Vec::new();
    while rest.len() >= HEADER_BYTES {
        let number = |at: usize| u32::from_le_bytes(rest[at..at + 4].try_into().expect("four bytes")) as usize;
        kinds.push(rest[5]);
        rest = &rest[(HEADER_BYTES + number(8) + number(12)).min(rest.len())..];
    }
    kinds
}
