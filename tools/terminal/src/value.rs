//! The notation of values, which is the same in flags, variables and files, and for all commands.

pub use raftyard_node::notation::{Unit, bare};

/// The entries of a list, which commas or line breaks separate. Empty entries are ignored.
pub fn entries(list: &str) -> impl Iterator<Item = &str> {
    // In `"a","b"`, the outer quotes belong to the entries.
    let list = Some(bare(list)).filter(|inner| !inner.contains(['"', '\''])).unwrap_or(list);
    list.split([',', '\n']).map(bare).filter(|entry| !entry.is_empty())
}

/// Parses the booleans of TOML, Redis and systemd.
pub fn boolean(text: &str) -> Option<bool> {
    match bare(text).to_ascii_lowercase().as_str() {
        "true" | "yes" | "on" | "1" => Some(true),
        "false" | "no" | "off" | "0" => Some(false),
        _ => None,
    }
}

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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_or_its_entries_may_be_quoted() {
        for list in ["a,b", " a , b ,", "'a,b'", "\"a\", \"b\"", "a\r\nb\r\n"] {
            assert_eq!(Vec::from_iter(entries(list)), ["a", "b"], "{list}");
        }
    }
}
