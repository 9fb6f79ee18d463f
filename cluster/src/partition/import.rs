//! The steps by which a restore replaces a partition's data. The data itself does not pass through the log.

use super::{Phase, Record};
use crate::error::Rejection;
use raftyard_node::{Member, ReplicaId};
use serde::{Deserialize, Serialize};

/// One attempt to replace a partition's data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Import {
    /// The generation at which the import may begin. At most one import begins at each generation.
    pub(crate) generation: u64,
    /// The size of the snapshot.
    pub(crate) bytes: u64,
}

/// A repeated step succeeds without an effect.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum ImportStep {
    /// Stops the partition's requests, splits and merges. It aborts any other import.
    Begin,
    /// These replicas have installed and fsynced the data.
    Commit(Vec<ReplicaId>),
    /// Deletes all data of the partition.
    Abort,
    /// Ends an import that has installed nothing, and keeps the partition's data. It needs format 4.
    Withdraw,
}

impl Record {
    pub(crate) const fn import(&self) -> Option<Import> {
        match self.phase {
            Phase::Importing(import) | Phase::Imported(import) => Some(import),
            _ => None,
        }
    }

    /// Whether the partition serves `key`, or will serve it after an import.
    pub(crate) fn owns(&self, key: &[u8]) -> bool {
        (self.is_serving() || self.import().is_some()) && self.descriptor.range.contains(key)
    }

    /// Whether this replica may have other data than the other replicas at the same position.
    pub(crate) const fn has_uncommitted_data(&self) -> bool {
        matches!(self.phase, Phase::Imported(_))
    }

    /// Returns the record after a step, or `None` for a repetition. The result is the same on all replicas.
    pub(crate) fn after_import_step(&self, import: Import, step: &ImportStep) -> Result<Option<Record>, Rejection> {
        let is_current = self.import() == Some(import);
        let is_merging = self.phase != Phase::Serving && self.import().is_none();

        let phase = match step {
            ImportStep::Begin if is_current => return Ok(None),
            ImportStep::Begin if self.descriptor.generation != import.generation => {
                return Err(Rejection::Stale(self.group()));
            }
            ImportStep::Begin if is_merging => return Err(Rejection::Conflict(self.group())),
            ImportStep::Begin => Phase::Importing(import),

            ImportStep::Commit(_) | ImportStep::Abort | ImportStep::Withdraw if !is_current => return Ok(None),
            ImportStep::Commit(confirmed) if !self.may_commit_with(confirmed) => {
                return Err(Rejection::Conflict(self.group()));
            }
            ImportStep::Commit(_) | ImportStep::Abort | ImportStep::Withdraw => Phase::Serving,
        };

        let mut record = self.with_phase(phase);
        record.descriptor.generation += 1;
        Ok(Some(record))
    }

    /// Whether the partition stays available if only the `confirmed` replicas have the data. The leader may already
    /// have decided to exchange voters for learners, so the majority must also survive that exchange.
    pub(crate) fn may_commit_with(&self, confirmed: &[ReplicaId]) -> bool {
        let configuration = &self.members.configuration;
        let is_empty = |member: &Member| !confirmed.contains(&member.replica);
        let empty = configuration.voters().chain(configuration.learners()).filter(is_empty).count();

        self.has_majority_in(confirmed) && empty * 2 < configuration.voters().count()
    }

    pub(crate) fn has_majority_in(&self, replicas: &[ReplicaId]) -> bool {
        self.members.configuration.has_quorum(|replica| replicas.contains(&replica))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::partition::Members;
    use crate::range::{Descriptor, KeyRange};
    use raftyard_node::{Configuration, GroupId, NodeId};

    const IMPORT: Import = Import { generation: 1, bytes: 10 };

    fn importing() -> Record {
        importing_with_learners(&[])
    }

    fn importing_with_learners(learners: &[u64]) -> Record {
        let members =
            |ids: &[u64]| ids.iter().map(|id| Member { replica: ReplicaId(*id), node: NodeId(*id) }).collect();
        let configuration = Configuration::with_learners(members(&[1, 2, 3]), members(learners)).unwrap();
        let descriptor = Descriptor { group: GroupId(2), range: KeyRange::default(), generation: 1, next: None };
        let serving = Record::new(descriptor, Members::initial(configuration), 1);

        serving.after_import_step(IMPORT, &ImportStep::Begin).unwrap().unwrap()
    }

    fn commit<const COUNT: usize>(replicas: [u64; COUNT]) -> ImportStep {
        ImportStep::Commit(replicas.map(ReplicaId).to_vec())
    }

    #[test]
    fn repeated_and_late_steps_have_no_effect() {
        assert_eq!(importing().after_import_step(IMPORT, &ImportStep::Begin), Ok(None));

        let done = importing().after_import_step(IMPORT, &commit([1, 2])).unwrap().unwrap();
        assert_eq!(done.after_import_step(IMPORT, &commit([1, 2])), Ok(None));
        assert_eq!(done.after_import_step(IMPORT, &ImportStep::Abort), Ok(None));
        assert_eq!(done.after_import_step(IMPORT, &ImportStep::Begin), Err(Rejection::Stale(GroupId(2))));
    }

    #[test]
    fn a_commit_needs_a_majority_of_the_current_voters() {
        assert_eq!(importing().after_import_step(IMPORT, &commit([1, 4])), Err(Rejection::Conflict(GroupId(2))));
    }

    #[test]
    fn a_commit_needs_a_majority_that_survives_the_promotion_of_the_learners() {
        let accepts = |learners, step| importing_with_learners(learners).after_import_step(IMPORT, &step).is_ok();

        assert!(!accepts(&[4], commit([1, 2])));
        assert!(!accepts(&[4, 5], commit([1, 2, 3])));

        assert!(accepts(&[4], commit([1, 2, 3])));
        assert!(accepts(&[4], commit([1, 2, 4])));
    }
}
