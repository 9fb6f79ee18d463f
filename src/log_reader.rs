//! The committed entries of a group as they come, for change capture.

use crate::group::{Entries, GroupHandle};
use raftyard_raft::LogIndex;
use raftyard_runtime::group::LogEntry;
use raftyard_runtime::identity::HistoryPin;
use raftyard_runtime::mail::EntriesError;
use std::collections::VecDeque;
use std::future::{Future, poll_fn};
use std::pin::Pin;

/// Bytes of entries that are requested at a time.
const BYTES_MAX: usize = 256 << 10;

/// Every committed entry of a group once, in order ([`GroupHandle::follow`]).
#[derive(Debug)]
pub struct CommittedEntries {
    group: GroupHandle,
    /// The first entry that was not returned yet.
    next: LogIndex,
    read: VecDeque<LogEntry>,
    /// The request under way, if any.
    request: Option<Entries>,
    pin: HistoryPin,
}

impl CommittedEntries {
    pub(crate) fn new(group: GroupHandle, first: LogIndex) -> CommittedEntries {
        CommittedEntries { group, next: first, read: VecDeque::new(), request: None, pin: HistoryPin::default() }
    }

    /// The index of the entry that comes next. Store it to go on from there after a restart, on any node.
    #[must_use]
    pub fn position(&self) -> LogIndex {
        self.next
    }

    /// The next entry, as soon as it is committed and applied on this node. On any executor; dropping the future loses
    /// nothing.
    ///
    /// # Errors
    /// The entry can't be read on this node. Another call tries again.
    pub async fn next(&mut self) -> Result<LogEntry, EntriesError> {
        while self.read.is_empty() {
            let CommittedEntries { group, next, request, pin, .. } = self;
            let answer = poll_fn(|context| {
                let request = request.get_or_insert_with(|| group.next_entries(*next, BYTES_MAX, pin.clone()));
                Pin::new(request).poll(context)
            });
            let answer = answer.await;
            self.request = None;
            self.read.extend(answer?);
        }
        Ok(self.take())
    }

    /// As [`next`](CommittedEntries::next), and blocks this thread until then. Not for code that runs on an executor.
    ///
    /// # Errors
    /// The same as for `next`.
    pub fn wait(&mut self) -> Result<LogEntry, EntriesError> {
        while self.read.is_empty() {
            let request =
                self.request.take().unwrap_or_else(|| self.group.next_entries(self.next, BYTES_MAX, self.pin.clone()));
            self.read.extend(request.wait()?);
        }
        Ok(self.take())
    }

    fn take(&mut self) -> LogEntry {
        let entry = self.read.pop_front().expect("read before");
        self.next = entry.index.next();
        entry
    }
}
