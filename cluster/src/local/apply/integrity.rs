//! Applies the commands that compare and quarantine replicas. They change neither the data nor the partition's record.

use super::Applying;
use crate::local::Symptom;
use crate::partition::{Content, Reply, capture_id};
use crate::quarantine::{DataVersion, Ruling};
use crate::range::KeyRange;
use raftyard_node::NodeId;
use raftyard_node::entries::LogIndex;
use std::io;
use std::sync::Arc;

impl Applying<'_, '_> {
    /// Takes this replica's view. All earlier commands must have been committed to the store.
    pub(super) fn capture(&self, range: &KeyRange, content: Content, nonce: u64, index: LogIndex) -> Reply {
        let local = self.transaction.local;
        let record = &self.hosted.record;
        local.activities().note_capture(record.group(), index);

        // A partition moves during an import too, and a move needs a comparison.
        if !record.owns(&range.start) || content == Content::Snapshot && !record.is_serving() {
            return Reply::Elsewhere(Arc::clone(record));
        }
        if let Some(reply) = local.captures.repeat_reply(nonce) {
            return reply;
        }

        let mark = local.mark_of(record);
        let is_needed = match content {
            Content::Checksum => !mark.has_store_failed(),
            Content::Snapshot => !mark.is_quarantined() && record.members.possible_leaders().contains(&local.own),
        };
        if is_needed {
            local.captures.open(self.transaction, capture_id(record.group(), index), record, range, content);
        }

        let reply = Reply::Captured(Arc::clone(record), index);
        local.captures.note_reply(nonce, &reply);
        reply
    }

    /// Applies this node's ruling to the partition's part of `range`.
    pub(super) fn judge(&self, range: &KeyRange, rulings: &[(NodeId, Ruling)], index: LogIndex) -> Reply {
        let local = self.transaction.local;
        let record = &self.hosted.record;
        if !record.owns(&range.start) {
            return Reply::Elsewhere(Arc::clone(record));
        }

        let end = range.end.iter().chain(&record.descriptor.range.end).min().cloned();
        let own_part = KeyRange { start: range.start.clone(), end };
        let now = DataVersion { generation: record.descriptor.generation, index };
        if let Some((_, ruling)) = rulings.iter().find(|(node, _)| *node == local.own) {
            if *ruling == Ruling::Trust {
                local.accept_known_damage(&own_part);
            }
            local.update_mark(&own_part, |mark| mark.after(*ruling, now));
        }

        Reply::Record(Arc::clone(record))
    }

    #[cold]
    pub(super) fn note_failed_command(&self, error: &io::Error, index: LogIndex) {
        let symptom = Symptom::Command(index, error.to_string());
        self.transaction.local.note_store_error(&self.hosted.record.descriptor, error, Some(symptom));
    }
}
