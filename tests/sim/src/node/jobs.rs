//! The queues of the threads on which engines run. Each job waits for a random time, and the jobs of a lane run in order.
//!
//! As in a real node, each core has one batch of a store's jobs in progress at a time, and its next batch grows meanwhile.

use crate::node::threads::Threads;
use crate::world::{Event, World};
use raftyard_raft::Instant;
use raftyard_runtime::core::jobs::{Done, Job, Lane};
use raftyard_runtime::request::{Answer, Request};
use raftyard_testkit::Rng;
use std::collections::{BTreeMap, VecDeque};

/// The unfinished jobs of a node's cores.
#[derive(Default)]
pub(crate) struct Jobs {
    lanes: BTreeMap<Lane, LaneJobs>,
    pub(crate) threads: Threads,
    /// While the engines are stalled: the lanes whose next job is overdue.
    stalled: Option<Vec<Lane>>,
    /// When the last of the slow jobs completes. A job that starts late in the storm may outlast the aftermath.
    pub(crate) slow_until: Instant,
}

#[derive(Default)]
struct LaneJobs {
    /// The jobs that have not started, each with the core that submitted it.
    waiting: VecDeque<(usize, Job)>,
    phase: Phase,
}

/// The progress of a lane's first job.
#[derive(Default)]
enum Phase {
    /// The job starts when it is due.
    #[default]
    Waiting,
    /// The job is due, and waits for the end of its core's current batch.
    Queued,
    /// The job is not due yet, but it runs in another lane's batch.
    RunningEarly,
    Running,
    /// The result arrives when it is due. The job ran in another lane's batch, or its engine is slow.
    Finished(usize, Done),
}

/// The jobs that one thread runs together, each as its lane and the core that submitted it.
#[derive(Default)]
pub(super) struct Assignment {
    pub(super) jobs: Vec<(Lane, usize)>,
    /// The core whose batch this is, if the jobs are a store's batch.
    pub(super) batch_of: Option<usize>,
}

impl Jobs {
    pub(crate) fn is_busy(&self) -> bool {
        !self.lanes.is_empty()
    }

    /// Handles the exit of the process. The paused calls of a store end where they are. Another job may still complete, but its
    /// result is dropped.
    pub(crate) fn abandon(&mut self, rng: &mut Rng) {
        let Jobs { lanes, threads, .. } = std::mem::take(self);
        drop(threads);
        for (_, LaneJobs { mut waiting, phase }) in lanes {
            if !matches!(phase, Phase::Running | Phase::RunningEarly)
                && rng.chance(50)
                && let Some((_, job)) = waiting.pop_front()
            {
                drop(job.run());
            }
        }
    }

    fn lane(&mut self, lane: Lane) -> &mut LaneJobs {
        self.lanes.get_mut(&lane).expect("a lane exists until its last job has finished")
    }
}

impl World {
    /// Queues a job that a core has submitted.
    pub(crate) fn queue_job(&mut self, node: usize, core: usize, job: Job) {
        let lane = job.lane();
        let is_idle = !self.nodes[node].jobs.lanes.contains_key(&lane);
        self.nodes[node].jobs.lanes.entry(lane).or_default().waiting.push_back((core, job));
        if is_idle {
            self.schedule_job(node, lane);
        }
    }

    /// No engine of the node starts a job until [`resume_engines`](World::resume_engines) or the node's next start.
    pub(crate) fn stall_engines(&mut self, node: usize) {
        self.log(|_| format!("the engines of node {} stall", node + 1));
        self.nodes[node].jobs.stalled.get_or_insert_default();
    }

    pub(crate) fn resume_engines(&mut self, node: usize) {
        for lane in self.nodes[node].jobs.stalled.take().unwrap_or_default() {
            self.schedule_job(node, lane);
        }
    }

    fn schedule_job(&mut self, node: usize, lane: Lane) {
        let slow =
            self.in_storm && if self.shape.cluster.is_some() { self.rng.one_in(300) } else { self.rng.chance(3) };
        let delay = if slow { self.rng.micros(10_000, 3_000_000) } else { self.rng.micros(1, 500) };
        if slow {
            self.coverage.record("slow engine job");
            let jobs = &mut self.nodes[node].jobs;
            jobs.slow_until = jobs.slow_until.max(self.now.after(delay));
        }
        let incarnation = self.nodes[node].incarnation;
        self.after(delay, Event::Job { node, incarnation, lane });
    }

    /// Handles a lane whose first job is due.
    pub(crate) fn run_job(&mut self, node: usize, lane: Lane) -> Result<(), String> {
        let jobs = &mut self.nodes[node].jobs;
        if let Some(overdue) = &mut jobs.stalled {
            self.coverage.record("engine stalled");
            overdue.push(lane);
            return Ok(());
        }
        let own = jobs.lane(lane);
        match std::mem::replace(&mut own.phase, Phase::Running) {
            Phase::Finished(core, done) => self.finish_job(node, lane, core, done),
            Phase::Waiting => match own.waiting.pop_front_if(|(_, job)| job.batch_bytes().is_none()) {
                Some((core, job)) => {
                    let assignment = Assignment { jobs: vec![(lane, core)], batch_of: None };
                    self.start_thread(node, assignment, || {
                        let mut done = job.run();
                        done.take_read_answer().into_iter().for_each(Answer::deliver);
                        vec![done]
                    })?;
                }
                None => {
                    own.phase = Phase::Queued;
                    let core = own.waiting[0].0;
                    self.start_batch(node, core)?;
                }
            },
            Phase::RunningEarly => {}
            Phase::Queued | Phase::Running => unreachable!("a job is due only once"),
        }
        Ok(())
    }

    /// Starts a core's next batch, unless it has one in progress. The batch also takes some of the jobs that are not due yet.
    fn start_batch(&mut self, node: usize, core: usize) -> Result<(), String> {
        let Jobs { lanes, threads, .. } = &mut self.nodes[node].jobs;
        let is_queued = |lane: &LaneJobs| matches!(lane.phase, Phase::Queued) && lane.waiting[0].0 == core;
        if threads.has_batch_of(core) || !lanes.values().any(is_queued) {
            return Ok(());
        }
        let (mut jobs, mut batch) = (Vec::new(), Vec::new());
        for (lane, own) in lanes {
            let is_ready = matches!(own.phase, Phase::Waiting) && own.waiting[0].1.batch_bytes().is_some();
            own.phase = match is_queued(own) {
                true => Phase::Running,
                false if is_ready && self.rng.chance(30) => Phase::RunningEarly,
                false => continue,
            };
            let (submitter, job) = own.waiting.pop_front().expect("the lane has a job");
            jobs.push((*lane, submitter));
            batch.push(job);
        }
        if batch.len() > 1 {
            self.coverage.record("batch of several groups");
        }
        self.start_thread(node, Assignment { jobs, batch_of: Some(core) }, || Job::run_batch(batch))
    }

    /// Handles the results of a thread that has applied `applied_bytes` of commands.
    pub(super) fn finish_assignment(
        &mut self,
        node: usize,
        Assignment { jobs, batch_of }: Assignment,
        results: Vec<Done>,
        applied_bytes: u64,
    ) -> Result<(), String> {
        let incarnation = self.nodes[node].incarnation;
        for ((lane, core), done) in jobs.into_iter().zip(results) {
            let phase = &mut self.nodes[node].jobs.lane(lane).phase;
            if matches!(phase, Phase::RunningEarly) {
                *phase = Phase::Finished(core, done);
            } else if let Some(rate) = self.shape.capacity.engine.filter(|_| applied_bytes > 0) {
                *phase = Phase::Finished(core, done);
                self.after(rate.time_for(applied_bytes), Event::Job { node, incarnation, lane });
            } else {
                self.finish_job(node, lane, core, done);
            }
        }
        batch_of.map_or(Ok(()), |core| self.start_batch(node, core))
    }

    fn finish_job(&mut self, node: usize, lane: Lane, core: usize, mut done: Done) {
        if let Some(cores) = &self.nodes[node].core {
            let answer = done.take_proposal_answer();
            cores.post(core, Request::Done(done));

            if let Some(answer) = answer {
                self.coverage.record("proposal answered by its job");
                answer.deliver();
            }
        }
        self.turn_soon(node);
        let jobs = &mut self.nodes[node].jobs;
        if jobs.lane(lane).waiting.is_empty() {
            jobs.lanes.remove(&lane);
        } else {
            jobs.lane(lane).phase = Phase::Waiting;
            self.schedule_job(node, lane);
        }
    }
}
