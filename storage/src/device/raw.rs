//! Measures the raw device, with writes of a fixed size and queue depth and without a log. The results are the baseline
//! for a log's latency, and show which write mode suits a host.
//!
//! The file is unlinked, so nothing is left behind regardless of how the process exits. Only tools use this module. A
//! node does not.

use super::directory::{DirectoryError, check_log_directory};
use super::queue::{EntryNumber, Queue};
use crate::aligned::AlignedBuf;
use crate::io::{BLOCK_BYTES, WriteMode};
use io_uring::squeue::{self, Flags};
use io_uring::{IoUring, cqueue, opcode, types};
use std::fs::{File, OpenOptions};
use std::io;
use std::ops::ControlFlow;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::time::{Duration, Instant};

/// The maximum number of writes in flight.
pub const RAW_DEPTH_MAX: usize = 64;
/// The chunk size for zero-filling the file.
const ZERO_CHUNK_BYTES: usize = 1 << 20;
/// Marks the completion of a linked fsync. The rest of the user data is the write's row.
const PART_SYNC: u64 = 1 << 63;

/// The parameters of a write measurement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RawWrites {
    /// The size of each write, in bytes. Must be a multiple of the block size.
    pub bytes: usize,
    /// How each write is made durable.
    pub mode: WriteMode,
    /// The number of writes in flight, from 1 to [`RAW_DEPTH_MAX`].
    pub depth: usize,
    /// Whether the file and the buffers are registered with the ring.
    pub registered: bool,
    /// Whether to busy-poll for completions, which uses a whole CPU, instead of sleeping.
    pub polled: bool,
}

/// An unnamed, zero-filled temporary file for direct I/O. It is deleted when this value is dropped.
#[derive(Debug)]
pub struct RawFile {
    file: File,
    bytes: u64,
}

impl RawFile {
    /// Creates the file in `dir` and fills it with zeroes. This call blocks.
    ///
    /// # Errors
    /// Returns a [`DirectoryError`] if the directory is not writable or is unsuitable for a log.
    pub fn create(dir: &Path, bytes: u64) -> Result<RawFile, DirectoryError> {
        assert!(
            bytes > 0 && bytes.is_multiple_of(ZERO_CHUNK_BYTES as u64),
            "the length must be a whole number of chunks"
        );
        check_log_directory(dir)?;
        let path = dir.join(format!("raftyard-raw-{}", std::process::id()));
        let file = OpenOptions::new()
            .read(true)
            .write(true)
            .create_new(true)
            .mode(0o600)
            .custom_flags(libc::O_DIRECT | libc::O_CLOEXEC)
            .open(&path)?;
        std::fs::remove_file(&path)?;
        let zeroes = AlignedBuf::zeroed(ZERO_CHUNK_BYTES);
        for piece in 0..bytes / ZERO_CHUNK_BYTES as u64 {
            file.write_all_at(&zeroes, piece * ZERO_CHUNK_BYTES as u64)?;
        }
        file.sync_all()?;
        Ok(RawFile { file, bytes })
    }

    /// Writes sequentially, wrapping around at the end of the file, and passes the duration of every write to `each`.
    /// Blocks until `each` returns `Break`.
    ///
    /// # Errors
    /// Fails if the ring cannot be set up or a write fails.
    ///
    /// # Panics
    /// Panics if the write size is not a multiple of the block size, if the writes in flight do not fit in the file, or
    /// if the depth is out of range.
    pub fn write(&self, how: RawWrites, mut each: impl FnMut(Duration) -> ControlFlow<()>) -> io::Result<()> {
        assert!(how.bytes > 0 && how.bytes.is_multiple_of(BLOCK_BYTES), "direct I/O works on whole blocks");
        assert!((how.bytes * how.depth) as u64 <= self.bytes, "writes in flight never overlap");
        assert!((1..=RAW_DEPTH_MAX).contains(&how.depth), "the depth is out of range");
        let mut writer = Writer::new(self, how)?;
        for row in 0..how.depth {
            writer.begin(row);
        }
        let mut more = true;
        while writer.in_flight > 0 {
            writer.enter()?;
            while let Some((row, took)) = writer.completed()? {
                more = more && each(took).is_continue();
                if more {
                    writer.begin(row);
                }
            }
        }
        Ok(())
    }
}

struct Writer<'a> {
    /// Invariant: the memory and the file that the ring uses outlive its operations. See `Drop`.
    queue: Queue,
    file: &'a RawFile,
    how: RawWrites,
    places: Vec<InFlight>,
    /// The number of writes in flight.
    in_flight: usize,
    offset: u64,
}

struct InFlight {
    buffer: AlignedBuf,
    began: Instant,
    parts_left: u32,
    /// The first error from the write or its fsync.
    error: Option<i32>,
    /// The last SQE that was pushed for this write.
    last: EntryNumber,
    /// Whether the fsync was submitted separately from the write, so that another fsync has to follow.
    fsync_separated: bool,
}

impl Writer<'_> {
    fn new(file: &RawFile, how: RawWrites) -> io::Result<Writer<'_>> {
        // Use no setup flags, like the log's device.
        let ring = IoUring::new((2 * RAW_DEPTH_MAX) as u32)?;
        let places = (0..how.depth).map(|_| InFlight::new(how.bytes)).collect::<Vec<_>>();
        if how.registered {
            ring.submitter().register_files(&[file.file.as_raw_fd()])?;
            let memory = |row: &InFlight| libc::iovec {
                iov_base: row.buffer.as_ptr().cast_mut().cast(),
                iov_len: row.buffer.len(),
            };
            let memory = places.iter().map(memory).collect::<Vec<_>>();
            // SAFETY: the buffers are neither moved nor freed while the ring uses them. `Drop` leaks them if it cannot
            // wait.
            unsafe { ring.submitter().register_buffers(&memory)? };
        }
        Ok(Writer { queue: Queue::new(ring), file, how, places, in_flight: 0, offset: 0 })
    }

    fn begin(&mut self, row: usize) {
        if self.offset + self.how.bytes as u64 > self.file.bytes {
            self.offset = 0;
        }
        let offset = self.offset;
        self.offset += self.how.bytes as u64;
        let linked = self.how.mode == WriteMode::LinkedSync;
        let write = self.write_entry(row, offset).user_data(row as u64);
        self.places[row].began = Instant::now();
        self.push(row, &if linked { write.flags(Flags::IO_LINK) } else { write });
        if linked {
            self.push_sync(row);
        }
        self.in_flight += 1;
    }

    fn push_sync(&mut self, row: usize) {
        self.push(row, &self.sync_entry().user_data(row as u64 | PART_SYNC));
    }

    fn push(&mut self, row: usize, entry: &squeue::Entry) {
        // SAFETY: the SQE points to a buffer in `places`, which `Drop` keeps alive until no write is in flight. The
        // file is borrowed for at least as long.
        let number = unsafe { self.queue.push(entry) };
        let row = &mut self.places[row];
        row.last = number;
        row.parts_left += 1;
    }

    fn write_entry(&self, row: usize, offset: u64) -> squeue::Entry {
        let buffer = &self.places[row].buffer;
        let len = u32::try_from(buffer.len()).expect("a write is smaller than 4 GiB");
        let flags = if matches!(self.how.mode, WriteMode::Dsync | WriteMode::Adaptive) { libc::RWF_DSYNC } else { 0 };
        if self.how.registered {
            let index = u16::try_from(row).expect("a row is below the maximum depth");
            let write = opcode::WriteFixed::new(types::Fixed(0), buffer.as_ptr(), len, index);
            return write.offset(offset).rw_flags(flags).build();
        }
        let fd = types::Fd(self.file.file.as_raw_fd());
        opcode::Write::new(fd, buffer.as_ptr(), len).offset(offset).rw_flags(flags).build()
    }

    fn sync_entry(&self) -> squeue::Entry {
        if self.how.registered {
            return opcode::Fsync::new(types::Fixed(0)).flags(types::FsyncFlags::DATASYNC).build();
        }
        let fd = types::Fd(self.file.file.as_raw_fd());
        opcode::Fsync::new(fd).flags(types::FsyncFlags::DATASYNC).build()
    }

    /// Submits, and waits for a completion.
    fn enter(&mut self) -> io::Result<()> {
        if !self.how.polled {
            return self.submit(1);
        }
        if !self.queue.ring.submission().is_empty() {
            self.submit(0)?;
        }
        while self.queue.ring.completion().is_empty() {
            std::hint::spin_loop();
        }
        Ok(())
    }

    fn submit(&mut self, want: usize) -> io::Result<()> {
        let places = &mut self.places;
        self.queue.enter(want, |first_left| {
            places.iter_mut().for_each(|row| row.fsync_separated |= row.parts_left == 2 && row.last == first_left);
        })
    }

    /// Returns the row and the latency of the next write that has become durable.
    fn completed(&mut self) -> io::Result<Option<(usize, Duration)>> {
        loop {
            let Some(entry) = self.queue.ring.completion().next() else { return Ok(None) };
            if let Some(row) = self.complete(&entry) {
                let done = &mut self.places[row];
                return match done.error.take() {
                    Some(errno) => Err(io::Error::from_raw_os_error(errno)),
                    None => Ok(Some((row, done.began.elapsed()))),
                };
            }
        }
    }

    /// Handles one completion. Returns the write's row if the write has no further completions.
    fn complete(&mut self, entry: &cqueue::Entry) -> Option<usize> {
        let number = usize::try_from(entry.user_data() & !PART_SYNC).expect("the user data is a vector index");
        let row = self.places.get_mut(number).expect("the kernel returns the user data unchanged");
        let (sync, result) = (entry.user_data() & PART_SYNC != 0, entry.result());
        let errno = if result < 0 {
            Some(-result)
        } else if !sync && result as usize != row.buffer.len() {
            Some(libc::EIO)
        } else {
            None
        };
        row.error = row.error.or(errno);
        row.parts_left -= 1;
        if row.parts_left > 0 {
            return None;
        }
        if std::mem::take(&mut row.fsync_separated) && row.error.is_none() {
            self.push_sync(number);
            return None;
        }
        self.in_flight -= 1;
        Some(number)
    }
}

impl Drop for Writer<'_> {
    fn drop(&mut self) {
        while self.in_flight > 0 {
            if self.submit(1).is_err() {
                // The kernel may still read these buffers, so leaking them is the only safe option.
                std::mem::forget(std::mem::take(&mut self.places));
                return;
            }
            loop {
                let Some(entry) = self.queue.ring.completion().next() else { break };
                self.complete(&entry);
            }
        }
    }
}

impl InFlight {
    fn new(bytes: usize) -> InFlight {
        let mut buffer = AlignedBuf::zeroed(bytes);
        // Use non-zero data, because some disks skip writing zeroes.
        buffer.iter_mut().enumerate().for_each(|(at, byte)| *byte = (at % 251) as u8);
        InFlight {
            buffer,
            began: Instant::now(),
            parts_left: 0,
            error: None,
            last: EntryNumber::default(),
            fsync_separated: false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use raftyard_testkit::skip_without_io_uring;

    #[test]
    fn every_write_mode_writes_to_the_file() {
        if skip_without_io_uring() {
            return;
        }

        // The test binary's directory is on a real filesystem, whereas the temporary directory is often in memory.
        let program = std::env::current_exe().unwrap();
        let dir = tempfile::tempdir_in(program.parent().unwrap()).unwrap();
        let file = RawFile::create(dir.path(), 1 << 20).unwrap();
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0, "the file has no name");
        for (bytes, mode, depth, registered, polled) in [
            (4096, WriteMode::Dsync, 1, false, false),
            (65536, WriteMode::LinkedSync, 4, false, false),
            (4096, WriteMode::Dsync, 4, true, true),
            (4096, WriteMode::LinkedSync, 1, true, true),
        ] {
            let how = RawWrites { bytes, mode, depth, registered, polled };
            let zeroes = vec![0; 1 << 20];
            file.file.write_all_at(&AlignedBuf::zeroed(1 << 20), 0).unwrap();
            let mut writes = 0;
            let each = |_| {
                writes += 1;
                if writes < 10 { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
            };
            file.write(how, each).unwrap();
            // Only the first ten writes are reported, but the writes that were in flight at that point still complete.
            assert_eq!(writes, 10, "{how:?}");
            let mut read = AlignedBuf::zeroed(1 << 20);
            file.file.read_exact_at(&mut read, 0).unwrap();
            let written = read.iter().zip(&zeroes).rposition(|(a, b)| a != b).map_or(0, |at| at + 1);
            assert_eq!(written.next_multiple_of(bytes), (9 + depth) * bytes, "{how:?}");
        }
    }

    #[test]
    fn write_gets_a_second_fsync_after_a_partial_submission() {
        if skip_without_io_uring() {
            return;
        }

        let program = std::env::current_exe().unwrap();
        let file = RawFile::create(program.parent().unwrap(), 1 << 20).unwrap();
        for (taken, syncs) in [(1, 2), (2, 1)] {
            let how =
                RawWrites { bytes: 4096, mode: WriteMode::LinkedSync, depth: 1, registered: false, polled: false };
            let mut writer = Writer::new(&file, how).unwrap();
            writer.begin(0);
            writer.queue.taken_max = Some(taken);
            let mut entries = 0;
            while writer.in_flight > 0 {
                writer.enter().unwrap();
                let completed: Vec<cqueue::Entry> = writer.queue.ring.completion().collect();
                entries += completed.len();
                for entry in &completed {
                    writer.complete(entry);
                }
            }
            assert_eq!(entries, 1 + syncs);
        }
    }

    #[test]
    fn failed_write_returns_an_error() {
        if skip_without_io_uring() {
            return;
        }

        let path = std::env::current_exe().unwrap();
        let file = OpenOptions::new().read(true).custom_flags(libc::O_DIRECT).open(path).unwrap();
        let file = RawFile { file, bytes: 1 << 20 };
        for mode in [WriteMode::Dsync, WriteMode::LinkedSync] {
            let how = RawWrites { bytes: 4096, mode, depth: 4, registered: false, polled: false };
            let error = file.write(how, |_| panic!("none is durable")).unwrap_err();
            assert_eq!(error.raw_os_error(), Some(libc::EBADF));
        }
    }
}
