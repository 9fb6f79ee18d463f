//! The beacon's listening port. [`callers`](super::callers) decides which connection to close when there are too many.

use super::callers::{Caller, Callers, Origin};
use super::handle::StartBeaconError;
use super::service::BeaconService;
use super::tls::Tls;
use std::future::Future;
use std::io;
use std::net::{IpAddr, TcpListener};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::{Interval, MissedTickBehavior, interval};
use tonic::codegen::tokio_stream::Stream;
use tonic::transport::server::Connected;
use tonic::transport::{Error, Server};

const LOG_TARGET: &str = "raftyard::beacon::accept";

/// Maximum number of concurrent calls per connection. Each call may hold a configuration in memory.
const CALLS_PER_CONNECTION_MAX: u32 = 16;
/// Interval of the HTTP/2 pings that detect a dead peer.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);
/// Interval between sweeps for silent connections. After a failed `accept`, the port also pauses until the next sweep.
const SWEEP_INTERVAL: Duration = Duration::from_millis(250);

/// A bound port and the server for it.
pub(super) struct Port {
    server: Server,
    incoming: Incoming,
}

impl Port {
    /// Must be called inside the runtime that will serve the port.
    pub(super) fn new(listeners: &[TcpListener], tls: Option<Tls>) -> Result<Port, StartBeaconError> {
        let mut sweep = interval(SWEEP_INTERVAL);
        sweep.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let register = |listener: &TcpListener| tokio::net::TcpListener::from_std(listener.try_clone()?);
        let listeners = listeners.iter().map(register).collect::<io::Result<_>>()?;
        let incoming = Incoming { listeners, callers: Callers::default(), sweep, rests: false, yields: false };
        let server = Server::builder()
            .max_concurrent_streams(CALLS_PER_CONNECTION_MAX)
            .http2_keepalive_interval(Some(KEEPALIVE_INTERVAL));
        let server = match tls {
            Some(tls) => server
                .tls_config(tls.server())
                .map_err(|error| StartBeaconError::TlsRefused { error: std::io::Error::other(error) })?,
            None => server,
        };
        Ok(Port { server, incoming })
    }

    /// Serves until `end` resolves, and then waits for the calls in flight.
    pub(super) async fn serve(self, service: BeaconService, end: impl Future<Output = ()>) -> Result<(), Error> {
        self.server.serve_with_incoming_shutdown(service, self.incoming, end).await
    }
}

/// The stream of accepted connections.
struct Incoming {
    listeners: Vec<tokio::net::TcpListener>,
    callers: Callers,
    sweep: Interval,
    /// Set after `accept` failed, typically for lack of file descriptors. Retrying immediately would spin on the same error.
    rests: bool,
    /// Set after a connection was accepted. The stream then yields once, so that the connection can be read before a burst of
    /// newer connections evicts it.
    yields: bool,
}

impl Stream for Incoming {
    type Item = io::Result<Connection>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<io::Result<Connection>>> {
        if std::mem::take(&mut self.yields) {
            // Unlike a plain wake-up, this lets the runtime poll its sockets first.
            ready!(std::pin::pin!(tokio::task::yield_now()).poll(context));
        }
        loop {
            while self.sweep.poll_tick(context).is_ready() {
                self.callers.close_silent();
                self.rests = false;
            }
            if self.rests {
                return Poll::Pending;
            }

            // The sockets take turns, so that a flood on one socket does not starve the other.
            self.listeners.rotate_left(1);
            let accepted = self.listeners.iter().map(|listener| listener.poll_accept(context)).find(Poll::is_ready);
            match ready!(accepted.unwrap_or(Poll::Pending)) {
                Ok((stream, address)) => {
                    // A failure here only adds latency.
                    let _ = stream.set_nodelay(true);
                    self.yields = true;
                    match self.callers.admit() {
                        Some(caller) => {
                            return Poll::Ready(Some(Ok(Connection { stream, caller, source: address.ip() })));
                        }
                        None => tracing::debug!(
                            target: LOG_TARGET,
                            "closed a new connection: the connection limit is reached and no existing connection can \
                             be closed"
                        ),
                    }
                }
                Err(error) => {
                    tracing::debug!(target: LOG_TARGET, "failed to accept a connection: {error}");
                    self.callers.close_one();
                    self.rests = true;
                }
            }
        }
    }
}

/// A connection that counts towards the limit until it is dropped. Its I/O fails once it has been evicted.
#[derive(Debug)]
struct Connection {
    stream: TcpStream,
    caller: Arc<Caller>,
    source: IpAddr,
}

impl Connected for Connection {
    type ConnectInfo = Origin;

    fn connect_info(&self) -> Origin {
        Origin { caller: Arc::clone(&self.caller), source: self.source }
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.caller.mark_closed();
    }
}

impl AsyncRead for Connection {
    fn poll_read(mut self: Pin<&mut Self>, context: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.caller.check(context)?;
        Pin::new(&mut self.stream).poll_read(context, into)
    }
}

impl AsyncWrite for Connection {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, from: &[u8]) -> Poll<io::Result<usize>> {
        self.caller.check(context)?;
        Pin::new(&mut self.stream).poll_write(context, from)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
