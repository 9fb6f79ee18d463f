//! Samples the keys of a busy partition's requests, to find out whether a split would divide its load.

use crate::lock::{GroupMap, Published, lock, try_lock};
use bytes::Bytes;
use raftyard_node::GroupId;
use std::cmp::Ordering;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use xxhash_rust::xxh3::xxh3_64;

const SAMPLES_MAX: usize = 64;
/// Each part of a split must get at least the requests divided by this number.
const SHARE_DIVISOR: usize = 5;

/// The samples of the busy partitions that this node leads.
#[derive(Debug, Default)]
pub(crate) struct Sampler {
    /// Has the [`bit_of`] each sampled partition, so that most other requests need no lookup.
    filter: AtomicU64,
    samples: Published<GroupMap<Arc<Mutex<Samples>>>>,
}

impl Sampler {
    #[inline]
    pub(super) fn note_request(&self, group: GroupId, key: &[u8]) {
        if self.filter.load(Relaxed) & bit_of(group) != 0 {
            self.sample(group, key);
        }
    }

    /// Skips the request if another thread is sampling the partition, so that requests never wait here.
    #[cold]
    fn sample(&self, group: GroupId, key: &[u8]) {
        if let Some(mut samples) = self.samples.load().get(group).and_then(|samples| try_lock(samples)) {
            samples.add(key);
        }
    }

    /// If the partition is busy, returns its samples so far and starts new ones. Otherwise stops sampling it.
    pub(crate) fn restart(&self, group: GroupId, is_busy: bool) -> Option<Samples> {
        match self.samples.load().get(group) {
            Some(samples) if is_busy => return Some(std::mem::take(&mut lock(samples))),
            None if !is_busy => return None,
            _ => {}
        }

        self.samples.update(|samples| {
            if is_busy {
                samples.insert(group, Arc::default());
            } else {
                samples.remove(group);
            }
            self.filter.store(samples.iter().fold(0, |filter, (group, _)| filter | bit_of(group)), Relaxed);
        });
        None
    }
}

const fn bit_of(group: GroupId) -> u64 {
    1 << (group.0 % 64)
}

/// A uniform sample of keys. Each key has the number of its request.
#[derive(Clone, Debug, Default)]
pub(crate) struct Samples {
    keys: Vec<(u64, Bytes)>,
    requests: u64,
}

impl Samples {
    fn add(&mut self, key: &[u8]) {
        self.requests += 1;
        let sample = || (self.requests, Bytes::copy_from_slice(key));
        if self.keys.len() < SAMPLES_MAX {
            self.keys.push(sample());
        } else if let Some(replaced) =
            self.keys.get_mut((xxh3_64(&self.requests.to_le_bytes()) % self.requests) as usize)
        {
            *replaced = sample();
        }
    }

    /// Whether a split at `key` would divide both the earlier and the later requests. Ascending keys fail this test, because a
    /// split would leave all further requests in the right part.
    pub(crate) fn is_divided_by(&self, key: &[u8]) -> bool {
        [false, true].into_iter().all(|is_late| {
            let keys = || self.keys.iter().filter(|(number, _)| (*number > self.requests / 2) == is_late);
            let (left, all) = (keys().filter(|(_, sampled)| **sampled < *key).count(), keys().count());
            all > 0 && left.min(all - left) * SHARE_DIVISOR >= all
        })
    }

    pub(crate) fn can_be_divided(&self) -> bool {
        self.keys.iter().any(|(_, key)| self.is_divided_by(key))
    }

    /// Compares the numbers of requests before `key` and from `key` on.
    pub(crate) fn compare_parts(&self, key: &[u8]) -> (Ordering, usize) {
        let left = self.keys.iter().filter(|(_, sampled)| **sampled < *key).count();
        ((left * 2).cmp(&self.keys.len()), (left * 2).abs_diff(self.keys.len()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sampled(key: impl Fn(u32) -> u32) -> Samples {
        let mut samples = Samples::default();
        (0..10_000).for_each(|number| samples.add(&key(number).to_be_bytes()));
        samples
    }

    #[test]
    fn only_a_load_that_stays_spread_over_several_keys_can_be_divided() {
        assert!(sampled(|number| number % 2).is_divided_by(&1u32.to_be_bytes()));
        assert!(sampled(|number| number * 7919 % 1000).can_be_divided());
        assert!(!sampled(|number| number * 7919 % 1000).is_divided_by(&20u32.to_be_bytes()));
        assert!(!sampled(|_| 5).can_be_divided());
        assert!(!sampled(|number| number).can_be_divided());
        assert!(!sampled(|number| 20_000 - number).can_be_divided());
    }
}
