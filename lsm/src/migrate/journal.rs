//! The journal of format 1. It has the synced writes that are in no table, in one frame for each sync.
//!
//! Its *epoch* is the sequence number of the latest layout in the tables. The header records how far the epoch was
//! synced, which distinguishes corruption from a torn last frame.

use super::Area;
use super::layout::Layout;
use crate::encoding::{put_number, take_number};
use crate::error::{classify, corrupt};
use crate::journal::{Operation, Record};
use crate::keys::Entry;
use lsm_tree::{SeqNo, Slice};
use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::FileExt;
use std::path::Path;
use xxhash_rust::xxh3::xxh3_64_with_seed;

pub(super) const NAME: &str = "journal";
const HEADER_BYTES: usize = 4096;
const FILE_BYTES_MAX: usize = 8 << 20;
/// The length that stands for a deletion.
const TOMBSTONE: u64 = u64::MAX;

pub(crate) struct OldJournal {
    file: File,
    epoch: SeqNo,
    /// The position of the next frame.
    end: usize,
    layout: Layout,
    last_seqno: SeqNo,
}

impl OldJournal {
    pub(super) fn is_used(directory: &Path) -> bool {
        directory.join(NAME).metadata().is_ok_and(|metadata| metadata.len() > HEADER_BYTES as u64)
    }

    /// Returns the journal, and the visible writes that follow the tables. The other arguments come from the tables.
    pub(super) fn open(
        directory: &Path,
        epoch: SeqNo,
        mut layout: Layout,
        last_seqno: Option<SeqNo>,
    ) -> io::Result<(OldJournal, Vec<Entry>)> {
        let file = File::options().read(true).write(true).open(directory.join(NAME)).map_err(classify)?;
        // A killed process may not have synced its last frame.
        file.sync_data()?;

        let mut bytes = Vec::new();
        (&file).take(FILE_BYTES_MAX as u64).read_to_end(&mut bytes)?;

        let invalid = || corrupt("the journal is corrupt, or is newer than the tables");
        let (entries, end) = decode(&bytes, epoch).ok_or_else(invalid)?;
        let last_seqno = entries.iter().map(|(seqno, _)| *seqno).chain(last_seqno).max().unwrap_or(Area::FIRST.0);

        let layouts = Area::LAYOUTS.all_keys();
        if let Some((_, (_, value))) = entries.iter().rfind(|(_, (key, _))| layouts.contains(key)) {
            layout = value.as_deref().and_then(Layout::decode).ok_or_else(invalid)?;
        }

        let visible = entries.into_iter().filter_map(|(_, (stored, value))| {
            let key = Area::strip(&stored);
            (layout.stored_key(&key)? == stored).then_some((key, value))
        });
        let writes = visible.collect();

        Ok((OldJournal { file, epoch, end, layout, last_seqno }, writes))
    }

    pub(super) const fn layout(&self) -> &Layout {
        &self.layout
    }

    /// Returns whether the records are durable. Otherwise, the store must be converted, and this journal must not be
    /// used again. It has no space for many writes, and cannot express the deletion of a large range.
    pub(crate) fn append(&mut self, records: &[Record]) -> bool {
        self.encode(records).is_some_and(|payload| payload.is_empty() || self.write_frame(&payload).is_ok())
    }

    fn encode(&mut self, records: &[Record]) -> Option<Vec<u8>> {
        let mut payload = Vec::new();

        for record in records {
            let mut operations = record.operations()?;

            while !operations.is_empty() {
                let Operation::Write((key, value)) = Operation::take(&mut operations)? else { return None };
                self.put_entry(&mut payload, &self.layout.stored_key(&key)?, value.as_deref());
            }
        }

        // Release 0.1.5 expects a layout in any store that has data.
        if !payload.is_empty() && self.epoch == 0 && self.end == HEADER_BYTES {
            return None;
        }
        Some(payload)
    }

    fn put_entry(&mut self, payload: &mut Vec<u8>, key: &[u8], value: Option<&[u8]>) {
        self.last_seqno += 1;

        for number in [self.last_seqno, key.len() as u64, value.map_or(TOMBSTONE, |value| value.len() as u64)] {
            put_number(payload, number);
        }
        payload.extend_from_slice(key);
        payload.extend_from_slice(value.unwrap_or_default());
    }

    fn write_frame(&mut self, payload: &[u8]) -> io::Result<()> {
        let appended = frame(payload, self.epoch);
        let end = self.end + appended.len();
        if end > FILE_BYTES_MAX {
            return Err(io::ErrorKind::FileTooLarge.into());
        }

        self.file.write_all_at(&appended, self.end as u64)?;
        self.file.sync_data()?;
        self.end = end;

        // The header must not reach the disk before the frame. It may lag behind, so it needs no fsync.
        let numbers = [self.epoch, end as u64].map(u64::to_le_bytes);
        self.file.write_all_at(&frame(numbers.as_flattened(), 0), 0)
    }
}

/// The checksum depends on the epoch, so the frames of earlier epochs are invalid.
fn frame(payload: &[u8], epoch: SeqNo) -> Vec<u8> {
    let numbers = [payload.len() as u64, xxh3_64_with_seed(payload, epoch)].map(u64::to_le_bytes);
    [numbers.as_flattened(), payload].concat()
}

/// Returns the entries of the valid frames and the end of those frames, unless a synced frame is missing.
fn decode(file: &[u8], epoch: SeqNo) -> Option<(Vec<(SeqNo, Entry)>, usize)> {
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

fn take_entry(bytes: &mut &[u8]) -> Option<(SeqNo, Entry)> {
    let seqno = take_number(bytes)?;
    let key_length = take_number(bytes)?;
    let value_length = take_number(bytes)?;
    let key = bytes.split_off(..key_length as usize).filter(|key| key.len() > size_of::<Area>())?;

    let value = match value_length {
        TOMBSTONE => None,
        length => Some(Slice::new(bytes.split_off(..length as usize)?)),
    };
    Some((seqno, (Slice::new(key), value)))
}
