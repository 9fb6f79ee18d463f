//! Binds a member's port. By default, only the member's own address and loopback can reach it.

use super::config::BeaconConfig;
use super::handle::StartBeaconError;
use super::member::Address;
use raftyard_node::settings::listen_address;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};

const LOG_TARGET: &str = "raftyard::beacon::listening";

/// Returns the listening sockets, starting with the socket that the other members reach.
pub(super) fn bind(config: &BeaconConfig) -> Result<Vec<TcpListener>, StartBeaconError> {
    let bind = |listen| {
        let listener = TcpListener::bind(listen).and_then(|listener| listener.set_nonblocking(true).map(|()| listener));
        listener.map_err(|error| StartBeaconError::Listen { listen, error })
    };

    addresses(config)?.into_iter().map(bind).collect()
}

fn addresses(config: &BeaconConfig) -> Result<Vec<SocketAddr>, StartBeaconError> {
    let Some(local) = config.local_address.as_ref().filter(|local| config.listen == Some(local.listen())) else {
        return Ok(Vec::from_iter(config.listen));
    };

    let own = match local.ip() {
        Some(ip) if ip.is_loopback() => return Ok(vec![local.listen()]),
        Some(_) => local.listen(),
        None => resolve(local)?,
    };

    // Without TLS, a publication must come from loopback.
    let loopback = SocketAddr::from((Ipv4Addr::LOCALHOST, own.port()));
    Ok(if own == loopback || own.ip().is_unspecified() { vec![own] } else { vec![own, loopback] })
}

fn resolve(address: &Address) -> Result<SocketAddr, StartBeaconError> {
    let resolved = listen_address(&address.to_string());
    let resolved = resolved.map_err(|error| StartBeaconError::Resolve { address: address.clone(), error })?;

    if resolved.ip().is_loopback() {
        tracing::warn!(
            target: LOG_TARGET,
            "{address} resolves to {resolved}, which other hosts cannot reach; set RAFTYARD_BEACON_LISTEN if they must"
        );
    }
    Ok(resolved)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn listens_on(config: &BeaconConfig) -> String {
        let addresses = addresses(config).expect("no name must be resolved");
        Vec::from_iter(addresses.iter().map(SocketAddr::to_string)).join(" ")
    }

    #[test]
    fn a_member_listens_on_its_address_and_on_loopback_unless_listen_is_set() {
        for (address, listen, expected) in [
            ("127.0.0.2:1", None, "127.0.0.2:1"),
            ("localhost:1", None, "127.0.0.1:1"),
            ("[::1]:1", None, "[::1]:1"),
            ("10.0.0.1:1", None, "10.0.0.1:1 127.0.0.1:1"),
            ("[fd00::1]:1", None, "[fd00::1]:1 127.0.0.1:1"),
            ("0.0.0.0:1", None, "0.0.0.0:1"),
            ("10.0.0.1:1", Some("10.0.0.1:1"), "10.0.0.1:1"),
            ("beacon.example:1", Some("0.0.0.0:2"), "0.0.0.0:2"),
            ("beacon.example:1", Some("127.0.0.1:1"), "127.0.0.1:1"),
        ] {
            let config = BeaconConfig::from_settings(|setting| {
                let values = [("id", Some("1")), ("address", Some(address)), ("listen", listen)];
                Ok(values.into_iter().find(|(key, _)| *key == setting.key).and_then(|(_, value)| value.map(Into::into)))
            });
            assert_eq!(listens_on(&config.expect("valid")), expected);
        }
    }

    #[test]
    fn a_program_overrides_the_default_with_listen() {
        let config = BeaconConfig::new("1".parse().expect("an id"), "10.0.0.1:1".parse().expect("an address"));
        assert_eq!(listens_on(&config), "10.0.0.1:1 127.0.0.1:1");
        assert_eq!(listens_on(&BeaconConfig { listen: "0.0.0.0:1".parse().ok(), ..config.clone() }), "0.0.0.0:1");
        assert_eq!(listens_on(&BeaconConfig { listen: None, ..config }), "");
    }
}
