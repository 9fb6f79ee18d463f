//! Performs the calls on sockets when they are ready, and never blocks.
//!
//! Events are edge-triggered, so this module remembers which sockets may be ready. A socket that is wrongly taken for
//! ready only costs a system call. The opposite mistake would stall its connection.

use super::result_of;
use crate::device::SocketCall;
use mio::event::Event;
use mio::unix::SourceFd;
use mio::{Interest, Registry, Token};
use rustc_hash::FxHashMap;
use std::collections::VecDeque;
use std::collections::hash_map::Entry;
use std::io;
use std::os::fd::RawFd;

pub(in crate::device) struct Sockets {
    registry: Registry,
    sockets: FxHashMap<RawFd, Socket>,
    /// The sockets on which a call may be able to complete.
    ready: Vec<RawFd>,
    /// Each call in flight adds at most one completion.
    completions: VecDeque<(u64, i32)>,
}

#[derive(Default)]
struct Socket {
    incoming: Direction,
    outgoing: Direction,
    /// Whether an event has reported the end of the stream. No further event follows, so the socket stays readable
    /// after its last bytes have been received.
    has_ended: bool,
}

#[derive(Default)]
struct Direction {
    /// The call in flight, and its user data.
    pending: Option<(SocketCall, u64)>,
    is_ready: bool,
}

impl Sockets {
    pub(super) fn new(registry: Registry) -> Sockets {
        Sockets { registry, sockets: FxHashMap::default(), ready: Vec::new(), completions: VecDeque::new() }
    }

    /// Queues a call.
    ///
    /// # Safety
    /// The descriptor and the call's memory must stay valid until the call's completion has been returned.
    pub(in crate::device) unsafe fn push(&mut self, fd: RawFd, call: SocketCall, user_data: u64) -> io::Result<()> {
        let socket = match self.sockets.entry(fd) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => {
                let interests = Interest::READABLE | Interest::WRITABLE;
                self.registry.register(&mut SourceFd(&fd), Token(fd as usize), interests)?;
                entry.insert(Socket::default())
            }
        };

        // A socket nearly always has space, so an outgoing call does not wait for an event.
        let is_outgoing = matches!(call, SocketCall::Writable | SocketCall::Send(_));
        let direction = if is_outgoing { &mut socket.outgoing } else { &mut socket.incoming };
        direction.is_ready |= is_outgoing;

        let earlier = direction.pending.replace((call, user_data));
        assert!(earlier.is_none(), "a socket has at most one call in flight per direction");

        if direction.is_ready {
            self.ready.push(fd);
        }
        Ok(())
    }

    /// Cancels the calls on a descriptor that is about to be closed, and stops watching it.
    pub(in crate::device) fn release(&mut self, fd: RawFd) {
        let Some(socket) = self.sockets.remove(&fd) else { return };

        // Closing is not enough if the descriptor has a copy. A failure can only cause spurious events.
        drop(self.registry.deregister(&mut SourceFd(&fd)));

        for (_, user_data) in socket.incoming.pending.into_iter().chain(socket.outgoing.pending) {
            self.completions.push_back((user_data, -libc::ECANCELED));
        }
    }

    pub(in crate::device) fn cancel(&mut self, user_data: u64) {
        for direction in self.sockets.values_mut().flat_map(|socket| [&mut socket.incoming, &mut socket.outgoing]) {
            if direction.pending.take_if(|(_, pending)| *pending == user_data).is_some() {
                self.completions.push_back((user_data, -libc::ECANCELED));
            }
        }
    }

    pub(super) fn handle_event(&mut self, event: &Event) {
        let fd = event.token().0 as RawFd;
        let Some(socket) = self.sockets.get_mut(&fd) else { return };

        socket.has_ended |= event.is_read_closed() || event.is_error();
        socket.incoming.is_ready |= event.is_readable() || socket.has_ended;
        socket.outgoing.is_ready |= event.is_writable() || socket.has_ended;
        self.ready.push(fd);
    }

    pub(super) fn perform_ready_calls(&mut self) {
        for fd in self.ready.drain(..) {
            let Some(socket) = self.sockets.get_mut(&fd) else { continue };

            for direction in [&mut socket.outgoing, &mut socket.incoming] {
                let Some((call, user_data)) = direction.pending.filter(|_| direction.is_ready) else { continue };

                // SAFETY: the call has not completed, so the caller of `push` still keeps it valid.
                let Attempt { result, is_drained } = unsafe { attempt(fd, call) };
                if result == -libc::EAGAIN {
                    direction.is_ready = false;
                    continue;
                }

                direction.is_ready = !is_drained || socket.has_ended;
                direction.pending = None;
                self.completions.push_back((user_data, result));
            }
        }
    }

    pub(super) fn has_completions(&self) -> bool {
        !self.completions.is_empty()
    }

    pub(super) fn poll_completion(&mut self) -> Option<(u64, i32)> {
        self.completions.pop_front()
    }
}

struct Attempt {
    result: i32,
    /// Whether the call has consumed all input, so that further input causes an event.
    is_drained: bool,
}

/// Performs a call without blocking, even if the socket is a blocking one.
///
/// # Safety
/// The descriptor and the call's memory must be valid.
unsafe fn attempt(fd: RawFd, call: SocketCall) -> Attempt {
    match call {
        // Every write to an eventfd causes an event, so its counter need not be reset.
        SocketCall::Signalled(_) => Attempt { result: 8, is_drained: true },
        SocketCall::Readable => check_readiness(fd, libc::POLLIN),
        SocketCall::Writable => check_readiness(fd, libc::POLLOUT),
        SocketCall::Receive(bytes) => {
            // SAFETY: the caller guarantees that the buffer is valid.
            let returned = unsafe { libc::recv(fd, bytes.cast(), bytes.len(), libc::MSG_DONTWAIT) };
            received(returned, bytes.len())
        }
        SocketCall::ReceiveVectored(vectors) => {
            // SAFETY: the caller guarantees that the vectors are valid.
            let mut vectors = unsafe { *vectors };

            // SAFETY: a header of zeroes is valid, and has neither an address nor control data.
            let mut header: libc::msghdr = unsafe { std::mem::zeroed() };
            header.msg_iov = vectors.as_mut_ptr();
            header.msg_iovlen = 2;

            // SAFETY: the caller guarantees that the vectors point to valid buffers.
            let returned = unsafe { libc::recvmsg(fd, &raw mut header, libc::MSG_DONTWAIT) };
            received(returned, vectors[0].iov_len + vectors[1].iov_len)
        }
        SocketCall::Send(bytes) => {
            let flags = libc::MSG_DONTWAIT | libc::MSG_NOSIGNAL;

            // SAFETY: the caller guarantees that the buffer is valid.
            let returned = unsafe { libc::send(fd, bytes.cast(), bytes.len(), flags) };
            Attempt { result: result_of(returned), is_drained: false }
        }
    }
}

/// A stream socket returns fewer bytes than were requested only if it has no more.
fn received(returned: isize, requested: usize) -> Attempt {
    Attempt { result: result_of(returned), is_drained: returned > 0 && returned.unsigned_abs() < requested }
}

fn check_readiness(fd: RawFd, events: libc::c_short) -> Attempt {
    let mut request = libc::pollfd { fd, events, revents: 0 };

    // SAFETY: the call accesses only `request`.
    let ready = unsafe { libc::poll(&raw mut request, 1, 0) };

    // A signal interrupts the call only if the socket is not ready.
    let result = if ready > 0 { request.revents.into() } else { -libc::EAGAIN };
    Attempt { result, is_drained: false }
}
