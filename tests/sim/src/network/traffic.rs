//! Transports bytes between nodes: dials, sends, delays, delivers and resets.

use crate::network::half_dead::as_previous_release;
use crate::network::{Delivery, End, frames, kind, payload_bytes};
use crate::world::{Event, World};
use raftyard_runtime::core::port::{Input, LinkId};
use raftyard_runtime::wire::{Frame, FrameKind, NoticeHead};

impl World {
    pub(crate) fn dial(&mut self, from: End, to: usize, core: usize) {
        let blocked = self.net.is_blocked(from.node, to) || self.net.is_blocked(to, from.node);
        // The node may have fewer cores than when the caller last contacted it.
        let listens = self.nodes[to].core.as_ref().is_some_and(|cores| core < cores.cores.len());
        if blocked || !listens || self.net.misaddressed == Some(to) {
            let delay = self.rng.micros(100, 20_000);
            self.after(
                delay,
                Event::DialFailed { node: from.node, core: from.core, incarnation: from.incarnation, link: from.link },
            );
            return;
        }
        let incarnation = self.nodes[to].incarnation;
        let connection = self.net.connect(self.now, from, to, core, incarnation);
        self.log(|_| format!("node {} dials node {}: connection {connection}", from.node + 1, to + 1));
        for side in [1, 0] {
            let at = self.net.arrival(self.now, connection, side, &mut self.rng);
            self.schedule(at, Event::Up { connection, side });
        }
    }

    pub(crate) fn send(
        &mut self,
        node: usize,
        core: usize,
        incarnation: u64,
        link: LinkId,
        buffer: Vec<u8>,
    ) -> Result<(), String> {
        let Some((connection, side)) = self.net.find(node, core, incarnation, link) else { return Ok(()) };
        let is_unreliable = self.now < self.net.unreliable_until;
        let is_dropped = self.net.drops(connection, 1 - side, buffer.len());
        for frame in frames(&buffer).filter(|_| !is_dropped) {
            let old_frame = self.net.imitates_previous_release.then(|| as_previous_release(frame)).transpose()?;
            let frame = old_frame.as_deref().unwrap_or(frame);
            let to = self.net.connections[connection].ends[1 - side].node;
            if kind(frame) == FrameKind::SnapshotChunk as u8 {
                self.nodes[node].snapshot_bytes_sent += payload_bytes(frame) as u64;
            }
            self.log_messages(node, to, frame);
            self.turnover.note_frame(node, to, frame);
            self.watch_returning_leader(node, to, frame);
            self.move_with_snapshot(to, frame);
            self.protect_late_snapshot(connection, 1 - side, frame);
            if (is_unreliable && self.delay_vote(connection, 1 - side, frame))
                || self.move_before_replacement(connection, 1 - side, frame)
            {
                // The frame is held back and delivered later.
            } else if is_unreliable {
                self.send_unreliably(connection, 1 - side, frame)
            } else {
                self.send_frame(connection, 1 - side, frame)
            }
            self.delay_snapshot(connection, 1 - side, frame);
        }
        self.complete_send(connection, 1 - side, buffer);
        Ok(())
    }

    /// Sends a frame, split at random positions.
    fn send_frame(&mut self, connection: usize, side: usize, frame: &[u8]) {
        if self.queue_on_link(connection, side, frame) || self.send_slowly(connection, side, frame) {
            return;
        }
        let mut rest = frame;
        while !rest.is_empty() {
            let cut = if self.rng.chance(30) { self.rng.below(rest.len() as u64) + 1 } else { rest.len() as u64 };
            let (bytes, after) = rest.split_at(cut as usize);
            rest = after;
            let at = self.net.arrival(self.now, connection, side, &mut self.rng);
            self.schedule(at, Event::Bytes { connection, side, bytes: bytes.to_vec() });
        }
    }

    /// Sends a frame that was held back.
    pub(crate) fn send_late_frame(&mut self, connection: usize, side: usize, bytes: Vec<u8>) {
        if !self.queue_on_link(connection, side, &bytes) {
            let at = self.net.arrival(self.now, connection, side, &mut self.rng);
            self.schedule(at, Event::Bytes { connection, side, bytes });
        }
    }

    fn send_unreliably(&mut self, connection: usize, side: usize, frame: &[u8]) {
        // Handshake frames are exempt, because a duplicated or reordered handshake frame has no meaning.
        let delivery = if kind(frame) >= FrameKind::Messages as u8 {
            self.net.delivery(self.now, &mut self.rng)
        } else {
            Delivery::Arrives
        };
        match delivery {
            Delivery::Arrives => self.send_frame(connection, side, frame),
            Delivery::Lost => {
                self.coverage.record("frame lost");
                if has_commit_notices(frame) {
                    self.coverage.record("commit notices lost");
                }
            }
            Delivery::Duplicated => {
                self.coverage.record("frame duplicated");
                self.send_frame(connection, side, frame);
                let latest = if self.rng.chance(30) { 1_500_000 } else { 200_000 };
                let delay = self.rng.micros(0, latest);
                self.after(delay, Event::LateFrame { connection, side, bytes: frame.to_vec() });
            }
            Delivery::Late => {
                self.coverage.record("frame late");
                let latest = if self.rng.chance(20) { 2_000_000 } else { 60_000 };
                let delay = self.rng.micros(100, latest);
                self.after(delay, Event::LateFrame { connection, side, bytes: frame.to_vec() });
            }
            Delivery::Corrupted => {
                self.coverage.record("bytes corrupted");
                let mut bytes = frame.to_vec();
                let bit = self.rng.below(bytes.len() as u64 * 8);
                bytes[bit as usize / 8] ^= 1 << (bit % 8);
                self.send_frame(connection, side, &bytes);
            }
        }
    }

    pub(crate) fn bytes(&mut self, connection: usize, side: usize, bytes: Vec<u8>) {
        let ends = self.net.connections[connection].ends;
        if self.net.is_blocked(ends[1 - side].node, ends[side].node) {
            self.net.connections[connection].blocked[side].extend(bytes);
            return;
        }
        let held = std::mem::take(&mut self.net.connections[connection].blocked[side]);
        let held = if held.is_empty() { bytes } else { [held, bytes].concat() };
        self.deliver_to_end(connection, side, |link| Input::Bytes { link, bytes: &held });
        if side == 1 && !self.net.connections[connection].is_accepted {
            self.note_acceptance(connection);
        }
        if self.in_storm && self.rng.chance(5) {
            self.deliver_to_end(connection, side, |_| Input::Behind);
        }
    }

    /// Notes when a core starts to handle the frames of a connection, which shows that it has recorded the caller.
    fn note_acceptance(&mut self, connection: usize) {
        let [caller, end] = self.net.connections[connection].ends;
        let cores = self.nodes[end.node].core.as_ref().filter(|_| self.is_running(end.node, end.incarnation));
        if !cores.is_some_and(|cores| cores.cores[end.core].has_accepted(end.link)) {
            return;
        }

        self.net.connections[connection].is_accepted = true;
        self.nodes[caller.node].known_by.insert(end.node);
        if self.nodes[caller.node].incarnation == caller.incarnation {
            self.nodes[caller.node].seen_by.entry(end.node).or_insert(self.now);
        }
    }

    /// Heals all partitions and slow links, and delivers the blocked bytes.
    pub(crate) fn unblock(&mut self) {
        self.net.blocked.clear();
        self.net.slow.clear();
        self.net.large_packets.clear();
        for connection in self.net.open() {
            for side in 0..2 {
                let at = self.net.arrival(self.now, connection, side, &mut self.rng);
                self.schedule(at, Event::Bytes { connection, side, bytes: Vec::new() });
            }
        }
    }

    pub(crate) fn deliver_to_end<'a>(
        &mut self,
        connection: usize,
        side: usize,
        input: impl FnOnce(LinkId) -> Input<'a>,
    ) {
        let Some(found) = self.net.connections.get(connection).filter(|c| c.open) else { return };
        let end = found.ends[side];
        if self.is_running(end.node, end.incarnation) {
            self.input(end.node, end.core, input(end.link));
        }
    }

    /// Notifies `side` that its peer has closed the connection.
    pub(crate) fn close(&mut self, connection: usize, side: usize) {
        self.net.connections[connection].has_closed[1 - side] = true;
        if self.net.connections[connection].is_dropping[side] || self.net.queues.close_later(connection, side) {
            return;
        }
        let at = self.net.arrival(self.now, connection, side, &mut self.rng);
        self.schedule(at, Event::Down { connection, side });
        // The bytes in flight to that side still arrive, so the connection stays open until then.
        self.net.connections[connection].blocked[1 - side].clear();
    }

    /// Resets a connection immediately, which drops the bytes in flight.
    pub(crate) fn reset(&mut self, connection: usize) {
        self.reset_within(connection, 3_000);
    }

    /// Resets a connection. Each end is notified within `longest` microseconds.
    pub(crate) fn reset_within(&mut self, connection: usize, longest: u64) {
        self.net.connections[connection].open = false;
        for side in 0..2 {
            let delay = self.rng.micros(10, longest);
            self.after(delay, Event::Down { connection, side });
        }
    }
}

fn has_commit_notices(frame: &[u8]) -> bool {
    kind(frame) == FrameKind::CoalesceRequest as u8
        && matches!(Frame::parse(frame, usize::MAX), Ok(Some((frame, _))) if NoticeHead::read(&frame).is_some())
}
