//! Sends and receives snapshots.
//!
//! A snapshot is the sorted list of a range's pairs. Each key and each value follows its length, which has four bytes
//! in little-endian order. Backups and checksums consist of these bytes, so the format must never change.

use crate::changes::{Changes, entry_bytes};
use crate::command_log::CommandLog;
use crate::engine::{Engine, StagedArea};
use crate::error::duplicate;
use crate::keys::{self, KEY_BYTES_MAX};
use crate::moment::Pairs;
use crate::transaction::{VALUE_BYTES_MAX, clear};
use lsm_tree::Slice;
use raftyard_cluster::{KeyRange, PartitionSink, RecordChange};
use raftyard_node::Bytes;
use raftyard_node::machine::SnapshotSource;
use std::sync::Arc;
use std::{io, mem};

/// A sink writes its pairs to a staged area in steps of this size. A smaller snapshot is an ordinary batch.
const STEP_BYTES: u64 = 256 << 10;
/// A sink flushes the memtables at this size, which limits its memory and leaves capacity for commands.
const UNFLUSHED_BYTES_MAX: u64 = 8 << 20;

pub(crate) struct Source {
    pairs: Pairs,
    failure: Option<io::Error>,
    /// Keeps the directory locked while the tables are in use.
    _engine: Arc<Engine>,
}

impl Source {
    pub(crate) fn new(engine: &Arc<Engine>, range: &KeyRange) -> Source {
        Source { pairs: engine.moment().pairs(&keys::data_span(range)), failure: None, _engine: Arc::clone(engine) }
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
    pending: Changes,
    pending_bytes: u64,
    staged: Option<StagedArea>,
}

impl Sink {
    pub(crate) fn new(engine: &Arc<Engine>, range: &KeyRange) -> Sink {
        Sink {
            engine: Arc::clone(engine),
            range: range.clone(),
            incomplete: Vec::new(),
            pending: Changes::default(),
            pending_bytes: 0,
            staged: None,
        }
    }

    fn add(&mut self, key: &[u8], value: &[u8]) -> io::Result<()> {
        if !self.range.contains(key) {
            return Err(invalid("has a key outside its range"));
        }

        self.pending.writes.insert(keys::data_key(key), Some(Slice::new(value)));
        self.pending_bytes += entry_bytes(key, value);
        if self.pending_bytes < STEP_BYTES {
            return Ok(());
        }

        let staged = self.staged.get_or_insert_with(|| self.engine.stage());
        self.engine.write_staged(staged.area, mem::take(&mut self.pending))?;
        self.pending_bytes = 0;

        if self.engine.state().unflushed_bytes() >= UNFLUSHED_BYTES_MAX {
            self.engine.flush()?;
        }
        Ok(())
    }
}

impl PartitionSink for Sink {
    fn write(&mut self, chunk: &[u8]) -> io::Result<()> {
        let mut bytes = mem::take(&mut self.incomplete);

        for part in chunk.chunks(STEP_BYTES as usize) {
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

    fn finish(mut self: Box<Self>, replaced: &KeyRange, records: &[RecordChange]) -> io::Result<()> {
        if !self.incomplete.is_empty() {
            return Err(invalid("ends inside a pair"));
        }

        let mut changes = Changes::default();
        match &self.staged {
            Some(staged) => changes.replaced.push((keys::data_span(replaced), Some(staged.area))),
            None => clear(&self.engine, &mut changes, &mut CommandLog::default(), replaced),
        }

        changes.writes.append(&mut self.pending.writes);
        changes.write_records(records);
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
