//! The threads on which engines run. Each job takes a random time, and the jobs of a lane run in order.

use crate::world::{Event, World};
use raftyard_raft::Instant;
use raftyard_runtime::core::jobs::{Job, Lane};
use raftyard_runtime::request::Request;
use raftyard_testkit::Rng;
use std::collections::{BTreeMap, VecDeque};

/// The jobs of a node's cores, by lane, each with the core that submitted it.
#[derive(Default)]
pub(crate) struct Jobs {
    lanes: BTreeMap<Lane, VecDeque<(usize, Job)>>,
    /// While the engines are stalled: the lanes whose next job is overdue.
    stalled: Option<Vec<Lane>>,
    /// When the last of the slow jobs completes. A job that starts late in the storm may outlast the aftermath.
    pub(crate) slow_until: Instant,
}

impl Jobs {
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
        let waiting = self.nodes[node].jobs.lanes.entry(lane).or_default();
        waiting.push_back((core, job));
        if waiting.len() == 1 {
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
        let slow = self.in_storm && self.rng.chance(3);
        let delay = if slow { self.rng.micros(10_000, 3_000_000) } else { self.rng.micros(1, 500) };
        if slow {
            self.coverage.record("slow engine job");
            let jobs = &mut self.nodes[node].jobs;
            jobs.slow_until = jobs.slow_until.max(self.now.after(delay));
        }
        let incarnation = self.nodes[node].incarnation;
        self.after(delay, Event::Job { node, incarnation, lane });
    }

    pub(crate) fn run_job(&mut self, node: usize, lane: Lane) {
        if let Some(overdue) = &mut self.nodes[node].jobs.stalled {
            self.coverage.record("engine stalled");
            return overdue.push(lane);
        }
        let jobs = &mut self.nodes[node].jobs.lanes;
        let waiting = jobs.get_mut(&lane).expect("a job stays queued until it has run");
        let (core, job) = waiting.pop_front().expect("a job stays queued until it has run");
        let done = job.run();
        let more = !waiting.is_empty();
        if !more {
            jobs.remove(&lane);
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
