//! Deletes a partition's part of a range.

use super::Applying;
use crate::codec::encode;
use crate::partition::{Reply, Token};
use crate::range::KeyRange;
use raftyard_node::entries::LogPosition;
use std::io;
use std::sync::Arc;

impl Applying<'_, '_> {
    /// Deletes the keys in a separate write. All earlier commands must have been committed to the store.
    ///
    /// The response is the end of the deleted part. The session keeps it, so a repeated attempt reports the same
    /// part even if the partition has been split or merged since.
    pub(super) fn delete_range(&mut self, range: &KeyRange, token: &Token, position: LogPosition) -> io::Result<Reply> {
        let record = Arc::clone(&self.hosted.record);
        let group = record.group();
        let Some(part) = range.intersection(&record.descriptor.range).filter(|_| record.serves(&range.start)) else {
            return Ok(Reply::Elsewhere(record));
        };

        let verdict = self.transaction.with_aux_state(group, |aux_state, _| aux_state.check(token, &record.descriptor));
        if let Some(reply) = verdict.into_reply() {
            return Ok(reply);
        }

        self.transaction.timer.set_bulk();

        // `Transaction::clear` would also end a quarantine, although the replica keeps its other data and its sessions.
        let cleared = self.transaction.batch()?.clear(&part);
        cleared.inspect_err(|error| self.note_failed_command(error, position.index))?;

        let response = encode(&part.end);
        self.transaction.record_response(group, token, &range.start, &response, false);

        self.hosted.position = position;
        self.save();
        self.transaction.commit()?;

        self.transaction.local.activities().note_outdated_report(group);
        Ok(Reply::Response(response))
    }
}
