//! Moves replicas from one log of a node to another.
//!
//! Durability depends on the order of the steps:
//!
//! 1. The target log records the replica's arrival, followed by its state, entries and snapshot in the usual formats.
//!    These records are only a copy, which is not authoritative yet.
//! 2. When the copy is durable, the target log records that the replica moved in. **This record commits the move.**
//! 3. When that record is durable, the source log records that the replica moved out. Only then may the replica respond
//!    to messages from its new log.
//!
//! At every point, one of the two logs therefore holds the complete replica, and `ownership` determines which log that is.
//!
//! The moved-in record is always in a later batch than the arrival record. Both contain the epoch, so the loss of one
//! batch cannot lose the epoch.

mod inherit;
mod ownership;
mod reconciliation;

use crate::format::BatchSeq;
use crate::format::record::{Move, MoveStep, RECORD_OVERHEAD_BYTES_MAX, encode_move};
use crate::io::WalId;
use crate::wal::Wal;
use crate::wal::index::Away;
use crate::wal::recovery::RecoveredGroup;
pub use ownership::{Places, Settled};
use raftyard_raft::planted::{Bug, planted};
use raftyard_raft::{GroupId, LogPosition, ReplicaId};

impl Wal {
    /// Records that a replica is arriving from another log of the node. `epoch` is the replica's epoch (its number of moves)
    /// in that log. The replica's subsequent records take effect only once it has [moved in](Wal::record_moved_in). Any
    /// earlier data of the group in this log is discarded.
    pub fn record_arrival(&mut self, group: GroupId, replica: ReplicaId, epoch: u32, from: WalId) -> BatchSeq {
        let before = self.index.away.get(&group).map_or(0, |away| away.epoch);
        let before = before.max(self.epoch(group));
        let epoch = if planted(Bug::EpochRepeated) { 1 } else { epoch.max(before) + 1 };
        self.record_move(Move { group, replica, epoch, other: from, step: MoveStep::Arrival });
        let slot = self.index.arrive(group, replica, epoch, from);
        self.touch(slot);
        self.batch.sequence()
    }

    /// Records that an arriving replica has moved in. All of its records must already be durable. The replica must not
    /// respond to any message until the source log has recorded that it moved out.
    ///
    /// # Panics
    /// Panics if the replica is not arriving.
    pub fn record_moved_in(&mut self, group: GroupId, replica: ReplicaId) -> BatchSeq {
        let slot = self.slot(group, replica);
        let tracked = self.index.at(slot);
        let (epoch, other) = (tracked.epoch, tracked.arriving.expect("the replica must be arriving"));
        self.record_move(Move { group, replica, epoch, other, step: MoveStep::In });
        self.index.at_mut(slot).arriving = None;
        self.touch(slot);
        self.batch.sequence()
    }

    /// Records that a replica has moved out to the log `to`. `epoch` is the replica's epoch (its number of moves) in that
    /// log.
    ///
    /// This method also discards a copy that never moved in. In that case, `to` is the log in which the replica stayed.
    /// `epoch` is the replica's epoch there, or 1 if it has never moved.
    ///
    /// # Panics
    /// Panics if the replica is not in this log.
    pub fn record_moved_out(&mut self, group: GroupId, replica: ReplicaId, epoch: u32, to: WalId) -> BatchSeq {
        let slot = self.slot(group, replica);
        self.record_move(Move { group, replica, epoch, other: to, step: MoveStep::Out });
        self.touch(slot);
        self.index.depart(group, Away { replica, epoch, to });
        self.batch.sequence()
    }

    fn record_move(&mut self, step: Move) {
        self.record(RECORD_OVERHEAD_BYTES_MAX, |out| encode_move(out, &step));
    }

    /// Returns a group's epoch in this log, which is the number of times that it has moved on this node.
    #[must_use]
    pub fn epoch(&self, group: GroupId) -> u32 {
        self.index.slot(group).map_or(0, |slot| self.index.at(slot).epoch)
    }

    /// Returns the state that recovery would produce for a group if all of its records were durable.
    #[must_use]
    pub fn describe(&self, group: GroupId) -> Option<RecoveredGroup> {
        self.index.slot(group).map(|slot| RecoveredGroup::of(self.index.at(slot)))
    }

    /// Returns whether a group's log contains the entry at this position, or starts directly after this position.
    #[must_use]
    pub fn holds(&self, group: GroupId, position: LogPosition) -> bool {
        let slot = self.index.slot(group);
        slot.is_some_and(|slot| self.index.at(slot).term(position.index) == Some(position.term))
    }

    /// Returns the groups whose replicas were removed from this log, excluding groups that moved to another log.
    pub fn removed(&self) -> impl Iterator<Item = GroupId> + '_ {
        self.index.removed.keys().copied().filter(|group| !self.index.away.contains_key(group))
    }

    /// Returns whether every group that ever moved out of this log has moved back.
    #[must_use]
    pub fn has_all(&self) -> bool {
        self.index.away.is_empty()
    }

    /// Returns the log to which a group moved when it left this log.
    #[must_use]
    pub fn moved_to(&self, group: GroupId) -> Option<WalId> {
        self.index.away.get(&group).map(|away| away.to).filter(|to| to.0 < self.logs)
    }

    /// Returns this log's view of where groups are located, for [`Settled::compare`].
    #[must_use]
    pub fn places(&self) -> Places {
        let mut places = self.index.places(self.config.wal).doubted(self.checkpoints.are_held());
        places.end = self.released();
        places
    }

    /// Records the location of a group that this log does not hold.
    pub(super) fn record_elsewhere(&mut self, group: GroupId, away: Away) {
        let Away { replica, epoch, to } = away;
        self.record_move(Move { group, replica, epoch, other: to, step: MoveStep::Out });
        self.index.depart(group, away);
        // The group has no slot, but it still needs an echo.
        self.batch.touch_absent(group, replica);
    }
}
