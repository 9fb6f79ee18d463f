//! The host names of nodes.
//!
//! The catalog's head and a bootstrap plan have space only for IP addresses, and all nodes must compute the same plan
//! whatever DNS returns. A node with a name is therefore listed with a *stand-in*, which is a hash of that name, until
//! the catalog's leader has resolved the name. No node dials a stand-in.

use crate::erased::OrderedMap;
use raftyard_node::NodeId;
use raftyard_node::settings::HostPort;
use std::net::{Ipv6Addr, SocketAddr};
use xxhash_rust::xxh3::xxh3_64;

/// The upper half of `100::/64`, the discard-only prefix of RFC 6666.
const STAND_IN_PREFIX: u128 = 0x0100_0000_0000_0000;

pub(crate) type Names = OrderedMap<NodeId, HostPort>;

/// Names as they are stored and sent.
pub(crate) type NameTexts = OrderedMap<NodeId, String>;

/// The result is part of a bootstrap plan, so the computation must never change.
pub(crate) fn stand_in(name: &HostPort) -> SocketAddr {
    let hash = xxh3_64(name.to_string().as_bytes());
    (Ipv6Addr::from_bits(STAND_IN_PREFIX << 64 | u128::from(hash)), name.port()).into()
}

pub(crate) fn is_stand_in(address: SocketAddr) -> bool {
    matches!(address, SocketAddr::V6(address) if address.ip().to_bits() >> 64 == STAND_IN_PREFIX)
}

/// Skips an invalid name, whose node is then dialled at its listed address.
pub(crate) fn parse_names(texts: &NameTexts) -> Names {
    texts.iter().filter_map(|(node, text)| Some((*node, text.parse().ok()?))).collect()
}

pub(crate) fn format_names(names: &Names) -> NameTexts {
    names.iter().map(|(node, name)| (*node, name.to_string())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stand_in_of_a_name_is_the_same_in_every_release() {
        let address = stand_in(&"DB-1.test:7000".parse().unwrap());

        assert!(is_stand_in(address));
        assert_eq!(address.to_string(), "[100::6e41:ebce:9e4c:6bed]:7000");
    }
}
