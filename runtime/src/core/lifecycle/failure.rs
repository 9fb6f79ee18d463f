//! Failure and restart of groups on this node. A state machine that panics or returns an error stops only its own group. Its
//! state is unknown, so it is never used again, and the replica stops taking part in the protocol. Another replica leads
//! meanwhile.
//!
//! Like a node restart, a group restart trusts only the disk: it uses the log, the log's snapshot and a newly opened state
//! machine. It waits until all records of the replica are durable, so that messages still in flight to peers remain true.

use super::Lifecycle;
use super::commits::record_commit;
use crate::core::context::Context;
use crate::core::group::ReplicaTable;
use crate::core::ids::Row;
use crate::core::log::Log;
use crate::core::log::disk::Loss;
use crate::core::log::durable::Waiting;
use crate::event::Event;
use crate::request::{Answer, Reply, RestartError, Unavailable};
use raftyard_raft::GroupId;
use rustc_hash::FxHashMap;
use std::collections::VecDeque;

/// The reply channel of a requested restart.
type RestartReply = Reply<Result<(), RestartError>>;

/// Data losses of stopped groups, and pending restarts.
#[derive(Debug, Default)]
pub(super) struct Failures {
    /// The data that stopped groups have lost. The loss is recorded when the group restarts.
    lost: FxHashMap<Row, Loss>,
    /// Restarts that wait for space in a batch. A row appears at most once.
    due: VecDeque<Row>,
    /// Replicas that are being restarted, and the caller that waits for each, if any.
    restarting: FxHashMap<Row, Option<RestartReply>>,
}

impl Lifecycle {
    pub(in crate::core) fn handle_restart(
        &mut self,
        cx: &mut Context,
        replicas: &ReplicaTable,
        group: GroupId,
        reply: RestartReply,
    ) {
        let row = match self.restartable(cx, replicas, group) {
            Ok(row) => row,
            Err(error) => return cx.answer(Answer::Restart(reply, Err(error))),
        };
        if self.failures.restarting.insert(row, Some(reply)).is_none() {
            self.failures.due.push_back(row);
        }
    }

    fn restartable(&self, cx: &Context, replicas: &ReplicaTable, group: GroupId) -> Result<Row, RestartError> {
        cx.check_running()?;
        let row = *replicas.index.get(&group).ok_or(Unavailable::NoSuchGroup)?;
        if replicas[row].runs() {
            return Err(RestartError::NotFailed);
        }
        if self.moves.holds(group) {
            // The destination core's log may contain the group. Only a node restart can resolve that.
            return Err(RestartError::NotOpened);
        }
        // One caller may wait for a restart that the core started automatically.
        if matches!(self.failures.restarting.get(&row), Some(Some(_))) {
            Err(RestartError::InProgress)
        } else {
            Ok(row)
        }
    }

    /// Starts pending restarts until the batch is full.
    pub(in crate::core) fn record_restarts(&mut self, cx: &Context, replicas: &ReplicaTable, log: &mut Log) {
        while log.wal.has_room_for(0)
            && let Some(row) = self.failures.due.pop_front()
        {
            if cx.config.replay_on_open && record_commit(replicas, log, row) {
                // The batch may have no space for a second record.
                self.failures.due.push_front(row);
                continue;
            }
            let raft = &replicas[row].raft;
            let (group, replica) = (raft.group(), raft.replica());
            // A snapshot that was being recorded will not be completed.
            log.wal.abandon_snapshot(group);
            let (seq, recovered) = match self.failures.lost.remove(&row) {
                Some(Loss::From(first)) => log.wal.record_loss(group, replica, first),
                Some(Loss::Everything) => log.wal.record_amnesia(group, replica),
                None => log.wal.record_as_is(group, replica),
            };
            log.durable.push(seq, Waiting::Reopening(row, Box::new(recovered)));
        }
    }

    /// Remembers a data loss of a stopped group, keeping the worst loss so far.
    pub(in crate::core) fn note_loss(&mut self, row: Row, loss: Loss) {
        let lost = self.failures.lost.entry(row).or_insert(loss);
        *lost = match (*lost, loss) {
            (Loss::From(before), Loss::From(first)) => Loss::From(first.min(before)),
            _ => Loss::Everything,
        };
    }

    pub(in crate::core) fn is_restarting(&self, row: Row) -> bool {
        self.failures.restarting.contains_key(&row)
    }

    /// Notes that the core is restarting a replica automatically.
    pub(in crate::core) fn expect_restart(&mut self, row: Row) {
        self.failures.restarting.insert(row, None);
    }

    /// Fails the caller of a restart that takes too long. The restart itself continues.
    pub(super) fn respond_to_restart_caller(&mut self, cx: &mut Context, row: Row) {
        if let Some(reply) = self.failures.restarting.get_mut(&row).and_then(Option::take) {
            cx.answer(Answer::Restart(reply, Err(RestartError::InProgress)));
        }
    }

    /// Completes a restart and responds to its caller, if there is one.
    pub(in crate::core) fn finish_restart(
        &mut self,
        cx: &mut Context,
        replicas: &ReplicaTable,
        row: Row,
        result: Result<(), RestartError>,
    ) {
        match result {
            Ok(()) => {
                let group = replicas[row].raft.group();
                cx.report(Event::GroupRestarted { group });
            }
            // The replica remains failed, but now for a different reason.
            Err(RestartError::NotOpened) => {
                if self.failed.since(replicas[row].raft.group()).is_none() {
                    self.watch_failed(cx, replicas, row);
                }
                replicas.report_failure(cx, row);
            }
            Err(_) => {}
        }
        if let Some(Some(reply)) = self.failures.restarting.remove(&row) {
            cx.answer(Answer::Restart(reply, result));
        }
    }

    /// Forgets the failure of a replica that is removed, replaced, or leaves this core.
    pub(in crate::core) fn forget_failure(&mut self, cx: &mut Context, replicas: &mut ReplicaTable, row: Row) {
        let group = replicas[row].raft.group();
        replicas.failing.remove(&group);
        self.failures.lost.remove(&row);
        self.discards.remove(&row);
        self.failures.due.retain(|due| *due != row);
        self.finish_restart(cx, replicas, row, Err(Unavailable::NoSuchGroup.into()));
    }

    /// Takes the loss that was noted while a group was stopped.
    pub(in crate::core) fn take_loss(&mut self, row: Row) -> Option<Loss> {
        self.failures.lost.remove(&row)
    }

    /// Rejects all pending restarts, because the core is stopping or its log failed.
    pub(in crate::core) fn fail_restarts(&mut self, cx: &mut Context, why: Unavailable) {
        self.failures.due.clear();
        self.discards.clear();
        for reply in std::mem::take(&mut self.failures.restarting).into_values().flatten() {
            cx.answer(Answer::Restart(reply, Err(why.into())));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::machine::MachineFailed;
    use crate::core::operations::failure::fail_replica;
    use crate::core::status::status_of;
    use crate::core::testing::TestHost;
    use asyncband::oneshot;
    use raftyard_raft::LogIndex;

    type Waits = oneshot::Receiver<Result<(), RestartError>>;

    fn restart(lifecycle: &mut Lifecycle, host: &mut TestHost) -> Waits {
        let (reply, answer) = oneshot::channel();
        lifecycle.handle_restart(&mut host.parts.cx, &host.parts.replicas, GroupId(1), reply);
        host.deliver();
        answer
    }

    fn fail(host: &mut TestHost, at: u64) -> u32 {
        host.replicas[0].resume();
        fail_replica(
            &mut host.parts.cx,
            &mut host.parts.replicas,
            &mut host.parts.links.outbox(),
            0,
            MachineFailed::new("it can't".to_owned(), Some(LogIndex(at))),
        );
        status_of(&host.parts.cx, &host.parts.replicas, &host.parts.links, 0).failure.expect("it failed").times
    }

    #[test]
    fn status_counts_repeated_failures_at_the_same_entry() {
        let mut host = TestHost::new();
        host.lead_group(1, &[1], &[]);
        assert_eq!([7, 7, 7, 8, 7].map(|at| fail(&mut host, at)), [1, 2, 3, 1, 1]);
    }

    #[test]
    fn restart_is_rejected_for_a_running_group_or_during_another_restart() {
        let (mut lifecycle, mut host) = (Lifecycle::default(), TestHost::new());
        host.lead_group(1, &[1], &[]);
        assert_eq!(restart(&mut lifecycle, &mut host).try_recv(), Ok(Err(RestartError::NotFailed)));
        fail(&mut host, 1);
        let first = restart(&mut lifecycle, &mut host);
        assert_eq!(restart(&mut lifecycle, &mut host).try_recv(), Ok(Err(RestartError::InProgress)));
        lifecycle.finish_restart(&mut host.parts.cx, &host.parts.replicas, 0, Ok(()));
        host.deliver();
        assert_eq!(first.try_recv(), Ok(Ok(())));
    }

    #[test]
    fn restart_waits_for_durability_and_excludes_lost_entries() {
        let (mut lifecycle, mut host) = (Lifecycle::default(), TestHost::new());
        host.lead_group(1, &[1], &[]);
        fail(&mut host, 1);
        lifecycle.note_loss(0, Loss::From(LogIndex(1)));
        restart(&mut lifecycle, &mut host);
        lifecycle.record_restarts(&host.parts.cx, &host.parts.replicas, &mut host.parts.log);
        let stable = host.log.wal.last_stable();
        assert!(host.log.durable.pop_stable(stable).is_none());
        host.write();
        let stable = host.log.wal.last_stable();
        let Some(Waiting::Reopening(0, recovered)) = host.log.durable.pop_stable(stable) else { panic!() };
        assert_eq!(recovered.last.index, LogIndex(0));
        assert!(matches!(recovered.limit, raftyard_raft::DiskLoss::Bound(_)), "it may have acknowledged more");
    }

    #[test]
    fn pending_restart_fails_when_the_group_is_removed() {
        let (mut lifecycle, mut host) = (Lifecycle::default(), TestHost::new());
        host.lead_group(1, &[1], &[]);
        fail(&mut host, 1);
        let answer = restart(&mut lifecycle, &mut host);
        lifecycle.forget_failure(&mut host.parts.cx, &mut host.parts.replicas, 0);
        host.deliver();
        assert_eq!(answer.try_recv(), Ok(Err(RestartError::Unavailable(Unavailable::NoSuchGroup))));
        lifecycle.record_restarts(&host.parts.cx, &host.parts.replicas, &mut host.parts.log);
        assert!(host.log.durable.is_empty(), "the group is not reopened");
    }
}
