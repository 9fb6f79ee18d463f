//! Measures a partition on its leader, and splits it if it is too large or too busy.

use super::client::CatalogClient;
use super::presync::sync_and_split;
use super::reporter::{Reporter, is_worth_reporting};
use super::work::Work;
use crate::catalog::{Command, Usage};
use crate::context::NodeContext;
use crate::error::{OperationError, Rejection};
use crate::local::{BlockingStore, LocalGroups, ReplicaIntegrity, Samples, Storage};
use crate::lock::lock;
use crate::partition::Record;
use crate::problem::Problem;
use crate::range::{Descriptor, KeyRange};
use crate::router::{GroupClient, NodeViews};
use crate::settings::SharedSettings;
use crate::store::units::SplitKeys;
use crate::vitals::Space;
use bytes::Bytes;
use raftyard_node::GroupId;
use raftyard_node::errors::Cause;
use std::cmp::Ordering;
use std::collections::VecDeque;
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// Maximum number of times that the search for a key halves the data.
const BISECTIONS_MAX: usize = 24;
/// The number of group ids that a node reserves at a time, so that most splits do not wait for the catalog.
const IDS_PER_ALLOCATION: u32 = 64;
/// A sweep over the sizes of all partitions takes at least this many policy intervals.
const SWEEP_WINDOWS_MIN: u32 = 16;

pub(crate) struct Splitter {
    context: NodeContext,
    groups: GroupClient,
    local: LocalGroups,
    integrity: ReplicaIntegrity,
    storage: Storage,
    catalog: Arc<CatalogClient>,
    reporter: Arc<Reporter>,
    /// Maximum length of a split key. The four bounds of a merge must fit into one entry of the catalog's log.
    key_bytes_max: usize,
    reserved_ids: Mutex<VecDeque<u64>>,
}

impl Splitter {
    pub(super) fn new(
        views: &NodeViews,
        catalog: &Arc<CatalogClient>,
        reporter: &Arc<Reporter>,
        key_bytes_max: usize,
    ) -> Splitter {
        Splitter {
            context: views.context.clone(),
            groups: views.groups.clone(),
            local: views.local.clone(),
            integrity: views.integrity.clone(),
            storage: views.storage.clone(),
            catalog: Arc::clone(catalog),
            reporter: Arc::clone(reporter),
            key_bytes_max,
            reserved_ids: Mutex::default(),
        }
    }

    /// Splits a partition under a new id.
    pub(crate) async fn split(
        &self,
        parent: &Descriptor,
        key: &Bytes,
    ) -> Result<(Descriptor, Descriptor), OperationError> {
        if key.len() > self.key_bytes_max {
            return Err(Rejection::KeyTooLong(self.key_bytes_max).into());
        }

        let child = self.allocate_id().await?;
        sync_and_split(&self.groups, parent, key, child).await
    }

    async fn allocate_id(&self) -> Result<GroupId, OperationError> {
        if let Some(id) = lock(&self.reserved_ids).pop_front() {
            return Ok(GroupId(id));
        }

        let allocated =
            self.catalog.command(&Command::Allocate(IDS_PER_ALLOCATION), self.context.request_timeout()).await;
        let first = allocated.map_err(|error| {
            let details = format!("the catalog has not allocated an id: {error}");
            self.catalog.unavailable_or_failed(Problem::new(Cause::CatalogUnavailable, details))
        })?;

        // Concurrent splits may each have allocated. All of their ids are used, because dense ids need less memory.
        lock(&self.reserved_ids).extend(first + 1..first + u64::from(IDS_PER_ALLOCATION));
        Ok(GroupId(first))
    }

    /// Computes the load of the partitions once per `interval`, and wakes those that need to be measured.
    pub(super) async fn measure_load(&self, interval: Duration) {
        let context = &self.context;

        loop {
            let start = context.now();
            context.sleep(interval).await;
            let length = context.now().saturating_sub(start).max(interval);

            let SharedSettings { split_bytes, split_load, merge_after, .. } = self.catalog.settings();
            let sweep_length = merge_after.max(interval * SWEEP_WINDOWS_MIN);

            let mut activities = self.local.activities();
            activities.sweep(interval.div_duration_f64(sweep_length));
            activities.end_window(length, (split_bytes / 16).max(1), (split_load / 16).max(1));
        }
    }

    /// `usage` is what the catalog has. A partition that outgrows a merge is split, which cancels the merge.
    pub(super) async fn measure_and_split(&self, record: &Record, usage: Option<Usage>, is_merging: bool) -> Work {
        let local = &self.local;
        let group = record.group();
        let settings = self.catalog.settings();
        let activity = local.activities().get(group);

        // A restore chooses the ranges, and its sizes stay in effect until it ends, so that no data has to move.
        if record.import().is_some() || self.catalog.is_restoring() {
            let expected = record.import().map(|import| Usage { bytes: import.bytes, load: 0 });
            if expected.is_some() && usage != expected {
                self.reporter.report(record, expected);
            }
            return Work::Done;
        }

        if let Some(usage) = usage.filter(|_| activity.bytes.is_none()) {
            local.activities().note_size(group, usage.bytes);
        }

        let is_full = record.is_full;
        let is_oversized = is_full || usage.is_some_and(|usage| usage.bytes > settings.split_bytes);
        if usage.is_some() && !activity.needs_measuring && (!is_oversized || is_merging) {
            // An earlier leader may have reported a load that has ended since.
            if usage.is_some_and(|usage| is_worth_reporting(&settings, usage, Usage { load: activity.load, ..usage })) {
                local.activities().note_outdated_report(group);
            }
            return Work::Done;
        }

        local.activities().note_measured(group);
        let samples = local.sampler().restart(group, activity.load > settings.split_load);
        let range = record.descriptor.range.clone();
        let key_bytes_max = self.key_bytes_max;

        let epoch = self.integrity.epoch();
        let measure = move |store: &BlockingStore| {
            let space = store.space().ok().flatten();
            let bytes_max = space.map_or(u64::MAX, |space| bytes_max_for(space, is_full));

            measure(store, group, &range, settings.split_bytes.min(bytes_max), samples, key_bytes_max)
        };
        let (bytes, key) = match self.storage.unblock(measure).await {
            Ok(measured) => measured,
            Err(error) => {
                tracing::warn!(%group, %error, "cannot measure a partition");
                self.integrity.note_view_error(epoch, &record.descriptor, &error);
                local.activities().note_outdated_report(group);
                return Work::Done;
            }
        };

        let is_unsplittable = bytes > settings.split_bytes && key.is_none();
        local.activities().note_unsplittable(group, is_unsplittable);
        local.activities().note_size(group, bytes);

        let measured = Usage { bytes, load: activity.load };
        if usage.is_none_or(|usage| is_worth_reporting(&self.catalog.settings(), usage, measured)) {
            self.reporter.report(record, Some(measured));
        }

        let may_split = !is_merging || activity.needs_measuring;
        let Some(key) = key.filter(|key| may_split && self.groups.check_split(&record.descriptor, key).is_ok()) else {
            return Work::Done;
        };

        let result = self.split(&record.descriptor, &key).await;
        let error = result.as_ref().err().map(tracing::field::display);
        tracing::info!(%group, bytes, load = measured.load, is_done = result.is_ok(), error, "splitting a partition");
        local.activities().note_split_attempt(group, result.is_ok());
        Work::Pending
    }
}

/// Returns the size up to which a similar disk has space for a copy of a partition. A lagging voter needs that space
/// beside its old data, and added nodes can share only the parts of a full partition. Even a full disk has space for
/// a snapshot with a third of its reserve.
fn bytes_max_for(space: Space, is_full: bool) -> u64 {
    let usable = if is_full { 0 } else { space.usable() };
    usable.max(space.reserve() / 3)
}

/// Returns the size of a range, and the key at which it should be split.
fn measure(
    blocking: &BlockingStore,
    group: GroupId,
    range: &KeyRange,
    split_bytes: u64,
    samples: Option<Samples>,
    key_bytes_max: usize,
) -> io::Result<(u64, Option<Bytes>)> {
    // A batch's commands may have been counted, although they are not visible yet.
    blocking.wait_for_writes(group)?;

    let store = blocking.store();
    let keys = SplitKeys { store, key_bytes_max };
    let size = blocking.monitor().time_bulk(|| store.measure(range))?;
    let bytes = size.bytes;

    match samples.filter(Samples::can_be_divided) {
        _ if bytes > split_bytes => Ok((bytes, keys.near_middle(range, size)?)),
        Some(samples) => {
            let middle = keys.near_middle(range, size)?;
            let middle_of = |part: &KeyRange| keys.near_middle(part, store.measure(part)?);
            Ok((bytes, divide_load(range.clone(), middle, &samples, middle_of)?))
        }
        None => Ok((bytes, None)),
    }
}

/// Returns the key that divides the sampled requests best, if it divides them well enough.
///
/// A sampled key could separate keys that belong together. The search therefore considers only the valid boundary near
/// the middle of a part of the range, and continues in the part that has more requests.
fn divide_load(
    mut range: KeyRange,
    mut middle: Option<Bytes>,
    samples: &Samples,
    middle_of: impl Fn(&KeyRange) -> io::Result<Option<Bytes>>,
) -> io::Result<Option<Bytes>> {
    let mut keys = Vec::new();
    while keys.len() < BISECTIONS_MAX
        && let Some(key) = middle.filter(|key| range.can_split_at(key))
    {
        keys.push(key.clone());
        match samples.compare_parts(&key).0 {
            Ordering::Less => range.start = key,
            Ordering::Greater => range.end = Some(key),
            Ordering::Equal => break,
        }
        middle = middle_of(&range)?;
    }

    Ok(keys.into_iter().filter(|key| samples.is_divided_by(key)).min_by_key(|key| samples.compare_parts(key).1))
}
