//! One pipelined connection to a node. It is opened on demand, and blocks only while it connects.

use super::access::{Access, Stream};
use super::resp::{self, Reply};
use rustix::event::{PollFd, PollFlags};
use std::collections::VecDeque;
use std::io::{self, ErrorKind, Read, Write};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);
const RECONNECT_AFTER: Duration = Duration::from_secs(1);
/// Twice the time within which a node replies, even without a majority.
const SILENCE_MAX: Duration = Duration::from_secs(10);
/// No further command is queued while this much is unsent.
const UNSENT_BYTES_MAX: usize = 4 << 20;

/// A connection, and the requests `R` that wait for its replies.
pub(super) struct Connection<R> {
    socket: Option<Box<dyn Stream>>,
    unsent: Vec<u8>,
    received: Vec<u8>,
    waiting: VecDeque<R>,
    /// The time at which the connection last received data or started to wait for a reply.
    last_received: Instant,
    connect_at: Instant,
}

impl<R> Connection<R> {
    pub(super) fn new() -> Connection<R> {
        let (unsent, received, waiting) = Default::default();
        Connection {
            socket: None,
            unsent,
            received,
            waiting,
            last_received: Instant::now(),
            connect_at: Instant::now(),
        }
    }

    /// Connects if necessary. Returns whether it is open.
    pub(super) fn open(&mut self, access: &Access, name: &str, addresses: &[SocketAddr]) -> bool {
        if self.socket.is_none() && self.connect_at <= Instant::now() {
            let started_at = Instant::now();
            let socket = access.open(name, addresses, CONNECT_TIMEOUT).ok();
            self.socket = socket.filter(|stream| stream.socket().set_nonblocking(true).is_ok());
            // The whole load stalls while it connects to an unresponsive host, so retry such a host rarely.
            let pause = if self.socket.is_some() { Duration::ZERO } else { started_at.elapsed() * 100 };
            self.connect_at = started_at + RECONNECT_AFTER.max(pause);
        }
        self.socket.is_some()
    }

    pub(super) fn is_full(&self) -> bool {
        self.unsent.len() >= UNSENT_BYTES_MAX
    }

    pub(super) fn is_idle(&self) -> bool {
        self.waiting.is_empty()
    }

    pub(super) fn queue(&mut self, command: &[&[u8]], request: R) {
        if self.is_idle() {
            self.last_received = Instant::now();
        }
        resp::encode(command, &mut self.unsent);
        self.waiting.push_back(request);
    }

    /// Sends as much as the socket accepts. Returns the events to poll for, or `None` if the connection is idle.
    pub(super) fn flush(&mut self) -> Option<PollFd<'_>> {
        let stream = self.socket.as_mut().filter(|_| !self.waiting.is_empty())?;
        // A socket that fails here is readable, and fails again in `receive`.
        if !self.unsent.is_empty()
            && let Ok(sent) = stream.write(&self.unsent)
        {
            self.unsent.drain(..sent);
        }
        let all_sent = stream.flush().is_ok() && self.unsent.is_empty();
        Some(PollFd::new(stream.socket(), if all_sent { PollFlags::IN } else { PollFlags::IN | PollFlags::OUT }))
    }

    /// Passes the received replies to `take`. If the connection has failed, passes its pending requests without a
    /// reply.
    pub(super) fn receive(&mut self, ready: bool, chunk: &mut [u8], mut take: impl FnMut(R, Option<Reply<'_>>)) {
        if ready && self.read(chunk, &mut take).is_err() || self.last_received.elapsed() > SILENCE_MAX {
            self.waiting.drain(..).for_each(|request| take(request, None));
            *self = Connection { connect_at: self.connect_at, ..Connection::new() };
        }
    }

    fn read(&mut self, chunk: &mut [u8], take: &mut impl FnMut(R, Option<Reply<'_>>)) -> io::Result<()> {
        match self.socket.as_mut().ok_or(ErrorKind::NotConnected)?.read(chunk) {
            Ok(0) => return Err(ErrorKind::UnexpectedEof.into()),
            Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(()),
            read => self.received.extend_from_slice(&chunk[..read?]),
        }
        self.last_received = Instant::now();
        let mut rest = &self.received[..];
        while let Some(reply) = resp::decode(&mut rest)? {
            take(self.waiting.pop_front().ok_or(ErrorKind::InvalidData)?, Some(reply));
        }
        self.received.drain(..self.received.len() - rest.len());
        Ok(())
    }
}
