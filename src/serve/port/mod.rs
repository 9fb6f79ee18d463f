//! Accepts client connections, and gives each to the thread that serves it.

mod core;
mod eager;

use super::connection::Connection;
use super::front::Front;
use super::front::clients::{Client, Permit};
use super::tls::Tls;
use futures_lite::FutureExt;
use futures_timer::Delay;
use raftyard::{CoreId, Node};
use rustix::net::sockopt::{set_socket_keepalive, set_tcp_keepidle};
use socket2::{Domain, Socket, Type};
use std::future::poll_fn;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::Poll;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio_rustls::TlsAcceptor;

/// The pause after a failed accept. Errors such as too many open files would repeat at once.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// How often the kernel probes an idle client.
const KEEPALIVE: Duration = Duration::from_secs(60);
/// Most connections that wait in the kernel to be accepted.
const BACKLOG: i32 = 4096;

/// A connection on its way to a core. The permits bound their number.
type Accepted = (std::net::TcpStream, Permit);

/// The port of the node, or that of one core.
pub(super) struct Port {
    front: Arc<Front>,
    pub(super) address: SocketAddr,
    pub(super) core: Option<u16>,
    tls: Option<Tls>,
    /// Leads to the core while it runs. Otherwise the accepting thread serves the connections.
    to_core: Mutex<Option<UnboundedSender<Accepted>>>,
}

/// Binds a socket. `::` stands for all addresses of both families, or of IPv4 on a machine without IPv6.
pub(super) fn bind(address: SocketAddr) -> io::Result<Socket> {
    let both = address.is_ipv6() && address.ip().is_unspecified();
    let socket = match Socket::new(Domain::for_address(address), Type::STREAM.nonblocking(), None) {
        Err(_) if both => return bind((Ipv4Addr::UNSPECIFIED, address.port()).into()),
        socket => socket?,
    };
    if both {
        socket.set_only_v6(false)?;
    }
    socket.set_reuse_address(true)?;
    socket.bind(&address.into())?;
    Ok(socket)
}

pub(super) fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = bind(address)?;
    socket.listen(BACKLOG)?;
    TcpListener::from_std(socket.into())
}

impl Port {
    pub(super) fn new(front: Arc<Front>, address: SocketAddr, core: Option<u16>, tls: Option<Tls>) -> Port {
        Port { front, address, core, tls, to_core: Mutex::default() }
    }

    /// Has the port's core serve the connections from now on.
    pub(super) fn attach(self: &Arc<Port>, node: &Node) {
        let Some(id) = self.core else { return };
        let (port, (sender, receiver)) = (Arc::clone(self), unbounded_channel());
        drop(node.spawn_on(CoreId(id), move || core::serve(port, receiver)));
        *self.sender() = Some(sender);
    }

    /// Closes the connections that the port's core serves.
    pub(super) fn detach(&self) {
        *self.sender() = None;
    }

    fn sender(&self) -> MutexGuard<'_, Option<UnboundedSender<Accepted>>> {
        self.to_core.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) async fn accept(self: Arc<Port>, listener: TcpListener) {
        let mut failed_before = false;
        loop {
            match listener.accept().await {
                Ok((socket, address)) => {
                    failed_before = false;
                    if let Err(error) = self.receive(socket, address) {
                        tracing::debug!("a client is gone already: {error}");
                    }
                }
                Err(error) => {
                    if !std::mem::replace(&mut failed_before, true) {
                        tracing::warn!("accepting a client failed: {error}");
                    }
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    }

    fn receive(self: &Arc<Port>, socket: TcpStream, address: SocketAddr) -> io::Result<()> {
        socket.set_nodelay(true)?;
        set_socket_keepalive(&socket, true)?;
        set_tcp_keepidle(&socket, KEEPALIVE)?;
        let canonical = |address: SocketAddr| SocketAddr::new(address.ip().to_canonical(), address.port());
        let permit = self.front.clients.admit(canonical(address), canonical(socket.local_addr()?), self.core);
        match self.sender().as_ref().filter(|core| !core.is_closed()) {
            Some(core) => drop(core.send((socket.into_std()?, permit))),
            None => drop(tokio::spawn(Arc::clone(self).serve(eager::Stream(socket), permit))),
        }
        Ok(())
    }

    /// Serves a connection until it ends, on any executor.
    async fn serve(self: Arc<Port>, socket: impl AsyncRead + AsyncWrite + Unpin, permit: Permit) {
        let client = Arc::clone(&permit.client);
        let connection = Connection::new(Arc::clone(&self.front), permit);
        let served = async {
            let Some(tls) = &self.tls else { return connection.serve(socket).await };
            let timeout = async {
                Delay::new(self.front.limits.client_timeout).await;
                Err(io::ErrorKind::TimedOut.into())
            };
            connection.serve(TlsAcceptor::from(tls.server_config()).accept(socket).or(timeout).await?).await
        };
        if let Err(error) = served.or(killed(&client)).await {
            tracing::debug!(client = client.id, "the connection ended: {error}");
        }
    }
}

async fn killed(client: &Client) -> io::Result<()> {
    let waker = poll_fn(|context| Poll::Ready(context.waker().clone())).await;
    client.details().waker = Some(waker);
    poll_fn(|_| if client.is_killed() { Poll::Ready(Ok(())) } else { Poll::Pending }).await
}
