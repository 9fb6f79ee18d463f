//! Reads a table of format 1. Each of its keys starts with an *area*, and may have several versions.

use crate::error::classify;
use crate::keys::{self, Entry, Span};
use crate::run::Entries;
use crate::table::{Sample, Table};
use lsm_tree::Slice;
use lsm_tree::table::block::decoder::ParsedItem;
use lsm_tree::table::{Block, IndexBlock};
use raftyard_cluster::Direction;
use std::fs::File;
use std::io;

/// A separate copy of the key space. Format 1 has deleted a range by moving it to a new area.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Area(pub(crate) u64);

impl Area {
    /// Contains the saved layouts instead of keys.
    pub(super) const LAYOUTS: Area = Area(0);
    /// Contains all keys of a new store.
    pub(super) const FIRST: Area = Area(1);

    pub(crate) fn key(self, key: &[u8]) -> Slice {
        keys::join(&self.0.to_be_bytes(), key)
    }

    /// Returns the latest version of each key.
    pub(crate) fn scan(self, table: &Table, span: &Span, direction: Direction) -> io::Result<Entries> {
        let mut versions = table.scan(self.span(span), direction)?.peekable();

        // The versions of a key are stored from the newest to the oldest.
        let mut next = move || -> io::Result<Option<Entry>> {
            let Some((key, mut value)) = versions.next().transpose()? else { return Ok(None) };

            while let Some(other) = versions.next_if(|other| !other.as_ref().is_ok_and(|(other, _)| *other != key)) {
                let (_, other) = other?;
                if direction == Direction::Backward {
                    value = other;
                }
            }
            Ok(Some((Area::strip(&key), value)))
        };
        Ok(Box::new(std::iter::from_fn(move || next().transpose())))
    }

    /// Returns the last key and the size of each block. The index of such a table is a single block.
    pub(crate) fn samples(self, table: &Table, span: &Span) -> io::Result<Vec<Sample>> {
        let old = table.file()?;
        let file = File::open(&*old.path).map_err(classify)?;
        let index = Block::from_file(&file, old.regions.tli, old.metadata.index_block_compression).map_err(classify)?;

        let index = IndexBlock::new(index);
        let stored = self.span(span);
        let blocks = index.iter().map(|item| item.materialize(index.as_slice()));
        let blocks = blocks.filter(|block| stored.contains(block.end_key()));
        let samples = blocks.map(|block| Sample {
            key: Area::strip(block.end_key()),
            bytes: block.size().into(),
            is_deletion: false,
        });
        Ok(samples.collect())
    }

    pub(super) fn span(self, span: &Span) -> Span {
        self.key(&span.start)..self.key(&span.end)
    }

    pub(super) fn all_keys(self) -> Span {
        self.key(&[])..Area(self.0 + 1).key(&[])
    }

    pub(super) fn strip(stored: &[u8]) -> Slice {
        Slice::new(&stored[size_of::<Area>()..])
    }
}
