//! Atomic writes to the store. Changes to partitions become visible to other threads only when the store has committed them.

use super::annex::{Annex, Changes};
use super::records::{self, Key};
use super::{Hosted, Local, Standing, positions};
use crate::catalog::{CATALOG, CHARTER_FORMAT, Catalog, Head};
use crate::codec::encode;
use crate::lock;
use crate::partition::{INITIAL_POSITION, Phase, Record};
use crate::range::KeyRange;
use crate::store::{RecordChange, WriteBatch};
use raftyard_node::GroupId;
use raftyard_node::entries::{LogIndex, LogPosition};
use raftyard_raft::planted::{Bug, planted};
use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::Ordering;
use std::sync::{Arc, MutexGuard};

/// The state that only transactions use.
pub(super) struct Writer {
    annexes: BTreeMap<GroupId, Annex>,
    /// Whether the store has been written to.
    pub(super) has_owner: bool,
    /// Set while a transaction runs. If it is still set afterwards, memory may differ from the store.
    is_dirty: bool,
}

impl Writer {
    pub(super) const fn new(annexes: BTreeMap<GroupId, Annex>, has_owner: bool) -> Writer {
        Writer { annexes, has_owner, is_dirty: false }
    }

    /// Makes the next transaction read the records from the store.
    pub(super) const fn invalidate(&mut self) {
        self.is_dirty = true;
    }
}

pub(crate) struct Transaction<'a> {
    pub(super) local: &'a Local,
    batch: Option<Box<dyn WriteBatch + 'a>>,
    partitions: BTreeMap<GroupId, Option<Hosted>>,
    records: Changes,
    /// This field is last, so that an unfinished batch is dropped before the next transaction starts.
    writer: MutexGuard<'a, Writer>,
}

impl<'a> Transaction<'a> {
    pub(super) fn begin(local: &'a Local) -> io::Result<Transaction<'a>> {
        let mut writer = lock(&local.writer);
        if std::mem::replace(&mut writer.is_dirty, true) {
            let loaded = records::load(local.store.records()?)?;
            (writer.annexes, writer.has_owner) = (loaded.annexes, loaded.owner.is_some());
            // A write that has reported an error may have been committed.
            let groups: Vec<GroupId> = loaded.table.values().map(|hosted| hosted.record.group()).collect();
            loaded.table.values().for_each(|hosted| local.routes().learn_record(&hosted.record));
            *local.table() = loaded.table;
            *local.catalog() = loaded.catalog;
            groups.into_iter().for_each(|group| local.activities().wake(group));
        }
        Ok(Transaction { local, batch: None, partitions: BTreeMap::new(), records: BTreeMap::new(), writer })
    }

    pub(super) fn end(mut self) -> io::Result<()> {
        self.commit()?;
        self.writer.is_dirty = false;
        Ok(())
    }

    /// Whether nothing was ever written to the store.
    pub(crate) fn is_store_new(&self) -> bool {
        !self.writer.has_owner
    }

    /// Writes the changes so far, and starts a new batch.
    pub(super) fn commit(&mut self) -> io::Result<()> {
        if self.batch.is_none() && self.records.is_empty() && self.partitions.is_empty() {
            return Ok(());
        }
        let batch = self.batch.take().map_or_else(|| self.local.store.begin(), Ok)?;
        self.commit_with(|records| batch.commit(records))
    }

    /// Lets `write` store the changed records, and then publishes the changes.
    pub(super) fn commit_with(&mut self, write: impl FnOnce(&[RecordChange]) -> io::Result<()>) -> io::Result<()> {
        if !std::mem::replace(&mut self.writer.has_owner, true) {
            self.records.insert(Key::Owner, Some(encode(&self.local.own)));
        }
        positions::store(&self.local.table(), &self.partitions, &mut self.records);
        let records = std::mem::take(&mut self.records).into_iter();
        let written = write(&records.map(|(key, value)| RecordChange { key: encode(&key), value }).collect::<Vec<_>>());
        self.local.has_unsynced.store(true, Ordering::SeqCst);
        written?;
        let (mut table, mut changed) = (self.local.table(), Vec::new());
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
        Ok(())
    }

    pub(super) fn batch(&mut self) -> io::Result<&mut (dyn WriteBatch + 'a)> {
        let batch = self.batch.take().map_or_else(|| self.local.store.begin(), Ok)?;
        Ok(&mut **self.batch.insert(batch))
    }

    pub(super) fn get(&self, group: GroupId) -> Option<Hosted> {
        self.partitions.get(&group).cloned().unwrap_or_else(|| self.local.hosted(group))
    }

    /// Bootstraps a node's own store, and returns its standing. If the store was emptied and the log directory was kept, the log
    /// replays the charter, so the store must have the promise that precedes it.
    pub(crate) fn bootstrap_cluster(&mut self, catalog: Catalog, sessions_max: u32) -> Standing {
        self.bootstrap(catalog, sessions_max);
        let mut standing = Standing::default();
        if self.local.identity().is_some() {
            standing.promised.format = CHARTER_FORMAT;
            self.store_standing(&standing);
        }
        standing
    }

    /// Stores this node's part of a new cluster.
    pub(crate) fn bootstrap(&mut self, catalog: Catalog, sessions_max: u32) {
        let own = self.local.own;
        for entry in catalog.entries.values().filter(|entry| entry.members.configuration.member_on(own).is_some()) {
            self.create(Record::new(entry.descriptor.clone(), entry.members.clone(), sessions_max));
        }
        self.store_seen_head(&catalog.head);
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
    pub(super) fn mark_merged(&mut self, source: Hosted) {
        self.put(Hosted { record: Arc::new(source.record.with_phase(Phase::Merged)), ..source });
    }

    pub(super) fn clear(&mut self, range: &KeyRange) -> io::Result<()> {
        self.batch()?.clear(range)
    }

    /// Deletes the records of a group, and the keys that it owns.
    pub(super) fn delete(&mut self, group: GroupId) -> io::Result<()> {
        if group == CATALOG {
            self.replace_catalog(None);
        } else if let Some(Hosted { record, .. }) = self.get(group) {
            if record.phase != Phase::Merged || planted(Bug::SourceNotPinned) {
                self.clear(&record.descriptor.range)?;
            }
            self.writer.annexes.remove(&group).into_iter().for_each(|mut annex| annex.clear(group, &mut self.records));
            self.records.insert(Key::Partition(group), None);
            self.partitions.insert(group, None);
        }
        self.local.activities().note_deleted(group);
        Ok(())
    }

    /// Gives access to a partition's annex, and stores the changes of its sessions.
    pub(super) fn with_annex<T>(&mut self, group: GroupId, change: impl FnOnce(&mut Annex, &mut Changes) -> T) -> T {
        let annex = self.writer.annexes.entry(group).or_default();
        let result = change(annex, &mut self.records);
        annex.store_sessions(group, &mut self.records);
        result
    }

    pub(super) fn annexes(&self) -> &BTreeMap<GroupId, Annex> {
        &self.writer.annexes
    }

    /// Adds the sessions of a merge's source to its target.
    pub(super) fn merge_sessions(&mut self, target: GroupId, source: GroupId, index: LogIndex) {
        let absorbed = self.writer.annexes.remove(&source).unwrap_or_default();
        self.with_annex(target, |annex, records| {
            annex.add_legacy(target, absorbed.legacy.to_vec(), records);
            annex.sessions.absorb(&absorbed.sessions, index);
        });
        // The source's records are deleted with the source.
        self.writer.annexes.insert(source, absorbed);
    }

    pub(crate) fn replace_catalog(&mut self, new: Option<Catalog>) {
        let mut catalog = self.local.catalog();
        let old = catalog.iter().flat_map(|old| old.entries.values());
        self.records.extend(old.map(|entry| (Key::CatalogEntry(entry.descriptor.group), None)));
        self.records.extend([(Key::CatalogHead, None), (Key::Position(CATALOG), None)]);
        // Even the deletion of a record of format 2 must not reach a store that an earlier release may open.
        self.records.extend(catalog.as_ref().and_then(Catalog::identity).map(|_| (Key::Charter, None)));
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
        self.records.extend(catalog.charter.as_ref().map(|charter| (Key::Charter, Some(encode(charter)))));
        let entries =
            changed.into_iter().map(|group| (Key::CatalogEntry(group), catalog.entries.get(group).map(encode)));
        self.records.extend(entries);
    }

    pub(crate) fn store_recovery(&mut self, plan_checksum: u32) {
        self.records.insert(Key::Recovery, Some(encode(&plan_checksum)));
    }

    pub(super) fn mark_replayed(&mut self) {
        self.records.insert(Key::Replayed, Some(encode(&())));
    }

    pub(crate) fn store_standing(&mut self, standing: &Standing) {
        self.records.insert(Key::Standing, Some(encode(standing)));
    }

    pub(crate) fn store_seen_head(&mut self, head: &Head) {
        self.records.insert(Key::SeenHead, Some(encode(head)));
    }
}
