//! A backup's file on the operator's host, which serves the requests of `remote.rs`. All calls block.

use super::file::{Contents, Reader};
use super::partial::{Earlier, PartialFile, SyncedOutput};
use super::remote::{FileRequest, Index};
use super::{Backup, BackupError, open_file};
use crate::codec::{decode, encode};
use bytes::Bytes;
use std::fs::File;
use std::io::{self, Write};
use std::path::Path;
use std::sync::Arc;

/// Receives the number of bytes that were checked, and the size of the file. An error stops the check.
type Observer<'a> = &'a mut dyn FnMut(u64, u64) -> io::Result<()>;

/// The file into which a node writes a backup.
pub(crate) struct Download {
    partial: PartialFile,
    index: Index,
    output: Option<SyncedOutput>,
}

/// A complete and intact backup, which a node can read.
pub(crate) struct Upload {
    pub(crate) backup: Backup,
    reader: Reader<Arc<File>>,
    index: Index,
}

impl Download {
    pub(crate) fn open(target: &Path, earlier: Earlier, observer: Observer<'_>) -> Result<Download, BackupError> {
        let partial = PartialFile::open(target, earlier)?;
        let mut reader = Reader::new(Arc::clone(&partial.file));

        match scan(&mut reader, &partial.file, observer) {
            Err(error @ BackupError::File(_)) => Err(error),
            _ => Ok(Download { partial, index: Index::new(reader.contents, None), output: None }),
        }
    }

    pub(crate) fn handle_request(&mut self, request: &[u8]) -> Result<Bytes, BackupError> {
        match (decode(request)?, &mut self.output) {
            (FileRequest::Index, _) => return Ok(encode(&self.index)),
            (FileRequest::Truncate(length), None) => {
                self.output = Some(SyncedOutput::truncate(Arc::clone(&self.partial.file), length)?);
            }
            (FileRequest::Append(bytes), Some(output)) => {
                output.write_all(&bytes)?;
                self.partial.keep();
            }
            _ => return Err(unexpected()),
        }
        Ok(encode(&()))
    }

    /// Whether an interrupted backup has left something to resume.
    pub(crate) fn has_data(&self) -> bool {
        self.output.is_some() && self.partial.file.metadata().is_ok_and(|file| file.len() > 0)
    }

    pub(crate) fn publish(self, target: &Path) -> io::Result<()> {
        self.partial.publish(target)
    }
}

impl Upload {
    pub(crate) fn open(path: &Path, observer: Observer<'_>) -> Result<Upload, BackupError> {
        let file = Arc::new(open_file(path)?);
        let mut reader = Reader::new(Arc::clone(&file));
        let backup = scan(&mut reader, &file, observer)?;

        let contents: Contents = std::mem::take(&mut reader.contents);
        Ok(Upload { index: Index::new(contents, Some(&backup)), backup, reader })
    }

    pub(crate) fn handle_request(&mut self, request: &[u8]) -> Result<Bytes, BackupError> {
        match decode(request)? {
            FileRequest::Index => Ok(encode(&self.index)),
            FileRequest::Read { cursor, bytes_max: bytes_max @ 1.. } => {
                Ok(encode(&self.reader.read_window(cursor, bytes_max)?))
            }
            _ => Err(unexpected()),
        }
    }
}

fn scan(reader: &mut Reader<Arc<File>>, file: &File, observer: Observer<'_>) -> Result<Backup, BackupError> {
    let size = file.metadata()?.len();

    loop {
        if let Some(backup) = reader.scan_step()? {
            return Ok(backup);
        }
        observer(reader.offset, size)?;
    }
}

fn unexpected() -> BackupError {
    io::Error::other("the node has sent an unexpected request; use the raftyard command of the node's release").into()
}
