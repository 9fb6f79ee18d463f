//! A stream of a group's committed entries, for change data capture.

use crate::group::GroupHandle;
use crate::requests::Entries;
use raftyard_raft::LogIndex;
use raftyard_runtime::group::LogEntry;
use raftyard_runtime::identity::HistoryPin;
use raftyard_runtime::request::EntriesError;
use std::collections::VecDeque;
use std::future::{Future, poll_fn};
use std::pin::Pin;

/// Bytes of entries that are requested at a time.
const BYTES_MAX: usize = 256 << 10;

/// A stream that returns each committed entry of a group once, in log order. See [`GroupHandle::follow`].
#[derive(Debug)]
pub struct CommittedEntries {
    group: GroupHandle,
    /// The first entry that was not returned yet.
    next: LogIndex,
    read: VecDeque<LogEntry>,
    /// The request in flight, if any.
    request: Option<Entries>,
    pin: HistoryPin,
}

impl CommittedEntries {
    pub(crate) fn new(group: GroupHandle, first: LogIndex) -> CommittedEntries {
        CommittedEntries { group, next: first, read: VecDeque::new(), request: None, pin: HistoryPin::default() }
    }

    /// Returns the index of the next entry. If you store this index, you can resume from it after a restart, on this
    /// node or another.
    #[must_use]
    pub fn position(&self) -> LogIndex {
        self.next
    }

    /// Returns the next entry once it has been committed and applied on this node.
    ///
    /// The future works on any executor. It is cancel safe: if you drop the future, no entry is lost.
    ///
    /// # Errors
    /// Returns an error if the entry cannot be read on this node. The next call tries the same entry again.
    pub async fn next(&mut self) -> Result<LogEntry, EntriesError> {
        while self.read.is_empty() {
            let CommittedEntries { group, next, request, pin, .. } = self;
            let reply = poll_fn(|context| {
                let request = request.get_or_insert_with(|| group.next_entries(*next, BYTES_MAX, pin.clone()));
                Pin::new(request).poll(context)
            });
            let reply = reply.await;
            self.request = None;
            self.read.extend(reply?);
        }
        Ok(self.take())
    }

    /// Blocks this thread until the next entry is available. Do not call this on an async executor.
    ///
    /// # Errors
    /// Returns the same errors as [`next`](CommittedEntries::next).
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
