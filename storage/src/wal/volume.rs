//! How much of its volume a log uses. Other data, such as a store, usually shares the volume.
//!
//! The logs of a node divide a quarter of the volume among themselves. While free space is scarce, each log gets only a
//! quarter of that share. All limits are proportional to the share, so they have no effect on a large volume.
//!
//! The limits only make the log free its garbage sooner, and tell the core how many entries to retain. They never
//! reject a record. `docs/internals/wal.md` shows how the parts of a log add up to its share.

use crate::io::{BLOCK_BYTES, Volume};
use crate::wal::config::WalConfig;

/// The logs of a node together use this fraction of their volume.
const SHARE_DIVISOR: u64 = 4;
/// While space is scarce, a log uses this fraction of its share.
const SCARCE_SHARE_DIVISOR: u64 = 4;
/// Space stays scarce until this further fraction of the volume is free, so that the logs do not take back the space
/// that they have just released.
const HYSTERESIS_DIVISOR: u64 = 8;
/// A store's smallest reserve. It covers the writes in flight, the store's buffers and one step of a compaction.
const STORE_RESERVE_BYTES_MIN: u64 = 64 << 20;
/// A reserve of this size covers several seconds of writes at any speed, so it grows more slowly from here on.
const STORE_RESERVE_BYTES_AMPLE: u64 = 4 << 30;
/// The number of segments that a log with the default settings needs at most.
const SEGMENTS_PER_SHARE: u64 = 24;
/// This many of those segments are needed for other things than [`WalConfig::spare_segments`].
const ESSENTIAL_SEGMENTS: u64 = 20;
/// Even a log without entries has this many files: the active segment, the next segment, and the two reserves.
const FIXED_SEGMENTS: u64 = 4;
/// The retained entries get this fraction of the log's limit.
const ENTRIES_DIVISOR: u64 = 6;

/// How much of a volume is free.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum FreeSpace {
    /// The log may use its whole share.
    #[default]
    Ample,
    /// The log shrinks, so that the other data on the volume can grow.
    Scarce,
    /// The volume is almost full.
    Critical,
}

/// The limits that follow from the last measurement of the volume. There are none before the first measurement.
#[derive(Clone, Copy, Debug)]
pub struct VolumeLimits {
    file_bytes_max: u64,
    entry_bytes_max: u64,
    free_space: FreeSpace,
}

impl VolumeLimits {
    /// The limits of a log whose volume is unknown.
    pub const NONE: VolumeLimits =
        VolumeLimits { file_bytes_max: u64::MAX, entry_bytes_max: u64::MAX, free_space: FreeSpace::Ample };

    /// Returns how many bytes of entries the groups of the log should retain together.
    #[must_use]
    pub const fn entry_bytes_max(self) -> u64 {
        self.entry_bytes_max
    }

    /// Returns how much of the volume is free.
    #[must_use]
    pub const fn free_space(self) -> FreeSpace {
        self.free_space
    }

    /// Returns the total size that the log's files should not exceed.
    pub(super) const fn file_bytes_max(self) -> u64 {
        self.file_bytes_max
    }

    /// Returns the limits after a new measurement.
    pub(super) fn after(self, volume: Volume, config: &WalConfig) -> VolumeLimits {
        let store_reserve = store_reserve_bytes(volume.bytes);
        let hysteresis = if self.free_space == FreeSpace::Ample { 0 } else { volume.bytes / HYSTERESIS_DIVISOR };
        let free_space = match volume.free_bytes {
            free if free < store_reserve => FreeSpace::Critical,
            free if free < 2 * store_reserve + hysteresis => FreeSpace::Scarce,
            _ => FreeSpace::Ample,
        };

        // A share of a few segments leaves less for entries, but they always get at least half of their fraction.
        let share = share_bytes(volume);
        let flexible_bytes = share.saturating_sub(FIXED_SEGMENTS * config.segment_bytes).max(share / 3);
        let entry_bytes = share.min(flexible_bytes * 3 / 2) / ENTRIES_DIVISOR;

        let divisor = if free_space == FreeSpace::Ample { 1 } else { SCARCE_SHARE_DIVISOR };
        VolumeLimits { file_bytes_max: share / divisor, entry_bytes_max: entry_bytes / divisor, free_space }
    }

    /// Returns the total size of the [`WalConfig::spare_segments`] that the log can afford.
    #[inline]
    pub(super) fn spare_bytes(self, config: &WalConfig) -> u64 {
        let affordable = self.file_bytes_max.saturating_sub(ESSENTIAL_SEGMENTS * config.segment_bytes);
        affordable.max(config.segment_bytes).min(config.spare_segments as u64 * config.segment_bytes)
    }

    /// Returns whether the log should allocate its whole reserve now, because the space may soon be gone. A log that
    /// lacks its reserve on a full volume rejects all proposals, including the deletions that would free space.
    pub(super) fn needs_reserve_now(self, volume: Volume, config: &WalConfig) -> bool {
        let free_segments = volume.free_bytes / u64::from(volume.logs.max(1)) / config.segment_bytes;
        let fits = free_segments > config.reserve_segments as u64;

        self.free_space != FreeSpace::Ample && fits && free_segments < SEGMENTS_PER_SHARE
    }
}

/// Shortens the segments of `config` until the log fits into its share of the volume, but not below
/// `segment_bytes_min`. A batch that exceeds such a segment gets a longer segment.
#[must_use]
pub fn fit_to_volume(config: WalConfig, volume: Volume, segment_bytes_min: u64) -> WalConfig {
    let block = BLOCK_BYTES as u64;
    let shortest = segment_bytes_min.max(WalConfig::SEGMENT_BYTES_MIN).next_multiple_of(block);
    let segment_bytes = (share_bytes(volume) / SEGMENTS_PER_SHARE / block * block).max(shortest);
    if segment_bytes >= config.segment_bytes {
        return config;
    }

    let is_cramped = share_bytes(volume) / segment_bytes < SEGMENTS_PER_SHARE / 2;
    let reserve_segments = if is_cramped { config.reserve_segments.min(1) } else { config.reserve_segments };
    WalConfig { reserve_segments, ..config.with_segment_bytes(segment_bytes) }
}

/// Returns the free space that a cluster keeps for a store on a volume of this size. The logs shrink before that store
/// counts as full, and not while it has plenty of space.
#[must_use]
pub fn store_reserve_bytes(volume_bytes: u64) -> u64 {
    let bytes_max = STORE_RESERVE_BYTES_AMPLE.max(volume_bytes / 50);
    (volume_bytes / 10).clamp(STORE_RESERVE_BYTES_MIN, bytes_max).min(volume_bytes / 4)
}

fn share_bytes(volume: Volume) -> u64 {
    volume.bytes / SHARE_DIVISOR / u64::from(volume.logs.max(1))
}

#[cfg(test)]
mod tests {
    use super::FreeSpace::{Ample, Critical, Scarce};
    use super::*;
    use crate::io::WalId;

    fn volume(bytes: u64, logs: u16, free_percent: u64) -> Volume {
        Volume { bytes, free_bytes: bytes / 100 * free_percent, logs }
    }

    #[test]
    fn fitted_settings_are_valid_for_every_volume() {
        for bytes in [0, 1 << 20, 400_000_000, 4 << 30, 1 << 40, u64::MAX] {
            for logs in [1, 2, 3, 64, 1024] {
                fit_to_volume(WalConfig::new(WalId(0)), volume(bytes, logs, 100), 0).check().unwrap();
            }
        }
    }

    #[test]
    fn large_volume_changes_no_default_even_if_it_is_almost_full() {
        let config = WalConfig::new(WalId(0));

        for volume in [volume(12 << 30, 2, 100), volume(384 << 30, 64, 100), volume(2 << 40, 64, 11)] {
            let limits = VolumeLimits::NONE.after(volume, &config);

            assert_eq!(fit_to_volume(config.clone(), volume, 0), config);
            assert_eq!(limits.spare_bytes(&config), 256 << 20);
            assert!(limits.entry_bytes_max() >= 256 << 20);
            assert!(!limits.needs_reserve_now(volume, &config));
        }
    }

    #[test]
    fn space_is_scarce_only_if_a_store_would_soon_be_full() {
        let free_space = |bytes, free_percent| {
            VolumeLimits::NONE.after(volume(bytes, 16, free_percent), &WalConfig::new(WalId(0))).free_space()
        };

        assert_eq!([51, 30, 24].map(|percent| free_space(256 << 20, percent)), [Ample, Scarce, Critical]);
        assert_eq!([9, 7, 3].map(|percent| free_space(100 << 30, percent)), [Ample, Scarce, Critical]);
        assert_eq!([5, 3, 1].map(|percent| free_space(4 << 40, percent)), [Ample, Scarce, Critical]);
    }

    #[test]
    fn scarcity_outlasts_the_release_of_the_logs_own_space() {
        let mut limits = VolumeLimits::NONE;
        let states = [21, 19, 9, 30, 34, 21].map(|free_percent| {
            limits = limits.after(volume(4 << 30, 2, free_percent), &WalConfig::new(WalId(0)));
            limits.free_space()
        });

        assert_eq!(states, [Ample, Scarce, Critical, Scarce, Ample, Ample]);
    }
}
