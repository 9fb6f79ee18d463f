//! The former names of methods, for programs that were written for an earlier release.

use super::Wal;
use crate::format::BatchSeq;
use raftyard_raft::{Entry, GroupId};

impl Wal {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `last_stable`")]
    pub fn released(&self) -> BatchSeq {
        self.last_stable()
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `active_batch`")]
    pub const fn filling(&self) -> BatchSeq {
        self.active_batch()
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `entries_that_fit`")]
    pub fn fitting(&self, entries: &[Entry]) -> usize {
        self.entries_that_fit(entries)
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `is_confined`")]
    pub fn is_cramped(&self) -> bool {
        self.is_confined()
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `has_all_groups`")]
    pub fn has_all(&self) -> bool {
        self.has_all_groups()
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `prefetch`")]
    pub fn look_ahead(&self, groups: impl IntoIterator<Item = GroupId>) {
        self.prefetch(groups);
    }
}
