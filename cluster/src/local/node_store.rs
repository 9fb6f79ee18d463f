//! The [`Store`] through which the node's Raft groups reach the partitions and the catalog's replica.

use super::monitor::Work;
use super::{Hosted, Local, Symptom, apply, reads, snapshots};
use crate::catalog::CATALOG;
use crate::partition::{Command, Phase};
use crate::steps::has_only_voter;
use crate::store::events::PartitionEvent;
use bytes::Bytes;
use raftyard_node::entries::{LogIndex, LogPosition};
use raftyard_node::machine::Checksum;
use raftyard_node::service::{Affiliation, ConcurrentReads, Gauge, Isolation};
use raftyard_node::store::{GroupBatch, Offer, Snapshot, Store};
use raftyard_node::{Configuration, GroupId, NodeId};
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

const SUSPENDED: &str = "the replica stays closed until the nodes in the settings have replied";

impl Store for Local {
    fn open(&self, group: GroupId) -> io::Result<LogPosition> {
        if self.is_suspended() {
            return Err(io::Error::other(SUSPENDED));
        }
        if group != CATALOG && self.is_withdrawing() {
            return Err(io::Error::other("the node waits for the catalog to confirm its lower application_version"));
        }
        if group == CATALOG && self.catalog.has_panicked() {
            self.writer.invalidate();
        }

        if group != CATALOG {
            self.openings.fetch_add(1, Ordering::SeqCst);
        }

        // Beginning a transaction reloads the records at the start, and after a failed write.
        self.write_group(group, |transaction| {
            if group == CATALOG {
                // The caller treats the returned position as durable after its next fsync.
                transaction.store_catalog();
            }

            let position = self.state_of(group).map(|(position, _)| position);
            self.activities().note_opened(group, position.is_some());
            Ok(position.unwrap_or_default())
        })
    }

    fn reason_to_start_closed(&self, group: GroupId, logged: &Configuration) -> Option<&'static str> {
        if self.is_suspended() {
            return Some(SUSPENDED);
        }

        // Either the store or the log may be ahead.
        let stored = &self.hosted(group)?.record.members.configuration;
        let is_only_voter = has_only_voter(stored, self.own) || has_only_voter(logged, self.own);

        (is_only_voter && self.had_peers).then_some(
            "the replica is its partition's only voter and may be an old copy, so it stays closed until the catalog \
             has confirmed its members",
        )
    }

    fn members(&self, group: GroupId) -> io::Result<Option<(Configuration, LogIndex)>> {
        Ok(self.state_of(group).map(|(_, members)| (Configuration::clone(&members.configuration), members.index)))
    }

    fn apply(&self, batch: &mut [GroupBatch<'_>]) -> io::Result<()> {
        apply::apply(self, batch).inspect_err(|error| self.monitor.note_error(error))
    }

    fn accepts_concurrent_batches(&self) -> bool {
        self.writer.accepts_concurrent_batches()
    }

    fn sync(&self) -> io::Result<()> {
        let result = self.syncs.run(|| {
            self.has_unsynced.store(false, Ordering::SeqCst);
            let _timer = self.monitor.time(Work::Sync);
            self.store.sync()
        });
        result.inspect_err(|_| self.syncs.failure().iter().for_each(|error| self.monitor.note_failed_sync(error)))
    }

    fn read(&self, group: GroupId, query: &Bytes) -> io::Result<Bytes> {
        reads::read(self, group, query).map(|reply| reply.encode())
    }

    fn concurrent_reads(&self) -> Option<ConcurrentReads> {
        self.store.accepts_concurrent_reads().then(reads::concurrent_reads)
    }

    fn isolation(&self) -> Option<Isolation> {
        Some(Isolation {
            is_long_command: |command| !Command::is_write(command),
            is_long_query: reads::is_long,
            // Only a `Cluster` detects a source that hangs.
            has_concurrent_sources: self.has_catalog,
            resident: self.has_catalog.then_some(CATALOG),
        })
    }

    fn resident_position(&self) -> Option<LogPosition> {
        self.catalog.stored_position()
    }

    fn snapshot(&self, group: GroupId) -> io::Result<Option<Snapshot>> {
        if group == CATALOG {
            return Ok(self.catalog().as_ref().map(snapshots::of_catalog));
        }
        self.view_group(group, |transaction| snapshots::take(transaction, group))
    }

    fn offer(&self, group: GroupId, header: &[u8]) -> io::Result<Offer> {
        snapshots::offer(&self.this.upgrade().expect("the caller holds a reference"), group, header)
    }

    fn destroy(&self, group: GroupId) -> io::Result<()> {
        self.remove_group(group, |transaction| {
            self.activities().note_destroyed(group);
            // A merged source keeps its record until the removal is durable, so that a restart repeats the removal.
            let is_merged = self.hosted(group).is_some_and(|hosted| hosted.record.phase == Phase::Merged);
            if is_merged || self.table().is_pinned(group) {
                transaction.detach(group);
                return Ok(());
            }
            transaction.delete(group)
        })
    }

    fn checksum(&self, group: GroupId) -> io::Result<Option<Checksum>> {
        if group == CATALOG {
            return Ok(None);
        }
        let local = self.this.upgrade().expect("the caller holds a reference");

        self.view_group(group, |transaction| {
            // The target of a merge may already be writing to the keys of a source that it has absorbed.
            let hosted = transaction.get(group).filter(|hosted| hosted.record.phase != Phase::Merged);
            let hosted = hosted.filter(|hosted| !hosted.record.has_uncommitted_data());
            let Some(Hosted { record, .. }) = hosted.filter(|hosted| !self.mark_of(&hosted.record).is_faulty()) else {
                return Ok(None);
            };

            transaction.timer.set_bulk();
            let checksum = self.store.checksum(&record.descriptor.range);
            let epoch = self.integrity.epoch();
            let note = move |error: &_| {
                local.note_view_error(epoch, &record.descriptor, error, Some(Symptom::Checksum));
            };

            let checksum = checksum.inspect_err(&note)?;
            Ok(checksum.map(|mut checksum| Checksum::in_steps(move || checksum.step().inspect_err(&note))))
        })
    }

    fn on_leader_change(&self, group: GroupId, leader: Option<NodeId>) {
        self.routes().set_leader(group, leader);
        self.trails.note_new_leader(group);
        self.activities().note_leader(group, leader.is_some(), leader == Some(self.own));
        self.sampler.restart(group, false);
        if group != CATALOG {
            self.store.on_event(&PartitionEvent::LeaderChanged { partition: group, leader });
        }
    }

    fn gauge(&self) -> Option<Arc<Gauge>> {
        self.has_catalog.then(|| Arc::clone(self.monitor.gauge()))
    }

    fn affiliation(&self) -> Option<Arc<Affiliation>> {
        self.affiliation.get().cloned()
    }
}
