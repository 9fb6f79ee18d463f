//! The entries of a group's log, and their positions.
//!
//! [`GroupHandle::entries`](crate::GroupHandle::entries) reads a range of committed entries, and
//! [`GroupHandle::follow`](crate::GroupHandle::follow) streams them for change data capture.

pub use crate::group::log_reader::CommittedEntries;
pub use raftyard_raft::{LogIndex, LogPosition, Term};
pub use raftyard_runtime::group::{EntryContent, LogEntry};
