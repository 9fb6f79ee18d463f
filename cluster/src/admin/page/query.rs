//! The parameters in the page's address: a key to find, and the part of the key space to show.

use crate::status::PartitionStatus;
use percent_encoding::percent_decode_str;
use std::ops::Range;

#[derive(Default)]
pub(in crate::admin) struct Query {
    /// The key as the operator has typed it.
    pub(super) typed: String,
    pub(super) key: Option<Vec<u8>>,
    /// These are positions in the list of partitions, because keys would make the page's links too long.
    from: Option<usize>,
    to: Option<usize>,
}

impl Query {
    /// Ignores unknown and invalid parameters.
    pub(in crate::admin) fn parse(text: &str) -> Query {
        let mut query = Query::default();

        for (name, value) in text.split('&').filter_map(|pair| pair.split_once('=')) {
            match name {
                "key" => {
                    let typed: Vec<u8> = percent_decode_str(&value.replace('+', " ")).collect();
                    query.key = Some(unescape(&typed));
                    query.typed =
                        str::from_utf8(&typed).map_or_else(|_| typed.escape_ascii().to_string(), str::to_owned);
                }
                "from" => query.from = value.parse().ok(),
                "to" => query.to = value.parse().ok(),
                _ => {}
            }
        }
        query
    }

    /// Returns the position of the key's partition. Just after a split, the parent may still list the child's range.
    pub(super) fn find(&self, partitions: &[PartitionStatus]) -> Option<usize> {
        let key = self.key.as_ref()?;
        partitions.iter().rposition(|partition| partition.descriptor.range.contains(key))
    }

    /// Returns all positions if the requested partitions do not exist, for example after merges.
    pub(super) fn window(&self, partitions: usize) -> Range<usize> {
        let window = self.from.unwrap_or(0)..self.to.unwrap_or(partitions).min(partitions);
        if window.is_empty() { 0..partitions } else { window }
    }
}

/// Accepts a key as the status shows it, with or without its quotes. A backslash that starts no escape is literal.
fn unescape(typed: &[u8]) -> Vec<u8> {
    let mut rest = typed.strip_prefix(b"\"").and_then(|rest| rest.strip_suffix(b"\"")).unwrap_or(typed);
    let mut key = Vec::new();

    while let Some(&first) = rest.first() {
        let (byte, length) = read_escape(rest).unwrap_or((first, 1));
        key.push(byte);
        rest = &rest[length..];
    }
    key
}

/// Returns the byte of the escape at the start of `text`, and the length of that escape.
fn read_escape(text: &[u8]) -> Option<(u8, usize)> {
    let digit = |byte: u8| char::from(byte).to_digit(16).map(|value| value as u8);

    match *text.strip_prefix(b"\\")? {
        [b'x', high, low, ..] => Some((digit(high)? * 16 + digit(low)?, 4)),
        [b'n', ..] => Some((b'\n', 2)),
        [b'r', ..] => Some((b'\r', 2)),
        [b't', ..] => Some((b'\t', 2)),
        [byte @ (b'\\' | b'"' | b'\''), ..] => Some((byte, 2)),
        _ => None,
    }
}
