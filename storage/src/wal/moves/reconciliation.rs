//! Reconciles a log that was just opened with the other logs of its node. Blocking.

use super::ownership::{Outcome, Placement, Settled};
use crate::io::{Disk, WalId};
use crate::wal::error::WalError;
use crate::wal::index::Away;
use crate::wal::recovery::Recovered;
use crate::wal::{StateChange, Wal};
use raftyard_raft::planted::{Bug, planted};
use raftyard_raft::{DiskLoss, GroupId, ReplicaId};

impl Wal {
    /// Reconciles a newly opened log with the other logs of its node. Keeps the copies that have moved in, removes all
    /// other copies, and records peer information that only the other logs have. This call blocks, and its changes are
    /// durable when it returns.
    ///
    /// `home` returns the log that a group belongs to. Requests for the group go to that log first. It must therefore know
    /// where the group is, even if it has lost the record of the move.
    ///
    /// Returns the groups that this log has lost. These groups are missing here, although another log records that they
    /// moved here. Their replicas are recreated with an unknown log ([`DiskLoss::Amnesia`]).
    ///
    /// # Errors
    /// Fails if the disk fails.
    pub fn settle_moves(
        &mut self,
        disk: &mut dyn Disk,
        recovered: &mut Recovered,
        settled: &Settled,
        home: &dyn Fn(GroupId) -> WalId,
    ) -> Result<Vec<GroupId>, WalError> {
        self.logs = settled.logs;
        let settled = &*settled.at_home(home);
        let mut here = self.reconcile_copies(disk, settled)?;
        self.remove_stale(disk, recovered, settled)?;
        self.record_outcomes(disk, settled, home)?;
        recovered.first_log_end = settled.first_log_end;
        self.inherit_peers(disk, &mut recovered.peers, settled)?;
        self.flush(disk)?;
        let lost = self.remember(disk, settled)?;
        here.extend(&lost);
        recovered.groups.extend(here.into_iter().filter_map(|group| self.describe(group)));
        recovered.groups.sort_unstable_by_key(|group| group.group);
        recovered.moves = self.index.moves();
        Ok(lost)
    }

    /// Keeps the copies that have moved in according to all logs, and removes the other copies. Returns the groups that
    /// moved in.
    fn reconcile_copies(&mut self, disk: &mut dyn Disk, settled: &Settled) -> Result<Vec<GroupId>, WalError> {
        let wal = self.config.wal;
        let copies = self.index.groups().filter_map(|tracked| {
            let from = tracked.arriving?;
            Some((tracked.group, Placement { replica: tracked.replica, epoch: tracked.epoch, wal }, from))
        });
        let mut copies: Vec<_> = copies.collect();
        copies.sort_unstable_by_key(|(group, ..)| *group);
        let mut here = Vec::new();
        for (group, copy, from) in copies {
            self.make_room(disk)?;
            match settled.outcome(group) {
                Some(Outcome::At(placement)) if placement == copy => {
                    self.record_moved_in(group, copy.replica);
                    here.push(group);
                }
                // This copy is a placeholder for a replica that this log lost. `remember` records it again.
                Some(Outcome::Lost(placement)) if placement.wal == wal => {}
                outcome => {
                    let stayed = Placement { epoch: copy.epoch.saturating_sub(1), wal: from, ..copy };
                    self.remove_copy(group, outcome, stayed);
                }
            }
        }
        Ok(here)
    }

    /// Removes replicas that are in another log, or were removed in one.
    fn remove_stale(
        &mut self,
        disk: &mut dyn Disk,
        recovered: &mut Recovered,
        settled: &Settled,
    ) -> Result<(), WalError> {
        let wal = self.config.wal;
        let mut stale = Vec::new();
        recovered.groups.retain(|group| {
            if self.index.replica(group.group, group.replica).is_err() {
                // This was a placeholder for a replica that this log lost, and `reconcile_copies` removed it.
                return false;
            }
            let is_here = match settled.outcome(group.group) {
                Some(Outcome::At(placement)) => placement.wal == wal,
                Some(Outcome::Removed(removed)) => removed < group.replica,
                Some(Outcome::Lost(_)) | None => true,
            };
            let is_here = is_here || planted(Bug::BothReplicas);
            stale.extend((!is_here).then_some((group.group, Placement { replica: group.replica, epoch: 1, wal })));
            is_here
        });
        for (group, copy) in stale {
            self.make_room(disk)?;
            self.remove_copy(group, settled.outcome(group), copy);
        }
        Ok(())
    }

    /// Records the location of groups that are in another log but whose requests reach this log. Also records removals
    /// that happened in another log.
    fn record_outcomes(
        &mut self,
        disk: &mut dyn Disk,
        settled: &Settled,
        home: &dyn Fn(GroupId) -> WalId,
    ) -> Result<(), WalError> {
        let wal = self.config.wal;
        for (group, outcome) in settled.all() {
            // Requests for a group also reach a log that has a removal of the group.
            let removed = self.index.removed.contains_key(&group);
            let is_asked = removed || home(group) == wal;
            match outcome {
                Outcome::At(Placement { replica, epoch, wal: to })
                    if is_asked && to != wal && self.moved_to(group) != Some(to) =>
                {
                    self.make_room(disk)?;
                    self.record_elsewhere(group, Away { replica, epoch: epoch.max(1), to });
                }
                Outcome::Removed(highest) if removed => self.inherit_tombstone(disk, group, highest)?,
                _ => {}
            }
        }
        Ok(())
    }

    /// Removes a replica or a copy from this log. Records a removal if the replica was removed or superseded.
    /// Otherwise, records that the replica is at the location in `outcome`, or at `stayed` if the outcome does not
    /// locate it.
    fn remove_copy(&mut self, group: GroupId, outcome: Option<Outcome>, stayed: Placement) {
        let replica = stayed.replica;
        let at = match outcome {
            Some(Outcome::Removed(removed)) if removed >= replica => None,
            Some(Outcome::At(placement) | Outcome::Lost(placement)) if placement.replica > replica => None,
            Some(Outcome::At(placement) | Outcome::Lost(placement)) if placement.replica == replica => Some(placement),
            _ => Some(stayed),
        };
        match at {
            Some(placement) => self.record_moved_out(group, replica, placement.epoch.max(1), placement.wal),
            None => self.record_removal(group, replica),
        };
    }

    /// Records placeholders for the replicas that this log has lost according to the other logs. A placeholder arrives
    /// but never moves in, so every startup detects the loss again until the replica is replaced. This is necessary
    /// because the node may stop before it has acted on the loss.
    fn remember(&mut self, disk: &mut dyn Disk, settled: &Settled) -> Result<Vec<GroupId>, WalError> {
        let lost = settled.all().into_iter().filter_map(|(group, outcome)| match outcome {
            Outcome::Lost(placement) if placement.wal == self.config.wal => Some((group, placement)),
            _ => None,
        });
        let lost: Vec<_> = lost.filter(|(group, placement)| !self.remembers(*group, placement.replica)).collect();
        for (group, Placement { replica, epoch, wal }) in &lost {
            self.make_room(disk)?;
            self.record_arrival(*group, *replica, *epoch, *wal);
            let limit = Some(DiskLoss::Amnesia);
            self.record_state(*group, *replica, StateChange { limit, reset: true, ..StateChange::default() });
        }
        self.flush(disk)?;
        Ok(lost.into_iter().map(|(group, _)| group).collect())
    }

    /// Returns whether this log holds or has removed this replica or a later one.
    fn remembers(&self, group: GroupId, replica: ReplicaId) -> bool {
        let here = self.index.slot(group).map(|slot| self.index.at(slot)).filter(|tracked| tracked.arriving.is_none());
        let removed = self.index.removed.get(&group).copied();
        here.map(|tracked| tracked.replica).max(removed) >= Some(replica)
    }
}
