//! Binds a member's port. By default, only the member's own address and loopback can reach it.

use super::config::BeaconConfig;
use super::handle::StartBeaconError;
use super::member::Address;
use raftyard_node::service::is_local;
use raftyard_node::settings::listen_address;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener};

/// The default of [`BeaconConfig::listen`]. No member can want it literally, because the others must know its port.
pub(super) const AUTOMATIC: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::UNSPECIFIED), 0);

/// Returns the listening sockets, starting with the socket that the other members reach.
pub(super) fn bind(config: &BeaconConfig) -> Result<Vec<TcpListener>, StartBeaconError> {
    let bind = |listen| {
        let listener = TcpListener::bind(listen).and_then(|listener| listener.set_nonblocking(true).map(|()| listener));
        listener.map_err(|error| StartBeaconError::Listen { listen, error })
    };

    addresses(config)?.into_iter().map(bind).collect()
}

fn addresses(config: &BeaconConfig) -> Result<Vec<SocketAddr>, StartBeaconError> {
    let Some(local) = config.local_address.as_ref().filter(|_| config.listen == Some(AUTOMATIC)) else {
        return Ok(Vec::from_iter(config.listen));
    };

    let own = resolve(local).map_err(|error| StartBeaconError::Resolve { address: local.clone(), error })?;
    let is_loopback_literal = local.ip().is_some_and(|ip| ip.is_loopback());
    if is_loopback_literal || own.ip().is_unspecified() {
        return Ok(vec![own]);
    }

    // The other members dial this member's entry in the list, which may be on another interface.
    let listed = resolve(&config.address).ok().filter(|listed| is_local(*listed) && !listed.ip().is_unspecified());
    let mut addresses = vec![own];
    addresses.extend(listed.filter(|listed| *listed != own));

    if addresses.iter().all(|address| address.ip().is_loopback()) && has_remote_member(config) {
        let error = io::Error::other(format!("its address is {own}, which the other members cannot reach"));
        return Err(StartBeaconError::Resolve { address: local.clone(), error });
    }

    // Without TLS, a publication must come from loopback.
    let loopback = SocketAddr::from((Ipv4Addr::LOCALHOST, own.port()));
    if !addresses.contains(&loopback) {
        addresses.push(loopback);
    }
    Ok(addresses)
}

fn resolve(address: &Address) -> io::Result<SocketAddr> {
    match address.ip() {
        Some(ip) => Ok(SocketAddr::new(ip, address.port())),
        None => listen_address(&address.to_string()),
    }
}

fn has_remote_member(config: &BeaconConfig) -> bool {
    config.others().any(|(_, address)| resolve(address).is_ok_and(|address| !address.ip().is_loopback()))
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

        for listen in ["0.0.0.0:1", "10.0.0.1:1", "127.0.0.1:1"] {
            assert_eq!(listens_on(&BeaconConfig { listen: listen.parse().ok(), ..config.clone() }), listen);
        }
        assert_eq!(listens_on(&BeaconConfig { listen: None, ..config }), "");
    }

    #[test]
    fn a_member_also_listens_on_its_entry_in_the_list_if_its_host_has_that_address() {
        let mut config = BeaconConfig::new("1".parse().expect("an id"), "127.0.0.2:1".parse().expect("an address"));
        config.local_address = "10.0.0.1:1".parse().ok();

        assert_eq!(listens_on(&config), "10.0.0.1:1 127.0.0.2:1 127.0.0.1:1");
    }

    #[test]
    fn a_name_for_loopback_is_rejected_if_another_member_is_remote() {
        // The resolver ignores case, but `Address::ip` does not, so this name is looked up in the hosts file.
        let mut config = BeaconConfig::new("1".parse().expect("an id"), "LOCALHOST:1".parse().expect("an address"));
        assert!(addresses(&config).is_ok());

        config.members.insert("2".parse().expect("an id"), "10.0.0.2:1".parse().expect("an address"));
        let error = addresses(&config).expect_err("member 2 cannot reach it").to_string();
        assert!(error.contains("cannot reach") && error.contains("RAFTYARD_BEACON_LISTEN"), "{error}");
    }
}
