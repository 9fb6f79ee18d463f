//! Runs on separate hosts: `raftyard bench node` on each host, and `raftyard bench --hosts` as their client.
//!
//! The client has all settings and sends all requests, over one connection per host. One thread therefore sees every
//! request and reply, so the latencies and the verification do not depend on the clocks of the hosts.

mod bell;
mod calls;
mod connections;
mod link;
mod messages;
mod node;
mod remote;
mod rounds;

pub(super) use calls::Hosts;
pub(super) use node::serve;
pub(super) use remote::Remote;

/// The reason why a run on separate hosts failed.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum HostError {
    #[error("--hosts {host}: {cause}; correct the name, or use an IP address")]
    Name { host: String, cause: String },
    #[error("--hosts {0} and {1} need the same ports; list each node once, and leave the port after its port free")]
    Overlap(String, String),
    #[error("--hosts {0}: other hosts cannot reach a loopback address; list this host's address in their network")]
    Loopback(String),
    #[error(
        "--hosts {host}: {cause}; check the address and the firewall, and run `raftyard bench node --listen {host}` there"
    )]
    Unreachable { host: String, cause: String },
    #[error("--hosts {host}: the node is {theirs:?}, but the client is {ours:?}; use the same build on all hosts")]
    Build { host: String, theirs: String, ours: String },
    #[error("host {host} was lost: {cause}; check its output and its network, then restart all nodes and run again")]
    Lost { host: String, cause: String },
    #[error("host {host}: {error}")]
    Failed { host: String, error: String },
    #[error("--listen {address}: {cause}; specify an address of this host with a free port")]
    Listen { address: String, cause: String },
    #[error(
        "the client has listed this node as {listed}, but reached it at {own}; use --hosts without address translation"
    )]
    Translated { listed: std::net::SocketAddr, own: std::net::SocketAddr },
    #[error("cannot reach another node at {peer}: {cause}; allow the port after that of --listen between the hosts")]
    Peer { peer: std::net::SocketAddr, cause: String },
    #[error("the client was lost: {0}; see its output for the reason, and restart this node for the next run")]
    ClientLost(String),
    #[error("interrupted")]
    Interrupted,
}
