//! The addresses of nodes, as settings, operators and clients write them.

use raftyard_beacon::{Address, AddressError, NodeAddress};
use raftyard_terminal::value;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;

/// The default client port.
pub(super) const PORT: u16 = 6379;

/// The address of a node in Redis notation: `host:port@port`. The first port is the client port, and the second is the
/// replication port.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub(crate) struct Ports {
    /// The address for clients.
    pub(super) clients: Address,
    /// The node's replication port.
    pub(super) replication: u16,
}

impl Ports {
    /// The default offset of the replication port from the client port, as in Redis.
    const REPLICATION_OFFSET: u16 = 10_000;

    /// Creates an address with the default replication port. Returns `None` if that port would be out of range.
    pub(super) fn new(clients: Address) -> Option<Ports> {
        let replication = clients.port().checked_add(Ports::REPLICATION_OFFSET)?;
        Some(Ports { clients, replication })
    }

    pub(super) fn node_address(&self, cores: Option<u16>) -> NodeAddress {
        let address = Address::new(self.clients.host(), self.replication).expect("the host and the port were checked");
        NodeAddress { address, cores, clients: Some(self.clients.clone()) }
    }
}

impl FromStr for Ports {
    type Err = AddressError;

    fn from_str(text: &str) -> Result<Ports, AddressError> {
        let error = || AddressError { text: text.to_owned() };
        let Some((clients, port)) = text.rsplit_once('@') else {
            return Ports::new(text.parse()?).ok_or_else(error);
        };
        let replication = port.parse().ok().filter(|port| *port > 0).ok_or_else(error)?;
        Ok(Ports { clients: clients.parse()?, replication })
    }
}

impl fmt::Display for Ports {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{}", self.clients, self.replication)
    }
}

impl TryFrom<String> for Ports {
    type Error = AddressError;

    fn try_from(text: String) -> Result<Ports, AddressError> {
        text.parse()
    }
}

impl From<Ports> for String {
    fn from(ports: Ports) -> String {
        ports.to_string()
    }
}

/// Parses a client address leniently. It may be a URL, include the replication port, or have no port.
pub(super) fn client_address(text: &str) -> Result<Address, AddressError> {
    value::host_and_port(text, PORT).parse().map_err(|_| AddressError { text: text.to_owned() })
}

/// A host as clients pass it to their resolver: an IPv6 address has no brackets.
pub(super) fn bare_host(address: &Address) -> &str {
    address.host().trim_matches(['[', ']'])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_use_the_redis_notation() {
        for (text, means) in [("a:1@2", "a:1@2"), ("a:6379", "a:6379@16379"), ("[::1]:7@8", "[::1]:7@8")] {
            assert_eq!(text.parse::<Ports>().expect(text).to_string(), means);
        }
        for bad in ["a", "a:1@", "a:1@0", "a:65000", "@1", "a:1@x"] {
            bad.parse::<Ports>().expect_err(bad);
        }
    }
}
