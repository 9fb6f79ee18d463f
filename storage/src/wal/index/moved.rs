//! One log's view of the groups that moved between the logs of its node.

use super::{Index, Row, Tracked};
use crate::io::WalId;
use raftyard_raft::{Configuration, GroupId, ReplicaId};
use std::sync::Arc;

/// Where a group moved to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Away {
    pub(crate) replica: ReplicaId,
    pub(crate) epoch: u32,
    pub(crate) to: WalId,
}

/// One log's view of a group that has moved between the logs of its node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MovedGroup {
    /// The group.
    pub group: GroupId,
    /// The group's replica.
    pub replica: ReplicaId,
    /// The number of times that the group has moved on this node.
    pub epoch: u32,
    /// The group's location, according to this log.
    pub whereabouts: Whereabouts,
}

/// The location of a moved group, according to one log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Whereabouts {
    /// The group is in this log.
    Here,
    /// The group was being copied to this log and had not moved in yet.
    Arriving,
    /// The group moved to another log.
    Away(WalId),
}

impl Tracked {
    /// Applies the arriving bit of an echo. The bit shows whether the replica is a copy that has not moved in yet, but
    /// not which log the copy comes from.
    pub(crate) fn set_arriving(&mut self, arriving: bool) {
        if !arriving && self.arriving.is_some() && self.epoch == 0 {
            // The replica moved in, but the record with its epoch is lost. Any non-zero epoch distinguishes it from a
            // group that never moved.
            self.epoch = 1;
        }
        self.arriving = if arriving { self.arriving.or(Some(WalId::default())) } else { None };
    }
}

impl Index {
    /// Starts a copy of a replica from another log, and drops any earlier copy.
    pub(crate) fn arrive(&mut self, group: GroupId, replica: ReplicaId, epoch: u32, from: WalId) -> Row {
        if let Some(row) = self.row(group) {
            self.forget(row);
        }
        self.removed.remove(&group);
        let mut tracked = Tracked::new(group, replica, Arc::new(Configuration::joining()));
        (tracked.epoch, tracked.arriving) = (epoch, Some(from));
        self.insert(tracked)
    }

    /// Notes that a group moved to another log.
    pub(crate) fn depart(&mut self, group: GroupId, away: Away) {
        if let Some(row) = self.row(group) {
            self.forget(row);
        }
        self.away.insert(group, away);
    }

    /// Returns the number of times that a group has moved on this node, or 0 if the index does not have the group.
    pub(crate) fn epoch(&self, group: GroupId) -> u32 {
        self.group(group).map_or(0, |tracked| tracked.epoch)
    }

    /// Returns the log to which a group moved, unless that log is no longer one of the node's `logs` logs.
    pub(crate) fn moved_to(&self, group: GroupId, logs: u16) -> Option<WalId> {
        self.away.get(&group).map(|away| away.to).filter(|to| to.0 < logs)
    }

    /// The groups that moved, sorted.
    pub(crate) fn moves(&self) -> Vec<MovedGroup> {
        let here = self.groups().filter(|tracked| tracked.epoch > 0 || tracked.arriving.is_some()).map(|tracked| {
            let whereabouts = if tracked.arriving.is_some() { Whereabouts::Arriving } else { Whereabouts::Here };
            let (group, replica, epoch) = (tracked.group, tracked.replica, tracked.epoch);
            MovedGroup { group, replica, epoch, whereabouts }
        });
        let away = self.away.iter().map(|(group, away)| {
            let Away { replica, epoch, to } = *away;
            MovedGroup { group: *group, replica, epoch, whereabouts: Whereabouts::Away(to) }
        });
        let mut moves: Vec<MovedGroup> = here.chain(away).collect();
        moves.sort_unstable_by_key(|known| known.group);
        moves
    }
}
