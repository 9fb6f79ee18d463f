//! The queues of replicas that wait for a poll. A flag in each replica keeps it from being in a queue twice.

use super::ReplicaTable;
use crate::core::ids::Row;

impl ReplicaTable {
    /// Makes a replica wait for the cost budget of a later turn.
    pub(in crate::core) fn postpone(&mut self, row: Row) {
        if !std::mem::replace(&mut self[row].postponed, true) {
            self.postponed.push_back(row);
        }
    }

    pub(in crate::core) fn has_postponed(&self) -> bool {
        !self.postponed.is_empty()
    }

    /// Removes the replica that has waited longest for the cost budget.
    #[inline]
    pub(in crate::core) fn pop_postponed(&mut self) -> Option<Row> {
        let row = self.postponed.pop_front()?;
        self[row].postponed = false;
        Some(row)
    }

    /// Makes a replica wait for space in a batch. Its next record has at most `bytes_max` bytes of entries.
    pub(in crate::core) fn wait_for_batch(&mut self, row: Row, bytes_max: usize) {
        if !std::mem::replace(&mut self[row].waits_for_batch, true) {
            self.unrecorded.push(row, self[row].raft.bytes_to_persist(bytes_max));
        }
    }

    pub(in crate::core) fn has_unrecorded(&self) -> bool {
        !self.unrecorded.is_empty()
    }

    /// Removes the next replica that waits for space in a batch. Returns `None` if there is none, or if that replica has to wait
    /// longer because its record has grown.
    pub(in crate::core) fn pop_unrecorded(&mut self, bytes_max: usize) -> Option<Row> {
        let row = self.unrecorded.pop()?;
        if self.unrecorded.put_back_if_grown(row, self[row].raft.bytes_to_persist(bytes_max)) {
            return None;
        }
        self[row].waits_for_batch = false;
        Some(row)
    }
}
