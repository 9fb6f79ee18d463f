//! Puts calls and their replies into the send buffers. The small ones of a turn share a frame, and the large ones use the
//! [bulk connection](super::bulk).

use super::sending::put_frame;
use super::{Links, OutLink, Traffic};
use crate::core::ids::{CoreId, LinkId};
use crate::wire::call::{BATCHED_BYTES_MAX, CALL_BATCH_KIND, ClockSample, push_batched};
use crate::wire::{Frame, FrameKind};
use raftyard_raft::{Instant, NodeId};
use std::time::Duration;

/// Calls may exceed the window by its own size, so appends cannot displace them. A call may take one in this many of the free bytes.
const CALL_SHARE: usize = 4;
/// A batch is finished when it has this size. Appends do not count it against the window or the send buffer until then.
const BATCH_BYTES: usize = 8 << 10;
/// With the default allowance for clock drift, a receiver overlooks at most 200 ms of a delay after this time.
const CLOCK_SAMPLE_INTERVAL: Duration = Duration::from_secs(10);

impl Links {
    /// Puts a call or a reply into a send buffer. Returns false if there is no connection or no space, in which case the caller
    /// should try again after the next send has completed. A large frame is sent only if it `is_next`, which means that no other
    /// frame has waited for longer.
    pub(in crate::core) fn send_call(
        &mut self,
        (node, core): (NodeId, CoreId),
        kind: FrameKind,
        data: &[u8],
        body: &[u8],
        is_next: bool,
    ) -> bool {
        let Some(index) = self.link_to_core(node, core).filter(|&index| self.out[index].is_up()) else { return false };
        let (out, bytes) = (&self.out[index], data.len() + body.len());
        let window = out.window.bytes();
        // A frame without data reports a result, such as a discarded reply, and must never wait.
        let used = out.window.in_flight(out.position()) + out.call_batch.len();
        let is_small = data.is_empty() || used + bytes * CALL_SHARE <= 2 * window;
        if is_small && data.len() <= BATCHED_BYTES_MAX {
            return self.put_in_batch(index, Frame { kind, payload: data, body });
        }
        // The numbers of the calls on a connection must increase.
        self.out[index].finish_call_batch();
        if is_small {
            return self.put_in_order(index, kind, data, body);
        }
        self.dial_bulk(index);
        // Calls and appends may each fill one window of a send buffer, so they share a saturated link equally.
        let has_space = |&bulk: &usize| is_next && self.out[bulk].call_bytes < window;
        let Some(bulk) = self.bulk_link(index).filter(has_space) else { return false };
        if bulk == index {
            self.out[index].note_shared(bytes);
        }

        let is_sent = self.put_in_order(bulk, kind, data, body);
        self.out[bulk].call_bytes += if is_sent { bytes } else { 0 };
        is_sent
    }

    /// Sends the first clock sample over a new connection, if that connection can carry calls.
    pub(in crate::core) fn start_clock_samples(&mut self, now: Instant, link: LinkId) {
        let Some(&index) = self.out_by_link.get(&link) else { return };
        let out = &self.out[index];

        if matches!(out.traffic, Traffic::Messages | Traffic::Bulk) {
            self.put_clock_sample(now, index);
        }
    }

    /// Sends the clock samples that are due. Runs with each heartbeat.
    pub(in crate::core) fn send_clock_samples(&mut self, now: Instant) {
        for index in 0..self.out.len() {
            if self.out[index].next_clock_sample <= now {
                self.put_clock_sample(now, index);
            }
        }
    }

    fn put_clock_sample(&mut self, now: Instant, index: usize) {
        let out = &mut self.out[index];
        out.next_clock_sample = now.after(CLOCK_SAMPLE_INTERVAL);
        out.finish_call_batch();

        let sample = ClockSample { dialled: out.dialled_at, sent: now };
        self.put_in_order(index, FrameKind::Call, &[], sample.encode().as_flattened());
    }

    fn put_in_batch(&mut self, index: usize, frame: Frame<'_>) -> bool {
        let out = &mut self.out[index];
        let waiting = out.buffered_bytes() + out.writer.open_bytes(&out.buffer) + out.call_batch.len();
        if waiting > 0 && waiting + frame.payload.len() + frame.body.len() >= self.send_buffer_bytes_max {
            return false;
        }
        push_batched(&mut out.call_batch, frame);
        out.queue_flush(index, &mut self.unflushed);
        if out.call_batch.len() >= BATCH_BYTES {
            out.finish_call_batch();
        }
        true
    }
}

impl OutLink {
    /// Moves the batch of small calls and replies into the send buffer.
    #[inline]
    pub(super) fn finish_call_batch(&mut self) {
        if !self.call_batch.is_empty() {
            self.put_call_batch();
        }
    }

    #[inline(never)]
    fn put_call_batch(&mut self) {
        let mut batch = std::mem::take(&mut self.call_batch);
        self.writer.finish(&mut self.buffer);
        put_frame(self, CALL_BATCH_KIND, &batch, &[]);
        batch.clear();
        self.call_batch = batch;
    }
}
