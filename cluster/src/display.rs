//! Formats values for operators.

use raftyard_node::NodeId;
use raftyard_node::notation::thousands;
use std::time::Duration;

/// Maximum number of a key's bytes that a list or a sentence shows.
#[cfg(feature = "metrics")]
const KEY_BYTES_SHOWN: usize = 40;

pub(crate) fn ids(nodes: &[NodeId]) -> String {
    let mut nodes = nodes.to_vec();
    nodes.sort_unstable();
    nodes.iter().map(NodeId::to_string).collect::<Vec<_>>().join(", ")
}

/// Returns "node 1" or "nodes 1, 2".
pub(crate) fn named_nodes(nodes: &[NodeId]) -> String {
    format!("node{} {}", if nodes.len() == 1 { "" } else { "s" }, ids(nodes))
}

/// Returns "1 node" or "2,000 nodes".
pub(crate) fn counted(count: usize, noun: &str) -> String {
    format!("{} {noun}{}", thousands(count as u64), if count == 1 { "" } else { "s" })
}

pub(crate) fn duration(time: Duration) -> String {
    match time.as_secs() {
        seconds @ 0..120 => format!("{seconds} s"),
        seconds @ 120..7200 => format!("{} min", seconds / 60),
        seconds @ 7200..172_800 => format!("{} h", seconds / 3600),
        seconds => format!("{} days", seconds / 86_400),
    }
}

/// Returns the start of a key in quotes, and escapes every byte that is not printable ASCII.
#[cfg(feature = "metrics")]
pub(crate) fn quoted_key(key: &[u8]) -> String {
    let shown = &key[..key.len().min(KEY_BYTES_SHOWN)];
    format!("\"{}\"{}", shown.escape_ascii(), if shown.len() < key.len() { "..." } else { "" })
}

/// A zone's name and a store's error must not control the terminal.
pub(crate) fn printable(text: &str) -> String {
    text.chars().map(|own| if own.is_control() { ' ' } else { own }).collect()
}
