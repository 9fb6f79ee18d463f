//! Connections that fail without any sign from TCP, as they do behind a proxy: every send completes, but nothing
//! arrives, not even the close. Such a connection never recovers, so the cores must replace it.

use super::{Net, kind};
use crate::world::{Event, World};
use raftyard_runtime::wire::{Frame, FrameKind, WIRE_VERSION_MIN, finish_frame, start_frame};
use std::time::Duration;

/// A send of more bytes needs a large packet. Handshakes and heartbeats are smaller.
const SMALL_BYTES_MAX: usize = 1_200;
/// A slow link delivers a large frame in this many parts, with this pause before each part.
const SLOW_PARTS: usize = 24;
const SLOW_PAUSE: Duration = Duration::from_millis(400);

/// What a link does to large packets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LargePackets {
    /// A stream delivers in order, so its connection delivers nothing after its first large packet.
    Dropped,
    Slow,
}

impl Net {
    /// Makes an open connection drop everything, in both directions.
    pub(crate) fn silence(&mut self, connection: usize) {
        self.connections[connection].is_dropping = [true; 2];
    }

    /// The open connections that neither end has closed.
    pub(crate) fn in_use(&self) -> Vec<usize> {
        self.open().into_iter().filter(|connection| self.connections[*connection].has_closed == [false; 2]).collect()
    }

    /// Returns whether a send of `bytes` bytes to `side` is dropped.
    pub(super) fn drops(&mut self, connection: usize, side: usize, bytes: usize) -> bool {
        let is_too_large = self.fate_of(connection, side, bytes) == Some(LargePackets::Dropped);

        let is_dropping = &mut self.connections[connection].is_dropping[side];
        *is_dropping |= is_too_large;
        *is_dropping
    }

    fn fate_of(&self, connection: usize, side: usize, bytes: usize) -> Option<LargePackets> {
        let ends = self.connections[connection].ends;
        self.large_packets.get(&(ends[1 - side].node, ends[side].node)).copied().filter(|_| bytes > SMALL_BYTES_MAX)
    }
}

impl World {
    /// Sends a frame in slow parts. Returns false if its link is not slow for this frame.
    pub(super) fn send_slowly(&mut self, connection: usize, side: usize, frame: &[u8]) -> bool {
        if self.net.fate_of(connection, side, frame.len()) != Some(LargePackets::Slow) {
            return false;
        }

        for part in frame.chunks(frame.len().div_ceil(SLOW_PARTS)) {
            self.net.hold(self.now, connection, side, SLOW_PAUSE);
            let at = self.net.arrival(self.now, connection, side, &mut self.rng);
            self.schedule(at, Event::Bytes { connection, side, bytes: part.to_vec() });
        }
        true
    }
}

/// Returns a frame as a node of the previous release would send it. Fails for a frame which that release rejects.
pub(super) fn as_previous_release(bytes: &[u8]) -> Result<Vec<u8>, String> {
    if kind(bytes) == FrameKind::Keepalive as u8 {
        return Err("a keepalive was sent to a node of the previous release".to_owned());
    }

    let frame = Frame::parse(bytes, usize::MAX).ok().flatten().map(|(frame, _)| frame);
    let Some(frame) = frame.filter(|frame| matches!(frame.kind, FrameKind::Hello | FrameKind::Welcome)) else {
        return Ok(bytes.to_vec());
    };

    let mut old = Vec::new();
    let start = start_frame(&mut old);
    old.push(WIRE_VERSION_MIN);
    old.extend(&frame.payload[1..]);
    finish_frame(&mut old, start, frame.kind, frame.body);
    Ok(old)
}
