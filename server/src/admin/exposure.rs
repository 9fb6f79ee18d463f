//! Finds the ports that the node's security settings do not cover, for the warnings at startup.
//!
//! A port is reported if other hosts can reach it. It is also reported on loopback if the node has any security setting,
//! because the operator then expects the node to be protected.

use crate::nodes::Nodes;
use crate::options::Options;
use raftyard_node::settings::TlsMode;
use std::net::SocketAddr;

/// Returns the warnings. `admin` is the address of the admin port, if it is open.
pub(super) fn warnings(options: &Options, nodes: &Nodes, admin: Option<SocketAddr>) -> Vec<String> {
    let is_remote = |address: SocketAddr| !address.ip().to_canonical().is_loopback();
    let is_secured = options.tls_dir.is_some() || !options.credentials.is_empty();
    let at = |port| SocketAddr::new(options.listen_ip(), port);
    let (clients, replication) = (at(nodes.ports.clients.port()), at(nodes.ports.replication));
    let client_ports = match options.core_port {
        Some(first) => format!("{clients} and {}", per_core(at(first), options.node.cores)),
        None => clients.to_string(),
    };

    let mut warnings: Vec<_> = options.warnings.clone();
    if !options.credentials.client.is_set() {
        if is_remote(clients) || is_secured {
            warnings.push(format!(
                "no password is set: anyone who can reach {client_ports} can read and change all data; set \
                 password_file"
            ));
        }
    } else if is_remote(clients) && !options.tls_clients {
        warnings.push(format!(
            "clients send the password and all data to {client_ports} without TLS; set tls_dir and tls_clients"
        ));
    }
    // The library itself warns about a replication port that other hosts can reach.
    let requires_tls = options.tls_dir.is_some() && options.tls_peers == TlsMode::Require;
    if is_secured && !requires_tls && !is_remote(replication) {
        warnings.push(format!(
            "the replication port {replication} accepts connections without a certificate, and passwords do not protect \
             it: any user of this host can read and change all data; set tls_dir, and set tls_peers to require"
        ));
    }
    let open_beacon = nodes.beacon_listen.filter(|_| nodes.beacon_tls.is_none());
    if let Some(beacon) = open_beacon.filter(|beacon| is_remote(*beacon) || is_secured) {
        warnings.push(format!(
            "the beacon port {beacon} has no authentication: anyone who can reach it can pose as a member and \
             publish a false address for a node; set tls_dir and tls_beacon"
        ));
    }
    if let Some(admin) = admin.filter(|admin| is_remote(*admin) || is_secured) {
        let reader = if is_remote(admin) { "anyone who can reach it" } else { "any user of this host" };
        warnings.push(format!(
            "the admin port {admin} has no authentication: {reader} can read the metrics and the nodes' addresses, but \
             no keys or values; to close the port, set `admin` to off"
        ));
    }
    warnings
}

/// Formats the consecutive ports of all cores, such as `10.0.0.1:7000-7003`.
fn per_core(first: SocketAddr, cores: u16) -> String {
    match cores {
        ..=1 => first.to_string(),
        _ => format!("{first}-{}", first.port().saturating_add(cores - 1)),
    }
}
