//! A client connection. One task, on any executor, performs its I/O and enforces its timeouts.
//!
//! The task keeps reading while the client has unread replies, because client libraries send a whole pipeline before
//! they read.

mod dispatch;
mod intake;
mod order;
mod output;
mod pipeline;

use super::front::Frontend;
use super::front::budget::{ALLOWANCE_BYTES, Budget};
use super::front::clients::{Class, Permit};
use super::request::Incoming;
use dispatch::Dispatch;
use futures_timer::Delay;
use output::Output;
use pipeline::Pipeline;
use std::cell::RefCell;
use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Size of a single read.
const READ_BYTES: usize = 32 << 10;
/// How long a connection runs before it yields to other tasks. On a core, it also delays heartbeats for this long.
const TURN_MAX: Duration = Duration::from_millis(1);
/// How often a connection that is waiting for its client checks its timeouts.
const TICK: Duration = Duration::from_millis(100);
/// How long a connection beyond the client limit has to identify itself as a node or an operator command.
const EXCESS_WAIT_MAX: Duration = Duration::from_secs(1);
/// Replaces a longer `client_timeout` after the last reply, and while unread replies exceed their pool.
const SHORT_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of bytes that are read and discarded after the last request. Closing a socket with unread bytes
/// resets the connection, and the client would never receive the error.
const DISCARDED_BYTES_MAX: usize = 512 << 20;

thread_local! {
    /// The read buffer that all connections of a thread share, so that each connection needs memory only for the bytes
    /// that it receives.
    static BUFFER: RefCell<Vec<u8>> = RefCell::new(vec![0; READ_BYTES]);
}

/// Whether the connection takes further requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Input {
    /// The next request is incomplete.
    Wanted,
    /// Paused until earlier requests finish, the client reads its replies, or other tasks have run.
    Paused,
    /// Paused until a node is attached.
    Loading,
    Closed,
}

pub(super) struct Connection {
    front: Arc<Frontend>,
    incoming: Incoming,
    input: Input,
    dispatch: Dispatch,
    pipeline: Pipeline,
    output: Output,
    budget: Budget,
    /// When the first bytes of the incomplete request arrived.
    announced: Option<Instant>,
    loading_since: Option<Instant>,
    /// When the client stalled, and how many bytes it has sent since then.
    stalled: Option<(Instant, usize)>,
    tick: Option<Delay>,
    discarded_bytes: usize,
    /// Whether the socket, which may have a TLS buffer, has flushed all written bytes.
    flushed: bool,
    /// Whether the client has closed its side, and whether this side is closed.
    all_read: bool,
    all_sent: bool,
}

impl Connection {
    pub(super) fn new(front: Arc<Frontend>, permit: Permit) -> Connection {
        Connection {
            incoming: Incoming::new(front.limits.request_bytes_max),
            input: Input::Wanted,
            pipeline: Pipeline::new(Arc::clone(&front), permit.client.core),
            dispatch: Dispatch::new(Arc::clone(&front), permit),
            output: Output::default(),
            budget: Budget::new(Arc::clone(&front.counters), front.limits.in_flight_bytes_max),
            announced: None,
            loading_since: None,
            stalled: None,
            tick: None,
            discarded_bytes: 0,
            flushed: true,
            all_read: false,
            all_sent: false,
            front,
        }
    }

    /// Serves the client until it disconnects.
    pub(super) async fn serve(mut self, mut socket: impl AsyncRead + AsyncWrite + Unpin) -> io::Result<()> {
        poll_fn(|context| self.poll(&mut socket, context)).await
    }

    fn poll<S: AsyncRead + AsyncWrite + Unpin>(
        &mut self,
        socket: &mut S,
        context: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        let now = Instant::now();
        if self.dispatch.session.is_overdue(now) {
            return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
        }
        loop {
            let received = self.receive(Pin::new(&mut *socket), context)?;
            self.reject_if_excess(now);
            let before = self.input;
            self.take_requests(now);
            let answered = self.pipeline.poll(context, &mut self.output, now);
            let sent = self.send(Pin::new(&mut *socket), context)?;
            if self.all_sent && self.all_read {
                return Poll::Ready(Ok(()));
            }
            if !(received || answered || sent || self.input != before) {
                self.count_replies();
                self.check_timeout(context, now)?;
                return Poll::Pending;
            }
            let client = &self.dispatch.permit.client;
            client.busy.store(!self.pipeline.is_empty() || self.is_sending(), Ordering::Release);
            client.active_age.store((now - client.connected).as_secs(), Ordering::Relaxed);
            if now.elapsed() >= TURN_MAX {
                // Unlike a plain wake, this makes tokio poll the other sockets first. It works on any executor.
                ready!(pin!(tokio::task::yield_now()).poll(context));
            }
        }
    }

    /// Reads once. Returns whether anything happened.
    fn receive(&mut self, socket: Pin<&mut impl AsyncRead>, context: &mut Context<'_>) -> io::Result<bool> {
        if self.all_read || matches!(self.input, Input::Paused | Input::Loading) {
            return Ok(false);
        }
        BUFFER.with_borrow_mut(|buffer| {
            let mut buffer = ReadBuf::new(buffer);
            match socket.poll_read(context, &mut buffer) {
                Poll::Pending => return Ok(false),
                // Many TLS clients close without `close_notify`. Truncation is harmless, because an incomplete request
                // is never executed.
                Poll::Ready(Err(error)) if error.kind() == io::ErrorKind::UnexpectedEof => {}
                Poll::Ready(read) => read?,
            }
            let (bytes, ended) = (buffer.filled(), self.input == Input::Closed);
            if ended {
                self.discarded_bytes += bytes.len();
            } else {
                self.incoming.bytes.extend_from_slice(bytes);
            }
            self.all_read = bytes.is_empty() || self.discarded_bytes > DISCARDED_BYTES_MAX;
            // A client that is not reading its replies does not time out while it sends in bulk. An occasional request
            // does not reset the timeout.
            let enough = if ended || self.is_sending() { READ_BYTES } else { 0 };
            self.stalled =
                self.stalled.map(|(since, sent)| (since, sent + bytes.len())).filter(|(_, sent)| *sent < enough);
            Ok(true)
        })
    }

    /// Writes once, and closes this side after the last reply. Returns whether anything happened.
    fn send(&mut self, mut socket: Pin<&mut impl AsyncWrite>, context: &mut Context<'_>) -> io::Result<bool> {
        if self.output.bytes() > 0 {
            match socket.as_mut().poll_write(context, self.output.first())? {
                Poll::Pending => return Ok(false),
                Poll::Ready(0) => return Err(io::ErrorKind::WriteZero.into()),
                Poll::Ready(sent) => self.output.advance(sent),
            }
            (self.stalled, self.flushed) = (None, socket.poll_flush(context)?.is_ready());
            return Ok(true);
        }
        if !self.flushed {
            self.flushed = socket.poll_flush(context)?.is_ready();
            return Ok(self.flushed);
        }
        if self.input == Input::Closed && self.pipeline.is_empty() && !self.all_sent {
            self.all_sent = socket.poll_shutdown(context)?.is_ready();
        }
        Ok(false)
    }

    fn is_sending(&self) -> bool {
        self.output.bytes() > 0 || !self.flushed
    }

    fn reject_if_excess(&mut self, now: Instant) {
        let permit = &mut self.dispatch.permit;
        if permit.class() == Class::Excess
            && self.input != Input::Closed
            && (self.all_read || permit.client.is_killed() || now - permit.client.connected > EXCESS_WAIT_MAX)
            && !permit.move_to(Class::Client)
        {
            self.input = self.close_with(self.front.clients.reject(), now);
        }
    }

    /// Fails if the client has kept the connection waiting for too long. An idle connection has no timer.
    fn check_timeout(&mut self, context: &mut Context<'_>, now: Instant) -> io::Result<()> {
        let owes_input = match self.input {
            Input::Wanted => {
                // An open transaction may be idle, unless it uses memory from the shared pool.
                let holds_memory = self.dispatch.commands.bytes() > ALLOWANCE_BYTES;
                holds_memory || !self.incoming.bytes.is_empty() || !self.dispatch.session.is_authenticated()
            }
            Input::Closed => true,
            Input::Paused | Input::Loading => false,
        };
        if self.is_sending() || (owes_input && self.pipeline.is_empty()) {
            let stalled = now - self.stalled.get_or_insert((now, 0)).0;
            let short = self.all_sent || self.budget.is_over_limit();
            if stalled >= self.front.limits.client_timeout || (short && stalled >= SHORT_TIMEOUT) {
                return Err(io::ErrorKind::TimedOut.into());
            }
        } else {
            self.stalled = None;
        }
        if self.stalled.is_some() || self.input == Input::Loading || self.dispatch.permit.class() == Class::Excess {
            let tick = self.tick.get_or_insert_with(|| Delay::new(TICK));
            while Pin::new(&mut *tick).poll(context).is_ready() {
                tick.reset(TICK);
            }
        }
        Ok(())
    }
}
