//! Transfers promises, peers and removals from the other logs of a node to this log. All calls block.

use super::Settled;
use crate::format::StoreId;
use crate::format::record::{RECORD_OVERHEAD_BYTES_MAX, encode_removal};
use crate::io::{Disk, WalId};
use crate::starts::PeerStart;
use crate::wal::Wal;
use crate::wal::error::WalError;
use crate::wal::index::Away;
use raftyard_raft::planted::{Bug, planted};
use raftyard_raft::{GroupId, NodeId, ReplicaId};
use std::time::Duration;

impl Wal {
    /// Durably records a promise that replicas gave while they were in other logs.
    pub(crate) fn keep_promise(&mut self, disk: &mut dyn Disk, promise: Duration) -> Result<(), WalError> {
        if promise > self.promised {
            self.promised = promise;
            self.record_promise(promise);
            self.flush(disk)?;
        }
        Ok(())
    }

    /// Records the peer information that only other logs of this node have, or for which they have a newer value.
    pub(super) fn inherit_peers(
        &mut self,
        disk: &mut dyn Disk,
        peers: &mut Vec<(NodeId, StoreId)>,
        settled: &Settled,
    ) -> Result<(), WalError> {
        for (node, store) in settled.peers().filter(|_| !planted(Bug::PeersLeftBehind)) {
            let known = peers.iter_mut().find(|(known, _)| *known == node);
            match known {
                Some((_, known)) if !PeerStart::is_later(node, store, *known) => continue,
                Some((_, known)) => *known = store,
                None => peers.push((node, store)),
            }
            self.make_room(disk)?;
            self.record_peer(node, store);
        }
        Ok(())
    }

    /// The highest removed replica of each group.
    pub(crate) fn tombstones(&self) -> impl Iterator<Item = (GroupId, ReplicaId)> + '_ {
        self.index.removed.iter().map(|(group, replica)| (*group, *replica))
    }

    /// Records that a replica was removed in another log. Does nothing if this log holds the group or already has the
    /// removal.
    pub(crate) fn inherit_tombstone(
        &mut self,
        disk: &mut dyn Disk,
        group: GroupId,
        replica: ReplicaId,
    ) -> Result<(), WalError> {
        let known = self.index.removed.get(&group).is_some_and(|known| *known >= replica);
        if known || self.index.slot(group).is_some() {
            return Ok(());
        }
        self.make_room(disk)?;
        self.record(RECORD_OVERHEAD_BYTES_MAX, |out| encode_removal(out, group, replica));
        self.index.away.remove(&group);
        self.index.note_removed(group, replica);
        // The group has no slot, but it still needs an echo.
        self.batch.touch_absent(group, replica);
        Ok(())
    }

    /// Records, for every group that moved away, that it is now in its home log. If this log is the home log, no log
    /// holds the group, so its replica is recorded as removed.
    pub(crate) fn point_home(&mut self, disk: &mut dyn Disk, home: &dyn Fn(GroupId) -> WalId) -> Result<(), WalError> {
        let away = self.index.away.iter().map(|(group, away)| (*group, *away));
        let wrong: Vec<_> = away.filter(|(group, away)| away.to != home(*group)).collect();
        for (group, Away { replica, epoch, .. }) in wrong {
            self.make_room(disk)?;
            let to = home(group);
            if to == self.config.wal {
                self.inherit_tombstone(disk, group, replica)?;
                continue;
            }
            self.record_elsewhere(group, Away { replica, epoch, to });
        }
        self.flush(disk)
    }

    /// Records that the log of a replica is unknown.
    pub(crate) fn forget_replica(
        &mut self,
        disk: &mut dyn Disk,
        group: GroupId,
        replica: ReplicaId,
    ) -> Result<(), WalError> {
        self.make_room(disk)?;
        self.record_amnesia(group, replica);
        Ok(())
    }
}
