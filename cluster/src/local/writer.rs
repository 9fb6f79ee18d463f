//! Admits transactions, and writes the records that belong to no single group.
//!
//! Overlapping writes must change different records, and a crash may lose them in either order. The *shared records*,
//! which are the blocks of positions, the old deltas and the marks, are therefore changed only by a transaction that
//! excludes all others, or by a short write without data. Such a write stores only facts from completed writes.

use super::aux_state::{AuxStates, Changes};
use super::deltas::{Deltas, SharedDeltas};
use super::gate::{Gate, Permit, Scope};
use super::monitor::Work;
use super::{Loaded, Local, Row, Table, owners, records};
use crate::codec::encode;
use crate::lock::{lock, try_lock};
use crate::partition::Phase;
use crate::store::RecordChange;
use crate::store::events::PartitionEvent;
use raftyard_node::GroupId;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard};

/// The state that only transactions use.
pub(super) struct Writer {
    /// It is entered before any of the mutexes is locked.
    gate: Gate,
    /// Held during a separate write of shared records. Its holder has no other batch open.
    shared_records: Mutex<()>,
    /// Held while the store handles the event of a write.
    events: Mutex<()>,
    accepts_concurrent_batches: bool,
    commits_separately: bool,
    aux_states: AuxStates,
    /// It is locked after the table.
    deltas: SharedDeltas,
    /// Whether the store has been written to.
    has_owner: AtomicBool,
    /// Whether memory may differ from the store, because a transaction has not ended normally.
    is_dirty: AtomicBool,
}

/// The kind of [`Scope`] that a transaction holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Access {
    Exclusive,
    Batch,
    Groups,
}

impl Writer {
    pub(super) fn new(
        aux_states: AuxStates,
        deltas: Deltas,
        has_owner: bool,
        accepts_concurrent_batches: bool,
        commits_separately: bool,
    ) -> Writer {
        Writer {
            gate: Gate::default(),
            shared_records: Mutex::default(),
            events: Mutex::default(),
            accepts_concurrent_batches,
            commits_separately,
            aux_states,
            deltas: SharedDeltas::new(deltas),
            has_owner: has_owner.into(),
            is_dirty: false.into(),
        }
    }

    pub(super) const fn accepts_concurrent_batches(&self) -> bool {
        self.accepts_concurrent_batches
    }

    /// Whether the store commits partitions separately, so that no record may describe several partitions.
    pub(super) const fn commits_separately(&self) -> bool {
        self.commits_separately
    }

    pub(super) const fn aux_states(&self) -> &AuxStates {
        &self.aux_states
    }

    pub(super) fn deltas(&self) -> MutexGuard<'_, Deltas> {
        self.deltas.collect()
    }

    pub(super) const fn shared_deltas(&self) -> &SharedDeltas {
        &self.deltas
    }

    pub(super) fn is_store_new(&self) -> bool {
        !self.has_owner.load(Ordering::Relaxed)
    }

    pub(super) fn note_owner(&self) {
        self.has_owner.store(true, Ordering::Relaxed);
    }

    /// Makes the next transaction read the records from the store.
    pub(super) fn invalidate(&self) {
        self.is_dirty.store(true, Ordering::Relaxed);
    }

    /// Waits for a scope. `scope` is called again afterwards, because the ranges may have changed meanwhile.
    #[inline]
    pub(super) fn admit(&self, local: &Local, scope: &dyn Fn() -> Scope) -> io::Result<(Permit<'_>, Access)> {
        // The first write stores the owner, so no other write may survive without it.
        let allows_overlaps = || self.accepts_concurrent_batches && !self.is_store_new();

        loop {
            let (permit, access, is_current) = match allows_overlaps().then(scope) {
                None => (self.enter_alone(local)?, Access::Exclusive, !allows_overlaps()),
                Some(Scope::Node) => (self.enter_alone(local)?, Access::Exclusive, true),
                Some(batch @ Scope::Batch(_)) => (self.gate.enter(batch), Access::Batch, allows_overlaps()),
                Some(groups) => {
                    (self.gate.enter(groups.clone()), Access::Groups, allows_overlaps() && scope() == groups)
                }
            };

            if self.is_dirty.load(Ordering::Relaxed) {
                drop(permit);
                self.enter_alone(local)?;
            } else if is_current {
                return Ok((permit, access));
            }
        }
    }

    #[inline]
    fn enter_alone(&self, local: &Local) -> io::Result<Permit<'_>> {
        let permit = self.gate.enter(Scope::Node);
        if self.is_dirty.load(Ordering::Relaxed) {
            self.reload(local)?;
        }
        Ok(permit)
    }

    /// Reads the records again, because a write that has reported an error may have been committed.
    #[cold]
    fn reload(&self, local: &Local) -> io::Result<()> {
        let mut timer = local.monitor.time(Work::Transaction);
        let loaded = self.load_records(local)?;

        self.aux_states.replace(loaded.aux_states, loaded.journal);
        *self.deltas() = loaded.deltas;
        self.has_owner.store(loaded.owner.is_some(), Ordering::Relaxed);
        local.integrity.absorb(loaded.marks);
        local.catalog.reload(loaded.catalog);

        let groups: Vec<GroupId> = loaded.table.values().map(|hosted| hosted.record.group()).collect();
        loaded.table.values().for_each(|hosted| local.routes().learn_record(&hosted.record));
        let events = missed_events(&local.table(), &loaded.table);
        local.table.change(|table| *table = loaded.table);
        groups.into_iter().for_each(|group| local.activities().wake(group));

        self.is_dirty.store(false, Ordering::Relaxed);
        events.iter().for_each(|event| self.notify(local, event));
        timer.would_fail = false;
        Ok(())
    }

    /// Reads the records. If the store commits partitions separately, first converts any records of the other kind.
    fn load_records(&self, local: &Local) -> io::Result<Loaded> {
        let stored = local.store.records()?;
        let mut conversion = if self.commits_separately { owners::delete_packed(&stored) } else { Changes::new() };
        let loaded = records::load(stored)?;
        if conversion.is_empty() {
            return Ok(loaded);
        }

        owners::store_unpacked(loaded, &mut conversion);
        write_records(local, conversion, None, |records| local.store.begin()?.commit(records))?;
        records::load(local.store.records()?)
    }

    /// Passes the event of a write to the store, which may rely on receiving one such event at a time.
    pub(super) fn notify(&self, local: &Local, event: &PartitionEvent) {
        let _guard = lock(&self.events);
        local.store.on_event(event);
    }

    /// Stores the marks that have changed.
    pub(super) fn store_marks(&self, local: &Local) -> io::Result<()> {
        if !local.integrity.has_unsaved() {
            return Ok(());
        }

        let _guard = lock(&self.shared_records);
        write_shared_records(local, Changes::new())
    }

    /// Writes a checkpoint, unless another transaction is writing shared records.
    #[cold]
    pub(super) fn try_checkpoint(&self, local: &Local) -> io::Result<()> {
        match try_lock(&self.shared_records) {
            None => Ok(()),
            Some(_guard) => self.checkpoint(local, None),
        }
    }

    /// Leaves a partition's position only in its own record, until [`Deltas::pack`] is called or the records are
    /// reloaded. The caller must hold the partition's scope.
    pub(super) fn unpack(&self, local: &Local, group: GroupId) -> io::Result<()> {
        let _guard = lock(&self.shared_records);
        self.checkpoint(local, Some(group))
    }

    fn checkpoint(&self, local: &Local, unpacked: Option<GroupId>) -> io::Result<()> {
        // The lock keeps the rows from being replaced, so they have the positions of all deltas that are covered.
        let table = local.table();
        let records = self.deltas().separate_checkpoint(&table, unpacked);
        drop(table);

        write_shared_records(local, records)?;
        self.deltas().end_checkpoint(unpacked);
        Ok(())
    }
}

/// The batch begins only after all its records are known, so no crash can keep it and lose a write that it describes.
fn write_shared_records(local: &Local, records: Changes) -> io::Result<()> {
    let marks = local.integrity.begin_write();
    if records.is_empty() && marks.is_none() {
        return Ok(());
    }

    write_records(local, records, marks, |records| local.store.begin()?.commit(records))
}

/// Passes the encoded `records` and `marks` to `write`.
#[inline]
pub(super) fn write_records(
    local: &Local,
    mut records: Changes,
    marks: Option<Changes>,
    write: impl FnOnce(&[RecordChange]) -> io::Result<()>,
) -> io::Result<()> {
    if let Some(marks) = &marks {
        records.extend(marks.clone());
    }

    let records: Vec<_> = records.into_iter().map(|(key, value)| RecordChange { key: encode(&key), value }).collect();
    let written = write(&records);
    local.has_unsynced.store(true, Ordering::SeqCst);
    written?;

    if let Some(marks) = &marks {
        local.integrity.confirm_write(marks);
    }
    Ok(())
}

/// Returns the events for a write that has taken effect although it has failed.
fn missed_events(before: &Table, after: &Table) -> Vec<PartitionEvent> {
    let state_in = |table: &Table, hosted: &Row| {
        let found = table.get(hosted.record.group()).filter(|found| found.record.phase != Phase::Merged);
        found.map(|found| (found.record.descriptor.generation, found.position()))
    };
    let partition = |hosted: &Row| hosted.record.descriptor.clone();
    let removed = before.owners().filter(|old| state_in(after, old).is_none());
    let replaced = after.owners().filter(|new| state_in(before, new) != state_in(after, new));
    let removed = removed.map(|old| PartitionEvent::Removed { partition: partition(old) });
    removed
        .chain(replaced.map(|new| PartitionEvent::Replaced { partition: partition(new), position: new.position() }))
        .collect()
}

#[cfg(test)]
mod tests;
