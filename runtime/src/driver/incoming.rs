//! The memory into which a connection receives: its buffer, and possibly a large frame that the core has lent.

use crate::wire::PartialFrame;
use raftyard_storage::device::SocketCall;

/// The rest of a frame is received directly into that frame if it has at least this size.
pub(super) const DIRECT_BYTES_MIN: usize = 32 << 10;
/// The size of a connection's buffer. Every receive has space for at least this many bytes.
const BUFFER_BYTES: usize = 128 << 10;
/// A large frame is often followed by another, whose bytes should not pass through the buffer either. A receive that completes a
/// large frame therefore uses only this much of the buffer, which is enough to see the next header.
const PREVIEW_BYTES: usize = 4 << 10;

/// While a receive is in flight, this value must not be changed.
#[derive(Debug, Default)]
pub(super) struct Incoming {
    /// The next receive fills this frame before the buffer.
    pub(super) frame: Option<PartialFrame>,
    buffer: Box<[u8]>,
    /// The size of the last receive.
    total: usize,
    /// The number of bytes that the last receive has put into the buffer.
    len: usize,
    vectors: Box<[IoVector; 2]>,
}

/// The kernel's `iovec`.
#[derive(Debug, Default)]
#[repr(C)]
struct IoVector {
    address: usize,
    len: usize,
}

impl Incoming {
    /// Returns the operation that receives the next bytes.
    pub(super) fn receive(&mut self) -> SocketCall {
        if self.buffer.is_empty() {
            self.buffer = vec![0; BUFFER_BYTES].into_boxed_slice();
        }
        let Some(frame) = &mut self.frame else {
            return SocketCall::Receive(&raw mut *self.buffer);
        };
        let missing = frame.missing();
        let offered = BUFFER_BYTES.saturating_sub(missing).max(PREVIEW_BYTES);
        let rest = &mut frame.bytes.spare_capacity_mut()[..missing];
        *self.vectors = [IoVector::of(rest), IoVector::of(&mut self.buffer[..offered])];
        SocketCall::ReceiveVectored(self.vectors.as_ptr().cast())
    }

    /// Records that the receive has completed.
    ///
    /// # Safety
    /// The operation of the last call to [`receive`](Self::receive) must have returned `len`, and nothing may have changed this
    /// value since that call.
    #[expect(unsafe_code)]
    pub(super) unsafe fn complete(&mut self, len: usize) {
        (self.total, self.len) = (len, len);
        if let Some(frame) = &mut self.frame {
            let added = frame.missing().min(len);
            // SAFETY: the first vector was the start of the frame's spare capacity, and the kernel fills the vectors in order.
            unsafe { frame.bytes.set_len(frame.bytes.len() + added) };
            self.len -= added;
        }
    }

    /// The received bytes that are not in the frame.
    pub(super) fn bytes(&self) -> &[u8] {
        &self.buffer[..self.len]
    }

    /// The size of the last receive in whole buffers. Unless it is zero, the socket may have more bytes.
    pub(super) const fn full_buffers(&self) -> usize {
        self.total / BUFFER_BYTES
    }
}

impl IoVector {
    fn of<T>(memory: &mut [T]) -> IoVector {
        IoVector { len: size_of_val(memory), address: memory.as_mut_ptr().expose_provenance() }
    }
}

#[cfg(test)]
mod tests {
    use super::super::notifier::Notifier;
    use super::super::ring::{Event, Ring};
    use super::*;
    use crate::wire::{Decoder, Frame, FrameBuffer, FrameError, FrameKind, finish_frame, start_frame};
    use raftyard_storage::device::IoDriver;
    use std::io::Write;
    use std::os::fd::AsFd;
    use std::time::Duration;

    #[test]
    fn most_bytes_of_large_frames_bypass_the_buffer() {
        let sizes = [1 << 20, 10, 300_001, 70_000, 40_000, 0, 2 << 20, 10];
        let (mut stream, mut payloads) = (Vec::new(), Vec::new());
        for size in sizes {
            let start = start_frame(&mut stream);
            stream.extend((0..size).map(|at| (at % 251) as u8));
            finish_frame(&mut stream, start, FrameKind::Messages, &[1]);
        }
        let notifier = Notifier::new().expect("an eventfd");
        let mut ring = Ring::without_disk(notifier.as_fd(), IoDriver::for_this_host()).expect("a ring");
        let (own, mut other) = std::os::unix::net::UnixStream::pair().expect("sockets");
        ring.open(own.into()).expect("the ring works");
        let (total, sender) = (stream.len(), std::thread::spawn(move || other.write_all(&stream)));

        let (mut decoder, mut buffered, mut is_open) = (Decoder::default(), 0, true);
        let mut each = |frame: Frame<'_>, _: Option<&FrameBuffer>| {
            payloads.push(frame.payload.len());
            Ok::<_, FrameError>(())
        };
        while is_open {
            ring.wait(Duration::from_secs(1)).expect("the ring works");
            let handle = |event: Event<'_>| {
                let Event::Received(_, incoming) = event else { return is_open = false };
                if let Some(frame) = incoming.frame.take() {
                    decoder.take_back(frame, usize::MAX, &mut each).expect("the checksum matches");
                }
                buffered += incoming.bytes().len();
                decoder.feed_shared(incoming.bytes(), usize::MAX, &mut each).expect("the checksum matches");
                incoming.frame = decoder.lend(DIRECT_BYTES_MIN);
            };
            ring.events(handle).expect("the ring works");
        }
        sender.join().expect("no panic").expect("the receiver reads everything");
        assert_eq!(payloads, sizes);
        assert!(buffered < total / 4, "{buffered} of {total} bytes were copied");
    }
}
