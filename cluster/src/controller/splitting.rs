//! Measures a partition on its leader, and splits it if it is too large or too busy.

use super::Work;
use super::view::ClusterLink;
use crate::catalog::Usage;
use crate::local::{Local, Samples};
use crate::partition::Record;
use crate::range::KeyRange;
use crate::router::check_split;
use crate::settings::SharedSettings;
use bytes::Bytes;
use std::cmp::Ordering;
use std::io;

/// Maximum number of times that the search for a key halves the data.
const BISECTIONS_MAX: usize = 24;

impl ClusterLink {
    /// `usage` is what the catalog has. A partition that outgrows a merge is split, which cancels the merge.
    pub(super) async fn measure_and_split(&self, record: &Record, usage: Option<Usage>, is_merging: bool) -> Work {
        let (router, group, settings) = (&self.router, record.group(), self.settings());
        let activity = router.local().activities().get(group);
        let is_oversized = usage.is_some_and(|usage| usage.bytes > settings.split_bytes);
        if usage.is_some() && !activity.needs_measuring && (!is_oversized || is_merging) {
            // An earlier leader may have reported a load that has ended since.
            if usage.is_some_and(|usage| self.differ(usage, Usage { load: activity.load, ..usage })) {
                router.local().activities().note_outdated_report(group);
            }
            return Work::Done;
        }
        router.local().activities().note_measured(group);
        let samples = router.local().sampler().restart(group, activity.load > settings.split_load);
        let (range, key_bytes_max) = (record.descriptor.range.clone(), self.key_bytes_max);
        let measure = move |local: &Local| measure(local, &range, &settings, samples, key_bytes_max);
        let (bytes, key) = match router.unblock(measure).await {
            Ok(measured) => measured,
            Err(error) => {
                tracing::warn!(%group, %error, "cannot measure a partition");
                router.local().note_store_error(&record.descriptor, &error, None);
                router.local().activities().note_outdated_report(group);
                return Work::Done;
            }
        };
        let measured = Usage { bytes, load: activity.load };
        if usage.is_none_or(|usage| self.differ(usage, measured)) {
            self.report(record, Some(measured));
        }
        let may_split = !is_merging || activity.needs_measuring;
        let Some(key) = key.filter(|key| may_split && check_split(router.local(), &record.descriptor, key).is_ok())
        else {
            return Work::Done;
        };
        let result = self.split(&record.descriptor, &key).await;
        let error = result.as_ref().err().map(tracing::field::display);
        tracing::info!(%group, bytes, load = measured.load, is_done = result.is_ok(), error, "splitting a partition");
        router.local().activities().note_split_attempt(group, result.is_ok());
        Work::Pending
    }
}

/// Returns the size of a range, and the key at which it should be split.
fn measure(
    local: &Local,
    range: &KeyRange,
    settings: &SharedSettings,
    samples: Option<Samples>,
    key_bytes_max: usize,
) -> io::Result<(u64, Option<Bytes>)> {
    // The empty write waits for a batch whose commands were counted, but are not visible yet.
    local.write(|_| Ok(()))?;
    let shorten = |key: Bytes| key.slice(..key.len().min(key_bytes_max));
    let size = local.store().measure(range)?;
    let (bytes, middle) = (size.bytes, size.middle.map(shorten));
    match samples.filter(Samples::can_be_divided) {
        _ if bytes > settings.split_bytes => Ok((bytes, middle)),
        Some(samples) => {
            let middle_of = |part: &KeyRange| Ok(local.store().measure(part)?.middle.map(shorten));
            Ok((bytes, divide_load(range.clone(), middle, &samples, middle_of)?))
        }
        None => Ok((bytes, None)),
    }
}

/// Returns the key that divides the sampled requests best, if it divides them well enough.
///
/// A sampled key could separate keys that belong together. The search therefore considers only keys that the store itself has named as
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
