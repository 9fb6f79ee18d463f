//! The file format of an exported group: a header with the log position, length-prefixed chunks, a length of zero, and
//! the CRC32C of all preceding bytes. Integers are little-endian.

use super::BackupError;
use crate::fs::{private_file, sync_parent};
use crate::{Bytes, LogIndex, LogPosition, Term};
use std::fs::File;
use std::io::{self, BufReader, BufWriter, Read, Write};
use std::path::{Path, PathBuf};

/// The first bytes of the file. The position of the last included entry follows.
const MAGIC: &[u8; 16] = b"raftyard state 1";
const HEAD_BYTES: usize = 32;
/// Bytes that are read and sent at a time.
pub(super) const PIECE_BYTES: usize = 64 << 10;

/// Adds the path to an error.
pub(super) fn failed(path: &Path) -> impl Fn(io::Error) -> BackupError {
    move |error| BackupError::File { path: path.to_owned(), error }
}

/// Writes the chunks that `next` returns. Afterwards `path` is either complete and fsynced, or unchanged.
pub(super) fn write(
    path: &Path,
    position: LogPosition,
    mut next: impl FnMut() -> Result<Option<Bytes>, BackupError>,
) -> Result<(), BackupError> {
    let (unfinished, file) = begin_file(path).map_err(failed(path))?;
    let mut out = Summed::new(BufWriter::new(file));
    let mut copy = || {
        let head = [&MAGIC[..], &position.index.0.to_le_bytes(), &position.term.0.to_le_bytes()].concat();
        out.write(&head).map_err(failed(path))?;
        while let Some(bytes) = next()? {
            for piece in bytes.chunks(PIECE_BYTES) {
                out.write(&(piece.len() as u32).to_le_bytes()).and_then(|()| out.write(piece)).map_err(failed(path))?;
            }
        }
        end_file(&mut out, &unfinished, path).map_err(failed(path))
    };
    copy().inspect_err(|_| drop(std::fs::remove_file(&unfinished)))
}

/// Creates the temporary file for `path`. Its name is unique, because other exports may write to the same path.
fn begin_file(path: &Path) -> io::Result<(PathBuf, File)> {
    // A path without a file name cannot take an extension, so the loop would never end.
    path.file_name().ok_or(io::ErrorKind::InvalidFilename)?;
    let mut number = 1;
    loop {
        let unfinished = path.with_added_extension(format!("{number}.part"));
        match private_file().create_new(true).open(&unfinished) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => number += 1,
            created => return Ok((unfinished, created?)),
        }
    }
}

fn end_file(out: &mut Summed<BufWriter<File>>, unfinished: &Path, path: &Path) -> io::Result<()> {
    out.write(&0u32.to_le_bytes())?;
    out.write(&out.sum.to_le_bytes())?;
    out.inner.flush()?;
    out.inner.get_ref().sync_all()?;
    std::fs::rename(unfinished, path)?;
    sync_parent(path)
}

/// Verifies a whole file, and returns its position and its checksum.
pub(super) fn check(path: &Path) -> Result<(LogPosition, u32), BackupError> {
    let mut pieces = Pieces::open(path)?;
    while pieces.next()?.is_some() {}
    Ok((pieces.position, pieces.checksum))
}

/// Reads the chunks of an exported file.
pub(super) struct Pieces<'a> {
    path: &'a Path,
    file: Summed<BufReader<File>>,
    pub(super) position: LogPosition,
    /// The checksum of the whole file, once its end has been read.
    pub(super) checksum: u32,
}

impl Pieces<'_> {
    pub(super) fn open(path: &Path) -> Result<Pieces<'_>, BackupError> {
        let file = File::open(path).map_err(failed(path))?;
        let mut pieces =
            Pieces { path, file: Summed::new(BufReader::new(file)), position: LogPosition::default(), checksum: 0 };
        let head: [u8; HEAD_BYTES] = pieces.take()?;
        let (magic, numbers) = head.split_at(MAGIC.len());
        let number = |at: usize| u64::from_le_bytes(numbers[at..at + 8].try_into().expect("8 bytes"));
        pieces.position = LogPosition { index: LogIndex(number(0)), term: Term(number(8)) };
        if magic != MAGIC || pieces.position.index.0 == 0 || pieces.position.term.0 == 0 {
            return Err(pieces.damaged());
        }
        Ok(pieces)
    }

    /// Returns the next chunk, or `None` at the end of a file whose checksum matches.
    pub(super) fn next(&mut self) -> Result<Option<Bytes>, BackupError> {
        let len = u32::from_le_bytes(self.take()?) as usize;
        if len > PIECE_BYTES {
            return Err(self.damaged());
        }
        if len > 0 {
            let mut piece = vec![0; len];
            self.read(&mut piece)?;
            return Ok(Some(piece.into()));
        }
        self.checksum = self.file.sum;
        if u32::from_le_bytes(self.take()?) == self.checksum { Ok(None) } else { Err(self.damaged()) }
    }

    fn take<const N: usize>(&mut self) -> Result<[u8; N], BackupError> {
        let mut bytes = [0; N];
        self.read(&mut bytes)?;
        Ok(bytes)
    }

    fn read(&mut self, bytes: &mut [u8]) -> Result<(), BackupError> {
        self.file.read(bytes).map_err(|error| match error.kind() {
            io::ErrorKind::UnexpectedEof => self.damaged(),
            _ => BackupError::File { path: self.path.to_owned(), error },
        })
    }

    fn damaged(&self) -> BackupError {
        BackupError::Damaged { path: self.path.to_owned() }
    }
}

/// A file, and the checksum of the bytes that were read or written so far.
struct Summed<F> {
    inner: F,
    sum: u32,
}

impl<F> Summed<F> {
    const fn new(inner: F) -> Summed<F> {
        Summed { inner, sum: 0 }
    }
}

impl<F: Write> Summed<F> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.sum = crc32c::crc32c_append(self.sum, bytes);
        self.inner.write_all(bytes)
    }
}

impl<F: Read> Summed<F> {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<()> {
        self.inner.read_exact(bytes)?;
        self.sum = crc32c::crc32c_append(self.sum, bytes);
        Ok(())
    }
}
