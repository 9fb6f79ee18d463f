//! Finds the connections that no longer deliver anything, whatever TCP reports. A proxy acknowledges bytes that it
//! cannot pass on, so only the peer's core can show that a connection works.
//!
//! In each *round*, the dialling core sends a keepalive frame, and the accepting core replies with a keepalive frame if
//! it has received any bytes. A part of a frame is enough, so a slow link is never mistaken for a dead link. Silence is
//! counted in this core's own rounds, so that a stall of this core is not mistaken for the silence of its peers.

use super::sending::put_frame;
use super::starved::Stall;
use super::{Accepted, DialState, InLink, Links, OutLink, Traffic};
use crate::core::context::Context;
use crate::core::ids::{CoreId, LinkId};
use crate::core::port::Output;
use crate::wire::{FrameKind, finish_frame, start_frame};
use raftyard_raft::{Instant, NodeId};
use std::time::Duration;

/// The first wire version with keepalive frames.
const KEEPALIVE_VERSION: u8 = 12;
/// The time between two rounds. It depends on no setting, because the settings of two nodes may differ.
const ROUND: Duration = Duration::from_secs(1);
/// A connection is closed when it has been silent for this many times `election_timeout_max`.
const SILENT_TIMEOUTS: u32 = 3;
/// A working connection is never silent for this long, although the rounds of its two ends drift against each other.
const OVERDUE: Duration = Duration::from_secs(3);
/// The lowest limit for a silence. The peer may close the connection up to two rounds before this core would.
const SILENCE_LIMIT_MIN: Duration = Duration::from_secs(5);

/// How long one end of a connection has received nothing.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Silence {
    /// Whether the peer sends and understands keepalive frames.
    has_keepalives: bool,
    has_received: bool,
    length: Duration,
    /// The position at which the last bulk data on a message connection ends.
    shared_until: u64,
}

impl Silence {
    #[inline]
    pub(super) const fn note_received(&mut self) {
        self.has_received = true;
    }

    /// Returns whether anything has arrived in the round.
    fn end_round(&mut self) -> bool {
        let has_received = std::mem::take(&mut self.has_received);
        self.length = if has_received { Duration::ZERO } else { self.length + ROUND };
        has_received
    }
}

/// The silence after which a connection is closed.
pub(super) fn silence_limit(cx: &Context) -> Duration {
    cx.settings.election_timeout_max.saturating_mul(SILENT_TIMEOUTS).max(SILENCE_LIMIT_MIN)
}

impl Links {
    /// Starts to count the silence of a connection whose handshake has announced the wire version `version`.
    pub(in crate::core) fn watch_silence(&mut self, link: LinkId, version: u8) {
        let silence =
            Silence { has_keepalives: version >= KEEPALIVE_VERSION, has_received: true, ..Silence::default() };

        if let Some(accepted) = self.accepted.get_mut(&link) {
            accepted.silence = silence;
        } else if let Some(&index) = self.out_by_link.get(&link) {
            self.out[index].silence = silence;
        }
    }

    /// Whether the peer sends keepalives on a connection, so that the connection needs no timeout of TCP.
    pub(in crate::core) fn has_keepalives(&self, link: LinkId) -> bool {
        let accepted = self.accepted.get(&link).map(|accepted| accepted.silence);
        let dialled = self.out_by_link.get(&link).map(|&index| self.out[index].silence);

        accepted.or(dialled).is_some_and(|silence| silence.has_keepalives)
    }

    /// When [`find_silent`](Links::find_silent) is due. A core without connections does not wake up for it.
    #[inline]
    pub(in crate::core) fn next_round(&self) -> Instant {
        if self.out.is_empty() && self.accepted.is_empty() { Instant::NEVER } else { self.next_round }
    }

    /// Ends a round if that is due, and returns the connections that must be closed.
    pub(in crate::core) fn find_silent(&mut self, cx: &mut Context) -> Vec<LinkId> {
        if cx.now < self.next_round {
            return Vec::new();
        }
        self.next_round = cx.now.after(ROUND);
        self.starved.expire(cx.now);

        let limit = silence_limit(cx);
        let mut silent = Vec::new();

        for index in 0..self.out.len() {
            let out = &mut self.out[index];
            if !out.expects_replies() {
                continue;
            }

            if !out.has_delayed_markers() {
                out.silence.end_round();
            }
            if out.silence.length < limit {
                out.ask_for_reply();
                out.queue_flush(index, &mut self.unflushed);
            } else if out.silence.has_keepalives {
                silent.push(out.link);
            } else {
                // The other connections with that core have no replies, and have probably shared this one's fate.
                let OutLink { node, core, .. } = *out;
                silent.extend(self.with(node).into_iter().filter(|link| self.peer_core(*link) == Some(core)));
            }
        }

        for (&link, accepted) in self.accepted.iter_mut().filter(|(_, accepted)| accepted.expects_keepalives()) {
            if accepted.silence.end_round() && !std::mem::replace(&mut accepted.is_sending, true) {
                cx.outputs.push_back(Output::Send { link, buffer: keepalive_frame() });
            }
            silent.extend((accepted.silence.length >= limit).then_some(link));
        }
        silent
    }

    /// If a dialled connection that is about to be closed may have stopped delivering entries or snapshots, returns
    /// its receiver and the stall.
    pub(super) fn stalled_receiver(&self, now: Instant, link: LinkId) -> Option<(NodeId, CoreId, Stall)> {
        let out = &self.out[*self.out_by_link.get(&link)?];
        let DialState::Up { since: established_at } = out.state else { return None };
        let carries_data = matches!(out.traffic, Traffic::Messages | Traffic::Bulk | Traffic::Snapshots);

        // Without keepalives, a timeout of TCP looks like any other close.
        let may_have_stalled = out.silence.length >= OVERDUE || !out.silence.has_keepalives;
        let started_at = Instant(now.0.saturating_sub(out.silence.length.as_nanos() as u64));
        let stall = Stall { established_at, started_at, closed_at: now };

        (carries_data && may_have_stalled).then_some((out.node, out.core, stall))
    }

    fn peer_core(&self, link: LinkId) -> Option<CoreId> {
        let dialled = || self.dialled_peer(link).map(|(_, core, _)| core);
        self.accepted.get(&link).map(|accepted| accepted.core).or_else(dialled)
    }
}

impl OutLink {
    /// Notes that this message connection is about to get `bytes` bytes of bulk data.
    pub(super) const fn note_shared(&mut self, bytes: usize) {
        self.silence.shared_until = self.position() + bytes as u64;
    }

    /// A peer without keepalives replies only to the markers of a message connection.
    fn expects_replies(&self) -> bool {
        self.is_up() && (self.silence.has_keepalives || self.traffic == Traffic::Messages)
    }

    /// Whether a peer without keepalives cannot reply yet, because the markers wait behind bulk data.
    const fn has_delayed_markers(&self) -> bool {
        !self.silence.has_keepalives && !self.window.has_delivered(self.silence.shared_until)
    }

    fn ask_for_reply(&mut self) {
        if !self.silence.has_keepalives {
            self.writer.finish(&mut self.buffer);
            let receipt = self.window.mark(self.position());
            self.put_receipt(receipt);
        } else if self.buffer.is_empty() {
            put_frame(self, FrameKind::Keepalive, &[], &[]);
        }
    }
}

impl InLink {
    /// A peer sends nothing until it has received the welcome.
    const fn expects_keepalives(&self) -> bool {
        self.silence.has_keepalives && matches!(self.state, Accepted::Held { .. } | Accepted::Up { .. })
    }
}

fn keepalive_frame() -> Vec<u8> {
    let mut buffer = Vec::new();
    let start = start_frame(&mut buffer);
    finish_frame(&mut buffer, start, FrameKind::Keepalive, &[]);
    buffer
}
