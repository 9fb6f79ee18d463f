//! Handles expired deadlines: the work of each heartbeat interval, and the timeouts of replicas.

use super::Core;
use crate::core::context::Phase;
use crate::core::log::disk::RETRY_INTERVAL;
use crate::core::log::reader::WalReader;
use crate::core::snapshot::taking::drop_forgotten_snapshots;
use raftyard_raft::{GroupId, Instant};

/// Maximum number of deadlines handled per turn. The rest are handled in the next turn.
const DUE_MAX: usize = 4096;

impl Core {
    pub(in crate::core) fn handle_deadline(&mut self, now: Instant) {
        if self.host.cx.has_stopped() {
            return;
        }
        let heartbeat = self.next_heartbeat <= now;
        if heartbeat {
            self.next_heartbeat = self.host.cx.heartbeat_after(now);
            self.host.links.checksums.clear();
            self.expire_held(now);
        }
        if self.host.cx.phase == Phase::Failed {
            // A core whose log failed still sends the heartbeats of the node's other cores. Its connections are checked
            // only when one is due.
            self.host.links.handle_deadline(now, &mut self.host.cx.outputs);
            if heartbeat {
                self.host.flush_heartbeats();
            }
            self.close_silent_connections(now);
            return;
        }
        if self.host.log.seal_at.take_if(|at| *at <= now).is_some() {
            self.host.log.wal.seal();
        }
        self.retry_disk(now);
        self.snapshots.handle_transfer_deadline(&mut self.host.snapshot_view(), now);
        self.host.links.drop_unneeded(&self.host.replicas, &mut self.host.cx.outputs);
        self.host.links.handle_deadline(now, &mut self.host.cx.outputs);
        if heartbeat {
            let volume_budget_bytes = self.host.log.wal.volume_limits().entry_bytes_max();
            let (watch, mut view) = self.host.watch_and_view();
            let handed_over = watch.sample_replicas(&mut view, volume_budget_bytes);
            self.hold_proposals(now, handed_over);
            self.durability.handle_heartbeat(
                &mut self.host.cx,
                &mut self.host.replicas,
                &self.host.log.wal,
                &self.host.links,
                self.snapshots.exceeds_volume_budget(&self.host.log.wal),
            );
            if self.host.send_heartbeats(now) {
                self.hand_over_leaderships(now);
            }
            self.host.flush_heartbeats();
            self.host.links.adapt_windows();
            self.host.links.send_clock_samples(now);
            self.lifecycle.request_replacements(&self.host.cx, &self.host.replicas, &mut self.host.links.outbox(), now);
            self.lifecycle.query_membership_of_failed(
                &self.host.cx,
                &self.host.replicas,
                &mut self.host.links.outbox(),
                now,
            );
            self.lifecycle.expire_discards(&mut self.host.cx, &mut self.host.replicas, now);
            self.lifecycle.expire_moves(&mut self.host.cx, &mut self.host.replicas, now);
            self.calls.handle_heartbeat(&mut self.host.call_view());
            if !self.read_checks.is_empty() {
                self.read_checks.handle_heartbeat(&mut self.host.read_check_view());
            }
            self.commits.handle_heartbeat(&self.host.replicas);
            let appended = self.host.log.meter.appended_entries();
            self.host.batching.handle_heartbeat(self.host.cx.config.heartbeat_interval, appended);
            self.conflicts.expire(&self.host.cx);
            self.lifecycle.expire_engine_waits(&mut self.host.cx, &self.host.replicas);
            self.admission.handle_heartbeat(&mut self.host.cx, &mut self.host.replicas);
            drop_forgotten_snapshots(&self.host.cx, &mut self.host.replicas, now);
            self.host.links.resolve_pending_peers(&mut self.host.cx);
            self.host.links.forget_unused_peers(&mut self.host.cx, &self.host.replicas);
        }
        self.close_silent_connections(now);

        // Unread input may contain messages or heartbeats from a leader. While there is unread input, deadlines are delayed by
        // one election timeout, so that elections do not depose live leaders.
        let grace = if self.host.cx.behind { self.host.cx.settings.election_timeout_min.as_nanos() } else { 0 };
        let due = Instant(now.0.saturating_sub(u64::try_from(grace).unwrap_or(u64::MAX)));
        for _ in 0..DUE_MAX {
            let Some(row) = self.host.replicas.pop_due(due) else { break };
            if self.host.replicas.is_idle(row) {
                continue;
            }
            let update = self.host.replicas.begin_update(&mut self.host.cx, &self.host.links, row);
            self.leadership.handle_replica_deadline(&mut self.host.campaign_view(), now, &update);
            self.host.replicas[row].expire(now, &mut self.host.cx.outputs);
            self.host.replicas.finish_deadline(&mut self.host.cx, &self.host.links, update);
        }
    }

    /// Transfers leadership to the groups' preferred leaders.
    fn hand_over_leaderships(&mut self, now: Instant) {
        self.leadership.update_draining(
            &self.host.cx,
            &self.host.log.wal,
            &self.host.replicas,
            &mut self.host.links.outbox(),
        );
        let begun = self.leadership.balance(&mut self.host.cx, &mut self.host.replicas, &self.host.links, now);
        self.hold_proposals(now, begun);
    }

    /// Holds proposals to groups whose leadership transfers have started, until the new leaders are known.
    pub(super) fn hold_proposals(&mut self, now: Instant, groups: Vec<GroupId>) {
        let until = now.after(self.host.cx.settings.election_timeout_max);
        groups.into_iter().for_each(|group| self.admission.hold(group, until));
    }

    /// Asks a full disk for space again, and retries the reads that have failed.
    fn retry_disk(&mut self, now: Instant) {
        let full = self.host.log.wal.is_full();
        if self.host.log.retry_at > now || (!full && !self.has_failed_reads()) {
            return;
        }
        self.host.log.retry_at = now.after(RETRY_INTERVAL);
        if full {
            self.host.log.wal.retry();
        }
        self.host.retry_fetches();
        self.snapshot_loader.retry(&mut WalReader::new(&mut self.host.log.wal));
    }

    /// When to retry after a full disk or a failed read.
    pub(super) fn next_disk_retry(&self) -> Option<Instant> {
        let full = self.host.cx.phase == Phase::Running && self.host.log.wal.is_full();
        let failed = matches!(self.host.cx.phase, Phase::Running | Phase::Stopping) && self.has_failed_reads();
        (full || failed).then_some(self.host.log.retry_at)
    }

    fn has_failed_reads(&self) -> bool {
        self.host.log.has_failed_fetches() || self.snapshot_loader.has_failed_reads()
    }
}
