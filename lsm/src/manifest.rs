//! The file that lists the tables. It has a level and an id for each table, and ends with a checksum.

use crate::error::classify;
use crate::levels::{BOTTOM, Levels};
use lsm_tree::TableId;
use lsm_tree::file::rewrite_atomic;
use raftyard_cluster::StoreErrorKind;
use std::path::Path;
use std::{fs, io};
use xxhash_rust::xxh3::xxh3_64;

const NAME: &str = "manifest";
const ENTRY_BYTES: usize = 1 + size_of::<TableId>();

/// Returns the level and the id of each table.
pub(crate) fn load(tree: &Path) -> io::Result<Vec<(usize, TableId)>> {
    let bytes = fs::read(tree.join(NAME)).map_err(classify)?;
    decode(&bytes).ok_or_else(|| StoreErrorKind::Corrupt.error("the manifest is corrupt"))
}

/// After an error, the file has either the old or the new list.
pub(crate) fn save(tree: &Path, levels: &Levels) -> io::Result<()> {
    rewrite_atomic(&tree.join(NAME), &encode(levels))
}

pub(crate) fn lists(tree: &Path, levels: &Levels) -> io::Result<bool> {
    Ok(fs::read(tree.join(NAME))? == encode(levels))
}

fn encode(levels: &Levels) -> Vec<u8> {
    let mut bytes = Vec::new();
    for (level, tables) in levels.0.iter().enumerate() {
        for table in tables {
            bytes.push(level as u8);
            bytes.extend(table.id().to_le_bytes());
        }
    }

    bytes.extend(xxh3_64(&bytes).to_le_bytes());
    bytes
}

fn decode(bytes: &[u8]) -> Option<Vec<(usize, TableId)>> {
    let (entries, checksum) = bytes.split_last_chunk()?;
    if xxh3_64(entries) != u64::from_le_bytes(*checksum) {
        return None;
    }

    let decode_entry = |entry: &[u8]| {
        let level = usize::from(entry[0]);
        let id = TableId::from_le_bytes(*entry[1..].first_chunk()?);
        (level <= BOTTOM).then_some((level, id))
    };
    entries.chunks(ENTRY_BYTES).map(decode_entry).collect()
}
