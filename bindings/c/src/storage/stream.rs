//! The application's destination or source of a backup.

use super::output::Output;
use super::release::InUse;
use super::{Foreign, demand, table};
use crate::codes::Code;
use crate::error::Result;
use crate::values::Slice;
use std::ffi::c_void;
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::sync::Arc;

/// The callbacks of a streamed backup or restore. They may block, and never overlap. A failure ends the request with
/// `RAFTYARD_STORAGE`.
#[derive(Debug, Default)]
#[repr(C)]
pub struct StreamCallbacks {
    /// Set this to `sizeof(raftyard_stream_callbacks)`.
    size: usize,
    /// Optional. The last callback, which must not call the library. It runs exactly once if `size` is valid, even if
    /// the request is rejected. A blocking request waits for it, also beyond its deadline. With a queue, the last
    /// callbacks may run after the result has arrived.
    release: Option<unsafe extern "C" fn(state: *mut c_void)>,
    /// For a backup. Appends the whole chunk.
    write: Option<unsafe extern "C" fn(state: *mut c_void, chunk: Slice, output: *mut Output) -> Code>,
    /// For a restore. Writes at most `bytes_max` of the backup's bytes from `offset` to `output`. Writing nothing means
    /// that the backup ends before `offset`. Many reads are small, so cache remote data in blocks.
    read: Option<unsafe extern "C" fn(state: *mut c_void, offset: u64, bytes_max: usize, output: *mut Output) -> Code>,
}

table!(StreamCallbacks: ; |_| Ok(()));

pub(crate) struct ForeignStream {
    foreign: Arc<Foreign<StreamCallbacks>>,
    read_offset: u64,
}

impl ForeignStream {
    /// # Safety
    /// See [`Foreign::new`].
    pub(crate) unsafe fn new(callbacks: *const StreamCallbacks, state: *mut c_void, in_use: InUse) -> Result<Self> {
        // SAFETY: the caller guarantees this.
        let foreign = unsafe { Foreign::new(callbacks, state, in_use) }?;
        Ok(ForeignStream { foreign, read_offset: 0 })
    }
}

impl Write for ForeignStream {
    fn write(&mut self, chunk: &[u8]) -> io::Result<usize> {
        demand!(self.foreign.table, write(self.foreign.state.0, Slice::lend(chunk)))?;
        Ok(chunk.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Read for ForeignStream {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let output = demand!(self.foreign.table, read(self.foreign.state.0, self.read_offset, buffer.len()))?;

        // Any excess is ignored, and the next call asks for it again.
        let count = output.data.as_slice().read(buffer)?;
        self.read_offset += count as u64;
        Ok(count)
    }
}

impl Seek for ForeignStream {
    fn seek(&mut self, position: SeekFrom) -> io::Result<u64> {
        let SeekFrom::Start(offset) = position else {
            return Err(io::Error::new(io::ErrorKind::Unsupported, "a stream can only seek from its start"));
        };

        self.read_offset = offset;
        Ok(offset)
    }
}
