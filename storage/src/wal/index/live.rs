//! How many bytes of each segment are live.

use super::runs::{IN_ACTIVE_BATCH, Location};
use rustc_hash::FxHashMap;
use std::ops::{AddAssign, SubAssign};

/// The size of the live records, per segment and in total.
///
/// A record is counted once for each run or snapshot chunk that it holds. If only its middle entries were relocated, it
/// is therefore counted twice until one of the two remaining runs becomes garbage. Records in the active batch are not
/// counted yet.
#[derive(Debug, Default)]
pub(super) struct Live {
    segments: FxHashMap<u32, Amount>,
    /// The sum over all segments. It is cached because every batch needs it.
    total: Amount,
}

/// A number of records, and their total size.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Amount {
    records: u64,
    bytes: u64,
}

impl Live {
    pub(super) fn bytes(&self, segment: u32) -> u64 {
        self.segments.get(&segment).map_or(0, |amount| amount.bytes)
    }

    pub(super) fn total_bytes(&self) -> u64 {
        self.total.bytes
    }

    pub(super) fn total_records(&self) -> u64 {
        self.total.records
    }

    /// Counts the record at `location` as live.
    #[inline]
    pub(super) fn add(&mut self, location: Location) {
        if location.segment != IN_ACTIVE_BATCH {
            self.add_amount(location.segment, Amount::of(location));
        }
    }

    /// Counts several records of one segment as live.
    pub(super) fn add_amount(&mut self, segment: u32, amount: Amount) {
        *self.segments.entry(segment).or_default() += amount;
        self.total += amount;
    }

    /// Stops counting the record at `location`, which has become garbage.
    pub(super) fn kill(&mut self, location: Location) {
        if let Some(amount) = self.segments.get_mut(&location.segment) {
            let dead = Amount { records: amount.records.min(1), bytes: amount.bytes.min(location.len.into()) };
            *amount -= dead;
            self.total -= dead;
        }
    }

    /// Forgets a segment that was freed.
    pub(super) fn forget(&mut self, segment: u32) {
        self.total -= self.segments.remove(&segment).unwrap_or_default();
    }
}

impl Amount {
    pub(super) fn of(location: Location) -> Amount {
        Amount { records: 1, bytes: location.len.into() }
    }
}

impl AddAssign for Amount {
    fn add_assign(&mut self, other: Amount) {
        self.records += other.records;
        self.bytes += other.bytes;
    }
}

impl SubAssign for Amount {
    fn sub_assign(&mut self, other: Amount) {
        self.records -= other.records;
        self.bytes -= other.bytes;
    }
}
