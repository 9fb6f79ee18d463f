//! A node's addresses, and their representation as a line in the beacon's configuration.

use crate::member::{Address, AddressError};
use raftyard_node::NodeId;
use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

/// A node's addresses and core count. The text form is `10.0.0.1:16379 cores=2 clients=10.0.0.1:6379`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeAddress {
    /// The address at which all cores of the node accept other nodes.
    pub address: Address,
    /// The node's number of cores, if known.
    pub cores: Option<u16>,
    /// The address at which clients reach the node, if it serves clients.
    pub clients: Option<Address>,
}

/// The text is not a valid [`NodeAddress`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NodeAddressError {
    /// One of the addresses is invalid.
    #[error(transparent)]
    Address(#[from] AddressError),
    /// The number of cores is invalid.
    #[error("cores = {0:?}: must be a number greater than zero")]
    Cores(String),
}

impl fmt::Display for NodeAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.address)?;
        if let Some(cores) = self.cores {
            write!(f, " cores={cores}")?;
        }
        match &self.clients {
            Some(clients) => write!(f, " clients={clients}"),
            None => Ok(()),
        }
    }
}

impl FromStr for NodeAddress {
    type Err = NodeAddressError;

    /// Unknown words are ignored, so that later releases can add fields.
    fn from_str(text: &str) -> Result<NodeAddress, NodeAddressError> {
        let (address, rest) = text.split_once(' ').unwrap_or((text, ""));
        let mut place = NodeAddress { address: address.parse()?, cores: None, clients: None };
        for word in rest.split_whitespace() {
            if let Some(cores) = word.strip_prefix("cores=") {
                let number = cores.parse().ok().filter(|cores| *cores > 0);
                place.cores = Some(number.ok_or_else(|| NodeAddressError::Cores(cores.to_owned()))?);
            } else if let Some(clients) = word.strip_prefix("clients=") {
                place.clients = Some(clients.parse()?);
            }
        }
        Ok(place)
    }
}

/// The prefix of a node's line. The node id follows it.
const PREFIX: &str = "raftyard-";

/// Some editors put this at the start of a file, which is the only position where YAML allows it.
const BYTE_ORDER_MARK: char = '\u{feff}';

/// Parses the nodes' addresses from a beacon's configuration.
pub(super) fn read(configuration: &str) -> BTreeMap<NodeId, NodeAddress> {
    configuration.trim_start_matches(BYTE_ORDER_MARK).lines().filter_map(read_line).collect()
}

/// Parses one node's line. It is a key if the configuration is a YAML map, and a comment otherwise.
fn read_line(line: &str) -> Option<(NodeId, NodeAddress)> {
    let (node, place) = line.strip_prefix("# ").unwrap_or(line).strip_prefix(PREFIX)?.split_once(": ")?;
    Some((NodeId(node.parse().ok()?), place.trim().trim_matches('"').parse().ok()?))
}

/// Returns the configuration with this node's line added or replaced. All other content keeps its bytes and its meaning.
///
/// The line goes before all other content. The end of a YAML text reveals little about what may follow it, whereas the start
/// shows whether a key is allowed there. A comment is always allowed.
pub(super) fn write(configuration: &str, node: NodeId, place: &NodeAddress) -> String {
    let (mark, text) = match configuration.strip_prefix(BYTE_ORDER_MARK) {
        Some(text) => (&configuration[..BYTE_ORDER_MARK.len_utf8()], text),
        None => ("", configuration),
    };
    let is_own = |line: &str| read_line(line).is_some_and(|(of, _)| of == node);
    let mut lines: Vec<&str> = text.split_inclusive('\n').filter(|line| !is_own(line)).collect();
    if lines.concat().trim() == "{}" {
        // Drop the empty map. It has no content, and no key could be added next to it.
        lines.clear();
    }
    let (at, is_map) = insert_position(&lines, node);
    let (before, after) = (lines[..at].concat(), lines[at..].concat());
    let end = if before.is_empty() || before.ends_with('\n') { "" } else { "\n" };
    // The key may already be in use for something that is not an address.
    let is_taken = lines.iter().any(|line| line.starts_with(&format!("{PREFIX}{node}:")));
    let comment = if is_map && !is_taken { "" } else { "# " };
    // Quote the value, because YAML would parse an address that starts with a bracket as a list.
    format!("{mark}{before}{end}{comment}{PREFIX}{node}: \"{place}\"\n{after}")
}

/// Whether `new` differs from `old` only by one node's line, as [`write()`] adds or replaces it.
pub(crate) fn is_announcement(old: &[u8], new: &[u8]) -> bool {
    let (Ok(old), Ok(new)) = (str::from_utf8(old), str::from_utf8(new)) else { return false };
    let known = read(old);

    let changed = read(new).into_iter().find(|(node, place)| known.get(node) != Some(place));
    changed.is_some_and(|(node, place)| write(old, node, &place) == new)
}

/// Returns the index at which to insert a node's line, and whether that position is in a map with unindented keys.
fn insert_position(lines: &[&str], node: NodeId) -> (usize, bool) {
    let mut has_key = false;
    for (at, line) in lines.iter().enumerate() {
        // Keep the nodes sorted by id where possible.
        if read_line(line).is_some_and(|(other, _)| other < node) {
            has_key |= line.starts_with(PREFIX);
        } else if !line.trim().is_empty() && !line.trim_start().starts_with('#') && line.trim_end() != "---" {
            return (at, has_key || begins_with_key(line));
        }
    }
    (lines.len(), true)
}

/// Returns whether a line starts with a key. This is a heuristic that avoids a full YAML parser.
fn begins_with_key(line: &str) -> bool {
    let is_colon =
        |rest: &str| rest.strip_prefix(':').is_some_and(|rest| rest.is_empty() || rest.starts_with([' ', '\n', '\r']));
    match line.chars().next() {
        Some(quote @ ('"' | '\'')) => line[1..].split_once(quote).is_some_and(|(_, rest)| is_colon(rest)),
        Some(first) if first.is_alphanumeric() || first == '_' => {
            let key = line.split(" #").next().unwrap_or_default();
            key.match_indices(':').any(|(at, _)| is_colon(&key[at..]))
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn place(text: &str) -> NodeAddress {
        text.parse().expect(text)
    }

    #[test]
    fn each_node_changes_only_its_own_line() {
        let (first, second) = (place("[::1]:16379 cores=2 clients=[::1]:6379"), place("node-2.example:1"));
        let text = write(&write("{}\n", NodeId(2), &second), NodeId(1), &first);
        let expected = "raftyard-1: \"[::1]:16379 cores=2 clients=[::1]:6379\"\nraftyard-2: \"node-2.example:1\"\n";
        assert_eq!(text, expected);
        assert_eq!(read(&text), BTreeMap::from([(NodeId(1), first.clone()), (NodeId(2), second.clone())]));
        // Earlier releases put the nodes' lines after the other content.
        let moved = write(&format!("color: red\n{text}"), NodeId(2), &first);
        assert_eq!(read(&moved), BTreeMap::from([(NodeId(1), first.clone()), (NodeId(2), first)]));
        assert_eq!(moved.lines().count(), 3);
    }

    /// Published texts, and whether a key can be added to each.
    const TEXTS: [(&str, bool); 24] = [
        ("color: red\n", true),
        ("color: red", true),
        ("raftyard-theme: dark\nlimits:\n  {}\n", true),
        ("# ours\n\n---\ncolor: red\n...\n---\nother: 1\n", true),
        ("text: |+\n  a\n\n\n", true),
        ("text: |\n  no line end", true),
        ("\"quoted: key\": 1\r\nmore: 2\r\n", true),
        ("\u{feff}color: red\n", true),
        ("list:\n- a\n- b: {c: d}\n", true),
        ("a: \"two\n  lines\"\n", true),
        ("# a comment alone", true),
        ("{color: red}\n", false),
        ("{\n  \"color\": \"red\"\n}", false),
        ("- a\n- b\n", false),
        ("  color: red\n  more: 1\n", false),
        ("\"quoted: no key\"\n", false),
        ("one plain text\nin two lines\n", false),
        ("%YAML 1.2\n---\ncolor: red\n", false),
        ("--- |\n  text\n", false),
        ("--- {a: 1}\n", false),
        ("&anchor color: red\n", false),
        ("? color\n: red\n", false),
        ("#cloud-config\n[a, b]\n", false),
        ("raftyard-1:\n  theme: dark\n", false),
    ];

    #[test]
    fn announcement_preserves_every_byte_of_the_published_text() {
        let (old, new) = (place("a:1 cores=2"), place("b:2"));
        for (text, is_map) in TEXTS {
            let announced = write(&write(text, NodeId(1), &old), NodeId(1), &new);
            assert_eq!(read(&announced), BTreeMap::from([(NodeId(1), new.clone())]), "{text:?}");
            let line = format!("{}raftyard-1: \"b:2\"\n", if is_map { "" } else { "# " });
            let (before, after) = announced.split_once(&line).unwrap_or_else(|| panic!("{text:?}: {announced:?}"));
            let is_first = before
                .trim_start_matches(BYTE_ORDER_MARK)
                .lines()
                .all(|line| line.is_empty() || line.starts_with('#') || line == "---");
            assert!(is_first, "{announced:?}");
            let rest = format!("{before}{after}");
            assert!(rest == text || rest == format!("{text}\n") && after.is_empty(), "{text:?}: {announced:?}");
        }
    }

    #[test]
    fn invalid_lines_and_unknown_fields_are_ignored() {
        for line in ["raftyard-x: \"a:1\"", "raftyard-1: a", "raftyard-1: a:1 cores=0", "raftyard-1", "other-1: a:1"] {
            assert_eq!(read(line), BTreeMap::new(), "{line}");
        }
        let later = read("raftyard-1: \"a:1 color=red\"");
        assert_eq!(later.get(&NodeId(1)).expect("understood").to_string(), "a:1");
    }
}
