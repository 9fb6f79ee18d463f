//! A replica's side of the consistency check: it stops applying at the requested index, takes a view of its state machine,
//! and computes the checksum in steps while it applies again.

use super::CheckView;
use crate::consistency::{Checksum, ChecksumOutcome};
use crate::core::context::Context;
use crate::core::group::ReplicaTable;
use crate::core::ids::{CoreId, Row};
use crate::core::jobs::{Lane, Outcome};
use crate::core::machine::checksum::{Progress, Stage, step};
use crate::core::machine::{Contained, MachineFailed, contain};
use crate::core::operations::failure::fail_replica;
use crate::wire::ChecksumRequest;
use raftyard_raft::{Instant, NodeId};

/// Maximum number of checksums that a core waits for or computes at a time.
const LOCAL_CHECKS_MAX: usize = 1024;

/// The core that waits for a checksum.
#[derive(Clone, Copy, Debug)]
pub(super) enum CheckRequester {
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
    row: Row,
    request: ChecksumRequest,
    requester: CheckRequester,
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
        view: &mut CheckView<'_>,
        request: ChecksumRequest,
        requester: CheckRequester,
    ) -> Result<(), ChecksumOutcome> {
        let key = |request: &ChecksumRequest| (request.token, request.group, request.replica);
        if self.checks.iter().any(|check| key(&check.request) == key(&request)) {
            // The request has arrived over both connections.
            return Ok(());
        }
        let row = find(view.cx, view.replicas, &request).filter(|_| self.checks.len() < LOCAL_CHECKS_MAX);
        let row = row.ok_or(ChecksumOutcome::Unavailable)?;
        if view.replicas[row].is_witness() {
            return Err(ChecksumOutcome::Witness);
        }
        self.started += 1;
        let expires = view.cx.now.after(request.timeout);
        self.checks.push(LocalCheck { id: self.started, row, request, requester, expires, stage: Stage::Applying });
        self.limit_apply(view, row);
        Ok(())
    }

    pub(super) fn take_progress(&mut self, view: &mut CheckView<'_>, Progress { id, group, stage }: Progress) {
        let Some(check) = self.checks.iter_mut().find(|check| check.id == id) else {
            return view.cx.jobs.discard(group, stage);
        };
        check.stage = stage.unwrap_or_else(|failed| check.fail_replica(view, failed));
    }

    /// Continues all checks. Returns the checks that have ended, with their outcomes.
    pub(super) fn advance(
        &mut self,
        view: &mut CheckView<'_>,
    ) -> Vec<(CheckRequester, ChecksumRequest, ChecksumOutcome)> {
        let (mut ended, mut may_compute) = (Vec::new(), true);
        let mut unpaused = Vec::new();
        for mut check in std::mem::take(&mut self.checks) {
            let was_applying = matches!(check.stage, Stage::Applying);
            check.advance(view, &mut may_compute);
            if was_applying && !matches!(check.stage, Stage::Applying) {
                unpaused.push(check.row);
            }
            match check.stage {
                Stage::Done(outcome) => ended.push((check.requester, check.request, outcome)),
                _ => self.checks.push(check),
            }
        }
        unpaused.into_iter().for_each(|row| self.limit_apply(view, row));
        ended
    }

    /// Stops a replica from applying beyond the lowest index that a check waits for.
    fn limit_apply(&self, view: &mut CheckView<'_>, row: Row) {
        let waiting = self.checks.iter().filter(|check| check.row == row && matches!(check.stage, Stage::Applying));
        let limit = waiting.map(|check| check.request.index).min();
        view.replicas[row].raft.limit_apply(limit);
        if view.replicas[row].runs() {
            view.replicas.poll_again(view.cx, &view.links, row);
        }
    }
}

impl LocalCheck {
    /// Only one step per turn runs on the core itself. `may_compute` is true while that step is still available.
    fn advance(&mut self, view: &mut CheckView<'_>, may_compute: &mut bool) {
        let (group, is_engine) = (self.request.group, view.replicas[self.row].has_engine());
        let abandoned = if find(view.cx, view.replicas, &self.request) != Some(self.row) {
            Some(ChecksumOutcome::Unavailable)
        } else {
            (self.expires <= view.cx.now).then_some(ChecksumOutcome::TimedOut)
        };
        let applied = view.replicas[self.row].raft.applied();
        self.stage = match (std::mem::replace(&mut self.stage, Stage::InJob), abandoned) {
            (Stage::Computing(checksum), Some(outcome)) if view.cx.has_engines() => {
                view.cx.jobs.discard(group, checksum);
                Stage::Done(outcome)
            }
            (_, Some(outcome)) => Stage::Done(outcome),
            // The replica has installed a snapshot, or the request was late.
            (Stage::Applying, None) if applied > self.request.index => Stage::Done(ChecksumOutcome::Unavailable),
            (Stage::Applying, None) if applied == self.request.index => self.take_view(view),
            (Stage::Computing(checksum), None) if is_engine => self.in_job(view.cx, move || Ok(step(group, checksum))),
            (Stage::Computing(checksum), None) if std::mem::take(may_compute) => step(group, checksum),
            (stage, None) => stage,
        };
    }

    /// An engine's job runs after the jobs that apply the entries up to the index, and before those for later entries.
    fn take_view(&self, view: &mut CheckView<'_>) -> Stage {
        let computing = |checksum: Option<Checksum>| match checksum {
            Some(checksum) => Stage::Computing(Contained::new(Box::new(checksum))),
            None => Stage::Done(ChecksumOutcome::NotOffered),
        };
        let replica = &mut view.replicas[self.row];
        match replica.engine().map(|engine| engine.cell.clone()) {
            Some(cell) => {
                self.in_job(view.cx, move || cell.call(|engine| contain(|| engine.checksum())).map(computing))
            }
            None => replica.checksum().map_or_else(|failed| self.fail_replica(view, failed), computing),
        }
    }

    fn in_job(&self, cx: &Context, work: impl FnOnce() -> Result<Stage, MachineFailed> + Send + 'static) -> Stage {
        let (id, group) = (self.id, self.request.group);
        cx.jobs.give(Lane::of(group), move || Outcome::Checksum(Progress { id, group, stage: work() }));
        Stage::InJob
    }

    fn fail_replica(&self, view: &mut CheckView<'_>, failed: MachineFailed) -> Stage {
        if find(view.cx, view.replicas, &self.request) == Some(self.row) {
            fail_replica(view.cx, view.replicas, &mut view.links, self.row, failed);
        }
        Stage::Done(ChecksumOutcome::Unavailable)
    }
}

/// The row of the replica that a request is for, if the replica runs.
fn find(cx: &Context, replicas: &ReplicaTable, request: &ChecksumRequest) -> Option<Row> {
    replicas.available(cx, request.group).ok().filter(|&row| replicas[row].raft.replica() == request.replica)
}
