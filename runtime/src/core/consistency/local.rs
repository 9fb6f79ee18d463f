//! A replica's side of the consistency check: it stops applying at the requested index, takes a view of its state machine,
//! and computes the checksum in steps while it applies again.

use crate::consistency::{Checksum, ChecksumOutcome};
use crate::core::host::Host;
use crate::core::ids::{CoreId, Slot};
use crate::core::jobs::{Lane, Outcome};
use crate::core::machine::checksum::{Progress, Stage, step};
use crate::core::machine::{Contained, MachineFailed, contain};
use crate::wire::ChecksumRequest;
use raftyard_raft::{Instant, NodeId};

/// Maximum number of checksums that a core waits for or computes at a time.
const LOCAL_CHECKS_MAX: usize = 1024;

/// The core that waits for a checksum.
#[derive(Clone, Copy, Debug)]
pub(super) enum Requester {
    ThisCore,
    Peer(NodeId, CoreId),
}

#[derive(Default)]
pub(super) struct LocalChecks {
    checks: Vec<LocalCheck>,
    started: u64,
}

struct LocalCheck {
    id: u64,
    slot: Slot,
    request: ChecksumRequest,
    requester: Requester,
    expires: Instant,
    stage: Stage,
}

impl LocalChecks {
    pub(super) fn is_empty(&self) -> bool {
        self.checks.is_empty()
    }

    pub(super) fn has_work(&self) -> bool {
        self.checks.iter().any(|check| matches!(check.stage, Stage::Computing(_)))
    }

    /// Starts a check, or returns its outcome if that is already known.
    pub(super) fn start(
        &mut self,
        host: &mut Host,
        request: ChecksumRequest,
        requester: Requester,
    ) -> Result<(), ChecksumOutcome> {
        let slot = find(host, &request).filter(|_| self.checks.len() < LOCAL_CHECKS_MAX);
        let slot = slot.ok_or(ChecksumOutcome::Unavailable)?;
        if host.groups[slot].is_witness {
            return Err(ChecksumOutcome::Witness);
        }
        self.started += 1;
        let expires = host.cx.now.after(request.timeout);
        self.checks.push(LocalCheck { id: self.started, slot, request, requester, expires, stage: Stage::Applying });
        self.limit_apply(host, slot);
        Ok(())
    }

    pub(super) fn take_progress(&mut self, host: &mut Host, Progress { id, group, stage }: Progress) {
        let Some(check) = self.checks.iter_mut().find(|check| check.id == id) else {
            return host.cx.jobs.discard(group, stage);
        };
        check.stage = stage.unwrap_or_else(|failed| check.fail_replica(host, failed));
    }

    /// Continues all checks. Returns the checks that have ended, with their outcomes.
    pub(super) fn advance(&mut self, host: &mut Host) -> Vec<(Requester, ChecksumRequest, ChecksumOutcome)> {
        let (mut ended, mut may_compute) = (Vec::new(), true);
        let mut unpaused = Vec::new();
        for mut check in std::mem::take(&mut self.checks) {
            let was_applying = matches!(check.stage, Stage::Applying);
            check.advance(host, &mut may_compute);
            if was_applying && !matches!(check.stage, Stage::Applying) {
                unpaused.push(check.slot);
            }
            match check.stage {
                Stage::Done(outcome) => ended.push((check.requester, check.request, outcome)),
                _ => self.checks.push(check),
            }
        }
        unpaused.into_iter().for_each(|slot| self.limit_apply(host, slot));
        ended
    }

    /// Stops a replica from applying beyond the lowest index that a check waits for.
    fn limit_apply(&self, host: &mut Host, slot: Slot) {
        let waiting = self.checks.iter().filter(|check| check.slot == slot && matches!(check.stage, Stage::Applying));
        let limit = waiting.map(|check| check.request.index).min();
        host.groups[slot].raft.limit_apply(limit);
        if host.groups[slot].runs() {
            host.poll_again(slot);
        }
    }
}

impl LocalCheck {
    /// Only one step per turn runs on the core itself. `may_compute` is true while that step is still available.
    fn advance(&mut self, host: &mut Host, may_compute: &mut bool) {
        let (group, is_engine) = (self.request.group, host.groups[self.slot].engine.is_some());
        let abandoned = if find(host, &self.request) != Some(self.slot) {
            Some(ChecksumOutcome::Unavailable)
        } else {
            (self.expires <= host.cx.now).then_some(ChecksumOutcome::TimedOut)
        };
        let applied = host.groups[self.slot].raft.applied();
        self.stage = match (std::mem::replace(&mut self.stage, Stage::InJob), abandoned) {
            (Stage::Computing(checksum), Some(outcome)) if host.cx.has_engines() => {
                host.cx.jobs.discard(group, checksum);
                Stage::Done(outcome)
            }
            (_, Some(outcome)) => Stage::Done(outcome),
            // The replica has installed a snapshot, or the request was late.
            (Stage::Applying, None) if applied > self.request.index => Stage::Done(ChecksumOutcome::Unavailable),
            (Stage::Applying, None) if applied == self.request.index => self.take_view(host),
            (Stage::Computing(checksum), None) if is_engine => self.in_job(host, move || Ok(step(group, checksum))),
            (Stage::Computing(checksum), None) if std::mem::take(may_compute) => step(group, checksum),
            (stage, None) => stage,
        };
    }

    /// An engine's job runs after the jobs that apply the entries up to the index, and before those for later entries.
    fn take_view(&self, host: &mut Host) -> Stage {
        let computing = |checksum: Option<Checksum>| match checksum {
            Some(checksum) => Stage::Computing(Contained::new(Box::new(checksum))),
            None => Stage::Done(ChecksumOutcome::NotOffered),
        };
        let held = &mut host.groups[self.slot];
        match held.engine.as_ref().map(|engine| engine.cell.clone()) {
            Some(cell) => self.in_job(host, move || cell.call(|engine| contain(|| engine.checksum())).map(computing)),
            None => held.checksum().map_or_else(|failed| self.fail_replica(host, failed), computing),
        }
    }

    fn in_job(&self, host: &Host, work: impl FnOnce() -> Result<Stage, MachineFailed> + Send + 'static) -> Stage {
        let (id, group) = (self.id, self.request.group);
        host.cx.jobs.give(Lane::of(group), move || Outcome::Checksum(Progress { id, group, stage: work() }));
        Stage::InJob
    }

    fn fail_replica(&self, host: &mut Host, failed: MachineFailed) -> Stage {
        if find(host, &self.request) == Some(self.slot) {
            host.fail_replica(self.slot, failed);
        }
        Stage::Done(ChecksumOutcome::Unavailable)
    }
}

/// The slot of the replica that a request is for, if the replica runs.
fn find(host: &Host, request: &ChecksumRequest) -> Option<Slot> {
    host.available(request.group).ok().filter(|&slot| host.groups[slot].raft.replica() == request.replica)
}
