//! Blocking use of a log while no core is running on it: during startup, and while groups are moved before startup.

use super::{Closing, Wal};
use crate::format::record::RECORD_OVERHEAD_BYTES_MAX;
use crate::io::{Disk, WalId};
use crate::wal::batch::StateChange;
use crate::wal::config::WalConfig;
use crate::wal::error::{WalError, WalFailure};
use crate::wal::fetch::Fetches;
use crate::wal::files::Pipeline;
use crate::wal::gc::GarbageCollection;
use crate::wal::index::Away;
use crate::wal::load::{Loaded, load, load_snapshot};
use crate::wal::moves::{self, Correction, Reconciliation, Settled};
use crate::wal::operations::Operations;
use crate::wal::recovery::{Damage, Recovered};
use crate::wal::segments::Segments;
use crate::wal::startup;
use crate::wal::volume::VolumeLimits;
use crate::wal::writes::Writes;
use raftyard_raft::{DiskLoss, GroupId, ReplicaId};
use std::time::Duration;

/// Opening and loading.
impl Wal {
    /// Creates or recovers the log. This call blocks.
    ///
    /// When it returns, no operation is in flight. The recovered data and the first batch of this startup are durable, as
    /// are any restrictions that recovery placed on replicas. In production, `seed` must be unpredictable, because the
    /// segments' salts are derived from it.
    ///
    /// # Errors
    /// Returns a [`WalError`] if a setting is invalid, if the disk fails, or if the log is missing, invalid or of an
    /// unsupported version. The call can be retried after any failure or crash.
    pub fn open(disk: &mut dyn Disk, config: WalConfig, seed: u64) -> Result<(Wal, Recovered), WalError> {
        let startup::Opened { segment, batch, last, index, files, checkpoints, mut recovered, limited, short } =
            startup::open(disk, &config, seed)?;
        let mut wal = Wal {
            index,
            batch,
            writes: Writes::new(last, config.depth),
            segments: Segments::new(segment, Pipeline::new(&config, seed, short, disk.allocates_gaps())),
            files,
            checkpoints,
            gc: GarbageCollection::default(),
            volume: VolumeLimits::NONE,
            fetches: Fetches::default(),
            io: Operations::new(),
            failure: None,
            closing: Closing::No,
            promised: Duration::ZERO,
            logs: u16::MAX,
            config,
        };
        wal.prepare_next_segment();
        for Damage { file, offset, first, last, .. } in &recovered.damage {
            tracing::warn!(
                %file, offset, first = first.0, last = last.0,
                "corrupt or missing batches were skipped; the other nodes will send the data of those batches to this \
                 node again"
            );
        }
        // Suspend checkpoints even for an explained loss, because the resulting restrictions are not durable yet.
        wal.checkpoints.hold(!recovered.damage.is_empty());
        // A lost segment file can restrict replicas even if no lost batch was detected.
        if limited || !recovered.damage.is_empty() {
            wal.record_limits(disk, &recovered)?;
        }
        wal.promised = recovered.promise;
        wal.raise_promise(disk, wal.config.promise)?;
        if !recovered.damage.is_empty() {
            // The lost batches may have contained a promise record.
            recovered.promise = wal.promised;
        }
        if recovered.damage.iter().all(|damage| damage.explained) {
            wal.note_loss();
        }
        Ok((wal, recovered))
    }

    /// Makes all restrictions that recovery found durable. Until then, a replica that lost data must not respond to any
    /// message.
    fn record_limits(&mut self, disk: &mut dyn Disk, recovered: &Recovered) -> Result<(), WalError> {
        for group in recovered.groups.iter().filter(|group| group.limit != DiskLoss::None) {
            if !self.has_room_for(0) {
                self.flush(disk)?;
            }
            // If recovery dropped a group's entries, the next recovery must not bring them back.
            let change = StateChange { reset: group.last == group.base, ..StateChange::default() };
            self.record_state(group.group, group.replica, change);
        }
        self.flush(disk)
    }

    /// Makes the promise durable before any peer relies on it. The longest promise ever given is kept, because a leader
    /// may still rely on it.
    pub(crate) fn raise_promise(&mut self, disk: &mut dyn Disk, promise: Duration) -> Result<(), WalError> {
        if promise > self.promised {
            self.promised = promise;
            self.recorder().record_promise(promise);
            self.flush(disk)?;
        }
        Ok(())
    }

    /// Like [`Reading::load`](crate::wal::Reading::load), for a running log. All recorded batches must already be durable.
    ///
    /// # Errors
    /// The same as for [`Reading::load`](crate::wal::Reading::load).
    pub fn load(&self, disk: &mut dyn Disk) -> Result<Loaded, WalError> {
        load(&self.index, disk, self.config.wal)
    }

    /// Like [`Reading::load_snapshot`](crate::wal::Reading::load_snapshot), for a running log. All recorded batches must already be durable.
    ///
    /// # Errors
    /// The same as for [`Reading::load`](crate::wal::Reading::load).
    pub fn load_snapshot(&self, disk: &mut dyn Disk, group: GroupId) -> Result<Vec<u8>, WalError> {
        load_snapshot(&self.index, disk, self.config.wal, group)
    }
}

/// Agreement with the other logs of the node.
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
        let reconciliation = Reconciliation { wal: self.config.wal, settled };
        let copies = reconciliation.resolve_copies(&self.index);
        self.correct(disk, &copies)?;
        self.correct(disk, &reconciliation.remove_stale(&self.index, &mut recovered.groups))?;
        self.correct(disk, &reconciliation.redirect(&self.index, home))?;
        recovered.first_log_end = settled.first_log_end;
        self.correct(disk, &moves::inherit_peers(settled, &mut recovered.peers))?;
        self.flush(disk)?;
        let placeholders = reconciliation.placeholders(&self.index);
        self.correct(disk, &placeholders)?;
        self.flush(disk)?;
        let added = copies.iter().chain(&placeholders).filter_map(Correction::added_group);
        recovered.groups.extend(added.filter_map(|group| self.describe(group)));
        recovered.groups.sort_unstable_by_key(|group| group.group);
        recovered.moves = self.index.moves();
        Ok(placeholders.iter().filter_map(Correction::added_group).collect())
    }

    /// Records that a replica was removed in another log. Does nothing if this log holds the group or already has the
    /// removal.
    pub(crate) fn inherit_tombstone(
        &mut self,
        disk: &mut dyn Disk,
        group: GroupId,
        replica: ReplicaId,
    ) -> Result<(), WalError> {
        self.correct(disk, moves::tombstone(&self.index, group, replica).as_slice())
    }

    /// Durably records, for every group that moved away, that it is now in its home log.
    pub(crate) fn point_home(&mut self, disk: &mut dyn Disk, home: &dyn Fn(GroupId) -> WalId) -> Result<(), WalError> {
        self.correct(disk, &moves::point_home(&self.index, self.config.wal, home))?;
        self.flush(disk)
    }

    /// Records corrections. They are not durable until the log is flushed.
    fn correct(&mut self, disk: &mut dyn Disk, corrections: &[Correction]) -> Result<(), WalError> {
        for correction in corrections {
            // A correction has at most two small records. On a full disk, a batch for each would fill the last segment.
            if !self.has_room_for(RECORD_OVERHEAD_BYTES_MAX) {
                self.flush(disk)?;
            }
            match *correction {
                Correction::MovedIn(group, replica) => _ = self.record_moved_in(group, replica),
                Correction::MovedOut(group, Away { replica, epoch, to }) => {
                    _ = self.record_moved_out(group, replica, epoch, to)
                }
                Correction::Removed(group, replica) => _ = self.record_removal(group, replica),
                Correction::Elsewhere(group, away) => self.recorder().record_elsewhere(group, away),
                Correction::Tombstone(group, replica) => self.recorder().record_tombstone(group, replica),
                Correction::Peer(node, store) => _ = self.record_peer(node, store),
                Correction::Placeholder(group, replica, epoch) => {
                    self.record_arrival(group, replica, epoch, self.config.wal);
                    self.record_amnesia(group, replica);
                }
            }
        }
        Ok(())
    }
}

/// Flushing.
impl Wal {
    /// Writes the active batch and waits until it is durable and no checkpoint part needs a batch to itself. The active
    /// batch then accepts records again.
    ///
    /// Fails with ENOSPC if the batch needs a new segment and the disk is full, because nothing frees space while this
    /// call waits.
    pub(in crate::wal) fn flush(&mut self, disk: &mut dyn Disk) -> Result<(), WalError> {
        while !self.is_idle() || self.checkpoints.is_exclusive() {
            self.submit();
            self.execute_next(disk)?;
        }
        Ok(())
    }

    /// Flushes, and then waits until the next segment is ready, so that there is space for subsequent records.
    pub(crate) fn flush_and_prepare_segment(&mut self, disk: &mut dyn Disk) -> Result<(), WalError> {
        self.flush(disk)?;
        while self.segments.pipeline().ready().is_none() {
            self.segments.set_awaited(true);
            self.execute_next(disk)?;
        }
        self.segments.set_awaited(false);
        Ok(())
    }

    /// Flushes if the active batch cannot accept another record.
    pub(crate) fn ensure_space(&mut self, disk: &mut dyn Disk) -> Result<(), WalError> {
        if self.has_room() { Ok(()) } else { self.flush(disk) }
    }

    /// Shuts the log down cleanly.
    pub(crate) fn stop(&mut self, disk: &mut dyn Disk) -> Result<(), WalError> {
        self.flush(disk)?;
        self.close();
        while !self.is_closed() {
            self.submit();
            while let Some((id, op)) = self.poll_io() {
                let result = disk.execute(op);
                self.handle_io(id, result);
            }
        }
        self.failure.map_or(Ok(()), |failure| Err(WalError::Failed(failure)))
    }

    /// Executes the next operation.
    fn execute_next(&mut self, disk: &mut dyn Disk) -> Result<(), WalError> {
        let Some((id, op)) = self.poll_io() else {
            assert!(self.is_full(), "a blocked log has a pending operation unless the disk is full");
            return Err(WalError::Failed(WalFailure::no_space(self.segments.pipeline().next_path())));
        };
        let result = disk.execute(op);
        self.handle_io(id, result);
        self.failure.map_or(Ok(()), |failure| Err(WalError::Failed(failure)))
    }
}
