//! Measures the volume that holds a log.

use super::directory::is_local;
use super::filesystem;
use crate::io::Volume;
use std::fs::File;
use std::io;
use std::path::Path;

/// Measures the size and the free space of one volume.
#[derive(Debug)]
pub struct VolumeGauge {
    /// `None` unless the filesystem is local. Other filesystems ask a server, which could block a core.
    directory: Option<File>,
    first: Volume,
}

impl VolumeGauge {
    /// Opens the volume that contains `directory`, and that `logs` logs of this node share. Returns `None` if the
    /// filesystem reports no size.
    ///
    /// # Errors
    /// Returns the error from the operating system.
    pub fn open(directory: &Path, logs: u16) -> io::Result<Option<VolumeGauge>> {
        let directory = File::open(directory)?;
        let status = filesystem::status(&directory)?;
        let Some(bytes) = status.bytes else { return Ok(None) };

        let first = Volume { bytes, free_bytes: bytes, logs };
        Ok(Some(VolumeGauge { directory: is_local(status.kind).then_some(directory), first }))
    }

    /// Measures the volume without any disk I/O. A volume that cannot be measured counts as empty, and keeps the size
    /// that it had when it was opened.
    #[must_use]
    pub fn measure(&self) -> Volume {
        let status = self.directory.as_ref().and_then(|directory| filesystem::status(directory).ok());

        match status.and_then(|status| status.bytes.zip(status.free_bytes)) {
            Some((bytes, free_bytes)) => Volume { bytes, free_bytes, ..self.first },
            None => self.first,
        }
    }
}
