//! The io_uring ring that a core sleeps on, with a read on its wake-up eventfd, a poll on its listening socket, and a
//! receive on each connection. A single system call submits new operations and sleeps until one completes. This file
//! owns the memory that the kernel reads from and writes to.

use super::socket;
use io_uring::types::{CancelBuilder, Fd, SubmitArgs, Timespec};
use io_uring::{EnterFlags, IoUring, opcode, squeue};
use raftyard_storage::device::explain_ring_error;
use std::io;
use std::os::fd::{AsRawFd, BorrowedFd, OwnedFd};
use std::time::Duration;

/// The size of a connection's receive buffer.
pub(super) const RECEIVE_BYTES: usize = 128 * 1024;
/// Size of the submission queue. A larger number of operations is submitted in several steps.
const ENTRIES: u32 = 256;
/// Size of the completion queue.
const COMPLETIONS: u32 = 4096;
/// How long a stopping core waits for the kernel to release the buffers of cancelled operations.
const CANCEL_MAX: Duration = Duration::from_secs(2);

const BELL: u64 = 1 << 56;
const LISTENER: u64 = 2 << 56;
const RECEIVE: u64 = 3 << 56;
const SEND: u64 = 4 << 56;
const CONNECT: u64 = 5 << 56;
#[cfg(feature = "executor")]
const ALARM: u64 = 6 << 56;
const KIND: u64 = 0xff << 56;

/// The index of a connection in the ring.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(test, derive(Default))]
pub(super) struct ConnectionIndex(u32);

/// An event on the ring.
#[derive(Debug)]
pub(super) enum Event<'a> {
    /// The wake-up eventfd was signalled.
    Bell,
    /// A connection waits to be accepted. Reported once; call [`Ring::poll_listener`] to be notified of the next.
    Accept,
    /// An outgoing connection is established and has started to receive.
    Connected(ConnectionIndex),
    /// Bytes were received.
    Received(ConnectionIndex, &'a [u8]),
    /// The rest of a buffer was sent. The buffer is returned.
    Sent(ConnectionIndex, Vec<u8>),
    /// The connection has closed or could not be established, and its slot is free.
    Ended(ConnectionIndex),
}

/// One connection and the memory its operations use.
#[derive(Debug)]
struct Connection {
    socket: OwnedFd,
    received: Box<[u8]>,
    /// Whether the connection is being established, in which case a poll is in flight.
    connecting: bool,
    /// Whether a receive is in flight.
    receiving: bool,
    /// The buffer that is being sent, and how much of it was sent. A send is in flight as long as this is set.
    sending: Option<(Vec<u8>, usize)>,
    /// Whether either side has closed the connection. No new operation is started after that.
    over: bool,
}

/// The ring of one core.
pub(super) struct Ring {
    ring: IoUring,
    bell: OwnedFd,
    rung: Box<[u8; 8]>,
    listener: Option<OwnedFd>,
    /// Invariant: a slot is reused only when none of its operations is in flight.
    connections: Vec<Option<Box<Connection>>>,
    in_flight: usize,
    /// The time at which the pending timeout wakes the ring.
    #[cfg(feature = "executor")]
    alarm: Option<std::time::Instant>,
    /// The duration of the timeout. The kernel copies it on submission.
    #[cfg(feature = "executor")]
    alarm_after: Box<Timespec>,
    /// Completions taken from the ring that are not reported yet. They still count as in flight.
    taken: Vec<(u64, i32)>,
}

impl Ring {
    /// Creates a ring that wakes when `bell` is signalled. Only the thread that creates it may use it.
    pub(super) fn new(bell: BorrowedFd<'_>) -> io::Result<Ring> {
        // Completions are processed when this thread asks for them, instead of interrupting it.
        let ring =
            IoUring::builder().setup_single_issuer().setup_defer_taskrun().setup_cqsize(COMPLETIONS).build(ENTRIES);
        let ring = ring.map_err(explain_ring_error)?;
        let bell = bell.try_clone_to_owned()?;
        let mut ring = Ring {
            ring,
            bell,
            rung: Box::new([0; 8]),
            listener: None,
            connections: Vec::new(),
            in_flight: 0,
            #[cfg(feature = "executor")]
            alarm: None,
            #[cfg(feature = "executor")]
            alarm_after: Box::default(),
            taken: Vec::new(),
        };
        ring.read_bell()?;
        Ok(ring)
    }

    /// Reports connections that wait on a listening socket, as [`Event::Accept`].
    pub(super) fn listen(&mut self, listener: OwnedFd) -> io::Result<()> {
        self.listener = Some(listener);
        self.poll_listener()
    }

    /// Adds a connection, and starts to receive from it.
    pub(super) fn open(&mut self, socket: OwnedFd) -> io::Result<ConnectionIndex> {
        self.add(socket, Ring::receive)
    }

    /// Adds a connection that is being established. [`Event::Connected`] follows, or [`Event::Ended`].
    pub(super) fn connect(&mut self, socket: OwnedFd) -> io::Result<ConnectionIndex> {
        self.add(socket, Ring::poll_connection)
    }

    fn add(
        &mut self,
        socket: OwnedFd,
        begin: fn(&mut Ring, ConnectionIndex) -> io::Result<()>,
    ) -> io::Result<ConnectionIndex> {
        let connection = Connection {
            socket,
            received: Box::default(),
            connecting: false,
            receiving: false,
            sending: None,
            over: false,
        };
        let free = self.connections.iter().position(Option::is_none);
        let place = free.unwrap_or_else(|| {
            self.connections.push(None);
            self.connections.len() - 1
        });
        self.connections[place] = Some(Box::new(connection));
        let place = ConnectionIndex(u32::try_from(place).expect("a process has fewer than 2^32 descriptors"));
        if let Err(error) = begin(self, place) {
            // No operation of this connection is in flight.
            self.connections[place.0 as usize] = None;
            return Err(error);
        }
        Ok(place)
    }

    /// Sends a buffer, and returns the buffer if the kernel accepted all of it. Otherwise [`Event::Sent`] returns the
    /// buffer later. The buffer is dropped if the connection closes first.
    pub(super) fn send(&mut self, place: ConnectionIndex, buffer: Vec<u8>) -> io::Result<Option<Vec<u8>>> {
        let Some(connection) = self.connection(place).filter(|connection| !connection.over) else { return Ok(None) };
        assert!(connection.sending.is_none(), "a connection has at most one send in flight");
        let flags = rustix::net::SendFlags::DONTWAIT | rustix::net::SendFlags::NOSIGNAL;
        let sent = match rustix::net::send(&connection.socket, &buffer, flags) {
            Ok(sent) if sent == buffer.len() => return Ok(Some(buffer)),
            Ok(sent) => sent,
            Err(rustix::io::Errno::AGAIN | rustix::io::Errno::INTR) => 0,
            Err(_) => {
                // The receive in flight will fail and report that the connection has closed.
                self.close(place);
                return Ok(None);
            }
        };
        connection.sending = Some((buffer, sent));
        self.send_rest(place)?;
        Ok(None)
    }

    /// Closes a connection or aborts a connection attempt. [`Event::Ended`] follows once the slot is free.
    pub(super) fn close(&mut self, place: ConnectionIndex) {
        if let Some(connection) = self.connection(place) {
            connection.over |= connection.connecting;
            // This completes the operations in flight on the connection. An error means that the connection is already
            // closed.
            let _ = rustix::net::shutdown(&connection.socket, rustix::net::Shutdown::Both);
        }
    }

    /// Whether a send is in flight on a connection.
    pub(super) fn is_sending(&self, place: ConnectionIndex) -> bool {
        let connection = self.connections.get(place.0 as usize).and_then(Option::as_ref);
        connection.is_some_and(|connection| connection.sending.is_some())
    }

    /// Submits new operations, and sleeps until one completes, but no longer than `timeout`.
    pub(super) fn wait(&mut self, timeout: Duration) -> io::Result<()> {
        let time = Timespec::from(timeout);
        let entered = if timeout.is_zero() {
            self.poll()
        } else {
            self.ring.submitter().submit_with_args(1, &SubmitArgs::new().timespec(&time))
        };
        match entered {
            Ok(_) => Ok(()),
            Err(error) => match error.raw_os_error() {
                Some(errno::ETIME | errno::EINTR | errno::EBUSY | errno::EAGAIN) => Ok(()),
                _ => Err(error),
            },
        }
    }

    /// Submits new operations and collects completions. A time-out of zero would do the same, but sets a hardware timer,
    /// which takes microseconds in a virtual machine.
    #[expect(unsafe_code)]
    fn poll(&mut self) -> io::Result<usize> {
        let entries = self.ring.submission().len() as u32;
        // SAFETY: no argument pointer is passed to the kernel, and `push` guarantees that the queued entries are valid.
        unsafe { self.ring.submitter().enter::<()>(entries, 0, EnterFlags::GETEVENTS.bits(), None) }
    }

    /// Makes the kernel signal `eventfd` on every completion, for a thread that sleeps outside this ring.
    ///
    /// Some kernels signal a deferred completion only after an RCU grace period, which takes about 20 ms. All
    /// operations therefore move to a new ring that does not defer completions. They are cancelled here, and
    /// [`events`](Ring::events) resubmits them.
    #[cfg(feature = "executor")]
    pub(super) fn notify(&mut self, eventfd: BorrowedFd<'_>) -> io::Result<()> {
        let prompt =
            IoUring::builder().setup_single_issuer().setup_coop_taskrun().setup_cqsize(COMPLETIONS).build(ENTRIES);
        let prompt = prompt.map_err(explain_ring_error)?;
        if !self.cancel_all() {
            return Err(io::ErrorKind::TimedOut.into());
        }
        self.ring = prompt;
        self.ring.submitter().register_eventfd(eventfd.as_raw_fd())
    }

    /// Submits new operations. Returns whether the thread may sleep until it is [notified](Ring::notify), which happens
    /// within `timeout`.
    #[cfg(feature = "executor")]
    pub(super) fn begin_sleep(&mut self, timeout: Duration) -> io::Result<bool> {
        let wake_by = std::time::Instant::now() + timeout;
        if self.alarm.is_none_or(|alarm| alarm > wake_by) {
            *self.alarm_after = Timespec::from(timeout);
            self.push(opcode::Timeout::new(&raw const *self.alarm_after).build().user_data(ALARM))?;
            self.alarm = Some(wake_by);
        }
        self.wait(Duration::ZERO)?;
        let submitted = self.ring.submission().is_empty();
        Ok(submitted && self.taken.is_empty() && self.ring.completion().is_empty())
    }

    /// Reports the completed operations to `each`, in order.
    pub(super) fn events(&mut self, mut each: impl FnMut(Event<'_>)) -> io::Result<()> {
        let mut taken = std::mem::take(&mut self.taken);
        taken.extend(self.ring.completion().map(|entry| (entry.user_data(), entry.result())));
        let mut result = Ok(());
        for (data, outcome) in taken.drain(..) {
            self.in_flight -= 1;
            let place = ConnectionIndex((data & u64::from(u32::MAX)) as u32);
            let cancelled = -outcome == errno::ECANCELED;
            let handled = match data & KIND {
                LISTENER if cancelled => self.poll_listener(),
                CONNECT if cancelled => self.poll_connection(place),
                RECEIVE if cancelled => self.receive(place),
                SEND if cancelled => self.send_rest(place),
                BELL => {
                    each(Event::Bell);
                    self.read_bell()
                }
                LISTENER => {
                    each(Event::Accept);
                    Ok(())
                }
                #[cfg(feature = "executor")]
                ALARM => {
                    self.alarm = None;
                    Ok(())
                }
                CONNECT => self.connected(place, &mut each),
                RECEIVE => self.received(place, outcome, &mut each),
                SEND => self.sent(place, outcome, &mut each),
                _ => panic!("the kernel gives back the number it was given"),
            };
            result = result.and(handled);
        }
        self.taken = taken;
        result
    }

    fn connected(&mut self, place: ConnectionIndex, each: &mut impl FnMut(Event<'_>)) -> io::Result<()> {
        let connection = self.connection(place).expect("a slot is not freed while a poll is in flight");
        connection.connecting = false;
        let connected =
            if connection.over { Err(io::ErrorKind::TimedOut.into()) } else { socket::connected(&connection.socket) };
        if let Err(error) = connected {
            tracing::debug!("connecting to a peer failed: {error}");
            connection.over = true;
            self.free_if_over(place, each);
            return Ok(());
        }
        self.receive(place)?;
        each(Event::Connected(place));
        Ok(())
    }

    fn received(&mut self, place: ConnectionIndex, outcome: i32, each: &mut impl FnMut(Event<'_>)) -> io::Result<()> {
        let connection = self.connection(place).expect("a slot is not freed while a receive is in flight");
        connection.receiving = false;
        let len = usize::try_from(outcome).unwrap_or(0);
        if len == 0 && -outcome != errno::EINTR && -outcome != errno::EAGAIN {
            connection.over = true;
            self.close(place);
            self.free_if_over(place, each);
            return Ok(());
        }
        if len > 0 {
            let memory = std::mem::take(&mut connection.received);
            each(Event::Received(place, &memory[..len]));
            let connection = self.connection(place).expect("a slot is freed only by its last completion");
            connection.received = memory;
        }
        self.receive(place)
    }

    fn sent(&mut self, place: ConnectionIndex, outcome: i32, each: &mut impl FnMut(Event<'_>)) -> io::Result<()> {
        let connection = self.connection(place).expect("a slot is not freed while a send is in flight");
        let (buffer, sent) = connection.sending.take().expect("a completed send was in flight");
        let sent = sent + usize::try_from(outcome).unwrap_or(0);
        let again = outcome > 0 || -outcome == errno::EINTR || -outcome == errno::EAGAIN;
        if connection.over || !again {
            // The connection is broken. The receive in flight reports that, unless the receive has already completed.
            self.close(place);
            self.free_if_over(place, each);
        } else if sent < buffer.len() {
            connection.sending = Some((buffer, sent));
            return self.send_rest(place);
        } else {
            each(Event::Sent(place, buffer));
        }
        Ok(())
    }

    /// Frees the slot of a connection that is closed and has no operation in flight.
    fn free_if_over(&mut self, place: ConnectionIndex, each: &mut impl FnMut(Event<'_>)) {
        let done =
            |connection: &mut Connection| connection.over && !connection.receiving && connection.sending.is_none();
        if self.connection(place).is_some_and(done) {
            self.connections[place.0 as usize] = None;
            each(Event::Ended(place));
        }
    }

    fn connection(&mut self, place: ConnectionIndex) -> Option<&mut Connection> {
        self.connections.get_mut(place.0 as usize)?.as_deref_mut()
    }

    fn read_bell(&mut self) -> io::Result<()> {
        let entry = opcode::Read::new(Fd(self.bell.as_raw_fd()), self.rung.as_mut_ptr(), 8).build();
        self.push(entry.user_data(BELL))
    }

    /// Polls the listener for the next connection. The poll completes immediately if a connection is already pending.
    pub(super) fn poll_listener(&mut self) -> io::Result<()> {
        let Some(listener) = &self.listener else { return Ok(()) };
        let entry = opcode::PollAdd::new(Fd(listener.as_raw_fd()), POLLIN).build();
        self.push(entry.user_data(LISTENER))
    }

    /// Polls a connecting socket for writability, which signals that the attempt has succeeded or failed.
    fn poll_connection(&mut self, place: ConnectionIndex) -> io::Result<()> {
        let Some(connection) = self.connection(place) else { return Ok(()) };
        connection.connecting = true;
        let entry = opcode::PollAdd::new(Fd(connection.socket.as_raw_fd()), POLLOUT).build();
        self.push(entry.user_data(CONNECT | u64::from(place.0)))
    }

    fn receive(&mut self, place: ConnectionIndex) -> io::Result<()> {
        let Some(connection) = self.connection(place) else { return Ok(()) };
        connection.receiving = true;
        if connection.received.is_empty() {
            connection.received = vec![0; RECEIVE_BYTES].into_boxed_slice();
        }
        let len = u32::try_from(connection.received.len()).expect("a small buffer");
        let fd = Fd(connection.socket.as_raw_fd());
        let entry = opcode::Recv::new(fd, connection.received.as_mut_ptr(), len).build();
        self.push(entry.user_data(RECEIVE | u64::from(place.0)))
    }

    fn send_rest(&mut self, place: ConnectionIndex) -> io::Result<()> {
        let connection = self.connection(place).expect("a send is in flight");
        let (buffer, sent) = connection.sending.as_ref().expect("a send is in flight");
        let rest = &buffer[*sent..];
        let len = u32::try_from(rest.len()).unwrap_or(u32::MAX);
        let fd = Fd(connection.socket.as_raw_fd());
        let entry = opcode::Send::new(fd, rest.as_ptr(), len).flags(MSG_NOSIGNAL).build();
        self.push(entry.user_data(SEND | u64::from(place.0)))
    }

    #[expect(unsafe_code)]
    fn push(&mut self, entry: squeue::Entry) -> io::Result<()> {
        while self.ring.submission().is_full() {
            match self.ring.submit() {
                Ok(_) => {}
                // The kernel is short of memory or of space in the completion queue. Both are temporary.
                Err(error) if matches!(error.raw_os_error(), Some(errno::EAGAIN | errno::EBUSY | errno::EINTR)) => {
                    std::thread::yield_now();
                }
                Err(error) => return Err(error),
            }
        }
        // SAFETY: every entry points into heap memory that this ring owns and keeps until it has seen the entry's
        // completion. That memory is the eventfd's eight-byte buffer, the alarm's duration, a connection's receive
        // buffer, or a send buffer. A receive buffer is moved out of its connection only between two receives. A
        // connection owns its send buffer while the send is in flight. A connection's slot is freed only when none of
        // its operations is in flight, and `drop` either waits for all operations or leaks their buffers. The ring owns
        // the descriptors in the same way.
        let pushed = unsafe { self.ring.submission().push(&entry) };
        pushed.map_err(|_| io::Error::from_raw_os_error(errno::EBUSY))?;
        self.in_flight += 1;
        Ok(())
    }

    /// Cancels all operations and waits until the kernel has released their buffers. Returns false if that does not
    /// happen in time.
    fn cancel_all(&mut self) -> bool {
        let begin = std::time::Instant::now();
        while self.in_flight > self.taken.len() && begin.elapsed() < CANCEL_MAX {
            // The result does not matter: only the completions show what was cancelled.
            drop(self.ring.submitter().register_sync_cancel(None, CancelBuilder::any()));
            if self.wait(Duration::from_millis(10)).is_err() {
                break;
            }
            self.taken.extend(self.ring.completion().map(|entry| (entry.user_data(), entry.result())));
        }
        self.in_flight == self.taken.len()
    }

    /// Closes all connections and stops listening. No more events are reported.
    pub(super) fn end(&mut self) {
        self.listener = None;
        for place in 0..self.connections.len() {
            self.close(ConnectionIndex(place as u32));
        }
        if self.cancel_all() {
            self.connections.clear();
        }
        self.in_flight -= self.taken.drain(..).count();
    }
}

impl Drop for Ring {
    fn drop(&mut self) {
        self.end();
        if self.in_flight > 0 {
            tracing::warn!("the kernel did not release a core's buffers in time, so they are leaked");
            std::mem::forget(std::mem::take(&mut self.connections));
            std::mem::forget(std::mem::replace(&mut self.rung, Box::new([0; 8])));
        }
    }
}

const POLLIN: u32 = 1;
const POLLOUT: u32 = 4;
const MSG_NOSIGNAL: i32 = 0x4000;

/// Error numbers of Linux.
mod errno {
    pub(super) const EINTR: i32 = 4;
    pub(super) const EAGAIN: i32 = 11;
    pub(super) const EBUSY: i32 = 16;
    pub(super) const ETIME: i32 = 62;
    pub(super) const ECANCELED: i32 = 125;
}

#[cfg(test)]
mod tests {
    use super::super::bell::Bell;
    use super::*;
    use std::net::{Ipv4Addr, SocketAddr, TcpListener};
    use std::os::fd::AsFd;

    /// Waits for a connection attempt. Returns whether it succeeded, or `None` if it is still pending after `within`.
    fn outcome(ring: &mut Ring, place: ConnectionIndex, within: Duration) -> Option<bool> {
        let began = std::time::Instant::now();
        let mut outcome = None;
        while outcome.is_none() && began.elapsed() < within {
            ring.wait(Duration::from_millis(10)).expect("the ring works");
            let connected = |event: Event<'_>| match event {
                Event::Connected(of) if of == place => outcome = Some(true),
                Event::Ended(of) if of == place => outcome = Some(false),
                _ => {}
            };
            ring.events(connected).expect("the ring works");
        }
        outcome
    }

    #[test]
    #[cfg(feature = "executor")]
    fn switching_to_eventfd_notifications_keeps_connections_and_signals_promptly() {
        let bell = Bell::new().expect("an eventfd");
        let notified = rustix::event::eventfd(0, rustix::event::EventfdFlags::NONBLOCK).expect("an eventfd");
        let mut ring = Ring::new(bell.as_fd()).expect("a ring");
        let (own, other) = std::os::unix::net::UnixStream::pair().expect("sockets");
        ring.open(own.into()).expect("the ring works");
        ring.notify(notified.as_fd()).expect("another ring");
        ring.events(|event| assert!(matches!(event, Event::Bell), "{event:?}")).expect("the ring works");
        assert!(ring.begin_sleep(Duration::from_secs(600)).expect("the ring works"));
        rustix::io::write(&other, b"x").expect("there is free space");
        rustix::io::read(&notified, &mut [0; 8]).expect("the eventfd was signalled");
        let mut received = false;
        ring.events(|event| received = matches!(event, Event::Received(_, b"x"))).expect("the ring works");
        assert!(received);
    }

    #[test]
    fn a_connection_attempt_succeeds_fails_or_is_aborted() {
        let bell = Bell::new().expect("an eventfd");
        let mut ring = Ring::new(bell.as_fd()).expect("a ring");
        let nowhere = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        let listener = TcpListener::from(socket::bind(nowhere).expect("a free port"));
        let address = listener.local_addr().expect("bound");
        let connect =
            |ring: &mut Ring| ring.connect(socket::connect(address).expect("it begins")).expect("the ring works");
        let refused = connect(&mut ring);
        assert_eq!(outcome(&mut ring, refused, CANCEL_MAX), Some(false), "nobody listens");

        // The listener never accepts, so connections succeed until its backlog is full.
        rustix::net::listen(&listener, 0).expect("it is bound");
        let hangs = loop {
            let place = connect(&mut ring);
            match outcome(&mut ring, place, Duration::from_millis(300)) {
                Some(connected) => assert!(connected),
                None => break place,
            }
        };
        ring.close(hangs);
        assert_eq!(outcome(&mut ring, hangs, CANCEL_MAX), Some(false));
        // The slot is free again, and no operation of the aborted connection remains in flight.
        assert_eq!(connect(&mut ring), hangs);
        ring.end();
        assert_eq!(ring.in_flight, 0);
    }
}
