//! Reads from segments. A segment's file is opened on demand, and closed when another file needs the descriptor. A log
//! may have thousands of segments, and it shares the process's limited descriptors with the network connections.
//!
//! A file must never be closed while it is being read or written. A lack of descriptors must never be treated as a disk
//! fault.

use super::{Files, Handle, path};
use crate::aligned::AlignedBuf;
use crate::io::{FileId, IoError, IoOp, IoOutput, IoResult};
use crate::wal::operations::{Operations, Purpose};

/// The maximum number of open segment files, unless more are being written. The rest of `DESCRIPTORS_PER_CORE` in
/// node/src/startup/preflight.rs is for connections. If a log has more segments, reading a random entry may require opening a file.
const OPEN_MAX: usize = 128;

const EIO: i32 = 5;
const ENOENT: i32 = 2;
const ENFILE: i32 = 23;
const EMFILE: i32 = 24;

/// The purpose of a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReadFor {
    /// One of the reads of a fetch.
    Fetch { fetch: u64, read: usize },
    /// A window that several fetches share.
    Window { number: u64 },
    /// The rewrite of a segment.
    Rewrite,
}

/// Consecutive bytes of a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Span {
    pub(crate) segment: u32,
    pub(crate) offset: u64,
    pub(crate) len: u64,
}

/// A read that waits for its file.
#[derive(Clone, Copy, Debug)]
pub(super) struct Awaiting {
    number: u64,
    span: Span,
}

/// Returns whether the process or the host is currently out of file descriptors.
pub(crate) fn lacks_descriptors(error: &IoError) -> bool {
    matches!(error.errno, EMFILE | ENFILE)
}

/// In these methods, `written` is the first segment that may have writes in flight. That segment and all later segments
/// stay open.
impl Files {
    /// Reads from a segment, opening it first if necessary. Fails immediately if the segment does not contain the
    /// range. Otherwise, the result arrives as the completion of a [`Purpose::Read`].
    pub(crate) fn read(
        &mut self,
        purpose: ReadFor,
        Span { segment, offset, len }: Span,
        written: u32,
        io: &mut Operations,
    ) -> Result<(), IoError> {
        let failed = |errno| Err(IoError { operation: "read", errno });
        let Some(file) = self.segments.get_mut(&segment) else { return failed(ENOENT) };
        // A corrupt checkpoint may refer to bytes past the end of the file. Do not allocate memory for them.
        let len = len.min(file.bytes.saturating_sub(offset));
        if len == 0 {
            return failed(EIO);
        }
        file.reads += 1;
        let handle = file.handle;
        self.last_read += 1;
        let number = self.last_read;
        self.in_flight.insert(number, (purpose, segment));
        let awaiting = Awaiting { number, span: Span { segment, offset, len } };
        if let Handle::Open(file) = handle {
            self.use_open(segment);
            read_open(file, awaiting, io);
        } else {
            self.opening.push(awaiting);
            self.open_awaited(written, io);
        }
        Ok(())
    }

    /// Notes that a read has completed, and returns its purpose.
    pub(crate) fn handle_read(&mut self, number: u64) -> ReadFor {
        let (purpose, segment) = self.in_flight.remove(&number).expect("each read ends once");
        if let Some(file) = self.segments.get_mut(&segment) {
            file.reads = file.reads.saturating_sub(1);
        }
        purpose
    }

    /// Opens the segments that reads wait for, as far as `OPEN_MAX` allows. Called whenever a file was closed, or may
    /// have become idle.
    pub(crate) fn open_awaited(&mut self, written: u32, io: &mut Operations) {
        let closed = |files: &Files, segment| files.get(segment).is_some_and(|file| file.handle == Handle::Closed);
        while let Some(segment) = self.opening.iter().map(|read| read.span.segment).find(|of| closed(self, *of)) {
            if self.open.len() >= OPEN_MAX && !self.close_idle(written, io) {
                return;
            }
            self.set_handle(segment, Handle::Opening);
            io.issue(Purpose::Open { segment }, IoOp::Open(path(self.wal, segment)));
        }
    }

    /// Handles the result of opening a segment. On failure, returns the error and the reads that fail with it.
    pub(crate) fn handle_opened(
        &mut self,
        segment: u32,
        result: IoResult,
        written: u32,
        io: &mut Operations,
    ) -> Option<(IoError, Vec<u64>)> {
        let opened = match result {
            Ok(IoOutput::File { file, .. }) => Ok(file),
            Ok(_) => panic!("an open must return a file"),
            Err(error) => Err(error),
        };
        self.set_handle(segment, opened.map_or(Handle::Closed, Handle::Open));
        if let Err(error) = &opened
            && lacks_descriptors(error)
            && (self.close_idle(written, io) || io.is_reading())
        {
            // The open is retried when the idle file has been closed or a read completes.
            return None;
        }
        let waiting = self.opening.extract_if(.., |read| read.span.segment == segment);
        match opened {
            Ok(file) => {
                waiting.for_each(|read| read_open(file, read, io));
                None
            }
            Err(error) => Some((error, waiting.map(|read| read.number).collect())),
        }
    }

    /// Closes idle files while more than `OPEN_MAX` are open.
    pub(crate) fn close_surplus(&mut self, written: u32, io: &mut Operations) {
        while self.open.len() > OPEN_MAX && self.close_idle(written, io) {}
    }

    /// Closes the least recently used file that is idle. Returns false if there is none.
    pub(crate) fn close_idle(&mut self, written: u32, io: &mut Operations) -> bool {
        let idle = self.open.iter().filter(|segment| **segment < written).find_map(|segment| {
            let file = self.segments.get(segment).filter(|file| file.reads == 0)?;
            if let Handle::Open(file) = file.handle { Some((*segment, file)) } else { None }
        });
        let Some((segment, file)) = idle else { return false };
        self.set_handle(segment, Handle::Closed);
        io.issue(Purpose::Discard, IoOp::Close(file));
        true
    }

    /// Marks an open file as the most recently used.
    fn use_open(&mut self, segment: u32) {
        if let Some(at) = self.open.iter().rposition(|open| *open == segment) {
            self.open[at..].rotate_left(1);
        }
    }
}

fn read_open(file: FileId, Awaiting { number, span: Span { offset, len, .. } }: Awaiting, io: &mut Operations) {
    let buffer = AlignedBuf::zeroed(usize::try_from(len).expect("a read fits memory"));
    io.issue(Purpose::Read { read: number }, IoOp::Read { file, offset, buffer });
}
