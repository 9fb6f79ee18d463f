//! Hands the data of a partition that has lost its majority to new partitions on this node.

use super::gate::Scope;
use super::writes::REPLAY_BATCH;
use super::{Local, Transaction, apply, no_record};
use crate::partition::{INITIAL_POSITION, Phase, Record};
use crate::range::{Descriptor, KeyRange};
use crate::store::events::PartitionEvent;
use raftyard_node::GroupId;
use raftyard_node::store::Store;
use raftyard_raft::Entry;
use std::io;

impl Local {
    /// Applies the writes at the end of a log. The group must never apply another entry itself.
    pub(crate) fn replay_ended(&self, group: GroupId, entries: &[Entry]) -> io::Result<()> {
        entries.chunks(REPLAY_BATCH).try_for_each(|batch| {
            self.write_group(group, |transaction| {
                let stored = transaction.get(group).ok_or_else(|| no_record(group))?.position;
                if stored.index.next() != batch[0].index {
                    return Err(has_changed());
                }
                apply::replay(transaction, group, batch)
            })
        })
    }

    /// Creates partitions in one durable write. They take their keys and sessions from `source`, whose other keys are
    /// deleted. Without a source, there is one empty partition. `successors` must be in the order of their keys.
    ///
    /// A successor is visible before it is durable. Unlike a split's child, no log can create it again, so it must not
    /// get a replica until the fsync has succeeded.
    pub(crate) fn create_successors(&self, source: Option<&Descriptor>, successors: &[Record]) -> io::Result<()> {
        successors.iter().for_each(|successor| self.activities().note_unsynced(successor.group()));

        // A write that fails or panics may still have taken effect.
        let written = self.catch_panic(|local| local.store_successors(source, successors));
        self.sync()?;

        successors.iter().for_each(|successor| self.activities().note_synced(successor.group()));
        written
    }

    fn store_successors(&self, source: Option<&Descriptor>, successors: &[Record]) -> io::Result<()> {
        let range = &source.or(successors.first().map(|first| &first.descriptor)).ok_or_else(has_changed)?.range;
        let groups: Vec<GroupId> = successors.iter().map(Record::group).chain(source.map(Descriptor::group)).collect();

        self.write_in(&|| Scope::of(&self.table(), groups.clone(), Some(range)), |transaction| {
            let owners: Vec<GroupId> = self.table().overlapping(range).collect();
            if !owners.into_iter().eq(source.map(Descriptor::group)) {
                return Err(has_changed());
            }

            if let Some(source) = source {
                hand_over(transaction, source, successors)?;
            }
            for successor in successors {
                let partition = successor.descriptor.clone();
                transaction.notify(PartitionEvent::Replaced { partition, position: INITIAL_POSITION });
                transaction.create(successor.clone());
            }
            Ok(())
        })
    }
}

fn hand_over(transaction: &mut Transaction<'_>, source: &Descriptor, successors: &[Record]) -> io::Result<()> {
    let stored = transaction.get(source.group).map(|hosted| hosted.record);
    if stored.is_none_or(|stored| stored.descriptor != *source || stored.phase == Phase::Merged) {
        return Err(has_changed());
    }

    for Record { descriptor, .. } in successors {
        let sessions = transaction.with_aux_state(source.group, |own, _| own.split_off(&descriptor.range));
        transaction.with_aux_state(descriptor.group, |own, records| own.inherit(descriptor.group, sessions, records));
    }
    transaction.delete_records(source.group);
    transaction.local.activities().note_deleted(source.group);
    transaction.notify(PartitionEvent::Removed { partition: source.clone() });

    let kept = || successors.iter().map(|successor| &successor.descriptor.range);
    let starts = std::iter::once(source.range.start.clone()).chain(kept().filter_map(|range| range.end.clone()));
    let ends = kept().map(|range| Some(range.start.clone())).chain([source.range.end.clone()]);

    let mut gaps = starts.zip(ends).filter_map(|(start, end)| KeyRange { start, end }.non_empty());
    gaps.try_for_each(|gap| transaction.clear(&gap))
}

fn has_changed() -> io::Error {
    io::Error::other("the node's partitions have changed during the recovery")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::local::fixtures::Concurrent;
    use crate::partition::Members;
    use raftyard_node::NodeId;
    use raftyard_node::testing::TestCluster;

    const SUCCESSOR: GroupId = GroupId(2);

    /// Creates a successor with an fsync that returns `result`. Returns whether the successor may run afterwards.
    fn may_run_after(store: Concurrent, result: io::Result<()>) -> bool {
        let (started, has_started) = flume::bounded(1);
        let (finish, outcome) = flume::bounded(1);
        let sync = move || {
            started.send(()).unwrap();
            outcome.recv().unwrap()
        };

        let store = Concurrent { on_sync: Some(Box::new(sync)), ..store };
        let (local, _) = Local::load(NodeId(1), false, Box::new(store)).unwrap();

        let members = Members::initial(TestCluster::new(1).group_of_all(SUCCESSOR).configuration);
        let descriptor = Descriptor { group: SUCCESSOR, range: KeyRange::default(), generation: 1, next: None };
        let successors = [Record::new(descriptor, members, 1)];

        std::thread::scope(|scope| {
            scope.spawn(|| local.create_successors(None, &successors));
            has_started.recv_timeout(std::time::Duration::from_secs(30)).unwrap();

            let is_held = local.hosted(SUCCESSOR).is_some() && local.activities().is_unsynced(SUCCESSOR);
            finish.send(result).unwrap();
            assert!(is_held);
        });
        !local.activities().is_unsynced(SUCCESSOR)
    }

    #[test]
    fn a_successor_may_run_only_after_its_fsync_has_succeeded() {
        assert!(may_run_after(Concurrent::default(), Ok(())));
        assert!(!may_run_after(Concurrent::default(), Err(io::Error::other("the disk is gone"))));
    }

    #[test]
    fn a_successor_is_synced_even_if_the_store_panics_after_its_commit() {
        let store = Concurrent { on_event: Some(|| panic!("in the store")), ..Concurrent::default() };
        assert!(may_run_after(store, Ok(())));
    }
}
