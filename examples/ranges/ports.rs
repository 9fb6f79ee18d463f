//! Ports for the nodes of the demonstration and the benchmark, which must know each other's addresses before they start.

use rustix::net::{self, AddressFamily, SocketFlags, SocketType};
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::fd::OwnedFd;

/// Returns free loopback addresses, and the sockets that reserve them. Keep the sockets until the nodes listen.
pub fn reserve_addresses(count: usize) -> io::Result<(Vec<SocketAddr>, Vec<OwnedFd>)> {
    (0..count).map(|_| reserve_address()).collect()
}

/// Returns a free loopback address, and a socket that reserves it. The system assigns the port to no other socket while this socket
/// is open. A node can still listen on the port, because both sockets set `SO_REUSEADDR` and this socket never listens.
fn reserve_address() -> io::Result<(SocketAddr, OwnedFd)> {
    let socket = net::socket_with(AddressFamily::INET, SocketType::STREAM, SocketFlags::CLOEXEC, None)?;
    net::sockopt::set_socket_reuseaddr(&socket, true)?;
    net::bind(&socket, &SocketAddr::from((Ipv4Addr::LOCALHOST, 0)))?;
    Ok((net::getsockname(&socket)?.try_into()?, socket))
}
