//! Buffers that the kernel knows already: a write of one spares it looking up and pinning every page.
//!
//! It must never take a buffer for a registered one whose memory is another by now: the kernel would write what was there
//! before. So the buffer itself carries the mark of its registration, and loses it when its memory changes; a mark counts only as
//! long as its place in the ring's table was not given to another buffer.

use crate::aligned::{AlignedBuf, Mark};
use io_uring::IoUring;
use std::sync::atomic::{AtomicU32, Ordering};

/// Places in the ring's table: a log has one buffer more than writes in flight.
const PLACES: usize = 5;
/// Larger buffers are rare, and what is registered is locked in memory.
const BUFFER_BYTES_MAX: usize = 4 << 20;

/// Rings are numbered, so that the mark of one means nothing to another.
static RINGS: AtomicU32 = AtomicU32::new(0);

/// The table of one ring.
#[derive(Debug)]
pub(super) struct FixedBuffers {
    ring: u32,
    /// By place: how often it was given to a buffer.
    generations: [u32; PLACES],
    next: usize,
    /// Off where the kernel refuses: it has no such table, or too little memory may be locked.
    enabled: bool,
}

impl FixedBuffers {
    pub(super) fn new(ring: &IoUring) -> FixedBuffers {
        let enabled = ring.submitter().register_buffers_sparse(PLACES as u32).is_ok();
        FixedBuffers { ring: RINGS.fetch_add(1, Ordering::Relaxed), generations: [0; PLACES], next: 0, enabled }
    }

    /// The place of a buffer in the table. It gets one when it is written for the second time: some are written only once.
    pub(super) fn place(&mut self, ring: &mut IoUring, buffer: &mut AlignedBuf) -> Option<u16> {
        if !self.enabled || buffer.capacity() > BUFFER_BYTES_MAX {
            return None;
        }
        match buffer.mark().filter(|mark| mark.ring == self.ring) {
            Some(Mark { place: Some((place, generation)), .. })
                if self.generations[usize::from(place)] == generation =>
            {
                Some(place)
            }
            Some(_) => self.register(ring, buffer),
            None => {
                buffer.set_mark(Mark { ring: self.ring, place: None });
                None
            }
        }
    }

    fn register(&mut self, ring: &mut IoUring, buffer: &mut AlignedBuf) -> Option<u16> {
        // An entry names its buffer by the place, which the kernel looks up when it takes the entry.
        if !ring.submission().is_empty() {
            return None;
        }
        let at = self.next;
        let place = u16::try_from(at).expect("there are few places");
        let memory = libc::iovec { iov_base: buffer.as_mut_ptr().cast(), iov_len: buffer.capacity() };
        // SAFETY: the range is the buffer's own allocation. The kernel pins its pages and keeps them until the place is given
        // to another or the ring ends, whatever becomes of the buffer; that they are never taken for other memory is what
        // marks and generations see to.
        let registered = unsafe { ring.submitter().register_buffers_update(u32::from(place), &[memory], None) };
        if let Err(error) = registered {
            tracing::debug!(%error, "cannot register buffers with io_uring; continuing without registered buffers");
            self.enabled = false;
            return None;
        }
        self.next = (at + 1) % PLACES;
        self.generations[at] = self.generations[at].wrapping_add(1);
        buffer.set_mark(Mark { ring: self.ring, place: Some((place, self.generations[at])) });
        Some(place)
    }
}
