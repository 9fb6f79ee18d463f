//! Groups that fail on this node, and their restart. A state machine that panicked, or reported that it can't go on,
//! stops its own group and nothing else. Nobody knows what it holds, so it is never used again, and the replica sends
//! nothing more. Another replica leads meanwhile.
//!
//! A restart trusts the disk alone, as a start of the node does: the log, its snapshot, and a fresh machine. It waits
//! until all records of the replica are durable, so whatever is still on its way to peers stays true.

use crate::core::group::FailingEntry;
use crate::core::group::deadlines::Slot;
use crate::core::group::life::Life;
use crate::core::group::machine::MachineFailed;
use crate::core::group::replica::Replica;
use crate::core::host::Host;
use crate::core::lifecycle::Lifecycle;
use crate::core::log::disk::Loss;
use crate::core::log::durable::Waiting;
use crate::event::Event;
use crate::mail::{Answer, Reply, RestartError, Unavailable, Unknown};
use raftyard_raft::GroupId;
use rustc_hash::FxHashMap;
use std::collections::VecDeque;

/// Where the answer to a requested restart goes.
type RestartReply = Reply<Result<(), RestartError>>;

/// Losses of stopped groups, and restarts.
#[derive(Debug, Default)]
pub(super) struct Failures {
    /// What was lost of stopped groups. It is recorded when they restart.
    lost: FxHashMap<Slot, Loss>,
    /// Restarts that wait for room in a batch; each once.
    due: VecDeque<Slot>,
    /// Replicas that are being restarted, and the caller that waits for each, if any.
    restarting: FxHashMap<Slot, Option<RestartReply>>,
}

impl Lifecycle {
    pub(in crate::core) fn handle_restart(&mut self, host: &mut Host, group: GroupId, reply: RestartReply) {
        let slot = match self.restartable(host, group) {
            Ok(slot) => slot,
            Err(error) => return host.cx.answer(Answer::Restart(reply, Err(error))),
        };
        if self.failures.restarting.insert(slot, Some(reply)).is_none() {
            self.failures.due.push_back(slot);
        }
    }

    fn restartable(&self, host: &Host, group: GroupId) -> Result<Slot, RestartError> {
        host.cx.check_running()?;
        let slot = *host.groups.index.get(&group).ok_or(Unavailable::NoSuchGroup)?;
        if host.groups[slot].runs() {
            return Err(RestartError::NotFailed);
        }
        if self.moves.holds(group) {
            // The destination core's log may have the group. The next start of the node finds out.
            return Err(RestartError::NotOpened);
        }
        // A replica that the core restarts by itself can have one caller wait for that.
        if matches!(self.failures.restarting.get(&slot), Some(Some(_))) {
            Err(RestartError::InProgress)
        } else {
            Ok(slot)
        }
    }

    /// Begins restarts, as far as the batch has room.
    pub(in crate::core) fn record_restarts(&mut self, host: &mut Host) {
        while host.log.wal.has_room_for(0)
            && let Some(slot) = self.failures.due.pop_front()
        {
            let raft = &host.groups[slot].raft;
            let (group, replica) = (raft.group(), raft.replica());
            // A snapshot that was being recorded will not be completed.
            host.log.wal.abandon_snapshot(group);
            let (seq, recovered) = match self.failures.lost.remove(&slot) {
                Some(Loss::From(first)) => host.log.wal.record_loss(group, replica, first),
                Some(Loss::Everything) => host.log.wal.record_amnesia(group, replica),
                None => host.log.wal.record_as_is(group, replica),
            };
            host.log.durable.push(seq, Waiting::Reopening(slot, Box::new(recovered)));
        }
    }

    /// Notes a loss of a stopped group.
    pub(in crate::core) fn note_loss(&mut self, slot: Slot, loss: Loss) {
        let lost = self.failures.lost.entry(slot).or_insert(loss);
        *lost = match (*lost, loss) {
            (Loss::From(before), Loss::From(first)) => Loss::From(first.min(before)),
            _ => Loss::Everything,
        };
    }

    /// Notes that the core restarts a replica by itself.
    pub(in crate::core) fn expect_restart(&mut self, slot: Slot) {
        self.failures.restarting.insert(slot, None);
    }

    /// Fails the caller of a restart that takes too long. The restart itself continues.
    pub(super) fn release_restart_caller(&mut self, host: &mut Host, slot: Slot) {
        if let Some(reply) = self.failures.restarting.get_mut(&slot).and_then(Option::take) {
            host.cx.answer(Answer::Restart(reply, Err(RestartError::NotOpened)));
        }
    }

    /// A restart ended: answers its caller.
    pub(in crate::core) fn finish_restart(&mut self, host: &mut Host, slot: Slot, result: Result<(), RestartError>) {
        match result {
            Ok(()) => {
                let group = host.groups[slot].raft.group();
                host.cx.report(Event::GroupRestarted { group });
            }
            // For another reason than before.
            Err(RestartError::NotOpened) => {
                if self.failed.since(host.groups[slot].raft.group()).is_none() {
                    self.watch_failed(host, slot);
                }
                host.report_failure(slot);
            }
            Err(_) => {}
        }
        if let Some(Some(reply)) = self.failures.restarting.remove(&slot) {
            host.cx.answer(Answer::Restart(reply, result));
        }
    }

    /// Forgets the failure of a replica that is removed, replaced, or leaves this core.
    pub(in crate::core) fn forget_failure(&mut self, host: &mut Host, slot: Slot) {
        let group = host.groups[slot].raft.group();
        host.groups.failing.remove(&group);
        self.failures.lost.remove(&slot);
        self.refills.remove(&slot);
        self.failures.due.retain(|due| *due != slot);
        self.finish_restart(host, slot, Err(Unavailable::NoSuchGroup.into()));
    }

    /// Takes the loss that was noted while a group was stopped.
    pub(in crate::core) fn take_loss(&mut self, slot: Slot) -> Option<Loss> {
        self.failures.lost.remove(&slot)
    }

    /// Refuses all restarts: the core stops, or its log failed.
    pub(in crate::core) fn give_up_restarts(&mut self, host: &mut Host, why: Unavailable) {
        self.failures.due.clear();
        self.refills.clear();
        for reply in std::mem::take(&mut self.failures.restarting).into_values().flatten() {
            host.cx.answer(Answer::Restart(reply, Err(why.into())));
        }
    }
}

impl Host {
    /// Stops a replica whose machine failed. Returns whether it ran. The core's other parts drop it in
    /// [`Core::clean_up_failed`](crate::core::Core::clean_up_failed).
    pub(in crate::core) fn fail_replica(&mut self, slot: Slot, failed: MachineFailed) -> bool {
        let held = &mut self.groups[slot];
        if !held.runs() {
            return false;
        }
        let (group, index) = (held.raft.group(), failed.at.unwrap_or(held.raft.applied()));
        let before = self.groups.failing.get(&group).filter(|entry| entry.index == index);
        let times = before.map_or(0, |entry| entry.times) + 1;
        self.groups.failing.insert(group, FailingEntry { index, times, witnesses: 0 });
        tracing::error!(%group, %index, times, reason = failed.reason, "the group failed on this node");
        self.groups[slot].notify_fatal(&failed.reason, &self.cx.jobs);
        self.stop(slot, Life::Failed(failed.reason), Unknown::GroupFailed);
        // The voter with most of the log takes over at once. If that fails, the others elect a leader after an election
        // time-out.
        let keeps_up = |replica| self.watch.lagging_peer(slot, replica).is_none();
        let Replica { raft, identity, .. } = &mut self.groups[slot];
        if let Some(outgoing) = raft.resign_preferring(self.cx.now, keeps_up) {
            self.links.send(outgoing.node, *identity, &outgoing.message);
        }
        self.groups.failed.push(slot);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::testing::TestHost;
    use raftyard_raft::LogIndex;

    type Waits = oneshot::Receiver<Result<(), RestartError>>;

    fn restart(lifecycle: &mut Lifecycle, host: &mut TestHost) -> Waits {
        let (reply, answer) = oneshot::channel();
        lifecycle.handle_restart(host, GroupId(1), reply);
        host.deliver();
        answer
    }

    fn fail(host: &mut TestHost, at: u64) -> u32 {
        host.groups[0].life = Life::Running;
        host.fail_replica(0, MachineFailed { reason: "it can't".to_owned(), at: Some(LogIndex(at)) });
        host.status_of(0).failure.expect("it failed").times
    }

    #[test]
    fn an_operator_sees_that_the_same_entry_fails_again() {
        let mut host = TestHost::new();
        host.lead_group(1, &[1], &[]);
        assert_eq!([7, 7, 7, 8, 7].map(|at| fail(&mut host, at)), [1, 2, 3, 1, 1]);
    }

    #[test]
    fn a_group_is_restarted_once_at_a_time_and_only_if_it_failed() {
        let (mut lifecycle, mut host) = (Lifecycle::default(), TestHost::new());
        host.lead_group(1, &[1], &[]);
        assert_eq!(restart(&mut lifecycle, &mut host).try_recv(), Ok(Err(RestartError::NotFailed)));
        fail(&mut host, 1);
        let first = restart(&mut lifecycle, &mut host);
        assert_eq!(restart(&mut lifecycle, &mut host).try_recv(), Ok(Err(RestartError::InProgress)));
        lifecycle.finish_restart(&mut host, 0, Ok(()));
        host.deliver();
        assert_eq!(first.try_recv(), Ok(Ok(())));
    }

    #[test]
    fn a_restart_goes_by_what_is_durable_and_without_what_the_disk_lost() {
        let (mut lifecycle, mut host) = (Lifecycle::default(), TestHost::new());
        host.lead_group(1, &[1], &[]);
        fail(&mut host, 1);
        lifecycle.note_loss(0, Loss::From(LogIndex(1)));
        restart(&mut lifecycle, &mut host);
        lifecycle.record_restarts(&mut host);
        let released = host.log.wal.released();
        assert!(host.log.durable.pop_released(released).is_none());
        host.write();
        let released = host.log.wal.released();
        let Some(Waiting::Reopening(0, recovered)) = host.log.durable.pop_released(released) else { panic!() };
        assert_eq!(recovered.last.index, LogIndex(0));
        assert!(matches!(recovered.limit, raftyard_raft::DiskLoss::Bound(_)), "it may have acknowledged more");
    }

    #[test]
    fn whoever_waits_for_a_restart_hears_that_the_group_was_removed() {
        let (mut lifecycle, mut host) = (Lifecycle::default(), TestHost::new());
        host.lead_group(1, &[1], &[]);
        fail(&mut host, 1);
        let answer = restart(&mut lifecycle, &mut host);
        lifecycle.forget_failure(&mut host, 0);
        host.deliver();
        assert_eq!(answer.try_recv(), Ok(Err(RestartError::Unavailable(Unavailable::NoSuchGroup))));
        lifecycle.record_restarts(&mut host);
        assert!(host.log.durable.is_empty(), "nothing of it is opened again");
    }
}
