//! A port for clients. A connection is served by the thread that accepted it.

mod core;
mod server;
mod shared;

pub(super) use server::Server;

use super::connection::Connection;
use super::front::Frontend;
use super::front::clients::{Client, Permit};
use super::tls::Tls;
use futures_lite::FutureExt;
use futures_timer::Delay;
use raftyard_node::Node;
use raftyard_node::cores::CoreId;
use raftyard_node::settings::IoDriver;
use rustix::net::sockopt::{set_socket_keepalive, set_tcp_keepidle};
use socket2::{Domain, Socket, Type};
use std::convert::Infallible;
use std::future::poll_fn;
use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::{SetOnce, mpsc, watch};
use tokio_rustls::TlsAcceptor;

const LOG_TARGET: &str = "raftyard::serve::port";

/// The pause after a failed accept. Errors such as too many open files would repeat at once.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// How often the kernel probes an idle client.
const KEEPALIVE: Duration = Duration::from_secs(60);
/// Maximum number of connections that wait in the kernel to be accepted.
const BACKLOG: i32 = 4096;

/// The port of the node, or that of one core.
struct Port {
    front: Arc<Frontend>,
    address: SocketAddr,
    core: Option<u16>,
    tls: Option<Tls>,
    listener: SetOnce<TcpListener>,
    /// Set while the core serves the port. Dropping the sender stops the core, and the shared client thread then serves
    /// the port.
    on_core: watch::Sender<Option<mpsc::Sender<Infallible>>>,
}

/// Binds a socket. `::` stands for all addresses of both families, or of IPv4 on a machine without IPv6.
fn bind(address: SocketAddr) -> io::Result<Socket> {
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

impl Port {
    fn new(front: Arc<Frontend>, address: SocketAddr, core: Option<u16>, tls: Option<Tls>) -> Port {
        Port { front, address, core, tls, listener: SetOnce::new(), on_core: watch::Sender::default() }
    }

    /// Opens the port. Call it once, in the runtime of the clients' thread.
    fn listen(self: &Arc<Port>) -> io::Result<()> {
        let socket = bind(self.address)?;
        socket.listen(BACKLOG)?;
        self.listener.set(socket.into()).expect("a port is opened once");
        tokio::spawn(shared::serve(Arc::clone(self)));
        Ok(())
    }

    /// Makes the port's core accept and serve connections from now on.
    fn attach(self: &Arc<Port>, node: &Node) {
        let Some(id) = self.core else { return };

        // A core's tasks need io_uring. Without it, the shared client thread keeps serving the port.
        if node.io_driver() != Some(IoDriver::IoUring) {
            return;
        }

        let (port, (sender, attached)) = (Arc::clone(self), mpsc::channel(1));
        self.on_core.send_replace(Some(sender));
        drop(node.spawn_on(CoreId(id), move || core::serve(port, attached)));
    }

    /// Closes the connections that the port's core serves.
    fn detach(&self) {
        self.on_core.send_replace(None);
    }

    /// Waits for the next client, on any executor. `readable` waits until the listener has one.
    async fn accept<F>(&self, readable: fn(Socket) -> F) -> (TcpStream, Permit)
    where
        F: Future<Output = io::Result<()>>,
    {
        let listener = self.listener.wait().await;
        let mut failed_before = false;
        loop {
            let waited = match listener.accept() {
                Ok((socket, address)) => match self.admit(&socket, address) {
                    Ok(permit) => return (socket, permit),
                    // The client is gone already.
                    Err(_) => continue,
                },
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    async { readable(listener.try_clone()?.into()).await }.await
                }
                Err(error) => Err(error),
            };
            if let Err(error) = waited {
                if !std::mem::replace(&mut failed_before, true) {
                    tracing::warn!(target: LOG_TARGET, "failed to accept a client connection: {error}");
                }
                Delay::new(ACCEPT_PAUSE).await;
            }
        }
    }

    fn admit(&self, socket: &TcpStream, address: SocketAddr) -> io::Result<Permit> {
        socket.set_nonblocking(true)?;
        socket.set_nodelay(true)?;
        set_socket_keepalive(socket, true)?;
        set_tcp_keepidle(socket, KEEPALIVE)?;
        let canonical = |address: SocketAddr| SocketAddr::new(address.ip().to_canonical(), address.port());
        Ok(self.front.clients.admit(canonical(address), canonical(socket.local_addr()?), self.core))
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
            tracing::debug!(target: LOG_TARGET, client = client.id, "the connection closed: {error}");
        }
    }
}

async fn killed(client: &Client) -> io::Result<()> {
    let waker = poll_fn(|context| Poll::Ready(context.waker().clone())).await;
    client.details().waker = Some(waker);
    poll_fn(|_| if client.is_killed() { Poll::Ready(Ok(())) } else { Poll::Pending }).await
}
