//! The bytes of one send, and how many of them the kernel has accepted.

use crate::wire::SharedEntries;
use rustix::io::Errno;
use rustix::net::{SendAncillaryBuffer, SendFlags, send, sendmsg};
use std::io::IoSlice;
use std::os::fd::OwnedFd;

/// Entries of at least this size are sent from their own memory. For smaller entries, a copy costs less than the system
/// call that such a send needs.
pub(super) const SHARED_BYTES_MIN: usize = 32 << 10;
/// Maximum number of slices per system call. This is `IOV_MAX` on Linux.
const SLICES_MAX: usize = 1024;

/// A send buffer and the entries that belong in it. Their memory does not move while this value exists.
#[derive(Debug)]
pub(super) struct Outgoing {
    buffer: Vec<u8>,
    shared: SharedEntries,
    sent: usize,
}

impl Outgoing {
    pub(super) const fn new(buffer: Vec<u8>, shared: SharedEntries) -> Outgoing {
        Outgoing { buffer, shared, sent: 0 }
    }

    /// Whether all bytes are in the buffer.
    pub(super) const fn is_contiguous(&self) -> bool {
        self.shared.is_empty()
    }

    pub(super) const fn bytes_left(&self) -> usize {
        self.buffer.len() + self.shared.bytes() - self.sent
    }

    /// Returns the unsent bytes up to the next boundary between the buffer and an entry.
    pub(super) fn next_slice(&self) -> &[u8] {
        self.unsent().next().unwrap_or_default()
    }

    /// Records that the kernel has accepted `bytes` more bytes.
    pub(super) const fn advance(&mut self, bytes: usize) {
        self.sent += bytes;
    }

    /// Sends as much as the socket accepts without blocking. An error means that the connection is broken.
    pub(super) fn send_now(&mut self, socket: &OwnedFd) -> Result<(), Errno> {
        let flags = SendFlags::DONTWAIT | SendFlags::NOSIGNAL;
        let result = if self.is_contiguous() {
            send(socket, &self.buffer[self.sent..], flags)
        } else {
            let slices: Vec<_> = self.unsent().take(SLICES_MAX).map(IoSlice::new).collect();
            sendmsg(socket, &slices, &mut SendAncillaryBuffer::default(), flags)
        };
        match result {
            Ok(bytes) => self.advance(bytes),
            Err(Errno::AGAIN | Errno::INTR) => {}
            Err(error) => return Err(error),
        }
        Ok(())
    }

    pub(super) fn into_buffer(self) -> Vec<u8> {
        self.buffer
    }

    fn unsent(&self) -> impl Iterator<Item = &[u8]> {
        let mut to_skip = self.sent;
        self.shared.slices(&self.buffer).filter_map(move |slice| {
            let rest = slice.get(to_skip..).filter(|rest| !rest.is_empty());
            to_skip = to_skip.saturating_sub(slice.len());
            rest
        })
    }
}

impl From<Vec<u8>> for Outgoing {
    fn from(buffer: Vec<u8>) -> Outgoing {
        Outgoing::new(buffer, SharedEntries::default())
    }
}
