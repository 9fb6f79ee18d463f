//! Registered (fixed) io_uring buffers. Writing from a registered buffer saves the kernel from looking up and pinning
//! every page.
//!
//! A buffer that was reallocated must never be treated as registered, because the kernel would write the contents of
//! the old pages. Each buffer therefore carries the mark of its registration, and loses the mark when it is
//! reallocated. A mark is valid only until its row in the ring's table is assigned to another buffer.

use super::queue::Queue;
use crate::aligned::{AlignedBuf, Mark};
use io_uring::IoUring;
use std::sync::atomic::{AtomicU32, Ordering};

/// The number of rows in the ring's buffer table. A log has one more buffer than it has writes in flight.
const ROWS: usize = 5;
/// Larger buffers are not registered, because they are rare and registered memory is locked.
const BUFFER_BYTES_MAX: usize = 4 << 20;

/// Each ring gets a unique number, so that a mark from one ring is not valid for another.
static RINGS: AtomicU32 = AtomicU32::new(0);

/// The registered buffers of one ring.
#[derive(Debug)]
pub(super) struct FixedBuffers {
    ring: u32,
    /// The number of times that each row has been assigned to a buffer.
    generations: [u32; ROWS],
    next: usize,
    /// False if the kernel rejected a registration, because it lacks support or the locked memory limit is too low.
    enabled: bool,
}

impl FixedBuffers {
    pub(super) fn new(ring: &IoUring) -> FixedBuffers {
        let enabled = ring.submitter().register_buffers_sparse(ROWS as u32).is_ok();
        FixedBuffers { ring: RINGS.fetch_add(1, Ordering::Relaxed), generations: [0; ROWS], next: 0, enabled }
    }

    /// Returns a buffer's row in the table. A buffer is registered on its second write, because some buffers are
    /// written only once.
    pub(super) fn row(&mut self, queue: &mut Queue, buffer: &mut AlignedBuf) -> Option<u16> {
        if !self.enabled || buffer.capacity() > BUFFER_BYTES_MAX {
            return None;
        }
        match buffer.mark().filter(|mark| mark.ring == self.ring) {
            Some(Mark { row: Some((row, generation)), .. }) if self.generations[usize::from(row)] == generation => {
                Some(row)
            }
            Some(_) => self.register(queue, buffer),
            None => {
                buffer.set_mark(Mark { ring: self.ring, row: None });
                None
            }
        }
    }

    fn register(&mut self, queue: &mut Queue, buffer: &mut AlignedBuf) -> Option<u16> {
        // Queued SQEs refer to buffers by index, and the kernel resolves the index on submission. Do not replace a
        // buffer while an SQE of the device is queued.
        if queue.has_own_queued() {
            return None;
        }
        let at = self.next;
        let row = u16::try_from(at).expect("the buffer table has few rows");
        let memory = libc::iovec { iov_base: buffer.as_mut_ptr().cast(), iov_len: buffer.capacity() };
        // SAFETY: the range is the buffer's own allocation. The kernel pins its pages until the row is reassigned or
        // the ring is closed, even if the buffer is freed. Marks and generations ensure that those pages are never used
        // for a different allocation.
        let registered = unsafe { queue.ring.submitter().register_buffers_update(u32::from(row), &[memory], None) };
        if let Err(error) = registered {
            tracing::debug!(%error, "cannot register buffers with io_uring; continuing without registered buffers");
            self.enabled = false;
            return None;
        }
        self.next = (at + 1) % ROWS;
        self.generations[at] = self.generations[at].wrapping_add(1);
        buffer.set_mark(Mark { ring: self.ring, row: Some((row, self.generations[at])) });
        Some(row)
    }
}
