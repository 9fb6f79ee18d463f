//! Measures how long work waits for one replica's state machine.
//!
//! The measurement runs in rounds. A round records all work that is outstanding at its start, and it ends when that work
//! is complete. A hung call, a slow engine with a long backlog and an engine that gets no thread all show as a long round.

use crate::apply::ApplyState;
use crate::core::group::replica::Replica;
use raftyard_raft::{Instant, LogIndex};
use std::time::Duration;

/// The stall timeout divided by this number is the time after which a replica counts as lagging.
pub(super) const LAG_DIVISOR: u32 = 4;
/// Maximum number of stall timeouts by which a handover is postponed for a call that is known to be slow.
const GRACE_MAX: u32 = 4;

/// The work that was outstanding for a state machine at one moment.
#[derive(Clone, Copy, Debug)]
pub(super) struct PendingWork {
    /// The last entry that could be applied.
    index: LogIndex,
    /// The number of jobs that the engine had been given.
    jobs: u64,
}

impl PendingWork {
    pub(super) fn of(replica: &Replica) -> PendingWork {
        let index = replica.raft.commit().min(replica.raft.durable());
        PendingWork { index, jobs: replica.engine().map_or(0, |engine| engine.jobs_given()) }
    }

    /// This mark, extended by the next job that the engine is given.
    pub(super) const fn with_next_job(self) -> PendingWork {
        PendingWork { jobs: self.jobs + 1, ..self }
    }

    /// This mark, reduced to the entries up to `index` and to `jobs` more jobs than the engine has completed.
    pub(super) fn reduced(self, replica: &Replica, index: LogIndex, jobs: u64) -> PendingWork {
        let completed = replica.engine().map_or(0, |engine| engine.jobs_completed());
        PendingWork { index: self.index.min(index), jobs: self.jobs.min(completed + jobs) }
    }

    pub(super) fn is_reached(self, replica: &Replica) -> bool {
        replica.applied_index() >= self.index
            && replica.engine().is_none_or(|engine| engine.jobs_completed() >= self.jobs)
    }
}

#[derive(Debug)]
struct Round {
    mark: PendingWork,
    began: Instant,
    /// The age of the round when it was last seen incomplete. The time up to the next sample is not the engine's fault.
    waited: Duration,
    /// Additional time before a leader hands over, because the round includes a call that is known to be slow.
    grace: Duration,
}

#[derive(Debug, Default)]
pub(super) struct ApplyBacklog {
    round: Option<Round>,
    state: ApplyState,
    /// The applied index and the number of completed jobs at the last sample, and since when they have had these values.
    progress: Option<((LogIndex, u64), Instant)>,
}

impl ApplyBacklog {
    pub(super) const fn state(&self) -> ApplyState {
        self.state
    }

    pub(super) const fn is_pending(&self) -> bool {
        self.round.is_some()
    }

    pub(super) fn waited(&self) -> Duration {
        self.round.as_ref().map_or(Duration::ZERO, |round| round.waited)
    }

    /// Whether the current round has lasted so long that a leader should hand over.
    pub(super) fn is_overdue(&self, stall_timeout: Duration) -> bool {
        self.round.as_ref().is_some_and(|round| round.waited >= stall_timeout.saturating_add(round.grace))
    }

    /// How long the state machine has had work without completing any.
    pub(super) fn hung_for(&self, now: Instant) -> Duration {
        self.progress.map_or(Duration::ZERO, |(_, since)| now.since(since))
    }

    /// Whether a replica at `applied` is beyond all entries that the current round waits for.
    pub(super) fn is_overtaken_at(&self, applied: LogIndex) -> bool {
        self.round.as_ref().is_some_and(|round| applied > round.mark.index)
    }

    pub(super) fn sample(&mut self, replica: &Replica, now: Instant, stall_timeout: Duration) {
        let done = (replica.applied_index(), replica.engine().map_or(0, |engine| engine.jobs_completed()));
        self.progress = self.progress.filter(|(before, _)| *before == done).or(Some((done, now)));
        let state_after = |waited: Duration| match waited {
            _ if waited >= stall_timeout => ApplyState::Stalled,
            _ if waited >= stall_timeout / LAG_DIVISOR => ApplyState::Lagging,
            _ => ApplyState::Current,
        };
        if let Some(round) = &mut self.round {
            if !round.mark.is_reached(replica) {
                round.waited = now.since(round.began);
                // Without the grace, each leader in turn would hand over before its slow `snapshot` or
                // `on_leader_change` call has returned, and the group would never get the result.
                let expected = replica.engine().map_or(Duration::ZERO, |engine| engine.expected_leader_work());
                round.grace = round.grace.max(expected.saturating_mul(2)).min(stall_timeout.saturating_mul(GRACE_MAX));
                self.state = self.state.max(state_after(round.waited));
                return;
            }
            self.state = state_after(round.waited);
        }
        let mark = PendingWork::of(replica);
        if mark.is_reached(replica) {
            *self = ApplyBacklog::default();
        } else {
            self.round = Some(Round { mark, began: now, waited: Duration::ZERO, grace: Duration::ZERO });
        }
    }
}
