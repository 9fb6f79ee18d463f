//! What this node knows about the integrity of its data: its marks, and the failures that are not explained yet.
//!
//! A mark takes effect in memory at once, because a corrupt store may accept no more writes. It is stored with or
//! before the next write that is not a concurrent batch of commands. A mark is removed only after its data was deleted
//! or replaced, so a crash cannot leave bad data unmarked.

use super::aux_state::Changes;
use super::marks::Marks;
use super::{Local, ReplicaIntegrity};
use crate::catalog::Manifest;
use crate::erased::OrderedMap;
use crate::lock::lock;
use crate::partition::{Phase, Record};
use crate::quarantine::{Mark, QuarantineReason, QuarantinedReplica, Stop};
use crate::range::{Descriptor, KeyRange};
use crate::store::error::StoreErrorKind;
use bytes::Bytes;
use raftyard_node::GroupId;
use raftyard_node::entries::LogIndex;
use raftyard_node::store::Store;
use std::collections::{BTreeSet, VecDeque};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::{fmt, io};

/// Maximum number of partitions whose symptoms wait for an investigation. A dropped symptom recurs if its cause lasts.
const SYMPTOMS_MAX: usize = 256;
/// Maximum number of ranges whose earlier failure the node remembers.
const FAILED_RANGES_MAX: usize = 1024;
/// Maximum number of ranges whose damage the operator has accepted. A dropped range is quarantined again.
const ACCEPTED_DAMAGE_MAX: usize = 1024;
/// Maximum number of replaced ranges that the node remembers. Any older view counts as detached.
const REPLACED_RANGES_MAX: usize = 1024;

/// How often the node had removed or replaced the data of a range when a view was taken.
///
/// A snapshot, a checksum or a query can outlive the data that it reads. Such a view is *detached*.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DataEpoch(u64);

/// A call on which the store has failed without naming the kind of its failure.
#[derive(Clone, Debug)]
pub(crate) enum Symptom {
    /// Another replica has served this encoded query.
    Query(Bytes),
    Snapshot,
    Checksum,
    /// The command at this index has failed with this error.
    Command(LogIndex, String),
}

pub(crate) struct Integrity {
    marks: Mutex<Marks>,
    /// These flags spare the requests and the writes of a healthy node the lock.
    has_quarantine: AtomicBool,
    has_unsaved: AtomicBool,
    /// Whether the manifest lists differing replicas, as it does if they were found before format 3.
    has_listed: AtomicBool,
    symptoms: Mutex<OrderedMap<GroupId, Symptom>>,
    /// The entry on which each replica has last failed. The replica may have applied that entry since.
    stops: Mutex<OrderedMap<GroupId, Stop>>,
    /// The first keys of some ranges on which the store has failed since the node started.
    failed_ranges: Mutex<BTreeSet<Bytes>>,
    /// The ranges that the operator has trusted despite their known damage, with the store's description of it.
    accepted_damage: Mutex<VecDeque<(KeyRange, String)>>,
    /// The ranges whose data was last removed or replaced, the latest first.
    replaced_ranges: Mutex<VecDeque<KeyRange>>,
    /// The current [`DataEpoch`]. It changes only while `replaced_ranges` is locked.
    epoch: AtomicU64,
    /// A message means that a quarantine has started or ended.
    changed: (flume::Sender<()>, flume::Receiver<()>),
}

impl Integrity {
    pub(super) fn new(marks: Marks) -> Integrity {
        Integrity {
            has_quarantine: marks.has_quarantine().into(),
            has_unsaved: marks.has_unsaved().into(),
            has_listed: false.into(),
            marks: marks.into(),
            symptoms: Mutex::default(),
            stops: Mutex::default(),
            failed_ranges: Mutex::default(),
            accepted_damage: Mutex::default(),
            replaced_ranges: Mutex::default(),
            epoch: AtomicU64::new(0),
            changed: flume::bounded(1),
        }
    }

    /// Whether any of the node's replicas may be quarantined.
    #[inline]
    pub(super) fn may_have_quarantine(&self) -> bool {
        self.has_quarantine.load(Ordering::SeqCst) || self.has_listed.load(Ordering::SeqCst)
    }

    /// Call this before taking a view, or in the same scope.
    #[inline]
    pub(super) fn epoch(&self) -> DataEpoch {
        DataEpoch(self.epoch.load(Ordering::SeqCst))
    }

    /// Detaches the views of a range whose data was removed or replaced, and drops its accepted damage. The caller must
    /// still hold the range's scope, and must remove the range's mark only afterwards.
    pub(super) fn note_replaced(&self, range: &KeyRange) {
        let mut replaced = lock(&self.replaced_ranges);
        replaced.push_front(range.clone());
        replaced.truncate(REPLACED_RANGES_MAX);
        self.epoch.fetch_add(1, Ordering::SeqCst);
        drop(replaced);

        // The operator's decision still holds for the other keys of a partition that has been split since.
        let before = KeyRange::new(Bytes::new(), range.start.clone()).non_empty();
        let after = range.end.clone().map(|start| KeyRange { start, end: None });

        let mut accepted = lock(&self.accepted_damage);
        for (keys, error) in std::mem::take(&mut *accepted) {
            let rest = before.iter().chain(&after).filter_map(|side| keys.intersection(side));
            accepted.extend(rest.map(|keys| (keys, error.clone())));
        }
    }

    /// Waits until a quarantine has started or ended, so that the marks should be fsynced.
    pub(crate) async fn changed(&self) {
        self.changed.1.recv_async().await.unwrap_or_default();
    }

    pub(crate) fn note_symptom(&self, group: GroupId, symptom: Symptom) {
        let mut symptoms = lock(&self.symptoms);
        if symptoms.len() < SYMPTOMS_MAX {
            symptoms.insert(group, symptom);
        }
    }

    pub(crate) fn take_symptoms(&self) -> OrderedMap<GroupId, Symptom> {
        std::mem::take(&mut lock(&self.symptoms))
    }

    pub(super) fn follow_manifest(&self, manifest: &Manifest) {
        self.has_listed.store(!manifest.differing.is_empty(), Ordering::SeqCst);
    }

    /// Handles a reload of the records. The node's previous process may have written after the first read.
    pub(super) fn absorb(&self, stored: Marks) {
        self.change(|marks| marks.absorb(stored));
    }

    #[inline]
    pub(super) fn has_unsaved(&self) -> bool {
        self.has_unsaved.load(Ordering::SeqCst)
    }

    /// Returns the records that the next write of shared records must include.
    #[inline]
    pub(super) fn begin_write(&self) -> Option<Changes> {
        self.has_unsaved().then(|| self.change(Marks::begin_write))
    }

    pub(super) fn confirm_write(&self, changes: &Changes) {
        self.change(|marks| marks.confirm_write(changes));
    }

    /// Returns whether the store has failed on this range before.
    fn note_failed_range(&self, range: &KeyRange) -> bool {
        let mut failed = lock(&self.failed_ranges);
        let is_repeated = !failed.insert(range.start.clone());

        if failed.len() > FAILED_RANGES_MAX {
            failed.pop_last();
        }
        is_repeated
    }

    fn change<T>(&self, change: impl FnOnce(&mut Marks) -> T) -> T {
        let mut marks = lock(&self.marks);
        let result = change(&mut marks);

        self.has_quarantine.store(marks.has_quarantine(), Ordering::SeqCst);
        self.has_unsaved.store(marks.has_unsaved(), Ordering::SeqCst);
        result
    }
}

impl Local {
    /// Returns the mark of a local partition.
    pub(crate) fn mark_of(&self, record: &Record) -> Mark {
        let mut mark = lock(&self.integrity.marks).of(&record.descriptor.range);

        // A comparison before format 3 has assumed in a tie that the leader is right, so its result proves nothing.
        let is_listed = self.integrity.has_listed.load(Ordering::SeqCst)
            && self.differing_nodes(record.group(), &record.members.configuration).contains(&self.own);
        if is_listed {
            mark.reason.get_or_insert(QuarantineReason::Disputed);
        }
        mark
    }

    #[inline]
    pub(crate) fn is_quarantined(&self, record: &Record) -> bool {
        self.integrity.may_have_quarantine() && self.mark_of(record).is_quarantined()
    }

    pub(crate) fn quarantined_partitions(&self) -> Vec<(Descriptor, QuarantinedReplica)> {
        let describe = |group| {
            let record = self.hosted(group)?.record;
            Some((record.descriptor.clone(), self.mark_of(&record).describe(self.own)?))
        };

        self.marked_partitions().into_iter().filter_map(describe).collect()
    }

    pub(super) fn marked_partitions(&self) -> BTreeSet<GroupId> {
        let ranges = lock(&self.integrity.marks).ranges();
        let table = self.table();
        ranges.iter().flat_map(|range| table.overlapping(range)).collect()
    }

    pub(crate) fn quarantine(&self, range: &KeyRange, reason: QuarantineReason, error: &dyn fmt::Display) {
        let added = Mark::quarantined(reason, error);
        self.update_mark(range, |mark| mark.combine(&added));
    }

    /// Handles the error of a call that has read a partition's data while that data could not be replaced. `symptom`
    /// describes that call.
    pub(super) fn note_store_error(&self, partition: &Descriptor, error: &io::Error, symptom: Option<Symptom>) {
        if let Some(Symptom::Command(index, error)) = &symptom {
            lock(&self.integrity.stops).insert(partition.group, Stop::new(*index, error));
        }

        match (StoreErrorKind::of(error), symptom) {
            (Some(StoreErrorKind::Corrupt), _) => self.quarantine(&partition.range, QuarantineReason::Corrupt, error),
            (None, Some(symptom)) => self.integrity.note_symptom(partition.group, symptom),
            _ => {}
        }
    }

    /// Handles the error of a view that was taken in `epoch`. Returns false if the view is detached. Its error then
    /// proves nothing about the data that the node has now.
    pub(super) fn note_view_error(
        &self,
        epoch: DataEpoch,
        partition: &Descriptor,
        error: &io::Error,
        symptom: Option<Symptom>,
    ) -> bool {
        // The lock keeps a replacement from removing the range's mark between the check and the quarantine.
        let replaced = lock(&self.integrity.replaced_ranges);
        let later = (self.integrity.epoch().0 - epoch.0) as usize;
        let is_attached =
            later <= replaced.len() && !replaced.iter().take(later).any(|range| range.overlaps(&partition.range));

        if is_attached {
            self.note_store_error(partition, error, symptom);
        }
        is_attached
    }

    /// Whether the store's background work has found damage in any range. This does not block.
    pub(crate) fn has_known_damage(&self) -> io::Result<bool> {
        self.catch_panic(|local| Ok(local.store.known_damage(&KeyRange::default()).is_some()))
    }

    /// Quarantines the replicas in whose data the store's background work has found damage. This blocks.
    pub(crate) fn quarantine_known_damage(&self) -> io::Result<()> {
        let groups: Vec<GroupId> = self.table().owners().map(|row| row.record.group()).collect();

        // The first question spares the sound partitions the wait for their scope.
        for group in groups.into_iter().filter(|group| self.new_damage(*group).is_some()) {
            // Without the scope, a snapshot could replace the data between the store's answer and the mark.
            self.view_group(group, |_| {
                if let Some((range, error)) = self.new_damage(group) {
                    self.quarantine(&range, QuarantineReason::Corrupt, &error);
                }
                Ok(())
            })?;
        }
        Ok(())
    }

    /// Returns a partition's range and its known damage, unless that damage needs no further quarantine.
    fn new_damage(&self, group: GroupId) -> Option<(KeyRange, String)> {
        let record = self.hosted(group)?.record;
        if record.phase == Phase::Merged || self.mark_of(&record).has_store_failed() {
            return None;
        }

        let range = &record.descriptor.range;
        let error = self.store.known_damage(range)?.to_string();

        let accepted = lock(&self.integrity.accepted_damage);
        let is_accepted = accepted.iter().any(|(keys, known)| keys.overlaps(range) && *known == error);
        (!is_accepted).then(|| (range.clone(), error))
    }

    /// Keeps the damage that the store knows by now from undoing the operator's decision to trust a range. The
    /// operator could otherwise never save the readable keys of a last copy.
    pub(super) fn accept_known_damage(&self, range: &KeyRange) {
        let Ok(Some(error)) = self.catch_panic(|local| Ok(local.store.known_damage(range))) else { return };

        let mut accepted = lock(&self.integrity.accepted_damage);
        accepted.push_back((range.clone(), error.to_string()));
        while accepted.len() > ACCEPTED_DAMAGE_MAX {
            accepted.pop_front();
        }
    }

    /// Removes the mark of a range, because the program has decided that its data is sound.
    pub(crate) fn end_quarantine(&self, range: &KeyRange) {
        self.accept_known_damage(range);
        self.update_mark(range, |_| Mark::default());
    }

    /// Stores the marks that have changed, and fsyncs the store. This blocks.
    pub(crate) fn sync_with_marks(&self) -> io::Result<()> {
        let written = if self.integrity.has_unsaved() { self.probe() } else { Ok(()) };
        self.sync().and(written)
    }

    /// Replaces the mark of a range, and notifies the controller.
    pub(super) fn update_mark(&self, range: &KeyRange, update: impl FnOnce(Mark) -> Mark) {
        let (old, new) = self.integrity.change(|marks| {
            let old = marks.of(range);
            let new = update(old.clone());
            marks.set(range, new.clone());
            (old, new)
        });
        if old.is_trusted() && new.is_trusted() {
            return;
        }

        if new.is_quarantined() {
            self.captures.note_quarantine(range, &new);
        }

        let partitions: Vec<GroupId> = self.table().overlapping(range).collect();
        for group in &partitions {
            self.activities().wake(*group);
        }

        if let Some(reason) = new.reason.filter(|_| new.reason != old.reason) {
            tracing::error!(?partitions, %reason, error = new.error, "this node's replica is quarantined");
        }
        if new.has_store_failed() && !old.has_store_failed() && self.integrity.note_failed_range(range) {
            // The disk is probably failing, so the next copy should go to another node.
            self.monitor.reject_copies(&format_args!("a replaced replica has failed again: {}", new.error));
        }
        if old.is_quarantined() || new.is_quarantined() {
            // If the channel is full, the marks are about to be saved.
            let _ = self.integrity.changed.0.try_send(());
        }
    }
}

impl ReplicaIntegrity {
    /// The partitions whose data has come from a snapshot, and has not passed a comparison since.
    pub(crate) fn unchecked_copies(&self) -> Vec<GroupId> {
        let mark_of = |group: &GroupId| Some(self.local.mark_of(&self.local.hosted(*group)?.record));
        let is_copy = |group: &GroupId| mark_of(group).is_some_and(|mark| mark.is_unchecked_copy);

        self.local.marked_partitions().into_iter().filter(|_| self.local.is_established()).filter(is_copy).collect()
    }

    /// Notes the failure of a replica, unless the command that it still fails on is already known.
    pub(crate) fn note_stop(&self, group: GroupId, stop: Stop) {
        let known = lock(&self.local.integrity.stops).get(&group).cloned();
        if !known.is_some_and(|known| self.is_before(group, known.index)) {
            lock(&self.local.integrity.stops).insert(group, stop);
        }
    }

    /// The partitions whose replica has not passed the entry on which it has failed.
    pub(crate) fn stops(&self) -> OrderedMap<GroupId, Stop> {
        let mut stops = lock(&self.local.integrity.stops).clone();
        stops.retain(|group, stop| self.is_before(*group, stop.index));
        stops
    }

    /// Drops the failure of a replica that has recovered, or was removed.
    pub(crate) fn forget_passed_stop(&self, group: GroupId) {
        let known = lock(&self.local.integrity.stops).get(&group).map(|stop| stop.index);
        if known.is_some_and(|index| !self.is_before(group, index)) {
            lock(&self.local.integrity.stops).remove(&group);
        }
    }

    fn is_before(&self, group: GroupId, index: LogIndex) -> bool {
        self.local.hosted(group).is_some_and(|hosted| hosted.position.index < index)
    }
}
