//! The input and the result of a job that runs a [concurrent read](crate::store::ConcurrentReads).

use super::claim::Claim;
use super::contain;
use crate::request::{Answer, ReadAnswer};
use crate::store::SharedStore;
use bytes::Bytes;
use raftyard_raft::{GroupId, LogIndex};
use raftyard_storage::prefetch::prefetch_start;
use std::sync::Arc;

/// A core reuses these values, so that a read needs no allocation and no reference count that the cores share.
pub(in crate::core) struct QueryWork {
    store: Arc<SharedStore>,
    pub(in crate::core) row: u32,
    pub(in crate::core) group: GroupId,
    /// The index that the store had applied when the read was submitted.
    pub(in crate::core) index: LogIndex,
    pub(in crate::core) claim: Claim,
    /// The job replaces the query with its response, or with `None` if the read has failed or was cancelled.
    pub(in crate::core) data: Option<Bytes>,
}

impl QueryWork {
    pub(in crate::core) fn new(store: Arc<SharedStore>) -> QueryWork {
        QueryWork { store, row: 0, group: GroupId(0), index: LogIndex(0), claim: Claim::default(), data: None }
    }

    /// Prefetches the allocations to which this value points.
    #[inline]
    pub(in crate::core) fn prefetch_parts(&self) {
        self.claim.prefetch();
        self.data.as_deref().into_iter().for_each(prefetch_start);
    }

    pub(in crate::core) fn run(&mut self) {
        let query = self.data.take().filter(|_| self.claim.start());
        self.data = query.and_then(|query| contain(|| self.store.store.read(self.group, &query)).ok());
    }

    /// Returns the answer for the caller, unless the core has failed the read in the meantime.
    pub(in crate::core) fn take_answer(&mut self) -> Option<Answer> {
        let response = self.data.take()?;
        let reply = self.claim.take_reply()?;
        Some(Answer::Read(reply, Ok(ReadAnswer { index: self.index, response })))
    }
}
