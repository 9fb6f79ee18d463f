//! A core's log operations other than writing: reading back entries that are only on disk, evicting entries from memory, and
//! handling data loss and a full disk.

use super::Log;
use super::durable::Waiting;
use crate::core::context::Context;
use crate::core::group::ReplicaTable;
use crate::core::group::replica::Replica;
use crate::core::ids::Row;
use raftyard_raft::{DiskLoss, Entry, Fetch, GroupId, Instant, LogIndex, Raft, ReplicaId, Role};
use raftyard_storage::wal::{BatchSeq, FetchId, RecoveredGroup};
use rustc_hash::FxHashMap;
use std::time::Duration;

/// Maximum number of groups visited per turn to free memory.
const EVICTIONS_MAX: u32 = 256;
/// Maximum number of applied entries per group that stay in memory for lagging peers.
const ENTRIES_KEPT: u64 = 1 << 16;
/// The interval at which a full disk is probed for space, and a failed read is retried.
pub(in crate::core) const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Entries that are being read for a replica.
#[derive(Debug)]
pub(in crate::core) struct PendingFetch {
    pub(in crate::core) row: Row,
    pub(in crate::core) replica: ReplicaId,
    pub(in crate::core) fetch: Fetch,
}

/// The state of the eviction of entries from memory.
#[derive(Debug, Default)]
pub(super) struct EvictionState {
    /// The row that was visited last.
    cursor: Row,
    /// For groups with unapplied entries: their commit index (applied index for an engine), and when it last changed.
    stuck: FxHashMap<Row, (LogIndex, Instant)>,
}

/// The part of a replica's data that the disk lost, although the replica may have acknowledged it.
#[derive(Clone, Copy, Debug)]
pub(in crate::core) enum Loss {
    /// The entries from this index on.
    From(LogIndex),
    /// Everything that the replica has acknowledged, including its votes.
    Everything,
}

/// Evicts the applied entries of a busy group from memory when no peer is known to need them, or when there are
/// very many. Doing this step by step avoids dropping a hundred thousand entries at once when the log is compacted,
/// which would delay every group of the core by milliseconds. A follower passes the evicted entries to `recycle`.
#[inline(always)]
pub(in crate::core) fn evict_applied(replica: &mut Replica, recycle: impl FnMut(Entry)) {
    let raft = &mut replica.raft;
    let upto = raft.needed_by_none().max(LogIndex(raft.applied().0.saturating_sub(ENTRIES_KEPT)));
    if upto >= raft.first_in_memory() {
        // A leader's log empties after each write, and its buffer is freed when the group becomes idle. A follower's log
        // is empty only while the group is idle.
        if raft.role() == Role::Leader {
            raft.evict_into(upto, drop);
        } else {
            raft.evict_into(upto, recycle);
            raft.shrink_to_fit();
        }
    }
}

impl Log {
    /// Ends a read. Returns `None` if no replica requested it.
    pub(in crate::core) fn take_fetch(&mut self, id: FetchId) -> Option<PendingFetch> {
        self.fetching.remove(&id)
    }

    /// Keeps a read that failed with an I/O error until it is retried.
    pub(in crate::core) fn retry_fetch_later(&mut self, cx: &Context, group: GroupId, fetching: PendingFetch) {
        self.failed_fetches.push((group, fetching));
        self.retry_later(cx);
    }

    pub(in crate::core) fn has_failed_fetches(&self) -> bool {
        !self.failed_fetches.is_empty()
    }

    pub(in crate::core) fn take_failed_fetches(&mut self) -> Vec<(GroupId, PendingFetch)> {
        std::mem::take(&mut self.failed_fetches)
    }

    /// Reads the entries that a replica needs and does not have in memory. Returns whether the replica received entries that
    /// needed no disk read, in which case the caller must poll the replica again. A read is postponed until the next heartbeat
    /// unless `is_allowed` holds for it and for the number of reads in flight.
    #[cold]
    pub(in crate::core) fn start_fetches(
        &mut self,
        replicas: &mut ReplicaTable,
        row: Row,
        is_allowed: impl Fn(&Raft, &Fetch, usize) -> bool,
    ) -> bool {
        let raft = &mut replicas[row].raft;
        let mut known = false;
        while let Some(fetch) = raft.poll_fetch() {
            if let Some(entries) = raft.known_entries(&fetch) {
                raft.handle_fetched(fetch, entries);
                known = true;
                continue;
            }
            if !is_allowed(raft, &fetch, self.fetching.len()) {
                raft.handle_fetch_failed(fetch);
                continue;
            }
            let id = self.wal.fetch(raft.group(), fetch.first, raft.unknown_until(&fetch), fetch.bytes_max);
            self.fetching.insert(id, PendingFetch { row, replica: raft.replica(), fetch });
        }
        known
    }

    /// Cancels the reads of a replica that leaves this core.
    pub(in crate::core) fn forget_fetches(&mut self, replicas: &mut ReplicaTable, row: Row) {
        let raft = &mut replicas[row].raft;
        for (_, PendingFetch { fetch, .. }) in self.fetching.extract_if(|_, fetching| fetching.row == row) {
            raft.handle_fetch_failed(fetch);
        }
        for (_, PendingFetch { fetch, .. }) in
            self.failed_fetches.extract_if(.., |(_, failed_fetches)| failed_fetches.row == row)
        {
            raft.handle_fetch_failed(fetch);
        }
    }

    /// Marks a replica that is being opened as completely lost. If the batch has no space for the record, the next restart
    /// detects the same loss again.
    pub(in crate::core) fn record_unknown_members(&mut self, group: &mut RecoveredGroup) -> BatchSeq {
        group.limit = DiskLoss::Amnesia;
        if self.wal.has_room() { self.wal.record_amnesia(group.group, group.replica).0 } else { BatchSeq(0) }
    }

    /// Records pending losses until the batch is full.
    pub(in crate::core) fn record_losses(&mut self) {
        while self.wal.has_room_for(0)
            && let Some((row, group, replica, loss)) = self.losses.pop()
        {
            let (seq, group) = match loss {
                Loss::From(first) => self.wal.record_loss(group, replica, first),
                Loss::Everything => self.wal.record_amnesia(group, replica),
            };
            self.durable.push(seq, Waiting::Reopening(row, Box::new(group)));
        }
    }

    /// Evicts entries from memory when they use too much of it. Each turn visits a limited number of groups, in
    /// rotation.
    pub(in crate::core) fn evict(&mut self, cx: &Context, replicas: &mut ReplicaTable) {
        let high = cx.config.log_bytes_max / 4 * 3;
        if replicas.log_bytes <= high || replicas.count() == 0 {
            return self.evicting.stuck.clear();
        }
        for _ in 0..replicas.count().min(EVICTIONS_MAX) {
            self.evicting.cursor = (self.evicting.cursor + 1) % replicas.count();
            let replica = &mut replicas[self.evicting.cursor];
            if replica.runs() {
                replica.raft.evict(LogIndex::MAX);
                let row = Row::try_from(self.evicting.cursor).expect("a core hosts fewer than 2^32 groups");
                replicas.count_log_bytes(row);
                self.evict_stuck(cx, replicas, row);
            }
            if replicas.log_bytes <= high / 2 {
                return;
            }
        }
    }

    /// Evicts the durable but unapplied entries of a group whose commit index has not advanced for an election timeout, or whose
    /// engine has accepted no entries for that long. Entries that are about to be applied stay, because they would have to be
    /// read back immediately.
    ///
    /// A core whose memory is full accepts neither proposals nor appends. If entries could be evicted only after a quorum had
    /// them, full cores would deadlock, and a group without a quorum would block all other groups on its core.
    fn evict_stuck(&mut self, cx: &Context, replicas: &mut ReplicaTable, row: Row) {
        let (has_engine, raft) = (replicas[row].has_engine(), &mut replicas[row].raft);
        // Committed entries that a slow engine has not consumed can be evicted too. They are read back when the engine is ready.
        let (now, commit) = (cx.now, if has_engine { raft.applied() } else { raft.commit() });
        if raft.last().index == raft.applied() {
            self.evicting.stuck.remove(&row);
            return;
        }
        let (seen, since) = *self.evicting.stuck.entry(row).or_insert((commit, now));
        if seen != commit {
            self.evicting.stuck.insert(row, (commit, now));
        } else if now.since(since) >= cx.settings.election_timeout_min && raft.evict_unapplied() > 0 {
            replicas.count_log_bytes(row);
        }
    }

    pub(in crate::core) fn retry_later(&mut self, cx: &Context) {
        if self.retry_at <= cx.now {
            self.retry_at = cx.now.after(RETRY_INTERVAL);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::host::fetches::FetchOutcome;
    use crate::core::testing::TestHost;
    use asyncband::oneshot;
    use bytes::Bytes;
    use raftyard_raft::Body;
    use raftyard_storage::wal::{FetchError, Fetched};

    /// A leader whose uncommitted entries exceed the memory limit.
    fn full_host() -> TestHost {
        let mut host = TestHost::with(|config| config.log_bytes_max = 10_000);
        host.lead_group(1, &[1, 2], &[]);
        host.receive_message(0, 2, 1, Body::AppendAccepted { matched: LogIndex(1) });
        for _ in 0..10 {
            host.append_proposal(Instant(u64::MAX), 0, Bytes::from(vec![7; 1000]), oneshot::channel().0);
        }
        host.settle(0);
        host
    }

    /// Issues the pending disk reads and delivers their results.
    fn read(host: &mut TestHost) {
        host.poll_fetches(0);
        host.write();
        while let Some(fetched) = host.log.wal.poll_fetched() {
            assert!(matches!(host.handle_fetch_result(fetched), FetchOutcome::Taken));
        }
        host.settle(0);
    }

    #[test]
    fn uncommitted_entries_are_evicted_after_an_election_timeout() {
        let mut host = full_host();
        let timeout = host.cx.settings.election_timeout_min;
        host.parts.log.evict(&host.parts.cx, &mut host.parts.replicas);
        host.pass(timeout / 2);
        host.parts.log.evict(&host.parts.cx, &mut host.parts.replicas);
        assert!(host.replicas.log_bytes > 10_000, "they may be committed in a moment");
        host.pass(timeout / 2);
        host.parts.log.evict(&host.parts.cx, &mut host.parts.replicas);
        assert!(host.replicas.log_bytes < 1000);
    }

    #[test]
    fn evicted_entries_are_read_back_to_be_applied() {
        let mut host = full_host();
        host.replicas[0].raft.evict_unapplied();
        host.receive_message(0, 2, 1, Body::AppendAccepted { matched: LogIndex(11) });
        host.settle(0);
        assert_eq!(host.replicas[0].raft.applied(), LogIndex(1));
        read(&mut host);
        assert_eq!(host.replicas[0].raft.applied(), LogIndex(11));
    }

    #[test]
    fn loss_is_not_attributed_to_the_next_replica_in_the_row() {
        for stays in [true, false] {
            let mut host = full_host();
            host.replicas[0].raft.evict_unapplied();
            host.receive_message(0, 2, 1, Body::AppendAccepted { matched: LogIndex(11) });
            host.poll_fetches(0);
            if !stays {
                let newcomer = host.detached_replica();
                host.replicas.exchange(0, newcomer);
            }
            host.write();
            let fetched = host.log.wal.poll_fetched().expect("it was asked for");
            let lost =
                host.handle_fetch_result(Fetched { result: Err(FetchError::Lost { first: LogIndex(2) }), ..fetched });
            assert_eq!(matches!(lost, FetchOutcome::Lost(0, LogIndex(2))), stays);
        }
    }
}
