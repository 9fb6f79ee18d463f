//! How many bytes of each segment are live.

use super::runs::{IN_ACTIVE_BATCH, Location};
use rustc_hash::FxHashMap;

/// The size of the live records, per segment and in total.
///
/// A record is counted once for each run or snapshot chunk that it holds. If only its middle entries were relocated, it
/// is therefore counted twice until one of the two remaining runs becomes garbage. Records in the active batch are not
/// counted yet.
#[derive(Debug, Default)]
pub(super) struct Live {
    segments: FxHashMap<u32, u64>,
    /// The sum over all segments. It is cached because every batch needs it.
    total: u64,
}

impl Live {
    pub(super) fn bytes(&self, segment: u32) -> u64 {
        self.segments.get(&segment).copied().unwrap_or_default()
    }

    pub(super) fn total_bytes(&self) -> u64 {
        self.total
    }

    /// Counts the record at `location` as live.
    #[inline]
    pub(super) fn add(&mut self, location: Location) {
        if location.segment != IN_ACTIVE_BATCH {
            self.add_bytes(location.segment, location.len.into());
        }
    }

    /// Counts records with a total size of `bytes` as live.
    pub(super) fn add_bytes(&mut self, segment: u32, bytes: u64) {
        *self.segments.entry(segment).or_default() += bytes;
        self.total += bytes;
    }

    /// Stops counting the record at `location`, which has become garbage.
    pub(super) fn kill(&mut self, location: Location) {
        if let Some(bytes) = self.segments.get_mut(&location.segment) {
            let dead = u64::from(location.len).min(*bytes);
            *bytes -= dead;
            self.total -= dead;
        }
    }

    /// Forgets a segment that was freed.
    pub(super) fn forget(&mut self, segment: u32) {
        self.total -= self.segments.remove(&segment).unwrap_or_default();
    }
}
