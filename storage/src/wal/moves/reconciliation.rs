//! Determines the records that bring one log into agreement with the other logs of its node. The functions only read the
//! log's index. The caller records the corrections of one step before it asks for those of the next step.

use super::ownership::{Outcome, Placement, Settled};
use crate::format::StoreId;
use crate::incarnations::Incarnation;
use crate::io::WalId;
use crate::wal::index::{Away, Index, RecoveredGroup};
use raftyard_raft::{GroupId, NodeId, ReplicaId};

/// A record that a log must add.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Correction {
    /// The copy in this log is the replica.
    MovedIn(GroupId, ReplicaId),
    /// The replica or copy in this log is obsolete, because the replica is in another log.
    MovedOut(GroupId, Away),
    /// The replica or copy in this log was removed or superseded.
    Removed(GroupId, ReplicaId),
    /// A group that this log does not hold is in another log.
    Elsewhere(GroupId, Away),
    /// A replica that this log does not hold was removed.
    Tombstone(GroupId, ReplicaId),
    /// Another log has newer information about a peer.
    Peer(NodeId, StoreId),
    /// This log has lost the replica, which had this epoch.
    Placeholder(GroupId, ReplicaId, u32),
}

impl Correction {
    /// Returns the group whose replica this correction adds to the replicas that recovery found.
    pub(crate) fn added_group(&self) -> Option<GroupId> {
        match *self {
            Correction::MovedIn(group, _) | Correction::Placeholder(group, ..) => Some(group),
            _ => None,
        }
    }
}

/// Compares the index of the log `wal` with the result of comparing all logs.
#[derive(Clone, Copy)]
pub(crate) struct Reconciliation<'a> {
    pub(crate) wal: WalId,
    pub(crate) settled: &'a Settled,
}

impl Reconciliation<'_> {
    /// Keeps the copies that have moved in according to all logs, and removes the other copies.
    pub(crate) fn resolve_copies(&self, index: &Index) -> Vec<Correction> {
        let wal = self.wal;
        let copies = index.groups().filter_map(|tracked| {
            let from = tracked.arriving?;
            Some((tracked.group, Placement { replica: tracked.replica, epoch: tracked.epoch, wal }, from))
        });
        let mut copies: Vec<_> = copies.collect();
        copies.sort_unstable_by_key(|(group, ..)| *group);
        let corrections = copies.into_iter().filter_map(|(group, copy, from)| match self.settled.outcome(group) {
            Some(Outcome::At(placement)) if placement == copy => Some(Correction::MovedIn(group, copy.replica)),
            // This copy is a placeholder for a replica that this log lost. `placeholders` records it again.
            Some(Outcome::Lost(placement)) if placement.wal == wal => None,
            _ => Some(self.remove_copy(group, Placement { epoch: copy.epoch.saturating_sub(1), wal: from, ..copy })),
        });
        corrections.collect()
    }

    /// Removes the replicas that are in another log, or were removed in one. Also removes them from `groups`.
    pub(crate) fn remove_stale(&self, index: &Index, groups: &mut Vec<RecoveredGroup>) -> Vec<Correction> {
        let wal = self.wal;
        let mut corrections = Vec::new();
        groups.retain(|&RecoveredGroup { group, replica, .. }| {
            if index.replica(group, replica).is_err() {
                // This was a placeholder for a replica that this log lost, and `resolve_copies` removed it.
                return false;
            }
            let is_here = match self.settled.outcome(group) {
                Some(Outcome::At(placement)) => placement.wal == wal,
                Some(Outcome::Removed(removed)) => removed < replica,
                Some(Outcome::Lost(_)) | None => true,
            };
            corrections.extend((!is_here).then(|| self.remove_copy(group, Placement { replica, epoch: 1, wal })));
            is_here
        });
        corrections
    }

    /// Records the location of groups that are in another log but whose requests reach this log. Also records removals
    /// that happened in another log.
    ///
    /// A removed group returns to its home log, which gets the removal, and no log points to another log for it afterwards.
    /// Otherwise, requests and peers could choose different logs for the group's next replica.
    pub(crate) fn redirect(&self, index: &Index, home: &dyn Fn(GroupId) -> WalId) -> Vec<Correction> {
        let corrections = self.settled.all().into_iter().filter_map(|(group, outcome)| {
            // Requests for a group also reach a log that has a removal of the group.
            let removed = index.removed.contains_key(&group);
            let gets_requests = removed || home(group) == self.wal;
            match outcome {
                Outcome::At(Placement { replica, epoch, wal: to })
                    if gets_requests && to != self.wal && index.moved_to(group, self.settled.logs) != Some(to) =>
                {
                    Some(Correction::Elsewhere(group, Away { replica, epoch: epoch.max(1), to }))
                }
                Outcome::Removed(highest) => match index.away.get(&group) {
                    // The record also clears the pointer, so it is needed even if this log knows of the removal.
                    Some(away) if away.replica <= highest => Some(Correction::Tombstone(group, highest)),
                    away => {
                        let is_home = home(group) == self.wal;
                        tombstone(index, group, highest).filter(|_| removed || is_home && away.is_none())
                    }
                },
                _ => None,
            }
        });
        corrections.collect()
    }

    /// Records placeholders for the replicas that this log has lost according to the other logs. A placeholder arrives
    /// but never moves in, so every startup detects the loss again until the replica is replaced. This is necessary
    /// because the node may stop before it has acted on the loss.
    pub(crate) fn placeholders(&self, index: &Index) -> Vec<Correction> {
        let corrections = self.settled.all().into_iter().filter_map(|(group, outcome)| match outcome {
            Outcome::Lost(Placement { replica, epoch, wal })
                if wal == self.wal && !remembers(index, group, replica) =>
            {
                Some(Correction::Placeholder(group, replica, epoch))
            }
            _ => None,
        });
        corrections.collect()
    }

    /// Removes a replica or a copy from this log. The correction is a removal if the replica was removed or superseded.
    /// Otherwise, it states where the replica is. That is `stayed` if no log locates the replica.
    fn remove_copy(&self, group: GroupId, stayed: Placement) -> Correction {
        let replica = stayed.replica;
        let at = match self.settled.outcome(group) {
            Some(Outcome::Removed(removed)) if removed >= replica => None,
            Some(Outcome::At(placement) | Outcome::Lost(placement)) if placement.replica > replica => None,
            Some(Outcome::At(placement) | Outcome::Lost(placement)) if placement.replica == replica => Some(placement),
            _ => Some(stayed),
        };
        match at {
            Some(at) => Correction::MovedOut(group, Away { replica, epoch: at.epoch.max(1), to: at.wal }),
            None => Correction::Removed(group, replica),
        }
    }
}

/// Records the peer information that only other logs of this node have, or for which they have a newer value. Also updates
/// `peers`.
pub(crate) fn inherit_peers(settled: &Settled, peers: &mut Vec<(NodeId, StoreId)>) -> Vec<Correction> {
    let mut corrections = Vec::new();
    for (node, store) in settled.peers() {
        let known = peers.iter_mut().find(|(known, _)| *known == node);
        match known {
            Some((_, known)) if !Incarnation::is_later(node, store, *known) => continue,
            Some((_, known)) => *known = store,
            None => peers.push((node, store)),
        }
        corrections.push(Correction::Peer(node, store));
    }
    corrections
}

/// Records that a replica was removed in another log, unless this log holds the group or already has the removal.
pub(crate) fn tombstone(index: &Index, group: GroupId, replica: ReplicaId) -> Option<Correction> {
    let is_known = index.removed.get(&group).is_some_and(|known| *known >= replica);
    (!is_known && index.row(group).is_none()).then_some(Correction::Tombstone(group, replica))
}

/// Records, for every group that moved away, that it is now in its home log. If the log `wal` is the home log, no log holds
/// the group, so its replica is recorded as removed.
pub(crate) fn point_home(index: &Index, wal: WalId, home: &dyn Fn(GroupId) -> WalId) -> Vec<Correction> {
    let corrections = index.away.iter().filter_map(|(&group, &away)| match home(group) {
        to if to == away.to => None,
        to if to == wal => tombstone(index, group, away.replica),
        to => Some(Correction::Elsewhere(group, Away { to, ..away })),
    });
    corrections.collect()
}

/// Returns whether the log holds or has removed this replica or a later one.
fn remembers(index: &Index, group: GroupId, replica: ReplicaId) -> bool {
    let here = index.group(group).filter(|tracked| tracked.arriving.is_none());
    here.map(|tracked| tracked.replica).max(index.removed.get(&group).copied()) >= Some(replica)
}
