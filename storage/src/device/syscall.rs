//! The system calls that a backend performs asynchronously. This is the seam between the drivers: all code above it
//! sees only these values, and completions that consist of user data and a result. A negative result is an errno.
//!
//! Like an SQE, a call owns neither its descriptors nor its memory. The code that submits it keeps both alive.

use io_uring::types::{Fd, FsyncFlags};
use io_uring::{opcode, squeue};
use std::ffi::c_char;
use std::os::fd::RawFd;

/// The permissions of new files.
pub(super) const FILE_MODE: libc::mode_t = 0o600;

/// A call on a file or a directory.
#[derive(Clone, Copy, Debug)]
pub(super) enum DiskCall {
    Open {
        directory: RawFd,
        name: *const c_char,
        flags: i32,
    },
    Close {
        fd: RawFd,
    },
    /// `row` is the buffer's row in the ring's table, if it is registered.
    Write {
        fd: RawFd,
        offset: u64,
        bytes: *const [u8],
        is_durable: bool,
        row: Option<u16>,
    },
    Read {
        fd: RawFd,
        offset: u64,
        bytes: *mut [u8],
    },
    Allocate {
        fd: RawFd,
        offset: u64,
        len: u64,
    },
    Sync {
        fd: RawFd,
        data_only: bool,
    },
    Rename {
        from_directory: RawFd,
        from: *const c_char,
        to_directory: RawFd,
        to: *const c_char,
    },
    Remove {
        directory: RawFd,
        name: *const c_char,
    },
}

/// One step of a disk operation.
#[derive(Clone, Copy, Debug)]
pub(super) struct Submission {
    pub(super) call: DiskCall,
    pub(super) user_data: u64,
    /// An fsync and its user data. It starts when the write in `call` has completed, and completes with `ECANCELED` if
    /// that write fails or is short.
    pub(super) linked: Option<(DiskCall, u64)>,
}

/// A call that waits for a socket or an eventfd. A descriptor may have one incoming and one outgoing call in flight.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub enum SocketCall {
    /// Waits until an eventfd is signalled. The call may overwrite the eight bytes.
    Signalled(*mut [u8; 8]),
    /// Waits until the socket is readable.
    Readable,
    /// Waits until the socket is writable. This is an outgoing call.
    Writable,
    /// Receives at least one byte, or zero bytes at the end of the stream.
    Receive(*mut [u8]),
    /// Like `Receive`, but fills two buffers in order.
    ReceiveVectored(*const [libc::iovec; 2]),
    /// Sends at least one byte. This is an outgoing call.
    Send(*const [u8]),
}

// SAFETY: a call only carries addresses. They are dereferenced under the contract of the unsafe function that has
// submitted the call, which does not depend on the thread.
unsafe impl Send for DiskCall {}
// SAFETY: as above.
unsafe impl Sync for DiskCall {}
// SAFETY: as above.
unsafe impl Send for SocketCall {}
// SAFETY: as above.
unsafe impl Sync for SocketCall {}

impl DiskCall {
    #[inline]
    pub(super) fn to_sqe(self) -> squeue::Entry {
        match self {
            DiskCall::Open { directory, name, flags } => {
                opcode::OpenAt::new(Fd(directory), name).flags(flags).mode(FILE_MODE).build()
            }
            DiskCall::Close { fd } => opcode::Close::new(Fd(fd)).build(),
            DiskCall::Write { fd, offset, bytes, is_durable, row } => {
                let flags = if is_durable { libc::RWF_DSYNC } else { 0 };
                let start = bytes.cast();
                let len = sqe_len(bytes);

                match row {
                    Some(row) => {
                        opcode::WriteFixed::new(Fd(fd), start, len, row).offset(offset).rw_flags(flags).build()
                    }
                    None => opcode::Write::new(Fd(fd), start, len).offset(offset).rw_flags(flags).build(),
                }
            }
            DiskCall::Read { fd, offset, bytes } => {
                opcode::Read::new(Fd(fd), bytes.cast(), sqe_len(bytes)).offset(offset).build()
            }
            DiskCall::Allocate { fd, offset, len } => opcode::Fallocate::new(Fd(fd), len).offset(offset).build(),
            DiskCall::Sync { fd, data_only } => {
                let flags = if data_only { FsyncFlags::DATASYNC } else { FsyncFlags::empty() };
                opcode::Fsync::new(Fd(fd)).flags(flags).build()
            }
            DiskCall::Rename { from_directory, from, to_directory, to } => {
                opcode::RenameAt::new(Fd(from_directory), from, Fd(to_directory), to).build()
            }
            DiskCall::Remove { directory, name } => opcode::UnlinkAt::new(Fd(directory), name).build(),
        }
    }
}

impl SocketCall {
    #[inline]
    pub(super) fn to_sqe(self, fd: RawFd) -> squeue::Entry {
        let fd = Fd(fd);

        match self {
            SocketCall::Signalled(counter) => opcode::Read::new(fd, counter.cast(), 8).build(),
            SocketCall::Readable => opcode::PollAdd::new(fd, libc::POLLIN as u32).build(),
            SocketCall::Writable => opcode::PollAdd::new(fd, libc::POLLOUT as u32).build(),
            SocketCall::Receive(bytes) => opcode::Recv::new(fd, bytes.cast(), sqe_len(bytes)).build(),
            SocketCall::ReceiveVectored(vectors) => opcode::Readv::new(fd, vectors.cast(), 2).build(),
            SocketCall::Send(bytes) => {
                opcode::Send::new(fd, bytes.cast(), sqe_len(bytes)).flags(libc::MSG_NOSIGNAL).build()
            }
        }
    }
}

/// A longer buffer is transferred in part, which every caller must handle anyway.
#[inline]
fn sqe_len(bytes: *const [u8]) -> u32 {
    u32::try_from(bytes.len()).unwrap_or(u32::MAX)
}
