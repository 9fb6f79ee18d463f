//! Atomic writes to the store. Changes to partitions become visible to other threads only when the store has committed them.
//!
//! If the store accepts concurrent batches, a transaction excludes only those whose [`Scope`] it shares. With any other
//! store, it excludes all transactions. `docs/internals/partitions.md` explains why the overlaps are safe.

use super::aux_state::{AuxState, AuxWrite, Changes};
use super::gate::{Permit, Scope};
use super::monitor::{BATCH_BYTES_MAX, Timer, Work};
use super::owners::owned_range;
use super::positions::{self, Change};
use super::records::Key;
use super::writer::{Access, write_records};
use super::{Hosted, Local, NodeMetadata, deltas};
use crate::addresses::names::NameTexts;
use crate::catalog::{CATALOG, Catalog, Genesis, Head};
use crate::codec::{encode, encode_extended};
use crate::erased::OrderedMap;
use crate::lock::lock;
use crate::partition::{INITIAL_POSITION, Phase, Record, Token};
use crate::quarantine::Mark;
use crate::range::{Descriptor, KeyRange};
use crate::store::events::PartitionEvent;
use crate::store::{RecordChange, WriteBatch};
use raftyard_node::entries::{LogIndex, LogPosition};
use raftyard_node::{GroupId, NodeId};
use std::io;
use std::sync::Arc;

pub(crate) struct Transaction<'a> {
    pub(super) local: &'a Local,
    batch: Option<Box<dyn WriteBatch + 'a>>,
    /// The size of the responses that the commit of `batch` stores for exactly-once commands.
    response_bytes: usize,
    partitions: OrderedMap<GroupId, Option<Hosted>>,
    /// The new positions of other partitions, which this transaction does not use again before it commits.
    positions: Vec<Change>,
    records: Changes,
    /// The number of the delta that the next commit writes.
    delta: Option<u32>,
    /// Plain writes do not need this.
    aux: Option<Box<AuxWrite>>,
    effects: Vec<Effect>,
    access: Access,
    /// If this is set, a failure causes no reload, which would make all writes wait for the longest write in flight.
    pub(super) is_read_only: bool,
    pub(super) timer: Timer<'a>,
    /// This field is last, so that an unfinished batch is dropped before the next transaction starts.
    _permit: Permit<'a>,
}

/// A change that must wait until the next commit has succeeded.
enum Effect {
    Notify(PartitionEvent),
    RemoveMarks(KeyRange),
    ConfirmCatalog(LogPosition),
    AllowDeltas,
    CheckCommands(KeyRange),
    Pack(GroupId),
}

impl Drop for Transaction<'_> {
    fn drop(&mut self) {
        if self.timer.would_fail && !self.is_read_only {
            self.local.writer.invalidate();
        } else if let Some(number) = self.delta {
            self.local.writer.deltas().release(number);
        }
    }
}

impl<'a> Transaction<'a> {
    #[inline]
    pub(super) fn begin(local: &'a Local, work: Work, scope: &dyn Fn() -> Scope) -> io::Result<Transaction<'a>> {
        let (permit, access) = local.writer.admit(local, scope)?;

        Ok(Transaction {
            local,
            batch: None,
            response_bytes: 0,
            partitions: OrderedMap::new(),
            positions: Vec::new(),
            records: Changes::new(),
            delta: None,
            aux: None,
            effects: Vec::new(),
            access,
            is_read_only: false,
            timer: local.monitor.time(work),
            _permit: permit,
        })
    }

    /// Prepares for storing the positions of this many partitions. A concurrent batch of the store must start
    /// afterwards, or it could overlap with the checkpoint that has freed the number of its delta.
    #[inline]
    pub(super) fn reserve_delta(&mut self, partitions: usize) -> io::Result<()> {
        self.positions.reserve(partitions);
        if self.access != Access::Batch || self.local.writer.commits_separately() {
            return Ok(());
        }

        let (delta, is_due) = self.local.writer.shared_deltas().reserve(partitions);
        self.delta = delta;

        if is_due { self.local.writer.try_checkpoint(self.local) } else { Ok(()) }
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
        self.store_aux_states();
        if self.batch.is_none() && self.records.is_empty() && self.partitions.is_empty() && self.positions.is_empty() {
            return Ok(());
        }
        let batch = self.batch.take().map_or_else(|| self.begin_batch(), Ok)?;
        let response_bytes = std::mem::take(&mut self.response_bytes);

        match batch.written_bytes() {
            None => self.local.monitor.gauge().set_unmeasured(),
            // A store that counts nothing must not appear to count because of the responses.
            Some(0) => {}
            Some(bytes) => self.timer.note_written_bytes(bytes.saturating_add(response_bytes)),
        }

        self.write(|records, is_separable| match is_separable {
            true => batch.commit_separately(records),
            false => batch.commit(records),
        })
    }

    /// Whether the open batch must be committed before it gets another command.
    #[inline]
    pub(super) fn is_batch_full(&self) -> bool {
        let bytes = self.batch.as_deref().and_then(WriteBatch::written_bytes);
        bytes.is_some_and(|bytes| bytes.saturating_add(self.response_bytes) >= BATCH_BYTES_MAX)
    }

    /// Like [`commit`](Transaction::commit), but `write` stores the changed records. No batch may be open.
    pub(super) fn commit_with(&mut self, write: impl FnOnce(&[RecordChange]) -> io::Result<()>) -> io::Result<()> {
        self.store_aux_states();
        self.store_shared_records()?;
        self.write(|records, _| write(records))
    }

    #[inline(never)]
    fn begin_batch(&mut self) -> io::Result<Box<dyn WriteBatch + 'a>> {
        self.store_shared_records()?;
        self.local.store.begin()
    }

    /// Makes the changes of shared records that the next write depends on, unless that write can include them.
    #[inline]
    fn store_shared_records(&mut self) -> io::Result<()> {
        if self.access != Access::Groups {
            return Ok(());
        }

        let may_be_packed = !self.local.writer.commits_separately();
        for change in self.partitions.iter().map(position_change) {
            if may_be_packed && positions::decreases(&self.local.partitions(), &change) {
                self.local.writer.unpack(self.local, change.0)?;
                self.effects.push(Effect::Pack(change.0));
            }
        }
        self.local.writer.store_marks(self.local)
    }

    /// `write` receives the changed records, and whether it may commit the part of each owner separately.
    fn write(&mut self, write: impl FnOnce(&[RecordChange], bool) -> io::Result<()>) -> io::Result<()> {
        let local = self.local;
        let is_separable = local.writer.commits_separately() && self.is_separable();
        if self.is_store_new() {
            local.writer.note_owner();
            self.records.insert(Key::Owner, Some(encode(&local.own)));
        }
        self.prepare_table();

        let marks = if self.access == Access::Exclusive { local.integrity.begin_write() } else { None };
        let is_separable = is_separable && marks.is_none();
        write_records(local, std::mem::take(&mut self.records), marks, |records| write(records, is_separable))?;
        self.timer.note_write();
        if let Some(aux) = self.aux.take() {
            aux.confirm(local.writer.aux_states());
        }

        self.publish_partitions();
        if !self.effects.is_empty() {
            self.publish_effects();
        }
        Ok(())
    }

    /// Whether a crash may keep or lose each owner's part of the next write, whatever it keeps of the other owners.
    fn is_separable(&self) -> bool {
        let restructures = self.partitions.iter().any(|(group, new)| {
            let Some((old, new)) = self.local.hosted(*group).zip(new.as_ref()) else { return true };
            owned_range(&old.record) != owned_range(&new.record) || old.is_detached != new.is_detached
        });

        !restructures && !self.is_store_new() && self.records.keys().all(|key| key.is_separable())
    }

    /// Adds the records of all changed positions, and announces the changes to concurrent reads.
    fn prepare_table(&mut self) {
        // Only applying commands has added positions so far, and that never decreases one.
        let advanced = self.positions.len();
        self.positions.extend(self.partitions.iter().map(position_change));

        if !self.partitions.is_empty() {
            self.local.table.change(|table| {
                for (group, hosted) in &self.partitions {
                    table.prepare(*group, hosted.as_ref());
                }
            });
        }

        // A write that is not exclusive uses only the rows in its scope, so the snapshot cannot become outdated.
        let table = self.local.partitions();
        let writer = &self.local.writer;

        let may_pack = self.access == Access::Exclusive && !writer.commits_separately();
        let has_decrease = self.positions[advanced..].iter().any(|change| positions::decreases(&table, change));
        let mut is_checkpoint = false;
        if may_pack {
            let mut deltas = writer.deltas();
            is_checkpoint = has_decrease || deltas.is_checkpoint_due(writer.accepts_concurrent_batches());
            self.delta = if is_checkpoint { None } else { deltas.reserve(self.positions.len()) };
        }
        if let Some(number) = self.delta {
            return deltas::store(number, &self.positions, &mut self.records);
        }

        self.positions.sort_unstable_by_key(|(group, _)| *group);
        assert!(self.positions.is_sorted_by(|left, right| left.0 < right.0), "a write has one position per partition");
        if is_checkpoint {
            let mut deltas = writer.deltas();
            deltas.include_checkpoint(&table, &mut self.positions);

            // A separate checkpoint deletes only the deltas that it covers, so it must find no obsolete deltas.
            if has_decrease || writer.accepts_concurrent_batches() {
                deltas.delete_all(&mut self.records);
            }
        }
        positions::store(&table, &self.positions, may_pack, &mut self.records);
    }

    fn publish_partitions(&mut self) {
        let changed = if self.try_publish_in_place() { Vec::new() } else { self.publish_snapshot() };

        if let Some(number) = self.delta.take() {
            let groups = self.positions.iter().map(|(group, _)| *group);
            match self.access {
                Access::Batch => self.local.writer.shared_deltas().note_written(number, groups),
                Access::Exclusive | Access::Groups => self.local.writer.deltas().note_written(number, groups),
            }
        }
        self.positions.clear();

        for (group, hosted) in changed {
            hosted.iter().for_each(|hosted| self.local.routes().learn_record(&hosted.record));
            self.local.activities().wake(group);
        }
    }

    /// Returns whether the write has changed only applied indexes, which need no new snapshot of the table.
    fn try_publish_in_place(&self) -> bool {
        let table = self.local.partitions();
        let try_set = |&(group, new): &Change| new.is_some_and(|new| table.try_set_position(group, new));

        self.partitions.is_empty() && self.positions.iter().all(try_set)
    }

    /// Returns the partitions whose changes matter to the routes and to the controller.
    #[cold]
    fn publish_snapshot(&mut self) -> Vec<(GroupId, Option<Hosted>)> {
        let mut changed = Vec::new();

        self.local.table.change(|table| {
            // The rows are replaced first, so that no reader sees an old record with a new position.
            while let Some((group, hosted)) = self.partitions.pop_first() {
                if table.set(group, hosted.clone()) {
                    changed.push((group, hosted));
                }
            }

            for (group, position) in &self.positions {
                position.iter().for_each(|position| table.set_position(*group, *position));
            }
        });
        changed
    }

    fn publish_effects(&mut self) {
        let local = self.local;

        // The store's handler may panic, so it runs last.
        self.effects.sort_by_key(|effect| matches!(effect, Effect::Notify(_)));
        for effect in self.effects.drain(..) {
            match effect {
                Effect::Notify(event) => local.writer.notify(local, &event),
                Effect::RemoveMarks(range) => {
                    local.integrity.note_replaced(&range);
                    local.update_mark(&range, |_| Mark::default());
                }
                Effect::ConfirmCatalog(position) => local.catalog.confirm_write(position),
                Effect::CheckCommands(range) => local.command_rules.note_stored(range),
                Effect::AllowDeltas => local.writer.deltas().allow(),
                Effect::Pack(group) => local.writer.deltas().pack(group),
            }
        }
    }

    /// Notifies the store after the next commit.
    pub(super) fn notify(&mut self, event: PartitionEvent) {
        self.effects.push(Effect::Notify(event));
    }

    /// Stores the position of a partition that has no other change, and that is not used again before the next commit.
    pub(super) fn set_position(&mut self, group: GroupId, position: LogPosition) {
        debug_assert!(
            !positions::decreases(&self.local.partitions(), &(group, Some(position))),
            "a command moves forward"
        );
        self.positions.push((group, Some(position)));
    }

    #[inline(always)]
    pub(super) fn batch(&mut self) -> io::Result<&mut (dyn WriteBatch + 'a)> {
        if self.batch.is_none() {
            self.batch = Some(self.begin_batch()?);
        }
        Ok(self.batch.as_deref_mut().expect("a batch is open"))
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

    /// Stores the genesis of a new cluster, and promises its versions. Returns the node's new metadata.
    pub(crate) fn store_genesis(&mut self, genesis: &Genesis) -> NodeMetadata {
        let metadata = NodeMetadata { promised: genesis.manifest.versions, manifest: None };

        self.records.insert(Key::Genesis, Some(encode(genesis)));
        self.store_metadata(&metadata);
        metadata
    }

    /// Stores a partition that a split or the bootstrap has created.
    pub(crate) fn create(&mut self, record: Record) {
        self.put(Hosted { record: Arc::new(record), position: INITIAL_POSITION, is_detached: false });
    }

    pub(super) fn put(&mut self, hosted: Hosted) {
        let group = hosted.record.group();
        let value = encode_extended(&(&hosted.record, hosted.is_detached), hosted.record.is_full.then_some(true));

        self.records.insert(Key::Partition(group), Some(value));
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
        self.effects.push(Effect::RemoveMarks(range.clone()));
        self.batch()?.clear(range)
    }

    /// Deletes the records of a group, and the keys that it owns. Only an exclusive transaction may have a batch open.
    pub(super) fn delete(&mut self, group: GroupId) -> io::Result<()> {
        if group == CATALOG {
            self.replace_catalog(None);
        } else if let Some(Hosted { record, .. }) = self.get(group) {
            self.delete_records(group);

            if record.phase != Phase::Merged {
                self.clear(&record.descriptor.range)?;
                self.notify(PartitionEvent::Removed { partition: record.descriptor.clone() });
            }
        }
        self.local.activities().note_deleted(group);
        Ok(())
    }

    /// Deletes the records of a partition. The same write must delete its keys, or give them another owner.
    pub(super) fn delete_records(&mut self, group: GroupId) {
        self.aux.get_or_insert_default().delete(self.local.writer.aux_states(), group, &mut self.records);

        // The deletion must be known when the batch begins, because the position leaves the shared records first.
        self.records.insert(Key::Partition(group), None);
        self.partitions.insert(group, None);
    }

    /// Gives access to a partition's auxiliary state, and stores the changes of its sessions.
    pub(super) fn with_aux_state<T>(
        &mut self,
        group: GroupId,
        change: impl FnOnce(&mut AuxState, &mut Changes) -> T,
    ) -> T {
        let states = self.local.writer.aux_states();
        let aux = self.aux.get_or_insert_default();
        aux.with(states, group, &mut self.records, |state, _, records| change(state, records))
    }

    /// Remembers the response to an exactly-once command. Only a [checked](crate::Request::is_checked) command proves
    /// that the node will not return to release 0.1.5, which cannot read the journal records that a partition owns.
    pub(super) fn record_response(
        &mut self,
        group: GroupId,
        token: &Token,
        key: &[u8],
        response: &[u8],
        is_checked: bool,
    ) {
        self.response_bytes += response.len();

        let needs_image = !is_checked && self.local.writer.commits_separately();
        let states = self.local.writer.aux_states();
        let aux = self.aux.get_or_insert_default();
        aux.with(states, group, &mut self.records, |state, journal, _| {
            journal.record(group, state, token, key, response);
            if needs_image {
                state.dedup.require_image();
            }
        });
    }

    /// Deletes obsolete journal records. No batch may be open, or it could overlap with the writes that released them.
    #[inline]
    pub(super) fn trim_journal(&mut self) {
        let journal = self.local.writer.aux_states().journal();
        if journal.has_obsolete() {
            assert!(self.batch.is_none(), "the batch begins afterwards");
            journal.delete_obsolete(&mut self.records);
        }
    }

    #[inline]
    fn store_aux_states(&mut self) {
        if let Some(aux) = &mut self.aux {
            aux.store(self.local.writer.aux_states(), &mut self.records);
        }
    }

    /// Adds the sessions of a merge's source to its target.
    pub(super) fn merge_sessions(&mut self, target: GroupId, source: GroupId, index: LogIndex) {
        // The source's records are deleted with the source.
        let absorbed = self.local.writer.aux_states().of(source);
        let absorbed = lock(&absorbed.state);

        self.with_aux_state(target, |aux_state, records| {
            aux_state.add_legacy(target, absorbed.legacy.to_vec(), records);
            aux_state.sessions.absorb(&absorbed.sessions, index);

            let epoch = aux_state.epoch();
            aux_state.dedup.rewrite().absorb(absorbed.dedup.tables(), epoch);
        });
    }

    pub(crate) fn replace_catalog(&mut self, new: Option<Catalog>) {
        let position = self.local.catalog.replace(new, &mut self.records);
        self.effects.extend(position.map(Effect::ConfirmCatalog));
        self.local.activities().wake(CATALOG);
    }

    /// Stores the commands that the catalog's replica has applied.
    pub(super) fn store_catalog(&mut self) {
        let position = self.local.catalog.begin_write(&mut self.records);
        self.effects.extend(position.map(Effect::ConfirmCatalog));
    }

    pub(super) fn rewrite_owner(&mut self) {
        if !self.is_store_new() {
            self.records.insert(Key::Owner, Some(encode(&self.local.own)));
        }
    }

    pub(crate) fn store_recovery(&mut self, plan_checksum: u32) {
        self.records.insert(Key::Recovery, Some(encode(&plan_checksum)));
    }

    pub(crate) fn store_ban(&mut self, node: NodeId) {
        self.records.insert(Key::Banned(node), Some(encode(&())));
    }

    /// Stores or forgets the node that has shown a newer history than this store has.
    pub(crate) fn store_witness(&mut self, node: Option<NodeId>) {
        self.records.insert(Key::Witness, node.as_ref().map(encode));
    }

    /// A partition keeps its first key, so a range that is not checked yet includes the range of the replaced record.
    pub(crate) fn check_commands(&mut self, group: GroupId, range: &KeyRange) {
        if !self.local.command_rules.checks_all_of(range) {
            self.records.insert(Key::Checked(group), Some(encode(range)));
            self.effects.push(Effect::CheckCommands(range.clone()));
        }
    }

    pub(super) fn mark_replayed(&mut self) {
        self.records.insert(Key::Replayed, Some(encode(&())));
    }

    pub(crate) fn store_metadata(&mut self, metadata: &NodeMetadata) {
        self.records.insert(Key::NodeMetadata, Some(encode(metadata)));
        self.effects.push(Effect::AllowDeltas);
    }

    pub(crate) fn store_seen_head(&mut self, head: &Head, names: &NameTexts) {
        let names = (!names.is_empty()).then_some(names);
        self.records.insert(Key::SeenHead, Some(encode_extended(head, names)));
    }
}

fn position_change((group, hosted): (&GroupId, &Option<Hosted>)) -> Change {
    (*group, hosted.as_ref().map(|hosted| hosted.position))
}
