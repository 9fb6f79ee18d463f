//! Runs the campaign's operations on the engine in `tests/redb_engine`. Each operation writes a distinct key, so
//! lost and duplicated operations can be detected.

use raftyard::entries::LogIndex;
use raftyard_bench::verify::{AppliedSequence, OperationId};
use raftyard_redb_engine::{Store, pairs_of};

pub(super) fn command_of(id: OperationId) -> Vec<u8> {
    [format!("{}=", id.0).into_bytes(), crate::crashes::node::command_of(id)].concat()
}

/// Returns all operations in a group's replica, in the order in which they were applied.
pub(super) fn sequence(store: &Store, group: u64) -> Result<AppliedSequence, redb::Error> {
    let mut pairs = pairs_of(store, group)?.collect::<Result<Vec<_>, _>>()?;
    pairs.sort_by_key(|(_, value)| value.value().0);
    let mut sequence = AppliedSequence::default();
    for (_, value) in pairs {
        let (index, times, value) = value.value();
        (0..times).for_each(|_| sequence.push(LogIndex(index), value));
    }
    Ok(sequence)
}
