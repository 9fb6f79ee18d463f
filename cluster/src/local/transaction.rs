//! Atomic writes to the store. Changes to partitions become visible to other threads only when the store has committed them.
//!
//! A transaction normally excludes all others. If the store accepts concurrent batches, the transactions that only apply the application's
//! commands run concurrently. Each of those changes only its own partitions' data, sessions and positions.

use super::aux_state::{AuxState, Changes};
use super::deltas::Deltas;
use super::monitor::{Timer, Work};
use super::positions::{self, Change};
use super::records::{self, Key};
use super::{Hosted, Local, NodeMetadata, Table};
use crate::catalog::{CATALOG, Catalog, Head};
use crate::codec::{encode, encode_extended};
use crate::events::PartitionEvent;
use crate::lock::lock;
use crate::names::NameTexts;
use crate::partition::{INITIAL_POSITION, Phase, Record};
use crate::quarantine::Mark;
use crate::range::{Descriptor, KeyRange};
use crate::store::{RecordChange, WriteBatch};
use raftyard_node::GroupId;
use raftyard_node::entries::{LogIndex, LogPosition};
use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

/// The state that only transactions use.
pub(super) struct Writer {
    /// Held for a whole transaction. It is locked before any of the mutexes.
    gate: RwLock<()>,
    accepts_concurrent_batches: bool,
    aux_states: Mutex<BTreeMap<GroupId, AuxState>>,
    /// It is locked after the table.
    deltas: Mutex<Deltas>,
    /// Whether the store has been written to.
    has_owner: AtomicBool,
    /// Whether memory may differ from the store, because a transaction has not ended normally.
    is_dirty: AtomicBool,
}

impl Writer {
    pub(super) fn new(
        aux_states: BTreeMap<GroupId, AuxState>,
        deltas: Deltas,
        has_owner: bool,
        accepts_concurrent_batches: bool,
    ) -> Writer {
        let (gate, is_dirty) = Default::default();
        Writer {
            gate,
            accepts_concurrent_batches,
            aux_states: aux_states.into(),
            deltas: deltas.into(),
            has_owner: has_owner.into(),
            is_dirty,
        }
    }

    pub(super) const fn accepts_concurrent_batches(&self) -> bool {
        self.accepts_concurrent_batches
    }

    pub(super) fn is_store_new(&self) -> bool {
        !self.has_owner.load(Ordering::Relaxed)
    }

    fn is_checkpoint_due(&self) -> bool {
        lock(&self.deltas).is_checkpoint_due(self.accepts_concurrent_batches)
    }

    /// Makes the next transaction read the records from the store.
    pub(super) fn invalidate(&self) {
        self.is_dirty.store(true, Ordering::Relaxed);
    }

    pub(super) fn session_epoch(&self, group: GroupId) -> Option<u64> {
        self.aux_states.try_lock().ok()?.get(&group).map(|aux_state| aux_state.sessions.horizons().epoch)
    }
}

enum Access<'a> {
    Exclusive { _guard: RwLockWriteGuard<'a, ()> },
    Concurrent { _guard: RwLockReadGuard<'a, ()> },
}

pub(crate) struct Transaction<'a> {
    pub(super) local: &'a Local,
    batch: Option<Box<dyn WriteBatch + 'a>>,
    partitions: BTreeMap<GroupId, Option<Hosted>>,
    /// The new positions of other partitions, which this transaction does not use again before it commits.
    positions: Vec<Change>,
    records: Changes,
    /// The auxiliary states that this transaction has taken out of the shared map until it ends.
    claimed: BTreeMap<GroupId, AuxState>,
    /// The events that follow the next commit.
    events: Vec<PartitionEvent>,
    /// The ranges whose data the next commit deletes.
    cleared: Vec<KeyRange>,
    pub(super) timer: Timer<'a>,
    /// This field is last, so that an unfinished batch is dropped before the next transaction starts.
    access: Access<'a>,
}

impl Drop for Transaction<'_> {
    fn drop(&mut self) {
        if !self.claimed.is_empty() {
            self.aux_states().extend(std::mem::take(&mut self.claimed));
        }
        if self.timer.would_fail {
            self.local.writer.invalidate();
        }
    }
}

impl<'a> Transaction<'a> {
    pub(super) fn begin(local: &'a Local, work: Work) -> io::Result<Transaction<'a>> {
        let writer = &local.writer;
        let guard = writer.gate.write().unwrap_or_else(PoisonError::into_inner);
        let timer = local.monitor.time(work);
        if writer.is_dirty.load(Ordering::Relaxed) {
            let loaded = records::load(local.store.records()?)?;
            *lock(&writer.aux_states) = loaded.aux_states;
            *lock(&writer.deltas) = loaded.deltas;
            local.integrity.absorb(loaded.marks);
            writer.has_owner.store(loaded.owner.is_some(), Ordering::Relaxed);
            // A write that has reported an error may have been committed.
            let groups: Vec<GroupId> = loaded.table.values().map(|hosted| hosted.record.group()).collect();
            loaded.table.values().for_each(|hosted| local.routes().learn_record(&hosted.record));
            let events = missed_events(&local.table(), &loaded.table);
            *local.table() = loaded.table;
            *local.catalog() = loaded.catalog;
            groups.into_iter().for_each(|group| local.activities().wake(group));
            writer.is_dirty.store(false, Ordering::Relaxed);
            events.iter().for_each(|event| local.store.on_event(event));
        }
        Ok(Transaction::with_access(local, Access::Exclusive { _guard: guard }, timer))
    }

    /// Begins a transaction that only applies the application's commands.
    pub(super) fn begin_writes(local: &'a Local) -> io::Result<Transaction<'a>> {
        let writer = &local.writer;
        if writer.accepts_concurrent_batches {
            let guard = writer.gate.read().unwrap_or_else(PoisonError::into_inner);
            if !writer.is_dirty.load(Ordering::Relaxed) && !writer.is_store_new() && !writer.is_checkpoint_due() {
                return Ok(Transaction::with_access(
                    local,
                    Access::Concurrent { _guard: guard },
                    local.monitor.time(Work::Batch),
                ));
            }
        }
        Transaction::begin(local, Work::Batch)
    }

    fn with_access(local: &'a Local, access: Access<'a>, timer: Timer<'a>) -> Transaction<'a> {
        let (batch, partitions, positions, records, claimed, events) = Default::default();
        Transaction {
            local,
            batch,
            partitions,
            positions,
            records,
            claimed,
            events,
            cleared: Vec::new(),
            timer,
            access,
        }
    }

    pub(super) fn end(mut self) -> io::Result<()> {
        self.commit()?;
        self.timer.would_fail = false;
        Ok(())
    }

    /// Whether nothing was ever written to the store.
    pub(crate) fn is_store_new(&self) -> bool {
        self.local.writer.is_store_new()
    }

    /// Writes the changes so far, and starts a new batch.
    pub(super) fn commit(&mut self) -> io::Result<()> {
        if self.batch.is_none() && self.records.is_empty() && self.partitions.is_empty() && self.positions.is_empty() {
            return Ok(());
        }
        let batch = self.batch.take().map_or_else(|| self.local.store.begin(), Ok)?;
        self.commit_with(|records| batch.commit(records))
    }

    /// Lets `write` store the changed records, and then publishes the changes.
    pub(super) fn commit_with(&mut self, write: impl FnOnce(&[RecordChange]) -> io::Result<()>) -> io::Result<()> {
        if self.is_store_new() {
            self.local.writer.has_owner.store(true, Ordering::Relaxed);
            self.records.insert(Key::Owner, Some(encode(&self.local.own)));
        }
        self.prepare_table();

        let is_exclusive = matches!(self.access, Access::Exclusive { .. });
        let marks = if is_exclusive { self.local.integrity.begin_write() } else { None };
        if let Some(marks) = &marks {
            self.records.extend(marks.clone());
        }

        let records = std::mem::take(&mut self.records).into_iter();
        let written = write(&records.map(|(key, value)| RecordChange { key: encode(&key), value }).collect::<Vec<_>>());
        self.local.has_unsynced.store(true, Ordering::SeqCst);
        written?;
        self.local.monitor.note_write();
        if let Some(marks) = &marks {
            self.local.integrity.confirm_write(marks);
        }

        let (mut table, mut changed) = (self.local.table(), Vec::new());
        for (group, position) in self.positions.drain(..) {
            position.into_iter().for_each(|position| table.set_position(group, position));
        }
        for (group, hosted) in std::mem::take(&mut self.partitions) {
            if table.set(group, hosted.clone()) {
                changed.push((group, hosted));
            }
        }
        drop(table);
        for (group, hosted) in changed {
            hosted.iter().for_each(|hosted| self.local.routes().learn_record(&hosted.record));
            self.local.activities().wake(group);
        }
        for range in self.cleared.drain(..) {
            self.local.update_mark(&range, |_| Mark::default());
        }
        self.events.drain(..).for_each(|event| self.local.store.on_event(&event));
        Ok(())
    }

    /// Adds the records of all changed positions, and announces the changes to concurrent reads.
    fn prepare_table(&mut self) {
        let position_of = |hosted: &Option<Hosted>| hosted.as_ref().map(|hosted| hosted.position);
        // Only applying commands has added positions so far, and that never decreases one.
        let advanced = self.positions.len();
        self.positions.extend(self.partitions.iter().map(|(group, hosted)| (*group, position_of(hosted))));
        let (writer, mut table) = (&self.local.writer, self.local.table());
        for (group, hosted) in &self.partitions {
            table.prepare(*group, hosted.as_ref());
        }
        let is_exclusive = matches!(self.access, Access::Exclusive { .. });
        let has_decrease = self.positions[advanced..].iter().any(|change| positions::decreases(&table, change));
        let mut deltas = lock(&writer.deltas);
        let is_checkpoint =
            is_exclusive && (has_decrease || deltas.is_checkpoint_due(writer.accepts_concurrent_batches));
        if !is_checkpoint && deltas.try_store(&self.positions, &mut self.records) {
            return;
        }
        self.positions.sort_unstable_by_key(|(group, _)| *group);
        assert!(self.positions.is_sorted_by(|left, right| left.0 < right.0), "a write has one position per partition");
        if is_checkpoint {
            deltas.checkpoint(&table, has_decrease, &mut self.positions, &mut self.records);
        }
        positions::store(&table, &self.positions, is_exclusive, &mut self.records);
    }

    /// Notifies the store after the next commit.
    pub(super) fn notify(&mut self, event: PartitionEvent) {
        self.events.push(event);
    }

    /// Stores the position of a partition that has no other change, and that is not used again before the next commit.
    pub(super) fn set_position(&mut self, group: GroupId, position: LogPosition) {
        debug_assert!(!positions::decreases(&self.local.table(), &(group, Some(position))), "a command moves forward");
        self.positions.push((group, Some(position)));
    }

    pub(super) fn batch(&mut self) -> io::Result<&mut (dyn WriteBatch + 'a)> {
        let batch = self.batch.take().map_or_else(|| self.local.store.begin(), Ok)?;
        Ok(&mut **self.batch.insert(batch))
    }

    pub(super) fn get(&self, group: GroupId) -> Option<Hosted> {
        self.partitions.get(&group).cloned().unwrap_or_else(|| self.local.hosted(group))
    }

    /// Stores this node's part of a new cluster.
    pub(crate) fn bootstrap(&mut self, catalog: Catalog, sessions_max: u32) {
        let own = self.local.own;
        for entry in catalog.entries.values().filter(|entry| entry.members.configuration.member_on(own).is_some()) {
            self.create(Record::new(entry.descriptor.clone(), entry.members.clone(), sessions_max));
        }
        self.store_seen_head(&catalog.head, &NameTexts::new());
        let hosts_catalog = catalog.head.wanted.contains(&own);
        self.replace_catalog(hosts_catalog.then_some(catalog));
    }

    /// Stores a partition that a split or the bootstrap has created.
    pub(crate) fn create(&mut self, record: Record) {
        self.put(Hosted { record: Arc::new(record), position: INITIAL_POSITION, is_detached: false });
    }

    pub(super) fn put(&mut self, hosted: Hosted) {
        let group = hosted.record.group();
        self.records.insert(Key::Partition(group), Some(encode(&(&hosted.record, hosted.is_detached))));
        self.advance(hosted);
    }

    /// Stores a partition whose record has not changed.
    pub(super) fn advance(&mut self, hosted: Hosted) {
        self.partitions.insert(hosted.record.group(), Some(hosted));
    }

    pub(super) fn detach(&mut self, group: GroupId) {
        if let Some(hosted) = self.get(group) {
            self.put(Hosted { is_detached: true, ..hosted });
        }
    }

    /// Marks a source as absorbed, so that its removal leaves its keys alone.
    pub(super) fn mark_merged(&mut self, source: Hosted, target: &Descriptor, position: LogPosition) {
        let absorbed = source.record.group();
        self.notify(PartitionEvent::Merged { partition: target.clone(), absorbed, position });
        self.put(Hosted { record: Arc::new(source.record.with_phase(Phase::Merged)), ..source });
    }

    pub(super) fn clear(&mut self, range: &KeyRange) -> io::Result<()> {
        self.timer.set_bulk();
        self.cleared.push(range.clone());
        self.batch()?.clear(range)
    }

    /// Deletes the records of a group, and the keys that it owns.
    pub(super) fn delete(&mut self, group: GroupId) -> io::Result<()> {
        if group == CATALOG {
            self.replace_catalog(None);
        } else if let Some(Hosted { record, .. }) = self.get(group) {
            if record.phase != Phase::Merged {
                self.clear(&record.descriptor.range)?;
                self.notify(PartitionEvent::Removed { partition: record.descriptor.clone() });
            }
            let aux_state = self.aux_states().remove(&group);
            aux_state.into_iter().for_each(|mut aux_state| aux_state.clear(group, &mut self.records));
            self.records.insert(Key::Partition(group), None);
            self.partitions.insert(group, None);
        }
        self.local.activities().note_deleted(group);
        Ok(())
    }

    /// Takes the auxiliary states of a concurrent batch under one lock, so that its commands share no lock with other
    /// batches. The batch holds the lanes of these partitions, and every other user of those states waits for it.
    pub(super) fn claim_aux_states(&mut self, groups: impl Iterator<Item = GroupId>) {
        if matches!(self.access, Access::Concurrent { .. }) {
            let groups: Vec<GroupId> = groups.collect();
            let mut aux_states = self.aux_states();
            self.claimed.extend(groups.into_iter().map(|group| (group, aux_states.remove(&group).unwrap_or_default())));
        }
    }

    /// Gives access to a partition's auxiliary state, and stores the changes of its sessions.
    pub(super) fn with_aux_state<T>(
        &mut self,
        group: GroupId,
        change: impl FnOnce(&mut AuxState, &mut Changes) -> T,
    ) -> T {
        let mut aux_states;
        let aux_state = match self.claimed.get_mut(&group) {
            Some(aux_state) => aux_state,
            None => {
                aux_states = lock(&self.local.writer.aux_states);
                aux_states.entry(group).or_default()
            }
        };
        let result = change(aux_state, &mut self.records);
        aux_state.store_sessions(group, &mut self.records);
        result
    }

    pub(super) fn aux_states(&self) -> MutexGuard<'a, BTreeMap<GroupId, AuxState>> {
        lock(&self.local.writer.aux_states)
    }

    /// Adds the sessions of a merge's source to its target.
    pub(super) fn merge_sessions(&mut self, target: GroupId, source: GroupId, index: LogIndex) {
        let absorbed = self.aux_states().remove(&source).unwrap_or_default();
        self.with_aux_state(target, |aux_state, records| {
            aux_state.add_legacy(target, absorbed.legacy.to_vec(), records);
            aux_state.sessions.absorb(&absorbed.sessions, index);
        });
        // The source's records are deleted with the source.
        self.aux_states().insert(source, absorbed);
    }

    pub(crate) fn replace_catalog(&mut self, new: Option<Catalog>) {
        let mut catalog = self.local.catalog();
        let old = catalog.iter().flat_map(|old| old.entries.values());
        self.records.extend(old.map(|entry| (Key::CatalogEntry(entry.descriptor.group), None)));
        self.records.extend([(Key::CatalogHead, None), (Key::Position(CATALOG), None)]);
        // Even the deletion of a record of format 2 must not reach a store that an earlier release may open.
        self.records.extend(catalog.as_ref().and_then(Catalog::identity).map(|_| (Key::Manifest, None)));
        *catalog = new;
        if let Some(new) = &*catalog {
            self.store_catalog(new, new.entries.values().map(|entry| entry.descriptor.group));
        }
        drop(catalog);
        self.local.activities().wake(CATALOG);
    }

    /// Stores the catalog's head and position, and the entries of the groups that have changed.
    pub(super) fn store_catalog(&mut self, catalog: &Catalog, changed: impl IntoIterator<Item = GroupId>) {
        let position: LogPosition = catalog.position;
        self.records.insert(Key::Position(CATALOG), Some(positions::encode_position(position)));
        self.records.insert(Key::CatalogHead, Some(encode(&catalog.head)));
        self.records.extend(catalog.manifest.as_ref().map(|manifest| (Key::Manifest, Some(encode(manifest)))));
        let entries =
            changed.into_iter().map(|group| (Key::CatalogEntry(group), catalog.entries.get(group).map(encode)));
        self.records.extend(entries);
    }

    pub(super) fn rewrite_owner(&mut self) {
        if !self.is_store_new() {
            self.records.insert(Key::Owner, Some(encode(&self.local.own)));
        }
    }

    pub(crate) fn store_recovery(&mut self, plan_checksum: u32) {
        self.records.insert(Key::Recovery, Some(encode(&plan_checksum)));
    }

    pub(super) fn mark_replayed(&mut self) {
        self.records.insert(Key::Replayed, Some(encode(&())));
    }

    pub(crate) fn store_metadata(&mut self, metadata: &NodeMetadata) {
        self.records.insert(Key::NodeMetadata, Some(encode(metadata)));
        lock(&self.local.writer.deltas).allow();

        if metadata.promised.has_integrity_format() {
            self.local.integrity.start_storing_copies();
        }
    }

    pub(crate) fn store_seen_head(&mut self, head: &Head, names: &NameTexts) {
        let names = (!names.is_empty()).then_some(names);
        self.records.insert(Key::SeenHead, Some(encode_extended(head, names)));
    }
}

/// Returns the events for a write that has taken effect although it has failed.
fn missed_events(before: &Table, after: &Table) -> Vec<PartitionEvent> {
    let state_in = |table: &Table, hosted: &Hosted| {
        let found = table.get(hosted.record.group()).filter(|found| found.record.phase != Phase::Merged);
        found.map(|found| (found.record.descriptor.generation, found.position))
    };
    let partition = |hosted: &Hosted| hosted.record.descriptor.clone();
    let removed = before.owners().filter(|old| state_in(after, old).is_none());
    let replaced = after.owners().filter(|new| state_in(before, new) != state_in(after, new));
    let removed = removed.map(|old| PartitionEvent::Removed { partition: partition(old) });
    removed
        .chain(replaced.map(|new| PartitionEvent::Replaced { partition: partition(new), position: new.position }))
        .collect()
}
