//! State machines and helpers that several test modules share.

pub(crate) mod counter;
pub(crate) mod durable_sum;
pub(crate) mod echo;
pub(crate) mod probe;
pub(crate) mod process;
pub(crate) mod single_group;
pub(crate) mod text;

/// Waits until the log is compacted up to `index`. An automatic compaction may get there first.
#[track_caller]
pub(crate) fn compact(group: &raftyard::GroupHandle, index: raftyard::entries::LogIndex) {
    let is_done = |result| matches!(result, Ok(()) | Err(raftyard::errors::CompactError::Compacted { .. }));
    raftyard_testkit::wait_until("the compaction", || is_done(group.compact(index).wait()));
}
