//! Fetches read entries and snapshots back while the log is running.
//!
//! A fetch must never read a batch that is not stable. It must not trust the bytes that it reads: every record
//! is verified against its checksum and compared with the index. It also must not report an entry as lost after a
//! transient disk error, because the core would then truncate the group's log at that entry.

mod read_errors;
mod records;
mod windows;

use crate::aligned::AlignedBuf;
use crate::io::IoError;
use crate::wal::files::{Files, ReadFor, Span};
use crate::wal::index::{IN_ACTIVE_BATCH, Index, Location};
use crate::wal::operations::Operations;
use crate::wal::reader::is_medium_error;
use raftyard_raft::{Entry, GroupId, LogIndex};
use read_errors::ReadErrors;
pub(super) use records::Target;
use records::{Fetch, Query};
use rustc_hash::FxHashMap;
use std::cmp::Ordering;
use std::collections::{BTreeMap, VecDeque};
use windows::{Request, Windows};

/// The maximum number of fetches in flight. After startup, a core fetches for all of its groups at once.
const FETCHES_MAX: usize = 256;

/// Identifies one fetch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct FetchId(pub u64);

/// The outcome of a fetch.
#[derive(Debug)]
pub struct Fetched {
    /// The fetch.
    pub id: FetchId,
    /// The group.
    pub group: GroupId,
    /// The entries, starting at the first requested index, or the requested snapshot chunk.
    pub result: Result<FetchedData, FetchError>,
}

/// The data that a fetch returns.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FetchedData {
    /// Entries.
    Entries(Vec<Entry>),
    /// A chunk of the snapshot.
    Chunk(Vec<u8>),
}

/// Why a fetch failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FetchError {
    /// The log does not contain the requested data. It was compacted or replaced, or the group is not in this log.
    #[error("the log no longer contains the requested data")]
    Gone,
    /// The requested data is corrupt on disk.
    #[error("the entries from index {first} onwards are corrupt or unreadable on disk")]
    Lost {
        /// The first entry that is lost.
        first: LogIndex,
    },
    /// The read failed. The error may be transient, so retry later. After too many failures, the result is `Lost`.
    #[error("{0}")]
    Io(IoError),
}

/// The fetches of a log.
#[derive(Debug, Default)]
pub(super) struct Fetches {
    /// The last number that was assigned to a fetch or a window.
    last_number: u64,
    /// Fetches of records that are not stable yet.
    deferred: Vec<Query>,
    /// Fetches that wait until fewer fetches are in flight, ordered by the location of their first record. After
    /// startup, a core fetches for all of its groups. This order lets it read the log in one pass, regardless of the
    /// order of the requests.
    waiting: BTreeMap<QueueKey, Query>,
    /// The key of the fetch that was last started from `waiting`.
    last_key: QueueKey,
    /// The fetches in flight, by number.
    in_flight: FxHashMap<u64, Fetch>,
    windows: Windows,
    read_errors: ReadErrors,
    done: VecDeque<Fetched>,
}

/// A segment, a byte offset in that segment, and the number of a fetch.
type QueueKey = (u32, u32, u64);

/// The parts of the log that fetches borrow.
pub(super) struct Source<'a> {
    pub(super) index: &'a Index,
    pub(super) files: &'a mut Files,
    pub(super) io: &'a mut Operations,
    /// The segment and byte offset at which the first unstable batch starts or will start.
    pub(super) unstable_from: (u32, u32),
}

impl Source<'_> {
    /// Returns whether the batch that contains the record is stable.
    fn is_stable(&self, location: Location) -> bool {
        location.segment != IN_ACTIVE_BATCH && (location.segment, location.offset) < self.unstable_from
    }

    /// The offset in a segment up to which its batches are stable.
    fn stable_upto(&self, segment: u32) -> u64 {
        let (filled, offset) = self.unstable_from;
        match segment.cmp(&filled) {
            Ordering::Less => u64::MAX,
            Ordering::Equal => offset.into(),
            Ordering::Greater => 0,
        }
    }

    fn read(&mut self, purpose: ReadFor, span: Span) -> Result<(), IoError> {
        self.files.read(purpose, span, self.unstable_from.0, self.io)
    }
}

impl Fetches {
    /// Starts a fetch. [`poll`](Self::poll) returns its result.
    pub(super) fn start(&mut self, group: GroupId, target: Target, source: &mut Source<'_>) -> FetchId {
        let id = FetchId(self.next_number());
        self.start_query(Query { id, group, target, is_retry: false }, source);
        id
    }

    fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    /// Starts queued fetches, and returns the next completed fetch.
    pub(super) fn poll(&mut self, source: &mut Source<'_>) -> Option<Fetched> {
        while self.in_flight.len() < FETCHES_MAX
            && let Some(next) = self.next_waiting()
        {
            self.start_query(next, source);
        }
        if self.in_flight.is_empty() {
            self.windows.clear();
        }
        self.done.pop_front()
    }

    fn next_waiting(&mut self) -> Option<Query> {
        let next = self.waiting.range(self.last_key..).next().or_else(|| self.waiting.first_key_value());
        self.last_key = *next?.0;
        self.waiting.remove(&self.last_key)
    }

    fn start_query(&mut self, query: Query, source: &mut Source<'_>) {
        let Some((replica, mut runs)) = query.find(source.index) else {
            let Query { id, group, .. } = query;
            self.done.push_back(Fetched { id, group, result: Err(FetchError::Gone) });
            return;
        };
        if runs.iter().any(|run| !source.is_stable(run.location)) {
            self.deferred.push(query);
            return;
        }
        if self.in_flight.len() >= FETCHES_MAX {
            let location = runs.first().map_or_else(Location::default, |run| run.location);
            self.waiting.insert((location.segment, location.offset, query.id.0), query);
            return;
        }
        if query.is_retry {
            runs.truncate(1);
        }
        let number = query.id.0;
        let fetch = Fetch::new(query, replica, runs);
        let spans = fetch.spans();
        self.in_flight.insert(number, fetch);
        for (read, span) in spans.into_iter().enumerate() {
            let request = Request { fetch: number, read, span };
            if query.is_retry { self.read_separately(request, source) } else { self.read(request, source) }
        }
    }

    /// Retries the deferred fetches after more batches have become stable.
    pub(super) fn handle_stable(&mut self, source: &mut Source<'_>) {
        for query in std::mem::take(&mut self.deferred) {
            self.start_query(query, source);
        }
    }

    /// Forgets the read errors of a segment that was freed.
    pub(super) fn forget_segment(&mut self, segment: u32) {
        self.read_errors.forget_segment(segment);
    }

    /// Handles the completion of one read of a fetch.
    pub(super) fn handle_read(
        &mut self,
        number: u64,
        read: usize,
        result: Result<AlignedBuf, IoError>,
        source: &mut Source<'_>,
    ) {
        let fetch = self.in_flight.get_mut(&number).expect("a fetch lives until its last read ended");
        if !fetch.handle_read(read, result) {
            return;
        }
        let (query, location) = (fetch.query, fetch.location());
        let result = fetch.outcome(source.index);
        self.in_flight.remove(&number);
        let unread = match &result {
            Err(FetchError::Lost { .. }) => true,
            Err(FetchError::Io(error)) => is_medium_error(error),
            _ => false,
        };
        if unread && !query.is_retry {
            return self.start_query(Query { is_retry: true, ..query }, source);
        }
        let result = self.count_read_errors(&query, location, result);
        // If the record was relocated in the meantime, read it from its new location.
        let moved = matches!(result, Err(FetchError::Gone))
            && query.find(source.index).is_some_and(|(_, runs)| runs.first().map(|run| run.location) != location);
        if moved {
            return self.start_query(Query { is_retry: false, ..query }, source);
        }
        self.done.push_back(Fetched { id: query.id, group: query.group, result });
    }

    /// Counts read errors, and reports a location as lost once it has failed too often.
    fn count_read_errors(
        &mut self,
        query: &Query,
        location: Option<Location>,
        result: Result<FetchedData, FetchError>,
    ) -> Result<FetchedData, FetchError> {
        let location = location.map(|location| (location.segment, location.offset)).unwrap_or_default();
        match &result {
            Ok(_) => self.read_errors.clear(location),
            Err(FetchError::Io(error)) if self.read_errors.count(location, error, query.id.0, self.last_number) => {
                let first = if let Target::Entries { first, .. } = query.target { first } else { LogIndex(0) };
                return Err(FetchError::Lost { first });
            }
            Err(_) => {}
        }
        result
    }
}
