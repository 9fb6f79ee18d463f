//! Estimates how much data may wait on the way to a peer's core without delaying a small message for long.
//!
//! The *window* is about what the two connections to that core deliver in a quarter of a heartbeat interval. The bytes in flight on
//! the message connection are measured from end to end, with [receipts](Receipt), because the buffers of the kernel and of a proxy
//! can hold seconds of data. This module only counts, and never affects correctness.

use crate::wire::Receipt;

/// The window is this fraction of the bytes that were delivered in a heartbeat interval.
const INTERVAL_SHARE: u64 = 4;
/// The smallest window, unless the send buffer is very small.
const BYTES_MIN: usize = 32 << 10;
/// The sender asks for this many receipts per window.
const MARKERS: u64 = 4;

/// The window to one core. Positions count the bytes of the current message connection.
#[derive(Debug)]
pub(super) struct Window {
    bytes: u64,
    bytes_min: u64,
    bytes_max: u64,
    /// The position up to which the message connection has delivered its bytes.
    delivered: u64,
    /// The position of the last marker that was sent.
    marked: u64,
    /// The bytes that both connections have delivered in this heartbeat interval.
    interval_bytes: u64,
    /// The heartbeat intervals that have ended since the bulk connection last completed a send.
    sending_intervals: u64,
    /// The peer's latest marker, until it is confirmed.
    unconfirmed: u64,
}

impl Window {
    pub(super) fn new(send_buffer_bytes_max: usize) -> Window {
        let bytes_min = BYTES_MIN.min(send_buffer_bytes_max.div_ceil(8)) as u64;
        let bytes_max = bytes_min.max(send_buffer_bytes_max as u64 / 16);
        Window {
            bytes: bytes_min,
            bytes_min,
            bytes_max,
            delivered: 0,
            marked: 0,
            interval_bytes: 0,
            sending_intervals: 0,
            unconfirmed: 0,
        }
    }

    #[inline(always)]
    pub(super) const fn bytes(&self) -> usize {
        self.bytes as usize
    }

    /// The bytes in flight, if the message connection has been written up to `position`.
    #[inline(always)]
    pub(super) const fn in_flight(&self, position: u64) -> usize {
        (position - self.delivered) as usize
    }

    /// Whether the peer has confirmed the bytes of the message connection up to `position`.
    pub(super) const fn has_delivered(&self, position: u64) -> bool {
        self.delivered >= position
    }

    /// Starts to count the bytes of a new message connection.
    pub(super) const fn restart(&mut self) {
        (self.delivered, self.marked) = (0, 0);
    }

    /// Records that the message connection has delivered its bytes up to `position`.
    pub(super) const fn note_delivered(&mut self, position: u64) {
        if position > self.delivered {
            self.interval_bytes += position - self.delivered;
            self.delivered = position;
        }
    }

    /// Records that the bulk connection has sent `bytes` bytes. A large send may have taken many intervals.
    pub(super) const fn note_bulk_sent(&mut self, bytes: u64) {
        let intervals = std::mem::replace(&mut self.sending_intervals, 0);
        self.interval_bytes += bytes / if intervals > 1 { intervals + 1 } else { 1 };
    }

    /// The heartbeat intervals that have ended since the bulk connection last completed a send.
    pub(super) const fn intervals_since_bulk_send(&self) -> u64 {
        self.sending_intervals
    }

    pub(super) fn handle_receipt(&mut self, Receipt { marker, confirmed }: Receipt) {
        if marker > 0 {
            self.unconfirmed = marker;
        }
        // A higher position belongs to an earlier connection.
        if confirmed <= self.marked {
            self.note_delivered(confirmed);
        }
    }

    /// Returns the receipt to add to data that is about to be sent, and that ends at `position`.
    #[inline]
    pub(super) fn poll_receipt(&mut self, position: u64) -> Option<Receipt> {
        self.receipt(position, position - self.marked)
    }

    /// Adapts the window at the end of a heartbeat interval. Returns the receipt to send even if there is no other data. It repeats
    /// a marker that was not confirmed, in case the marker or its confirmation was lost.
    pub(super) fn end_interval(&mut self, position: u64) -> Option<Receipt> {
        self.sending_intervals += 1;
        // One interval without traffic says little about the link, so the window shrinks gradually.
        let measured = std::mem::take(&mut self.interval_bytes) / INTERVAL_SHARE;
        self.bytes = measured.max(self.bytes - self.bytes / 4).clamp(self.bytes_min, self.bytes_max);
        self.receipt(position, position - self.delivered)
    }

    /// Returns a receipt that asks the peer to confirm `position`, however few bytes are in flight.
    pub(super) fn mark(&mut self, position: u64) -> Receipt {
        self.marked = position;
        Receipt { marker: position, confirmed: std::mem::take(&mut self.unconfirmed) }
    }

    #[inline]
    fn receipt(&mut self, position: u64, unmarked_bytes: u64) -> Option<Receipt> {
        let marks = unmarked_bytes > self.bytes / MARKERS;
        if marks {
            self.marked = position;
        }
        let receipt =
            Receipt { marker: if marks { position } else { 0 }, confirmed: std::mem::take(&mut self.unconfirmed) };
        (marks || receipt.confirmed > 0).then_some(receipt)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BUFFER_BYTES: usize = 64 << 20;

    #[test]
    fn bytes_stay_in_flight_until_the_peer_confirms_their_marker() {
        let (mut sender, mut receiver) = (Window::new(BUFFER_BYTES), Window::new(BUFFER_BYTES));
        assert_eq!(sender.poll_receipt(100), None);
        receiver.handle_receipt(sender.poll_receipt(20_000).expect("a marker is due"));
        assert_eq!(sender.in_flight(21_000), 21_000);
        sender.handle_receipt(receiver.poll_receipt(50).expect("the marker is confirmed"));
        assert_eq!(sender.in_flight(21_000), 1000);
        assert_eq!((sender.end_interval(21_000), receiver.end_interval(86)), (None, None));
    }

    #[test]
    fn lost_marker_is_repeated_and_a_confirmation_from_an_earlier_connection_is_ignored() {
        let mut window = Window::new(BUFFER_BYTES);
        window.poll_receipt(20_000);
        assert_eq!(window.end_interval(20_036), Some(Receipt { marker: 20_036, confirmed: 0 }));
        window.restart();
        window.handle_receipt(Receipt { marker: 0, confirmed: 20_036 });
        assert_eq!(window.in_flight(100), 100);
    }

    #[test]
    fn one_long_send_does_not_inflate_the_window() {
        // At 100 Mbit/s, an entry of 8 MiB takes seven intervals.
        let mut window = Window::new(BUFFER_BYTES);
        for _ in 0..5 {
            (0..6).for_each(|_| assert_eq!(window.end_interval(0), None));
            window.note_bulk_sent(8 << 20);
            window.end_interval(0);
        }
        assert!((200 << 10..400 << 10).contains(&window.bytes()), "{}", window.bytes());
    }

    #[test]
    fn window_follows_the_rate_of_the_link_within_its_limits() {
        let mut window = Window::new(BUFFER_BYTES);
        for (interval_bytes, expected) in [(1 << 30, 4 << 20), (1 << 20, 256 << 10), (0, BYTES_MIN)] {
            for _ in 0..20 {
                window.note_bulk_sent(interval_bytes);
                window.end_interval(0);
            }
            assert_eq!(window.bytes(), expected);
        }
    }
}
