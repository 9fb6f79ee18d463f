//! Fetches read entries and snapshots back while the log is running.
//!
//! A fetch must never read a batch that has not been released. It must not trust the bytes that it reads: every record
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
use crate::wal::reader::tells_of_medium;
use raftyard_raft::{Entry, GroupId, LogIndex};
use read_errors::Refusals;
pub(super) use records::What;
use records::{Fetch, Wanted};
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
    /// Fetches of records that are not released yet.
    deferred: Vec<Wanted>,
    /// Fetches that wait until fewer fetches are in flight, ordered by the location of their first record. After
    /// startup, a core fetches for all of its groups. This order lets it read the log in one pass, regardless of the
    /// order of the requests.
    waiting: BTreeMap<Turn, Wanted>,
    /// The key of the fetch that was last started from `waiting`.
    last_turn: Turn,
    /// The fetches in flight, by number.
    under_way: FxHashMap<u64, Fetch>,
    windows: Windows,
    refusals: Refusals,
    done: VecDeque<Fetched>,
}

/// A segment, a byte offset in that segment, and the number of a fetch.
type Turn = (u32, u32, u64);

/// The parts of the log that fetches borrow.
pub(super) struct Source<'a> {
    pub(super) index: &'a Index,
    pub(super) files: &'a mut Files,
    pub(super) io: &'a mut Operations,
    /// The segment and byte offset at which the first unreleased batch starts or will start.
    pub(super) unreleased_from: (u32, u32),
}

impl Source<'_> {
    /// Returns whether the batch that contains the record has been released.
    fn is_released(&self, location: Location) -> bool {
        location.segment != IN_ACTIVE_BATCH && (location.segment, location.offset) < self.unreleased_from
    }

    /// The offset in a segment up to which its batches are released.
    fn released_upto(&self, segment: u32) -> u64 {
        let (filled, offset) = self.unreleased_from;
        match segment.cmp(&filled) {
            Ordering::Less => u64::MAX,
            Ordering::Equal => offset.into(),
            Ordering::Greater => 0,
        }
    }

    fn read(&mut self, purpose: ReadFor, span: Span) -> Result<(), IoError> {
        self.files.read(purpose, span, self.unreleased_from.0, self.io)
    }
}

impl Fetches {
    /// Starts a fetch. [`poll`](Self::poll) returns its result.
    pub(super) fn want(&mut self, group: GroupId, what: What, source: &mut Source<'_>) -> FetchId {
        let id = FetchId(self.next_number());
        self.begin(Wanted { id, group, what, again: false }, source);
        id
    }

    fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    /// Starts queued fetches, and returns the next completed fetch.
    pub(super) fn poll(&mut self, source: &mut Source<'_>) -> Option<Fetched> {
        while self.under_way.len() < FETCHES_MAX
            && let Some(next) = self.next_waiting()
        {
            self.begin(next, source);
        }
        if self.under_way.is_empty() {
            self.windows.clear();
        }
        self.done.pop_front()
    }

    fn next_waiting(&mut self) -> Option<Wanted> {
        let next = self.waiting.range(self.last_turn..).next().or_else(|| self.waiting.first_key_value());
        self.last_turn = *next?.0;
        self.waiting.remove(&self.last_turn)
    }

    fn begin(&mut self, wanted: Wanted, source: &mut Source<'_>) {
        let Some((replica, mut runs)) = wanted.find(source.index) else {
            let Wanted { id, group, .. } = wanted;
            self.done.push_back(Fetched { id, group, result: Err(FetchError::Gone) });
            return;
        };
        if runs.iter().any(|run| !source.is_released(run.location)) {
            self.deferred.push(wanted);
            return;
        }
        if self.under_way.len() >= FETCHES_MAX {
            let location = runs.first().map_or_else(Location::default, |run| run.location);
            self.waiting.insert((location.segment, location.offset, wanted.id.0), wanted);
            return;
        }
        if wanted.again {
            runs.truncate(1);
        }
        let number = wanted.id.0;
        let fetch = Fetch::new(wanted, replica, runs);
        let spans = fetch.spans();
        self.under_way.insert(number, fetch);
        for (read, span) in spans.into_iter().enumerate() {
            let request = Request { fetch: number, read, span };
            if wanted.again { self.read_alone(request, source) } else { self.read(request, source) }
        }
    }

    /// Retries the deferred fetches after more batches were released.
    pub(super) fn handle_released(&mut self, source: &mut Source<'_>) {
        for wanted in std::mem::take(&mut self.deferred) {
            self.begin(wanted, source);
        }
    }

    /// Forgets the read errors of a segment that was freed.
    pub(super) fn forget_segment(&mut self, segment: u32) {
        self.refusals.forget_segment(segment);
    }

    /// Handles the completion of one read of a fetch.
    pub(super) fn handle_read(
        &mut self,
        number: u64,
        read: usize,
        result: Result<AlignedBuf, IoError>,
        source: &mut Source<'_>,
    ) {
        let fetch = self.under_way.get_mut(&number).expect("a fetch lives until its last read ended");
        if !fetch.handle_read(read, result) {
            return;
        }
        let (wanted, location) = (fetch.wanted, fetch.location());
        let result = fetch.outcome(source.index);
        self.under_way.remove(&number);
        let unread = match &result {
            Err(FetchError::Lost { .. }) => true,
            Err(FetchError::Io(error)) => tells_of_medium(error),
            _ => false,
        };
        if unread && !wanted.again {
            return self.begin(Wanted { again: true, ..wanted }, source);
        }
        let result = self.count_refusals(&wanted, location, result);
        // If the record was relocated in the meantime, read it from its new location.
        let moved = matches!(result, Err(FetchError::Gone))
            && wanted.find(source.index).is_some_and(|(_, runs)| runs.first().map(|run| run.location) != location);
        if moved {
            return self.begin(Wanted { again: false, ..wanted }, source);
        }
        self.done.push_back(Fetched { id: wanted.id, group: wanted.group, result });
    }

    /// Counts read errors, and reports a location as lost once it has failed too often.
    fn count_refusals(
        &mut self,
        wanted: &Wanted,
        location: Option<Location>,
        result: Result<FetchedData, FetchError>,
    ) -> Result<FetchedData, FetchError> {
        let location = location.map(|location| (location.segment, location.offset)).unwrap_or_default();
        match &result {
            Ok(_) => self.refusals.clear(location),
            Err(FetchError::Io(error)) if self.refusals.count(location, error, wanted.id.0, self.last_number) => {
                let first = if let What::Entries { first, .. } = wanted.what { first } else { LogIndex(0) };
                return Err(FetchError::Lost { first });
            }
            Err(_) => {}
        }
        result
    }
}
