//! A member's most recent configurations. They serve watchers that want every configuration, and responses that are read
//! slowly.

use super::configuration::{Configuration, Stamp};
use bytes::Bytes;
use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// Maximum number of retained configurations, including the current configuration.
const KEPT_MAX: usize = 64;
/// Maximum total size of the retained configurations, excluding the current configuration.
const OLDER_BYTES_MAX: usize = 8 << 20;

/// Shared by the beacon's thread, which appends to it, and the services. Invariant: it is never empty, and its stamps increase.
#[derive(Clone, Debug)]
pub(super) struct History(Arc<Mutex<VecDeque<Configuration>>>);

impl History {
    pub(super) fn new(current: Configuration) -> History {
        History(Arc::new(Mutex::new(VecDeque::from([current]))))
    }

    pub(super) fn add(&self, newer: Configuration) {
        let mut kept = self.lock();
        kept.push_back(newer);
        let mut bytes: usize = kept.iter().rev().skip(1).map(|older| older.bytes.len()).sum();
        while kept.len() > KEPT_MAX || bytes > OLDER_BYTES_MAX {
            let Some(oldest) = kept.pop_front() else { break };
            bytes -= oldest.bytes.len();
        }
    }

    /// Returns the oldest configuration that is newer than `seen`. For the default stamp, returns the current configuration.
    pub(super) fn next(&self, seen: Stamp) -> Option<Configuration> {
        let kept = self.lock();
        let newer = |configuration: &&Configuration| configuration.stamp > seen;
        if seen == Stamp::default() { kept.back().filter(newer).cloned() } else { kept.iter().find(newer).cloned() }
    }

    /// Returns the bytes of a configuration, if it is still retained.
    pub(super) fn bytes(&self, stamp: Stamp) -> Option<Bytes> {
        // Search backwards, because most requests are for the newest configuration.
        self.lock().iter().rev().find(|kept| kept.stamp == stamp).map(|kept| kept.bytes.clone())
    }

    fn lock(&self) -> MutexGuard<'_, VecDeque<Configuration>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn configuration(version: i32, bytes: usize) -> Configuration {
        Configuration { stamp: Stamp::new(1, version).expect("a stamp"), bytes: vec![b'x'; bytes].into() }
    }

    #[test]
    fn history_is_limited_by_count_and_size() {
        let history = History::new(configuration(0, 1));
        let next = |seen: i32| history.next(Stamp::new(1, seen).expect("a stamp")).map(|next| next.stamp.version.get());
        for version in 1..=100 {
            history.add(configuration(version, 1));
        }
        assert_eq!((next(98), next(99), next(100)), (Some(99), Some(100), None));
        assert_eq!(next(5), Some(100 - KEPT_MAX as i32 + 1), "the oldest there is");
        assert_eq!(history.next(Stamp::default()).map(|now| now.stamp.version.get()), Some(100));
        for version in 101..=103 {
            history.add(configuration(version, 5 << 20));
        }
        assert_eq!(next(100), Some(102), "two older configurations exceed the size limit");
        history.add(configuration(104, OLDER_BYTES_MAX + 1));
        assert_eq!(next(102), Some(103));
        history.add(configuration(105, 1));
        assert_eq!((next(102), next(104)), (Some(105), Some(105)), "the newest is always there");
    }
}
