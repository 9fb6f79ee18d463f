//! One of the two files of the journal: a header, and one *frame* for each sync.
//!
//! The header has the file's epoch, and records how far the file was synced. That distinguishes corruption from a torn
//! last frame. A frame has the length and the checksum of its heads, then the heads, and then the bodies.

use super::Epoch;
use super::record::Record;
use crate::encoding::take_number;
use crate::error::{classify, corrupt};
use std::fs::File;
use std::io::{self, BufWriter, Seek, SeekFrom, Write};
use std::os::unix::fs::FileExt;
use std::path::Path;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

pub(super) const HEADER_BYTES: u64 = 4096;
const PREFIX_BYTES: u64 = 2 * size_of::<u64>() as u64;
const WRITE_BYTES: usize = 256 << 10;

pub(super) struct JournalFile {
    file: File,
    pub(super) epoch: Epoch,
    /// The end of the frames that are known to be durable.
    pub(super) end: u64,
    length_at_open: u64,
}

impl JournalFile {
    pub(super) fn create(path: &Path, epoch: Epoch) -> io::Result<JournalFile> {
        let file = JournalFile { file: File::create(path)?, epoch, end: HEADER_BYTES, length_at_open: 0 };

        file.write_header()?;
        file.file.sync_all()?;
        Ok(file)
    }

    pub(super) fn open(path: &Path) -> io::Result<JournalFile> {
        let file = File::options().read(true).write(true).open(path).map_err(classify)?;

        let mut header = [0; 3 * size_of::<u64>()];
        file.read_exact_at(&mut header, 0).map_err(classify)?;
        let [epoch, end, checksum] = std::array::from_fn(|index| take_number(&mut &header[8 * index..]).unwrap_or(0));
        if checksum != xxh3_64(&header[..16]) {
            return Err(corrupt("the header of the journal has a wrong checksum"));
        }

        Ok(JournalFile { length_at_open: file.metadata()?.len(), file, epoch, end })
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.end == HEADER_BYTES
    }

    /// Returns the heads of the frame at `start`, and the position of its bodies, unless they are invalid.
    pub(super) fn read_heads(&self, start: u64) -> io::Result<Option<(Vec<u8>, u64)>> {
        let prefix = self.read(start, PREFIX_BYTES)?;
        let mut prefix = &prefix[..];
        let Some((length, checksum)) = take_number(&mut prefix).zip(take_number(&mut prefix)) else { return Ok(None) };

        let heads = self.read(start + PREFIX_BYTES, length)?;
        let is_valid = !heads.is_empty() && self.checksum(&heads, start) == checksum;
        Ok(is_valid.then_some((heads, start + PREFIX_BYTES + length)))
    }

    /// Returns no bytes if the file is too short.
    pub(super) fn read(&self, start: u64, length: u64) -> io::Result<Vec<u8>> {
        let is_present = start.checked_add(length).is_some_and(|end| end <= self.length_at_open);

        let mut bytes = vec![0; if is_present { length as usize } else { 0 }];
        self.file.read_exact_at(&mut bytes, start).map_err(classify)?;
        Ok(bytes)
    }

    /// Makes the frames up to `end` durable, and discards the torn frame that may follow.
    pub(super) fn resume_at(&mut self, end: u64) -> io::Result<()> {
        // A killed process may not have synced its last frame. After a failed fsync, the kernel even treats that frame
        // as written, so another fsync alone would prove nothing.
        let unproven = self.read(self.end, end - self.end)?;
        self.file.write_all_at(&unproven, self.end)?;
        self.file.set_len(end)?;

        self.sync(end)
    }

    /// Writes a frame, and returns its end and the length of its heads.
    pub(super) fn write_frame(&self, records: &[Record]) -> io::Result<(u64, u64)> {
        // An incomplete frame may have taken the rest of the disk, which a Raft log may share.
        self.try_write_frame(records).inspect_err(|_| drop(self.file.set_len(self.end)))
    }

    fn try_write_frame(&self, records: &[Record]) -> io::Result<(u64, u64)> {
        let mut heads = Vec::new();
        let bodies: Vec<_> = records.iter().map(|record| record.encode(&mut heads)).collect();
        let prefix = [heads.len() as u64, self.checksum(&heads, self.end)].map(u64::to_le_bytes);

        let mut output = BufWriter::with_capacity(WRITE_BYTES, &self.file);
        output.seek(SeekFrom::Start(self.end))?;
        for part in [prefix.as_flattened(), &heads].into_iter().chain(bodies.iter().map(AsRef::as_ref)) {
            output.write_all(part)?;
        }
        output.flush()?;

        Ok((output.stream_position()?, heads.len() as u64))
    }

    /// Makes the frames up to `end` durable.
    pub(super) fn sync(&mut self, end: u64) -> io::Result<()> {
        self.file.sync_data()?;
        self.end = end;

        // The header must not reach the disk before the frame. It may lag behind, so it needs no fsync and may fail.
        let _ = self.write_header();
        Ok(())
    }

    /// Makes the header durable, because no later fsync of this file will.
    pub(super) fn seal(&self) -> io::Result<()> {
        self.write_header()?;
        self.file.sync_data()
    }

    /// Discards all frames.
    pub(super) fn restart(&mut self, epoch: Epoch) -> io::Result<()> {
        self.epoch = epoch;
        self.end = HEADER_BYTES;
        self.seal()?;

        // The old frames are invalid in the new epoch, so they may stay.
        let _ = self.file.set_len(HEADER_BYTES);
        Ok(())
    }

    fn write_header(&self) -> io::Result<()> {
        let numbers = [self.epoch, self.end].map(u64::to_le_bytes);
        let checksum = xxh3_64(numbers.as_flattened()).to_le_bytes();

        self.file.write_all_at(&[numbers.as_flattened(), &checksum].concat(), 0)
    }

    /// A frame is valid only in its own epoch and at its own position.
    fn checksum(&self, heads: &[u8], start: u64) -> u64 {
        xxh3_64_with_seed(heads, self.epoch.rotate_left(40) ^ start)
    }
}
