//! The format of a backup, version 1.
//!
//! The file starts with [`MAGIC`], and continues with frames: a kind (1 byte), the payload's length (4), the payload, and a CRC32C (4).
//! The checksum also covers the backup's id and the frame's offset, so frames cannot be reordered or taken from another backup. Numbers
//! are little-endian. A range whose copy was abandoned has no `END` frame, and is followed by another copy.

use super::{Backup, BackupError};
use crate::codec::{decode, decode_extended, encode, encode_extended};
use crate::identity::ClusterId;
use crate::range::KeyRange;
use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::io::{self, Read, Seek, SeekFrom, Write};

const MAGIC: &[u8] = b"raftyard cluster backup 1\n";
/// Maximum length of a payload.
const PAYLOAD_BYTES_MAX: usize = 1 << 20;

/// The first frame. Its payload is a [`Header`], and its checksum uses the id 0.
const HEADER: u8 = 1;
/// Starts a snapshot. The payload is its `KeyRange`.
const BEGIN: u8 = 2;
/// A part of the store's snapshot.
const CHUNK: u8 = 3;
const END: u8 = 4;
/// The last frame. Its payload is the application's version (`u64`). The number of checked partitions follows unless it
/// is zero, and version 0.1.4 ignores that number.
const TRAILER: u8 = 5;

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Header {
    pub(super) id: u64,
    pub(super) identity: Option<ClusterId>,
}

pub(super) struct Writer<W> {
    output: W,
    header: Header,
    offset: u64,
    backup: Backup,
    /// The size of the snapshot that is being written.
    range_bytes: u64,
}

pub(super) struct Reader<R> {
    input: R,
    offset: u64,
    pub(super) id: u64,
    pub(super) backup: Backup,
    /// The ranges in ascending order, each with the offset of its first chunk. They cover all keys.
    pub(super) ranges: Vec<(KeyRange, u64)>,
}

impl<W: Write> Writer<W> {
    pub(super) const fn new(output: W, header: Header) -> Writer<W> {
        let backup = Backup {
            identity: header.identity,
            application_version: 0,
            partitions: 0,
            bytes: 0,
            checked_partitions: 0,
        };
        Writer { output, header, offset: 0, backup, range_bytes: 0 }
    }

    pub(super) fn begin_range(&mut self, range: &KeyRange) -> io::Result<()> {
        if self.offset == 0 {
            self.output.write_all(MAGIC)?;
            self.offset = MAGIC.len() as u64;
            self.write_frame(HEADER, &encode(&self.header))?;
        }
        self.range_bytes = 0;
        self.write_frame(BEGIN, &encode(range))
    }

    pub(super) fn write_chunk(&mut self, chunk: &[u8]) -> io::Result<()> {
        self.range_bytes += chunk.len() as u64;
        chunk.chunks(PAYLOAD_BYTES_MAX).try_for_each(|part| self.write_frame(CHUNK, part))
    }

    pub(super) fn end_range(&mut self, is_checked: bool) -> io::Result<()> {
        self.backup.checked_partitions += usize::from(is_checked);
        self.backup.partitions += 1;
        self.backup.bytes += self.range_bytes;
        self.write_frame(END, &[])
    }

    pub(super) fn finish(&mut self, application_version: u64) -> io::Result<Backup> {
        let checked = Some(self.backup.checked_partitions).filter(|checked| *checked > 0);
        self.write_frame(TRAILER, &encode_extended(&application_version, checked))?;
        self.output.flush()?;
        Ok(Backup { application_version, ..self.backup.clone() })
    }

    fn write_frame(&mut self, kind: u8, payload: &[u8]) -> io::Result<()> {
        let mut frame = [&[kind][..], &(payload.len() as u32).to_le_bytes(), payload].concat();
        frame.extend(checksum(if kind == HEADER { 0 } else { self.header.id }, self.offset, &frame).to_le_bytes());
        self.offset += frame.len() as u64;
        self.output.write_all(&frame)
    }
}

impl<R: Read + Seek> Reader<R> {
    /// Reads and checks the whole backup.
    pub(super) fn open(mut input: R) -> Result<Reader<R>, BackupError> {
        let mut magic = Vec::new();
        input.by_ref().take(MAGIC.len() as u64).read_to_end(&mut magic)?;
        if magic != MAGIC {
            return Err(invalid("it is another kind of file, or a newer release has written it"));
        }
        let backup = Backup { identity: None, application_version: 0, partitions: 0, bytes: 0, checked_partitions: 0 };
        let mut reader = Reader { input, offset: MAGIC.len() as u64, id: 0, backup, ranges: Vec::new() };
        let Header { id, identity } = parse(&reader.read_frame()?.1)?;
        (reader.id, reader.backup.identity) = (id, identity);
        let (mut next, mut open) = (Some(Bytes::new()), None::<(KeyRange, u64, u64)>);
        loop {
            match (reader.read_frame()?, open.take()) {
                ((BEGIN, payload), _) => open = Some((parse(&payload)?, reader.offset, 0)),
                ((CHUNK, chunk), Some((range, offset, bytes))) => {
                    open = Some((range, offset, bytes + chunk.len() as u64))
                }
                ((END, _), Some((range, offset, bytes))) if Some(&range.start) == next.as_ref() => {
                    next.clone_from(&range.end);
                    reader.backup.bytes += bytes;
                    reader.ranges.push((range, offset));
                }
                ((TRAILER, payload), None) if next.is_none() => {
                    let (version, checked) = decode_extended(&payload).map_err(undecodable)?;
                    reader.backup.application_version = version;
                    reader.backup.checked_partitions = checked.unwrap_or(0);
                    reader.backup.partitions = reader.ranges.len();
                    return Ok(reader);
                }
                _ => return Err(invalid("its ranges do not cover all keys")),
            }
        }
    }

    pub(super) fn seek(&mut self, offset: u64) -> io::Result<()> {
        self.offset = self.input.seek(SeekFrom::Start(offset))?;
        Ok(())
    }

    /// Returns `None` at the end of a range.
    pub(super) fn read_chunk(&mut self) -> Result<Option<Bytes>, BackupError> {
        let (kind, payload) = self.read_frame()?;
        Ok((kind == CHUNK).then_some(payload))
    }

    fn read_frame(&mut self) -> Result<(u8, Bytes), BackupError> {
        let corrupt = invalid(&format!("it is corrupt at byte {}", self.offset));
        let mut start = [0; 5];
        self.read_exact(&mut start)?;
        let [kind, length @ ..] = start;
        let length = u32::from_le_bytes(length) as usize;
        if length > PAYLOAD_BYTES_MAX {
            return Err(corrupt);
        }
        let (mut frame, mut stored) = ([&start[..], &vec![0; length]].concat(), [0; 4]);
        self.read_exact(&mut frame[start.len()..])?;
        self.read_exact(&mut stored)?;
        if checksum(self.id, self.offset, &frame).to_le_bytes() != stored {
            return Err(corrupt);
        }
        self.offset += (frame.len() + stored.len()) as u64;
        Ok((kind, Bytes::from(frame).slice(start.len()..)))
    }

    fn read_exact(&mut self, buffer: &mut [u8]) -> Result<(), BackupError> {
        self.input.read_exact(buffer).map_err(|error| match error.kind() {
            io::ErrorKind::UnexpectedEof => invalid("it is incomplete"),
            _ => error.into(),
        })
    }
}

fn checksum(id: u64, offset: u64, frame: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c([id, offset].map(u64::to_le_bytes).as_flattened()), frame)
}

fn parse<T: DeserializeOwned>(payload: &[u8]) -> Result<T, BackupError> {
    decode(payload).map_err(undecodable)
}

fn undecodable(_: io::Error) -> BackupError {
    invalid("it has a frame that this release cannot decode")
}

fn invalid(problem: &str) -> BackupError {
    BackupError::Invalid(problem.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Cursor;

    /// A backup of two ranges, of which the second was copied twice.
    fn sample() -> (Vec<u8>, Backup) {
        let mut writer = Writer::new(Vec::new(), Header { id: 7, identity: ClusterId::new(9) });
        let (left, right) =
            (KeyRange { start: "".into(), end: Some("m".into()) }, KeyRange { start: "m".into(), end: None });
        for (range, chunk, is_complete) in [(&left, "one", true), (&right, "abandoned", false), (&right, "two", true)] {
            writer.begin_range(range).unwrap();
            writer.write_chunk(chunk.as_bytes()).unwrap();
            if is_complete {
                writer.end_range(false).unwrap();
            }
        }
        let backup = writer.finish(3).unwrap();
        (writer.output, backup)
    }

    #[test]
    fn an_abandoned_copy_is_skipped_and_the_format_is_stable() {
        let (bytes, backup) = sample();
        assert_eq!((bytes.len(), crc32c::crc32c(&bytes)), (150, 661_626_771));
        let mut reader = Reader::open(Cursor::new(bytes)).unwrap();
        assert_eq!((&reader.backup, backup.partitions, backup.bytes), (&backup, 2, 6));
        reader.seek(reader.ranges[1].1).unwrap();
        assert_eq!([(); 2].map(|()| reader.read_chunk().unwrap()), [Some("two".into()), None]);
    }

    #[test]
    fn every_truncation_and_every_changed_byte_is_detected() {
        let (bytes, _) = sample();
        for position in 0..bytes.len() {
            let mut changed = bytes.clone();
            changed[position] ^= 0x10;
            for damaged in [changed, bytes[..position].to_vec()] {
                assert!(matches!(Reader::open(Cursor::new(damaged)), Err(BackupError::Invalid(_))), "byte {position}");
            }
        }
    }
}
