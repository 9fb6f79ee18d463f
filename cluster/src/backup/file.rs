//! The format of a backup. A writer only appends, and a reader also seeks.
//!
//! The file starts with a line that has its version, and continues with frames: a tag (1 byte), the payload's length
//! (4), the payload, and a CRC32C (4). The checksum also covers the backup's id and the frame's offset, so frames
//! cannot be reordered or taken from another backup. Numbers are little-endian.
//!
//! The low four bits of a tag are the frame's kind, and the high four bits are its *slot*. Each slot has one snapshot
//! at a time, and the frames of different slots are interleaved. A snapshot that was abandoned has no `END` frame.
//! Version 1 uses only slot 0, and has its ranges in ascending order.

use super::{Backup, BackupError, Consistency};
use crate::codec::{decode, decode_extended, encode, encode_extended};
use crate::controller::WINDOW_CHUNKS;
use crate::erased::OrderedMap;
use crate::identity::ClusterId;
use crate::range::KeyRange;
use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::io::{self, Read, Seek, SeekFrom, Write};

const MAGIC_1: &[u8] = b"raftyard cluster backup 1\n";
const MAGIC_2: &[u8] = b"raftyard cluster backup 2\n";
/// Maximum length of a payload.
const PAYLOAD_BYTES_MAX: usize = 1 << 20;
/// The lengths of the parts before and after a payload.
const PREFIX_BYTES: usize = 5;
const CHECKSUM_BYTES: usize = 4;
/// One step of a scan reads about this much.
const SCAN_STEP_BYTES: u64 = 4 << 20;

/// The first frame. Its payload is a [`Header`], and its checksum uses the id 0.
const HEADER: u8 = 1;
/// Starts a snapshot. The payload is its `KeyRange`.
const BEGIN: u8 = 2;
/// A part of the store's snapshot.
const CHUNK: u8 = 3;
/// Ends a snapshot. The payload is [`CHECKED`] if a second replica has confirmed the snapshot, and is otherwise empty.
const END: u8 = 4;
/// The last frame. Its payload is the application's version (`u64`), the number of checked partitions, the highest
/// generation (`u64`), and the code of the [`Consistency`]. Zeroes at the end are omitted, and earlier releases ignore
/// the numbers that they do not know.
const TRAILER: u8 = 5;

const CHECKED: &[u8] = &[1];

#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(super) struct Header {
    pub(super) id: u64,
    pub(super) identity: Option<ClusterId>,
    /// Whether the file has version 2.
    #[serde(skip)]
    pub(super) is_interleaved: bool,
}

/// The snapshot of one range.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Part {
    pub(super) range: KeyRange,
    pub(super) bytes: u64,
    is_checked: bool,
    slot: u8,
    /// The offset after the `BEGIN` frame.
    offset: u64,
}

/// The snapshots in the part of a file that was written or scanned.
#[derive(Debug, Default)]
pub(super) struct Contents {
    pub(super) header: Header,
    /// The complete snapshots, by their first keys.
    pub(super) parts: OrderedMap<Bytes, Part>,
    /// The offset after the last complete snapshot. A writer can continue there.
    pub(super) length: u64,
    /// The highest generation of the cluster when the backup was complete, or zero if it is unknown.
    pub(super) generation: u64,
    /// It is known only when the backup is complete.
    pub(super) consistency: Consistency,
    open: OrderedMap<u8, Part>,
}

pub(super) struct Writer<W> {
    output: W,
    offset: u64,
    contents: Contents,
}

pub(super) struct Reader<R> {
    input: R,
    pub(super) offset: u64,
    id: u64,
    pub(super) contents: Contents,
}

/// A position in a snapshot.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct Cursor {
    slot: u8,
    offset: u64,
    pub(super) remaining_bytes: u64,
}

/// Consecutive chunks of a snapshot, and the position after them.
#[derive(Serialize, Deserialize)]
pub(super) struct Window {
    pub(super) chunks: Vec<Bytes>,
    pub(super) next: Cursor,
}

impl Part {
    pub(super) const fn start(&self) -> Cursor {
        Cursor { slot: self.slot, offset: self.offset, remaining_bytes: self.bytes }
    }
}

impl Contents {
    pub(super) fn new(header: Header) -> Contents {
        Contents { header, ..Contents::default() }
    }

    /// Identifies the backup in the manifest. Copies of a partial file share their header, but may have been completed
    /// with different ranges. A file of version 1 keeps the id under which release 0.1.4 may have begun its restore.
    pub(super) fn restore_id(&self) -> u64 {
        if !self.header.is_interleaved {
            return self.header.id;
        }

        let layout: Vec<_> = self.parts.values().map(|part| (&part.range, part.bytes)).collect();
        xxhash_rust::xxh3::xxh3_64_with_seed(&encode(&layout), self.header.id)
    }

    /// The ranges that have no complete snapshot, in ascending order.
    pub(super) fn gaps(&self) -> Vec<KeyRange> {
        gaps_between(self.parts.values().map(|part| &part.range))
    }

    /// Adds a frame of a snapshot. `end` is the offset after that frame.
    fn add_frame(&mut self, tag: u8, payload: &[u8], end: u64) -> Result<(), BackupError> {
        let slot = tag >> 4;

        match (tag & 0xf, self.open.remove(&slot)) {
            (BEGIN, _) => {
                self.open.insert(slot, Part { range: parse(payload)?, bytes: 0, is_checked: false, slot, offset: end });
            }
            (CHUNK, Some(part)) => {
                self.open.insert(slot, Part { bytes: part.bytes + payload.len() as u64, ..part });
            }
            (END, Some(part)) => self.add_part(Part { is_checked: payload == CHECKED, ..part }, end)?,
            _ => return Err(uncovered()),
        }
        Ok(())
    }

    /// Adds a complete snapshot, after which a writer can continue at the offset `end`.
    pub(super) fn add_part(&mut self, part: Part, end: u64) -> Result<(), BackupError> {
        if !self.lacks(&part.range) {
            return Err(uncovered());
        }

        self.parts.insert(part.range.start.clone(), part);
        self.length = end;
        Ok(())
    }

    fn lacks(&self, range: &KeyRange) -> bool {
        let before = self.parts.range(..range.start.clone()).next_back();
        let after = self.parts.range(range.start.clone()..).next();

        !range.is_empty() && before.into_iter().chain(after).all(|(_, part)| !part.range.overlaps(range))
    }

    pub(super) fn describe(&self, application_version: u64, checked_partitions: usize) -> Result<Backup, BackupError> {
        if !self.gaps().is_empty() {
            return Err(uncovered());
        }

        Ok(Backup {
            identity: self.header.identity,
            application_version,
            partitions: self.parts.len(),
            bytes: self.parts.values().map(|part| part.bytes).sum(),
            checked_partitions,
            consistency: self.consistency,
        })
    }
}

impl<W: Write> Writer<W> {
    /// `output` must already have the first `contents.length` bytes of the backup.
    pub(super) const fn new(output: W, contents: Contents) -> Writer<W> {
        Writer { output, offset: contents.length, contents }
    }

    pub(super) fn begin_range(&mut self, slot: u8, range: &KeyRange) -> Result<(), BackupError> {
        if self.offset == 0 {
            let magic = if self.contents.header.is_interleaved { MAGIC_2 } else { MAGIC_1 };
            self.output.write_all(magic)?;
            self.offset = magic.len() as u64;
            self.write_frame(HEADER, &encode(&self.contents.header))?;
        }
        self.add_frame(tag(slot, BEGIN), &encode(range))
    }

    pub(super) fn write_chunk(&mut self, slot: u8, chunk: &[u8]) -> Result<(), BackupError> {
        chunk.chunks(PAYLOAD_BYTES_MAX).try_for_each(|payload| self.add_frame(tag(slot, CHUNK), payload))
    }

    pub(super) fn end_range(&mut self, slot: u8, is_checked: bool) -> Result<(), BackupError> {
        self.add_frame(tag(slot, END), if is_checked { CHECKED } else { &[] })
    }

    pub(super) fn finish(
        &mut self,
        application_version: u64,
        generation: u64,
        consistency: Consistency,
    ) -> Result<Backup, BackupError> {
        self.contents.consistency = consistency;
        let checked = self.contents.parts.values().filter(|part| part.is_checked).count();
        let backup = self.contents.describe(application_version, checked)?;

        let trailer = match (generation, consistency.code()) {
            (0, 0) => encode_extended(&application_version, (checked > 0).then_some(checked)),
            (_, 0) => encode(&(application_version, checked, generation)),
            (_, code) => encode(&(application_version, checked, generation, code)),
        };
        self.write_frame(TRAILER, &trailer)?;
        self.output.flush()?;
        Ok(backup)
    }

    fn add_frame(&mut self, tag: u8, payload: &[u8]) -> Result<(), BackupError> {
        self.write_frame(tag, payload)?;
        self.contents.add_frame(tag, payload, self.offset)
    }

    fn write_frame(&mut self, tag: u8, payload: &[u8]) -> io::Result<()> {
        let id = if tag == HEADER { 0 } else { self.contents.header.id };
        let prefix = prefix(tag, payload);
        let frame = [&prefix, payload, &checksum(id, self.offset, prefix, payload)].concat();

        self.offset += frame.len() as u64;
        self.output.write_all(&frame)
    }
}

impl<R: Read + Seek> Reader<R> {
    pub(super) fn new(input: R) -> Reader<R> {
        Reader { input, offset: 0, id: 0, contents: Contents::default() }
    }

    /// Reads and checks the whole backup.
    pub(super) fn scan(&mut self) -> Result<Backup, BackupError> {
        loop {
            if let Some(backup) = self.scan_step()? {
                return Ok(backup);
            }
        }
    }

    /// Checks the next frames, and adds them to the contents. Returns the description after the last frame.
    pub(super) fn scan_step(&mut self) -> Result<Option<Backup>, BackupError> {
        if self.offset == 0 {
            self.read_header()?;
        }

        let end = self.offset + SCAN_STEP_BYTES;
        while self.offset < end {
            let (tag, length) = self.read_prefix()?;
            let payload = self.read_payload(tag, length)?;
            if tag == TRAILER {
                let (version, checked) = decode_extended(&payload).map_err(undecodable)?;
                self.contents.generation = decode::<(u64, usize, u64)>(&payload).map_or(0, |(_, _, last)| last);

                let code = decode::<(u64, usize, u64, usize)>(&payload).map_or(0, |(.., last)| last);
                self.contents.consistency = Consistency::from_code(code);
                return self.contents.describe(version, checked.unwrap_or(0)).map(Some);
            }
            self.contents.add_frame(tag, &payload, self.offset)?;
        }
        Ok(None)
    }

    /// Returns about one window of chunks of at most `bytes_max` each. There are none at the end of the snapshot.
    pub(super) fn read_window(&mut self, mut cursor: Cursor, bytes_max: usize) -> Result<Window, BackupError> {
        let mut chunks = Vec::new();

        while (chunks.len() as u64) < WINDOW_CHUNKS
            && let Some(stored) = self.read_chunk(&mut cursor)?
        {
            chunks.extend(stored.chunks(bytes_max).map(|chunk| stored.slice_ref(chunk)));
        }
        Ok(Window { chunks, next: cursor })
    }

    /// Returns `None` at the end of the snapshot.
    pub(super) fn read_chunk(&mut self, cursor: &mut Cursor) -> Result<Option<Bytes>, BackupError> {
        while cursor.remaining_bytes > 0 {
            if self.offset != cursor.offset {
                self.offset = self.input.seek(SeekFrom::Start(cursor.offset))?;
            }

            let (found, length) = self.read_prefix()?;
            cursor.offset += (PREFIX_BYTES + length + CHECKSUM_BYTES) as u64;
            if found >> 4 != cursor.slot {
                self.offset += PREFIX_BYTES as u64;
                continue;
            }

            // The skipped frames are not checked again, but a missing chunk shows in the length.
            let remaining = cursor.remaining_bytes.checked_sub(length as u64);
            let remaining = remaining.filter(|_| found == tag(cursor.slot, CHUNK));
            cursor.remaining_bytes = remaining.ok_or_else(|| self.corrupt())?;
            return self.read_payload(found, length).map(Some);
        }
        Ok(None)
    }

    fn read_header(&mut self) -> Result<(), BackupError> {
        let mut magic = Vec::new();
        self.offset = self.input.by_ref().take(MAGIC_1.len() as u64).read_to_end(&mut magic)? as u64;
        if magic != MAGIC_1 && magic != MAGIC_2 {
            return Err(invalid("it is another kind of file, or a newer release has written it"));
        }

        let (tag, length) = self.read_prefix()?;
        let header: Header = parse(&self.read_payload(tag, length)?)?;
        self.id = header.id;
        self.contents.header = Header { is_interleaved: magic == MAGIC_2, ..header };
        Ok(())
    }

    /// Returns a frame's tag, and the length of its payload.
    fn read_prefix(&mut self) -> Result<(u8, usize), BackupError> {
        let mut prefix = [0; PREFIX_BYTES];
        self.read_exact(&mut prefix)?;

        let [tag, length @ ..] = prefix;
        let length = u32::from_le_bytes(length) as usize;
        if length > PAYLOAD_BYTES_MAX { Err(self.corrupt()) } else { Ok((tag, length)) }
    }

    fn read_payload(&mut self, tag: u8, length: usize) -> Result<Bytes, BackupError> {
        let mut payload = vec![0; length + CHECKSUM_BYTES];
        self.read_exact(&mut payload)?;

        let stored = payload.split_off(length);
        if stored != checksum(self.id, self.offset, prefix(tag, &payload), &payload) {
            return Err(self.corrupt());
        }

        self.offset += (PREFIX_BYTES + length + CHECKSUM_BYTES) as u64;
        Ok(payload.into())
    }

    fn read_exact(&mut self, buffer: &mut [u8]) -> Result<(), BackupError> {
        self.input.read_exact(buffer).map_err(|error| match error.kind() {
            io::ErrorKind::UnexpectedEof => invalid("it is incomplete"),
            _ => error.into(),
        })
    }

    fn corrupt(&self) -> BackupError {
        invalid(&format!("it is corrupt at byte {}", self.offset))
    }
}

/// Returns the keys outside of `ranges`, which must be ascending and must not overlap.
pub(super) fn gaps_between<'a>(ranges: impl Iterator<Item = &'a KeyRange> + Clone) -> Vec<KeyRange> {
    let ends = ranges.clone().map(|range| range.end.clone());
    let starts = ranges.map(|range| Some(range.start.clone())).chain([None]);
    let between = std::iter::once(Some(Bytes::new())).chain(ends).zip(starts);

    between.filter_map(|(start, end)| KeyRange { start: start?, end }.non_empty()).collect()
}

const fn tag(slot: u8, kind: u8) -> u8 {
    (slot << 4) | kind
}

fn prefix(tag: u8, payload: &[u8]) -> [u8; PREFIX_BYTES] {
    let mut prefix = [tag; PREFIX_BYTES];
    prefix[1..].copy_from_slice(&(payload.len() as u32).to_le_bytes());
    prefix
}

fn checksum(id: u64, offset: u64, prefix: [u8; PREFIX_BYTES], payload: &[u8]) -> [u8; CHECKSUM_BYTES] {
    let covered = [&id.to_le_bytes()[..], &offset.to_le_bytes(), &prefix, payload];
    covered.into_iter().fold(0, crc32c::crc32c_append).to_le_bytes()
}

fn parse<T: DeserializeOwned>(payload: &[u8]) -> Result<T, BackupError> {
    decode(payload).map_err(undecodable)
}

fn undecodable(_: io::Error) -> BackupError {
    invalid("it has a frame that this release cannot decode")
}

fn uncovered() -> BackupError {
    invalid("its ranges do not cover all keys")
}

fn invalid(problem: &str) -> BackupError {
    BackupError::Invalid(problem.to_owned())
}

#[cfg(test)]
mod tests;
