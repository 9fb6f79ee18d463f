//! The io_uring ring that a core sleeps on, with a read on its wake-up eventfd, a poll on its listening socket, and a
//! receive on each connection. The log's device uses the same ring, so a single system call submits sends and disk
//! operations, and sleeps until any operation completes. This file owns the memory of all operations except the disk's.
//!
//! With the epoll driver, the device emulates the ring, and this file works unchanged.

use super::incoming::Incoming;
use super::outgoing::Outgoing;
use super::socket;
#[cfg(feature = "executor")]
use io_uring::types::Timespec;
use raftyard_storage::device::{IoDriver, SharedRing, SocketCall, UringDisk};
use raftyard_storage::io::{IoId, IoOp, IoResult};
use std::io;
use std::os::fd::{AsRawFd, BorrowedFd, OwnedFd, RawFd};
use std::path::Path;
use std::time::Duration;

/// How long a stopping core waits for the kernel to release the buffers of cancelled operations.
const CANCEL_MAX: Duration = Duration::from_secs(2);

const NOTIFIER: u64 = SharedRing::CALLER | 1 << 56;
const LISTENER: u64 = SharedRing::CALLER | 2 << 56;
const RECEIVE: u64 = SharedRing::CALLER | 3 << 56;
const SEND: u64 = SharedRing::CALLER | 4 << 56;
const CONNECT: u64 = SharedRing::CALLER | 5 << 56;
const ALARM: u64 = SharedRing::CALLER | 6 << 56;
const KIND: u64 = 0xff << 56;

/// The index of a connection in the ring.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(test, derive(Default))]
pub(super) struct ConnectionIndex(u32);

/// An event on the ring.
#[derive(Debug)]
pub(super) enum Event<'a> {
    /// The wake-up eventfd was signalled.
    Notified,
    /// A connection waits to be accepted. Reported once; call [`Ring::poll_listener`] to be notified of the next.
    Accept,
    /// An outgoing connection is established and has started to receive.
    Connected(ConnectionIndex),
    /// Bytes were received. The handler may take the frame, and may provide a frame for the next receive.
    Received(ConnectionIndex, &'a mut Incoming),
    /// A buffer was sent. The buffer is returned.
    Sent(ConnectionIndex, Vec<u8>),
    /// The connection has closed or could not be established, and its row is free.
    Ended(ConnectionIndex),
}

/// One connection and the memory its operations use.
#[derive(Debug)]
struct Connection {
    socket: OwnedFd,
    incoming: Incoming,
    /// Whether the connection is being established, in which case a poll is in flight.
    connecting: bool,
    /// Whether a receive is in flight.
    receiving: bool,
    /// The bytes that are being sent. A send is in flight as long as this is set.
    sending: Option<Outgoing>,
    /// Whether either side has closed the connection. No new operation is started after that.
    closed: bool,
}

/// The ring of one core.
pub(super) struct Ring {
    ring: SharedRing,
    notifier: OwnedFd,
    counter: Box<[u8; 8]>,
    listener: Option<OwnedFd>,
    is_polling_listener: bool,
    /// Invariant: a row is reused only when none of its operations is in flight.
    connections: Vec<Option<Box<Connection>>>,
    /// The number of operations whose completions have not been handled, not counting disk operations.
    in_flight: usize,
    /// Whether completions signal an eventfd.
    notifies: bool,
    /// The connections on which a send was queued since the last flush. Each appears at most once.
    queued: Vec<ConnectionIndex>,
    /// The connections whose queued sends the last flush submitted.
    flushed: Vec<ConnectionIndex>,
    /// The time at which the pending timeout wakes the ring.
    #[cfg(feature = "executor")]
    alarm: Option<std::time::Instant>,
    /// The duration of the timeout. The kernel copies it on submission.
    #[cfg(feature = "executor")]
    alarm_after: Box<Timespec>,
    /// The completions that are being handled. It is empty between calls, and is kept only for its allocation.
    taken: Vec<(u64, i32)>,
}

impl Ring {
    /// Creates a ring that wakes when `notifier` is signalled, and that executes the operations of `disk`. Only the
    /// thread that creates it may use it.
    pub(super) fn new(notifier: BorrowedFd<'_>, disk: UringDisk) -> io::Result<Ring> {
        Ring::on(SharedRing::new(disk)?, notifier)
    }

    /// Creates a ring for connections only.
    pub(super) fn without_disk(notifier: BorrowedFd<'_>, driver: IoDriver) -> io::Result<Ring> {
        Ring::on(SharedRing::without_disk_with(driver)?, notifier)
    }

    fn on(ring: SharedRing, notifier: BorrowedFd<'_>) -> io::Result<Ring> {
        let notifier = notifier.try_clone_to_owned()?;
        let mut ring = Ring {
            ring,
            notifier,
            counter: Box::new([0; 8]),
            listener: None,
            is_polling_listener: false,
            connections: Vec::new(),
            in_flight: 0,
            notifies: false,
            queued: Vec::new(),
            flushed: Vec::new(),
            #[cfg(feature = "executor")]
            alarm: None,
            #[cfg(feature = "executor")]
            alarm_after: Box::default(),
            taken: Vec::new(),
        };
        ring.read_notifier()?;
        Ok(ring)
    }

    /// Reports that the descriptor of a listener is readable, as [`Event::Accept`].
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
            incoming: Incoming::default(),
            connecting: false,
            receiving: false,
            sending: None,
            closed: false,
        };
        let free = self.connections.iter().position(Option::is_none);
        let index = free.unwrap_or_else(|| {
            self.connections.push(None);
            self.connections.len() - 1
        });
        self.connections[index] = Some(Box::new(connection));
        let index = ConnectionIndex(u32::try_from(index).expect("a process has fewer than 2^32 descriptors"));
        if let Err(error) = begin(self, index) {
            // No operation of this connection is in flight.
            self.free(index);
            return Err(error);
        }
        Ok(index)
    }

    /// Sends a buffer, and returns the buffer if the kernel accepted all of it. Otherwise [`Event::Sent`] returns the
    /// buffer later. The buffer is dropped if the connection closes first.
    pub(super) fn send(&mut self, index: ConnectionIndex, bytes: impl Into<Outgoing>) -> io::Result<Option<Vec<u8>>> {
        let Some(connection) = self.connection(index).filter(|connection| !connection.closed) else { return Ok(None) };
        assert!(connection.sending.is_none(), "a connection has at most one send in flight");
        let mut outgoing = bytes.into();
        if outgoing.send_now(&connection.socket).is_err() {
            // The receive in flight will fail and report that the connection has closed.
            self.close(index);
            return Ok(None);
        }
        if outgoing.bytes_left() == 0 {
            return Ok(Some(outgoing.into_buffer()));
        }
        connection.sending = Some(outgoing);
        self.send_rest(index)?;
        Ok(None)
    }

    /// Like [`send`](Ring::send), but the send usually waits for the next [`flush`](Ring::flush), which covers all
    /// connections and the disk with one system call.
    pub(super) fn queue_send(
        &mut self,
        index: ConnectionIndex,
        bytes: impl Into<Outgoing>,
    ) -> io::Result<Option<Vec<u8>>> {
        let outgoing = bytes.into();
        // The completion of a queued send would signal the eventfd, and wake the thread for nothing. A queued send also
        // covers only one slice.
        if self.notifies || !outgoing.is_contiguous() {
            return self.send(index, outgoing);
        }
        let Some(connection) = self.connection(index).filter(|connection| !connection.closed) else { return Ok(None) };
        assert!(connection.sending.is_none(), "a connection has at most one send in flight");
        connection.sending = Some(outgoing);
        self.queued.push(index);
        self.send_rest(index).map(|()| None)
    }

    /// Whether a send is waiting for a [`flush`](Ring::flush).
    pub(super) const fn has_sends(&self) -> bool {
        !self.queued.is_empty()
    }

    /// Submits all queued operations without waiting.
    pub(super) fn flush(&mut self) -> io::Result<()> {
        std::mem::swap(&mut self.queued, &mut self.flushed);
        self.queued.clear();
        self.ring.flush()
    }

    /// Returns the buffer of a send that the kernel has accepted in full. Most sends complete during the
    /// [`flush`](Ring::flush), and their completions would otherwise end the next sleep immediately.
    ///
    /// Only the sends of the last flush are returned. The core may have buffered more messages while an earlier send
    /// was in flight, so the completion of that send must end the sleep and start another turn.
    pub(super) fn poll_sent(&mut self) -> Option<(ConnectionIndex, Vec<u8>)> {
        let (connections, flushed) = (&mut self.connections, &self.flushed);
        let completions = self.ring.completions();
        let (at, sent) = completions.iter().enumerate().find_map(|(at, &(data, outcome))| {
            let index = Some(index_of(data)).filter(|index| data & KIND == SEND && flushed.contains(index))?;
            let connection = connections[index.0 as usize].as_mut().filter(|connection| !connection.closed)?;
            let sending = &mut connection.sending;
            let outgoing = sending.take_if(|outgoing| usize::try_from(outcome) == Ok(outgoing.bytes_left()))?;
            Some((at, (index, outgoing.into_buffer())))
        })?;
        completions.remove(at);
        self.in_flight -= 1;
        Some(sent)
    }

    /// Queues an operation of the log's device.
    pub(super) fn submit_to_disk(&mut self, id: IoId, op: IoOp) {
        self.ring.submit(id, op);
    }

    /// Reports the completed disk operations to `each`, in order.
    pub(super) fn disk_completions(&mut self, each: impl FnMut(IoId, IoResult)) {
        self.ring.disk_completions(each);
    }

    /// The directory of the log's device.
    pub(super) fn data_dir(&self) -> &Path {
        self.ring.root()
    }

    /// The driver that is in use.
    pub(super) fn driver(&self) -> IoDriver {
        self.ring.driver()
    }

    /// Closes a connection or aborts a connection attempt. [`Event::Ended`] follows once the row is free.
    pub(super) fn close(&mut self, index: ConnectionIndex) {
        if let Some(connection) = self.connection(index) {
            connection.closed |= connection.connecting;
            // This completes the operations in flight on the connection. An error means that the connection is already
            // closed.
            let _ = rustix::net::shutdown(&connection.socket, rustix::net::Shutdown::Both);
        }
    }

    /// See [`limit_stalls`](super::socket::limit_stalls).
    pub(super) fn limit_stalls(&mut self, index: ConnectionIndex, is_limited: bool) {
        if let Some(connection) = self.connection(index) {
            // Every TCP socket has this option, and the connection works with either value.
            let _ = super::socket::limit_stalls(&connection.socket, is_limited);
        }
    }

    /// Whether a send is in flight on a connection.
    pub(super) fn is_sending(&self, index: ConnectionIndex) -> bool {
        let connection = self.connections.get(index.0 as usize).and_then(Option::as_ref);
        connection.is_some_and(|connection| connection.sending.is_some())
    }

    /// Submits new operations, and sleeps until one completes, but no longer than `timeout`.
    pub(super) fn wait(&mut self, timeout: Duration) -> io::Result<()> {
        self.ring.wait(timeout)
    }

    /// Whether completions signal an eventfd, because the thread sleeps in an executor.
    pub(super) const fn notifies(&self) -> bool {
        self.notifies
    }

    /// Whether an operation has completed. With io_uring, this makes no system call.
    pub(super) fn has_completions(&mut self) -> bool {
        self.ring.has_completions()
    }

    /// Makes the kernel signal `eventfd` on every completion, for a thread that sleeps outside this ring.
    #[cfg(feature = "executor")]
    pub(super) fn notify(&mut self, eventfd: BorrowedFd<'_>) -> io::Result<()> {
        self.ring.register_eventfd(eventfd)?;
        self.notifies = true;
        Ok(())
    }

    /// Submits new operations. Returns whether the thread may sleep until it is [notified](Ring::notify), which happens
    /// within `timeout`.
    #[cfg(feature = "executor")]
    pub(super) fn begin_sleep(&mut self, timeout: Duration) -> io::Result<bool> {
        let wake_by = std::time::Instant::now() + timeout;
        if self.alarm.is_none_or(|alarm| alarm > wake_by) {
            *self.alarm_after = Timespec::from(timeout);
            let entry = io_uring::opcode::Timeout::new(&raw const *self.alarm_after).build().user_data(ALARM);

            #[expect(unsafe_code)]
            // SAFETY: this ring owns the duration, and the kernel copies it in the flush below.
            unsafe { self.ring.push(&entry) }?;
            self.in_flight += 1;
            self.alarm = Some(wake_by);
        }
        self.flush()?;
        Ok(!self.has_completions())
    }

    /// Reports the completed operations to `each`, in order.
    pub(super) fn events(&mut self, mut each: impl FnMut(Event<'_>)) -> io::Result<()> {
        let mut taken = std::mem::take(&mut self.taken);
        taken.append(self.ring.completions());
        let mut result = Ok(());
        for (data, outcome) in taken.drain(..) {
            self.in_flight -= 1;
            let index = index_of(data);
            let handled = match data & KIND {
                NOTIFIER => {
                    each(Event::Notified);
                    self.read_notifier()
                }
                LISTENER => {
                    self.is_polling_listener = false;
                    each(Event::Accept);
                    Ok(())
                }
                #[cfg(feature = "executor")]
                ALARM => {
                    self.alarm = None;
                    Ok(())
                }
                CONNECT => self.connected(index, &mut each),
                RECEIVE => self.received(index, outcome, &mut each),
                SEND => self.sent(index, outcome, &mut each),
                _ => panic!("the kernel gives back the number it was given"),
            };
            result = result.and(handled);
        }
        self.taken = taken;
        result
    }

    fn connected(&mut self, index: ConnectionIndex, each: &mut impl FnMut(Event<'_>)) -> io::Result<()> {
        let connection = self.connection(index).expect("a row is not freed while a poll is in flight");
        connection.connecting = false;
        let connected =
            if connection.closed { Err(io::ErrorKind::TimedOut.into()) } else { socket::connected(&connection.socket) };
        if let Err(error) = connected {
            tracing::debug!("connecting to a peer failed: {error}");
            connection.closed = true;
            self.free_if_closed(index, each);
            return Ok(());
        }
        self.receive(index)?;
        each(Event::Connected(index));
        Ok(())
    }

    fn received(&mut self, index: ConnectionIndex, outcome: i32, each: &mut impl FnMut(Event<'_>)) -> io::Result<()> {
        let connection = self.connection(index).expect("a row is not freed while a receive is in flight");
        connection.receiving = false;
        let len = usize::try_from(outcome).unwrap_or(0);
        if len == 0 && -outcome != errno::EINTR && -outcome != errno::EAGAIN {
            connection.closed = true;
            self.close(index);
            self.free_if_closed(index, each);
            return Ok(());
        }
        if len > 0 {
            #[expect(unsafe_code)]
            // SAFETY: `len` is the result of the connection's only receive, and `incoming` is changed only between two receives.
            unsafe {
                connection.incoming.complete(len);
            }
            each(Event::Received(index, &mut connection.incoming));
        }
        self.receive(index)
    }

    fn sent(&mut self, index: ConnectionIndex, outcome: i32, each: &mut impl FnMut(Event<'_>)) -> io::Result<()> {
        let connection = self.connection(index).expect("a row is not freed while a send is in flight");
        let mut outgoing = connection.sending.take().expect("a completed send was in flight");
        outgoing.advance(usize::try_from(outcome).unwrap_or(0));
        let again = outcome > 0 || -outcome == errno::EINTR || -outcome == errno::EAGAIN;
        let mut is_broken = connection.closed || !again;
        if !is_broken && !outgoing.is_contiguous() && outgoing.bytes_left() > 0 {
            // The ring sends one slice at a time, but the socket may have space for many.
            is_broken = outgoing.send_now(&connection.socket).is_err();
        }
        if is_broken {
            // The connection is broken. The receive in flight reports that, unless the receive has already completed.
            self.close(index);
            self.free_if_closed(index, each);
        } else if outgoing.bytes_left() > 0 {
            connection.sending = Some(outgoing);
            return self.send_rest(index);
        } else {
            each(Event::Sent(index, outgoing.into_buffer()));
        }
        Ok(())
    }

    /// Frees the row of a connection that is closed and has no operation in flight.
    fn free_if_closed(&mut self, index: ConnectionIndex, each: &mut impl FnMut(Event<'_>)) {
        let done =
            |connection: &mut Connection| connection.closed && !connection.receiving && connection.sending.is_none();
        if self.connection(index).is_some_and(done) {
            self.free(index);
            each(Event::Ended(index));
        }
    }

    fn free(&mut self, index: ConnectionIndex) {
        if let Some(connection) = self.connections[index.0 as usize].take() {
            self.ring.release(connection.socket.as_raw_fd());
        }
    }

    fn connection(&mut self, index: ConnectionIndex) -> Option<&mut Connection> {
        self.connections.get_mut(index.0 as usize)?.as_deref_mut()
    }

    fn read_notifier(&mut self) -> io::Result<()> {
        let call = SocketCall::Signalled(&raw mut *self.counter);
        self.push(self.notifier.as_raw_fd(), call, NOTIFIER)
    }

    /// Polls the listener for the next connection. The poll completes immediately if a connection is already pending.
    pub(super) fn poll_listener(&mut self) -> io::Result<()> {
        let Some(listener) = self.listener.as_ref().filter(|_| !self.is_polling_listener) else { return Ok(()) };

        self.is_polling_listener = true;
        self.push(listener.as_raw_fd(), SocketCall::Readable, LISTENER)
    }

    /// Polls a connecting socket for writability, which signals that the attempt has succeeded or failed.
    fn poll_connection(&mut self, index: ConnectionIndex) -> io::Result<()> {
        let Some(connection) = self.connection(index) else { return Ok(()) };
        connection.connecting = true;
        let fd = connection.socket.as_raw_fd();
        self.push(fd, SocketCall::Writable, CONNECT | u64::from(index.0))
    }

    fn receive(&mut self, index: ConnectionIndex) -> io::Result<()> {
        let Some(connection) = self.connection(index) else { return Ok(()) };
        connection.receiving = true;
        let fd = connection.socket.as_raw_fd();
        let call = connection.incoming.receive();
        self.push(fd, call, RECEIVE | u64::from(index.0))
    }

    fn send_rest(&mut self, index: ConnectionIndex) -> io::Result<()> {
        let connection = self.connection(index).expect("a send is in flight");
        let rest = connection.sending.as_ref().expect("a send is in flight").next_slice();
        let call = SocketCall::Send(rest);
        let fd = connection.socket.as_raw_fd();
        self.push(fd, call, SEND | u64::from(index.0))
    }

    #[expect(unsafe_code)]
    #[inline]
    fn push(&mut self, fd: RawFd, call: SocketCall, user_data: u64) -> io::Result<()> {
        // SAFETY: every call points into heap memory that this ring owns and keeps until it has seen the call's
        // completion. That memory is the eventfd's eight-byte buffer, an `Incoming` or an `Outgoing`.
        // An `Incoming` is owned by its connection, and is changed only between two receives. A
        // connection owns its `Outgoing` while the send is in flight. A connection's row is freed only when none of
        // its operations is in flight, and `drop` either waits for all operations or leaks their buffers. The ring owns
        // the descriptors in the same way.
        unsafe { self.ring.push_call(fd, call, user_data) }?;
        self.in_flight += 1;
        Ok(())
    }

    /// Cancels all operations except the disk's, and waits until the kernel has released their buffers. Returns false
    /// if that does not happen in time.
    fn cancel_all(&mut self) -> bool {
        let begin = std::time::Instant::now();
        while self.in_flight > 0 && begin.elapsed() < CANCEL_MAX && self.flush().is_ok() {
            let places = 0..self.connections.len() as u64;
            let of_connections = places.flat_map(|index| [CONNECT | index, RECEIVE | index, SEND | index]);
            [NOTIFIER, LISTENER, ALARM].into_iter().chain(of_connections).for_each(|data| self.ring.cancel(data));
            if self.wait(Duration::from_millis(10)).is_err() {
                break;
            }
            self.in_flight -= self.ring.completions().drain(..).count();
            // A result that is left in the ring would end every wait immediately.
            self.ring.disk_completions(|_, _| {});
        }
        self.in_flight == 0
    }

    /// Closes all connections and stops listening. No more events are reported.
    pub(super) fn end(&mut self) {
        if let Some(listener) = self.listener.take() {
            self.ring.release(listener.as_raw_fd());
        }
        for index in 0..self.connections.len() {
            self.close(ConnectionIndex(index as u32));
        }
        if self.cancel_all() {
            self.connections.clear();
        }
    }
}

impl Drop for Ring {
    fn drop(&mut self) {
        self.end();
        if self.in_flight > 0 {
            tracing::warn!("the kernel did not release a core's buffers in time, so they are leaked");
            std::mem::forget(std::mem::take(&mut self.connections));
            std::mem::forget(std::mem::replace(&mut self.counter, Box::new([0; 8])));
        }
    }
}

fn index_of(user_data: u64) -> ConnectionIndex {
    ConnectionIndex((user_data & u64::from(u32::MAX)) as u32)
}

/// Error numbers of Linux.
mod errno {
    pub(super) const EINTR: i32 = 4;
    pub(super) const EAGAIN: i32 = 11;
}

#[cfg(test)]
mod tests {
    use super::super::notifier::Notifier;
    use super::*;
    use std::net::{Ipv4Addr, SocketAddr, TcpListener};
    use std::os::fd::AsFd;

    /// Waits for a connection attempt. Returns whether it succeeded, or `None` if it is still pending after `within`.
    fn outcome(ring: &mut Ring, index: ConnectionIndex, within: Duration) -> Option<bool> {
        let began = std::time::Instant::now();
        let mut outcome = None;
        while outcome.is_none() && began.elapsed() < within {
            ring.wait(Duration::from_millis(10)).expect("the ring works");
            let connected = |event: Event<'_>| match event {
                Event::Connected(of) if of == index => outcome = Some(true),
                Event::Ended(of) if of == index => outcome = Some(false),
                _ => {}
            };
            ring.events(connected).expect("the ring works");
        }
        outcome
    }

    #[test]
    #[cfg(feature = "executor")]
    fn switching_to_eventfd_notifications_keeps_connections_and_signals_promptly() {
        if raftyard_testkit::skip_without_io_uring() {
            return;
        }

        let notifier = Notifier::new().expect("an eventfd");
        let notified = rustix::event::eventfd(0, rustix::event::EventfdFlags::NONBLOCK).expect("an eventfd");
        let mut ring = Ring::without_disk(notifier.as_fd(), IoDriver::for_this_host()).expect("a ring");
        let (own, other) = std::os::unix::net::UnixStream::pair().expect("sockets");
        ring.open(own.into()).expect("the ring works");
        ring.notify(notified.as_fd()).expect("the ring works");
        assert!(ring.begin_sleep(Duration::from_secs(600)).expect("the ring works"));
        rustix::io::write(&other, b"x").expect("there is free space");
        rustix::io::read(&notified, &mut [0; 8]).expect("the eventfd was signalled");
        let mut received = false;
        ring.events(|event| received = matches!(event, Event::Received(_, incoming) if incoming.bytes() == b"x"))
            .expect("the ring works");
        assert!(received);
        ring.end();
        assert_eq!(ring.in_flight, 0, "the timeout is cancelled too");
    }

    #[test]
    fn a_queued_send_returns_its_buffer_only_when_all_of_it_was_sent() {
        let notifier = Notifier::new().expect("an eventfd");
        let mut ring = Ring::without_disk(notifier.as_fd(), IoDriver::for_this_host()).expect("a ring");
        let (own, mut other) = std::os::unix::net::UnixStream::pair().expect("sockets");
        let index = ring.open(own.into()).expect("the ring works");
        let send = |ring: &mut Ring, buffer: Vec<u8>| {
            assert_eq!(ring.queue_send(index, buffer).expect("the ring works"), None);
            ring.flush().expect("the ring works");
            ring.poll_sent()
        };
        assert_eq!(send(&mut ring, vec![1; 3]), Some((index, vec![1; 3])));
        assert!(!ring.has_completions(), "a completed send must not end the next sleep");

        // This buffer exceeds the socket's buffer, so the send completes only after the other end has read from it.
        let large: Vec<u8> = (0..=250).collect::<Vec<u8>>().repeat(32 << 10);
        assert!(send(&mut ring, large.clone()).is_none());
        let mut received = vec![0; 3 + large.len()];
        let reader =
            std::thread::spawn(move || io::Read::read_exact(&mut other, &mut received).map(|()| (received, other)));
        let mut returned = None;
        while returned.is_none() {
            ring.wait(Duration::from_secs(1)).expect("the ring works");
            let sent = |event: Event<'_>| match event {
                Event::Sent(_, buffer) => returned = Some(buffer),
                event => panic!("{event:?}"),
            };
            ring.events(sent).expect("the ring works");
        }
        let (received, _) = reader.join().expect("no panic").expect("all bytes arrive");
        assert!(received[3..] == large && returned == Some(large));
    }

    #[test]
    fn shared_entries_arrive_in_order_through_a_socket_that_is_full() {
        use crate::wire::BatchWriter;
        use raftyard_raft::{Body, Entry, EntryKind, GroupId, LogIndex, LogPosition, Message, ReplicaId, Term};
        let write = |sizes: &[usize], mut writer: BatchWriter| {
            let mut buffer = Vec::new();
            for (number, size) in sizes.iter().enumerate() {
                let data = (number..number + size).map(|at| (at % 251) as u8).collect();
                let entries = [Entry { term: Term(1), index: LogIndex(1), kind: EntryKind::Command, data }];
                let body =
                    Body::Append { previous: LogPosition::default(), commit: LogIndex(0), entries: (&entries, &[]) };
                let (from, to) = (ReplicaId(1), ReplicaId(2));
                writer.push(&mut buffer, &Message { group: GroupId(1), from, to, term: Term(1), body });
            }
            writer.finish(&mut buffer);
            (buffer, writer.take_shared().unwrap_or_default())
        };
        let notifier = Notifier::new().expect("an eventfd");
        let mut ring = Ring::without_disk(notifier.as_fd(), IoDriver::for_this_host()).expect("a ring");
        // The last case has more slices than one system call accepts.
        for sizes in [vec![200], [700_000, 30, 100, 0].repeat(4), [100, 7].repeat(1500)] {
            let (own, mut other) = std::os::unix::net::UnixStream::pair().expect("sockets");
            let index = ring.open(own.into()).expect("the ring works");
            let (expected, _) = write(&sizes, BatchWriter::default());
            let (buffer, shared) = write(&sizes, BatchWriter::sharing(100));
            let mut returned = ring.queue_send(index, Outgoing::new(buffer.clone(), shared)).expect("the ring works");
            let mut received = vec![0; expected.len()];
            let reader =
                std::thread::spawn(move || io::Read::read_exact(&mut other, &mut received).map(|()| (received, other)));
            while returned.is_none() {
                ring.wait(Duration::from_secs(1)).expect("the ring works");
                let sent = |event: Event<'_>| match event {
                    Event::Sent(_, buffer) => returned = Some(buffer),
                    Event::Ended(of) => assert_ne!(of, index),
                    event => panic!("{event:?}"),
                };
                ring.events(sent).expect("the ring works");
            }
            ring.close(index);
            let (received, _) = reader.join().expect("no panic").expect("all bytes arrive");
            assert!(received == expected && returned == Some(buffer), "{} entries", sizes.len());
        }
    }

    #[test]
    fn the_completion_of_an_earlier_send_ends_the_next_sleep() {
        let notifier = Notifier::new().expect("an eventfd");
        let mut ring = Ring::without_disk(notifier.as_fd(), IoDriver::for_this_host()).expect("a ring");
        let [(earlier, _first_peer), (later, _second_peer)] = [1, 2].map(|byte| {
            let (own, peer) = std::os::unix::net::UnixStream::pair().expect("sockets");
            let index = ring.open(own.into()).expect("the ring works");
            assert_eq!(ring.queue_send(index, vec![byte]).expect("the ring works"), None);
            ring.flush().expect("the ring works");
            (index, peer)
        });
        assert_eq!(ring.poll_sent(), Some((later, vec![2])));
        assert_eq!(ring.poll_sent(), None);
        assert!(ring.has_completions());
        let mut reported = false;
        ring.events(|event| reported = matches!(event, Event::Sent(of, _) if of == earlier)).expect("the ring works");
        assert!(reported);
    }

    /// The bytes and the end of the stream arrive before the first wait, so epoll reports only one event. Each
    /// connection also tends to reuse the descriptor of the previous one.
    #[test]
    fn the_end_of_a_stream_is_reported_after_its_last_bytes() {
        let notifier = Notifier::new().expect("an eventfd");
        let mut ring = Ring::without_disk(notifier.as_fd(), IoDriver::Epoll).expect("a ring");

        for len in [0, 1, 128 << 10, 130 << 10] {
            let (own, mut other) = std::os::unix::net::UnixStream::pair().expect("sockets");
            io::Write::write_all(&mut other, &vec![7; len]).expect("the bytes fit into the socket's buffer");
            other.shutdown(std::net::Shutdown::Write).expect("the socket is connected");
            ring.open(own.into()).expect("the ring works");

            let mut received = 0;
            let mut has_ended = false;
            for _ in 0..5 {
                ring.wait(Duration::ZERO).expect("the ring works");
                let handle = |event: Event<'_>| match event {
                    Event::Received(_, incoming) => received += incoming.bytes().len(),
                    Event::Ended(_) => has_ended = true,
                    event => panic!("{event:?}"),
                };
                ring.events(handle).expect("the ring works");
            }
            assert_eq!((received, has_ended), (len, true));
        }
    }

    #[test]
    fn every_signal_of_the_notifier_is_reported_once() {
        let notifier = Notifier::new().expect("an eventfd");
        let mut ring = Ring::without_disk(notifier.as_fd(), IoDriver::Epoll).expect("a ring");

        for signals in [false, true, true, false, true] {
            if signals {
                notifier.ring();
            }
            ring.wait(Duration::from_micros(100)).expect("the ring works");

            let mut is_notified = false;
            ring.events(|event| is_notified = matches!(event, Event::Notified)).expect("the ring works");
            assert_eq!(is_notified, signals);
        }
    }

    #[test]
    fn a_connection_attempt_succeeds_fails_or_is_aborted() {
        let notifier = Notifier::new().expect("an eventfd");
        let mut ring = Ring::without_disk(notifier.as_fd(), IoDriver::for_this_host()).expect("a ring");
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
            let index = connect(&mut ring);
            match outcome(&mut ring, index, Duration::from_millis(300)) {
                Some(connected) => assert!(connected),
                None => break index,
            }
        };
        ring.close(hangs);
        assert_eq!(outcome(&mut ring, hangs, CANCEL_MAX), Some(false));
        // The row is free again, and no operation of the aborted connection remains in flight.
        assert_eq!(connect(&mut ring), hangs);
        ring.end();
        assert_eq!(ring.in_flight, 0);
    }
}
