//! Divides a batch among the kinds of work that add records to it, so that no kind can starve another.
//!
//! Any kind may use a batch until the batch is full. A full batch still accepts the records of each kind that has not used its
//! guaranteed share. A share is as large as the batch's entries, because the amount of maintenance that a log needs grows with the
//! amount that is written to it. It is never smaller than a fixed fraction of a batch.

use crate::wal::config::WalConfig;

/// Each share is at least one in this many of the bytes and the records of a full batch.
const FRACTION: usize = 8;

/// A kind of work that has a guaranteed share of every batch. See [`Wal::select_share`](crate::wal::Wal::select_share).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Share {
    /// The entries, terms and votes of groups.
    #[default]
    Entries,
    /// Records that an input needs at once, such as the identity of a peer that is connecting.
    Immediate,
    /// Removals and restarts of replicas, and reports of lost data.
    Replicas,
    /// Creations of replicas.
    Creations,
    /// Groups that move between logs.
    Moves,
    /// Records that compact the logs of groups.
    Compactions,
    /// The snapshots that a compaction has to save first.
    SavedSnapshots,
    /// Snapshots from other nodes.
    ReceivedSnapshots,
    /// Live records that garbage collection copies out of old segments. The log selects this share itself.
    Rewrites,
}

/// An amount of records.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Amount {
    pub(super) bytes: usize,
    pub(super) records: usize,
}

/// How much of the active batch each kind of work has used. Adding a record costs nothing here, because the records are charged
/// only when another share is selected.
#[derive(Debug, Default)]
pub(super) struct Shares {
    selected: Share,
    /// The content of the batch when `selected` was selected.
    selected_at: Amount,
    used: [Amount; Share::Rewrites as usize + 1],
}

impl Shares {
    #[inline]
    pub(super) const fn selected(&self) -> Share {
        self.selected
    }

    /// Charges later records to `share`. `total` is the current content of the batch. Returns the previous selection.
    #[inline]
    pub(super) fn select(&mut self, share: Share, total: Amount) -> Share {
        if total.records != self.selected_at.records {
            self.used[self.selected as usize] = self.used_by(self.selected, total);
            self.selected_at = total;
        }
        std::mem::replace(&mut self.selected, share)
    }

    /// Starts the accounts of an empty batch.
    pub(super) fn reset(&mut self) {
        *self = Shares { selected: self.selected, ..Shares::default() };
    }

    /// Returns the unused bytes of a share. The result is zero if the share's records are used up.
    pub(super) fn bytes_left(&self, share: Share, total: Amount, config: &WalConfig) -> usize {
        let used = self.used_by(share, total);
        let entries = if share == Share::Entries { Amount::default() } else { self.used_by(Share::Entries, total) };
        let bytes_max = entries.bytes.max(config.batch_bytes_max.div_ceil(FRACTION));
        let records_max = entries.records.max(config.batch_groups_max.div_ceil(FRACTION));
        if used.records < records_max { bytes_max.saturating_sub(used.bytes) } else { 0 }
    }

    #[inline]
    pub(super) fn used_by(&self, share: Share, total: Amount) -> Amount {
        let Amount { bytes, records } = self.used[share as usize];
        if share != self.selected {
            return Amount { bytes, records };
        }
        Amount {
            bytes: bytes + total.bytes - self.selected_at.bytes,
            records: records + total.records - self.selected_at.records,
        }
    }
}
