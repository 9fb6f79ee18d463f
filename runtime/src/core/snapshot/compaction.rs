//! Log compaction. Applied entries are discarded once the state machine holds them durably, either in its own storage or as a
//! snapshot in the log. Entries that lagging peers may need are retained.
//!
//! Entries leave memory as soon as the compaction record is in the batch, without waiting for it to be durable. That is safe for
//! three reasons:
//!
//! - Recovery reads only the disk. Until the record is durable, the log keeps its old base and its entries, because the log frees
//!   no bytes before the record that made them garbage is durable.
//! - The running replica has already applied the entries.
//! - A snapshot takes effect only through a record that follows all of its chunks.

use super::Snapshots;
use super::saving::{CompactionRequest, TURN_BYTES_MAX};
use crate::core::context::Context;
use crate::core::group::ReplicaTable;
use crate::core::group::replica::Replica;
use crate::core::ids::Row;
use crate::core::log::durable::{CompactReply, Waiting};
use crate::core::snapshot::views::{CompactionView, SnapshotView};
use crate::core::transport::outbox::Outbox;
use crate::request::{Answer, CompactError, Limit, Unavailable};
use raftyard_raft::{GroupId, LogIndex, LogPosition};
use raftyard_storage::wal::{BatchSeq, FreeSpace, Share, StateChange, Wal};

/// Maximum number of groups whose logs are checked or compacted per turn.
const COMPACTIONS_MAX: u32 = 256;
/// Maximum number of pending compaction requests.
const REQUESTS_MAX: usize = 1024;

impl Snapshots {
    /// Queues a group's log for compaction if it is too long.
    #[inline]
    pub(in crate::core) fn check_log_length(
        &mut self,
        cx: &Context,
        replicas: &mut ReplicaTable,
        wal: &Wal,
        links: &mut Outbox<'_>,
        row: Row,
    ) {
        let full = wal.is_full();
        let group = &replicas[row];
        let long = group.runs() && !group.stored.is_queued() && group.is_long(&cx.config, full);
        if long && !self.is_held(cx, replicas, wal, links, row) {
            replicas[row].stored.join_compaction_list();
            self.compactions.push_back(row);
        }
    }

    /// Whether a log that is due for compaction has to wait for a peer or, on a witness, for the leader.
    #[cold]
    fn is_held(&mut self, cx: &Context, replicas: &ReplicaTable, wal: &Wal, links: &mut Outbox<'_>, row: Row) -> bool {
        let Some(floor) = self.witness_floor(cx, replicas, row) else {
            return self.waits_for_peer(cx, replicas, wal, row);
        };
        self.ask_for_floor(cx, replicas, links, row);
        floor <= replicas[row].stored.base()
    }

    /// Whether a log keeps its entries for a peer that catches up. A full disk ends every such wait, because a snapshot
    /// can be sent again.
    ///
    /// Above the volume's budget, the log waits only for a peer that is being sent a snapshot, and only until the
    /// volume is almost full. A transfer that always lost its entries would never finish under load.
    fn waits_for_peer(&self, cx: &Context, replicas: &ReplicaTable, wal: &Wal, row: Row) -> bool {
        let is_affordable = !self.exceeds_volume_budget(wal)
            || (wal.volume_limits().free_space() != FreeSpace::Critical && self.has_transfer(cx, replicas, row));

        !wal.is_full() && is_affordable && self.blocks_compaction(cx, replicas, row)
    }

    /// Adapts the retention to the log's latest measurement of its volume.
    pub(in crate::core) fn follow_volume(&mut self, view: &CompactionView<'_>) {
        if view.cx.config.retention_follows_volume {
            self.expiry.follow_volume(view);
        }
    }

    /// Whether the log holds more entries than its volume allows.
    pub(in crate::core) fn exceeds_volume_budget(&self, wal: &Wal) -> bool {
        self.expiry.exceeds_volume_budget(wal)
    }

    /// Compacts logs until the batch is full.
    pub(in crate::core) fn compact_logs(&mut self, view: &mut CompactionView<'_>) {
        if view.wal.is_full() && view.replicas.count() > 0 {
            for _ in 0..view.replicas.count().min(COMPACTIONS_MAX) {
                self.compact_cursor = (self.compact_cursor + 1) % view.replicas.count();
                self.check_log_length(
                    view.cx,
                    view.replicas,
                    view.wal,
                    &mut view.links,
                    Row::try_from(self.compact_cursor).expect("a core hosts fewer than 2^32 groups"),
                );
            }
        }
        if self.expiry.is_due(view.meter) {
            self.expire_entries(view);
        }
        self.sweep_floors(&mut view.narrow());
        self.serve_requests(view);
        if self.saving.is_empty() && self.compactions.is_empty() {
            return;
        }
        // Saving a snapshot must keep up with the entries, or the logs would grow faster than they are compacted.
        let mut budget = TURN_BYTES_MAX.max(view.wal.batch_bytes_of(Share::Entries));
        let mut frees_berths =
            self.save_snapshots(view, &mut budget) || self.saving.len() < view.cx.config.snapshots_max;
        // Requests get the freed berths first. Automatic compactions would otherwise take all of them for as long as the load lasts.
        self.serve_requests(view);
        for _ in 0..self.compactions.len().min(COMPACTIONS_MAX as usize) {
            // With many groups, more logs become due per turn than there are berths for their small snapshots.
            if frees_berths && self.saving.len() >= view.cx.config.snapshots_max {
                frees_berths = self.save_snapshots(view, &mut budget);
            }
            if !view.wal.has_room_for(0) {
                return;
            }
            let Some(row) = self.compactions.pop_front() else { return };
            let group = &mut view.replicas[row];
            group.stored.leave_compaction_list();
            if group.runs() && !self.compact_log(view, row) {
                view.replicas[row].stored.join_compaction_list();
                self.compactions.push_back(row);
            }
        }
    }

    /// Queues the logs that have entries which the core's budget no longer covers.
    #[cold]
    fn expire_entries(&mut self, view: &mut CompactionView<'_>) {
        for row in self.expiry.sweep(view) {
            view.replicas[row].stored.note_expired();
            self.check_log_length(view.cx, view.replicas, view.wal, &mut view.links, row);
            if view.replicas[row].has_engine() {
                // If the engine's durable position holds the log back, the poll starts to watch that position.
                view.replicas.poll_again(view.cx, &view.links, row);
            }
        }
    }

    /// Compacts a log, or starts saving the snapshot that compaction needs. Returns false if the compaction has to wait.
    fn compact_log(&mut self, view: &mut CompactionView<'_>, row: Row) -> bool {
        let group = &view.replicas[row];
        let applied = group.raft.applied();
        if group.stored.is_reset_due() {
            return false;
        }
        match group.durable() {
            Err(failed) => {
                self.fail(&mut view.narrow(), row, failed);
            }
            Ok(Some(durable)) => {
                self.compact_entries(view, row, durable.position.index.min(applied), None, LogIndex(0));
            }
            Ok(None) => {
                let saved = group.stored.snapshot().map_or(LogIndex(0), |(position, _)| position.index);
                let full = view.wal.is_full();
                let covers_expired = group.stored.has_expired()
                    && saved >= self.expiry.discardable(view, row)
                    && !group.exceeds_retention(&view.cx.config);
                if (full && saved > group.stored.base()) || (!full && covers_expired) {
                    self.compact_entries(view, row, saved, None, LogIndex(0));
                } else {
                    return self.begin_saving(&mut view.narrow(), row, None);
                }
            }
        }
        true
    }

    /// Records a new base for a group's log. The state machine holds everything up to `held` durably, either in its own storage
    /// or in `snapshot`, which the same record makes current. If a caller requested the compaction, the new base is at least
    /// `at_least`. Returns `None` if there was nothing to record.
    pub(super) fn compact_entries(
        &mut self,
        view: &mut CompactionView<'_>,
        row: Row,
        held: LogIndex,
        snapshot: Option<(LogPosition, u64)>,
        at_least: LogIndex,
    ) -> Option<BatchSeq> {
        let full = view.wal.is_full();
        let keeps = self.waits_for_peer(view.cx, view.replicas, view.wal, row);
        let replica = &view.replicas[row];
        let retains_all = keeps || replica.is_compacted_manually();
        let retained = if retains_all { u64::MAX } else { replica.retained(&view.cx.config, full) };
        let floor = self.witness_floor(view.cx, view.replicas, row).unwrap_or(held);
        let expired = if retains_all { LogIndex(0) } else { self.expiry.discardable(view, row) };
        let Replica { raft, stored, .. } = &mut view.replicas[row];
        if held >= expired {
            stored.forget_expired();
        }
        assert!(held <= raft.applied() && held <= raft.durable(), "only applied and durable entries are compacted");
        let last = raft.last().index;
        let index = LogIndex(held.0.saturating_sub(retained)).max(expired.min(held)).min(floor);
        let index = index.max(at_least).max(stored.base()).min(held.max(stored.base()));
        // The members at `index` may be known only later in the log.
        let later = || raft.base_at(held).filter(|_| !retains_all && held <= floor);
        let base = raft.base_at(index).or_else(later).filter(|base| base.position.index > stored.base());
        if base.is_none() && snapshot.is_none() {
            return None;
        }
        let begins = base.as_ref().map(|b| (b.position, (*b.configuration).clone(), b.configuration_index));
        let change = StateChange { base: begins, snapshot, ..StateChange::default() };
        let seq = view.wal.record_state(raft.group(), raft.replica(), change);
        stored.set_snapshot(snapshot.or(stored.snapshot()));
        if let Some(base) = base {
            let index = base.position.index;
            raft.compact(index).expect("it is applied, above the base, and its members are known");
            stored.begin(index, last);
            view.cx.counters.logs_compacted += 1;
            view.replicas.count_log_bytes(row);
        }
        Some(seq)
    }

    pub(in crate::core) fn handle_compact(
        &mut self,
        view: &mut SnapshotView<'_>,
        group: GroupId,
        index: LogIndex,
        reply: CompactReply,
    ) {
        let checked = self.check_compact(view, group, index);
        match checked {
            Ok(row) if index == view.replicas[row].stored.base() => view.cx.answer(Answer::Compact(reply, Ok(()))),
            Ok(row) => self.requests.push_back(CompactionRequest { row, group, index, reply }),
            Err(error) => view.cx.answer(Answer::Compact(reply, Err(error))),
        }
    }

    fn check_compact(
        &mut self,
        view: &mut SnapshotView<'_>,
        group: GroupId,
        index: LogIndex,
    ) -> Result<Row, CompactError> {
        let row = view.replicas.available(view.cx, group)?;
        let Replica { raft, stored, .. } = &view.replicas[row];
        let (applied, base) = (raft.applied(), stored.base());
        if index > applied {
            return Err(CompactError::NotApplied { index, applied });
        }
        if index < base {
            return Err(CompactError::Compacted { index, base });
        }
        if index > base && raft.base_at(index).is_none() {
            return Err(CompactError::MembersUnknown { index });
        }
        match view.replicas[row].durable() {
            Err(failed) => {
                self.fail(view, row, failed);
                Err(Unavailable::GroupFailed.into())
            }
            Ok(Some(durable)) if index > durable.position.index => {
                if view.replicas[row].has_engine() {
                    // The engine's durable position may have advanced. Refresh it for the next request.
                    view.replicas[row].ask_engine_to_sync();
                    view.replicas.poll_again(view.cx, &view.links, row);
                }
                Err(CompactError::NotDurable { index, durable: durable.position.index })
            }
            _ if self.requests.len() >= REQUESTS_MAX => {
                Err(Unavailable::Overloaded(view.cx.overload(Limit::Compactions)).into())
            }
            _ => Ok(row),
        }
    }

    /// Serves compaction requests until the batch is full. A request that needs a snapshot waits for it to be saved.
    fn serve_requests(&mut self, view: &mut CompactionView<'_>) {
        for _ in 0..self.requests.len() {
            if !view.wal.has_room_for(0) {
                return;
            }
            let Some(request) = self.requests.pop_front() else { return };
            if view.replicas.index.get(&request.group) != Some(&request.row) || !view.replicas[request.row].runs() {
                let error = Unavailable::GroupFailed.into();
                view.cx.answer(Answer::Compact(request.reply, Err(error)));
                continue;
            }
            self.serve_request(view, request);
        }
    }

    fn serve_request(&mut self, view: &mut CompactionView<'_>, request: CompactionRequest) {
        let CompactionRequest { row, index, .. } = request;
        let group = &view.replicas[row];
        let held = match group.durable() {
            Ok(Some(durable)) => durable.position.index.min(group.raft.applied()),
            Ok(None) => group.stored.snapshot().map_or(LogIndex(0), |(position, _)| position.index),
            Err(failed) => {
                self.fail(&mut view.narrow(), row, failed);
                return view.cx.answer(Answer::Compact(request.reply, Err(Unavailable::GroupFailed.into())));
            }
        };
        if group.engine().is_some_and(|engine| engine.installing) {
            // The engine may take arbitrarily long, and the snapshot replaces the log anyway.
            return view.cx.answer(Answer::Compact(request.reply, Err(CompactError::Overtaken)));
        }
        if group.stored.is_reset_due() {
            return self.requests.push_back(request);
        }
        if held < index {
            // The state machine is in memory, so its snapshot must be saved in the log first.
            self.begin_saving(&mut view.narrow(), row, Some(request));
            return;
        }
        match self.compact_entries(view, row, held, None, index) {
            Some(seq) => view.durable.push(seq, Waiting::Compacted(request.reply)),
            None => view.cx.answer(Answer::Compact(request.reply, Ok(()))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::testing::TestHost;
    use crate::group::GroupOptions;
    use asyncband::oneshot;
    use bytes::Bytes;
    use raftyard_raft::Instant;

    /// A leader whose log has `entries` entries, and that retains ten for lagging peers.
    fn leader(entries: u64) -> (Snapshots, TestHost) {
        let mut host = TestHost::with(|config| config.retain_entries = 10);
        host.lead_group(1, &[1], &[]);
        for _ in 1..entries {
            host.append_proposal(Instant(u64::MAX), 0, Bytes::from_static(b"0123456789"), oneshot::channel().0);
        }
        host.settle(0);
        // Normally the end of a turn updates this.
        let stored = &mut host.replicas[0].stored;
        stored.recover(LogPosition::default(), LogPosition::default(), entries * 100, None);
        (Snapshots::new(&host.cx.config, 1), host)
    }

    fn base_after(snapshots: &mut Snapshots, host: &mut TestHost) -> LogIndex {
        snapshots.check_log_length(
            &host.parts.cx,
            &mut host.parts.replicas,
            &host.parts.log.wal,
            &mut host.parts.links.outbox(),
            0,
        );
        for _ in 0..3 {
            snapshots.compact_logs(&mut host.compaction_view());
            host.write();
        }
        host.replicas[0].raft.base().position.index
    }

    #[test]
    fn log_is_compacted_to_the_retention_when_it_exceeds_twice_that() {
        for (entries, base) in [(20, 0), (21, 11), (100, 90)] {
            let (mut snapshots, mut host) = leader(entries);
            assert_eq!(base_after(&mut snapshots, &mut host), LogIndex(base), "{entries} entries");
        }
    }

    #[test]
    fn manual_compaction_discards_only_the_requested_entries() {
        let (mut snapshots, mut host) = leader(100);
        host.replicas[0].configure(Some(Box::new(GroupOptions { compact_by_hand: true, ..GroupOptions::default() })));
        snapshots.handle_compact(&mut host.snapshot_view(), GroupId(1), LogIndex(10), oneshot::channel().0);
        assert_eq!(base_after(&mut snapshots, &mut host), LogIndex(10));
    }

    #[test]
    fn log_is_not_compacted_if_its_snapshot_is_larger_than_the_gain() {
        let (mut snapshots, mut host) = leader(100);
        let position = LogPosition::default();
        host.replicas[0].stored.set_snapshot(Some((position, 1_000_000)));
        assert_eq!(base_after(&mut snapshots, &mut host), LogIndex(0));
    }

    #[test]
    fn declined_snapshot_is_retried_after_the_retained_number_of_entries() {
        let (mut snapshots, mut host) = leader(100);
        host.replicas[0].stored.note_refused(LogIndex(91));
        assert_eq!(base_after(&mut snapshots, &mut host), LogIndex(0));
        host.replicas[0].stored.note_refused(LogIndex(90));
        assert_eq!(base_after(&mut snapshots, &mut host), LogIndex(90));
    }
}
