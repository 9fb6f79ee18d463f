//! The snapshots of partitions and of the catalog.
//!
//! A partition's header is its record. Its data starts with the length (`u64`, little-endian) of its encoded auxiliary
//! state and that state, and continues with the application's snapshot. The catalog has an empty header, and its whole
//! state takes the place of the auxiliary state.
//! A partition's header is extended by the bytes per second that clients write to the sender, by whether the
//! partition is full, and by its approximate size, which is zero if the sender does not know it.

use super::gate::Scope;
use super::metered_sink::MeteredSink;
use super::outgoing::OutgoingId;
use super::reservations::{ReservationId, check_space_to_continue, check_space_to_start};
use super::{DataEpoch, Hosted, Local, LocalGroups, Symptom, Table, Transaction};
use crate::catalog::{CATALOG, Catalog, Entry, Head};
use crate::codec::{corrupt, decode_extended, encode, encode_extended, take_extension};
use crate::erased::OrderedMap;
use crate::lock::lock;
use crate::partition::{Phase, Record};
use crate::quarantine::{DataVersion, Mark};
use crate::range::KeyRange;
use crate::store::PartitionSink;
use crate::store::events::PartitionEvent;
use bytes::Bytes;
use raftyard_node::GroupId;
use raftyard_node::machine::{Base, SnapshotSource};
use raftyard_node::service::Withdrawn;
use raftyard_node::store::{Offer, Snapshot, StoreSink};
use std::io;
use std::sync::Arc;

/// Precedes the header of a partition whose commands are checked although it has no catalog. Release 0.1.5 rejects such
/// a snapshot, and so never receives the entries that follow it.
const CHECKED_PREFIX: &[u8] = &[2];
/// The receiver checks its free space each time that this much of a snapshot has arrived.
const SPACE_CHECK_BYTES: u64 = 1 << 20;

impl LocalGroups {
    /// Whether a snapshot of the partition may still be installed.
    pub(crate) fn is_receiving(&self, group: GroupId) -> bool {
        lock(&self.local.reservations).has_group(group)
    }

    /// Returns the bytes that have arrived of each snapshot that is being received.
    pub(crate) fn received_bytes(&self) -> OrderedMap<GroupId, u64> {
        lock(&self.local.reservations).received_bytes()
    }
}

pub(super) fn of_catalog(catalog: &Catalog) -> Snapshot {
    let entries: Vec<_> = catalog.entries.values().collect();
    let state = encode_extended(&(&catalog.head, entries), catalog.manifest.as_ref());
    Snapshot::new(Source::new(&state, None))
}

pub(super) fn take(transaction: &mut Transaction<'_>, group: GroupId) -> io::Result<Option<Snapshot>> {
    let local = transaction.local;
    let Some(Hosted { record, .. }) = transaction.get(group).filter(|hosted| hosted.record.phase != Phase::Merged)
    else {
        return Ok(None);
    };
    if local.is_quarantined(&record) {
        return Ok(None);
    }

    let aux_state = transaction.with_aux_state(group, |aux_state, _| aux_state.encode());
    let header = header_of(local, &record);
    transaction.timer.set_bulk();
    let data = Guarded::take(local, record)?;
    Ok(Some(Snapshot::new(Source::new(&aux_state, Some(Box::new(data)))).with_header(header)))
}

fn header_of(local: &Local, record: &Record) -> Bytes {
    let prefix = if local.command_rules.checks_any_of(&record.descriptor.range) { CHECKED_PREFIX } else { &[] };
    let write_rate = local.pacer().write_rate();
    let bytes = local.activities().get(record.group()).bytes.unwrap_or(0);

    [prefix, &encode(&(record, write_rate, record.is_full, bytes))].concat().into()
}

struct Header {
    record: Record,
    write_rate: u64,
    bytes: u64,
}

/// Decodes a header without its prefix.
fn decode_header(header: &[u8]) -> io::Result<Header> {
    let (record, mut rest) = crate::codec::take(header)?;
    let write_rate = take_extension(&mut rest)?.unwrap_or(0);
    let is_full = take_extension(&mut rest)?.unwrap_or(false);
    let bytes = take_extension(&mut rest)?.unwrap_or(0);

    Ok(Header { record: Record { is_full, ..record }, write_rate, bytes })
}

pub(super) fn offer(local: &Arc<Local>, group: GroupId, header: &[u8]) -> io::Result<Offer> {
    let checked_header = header.strip_prefix(CHECKED_PREFIX);
    let is_checked = checked_header.is_some();

    let mut sink =
        Sink { local: Arc::clone(local), prefix: Vec::new(), partition: None, reservation: None, is_checked };
    if group == CATALOG {
        return Ok(Offer::Accept(Box::new(sink)));
    }
    let decoded = decode_header(checked_header.unwrap_or(header)).ok();
    let Some(Header { record, write_rate, bytes }) = decoded.filter(|header| header.record.group() == group) else {
        return Ok(Offer::Reject);
    };

    let range = &record.descriptor.range;
    local.routes().learn_record(&record);
    if local.monitor.now() < local.activities().get(group).snapshots_from {
        return Ok(Offer::Later);
    }

    // A store that cannot report its space receives snapshots until it fails.
    let space = local.space().ok().flatten();

    // The lock comes first, because an installation moves its range from the reservations to the table.
    let mut reservations = lock(&local.reservations);
    if !can_install(local, &record) || !may_drop_keys_after(local, &record) {
        return Ok(Offer::Later);
    }
    if reservations.overlaps_other_groups(group, range) {
        return Ok(Offer::Later);
    }
    let is_receiving = reservations.has_other_groups(group);
    if !local.pacer().accepts_snapshot(local.monitor.now(), is_receiving) {
        return Ok(Offer::Later);
    }

    if is_receiving && space.is_some_and(|space| !reservations.leaves_space_for(group, bytes, space)) {
        return Ok(Offer::Later);
    }

    sink.reservation = Some(reservations.add(group, range.clone(), bytes));
    drop(reservations);

    let data = local.monitor.watch_snapshot(local.monitor.time_bulk(|| local.store.restore(range)))?;

    // A sink's reply lets the sender skip the data that this node has, so the size of that transfer is unknown.
    if let Some(space) = space.filter(|_| data.reply().is_empty()) {
        local.monitor.watch_snapshot(check_space_to_start(bytes, space))?;
    }

    let data = MeteredSink::new(local, group, data, write_rate);
    sink.partition = Some((record, Box::new(data)));
    Ok(Offer::Accept(Box::new(sink)))
}

/// Whether a snapshot would overwrite no other partition's keys, except those of the sources that it has absorbed.
fn can_install(local: &Local, record: &Record) -> bool {
    let table = local.table();
    let is_absorbed = table.get(record.group()).is_some_and(|own| own.record.phase == Phase::Merged);
    let sources = absorbed_sources(&table, record);
    let is_free = table
        .overlapping(&record.descriptor.range)
        .all(|other| other == record.group() || sources.contains(&Some(other)));
    !is_absorbed && is_free
}

/// Whether the keys after a snapshot's range may be deleted. They belong to the children of splits that the snapshot skips.
fn may_drop_keys_after(local: &Local, record: &Record) -> bool {
    let Some(end) = &record.descriptor.range.end else { return true };
    let loses_keys = |group: &GroupId| {
        local.hosted(*group).is_some_and(|own| own.record.descriptor.range.end.as_ref().is_none_or(|own| own > end))
    };
    let sources = absorbed_sources(&local.table(), record);
    let mut losers = [Some(record.group())].into_iter().chain(sources).flatten().filter(loses_keys);

    losers.all(|group| {
        let is_own = group == record.group();
        let have_leaders =
            if is_own { local.may_drop_children(group) } else { local.may_drop_absorbed(group, record.group()) };

        have_leaders && local.has_other_copies(group, &record.descriptor)
    })
}

/// The sources that the installation of a snapshot marks as merged, from left to right.
///
/// The snapshot names only its last source. A node that was restored from an older disk may have skipped more merges. Its controller
/// removes their sources, except for the source that the local replica pins, because only the snapshot can release that pin.
fn absorbed_sources(table: &Table, record: &Record) -> [Option<GroupId>; 2] {
    let pinned = table.source_of(record.group()).filter(|source| record.descriptor.supersedes(source));
    [pinned.map(|source| source.group), record.absorbed]
}

struct Source {
    prefix: Option<Bytes>,
    data: Option<Box<dyn SnapshotSource + Send>>,
}

impl Source {
    fn new(prefix: &[u8], data: Option<Box<dyn SnapshotSource + Send>>) -> Source {
        Source { prefix: Some([&(prefix.len() as u64).to_le_bytes(), prefix].concat().into()), data }
    }
}

impl SnapshotSource for Source {
    fn next(&mut self, bytes_max: usize) -> io::Result<Option<Bytes>> {
        match (self.prefix.take(), &mut self.data) {
            (None, Some(data)) => data.next(bytes_max),
            (prefix, _) => Ok(prefix),
        }
    }

    fn on_accepted(&mut self, reply: &[u8]) {
        self.data.iter_mut().for_each(|data| data.on_accepted(reply));
    }
}

/// The application's snapshot. It reports the store's errors, and fails if the replica is quarantined meanwhile.
///
/// No command waits for its calls, so the monitor must time all of them to notice a call that hangs.
struct Guarded {
    local: Arc<Local>,
    record: Arc<Record>,
    epoch: DataEpoch,
    id: OutgoingId,
}

impl Guarded {
    fn take(local: &Local, record: Arc<Record>) -> io::Result<Guarded> {
        let note = |error: &_| local.note_store_error(&record.descriptor, error, Some(Symptom::Snapshot));
        let data = local.store.snapshot(&record.descriptor.range).inspect_err(note)?;

        let epoch = local.integrity.epoch();
        let id = local.outgoing.add(data);
        Ok(Guarded { local: local.this.upgrade().expect("the caller holds a reference"), record, epoch, id })
    }
}

impl SnapshotSource for Guarded {
    fn next(&mut self, bytes_max: usize) -> io::Result<Option<Bytes>> {
        let note = |error: &_| {
            self.local.note_view_error(self.epoch, &self.record.descriptor, error, Some(Symptom::Snapshot));
        };
        let withdrawn = || io::Error::other(Withdrawn("the node has closed the snapshot to free space".to_owned()));

        let read = || self.local.outgoing.with(self.id, |data| data.next(bytes_max));
        let (chunk, time) = self.local.monitor.measure_chunk(read);
        let chunk = chunk.ok_or_else(withdrawn)?.inspect_err(note)?;
        self.local.pacer().note_chunk(chunk.as_ref().map_or(0, Bytes::len), time, 0);

        if self.local.is_quarantined(&self.record) {
            return Err(io::Error::other("the replica was quarantined while it was sending a snapshot"));
        }
        Ok(chunk)
    }

    fn on_accepted(&mut self, reply: &[u8]) {
        self.local.monitor.time_bulk(|| self.local.outgoing.with(self.id, |data| data.on_accepted(reply)));
    }
}

impl Drop for Guarded {
    fn drop(&mut self) {
        self.local.monitor.time_bulk(|| self.local.outgoing.close(self.id));
    }
}

struct Sink {
    local: Arc<Local>,
    prefix: Vec<u8>,
    /// `None` for the catalog.
    partition: Option<(Record, Box<dyn PartitionSink>)>,
    reservation: Option<ReservationId>,
    /// Whether the header has the [`CHECKED_PREFIX`].
    is_checked: bool,
}

impl Sink {
    /// The number of bytes that the prefix lacks, as far as its length is known.
    fn missing(&self) -> u64 {
        let length = self.prefix.first_chunk().map_or(0, |length| u64::from_le_bytes(*length));
        length.saturating_add(8) - self.prefix.len() as u64
    }

    /// Counts a chunk, and fails if the store has no space for it.
    fn admit(&self, bytes: u64) -> io::Result<()> {
        let Some(id) = self.reservation else { return Ok(()) };
        let received = lock(&self.local.reservations).note_chunk(id, bytes);

        let is_check_due = received / SPACE_CHECK_BYTES != (received - bytes) / SPACE_CHECK_BYTES;
        let space = if is_check_due { self.local.space().ok().flatten() } else { None };
        space.map_or(Ok(()), |space| check_space_to_continue(received, space))
    }
}

impl StoreSink for Sink {
    fn reply(&self) -> Bytes {
        self.partition.as_ref().map(|(_, data)| data.reply()).unwrap_or_default()
    }

    fn write(&mut self, mut chunk: &[u8]) -> io::Result<()> {
        while !chunk.is_empty() && self.missing() > 0 {
            let taken;
            (taken, chunk) = chunk.split_at(self.missing().min(chunk.len() as u64) as usize);
            self.prefix.extend_from_slice(taken);
        }
        self.local.monitor.watch_snapshot(self.admit(chunk.len() as u64))?;

        match &mut self.partition {
            Some((_, data)) if !chunk.is_empty() => self.local.monitor.watch_snapshot(data.write(chunk)),
            _ => Ok(()),
        }
    }

    fn finish(mut self: Box<Self>, base: &Base) -> io::Result<()> {
        if self.missing() > 0 {
            return Err(corrupt("the snapshot is incomplete"));
        }
        let local = &*self.local;
        let prefix = &self.prefix[8..];

        let Some((record, data)) = self.partition.take() else {
            return local.write_group(CATALOG, |transaction| install_catalog(transaction, prefix, base));
        };

        let _turn = local.wait_for_long_write();
        let scope = || scope_of(&local.table(), &record);
        local.write_in(&scope, |transaction| {
            if self.is_checked {
                transaction.check_commands(record.group(), &record.descriptor.range);
            }
            install(transaction, record.clone(), prefix, data, base)
        })
    }
}

impl Drop for Sink {
    fn drop(&mut self) {
        if let Some(id) = self.reservation {
            lock(&self.local.reservations).remove(id);
        }
    }
}

fn install_catalog(transaction: &mut Transaction<'_>, state: &[u8], base: &Base) -> io::Result<()> {
    let ((head, entries), manifest): ((Head, Vec<Entry>), _) = decode_extended(state)?;
    transaction.replace_catalog(Some(Catalog::new(base.position, head, entries).with_manifest(manifest)));
    transaction.local.activities().note_opened(CATALOG, true);
    Ok(())
}

/// The scope of a snapshot's installation.
fn scope_of(table: &Table, record: &Record) -> Scope {
    let groups = absorbed_sources(table, record).into_iter().flatten().chain([record.group()]);
    Scope::of(table, groups.collect(), Some(&record.descriptor.range))
}

fn install(
    transaction: &mut Transaction<'_>,
    record: Record,
    aux_state: &[u8],
    data: Box<dyn PartitionSink>,
    base: &Base,
) -> io::Result<()> {
    let group = record.group();
    let own = transaction.get(group);
    if let Some(own) = own.clone().filter(|own| own.record.phase == Phase::Merged) {
        // The target has absorbed this partition during the transfer. The replica only waits for its removal.
        transaction.advance(Hosted { position: base.position, ..own });
        return Ok(());
    }
    if let Phase::Importing(import) = record.phase
        && own.as_ref().is_some_and(|own| own.record.phase == Phase::Imported(import))
    {
        // This replica may have confirmed the imported data, which the sender lacks.
        let record = Arc::new(record.with_phase(Phase::Imported(import)));
        transaction.put(Hosted { record, position: base.position, is_detached: false });
        transaction.local.activities().note_opened(group, true);
        return Ok(());
    }
    if !can_install(transaction.local, &record) {
        return Err(io::Error::other(format!(
            "another partition has taken keys of partition {group} during its snapshot"
        )));
    }
    // The keys that this replica has owned beyond the snapshot belong to children that it never created.
    let mut replaced = record.descriptor.range.clone();
    if let Some(own) = own {
        extend(&mut replaced, &own.record.descriptor.range);
    }
    let sources = absorbed_sources(&transaction.local.table(), &record);
    for source in sources.into_iter().flatten() {
        let Some(source) = transaction.get(source).filter(|source| source.record.phase != Phase::Merged) else {
            continue;
        };
        let range = &source.record.descriptor.range;
        if range.overlaps(&replaced) || replaced.end.as_ref() == Some(&range.start) {
            extend(&mut replaced, range);
            transaction.mark_merged(source, &record.descriptor, base.position);
        }
    }
    transaction.with_aux_state(group, |own, records| own.install(group, aux_state, records))?;
    transaction.notify(PartitionEvent::Replaced { partition: record.descriptor.clone(), position: base.position });

    // Only a `Cluster` compares its copies. The old data keeps its own mark until the write has succeeded.
    let local = transaction.local;
    let range = record.descriptor.range.clone();
    let version = DataVersion { generation: record.descriptor.generation, index: base.position.index };
    let mark = if local.has_catalog { Mark::unchecked_copy(version) } else { Mark::default() };
    local.update_mark(&range, |old| old.combine(&mark));

    transaction.put(Hosted { record: Arc::new(record), position: base.position, is_detached: false });
    local.activities().note_opened(group, true);
    transaction.timer.set_bulk();
    transaction.commit_with(|records| local.monitor.watch_snapshot(data.finish(&replaced, records)))?;
    local.monitor.note_installed_snapshot();
    local.trails.forget(group);

    local.integrity.note_replaced(&replaced);
    local.update_mark(&range, |_| mark);
    if let Some(end) = range.end.filter(|end| replaced.contains(end)) {
        local.update_mark(&KeyRange { start: end, end: replaced.end }, |_| Mark::default());
    }
    Ok(())
}

/// Extends `range` to the end of a range that overlaps it or follows it.
fn extend(range: &mut KeyRange, other: &KeyRange) {
    range.end = range.end.take().zip(other.end.clone()).map(|(end, other)| end.max(other));
}

#[cfg(test)]
mod tests;
