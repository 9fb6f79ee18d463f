//! Computes when a rejected caller should retry. This module is pure: all times are inputs.

use std::time::Duration;

/// The shortest suggested delay. Retrying sooner would cost more than it saves.
const RETRY_AFTER_MIN: Duration = Duration::from_millis(1);
/// The maximum suggested delay. The current load is a poor predictor beyond this time.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(1);

/// An exponentially weighted moving average. Each sample has a weight of 1/8, as in TCP's round-trip estimate (RFC
/// 6298).
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Smoothed {
    nanos: u64,
}

impl Smoothed {
    #[inline]
    pub(crate) const fn add_nanos(&mut self, measured: u64) {
        self.nanos = if self.nanos == 0 { measured } else { self.nanos - self.nanos / 8 + measured / 8 };
    }

    pub(crate) const fn mean(self) -> Duration {
        Duration::from_nanos(self.nanos)
    }
}

/// The delay to suggest, when the work ahead takes `time`.
pub(crate) fn retry_after(time: Duration) -> Duration {
    time.clamp(RETRY_AFTER_MIN, RETRY_AFTER_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sample_has_a_weight_of_one_eighth() {
        let mut time = Smoothed::default();
        time.add_nanos(8_000_000);
        time.add_nanos(16_000_000);
        assert_eq!(retry_after(time.mean()), Duration::from_millis(9));
    }
}
