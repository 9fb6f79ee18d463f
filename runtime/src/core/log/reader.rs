//! Lends the [`Wal`] to a component that only reads from it.

use raftyard_raft::{GroupId, LogIndex};
use raftyard_storage::wal::{FetchId, Wal};
use std::ops::Deref;

/// Starts reads. Cannot append records.
pub(in crate::core) struct WalReader<'a>(&'a mut Wal);

impl<'a> WalReader<'a> {
    #[inline]
    pub(in crate::core) fn new(wal: &'a mut Wal) -> WalReader<'a> {
        WalReader(wal)
    }

    /// See [`Wal::fetch`].
    #[inline]
    pub(in crate::core) fn fetch(
        &mut self,
        group: GroupId,
        first: LogIndex,
        last: LogIndex,
        bytes_max: usize,
    ) -> FetchId {
        self.0.fetch(group, first, last, bytes_max)
    }

    /// See [`Wal::fetch_chunk`].
    #[inline]
    pub(in crate::core) fn fetch_chunk(&mut self, group: GroupId, offset: u64) -> FetchId {
        self.0.fetch_chunk(group, offset)
    }
}

impl Deref for WalReader<'_> {
    type Target = Wal;

    #[inline]
    fn deref(&self) -> &Wal {
        self.0
    }
}
