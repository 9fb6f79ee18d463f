//! Determines the local addresses on which a node listens, and rejects a node that other hosts could use without a
//! password.

use super::{Cluster, OptionError, Options};
use crate::address::bare_host;
use raftyard_beacon::Address;
use raftyard_node::settings::listen_address;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

/// The host in a node's own address has no IP address.
#[derive(Debug, thiserror::Error)]
#[error("cannot resolve this node's address {address}: {error}; correct the address, or set `listen`")]
pub(crate) struct ResolveError {
    address: Address,
    error: io::Error,
}

impl Options {
    /// Sets the addresses to listen on, unless the operator has set them. Blocks while it resolves host names.
    pub(crate) fn resolve_listen(&mut self, cluster: &mut Cluster) -> Result<(), ResolveError> {
        let given = self.listen;
        if let Cluster::Beacon { config, .. } = cluster
            && config.listen.is_none()
        {
            let ip = given.map_or_else(|| self.resolve(&config.address), Ok)?;
            config.listen = Some(SocketAddr::new(ip, config.address.port()));
        }

        self.listen = Some(given.map_or_else(|| self.resolve(&cluster.own_ports().clients), Ok)?);
        Ok(())
    }

    fn resolve(&mut self, address: &Address) -> Result<IpAddr, ResolveError> {
        if let Some(ip) = literal_ip(address) {
            return Ok(ip);
        }

        let resolved = listen_address(&address.to_string());
        let ip =
            resolved.map_err(|error| ResolveError { address: address.clone(), error: io::Error::other(error) })?.ip();
        if ip.is_loopback() {
            let host = address.host();
            self.warnings
                .push(format!("{host} resolves to {ip}, which other hosts cannot reach; set `listen` if they must"));
        }
        Ok(ip)
    }

    /// The local address of the client ports and the replication ports.
    pub(crate) fn listen_ip(&self) -> IpAddr {
        self.listen.expect("startup has resolved the address")
    }

    /// Rejects a node without a password that other hosts can reach, directly or through a proxy at its address.
    pub(crate) fn check_exposure(&self, cluster: &Cluster) -> Result<(), OptionError> {
        if self.credentials.client.is_set() || self.allow_unauthenticated {
            return Ok(());
        }

        let mut addresses = literal_ip(&cluster.own_ports().clients).into_iter().chain([self.listen_ip()]);
        addresses.find(|ip| !ip.to_canonical().is_loopback()).map_or(Ok(()), |ip| Err(OptionError::NoPassword(ip)))
    }
}

fn literal_ip(address: &Address) -> Option<IpAddr> {
    match bare_host(address) {
        "localhost" => Some(Ipv4Addr::LOCALHOST.into()),
        host => host.parse().ok(),
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::read;
    use super::*;

    /// Returns the IP address of the node's ports, and the address of its beacon.
    fn listens_on(flags: &str, variables: &[(&str, &str)]) -> Result<(String, Option<String>), String> {
        let mut options = read(&Vec::from_iter(flags.split_whitespace()), variables, None)?;
        let variable = |name: &str| variables.iter().find(|(own, _)| *own == name).map(|(_, value)| (*value).into());
        let mut cluster = options.cluster(variable).expect("valid settings");
        options.resolve_listen(&mut cluster).expect("no name must be resolved");
        options.check_exposure(&cluster).map_err(|error| error.to_string())?;

        let beacon = if let Cluster::Beacon { config, .. } = cluster { config.listen } else { None };
        Ok((options.listen_ip().to_string(), beacon.map(|address| address.to_string())))
    }

    #[test]
    fn all_ports_listen_only_on_the_given_address() {
        for (flags, ip) in [
            ("", "127.0.0.1"),
            ("--address localhost:1", "127.0.0.1"),
            ("--address 10.0.0.1:1 --password p", "10.0.0.1"),
            ("--node 2 --peers 1=10.0.0.1:1,2=[fd00::2]:1 --password p", "fd00::2"),
            ("--address db.example:1 --listen 0.0.0.0 --password p", "0.0.0.0"),
        ] {
            assert_eq!(listens_on(flags, &[]), Ok((ip.to_owned(), None)), "{flags}");
        }

        let member = [("BROKER_ID", "1"), ("NODE_ADDRESS", "10.0.0.1:7001"), ("RAFTYARD_PASSWORD", "p")];
        let beacon_of = |flags, further: &[_]| listens_on(flags, &[&member[..], further].concat()).expect(flags).1;
        assert_eq!(beacon_of("", &[]).as_deref(), Some("10.0.0.1:7001"));
        assert_eq!(beacon_of("--listen 10.0.0.2", &[]).as_deref(), Some("10.0.0.2:7001"));
        assert_eq!(beacon_of("", &[("RAFTYARD_BEACON_LISTEN", "0.0.0.0:9")]).as_deref(), Some("0.0.0.0:9"));
    }

    #[test]
    fn a_node_that_other_hosts_can_reach_needs_a_client_password_or_the_opt_out() {
        for flags in [
            "--address 10.0.0.1:1",
            "--listen 0.0.0.0",
            "--address 10.0.0.1:1 --listen 127.0.0.1",
            "--address 10.0.0.1:1 --admin-password p",
        ] {
            assert!(listens_on(flags, &[]).expect_err(flags).contains("set `password_file`"));
            listens_on(&format!("{flags} --allow-unauthenticated"), &[]).expect(flags);
        }
    }
}
