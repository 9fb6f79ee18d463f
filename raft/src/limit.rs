//! Restricts a replica whose disk lost data that it may have acknowledged, and decides when the restriction ends. The code calls
//! such a replica "limited".
//!
//! Other replicas rely on those acknowledgements: an entry may have been committed because this replica reported that it had the
//! entry. The replica must therefore keep voting as if it still had the lost entries, and it must not win an election with its
//! shortened log.
//!
//! # `DiskLoss::Bound`
//!
//! The hard state is intact, and the end of the lost log is known. Let `L` be the log before the loss, and let `b`, the bound, be
//! its last position (the position written last, which is not necessarily the highest ever written).
//!
//! Call an entry *required* if this replica acknowledged it and it is committed, or will be committed with that acknowledgement
//! counted. Every required entry is in `L`. Only a later leader could have truncated it from `L`, and every later leader has the
//! entry (Raft paper, section 5.4.3).
//!
//! ## Votes
//!
//! The replica votes only for a log that is at least as up to date as both `b` and its own last position. With `L` intact it
//! would have demanded no more: `L` would end at `b`, or at the entries that the replica has accepted from a later leader since.
//! The usual proof of Leader Completeness therefore still holds. The replica never campaigns, because its own log may lack
//! entries of `L`.
//!
//! ## Leases and reads
//!
//! The replica's heartbeat responses still count for leases and read indexes. They only promise not to vote for another
//! candidate, and a restricted replica grants no vote that an intact replica would reject.
//!
//! ## Commits
//!
//! A leader may still count an acknowledgement from before the loss, and a delayed or duplicated acknowledgement may make the
//! leader count it again. This is safe, because the replica votes as if it had the entries. However, the leader must resend the
//! entries, so the replica sets `lost` in two kinds of reply:
//!
//! - In a heartbeat response, `lost` makes the leader send a probe even if it has no new entries.
//! - In a rejection, `lost` makes the leader lower `matched`. A delayed acknowledgement can raise `matched` again, but that costs
//!   only one more rejection, and there are finitely many such acknowledgements.
//!
//! The commit index in a heartbeat relies on `matched`, so a restricted replica ignores it. The commit index in an append is safe
//! to use, because it is capped at the range that this append verified.
//!
//! ## Lifting the restriction
//!
//! The restriction ends when the replica provably has every required entry `e` again. Because `e` is in `L`, neither its index
//! nor its term is higher than that of `b`. Below, positions are compared by term and then by index. Each of these conditions is
//! sufficient:
//!
//! - (a) The log contains `b`. By Log Matching, it then equals `L` up to `b`.
//! - (b) The leader of the replica's current term has verified the log up to a position `p` at or above `b`. That leader has `e`,
//!   either from an earlier term or as an entry that it appended. If `p` has the same term as `b`, its index is at least that of
//!   `b`, and so at least that of `e`. If `p` has a later term, `e` precedes `p` because terms never decrease along the leader's
//!   log.
//! - (c) The replica has received a snapshot at a position `p` at or above `b`. The snapshot is a prefix of the committed log,
//!   and it includes `e` by the same argument as in (b). For a single loss it would be enough that the index of `p` is at least
//!   that of `b`, but that does not hold if `b` is the newer of two bounds (see below).
//!
//! A restricted replica may suffer a second loss, of a log that ended at `b2`. The bound is then the newer of the two positions.
//! Every required entry of either log is at or below that bound by term and then index, which is all that (b) and (c) need.
//! Condition (a) becomes a special case of (b), because the entries that were missing after the loss can only have come from a
//! leader.
//!
//! The replica's own last position proves nothing, whether it is above or below `b`. A leader of a later term may replace many
//! entries with a few, and the entries after the verified range may be old entries that the lost part had overwritten.
//!
//! Once the restriction is lifted, the replica has everything that the leader of its term has counted in `matched`, because those
//! are required entries too. Rejections no longer set `lost`, and the commit index in a heartbeat is used again.
//!
//! # `DiskLoss::Amnesia`
//!
//! The bound or the hard state is unknown. The replica permanently ignores all messages and sends none, as if its node were down.
//! Any election needs a majority without this replica. That majority intersects every majority that committed an entry, and the
//! intersection contains a replica other than this one.

use crate::raft::Raft;
use crate::types::{Instant, LogIndex, LogPosition};

/// The restriction on a replica whose disk has lost data. The component that detects the loss must persist this value before it
/// opens the replica. The replica reports when the restriction ends ([`Persist::limit`](crate::Persist::limit)).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum DiskLoss {
    /// No data was lost.
    #[default]
    None,
    /// The replica lost entries. When its log was last written, the log ended at this position, and the replica may have
    /// acknowledged all of it. Only a prefix of an earlier state of the log remains. The term and the vote are intact.
    ///
    /// The replica accepts entries from its leader, and votes only for logs that are at least as up to date as this position. It
    /// does not campaign until it has been repaired.
    ///
    /// If a restricted replica loses more data, each loss has its own position. Ignore a position if the remaining log
    /// contains it. If both positions are left, use the newer one, comparing first by term and then by index.
    Bound(LogPosition),
    /// The end of the log, the vote or the term is unknown. The replica permanently ignores all messages and sends none.
    Amnesia,
}

impl Raft {
    /// Returns the restriction that applies to this replica because its disk lost data.
    #[must_use]
    #[inline]
    pub fn limit(&self) -> DiskLoss {
        self.rare.as_ref().map_or(DiskLoss::None, |rare| rare.limit)
    }

    #[inline]
    pub(crate) fn is_limited(&self) -> bool {
        self.limit() != DiskLoss::None
    }

    /// Returns whether a log that ends at `last` is at least as up to date as the log that this replica lost.
    pub(crate) fn meets_bound(&self, last: LogPosition) -> bool {
        match self.limit() {
            DiskLoss::Bound(bound) => last.at_least_as_new_as(bound),
            // A replica with amnesia drops vote requests before they get here.
            DiskLoss::None | DiskLoss::Amnesia => true,
        }
    }

    /// Lifts the restriction if condition (a) or (b) holds. The current leader has verified the log up to `verified`.
    #[inline]
    pub(crate) fn lift_by_append(&mut self, now: Instant, verified: LogIndex) {
        if let DiskLoss::Bound(bound) = self.limit() {
            self.lift_if_reached(now, verified, bound);
        }
    }

    #[cold]
    fn lift_if_reached(&mut self, now: Instant, verified: LogIndex, bound: LogPosition) {
        if self.log.contains(bound) {
            self.lift(now, bound.index);
        } else if self.log.position(verified).at_least_as_new_as(bound) {
            self.lift(now, verified);
        }
    }

    /// Lifts the restriction if condition (c) holds. All committed entries up to `base` are in this log or in the snapshot that
    /// precedes it.
    pub(crate) fn lift_by_base(&mut self, now: Instant, base: LogPosition) {
        let DiskLoss::Bound(bound) = self.limit() else { return };
        if base.at_least_as_new_as(bound) {
            self.lift(now, base.index);
        }
    }

    /// Returns the end of the restriction once it may be persisted, which is after the entries that ended it are durable.
    pub(crate) fn take_lifted(&mut self) -> Option<DiskLoss> {
        self.rare.as_ref()?;
        self.take_lifted_now()
    }

    #[cold]
    fn take_lifted_now(&mut self) -> Option<DiskLoss> {
        let by = self.rare.as_ref()?.lifted?;
        // The log may have been truncated below `by` since. The replica was already repaired before that truncation.
        if self.log.durable() < by.min(self.log.last_index()) {
            return None;
        }
        self.rare().lifted = None;
        self.free_rare_if_empty();
        Some(DiskLoss::None)
    }

    /// Drops the restriction because an operator forced this replica to lead. The lost entries are abandoned, and the group's new
    /// history starts at `first`.
    pub(crate) fn abandon_bound(&mut self, first: LogIndex) {
        if matches!(self.limit(), DiskLoss::Bound(_)) {
            let rare = self.rare();
            (rare.limit, rare.lifted) = (DiskLoss::None, Some(first));
        }
    }

    /// Lifts the restriction, so that the replica may campaign. The log up to `by` is the evidence that it has been repaired.
    fn lift(&mut self, now: Instant, by: LogIndex) {
        let rare = self.rare();
        (rare.limit, rare.lifted) = (DiskLoss::None, Some(by));
        self.reset_deadline(now);
    }
}
