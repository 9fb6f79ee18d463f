//! Applies the steps of an import.

use super::Applying;
use crate::error::Rejection;
use crate::partition::{Import, ImportStep, Phase, Record};
use crate::store::events::PartitionEvent;
use raftyard_node::entries::LogPosition;
use std::io;

impl Applying<'_, '_> {
    /// Whether a step commits data that this replica has not installed.
    pub(super) fn lacks_imported_data(&self, import: Import, step: &ImportStep) -> bool {
        let record = &self.hosted.record;
        let commits = matches!(step, ImportStep::Commit(confirmed) if record.may_commit_with(confirmed));

        commits && record.phase == Phase::Importing(import)
    }

    /// Returns the record after the step. The caller commits that record together with the other effects.
    pub(super) fn step_import(
        &mut self,
        import: Import,
        step: &ImportStep,
        position: LogPosition,
    ) -> io::Result<Result<Record, Rejection>> {
        let old = &self.hosted.record;
        let group = old.group();
        let new = match old.after_import_step(import, step) {
            Ok(Some(new)) => new,
            unchanged => return Ok(unchanged.map(|_| Record::clone(old))),
        };

        // A restore of format 2 may have left chunks.
        self.transaction.with_aux_state(group, |aux_state, records| aux_state.take_staged(group, records));

        if old.import().is_some() && !matches!(step, ImportStep::Withdraw) {
            // Only some replicas may have installed the data, and deleting it makes them equal again.
            if !matches!(step, ImportStep::Commit(_)) {
                self.transaction.timer.set_bulk();
                self.transaction.batch()?.clear(&new.descriptor.range)?;
                self.transaction.local.integrity.note_replaced(&new.descriptor.range);
            }
            self.transaction.notify(PartitionEvent::Replaced { partition: new.descriptor.clone(), position });
        }
        if old.import().is_some() {
            self.transaction.local.activities().note_outdated_report(group);
        }
        Ok(Ok(new))
    }
}
