//! The threads on which engines run. Each job takes a random time, and the jobs of a lane run in order.

use crate::world::{Event, World};
use raftyard_raft::Instant;
use raftyard_runtime::core::jobs::{Done, Job, Lane};
use raftyard_runtime::request::Request;
use raftyard_testkit::Rng;
use std::collections::{BTreeMap, VecDeque};

/// The jobs of a node's cores, by lane, each with the core that submitted it.
#[derive(Default)]
pub(crate) struct Jobs {
    lanes: BTreeMap<Lane, VecDeque<(usize, Job)>>,
    /// The results of the jobs that have run but are not due yet, because they ran in another lane's batch or their engine is slow.
    ran_early: BTreeMap<Lane, (usize, Done)>,
    /// While the engines are stalled: the lanes whose next job is overdue.
    stalled: Option<Vec<Lane>>,
    /// When the last of the slow jobs completes. A job that starts late in the storm may outlast the aftermath.
    pub(crate) slow_until: Instant,
}

impl Jobs {
    pub(crate) fn is_busy(&self) -> bool {
        !self.lanes.is_empty()
    }

    /// Handles the exit of the process. A running job may still complete, but its result is dropped.
    pub(crate) fn abandon(&mut self, rng: &mut Rng) {
        for (_, mut lane) in std::mem::take(self).lanes {
            if rng.chance(50)
                && let Some((_, job)) = lane.pop_front()
            {
                drop(job.run());
            }
        }
    }
}

impl World {
    /// Queues a job that a core has submitted.
    pub(crate) fn queue_job(&mut self, node: usize, core: usize, job: Job) {
        let lane = job.lane();
        let is_idle = !self.nodes[node].jobs.lanes.contains_key(&lane);
        self.nodes[node].jobs.lanes.entry(lane).or_default().push_back((core, job));
        if is_idle {
            self.start_job(node, lane);
        }
    }

    /// No engine of the node finishes a job until [`resume_engines`](World::resume_engines) or the node's next start.
    pub(crate) fn stall_engines(&mut self, node: usize) {
        self.log(|_| format!("the engines of node {} stall", node + 1));
        self.nodes[node].jobs.stalled.get_or_insert_default();
    }

    pub(crate) fn resume_engines(&mut self, node: usize) {
        for lane in self.nodes[node].jobs.stalled.take().unwrap_or_default() {
            self.start_job(node, lane);
        }
    }

    fn start_job(&mut self, node: usize, lane: Lane) {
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

    pub(crate) fn run_job(&mut self, node: usize, lane: Lane) -> Result<(), String> {
        if let Some(overdue) = &mut self.nodes[node].jobs.stalled {
            self.coverage.record("engine stalled");
            overdue.push(lane);
            return Ok(());
        }
        let Jobs { lanes, ran_early, .. } = &mut self.nodes[node].jobs;
        if let Some((core, done)) = ran_early.remove(&lane) {
            self.finish_job(node, lane, core, done);
            return Ok(());
        }
        let (core, job) =
            lanes.get_mut(&lane).and_then(VecDeque::pop_front).expect("a job stays queued until it has run");
        let applied_before = self.nodes[node].machines.lock().applied_bytes;
        let done = if job.batch_bytes().is_some() { self.run_batch(node, lane, job) } else { job.run() };
        let applied_bytes = self.nodes[node].machines.lock().applied_bytes - applied_before;
        if let Some(rate) = self.shape.capacity.engine.filter(|_| applied_bytes > 0) {
            self.nodes[node].jobs.ran_early.insert(lane, (core, done));
            let incarnation = self.nodes[node].incarnation;
            self.after(rate.time_for(applied_bytes), Event::Job { node, incarnation, lane });
        } else {
            self.finish_job(node, lane, core, done);
        }
        if self.shape.cluster.is_some() { self.check_store(node) } else { Ok(()) }
    }

    /// Runs a store's job together with some of the jobs that other lanes have ready. Their results arrive when they are due.
    fn run_batch(&mut self, node: usize, lane: Lane, job: Job) -> Done {
        let (Jobs { lanes, ran_early, .. }, mut others, mut batch) =
            (&mut self.nodes[node].jobs, Vec::new(), Vec::new());
        for (other, waiting) in lanes.iter_mut().filter(|(other, _)| **other != lane && !ran_early.contains_key(other))
        {
            if let Some((core, job)) =
                waiting.pop_front_if(|(_, job)| job.batch_bytes().is_some() && self.rng.chance(30))
            {
                self.coverage.record("batch of several groups");
                others.push((*other, core));
                batch.push(job);
            }
        }
        batch.push(job);
        let mut results = Job::run_batch(batch);
        let own = results.pop().expect("each job has a result");
        ran_early.extend(others.into_iter().zip(results).map(|((other, core), done)| (other, (core, done))));
        own
    }

    fn finish_job(&mut self, node: usize, lane: Lane, core: usize, done: Done) {
        let lanes = &mut self.nodes[node].jobs.lanes;
        let more = !lanes[&lane].is_empty();
        if !more {
            lanes.remove(&lane);
        }
        if let Some(cores) = &self.nodes[node].core {
            cores.post(core, Request::Done(done));
        }
        self.turn_soon(node);
        if more {
            self.start_job(node, lane);
        }
    }
}
