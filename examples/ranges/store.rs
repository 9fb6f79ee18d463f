//! The database's commands and queries, on Raftyard's ready-made store.

use crate::convert;
use raftyard_cluster::{Direction, KeyRange, Request, StoreErrorKind};
use raftyard_lsm::{LsmStore, Transaction, View};
use raftyard_node::Bytes;
use std::io;
use std::path::Path;

/// Maximum length of a key.
pub const KEY_BYTES_MAX: usize = 4096;
/// Maximum length of a value. A scan that ends with such a value can still be forwarded.
const VALUE_BYTES_MAX: usize = 2 << 20;
/// A scan returns about this many bytes per request.
const SCAN_BYTES_MAX: usize = 1 << 20;

/// A command is one of these bytes, followed by a value.
pub mod command {
    /// Sets the key's value.
    pub const PUT: u8 = b'p';
    /// Appends to the key's value.
    pub const APPEND: u8 = b'a';
    /// Deletes the key.
    pub const DELETE: u8 = b'd';
}

/// Opens or creates the database. A database of release 0.1.4 or earlier is converted first.
pub fn open(path: &Path) -> io::Result<LsmStore> {
    convert::upgrade(path)?;
    open_unconverted(path)
}

pub(crate) fn open_unconverted(path: &Path) -> io::Result<LsmStore> {
    LsmStore::open(path, apply, read)
}

/// The response is empty, or describes why the command is invalid.
fn apply(Request { key, data, .. }: Request<'_>, transaction: &mut Transaction<'_>) -> io::Result<Bytes> {
    if key.len() > KEY_BYTES_MAX {
        return Ok(format!("a key can have at most {KEY_BYTES_MAX} bytes").into());
    }

    let value = match data.split_first() {
        Some((&command::PUT, value)) => value,
        Some((&command::APPEND, suffix)) => &[&transaction.get(key)?.unwrap_or_default(), suffix].concat(),
        Some((&command::DELETE, _)) => return transaction.delete(key).map(|()| Bytes::new()),
        _ => return Ok("the command is unknown".into()),
    };
    if value.len() > VALUE_BYTES_MAX {
        return Ok(format!("a value can have at most {VALUE_BYTES_MAX} bytes").into());
    }

    transaction.put(key, value)?;
    Ok(Bytes::new())
}

/// A query is the maximum number of pairs to return, starting at its key, or is empty to return only that key's pair.
/// A scan's last pair has the key at which it continues, unless it has reached the end of all keys.
fn read(query: Request<'_>, view: &View<'_>) -> io::Result<Bytes> {
    if (1..size_of::<u32>()).contains(&query.data.len()) {
        return Err(StoreErrorKind::BadQuery.error("a query must be empty or have four bytes"));
    }
    if query.key.len() > KEY_BYTES_MAX {
        return Ok(Bytes::new());
    }

    let mut response = Vec::new();
    let Some(limit) = query.data.first_chunk().map(|limit| u32::from_le_bytes(*limit)) else {
        view.get(query.key)?.iter().for_each(|value| encode_pair(&mut response, query.key, value));
        return Ok(response.into());
    };

    let rest = KeyRange { start: query.key.clone(), end: query.range.end.clone() };
    let mut next = query.range.end.clone();
    for (count, pair) in (0..).zip(view.scan(&rest, Direction::Forward)) {
        let (key, value) = pair?;
        if count == limit || response.len() >= SCAN_BYTES_MAX {
            next = Some(key);
            break;
        }
        encode_pair(&mut response, &key, &value);
    }

    encode_pair(&mut response, &next.unwrap_or_default(), b"");
    Ok(response.into())
}

/// Writes the key and the value, each after its length.
pub(crate) fn encode_pair(out: &mut Vec<u8>, key: &[u8], value: &[u8]) {
    for part in [key, value] {
        out.extend((part.len() as u32).to_le_bytes());
        out.extend(part);
    }
}

/// Decodes a snapshot, or the response to a query.
pub fn decode_pairs(mut bytes: Bytes) -> io::Result<Vec<(Bytes, Bytes)>> {
    let part = |bytes: &mut Bytes| {
        let length = bytes
            .first_chunk()
            .map(|length| u32::from_le_bytes(*length) as usize + 4)
            .filter(|end| *end <= bytes.len());
        length.map(|end| bytes.split_to(end).slice(4..)).ok_or(io::ErrorKind::UnexpectedEof)
    };
    let mut pairs = Vec::new();
    while !bytes.is_empty() {
        pairs.push((part(&mut bytes)?, part(&mut bytes)?));
    }
    Ok(pairs)
}

#[cfg(test)]
mod tests {
    use super::*;
    use raftyard_cluster::PartitionStore;

    #[test]
    fn an_append_cannot_make_a_value_too_large_to_read() {
        let directory = tempfile::tempdir().unwrap();
        let store = open(directory.path()).unwrap();
        let (key, data, mut batch) = ("a".into(), vec![command::APPEND; 1_000_000].into(), store.begin().unwrap());
        let mut append = || batch.apply(Request::new(&key, &data, &KeyRange::default())).unwrap().is_empty();
        assert_eq!([append(), append(), append()], [true, true, false]);
    }

    #[test]
    fn a_bad_query_has_its_kind() {
        let directory = tempfile::tempdir().unwrap();
        let store = open(directory.path()).unwrap();

        let invalid = store.read(Request::new(&"a".into(), &"?".into(), &KeyRange::default())).unwrap_err();
        assert_eq!(StoreErrorKind::of(&invalid), Some(StoreErrorKind::BadQuery));
    }
}
