//! The notation of values, which is the same in the flags, variables, files and output of all commands.

pub use raftyard_node::notation::{Unit, bare, boolean, entries, figure, size, thousands};

/// Completes an address that is a URL, only a port on this host, or only a host. The caller validates the result.
pub fn host_and_port(text: &str, default_port: u16) -> String {
    let text = bare(text).trim_start_matches("redis://").trim_end_matches('/');
    let is_port = |text: &str| text.parse::<u16>().is_ok();
    // A node's address may end in its replication port.
    match text.rsplit_once('@').filter(|(_, port)| is_port(port)).map_or(text, |(address, _)| address) {
        port if is_port(port.trim_start_matches(':')) => format!("127.0.0.1:{}", port.trim_start_matches(':')),
        host if !host.contains(':') || host.ends_with(']') => format!("{host}:{default_port}"),
        address => address.to_owned(),
    }
}
