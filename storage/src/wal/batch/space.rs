//! Determines whether there is space for a record, in the active batch and on a full disk.
//!
//! While the disk has no space for another segment, the active batch accepts only records that fit in the active
//! segment. The batch can therefore always be written, votes and terms can still be recorded for a long time, and the
//! log can be shut down.

use super::{ActiveBatch, Share, padded};
use crate::format::record::{ENTRY_OVERHEAD_BYTES, RECORD_OVERHEAD_BYTES_MAX};
use crate::io::BLOCK_BYTES;
use crate::wal::config::WalConfig;

/// The space in the last segment that checkpoints and rewritten records leave free for votes.
const VOTES_BYTES: usize = 32 << 10;

/// The limits of the active batch. Adding records does not change them.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Space<'a> {
    pub(crate) config: &'a WalConfig,
    /// False after the log has failed, and while a checkpoint needs the whole batch.
    pub(crate) accepts_records: bool,
    /// Whether the batch must fit in the active segment, because the disk has no space for another segment.
    pub(crate) is_confined: bool,
    /// The unused bytes of the active segment.
    pub(crate) segment_bytes_left: u64,
}

impl Space<'_> {
    /// Returns whether the batch accepts another record of the selected share, with `entry_bytes` bytes of entries.
    #[inline(always)]
    pub(crate) fn accepts(&self, batch: &ActiveBatch, entry_bytes: usize) -> bool {
        self.accepts_in(batch, None, entry_bytes)
    }

    /// Like [`accepts`](Space::accepts), for `share` if that is given.
    #[inline(always)]
    pub(crate) fn accepts_in(&self, batch: &ActiveBatch, share: Option<Share>, entry_bytes: usize) -> bool {
        self.accepts_records
            && (!batch.is_full(self.config) || self.bytes_beyond_limit(batch, share) > 0)
            && (!self.is_confined
                || entry_bytes + ENTRY_OVERHEAD_BYTES + RECORD_OVERHEAD_BYTES_MAX <= self.bytes_left(batch))
    }

    /// Returns how many bytes of entries the next record may have.
    #[inline(always)]
    pub(crate) fn entry_bytes_left(&self, batch: &ActiveBatch) -> usize {
        if !self.accepts(batch, 0) {
            return 0;
        }
        let left = match batch.is_full(self.config) {
            false => self.config.batch_bytes_max - batch.records_len(),
            true => self.bytes_beyond_limit(batch, None),
        };
        left.min(self.bytes_left(batch))
    }

    /// Returns how many bytes a share may add to a full batch. The shares must leave the batch short enough for a segment. One
    /// record may still exceed that length, in which case the log prepares a longer segment.
    #[cold]
    fn bytes_beyond_limit(&self, batch: &ActiveBatch, share: Option<Share>) -> usize {
        let in_segment = self.config.batch_bytes_hard_max().saturating_sub(batch.len() + RECORD_OVERHEAD_BYTES_MAX);
        batch.share_bytes_left(share, self.config).min(in_segment)
    }

    /// Returns how many bytes checkpoints and rewritten records may add to the batch. They must leave space for votes.
    pub(crate) fn internal_bytes_left(&self, batch: &ActiveBatch) -> usize {
        self.bytes_left(batch).saturating_sub(VOTES_BYTES)
    }

    /// Returns whether the batch, with `bytes` more bytes, fits in the active segment or in a segment of the configured
    /// length.
    pub(crate) fn fits_segment(&self, batch: &ActiveBatch, bytes: usize) -> bool {
        let bytes = batch.len() + bytes;
        bytes <= self.config.batch_bytes_hard_max() || padded(bytes) <= self.segment_bytes_left
    }

    /// Returns how many more bytes the active batch may take if it must fit in the active segment. The last block is
    /// reserved for the batch that marks a clean shutdown.
    #[inline]
    fn bytes_left(&self, batch: &ActiveBatch) -> usize {
        if !self.is_confined {
            return usize::MAX;
        }
        let left = usize::try_from(self.segment_bytes_left).unwrap_or(usize::MAX);
        left.saturating_sub(batch.len() + BLOCK_BYTES)
    }
}
