//! Dispatches the results of jobs.

use super::Core;
use crate::core::jobs::{Done, Finished, Outcome};
use crate::core::machine::MachineFailed;
use crate::core::machine::query::QueryWork;
use raftyard_raft::Instant;
use std::collections::VecDeque;

impl Core {
    /// Handles the results of several jobs, in order. This is faster than passing each of them as a `Request::Done`.
    pub fn handle_results(&mut self, now: Instant, results: &mut VecDeque<Done>) {
        self.host.cx.now = now;
        let proposals = self.host.replicas.proposals;

        while !results.is_empty() {
            let count = results.len().min(Self::PREFETCH_MAX);
            results.iter().skip(count).take(count).for_each(Done::prefetch);
            results.iter().take(count).for_each(Done::prefetch_parts);
            let works = results.iter().take(count).filter_map(Done::work);
            self.host.replicas.prefetch_for_results(works.map(|work| work.row));
            for done in results.drain(..count) {
                self.handle_done(done);
                if !self.host.replicas.failed.is_empty() {
                    self.clean_up_failed();
                }
            }
        }
        self.admission.handle_results(&mut self.host.cx, &self.host.replicas, proposals);
    }

    pub(super) fn handle_single_result(&mut self, done: Done) {
        let proposals = self.host.replicas.proposals;
        self.handle_done(done);
        self.admission.handle_results(&mut self.host.cx, &self.host.replicas, proposals);
    }

    #[inline]
    fn handle_done(&mut self, Done(finished): Done) {
        self.host.cx.jobs.note_done();
        let mut work = match finished {
            Finished::Work(work) => work,
            Finished::Read(work) => return self.handle_read_result(work),
            Finished::Other(outcome) => return self.handle_outcome(*outcome),
        };
        if !work.cell.as_ref().is_some_and(|cell| self.host.replicas.expects_result_from(work.row, cell)) {
            self.host.cx.jobs.discard_other_work(&mut work);
        } else if let Some(failed) = work.failure.take() {
            self.fail_engine(work.row, *failed);
        } else {
            self.host.handle_engine_result(work);
        }
    }

    #[inline(never)]
    fn handle_read_result(&mut self, mut work: Box<QueryWork>) {
        self.host.replicas[work.row].handle_read_result(&work.claim, work.data.take(), &mut self.host.cx.outputs);
        self.host.replicas.count_waiting(work.row);
        self.host.cx.jobs.finish_read(work);
    }

    #[inline(never)]
    fn handle_outcome(&mut self, outcome: Outcome) {
        match outcome {
            Outcome::Installed { row, engine, result } => {
                if self.host.replicas.expects_result_from(row, &engine)
                    && self.snapshots.engine_installed(&mut self.host.snapshot_view(), row, result)
                {
                    self.host.readers.note_applied(&self.host.replicas, row);
                }
            }
            Outcome::Opened { id, group, result } => self.handle_engine_opened(id, *group, result),
            Outcome::Destroyed { id, row, result } => {
                if let Err(MachineFailed { reason, .. }) = result {
                    let group = self.host.replicas[row].raft.group();
                    tracing::warn!(%group, %reason, "the removed group's engine may not have deleted all of its data");
                }
                self.lifecycle.engine_destroyed(id, row);
            }
            Outcome::Checksum(progress) => self.checks.take_progress(&mut self.host.check_view(), progress),
            Outcome::Woken => {}
        }
    }
}
