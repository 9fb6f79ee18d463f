//! Addresses that may have host names. The threads that resolve the names are in `names.rs`, so no core waits for DNS.

mod book;
mod names;
#[cfg(test)]
mod tests;

pub use book::AddressBook;
pub use names::{Lookup, NameCache};

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs, UdpSocket};
use std::str::FromStr;
use std::sync::Arc;
use std::{fmt, io};

/// Maximum length of a DNS name, including a final dot.
const NAME_BYTES_MAX: usize = 254;

/// An IP address or a host name, with a port. Parsing checks only the syntax, so the name need not exist yet.
///
/// # Examples
///
/// ```
/// use raftyard::settings::HostPort;
///
/// let address: HostPort = "db-1.example:7000".parse()?;
/// assert_eq!(address.socket_addr(), None);
/// # Ok::<(), std::io::Error>(())
/// ```
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct HostPort(Kind);

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Kind {
    Ip(SocketAddr),
    /// The name is in lower case.
    Name(Arc<str>, u16),
}

impl HostPort {
    /// Returns the address, unless it has a host name.
    #[must_use]
    pub const fn socket_addr(&self) -> Option<SocketAddr> {
        match self.0 {
            Kind::Ip(address) => Some(address),
            Kind::Name(..) => None,
        }
    }

    /// Returns the port.
    #[must_use]
    pub const fn port(&self) -> u16 {
        match self.0 {
            Kind::Ip(address) => address.port(),
            Kind::Name(_, port) => port,
        }
    }

    /// Blocks, and returns at least one address. DNS servers rotate their results, so these are sorted, IPv4 first.
    fn resolve(&self) -> io::Result<Vec<SocketAddr>> {
        let mut addresses: Vec<SocketAddr> = self.to_string().to_socket_addrs()?.collect();
        addresses.sort_unstable();
        addresses.dedup();

        if addresses.is_empty() { Err(io::Error::other("the name has no address")) } else { Ok(addresses) }
    }
}

impl From<SocketAddr> for HostPort {
    fn from(address: SocketAddr) -> HostPort {
        HostPort(Kind::Ip(address))
    }
}

impl FromStr for HostPort {
    type Err = io::Error;

    fn from_str(text: &str) -> io::Result<HostPort> {
        let text = text.trim();
        if let Ok(address) = text.parse() {
            return Ok(HostPort(Kind::Ip(address)));
        }

        let expected = "expected HOST:PORT, such as 10.0.0.1:7000, [::1]:7000 or db-1.example:7000";
        let invalid = || io::Error::new(io::ErrorKind::InvalidInput, expected);
        let (host, port) = text.rsplit_once(':').filter(|(host, _)| is_name(host)).ok_or_else(invalid)?;
        let port = port.parse().map_err(|_| invalid())?;

        Ok(HostPort(Kind::Name(host.to_ascii_lowercase().into(), port)))
    }
}

impl fmt::Display for HostPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            Kind::Ip(address) => address.fmt(f),
            Kind::Name(host, port) => write!(f, "{host}:{port}"),
        }
    }
}

impl fmt::Debug for HostPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Converts `HOST:PORT` or `:PORT` to an address for [`NodeBuilder::listen`](crate::NodeBuilder::listen).
///
/// `:PORT` means all interfaces, with IPv4 and also with IPv6 if the host has it. For a host name, the call blocks
/// while it resolves the name. It prefers the addresses of this host, and among those it prefers IPv4.
///
/// # Errors
/// Returns an error if the text is invalid, or if the name does not resolve.
pub fn listen_address(text: &str) -> io::Result<SocketAddr> {
    let candidates = match text.trim().strip_prefix(':').and_then(|port| port.parse::<u16>().ok()) {
        Some(port) => vec![(Ipv6Addr::UNSPECIFIED, port).into(), (Ipv4Addr::UNSPECIFIED, port).into()],
        None => text.parse::<HostPort>()?.resolve()?,
    };

    let local = candidates.iter().copied().find(|address| is_local(*address));
    Ok(local.or(candidates.into_iter().min()).expect("there is a candidate"))
}

/// Whether a socket on this host can use the IP address. The port is ignored, and nothing is sent.
#[must_use]
pub fn is_local(mut address: SocketAddr) -> bool {
    address.set_port(0);
    UdpSocket::bind(address).is_ok()
}

fn is_name(host: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    let is_mistyped_ip = host.contains('.') && host.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.');

    (1..=NAME_BYTES_MAX).contains(&host.len()) && host.bytes().all(is_allowed) && !is_mistyped_ip
}
