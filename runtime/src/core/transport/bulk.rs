//! Keeps bulk data from delaying small messages, and shares a saturated link fairly among groups.
//!
//! Appends and calls use the message connection only while they fit into its [window](super::window). All other appends and calls
//! use the *bulk connection* to the same core, which is dialled when it is first needed. Its send buffer is kept short. Groups whose
//! appends do not fit wait in a fair queue, and their entries stay in their logs.
//!
//! If there is no bulk connection, because the dial has failed, bulk data uses the message connection under the same limits.

use super::sending::put_frame;
use super::{BACKOFF_MIN, DialState, Links, OutLink, Traffic};
use crate::core::ids::{CoreId, LinkId, Row};
use crate::identity::GroupIdentity;
use crate::wire::call::ClockSample;
use crate::wire::{FrameKind, HEADER_BYTES, RECEIPT_KIND, Receipt};
use raftyard_raft::{Channel, GroupId, Message, NodeId, Offer, Pace, ReplicaId};

/// A group without appends in flight may take one in this many of the window's free bytes. As the window fills, ever smaller appends
/// therefore move to the bulk connection, and the smallest appends still fit.
const FIRST_APPEND_SHARE: usize = 8;
/// A group with appends in flight may have one in this many of the free bytes, beyond a reserve. The share is larger than that of a
/// first append, because changing the connection costs the group a round trip.
const PIPELINE_SHARE: usize = 2;
/// The reserve for first appends is one in this many bytes of the window.
const RESERVE_SHARE: usize = 4;
/// A group that [uses a saturated link](super::usage) less than the others may exceed the window by up to one in this many of its bytes.
const LIGHT_EXCESS_SHARE: usize = 2;
/// The kernel accepts about half of this many bytes on a new connection, even if the network drops all of its packets.
const DELIVERED_BYTES_MIN: u64 = 512 << 10;

/// A leader whose appends to one peer are paused until the link has space.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::core) struct Paused {
    pub(in crate::core) row: Row,
    pub(in crate::core) to: ReplicaId,
}

/// The connection that carries the bulk data for a core.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum BulkRoute {
    /// The bulk connection, by its index.
    Separate(usize),
    /// The bulk connection is being dialled, and no attempt has failed yet.
    Dialling,
    /// The message connection.
    Shared,
}

impl OutLink {
    /// The number of bytes that were written to this connection, including those in the send buffer.
    #[inline(always)]
    pub(super) const fn position(&self) -> u64 {
        self.sent_bytes + self.buffered_bytes() as u64
    }

    /// Whether an append fits into the window of this message connection.
    #[inline(always)]
    fn fits_window(&self, bytes: usize, in_flight_bytes: usize) -> bool {
        let (window, used) = (self.window.bytes(), self.window.in_flight(self.position()));
        let needed = match in_flight_bytes {
            0 => bytes * FIRST_APPEND_SHARE,
            // A busy group must not bypass the groups that wait for the link.
            _ if !self.paused.is_empty() => (bytes + in_flight_bytes) * FIRST_APPEND_SHARE,
            _ => (bytes + in_flight_bytes) * PIPELINE_SHARE + window / RESERVE_SHARE,
        };
        used + needed <= window
    }

    /// Like [`fits_window`](OutLink::fits_window), but also considers how much the group has sent.
    fn fits_window_for(&self, group: GroupId, bytes: usize, in_flight_bytes: usize) -> bool {
        // Quick acknowledgements keep a group's appends small, so it could bypass the waiting groups permanently.
        if !self.paused.is_empty() && self.usage.is_heavy(group) {
            return false;
        }

        let (window, used) = (self.window.bytes(), self.window.in_flight(self.position()));
        let excess = self.usage.part_of(window / LIGHT_EXCESS_SHARE, group);
        self.fits_window(bytes, in_flight_bytes)
            || (excess > 0 && used + (bytes + in_flight_bytes) * FIRST_APPEND_SHARE <= window + excess)
    }

    fn note_append(&mut self, group: GroupId, bytes: usize) {
        if !self.paused.is_empty() {
            self.usage.note_sent(group, bytes);
        }
    }

    #[inline]
    pub(super) fn uses_receipts(&self) -> bool {
        self.traffic == Traffic::Messages && self.is_up()
    }

    pub(super) fn put_receipt(&mut self, receipt: Receipt) {
        self.writer.finish(&mut self.buffer);
        put_frame(self, RECEIPT_KIND, &[], receipt.encode().as_flattened());
    }
}

/// Appends.
impl Links {
    /// Sends an append over the message connection if it fits into the window, and returns whether it was sent or lost. Returns
    /// `None` if the caller must ask [`pace`](Links::pace) instead.
    #[inline(always)]
    pub(in crate::core) fn try_send_append(
        &mut self,
        identity: GroupIdentity,
        offer: &Offer,
        message: &Message<'_>,
    ) -> Option<bool> {
        let Some(index) = self.message_route(offer.to.node, message.group) else { return Some(false) };
        // On a saturated link, `pace` counts what each group sends.
        let fits = offer.in_flight_on != Some(Channel::Bulk)
            && self.out[index].paused.is_empty()
            && self.out[index].fits_window(offer.bytes, offer.in_flight_bytes);
        fits.then(
            #[inline(always)]
            || self.put_inline(index, identity, message),
        )
    }

    /// Decides when and how the leader in `row` sends an append.
    pub(in crate::core) fn pace(&mut self, row: Row, group: GroupId, offer: &Offer) -> Pace {
        // Without a connection, the send fails, and the leader probes the peer later.
        let Some(index) = self.message_route(offer.to.node, group).filter(|&index| self.out[index].is_up()) else {
            return Pace::Send(Channel::Express);
        };
        let fits = offer.in_flight_on != Some(Channel::Bulk)
            && self.out[index].fits_window_for(group, offer.bytes, offer.in_flight_bytes);
        if fits {
            self.out[index].note_append(group, offer.bytes);
            return Pace::Send(Channel::Express);
        }
        self.dial_bulk(index);
        let route = self.bulk_route(index);
        let changes_connection = match offer.in_flight_on {
            Some(Channel::Express) => route != BulkRoute::Shared,
            // A group that keeps writing would otherwise stay behind the bulk data of other groups after one large append.
            Some(Channel::Bulk) => {
                !self.out[index].paused.is_empty() && self.out[index].fits_window_for(group, offer.bytes, 0)
            }
            _ => false,
        };
        if changes_connection {
            // The append could overtake the earlier appends. Their acknowledgement leads to another poll.
            return Pace::Later;
        }
        let has_turn = self.out[index].paused.is_empty() || self.resumed.take_if(|resumed| *resumed == index).is_some();
        let paused = Paused { row, to: offer.to.replica };
        if !has_turn || !self.has_space_for_appends(index) {
            self.out[index].paused.push(paused, offer.bytes);
        } else if !self.out[index].paused.put_back_if_grown(paused, offer.bytes) {
            self.out[index].note_append(group, offer.bytes);
            if route == BulkRoute::Shared {
                self.out[index].note_shared(offer.bytes);
                return Pace::Send(Channel::Express);
            }
            return Pace::Send(Channel::Bulk);
        }
        self.saturated.insert(index);
        Pace::Pause
    }

    /// Like [`send`](Links::send), over the given channel.
    pub(in crate::core) fn send_on(
        &mut self,
        channel: Channel,
        node: NodeId,
        identity: GroupIdentity,
        message: &Message<'_>,
    ) -> bool {
        let Some(index) = self.message_route(node, message.group) else { return false };
        match (channel == Channel::Bulk).then(|| self.bulk_route(index)) {
            Some(BulkRoute::Separate(bulk)) => self.put_any(bulk, identity, message),
            _ => self.put_any(index, identity, message),
        }
    }

    /// Whether leaders may be waiting for a link.
    #[inline]
    pub(in crate::core) fn has_paused(&self) -> bool {
        !self.saturated.is_empty()
    }

    /// Whether [`next_resumed`](Links::next_resumed) would return a leader.
    #[inline]
    pub(in crate::core) fn can_resume(&self) -> bool {
        self.has_paused() && self.link_to_resume().is_some()
    }

    /// Returns the next leader whose appends may continue. That leader's next append on the link does not wait for other groups,
    /// unless this method is called again first.
    pub(in crate::core) fn next_resumed(&mut self) -> Option<Paused> {
        self.resumed = self.link_to_resume();
        if self.resumed.is_none() {
            self.saturated.retain(|&index| !self.out[index].paused.is_empty());
        }
        self.out[self.resumed?].paused.pop()
    }

    /// Whether groups wait for the link to the core of `node` that hosts `group`.
    pub(in crate::core) fn is_saturated(&self, node: NodeId, group: GroupId) -> bool {
        let index =
            self.core_hosting(node, group).and_then(|core| self.out_by_place.get(&(node, core, Traffic::Messages)));
        index.is_some_and(|&index| !self.out[index].paused.is_empty())
    }

    /// Whether the bulk connection to the core of `node` that hosts `group` has delivered data within this many heartbeat intervals.
    pub(in crate::core) fn has_delivered_bulk(&self, node: NodeId, group: GroupId, intervals: u64) -> bool {
        let index =
            self.core_hosting(node, group).and_then(|core| self.out_by_place.get(&(node, core, Traffic::Messages)));
        index.is_some_and(|&index| {
            matches!(self.bulk_route(index), BulkRoute::Separate(bulk) if self.out[bulk].sent_bytes > DELIVERED_BYTES_MIN)
                && self.out[index].window.intervals_since_bulk_send() <= intervals
        })
    }

    fn link_to_resume(&self) -> Option<usize> {
        self.saturated.iter().copied().find(|&index| {
            let out = &self.out[index];
            !out.paused.is_empty() && (!out.is_up() || self.has_space_for_appends(index))
        })
    }

    fn has_space_for_appends(&self, index: usize) -> bool {
        self.bulk_link(index).is_some_and(|bulk| {
            let out = &self.out[bulk];
            out.buffered_bytes() - out.call_bytes < self.out[index].window.bytes()
        })
    }
}

/// The bulk connection and the receipts. `index` is always that of a message connection.
impl Links {
    /// If `link` is an established bulk connection, returns the message connection to the same core. That connection must be closed
    /// too, because both ends then know that appends, calls and replies may be lost.
    pub(in crate::core) fn companion_of(&self, link: LinkId) -> Option<LinkId> {
        let bulk = &self.out[*self.out_by_link.get(&link)?];
        let messages = &self.out[*self.out_by_place.get(&(bulk.node, bulk.core, Traffic::Messages))?];
        (bulk.traffic == Traffic::Bulk && bulk.is_up() && messages.is_up()).then_some(messages.link)
    }

    /// Sends a frame over the connections that carry a group's appends, so that no later append can overtake it. The peer may
    /// receive the frame twice. Returns false if the frame was lost.
    pub(in crate::core) fn send_before_appends(
        &mut self,
        node: NodeId,
        group: GroupId,
        kind: FrameKind,
        payload: &[u8],
        body: &[u8],
    ) -> bool {
        let Some(index) = self.route(node, group, Traffic::Messages) else { return false };
        let is_sent = self.put_in_order(index, kind, payload, body);
        if is_sent && let BulkRoute::Separate(bulk) = self.bulk_route(index) {
            self.put_in_order(bulk, kind, payload, body);
        }
        is_sent
    }

    pub(in crate::core) fn handle_receipt(&mut self, node: NodeId, core: CoreId, receipt: Receipt) {
        if let Some(&index) = self.out_by_place.get(&(node, core, Traffic::Messages)) {
            let out = &mut self.out[index];
            out.window.handle_receipt(receipt);
            if receipt.confirmed > 0 {
                out.silence.note_received();
            }
        }
    }

    /// Adapts the windows, and sends the receipts that have had no data to travel with. Runs with each heartbeat.
    pub(in crate::core) fn adapt_windows(&mut self) {
        for (index, out) in self.out.iter_mut().enumerate() {
            if out.traffic != Traffic::Messages || !out.is_up() {
                continue;
            }

            out.usage.end_interval();
            let position = out.position();
            if let Some(receipt) = out.window.end_interval(position).filter(|_| out.uses_receipts()) {
                out.put_receipt(receipt);
                out.queue_flush(index, &mut self.unflushed);
            }
        }
    }

    /// Counts the bytes of the send that has just completed on the connection at `sent`.
    pub(super) fn note_sent(&mut self, sent: usize) {
        let out = &mut self.out[sent];
        match out.traffic {
            // The hello needs no receipt.
            Traffic::Messages if !out.is_up() => out.window.note_delivered(out.sent_bytes),
            // A keepalive or a clock sample is no progress. The kernel accepts it even if no packet arrives.
            Traffic::Bulk
                if ![HEADER_BYTES, HEADER_BYTES + ClockSample::BYTES].contains(&(out.sending_bytes as usize)) =>
            {
                let (place, bytes) = ((out.node, out.core, Traffic::Messages), out.sending_bytes);
                if let Some(&index) = self.out_by_place.get(&place) {
                    self.out[index].window.note_bulk_sent(bytes);
                }
            }
            _ => {}
        }
    }

    pub(super) fn dial_bulk(&mut self, index: usize) {
        let OutLink { node, core, .. } = self.out[index];
        self.link_to(node, core, Traffic::Bulk);
    }

    /// The connection that bulk data may use now.
    pub(super) fn bulk_link(&self, index: usize) -> Option<usize> {
        match self.bulk_route(index) {
            BulkRoute::Separate(bulk) => Some(bulk),
            BulkRoute::Dialling => None,
            BulkRoute::Shared => Some(index),
        }
    }

    fn bulk_route(&self, index: usize) -> BulkRoute {
        let out = &self.out[index];
        let bulk = self.out_by_place.get(&(out.node, out.core, Traffic::Bulk)).filter(|_| out.is_up());
        let Some(&bulk) = bulk else { return BulkRoute::Shared };
        match self.out[bulk] {
            OutLink { state: DialState::Up { .. }, .. } => BulkRoute::Separate(bulk),
            OutLink { backoff: BACKOFF_MIN, .. } => BulkRoute::Dialling,
            _ => BulkRoute::Shared,
        }
    }
}
