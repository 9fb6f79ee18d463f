//! The limits and timeouts of a group. All groups of a node share one reference-counted value.

use core::time::Duration;

/// The limits and timeouts of a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// Minimum time without contact from a leader before a follower campaigns. The follower also rejects pre-votes during
    /// this time.
    pub election_timeout_min: Duration,
    /// Maximum time without contact from a leader before a follower campaigns. Keep it well above the minimum, or split votes may
    /// repeat indefinitely (Raft paper, section 5.2).
    pub election_timeout_max: Duration,
    /// Maximum size of one append in bytes ([`Entry::cost`](crate::Entry::cost)). A larger entry is sent in a separate append.
    pub append_bytes_max: usize,
    /// Maximum number of appends in flight to one peer.
    pub inflight_appends_max: usize,
    /// The leader sends no further append to a peer while this many bytes are in flight to it.
    pub inflight_bytes_max: usize,
    /// Maximum size in bytes of the uncommitted entries. A proposal that would exceed it is rejected, unless no other entry is
    /// uncommitted.
    pub uncommitted_bytes_max: usize,
    /// Whether a leader may serve reads under a lease, without contacting its followers
    /// ([`Raft::lease_read`](crate::Raft::lease_read)). This is safe only while no clock drifts by more than
    /// `clock_drift_max_ppm`.
    pub leases: bool,
    /// Maximum rate at which any clock in the group may run fast or slow, in parts per million. Leases are shortened accordingly.
    pub clock_drift_max_ppm: u32,
}

impl Default for Settings {
    fn default() -> Settings {
        Settings {
            election_timeout_min: Duration::from_millis(1_000),
            election_timeout_max: Duration::from_millis(2_000),
            append_bytes_max: 1 << 20,
            inflight_appends_max: 256,
            inflight_bytes_max: 8 << 20,
            uncommitted_bytes_max: 32 << 20,
            leases: false,
            clock_drift_max_ppm: 10_000,
        }
    }
}

/// An invalid Raft setting.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SettingsError {
    /// `election_timeout_min` is zero.
    #[error("election_timeout_min must be above zero")]
    ElectionTimeoutMin,
    /// `election_timeout_max` is not greater than `election_timeout_min`, or exceeds 24 hours.
    #[error(
        "election_timeout_max must be above election_timeout_min ({min:?}) and at most {limit:?}, not {max:?}",
        limit = Settings::ELECTION_TIMEOUT_LIMIT
    )]
    ElectionTimeoutMax {
        /// The minimum.
        min: Duration,
        /// The maximum.
        max: Duration,
    },
    /// `append_bytes_max` is zero.
    #[error("append_bytes_max must be above zero")]
    AppendBytesMax,
    /// `inflight_appends_max` is zero or exceeds 65,536.
    #[error("inflight_appends_max must be from 1 to {max}, not {0}", max = Settings::INFLIGHT_APPENDS_LIMIT)]
    InflightAppendsMax(usize),
    /// `inflight_bytes_max` is zero.
    #[error("inflight_bytes_max must be above zero")]
    InflightBytesMax,
    /// `uncommitted_bytes_max` is zero.
    #[error("uncommitted_bytes_max must be above zero")]
    UncommittedBytesMax,
    /// `clock_drift_max_ppm` is zero or exceeds 200,000.
    #[error("clock_drift_max_ppm must be from 1 to {max}, not {0}", max = Settings::CLOCK_DRIFT_LIMIT_PPM)]
    ClockDriftMaxPpm(u32),
}

impl Settings {
    /// Highest value of [`Settings::clock_drift_max_ppm`].
    pub const CLOCK_DRIFT_LIMIT_PPM: u32 = 200_000;
    /// Highest value of [`Settings::election_timeout_max`].
    pub const ELECTION_TIMEOUT_LIMIT: Duration = Duration::from_secs(24 * 60 * 60);
    /// Highest value of [`Settings::inflight_appends_max`].
    pub const INFLIGHT_APPENDS_LIMIT: usize = 65_536;

    /// Returns the minimum and the maximum election timeout in nanoseconds. Valid timeouts are ordered, and fit into 64 bits.
    #[inline(always)]
    pub(crate) const fn election_timeout_nanos(&self) -> (u64, u64) {
        (self.election_timeout_min.as_nanos() as u64, self.election_timeout_max.as_nanos() as u64)
    }

    /// Checks every field.
    ///
    /// # Errors
    ///
    /// Returns an error for the first invalid field.
    pub fn validate(&self) -> Result<(), SettingsError> {
        let (min, max) = (self.election_timeout_min, self.election_timeout_max);
        if min.is_zero() {
            return Err(SettingsError::ElectionTimeoutMin);
        }
        if max <= min || max > Self::ELECTION_TIMEOUT_LIMIT {
            return Err(SettingsError::ElectionTimeoutMax { min, max });
        }
        if self.append_bytes_max == 0 {
            return Err(SettingsError::AppendBytesMax);
        }
        if self.inflight_appends_max == 0 || self.inflight_appends_max > Self::INFLIGHT_APPENDS_LIMIT {
            return Err(SettingsError::InflightAppendsMax(self.inflight_appends_max));
        }
        if self.inflight_bytes_max == 0 {
            return Err(SettingsError::InflightBytesMax);
        }
        if self.uncommitted_bytes_max == 0 {
            return Err(SettingsError::UncommittedBytesMax);
        }
        if !(1..=Self::CLOCK_DRIFT_LIMIT_PPM).contains(&self.clock_drift_max_ppm) {
            return Err(SettingsError::ClockDriftMaxPpm(self.clock_drift_max_ppm));
        }
        Ok(())
    }

    /// Returns the duration of a lease, measured from when the heartbeat was sent. Followers promise not to elect another
    /// leader for [`Settings::election_timeout_min`]. The lease is shorter, to allow for the worst case of a slow leader
    /// clock and a fast follower clock.
    #[must_use]
    pub fn lease(&self) -> Duration {
        let ppm = u128::from(self.clock_drift_max_ppm);
        let nanos = self.election_timeout_min.as_nanos() * (1_000_000 - ppm) / (1_000_000 + ppm);
        Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
    }

    /// Returns how long a restarted replica must refuse to elect a new leader, in case it promised this before the restart.
    /// The duration outlasts any lease that relies on such a promise, even if the replica's clock runs fast.
    #[must_use]
    pub fn promise_after_restart(&self) -> Duration {
        let ppm = u128::from(self.clock_drift_max_ppm);
        let nanos = self.election_timeout_min.as_nanos() * (1_000_000 + ppm) / 1_000_000;
        Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX)).saturating_add(Duration::from_nanos(1))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_is_valid() {
        assert_eq!(Settings::default().validate(), Ok(()));
    }

    #[test]
    fn an_error_names_the_field() {
        extern crate std;
        use std::string::ToString;
        let short = Settings { election_timeout_max: Duration::from_millis(500), ..Settings::default() };
        let error = short.validate().expect_err("the maximum is below the minimum");
        assert!(error.to_string().contains("election_timeout_max"), "{error}");
        let none = Settings { inflight_appends_max: 0, ..Settings::default() };
        assert_eq!(none.validate(), Err(SettingsError::InflightAppendsMax(0)));
        let still = Settings { clock_drift_max_ppm: 0, ..Settings::default() };
        assert_eq!(still.validate(), Err(SettingsError::ClockDriftMaxPpm(0)));
    }

    #[test]
    fn lease_is_shorter_than_the_underlying_promise() {
        let settings = Settings { clock_drift_max_ppm: 100_000, ..Settings::default() };
        assert_eq!(settings.lease(), Duration::from_nanos(818_181_818));
        assert!(settings.promise_after_restart() > Duration::from_millis(1_100));
    }
}
