//! Makes a few writes durable with one fsync, where a flush would need seven. A split waits for such a sync.
//!
//! Only a sync writes to the journal, and appends one frame. A flush makes all frames obsolete, and starts a new
//! *epoch*. The header records how far the epoch was synced, which distinguishes corruption from a torn last frame.

use crate::error::classify;
use lsm_tree::{InternalValue, SeqNo, ValueType};
use raftyard_cluster::StoreErrorKind;
use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::FileExt;
use std::path::Path;
use xxhash_rust::xxh3::xxh3_64_with_seed;

const NAME: &str = "journal";
const HEADER_BYTES: usize = 4096;
/// A sync that would exceed one of these limits flushes instead.
const FRAME_BYTES_MAX: usize = 1 << 20;
const FILE_BYTES_MAX: usize = 8 << 20;
/// The length that stands for a deletion.
const TOMBSTONE: u64 = u64::MAX;

/// The encoded writes since the last sync or flush.
#[derive(Default)]
pub(crate) struct Unsynced {
    bytes: Vec<u8>,
    is_too_large: bool,
}

impl Unsynced {
    pub(crate) fn push(&mut self, InternalValue { key, value }: &InternalValue) {
        self.is_too_large |= self.bytes.len() + key.user_key.len() + value.len() > FRAME_BYTES_MAX;
        if self.is_too_large {
            return;
        }

        let value_length = if key.is_tombstone() { TOMBSTONE } else { value.len() as u64 };
        let numbers = [key.seqno, key.user_key.len() as u64, value_length].map(u64::to_le_bytes);
        for part in [numbers.as_flattened(), &key.user_key, value] {
            self.bytes.extend_from_slice(part);
        }
    }
}

pub(crate) struct Journal {
    file: File,
    /// The sequence number of the latest layout in the tables.
    epoch: SeqNo,
    /// The position of the next frame, or `None` if an earlier write is neither in the journal nor in the tables.
    end: Option<usize>,
}

impl Journal {
    pub(crate) fn create(tree: &Path) -> io::Result<()> {
        let journal = Journal { file: File::create(tree.join(NAME))?, epoch: 0, end: None };

        journal.write_header(HEADER_BYTES)?;
        journal.file.sync_all()
    }

    pub(crate) fn is_used(tree: &Path) -> bool {
        tree.join(NAME).metadata().is_ok_and(|metadata| metadata.len() > HEADER_BYTES as u64)
    }

    /// Returns the journal, and the writes that follow the tables.
    pub(crate) fn open(tree: &Path, epoch: SeqNo) -> io::Result<(Journal, Vec<InternalValue>)> {
        let file = File::options().read(true).write(true).open(tree.join(NAME)).map_err(classify)?;
        // A killed process may not have synced its last frame.
        file.sync_data()?;

        let mut bytes = Vec::new();
        (&file).take(FILE_BYTES_MAX as u64).read_to_end(&mut bytes)?;

        let corrupt = || StoreErrorKind::Corrupt.error("the journal is corrupt, or is newer than the tables");
        let (entries, end) = decode(&bytes, epoch).ok_or_else(corrupt)?;

        // If this fails, the header only lags behind, as it does after a crash.
        let journal = Journal { file, epoch, end: Some(end) };
        let _ = journal.write_header(end);
        Ok((journal, entries))
    }

    /// Returns whether the writes are durable. Otherwise, only a flush can make them and later writes durable.
    pub(crate) fn append(&mut self, unsynced: &Unsynced) -> bool {
        let start = self.end.filter(|_| !unsynced.is_too_large);

        self.end = start.and_then(|start| self.write_frame(start, &unsynced.bytes).ok());
        self.end.is_some()
    }

    pub(crate) const fn suspend(&mut self) {
        self.end = None;
    }

    pub(crate) const fn restart(&mut self, epoch: SeqNo) {
        self.epoch = epoch;
        self.end = Some(HEADER_BYTES);
    }

    fn write_frame(&self, start: usize, payload: &[u8]) -> io::Result<usize> {
        if payload.is_empty() {
            return Ok(start);
        }

        let frame = frame(payload, self.epoch);
        let end = start + frame.len();
        if end > FILE_BYTES_MAX {
            return Err(io::ErrorKind::FileTooLarge.into());
        }

        self.file.write_all_at(&frame, start as u64)?;
        self.file.sync_data()?;

        // The header must not reach the disk before the frame. It may lag behind, so it needs no fsync.
        self.write_header(end)?;
        Ok(end)
    }

    fn write_header(&self, synced_end: usize) -> io::Result<()> {
        let numbers = [self.epoch, synced_end as u64].map(u64::to_le_bytes);
        self.file.write_all_at(&frame(numbers.as_flattened(), 0), 0)
    }
}

/// The checksum depends on the epoch, so the frames of earlier epochs are invalid.
fn frame(payload: &[u8], epoch: SeqNo) -> Vec<u8> {
    let numbers = [payload.len() as u64, xxh3_64_with_seed(payload, epoch)].map(u64::to_le_bytes);
    [numbers.as_flattened(), payload].concat()
}

/// Returns the entries of the valid frames and the end of those frames, unless a synced frame is missing.
fn decode(file: &[u8], epoch: SeqNo) -> Option<(Vec<InternalValue>, usize)> {
    let mut header = take_frame(&mut &*file, 0)?;
    let synced = (take_number(&mut header)?, take_number(&mut header)?);

    let mut entries = Vec::new();
    let mut end = HEADER_BYTES;
    let mut rest = file.get(end..).unwrap_or_default();
    while let Some(mut payload) = take_frame(&mut rest, epoch) {
        while !payload.is_empty() {
            entries.push(take_entry(&mut payload)?);
        }
        end = file.len() - rest.len();
    }

    ((epoch, end as u64) >= synced).then_some((entries, end))
}

fn take_frame<'a>(bytes: &mut &'a [u8], epoch: SeqNo) -> Option<&'a [u8]> {
    let length = take_number(bytes)?;
    let checksum = take_number(bytes)?;

    bytes.split_off(..length as usize).filter(|payload| xxh3_64_with_seed(payload, epoch) == checksum)
}

fn take_entry(bytes: &mut &[u8]) -> Option<InternalValue> {
    let seqno = take_number(bytes)?;
    let key_length = take_number(bytes)?;
    let value_length = take_number(bytes)?;
    let key = bytes.split_off(..key_length as usize)?;

    Some(match value_length {
        TOMBSTONE => InternalValue::new_tombstone(key, seqno),
        length => InternalValue::from_components(key, bytes.split_off(..length as usize)?, seqno, ValueType::Value),
    })
}

fn take_number(bytes: &mut &[u8]) -> Option<u64> {
    Some(u64::from_le_bytes(*bytes.split_off(..size_of::<u64>())?.first_chunk()?))
}
