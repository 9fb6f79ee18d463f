//! Computes when a rejected caller should retry. This module is pure: all times are inputs.

use std::time::Duration;

/// The shortest suggested delay. Retrying sooner would cost more than it saves.
const RETRY_AFTER_MIN: Duration = Duration::from_millis(1);
/// The maximum suggested delay. The current load is a poor predictor beyond this time.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(1);

/// An exponentially weighted moving average. Each sample has a weight of 1/8, as in TCP's round-trip estimate (RFC
/// 6298).
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Smoothed(pub(crate) Duration);

impl Smoothed {
    pub(crate) fn add(&mut self, measured: Duration) {
        self.0 = if self.0.is_zero() { measured } else { (self.0 * 7 + measured) / 8 };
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
        time.add(Duration::from_millis(8));
        time.add(Duration::from_millis(16));
        assert_eq!(retry_after(time.0), Duration::from_millis(9));
    }
}
