//! A window is one large read that serves small, nearby reads of several fetches. After startup, a core reads a little
//! data for every group, and one batch can hold records of thousands of groups. Without windows, each group would cost
//! a separate read.
//!
//! A window must never serve batches that were unstable when it was read, because they may have been written since
//! then.

use super::{Fetches, Source};
use crate::aligned::AlignedBuf;
use crate::io::IoError;
use crate::wal::files::{ReadFor, Span};

/// Windows start at multiples of this, in bytes.
const WINDOW_BYTES: u64 = 128 << 10;
/// The maximum number of windows that are cached while any fetch is in flight.
const WINDOWS_MAX: usize = 16;
/// With fewer fetches in flight than this, each fetch reads only the blocks that it needs.
const FETCHES_MIN: usize = 4;

/// One read of a fetch.
#[derive(Clone, Copy, Debug)]
pub(super) struct Request {
    pub(super) fetch: u64,
    pub(super) read: usize,
    pub(super) span: Span,
}

/// Part of a segment, read or being read.
#[derive(Debug)]
struct Window {
    number: u64,
    /// Covers only stable batches.
    span: Span,
    /// The reads that are waiting for this window.
    waiting: Vec<Request>,
    content: Option<AlignedBuf>,
}

impl Window {
    fn holds(&self, span: &Span) -> bool {
        let Span { segment, offset, len } = self.span;
        segment == span.segment && offset <= span.offset && span.offset + span.len <= offset + len
    }

    /// Returns a copy of the bytes in `span`, if the window has them.
    fn copy(&self, span: &Span) -> Option<AlignedBuf> {
        let start = usize::try_from(span.offset - self.span.offset).ok()?;
        let bytes = self.content.as_ref()?.get(start..start + usize::try_from(span.len).ok()?)?;
        let mut copy = AlignedBuf::new();
        copy.extend_from_slice(bytes);
        Some(copy)
    }
}

/// The windows of a log, oldest first.
#[derive(Debug, Default)]
pub(super) struct Windows {
    windows: Vec<Window>,
}

impl Windows {
    /// Frees the cached windows. Called when no fetch is in flight.
    pub(super) fn clear(&mut self) {
        self.windows.retain(|window| window.content.is_none());
    }

    fn ensure_space(&mut self) -> bool {
        if self.windows.len() < WINDOWS_MAX {
            return true;
        }
        let oldest = self.windows.iter().position(|window| window.content.is_some());
        oldest.map(|at| self.windows.remove(at)).is_some()
    }
}

impl Fetches {
    /// Performs one read of a fetch. The read uses a window if enough fetches are in flight.
    pub(super) fn read(&mut self, request: Request, source: &mut Source<'_>) {
        let Request { fetch, read, span } = request;
        if let Some(window) = self.windows.windows.iter_mut().find(|window| window.holds(&span)) {
            return match window.copy(&span) {
                Some(bytes) => self.handle_read(fetch, read, Ok(bytes), source),
                None if window.content.is_none() => window.waiting.push(request),
                None => self.read_separately(request, source),
            };
        }
        let offset = span.offset / WINDOW_BYTES * WINDOW_BYTES;
        let end = source.stable_upto(span.segment).min(offset + WINDOW_BYTES);
        let crowded = self.in_flight.len() >= FETCHES_MIN;
        if !crowded || span.offset + span.len > end || !self.windows.ensure_space() {
            return self.read_separately(request, source);
        }
        let number = self.next_number();
        let span = Span { segment: span.segment, offset, len: end - offset };
        self.windows.windows.push(Window { number, span, waiting: vec![request], content: None });
        if let Err(error) = source.read(ReadFor::Window { number }, span) {
            self.handle_window(number, Err(error), source);
        }
    }

    pub(super) fn read_separately(&mut self, request: Request, source: &mut Source<'_>) {
        let Request { fetch, read, span } = request;
        if let Err(error) = source.read(ReadFor::Fetch { fetch, read }, span) {
            self.handle_read(fetch, read, Err(error), source);
        }
    }

    /// Handles the completion of a window's read.
    pub(in crate::wal) fn handle_window(
        &mut self,
        number: u64,
        result: Result<AlignedBuf, IoError>,
        source: &mut Source<'_>,
    ) {
        let windows = &mut self.windows.windows;
        let at = windows.iter().position(|window| window.number == number).expect("a window is kept until it is read");
        let waiting = std::mem::take(&mut windows[at].waiting);
        match result {
            Ok(buffer) => windows[at].content = Some(buffer),
            // The cause may be one bad sector that most of the fetches do not need, so they retry separately.
            Err(_) => drop(windows.remove(at)),
        }
        for request in waiting {
            let window = self.windows.windows.iter().find(|window| window.number == number);
            match window.and_then(|window| window.copy(&request.span)) {
                Some(bytes) => self.handle_read(request.fetch, request.read, Ok(bytes), source),
                None => self.read_separately(request, source),
            }
        }
    }
}
