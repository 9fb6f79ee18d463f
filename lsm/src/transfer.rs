//! Sends and receives snapshots.
//!
//! A snapshot is the sorted list of a range's pairs. Each key and each value follows its length, which has four bytes
//! in little-endian order. Backups and checksums consist of these bytes, so the format must never change.

use crate::buffer::entry_bytes;
use crate::changes::Changes;
use crate::engine::Engine;
use crate::error::duplicate;
use crate::keys::{self, Entry, KEY_BYTES_MAX};
use crate::moment::Pairs;
use crate::run::{Piece, Run};
use crate::transaction::VALUE_BYTES_MAX;
use crate::writer::{TABLE_BYTES, TableWriter};
use lsm_tree::Slice;
use raftyard_cluster::{KeyRange, PartitionSink, RecordChange};
use raftyard_node::Bytes;
use raftyard_node::machine::SnapshotSource;
use std::sync::Arc;
use std::{io, mem};

/// A larger snapshot goes directly into new tables, so it is written once. A smaller snapshot is an ordinary batch.
const BATCH_BYTES_MAX: u64 = TABLE_BYTES / 32;
/// A sink parses a chunk in parts of this size, which bounds its copy of that chunk.
const PARSED_BYTES: usize = 256 << 10;

pub(crate) struct Source {
    pairs: Pairs,
    failure: Option<io::Error>,
    /// Keeps the directory locked while the tables are in use.
    _engine: Arc<Engine>,
}

impl Source {
    pub(crate) fn new(engine: &Arc<Engine>, range: &KeyRange) -> Source {
        let span = keys::data_span(range);
        Source { pairs: engine.forest.moment(&span).pairs(&span), failure: None, _engine: Arc::clone(engine) }
    }
}

impl SnapshotSource for Source {
    fn next(&mut self, bytes_max: usize) -> io::Result<Option<Bytes>> {
        if let Some(error) = &self.failure {
            return Err(duplicate(error));
        }

        let mut chunk = Vec::new();
        for pair in &mut self.pairs {
            let (key, value) = pair.inspect_err(|error| self.failure = Some(duplicate(error)))?;
            for part in [keys::without_tag(&key), &value] {
                chunk.extend((part.len() as u32).to_le_bytes());
                chunk.extend_from_slice(part);
            }

            if chunk.len() >= bytes_max {
                break;
            }
        }

        Ok((!chunk.is_empty()).then(|| chunk.into()))
    }
}

pub(crate) struct Sink {
    engine: Arc<Engine>,
    range: KeyRange,
    /// The start of a pair whose rest has not arrived yet.
    incomplete: Vec<u8>,
    last_key: Option<Slice>,
    /// The pairs of the next table. The engine's writer cannot move between threads, so a table is written in one call.
    pending: Vec<Entry>,
    pending_bytes: u64,
    pieces: Vec<Arc<Piece>>,
    /// Some pairs are lost after an error, so the sink must never finish.
    failure: Option<io::Error>,
}

impl Sink {
    pub(crate) fn new(engine: &Arc<Engine>, range: &KeyRange) -> Sink {
        Sink {
            engine: Arc::clone(engine),
            range: range.clone(),
            incomplete: Vec::new(),
            last_key: None,
            pending: Vec::new(),
            pending_bytes: 0,
            pieces: Vec::new(),
            failure: None,
        }
    }

    fn add(&mut self, key: &[u8], value: &[u8]) -> io::Result<()> {
        if !self.range.contains(key) {
            return Err(invalid("has a key outside its range"));
        }

        let key = keys::data_key(key);
        if self.last_key.replace(key.clone()).is_some_and(|last| last >= key) {
            return Err(invalid("has keys that are not in ascending order"));
        }

        self.pending_bytes += entry_bytes(&key, Some(value));
        self.pending.push((key, Some(Slice::new(value))));
        if self.pending_bytes >= TABLE_BYTES { self.write_table() } else { Ok(()) }
    }

    fn write_table(&mut self) -> io::Result<()> {
        self.engine.convert()?;

        let mut writer = TableWriter::new(&self.engine.folder);
        writer.begin_part(&keys::data_span(&self.range))?;
        for (key, value) in self.pending.drain(..) {
            if writer.add(key, value)? {
                self.engine.check_space_for_data()?;
            }
        }

        self.pending_bytes = 0;
        self.pieces.extend(writer.finish()?.into_iter().flatten());
        Ok(())
    }

    fn parse(&mut self, chunk: &[u8]) -> io::Result<()> {
        let mut bytes = mem::take(&mut self.incomplete);

        for part in chunk.chunks(PARSED_BYTES) {
            bytes.extend_from_slice(part);

            let mut rest = &bytes[..];
            while let Some((key, after_key)) = split_field(rest, KEY_BYTES_MAX)?
                && let Some((value, after_value)) = split_field(after_key, VALUE_BYTES_MAX)?
            {
                self.add(key, value)?;
                rest = after_value;
            }

            bytes.drain(..bytes.len() - rest.len());
        }

        self.incomplete = bytes;
        Ok(())
    }

    fn check(&self) -> io::Result<()> {
        self.failure.as_ref().map_or(Ok(()), |error| Err(duplicate(error)))
    }
}

impl PartitionSink for Sink {
    fn write(&mut self, chunk: &[u8]) -> io::Result<()> {
        self.check()?;
        self.parse(chunk).inspect_err(|error| self.failure = Some(duplicate(error)))
    }

    fn finish(mut self: Box<Self>, replaced: &KeyRange, records: &[RecordChange]) -> io::Result<()> {
        self.check()?;
        if !self.incomplete.is_empty() {
            return Err(invalid("ends inside a pair"));
        }

        if self.pending_bytes > BATCH_BYTES_MAX || !self.pieces.is_empty() {
            self.write_table()?;
        }

        let mut changes = Changes { ingested: Run::new(self.pieces), ..Changes::default() };
        changes.cleared.extend(Some(keys::data_span(replaced)).filter(|span| !span.is_empty()));
        self.pending.iter().for_each(|(key, value)| changes.writes.push(keys::without_tag(key), value.as_deref()));
        changes.write_records(records);

        self.engine.forest.align(&keys::data_span(&self.range));
        self.engine.commit(changes)
    }
}

/// Returns the first key or value and the bytes after it, or `None` if it is incomplete.
fn split_field(bytes: &[u8], length_max: usize) -> io::Result<Option<(&[u8], &[u8])>> {
    let Some((length, rest)) = bytes.split_first_chunk() else { return Ok(None) };

    let length = u32::from_le_bytes(*length) as usize;
    if length > length_max {
        return Err(invalid("has a key or a value that is too long"));
    }

    Ok(rest.split_at_checked(length))
}

fn invalid(problem: &str) -> io::Error {
    io::Error::new(
        io::ErrorKind::InvalidData,
        format!("the snapshot {problem}; it may come from another kind of store"),
    )
}
