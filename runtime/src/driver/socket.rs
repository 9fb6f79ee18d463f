//! Creates, binds, accepts and connects TCP sockets with the options that a core needs. The ring sends and receives.

use rustix::net::{SocketFlags, accept_with};
use socket2::{Domain, Protocol, Socket, Type};
use std::io;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::time::{Duration, Instant};

/// Maximum number of connections that wait to be accepted.
const BACKLOG: i32 = 1024;

/// How long sent bytes may stay unacknowledged before the connection is closed, in milliseconds.
const PEER_SILENT_MAX_MS: u32 = 3_000;

/// How often an idle connection is probed.
const KEEPALIVE: Duration = Duration::from_secs(1);

/// The kernel accepts no further data for a connection while this many bytes wait to be transmitted. The rest waits in the core,
/// which can still choose what to send first.
const UNSENT_BYTES_MAX: u32 = 256 << 10;

/// Pause between two attempts to bind a port.
const BIND_AGAIN: Duration = Duration::from_millis(5);

/// Binds a port without listening yet. This detects a port conflict before the log is opened, and keeps peers from
/// connecting to a core that is not ready. `SO_REUSEPORT` is not set, because it would let a second node of the same
/// user silently share the port.
pub(super) fn bind(address: SocketAddr) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
    // Lingering connections of an earlier process must not prevent the node from starting.
    socket.set_reuse_address(true)?;
    if address.is_ipv6() && address.ip().is_unspecified() {
        // This accepts IPv4 too, whatever the host's default is.
        socket.set_only_v6(false)?;
    }
    socket.bind(&address.into())?;
    Ok(socket)
}

/// Calls [`bind`], and retries for up to `patience` while the port is in use. A killed process disappears before the
/// kernel has closed the sockets that its rings used. A node that is restarted immediately would otherwise find its own
/// port in use.
pub(super) fn bind_with_retry(address: SocketAddr, patience: Duration) -> io::Result<Socket> {
    let began = Instant::now();
    loop {
        match bind(address) {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse && began.elapsed() < patience => {
                std::thread::sleep(BIND_AGAIN);
            }
            result => return result,
        }
    }
}

/// Listens on a bound port.
pub(super) fn listen(socket: Socket) -> io::Result<OwnedFd> {
    socket.listen(BACKLOG)?;
    socket.set_nonblocking(true)?;
    Ok(std::net::TcpListener::from(socket).into())
}

/// Accepts the next waiting connection, if there is one.
pub(super) fn accept(listener: &OwnedFd) -> io::Result<Option<OwnedFd>> {
    match accept_with(listener, SocketFlags::CLOEXEC) {
        Ok(socket) => ready(&socket).map(|()| Some(socket)),
        Err(rustix::io::Errno::AGAIN | rustix::io::Errno::INTR | rustix::io::Errno::CONNABORTED) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// Returns the peer's IP address, or the unspecified address if the connection is already closed.
#[cfg(feature = "tls")]
pub(super) fn peer_ip(socket: &OwnedFd) -> std::net::IpAddr {
    let peer = socket2::SockRef::from(socket).peer_addr().ok().and_then(|peer| peer.as_socket());
    peer.map_or(std::net::Ipv4Addr::UNSPECIFIED.into(), |peer| peer.ip().to_canonical())
}

/// Starts to connect to `address`. Once the socket is writable, [`connected`] returns the result.
pub(super) fn connect(address: SocketAddr) -> io::Result<OwnedFd> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
    socket.set_nonblocking(true)?;
    match socket.connect(&address.into()) {
        Err(error) if error.raw_os_error() != Some(rustix::io::Errno::INPROGRESS.raw_os_error()) => Err(error),
        _ => Ok(std::net::TcpStream::from(socket).into()),
    }
}

/// Replaces a congestion control that treats every lost packet as congestion with BBR, if the kernel allows that. With 1% loss and a
/// round trip of 30 ms, CUBIC sends only a few megabits per second. It also fills the queues of switches, in which small messages
/// then wait. If the operator has chosen any other algorithm, it is kept.
pub(super) fn prefer_bbr(socket: &OwnedFd) {
    let socket = socket2::SockRef::from(socket);
    if socket.tcp_congestion().is_ok_and(|name| name.starts_with(b"cubic\0") || name.starts_with(b"reno\0")) {
        // The module may be missing, or reserved for privileged processes.
        let _ = socket.set_tcp_congestion(b"bbr");
    }
}

/// Checks whether a connection attempt has succeeded. If so, prepares the socket for use.
pub(super) fn connected(socket: &OwnedFd) -> io::Result<()> {
    rustix::net::sockopt::socket_error(socket)??;
    ready(socket)
}

/// Makes the kernel close a connection whose bytes stall for seconds, instead of its default of minutes. That also
/// closes a working connection if a proxy before a slow link accepts bytes only in bursts.
pub(super) fn limit_stalls(socket: &OwnedFd, is_limited: bool) -> io::Result<()> {
    Ok(rustix::net::sockopt::set_tcp_user_timeout(socket, if is_limited { PEER_SILENT_MAX_MS } else { 0 })?)
}

/// Sets the options of a connection. The buffer sizes are left to the kernel. Setting them would disable autotuning,
/// which reaches larger sizes than an unprivileged process may set.
pub(super) fn ready(socket: &OwnedFd) -> io::Result<()> {
    rustix::net::sockopt::set_tcp_nodelay(socket, true)?;
    socket2::SockRef::from(socket).set_tcp_notsent_lowat(UNSENT_BYTES_MAX)?;
    limit_stalls(socket, true)?;
    rustix::net::sockopt::set_socket_keepalive(socket, true)?;
    rustix::net::sockopt::set_tcp_keepidle(socket, KEEPALIVE)?;
    rustix::net::sockopt::set_tcp_keepintvl(socket, KEEPALIVE)?;
    // On a non-blocking socket the ring's operations would fail at once instead of waiting.
    rustix::io::ioctl_fionbio(socket, false)?;
    Ok(())
}
