//! A replica's clock.

use raftyard_raft::Instant;

/// A clock that is offset from the true time and runs slightly fast or slow.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Clock {
    /// Its reading at true time zero, in nanoseconds.
    pub(crate) offset: u64,
    /// How much faster than the true time it runs, in parts per million.
    pub(crate) ppm: i64,
}

const MILLION: u64 = 1_000_000;

impl Clock {
    /// A clock that shows the true time.
    pub(crate) const TRUE: Clock = Clock { offset: 0, ppm: 0 };

    /// Returns the clock's reading at the true time `now`.
    pub(crate) fn read(self, now: Instant) -> Instant {
        Instant(self.offset + now.0 * self.rate() / MILLION)
    }

    /// Returns the earliest true time at which the clock shows `shown`.
    pub(crate) fn moment(self, shown: Instant) -> Instant {
        Instant((shown.0.saturating_sub(self.offset) * MILLION).div_ceil(self.rate()))
    }

    fn rate(self) -> u64 {
        MILLION.saturating_add_signed(self.ppm)
    }
}
