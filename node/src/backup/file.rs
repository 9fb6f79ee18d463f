//! The file format of an exported group: a header with the log position, length-prefixed chunks, a length of zero, and
//! the CRC32C of all preceding bytes. Integers are little-endian.

use super::BackupError;
use crate::Bytes;
use crate::entries::{LogIndex, LogPosition, Term};
use crate::files::{private_file, sync_parent};
use std::fs::File;
use std::io::{self, BufReader, BufWriter, Read, Write};
use std::path::{Path, PathBuf};

/// The first bytes of the file. The position of the last included entry follows.
const MAGIC: &[u8; 16] = b"raftyard state 1";
const HEADER_BYTES: usize = 32;
/// Bytes that are read and sent at a time.
pub(super) const CHUNK_BYTES: usize = 64 << 10;

/// Adds the path to an error.
pub(super) fn file_error(path: &Path) -> impl Fn(io::Error) -> BackupError {
    move |error| BackupError::File { path: path.to_owned(), error }
}

/// Writes the chunks that `next` returns. Afterwards `path` is either complete and fsynced, or unchanged.
pub(super) fn write(
    path: &Path,
    position: LogPosition,
    mut next: impl FnMut() -> Result<Option<Bytes>, BackupError>,
) -> Result<(), BackupError> {
    let (partial, file) = create_partial_file(path).map_err(file_error(path))?;
    let mut out = Checksummed::new(BufWriter::new(file));
    let mut copy = || {
        let header = [&MAGIC[..], &position.index.0.to_le_bytes(), &position.term.0.to_le_bytes()].concat();
        out.write(&header).map_err(file_error(path))?;
        while let Some(bytes) = next()? {
            for chunk in bytes.chunks(CHUNK_BYTES) {
                out.write(&(chunk.len() as u32).to_le_bytes())
                    .and_then(|()| out.write(chunk))
                    .map_err(file_error(path))?;
            }
        }
        finish_file(&mut out, &partial, path).map_err(file_error(path))
    };
    copy().inspect_err(|_| drop(std::fs::remove_file(&partial)))
}

/// Creates the temporary file for `path`. Its name is unique, because other exports may write to the same path.
fn create_partial_file(path: &Path) -> io::Result<(PathBuf, File)> {
    // A path without a file name cannot take an extension, so the loop would never end.
    path.file_name().ok_or(io::ErrorKind::InvalidFilename)?;
    let mut number = 1;
    loop {
        let partial = path.with_added_extension(format!("{number}.part"));
        match private_file().create_new(true).open(&partial) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => number += 1,
            created => return Ok((partial, created?)),
        }
    }
}

fn finish_file(out: &mut Checksummed<BufWriter<File>>, partial: &Path, path: &Path) -> io::Result<()> {
    out.write(&0u32.to_le_bytes())?;
    out.write(&out.sum.to_le_bytes())?;
    out.inner.flush()?;
    out.inner.get_ref().sync_all()?;
    std::fs::rename(partial, path)?;
    sync_parent(path)
}

/// Verifies a whole file, and returns its position and its checksum.
pub(super) fn check(path: &Path) -> Result<(LogPosition, u32), BackupError> {
    let mut reader = ChunkReader::open(path)?;
    while reader.next()?.is_some() {}
    Ok((reader.position, reader.checksum))
}

/// Reads the chunks of an exported file.
pub(super) struct ChunkReader<'a> {
    path: &'a Path,
    file: Checksummed<BufReader<File>>,
    pub(super) position: LogPosition,
    /// The checksum of the whole file, once its end has been read.
    pub(super) checksum: u32,
}

impl ChunkReader<'_> {
    pub(super) fn open(path: &Path) -> Result<ChunkReader<'_>, BackupError> {
        let file = File::open(path).map_err(file_error(path))?;
        let mut reader = ChunkReader {
            path,
            file: Checksummed::new(BufReader::new(file)),
            position: LogPosition::default(),
            checksum: 0,
        };
        let header: [u8; HEADER_BYTES] = reader.take()?;
        let (magic, numbers) = header.split_at(MAGIC.len());
        let number = |at: usize| u64::from_le_bytes(numbers[at..at + 8].try_into().expect("8 bytes"));
        reader.position = LogPosition { index: LogIndex(number(0)), term: Term(number(8)) };
        if magic != MAGIC || reader.position.index.0 == 0 || reader.position.term.0 == 0 {
            return Err(reader.corrupt());
        }
        Ok(reader)
    }

    /// Returns the next chunk, or `None` at the end of a file whose checksum matches.
    pub(super) fn next(&mut self) -> Result<Option<Bytes>, BackupError> {
        let len = u32::from_le_bytes(self.take()?) as usize;
        if len > CHUNK_BYTES {
            return Err(self.corrupt());
        }
        if len > 0 {
            let mut chunk = vec![0; len];
            self.read(&mut chunk)?;
            return Ok(Some(chunk.into()));
        }
        self.checksum = self.file.sum;
        if u32::from_le_bytes(self.take()?) == self.checksum { Ok(None) } else { Err(self.corrupt()) }
    }

    fn take<const N: usize>(&mut self) -> Result<[u8; N], BackupError> {
        let mut bytes = [0; N];
        self.read(&mut bytes)?;
        Ok(bytes)
    }

    fn read(&mut self, bytes: &mut [u8]) -> Result<(), BackupError> {
        self.file.read(bytes).map_err(|error| match error.kind() {
            io::ErrorKind::UnexpectedEof => self.corrupt(),
            _ => BackupError::File { path: self.path.to_owned(), error },
        })
    }

    fn corrupt(&self) -> BackupError {
        BackupError::Damaged { path: self.path.to_owned() }
    }
}

/// A file, and the checksum of the bytes that were read or written so far.
struct Checksummed<F> {
    inner: F,
    sum: u32,
}

impl<F> Checksummed<F> {
    const fn new(inner: F) -> Checksummed<F> {
        Checksummed { inner, sum: 0 }
    }
}

impl<F: Write> Checksummed<F> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.sum = crc32c::crc32c_append(self.sum, bytes);
        self.inner.write_all(bytes)
    }
}

impl<F: Read> Checksummed<F> {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<()> {
        self.inner.read_exact(bytes)?;
        self.sum = crc32c::crc32c_append(self.sum, bytes);
        Ok(())
    }
}
