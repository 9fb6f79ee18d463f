//! The threads of a node that are in the middle of a job. This module decides how long each call of a store takes, and counts
//! the calls that overlap.

use crate::node::SimNode;
use crate::node::fibers::{Fate, Fiber, Point};
use crate::node::jobs::Assignment;
use crate::world::{Event, World};
use raftyard_runtime::core::jobs::Done;
use std::collections::BTreeMap;
use std::time::Duration;

/// The node crashes during one in this many pauses that are longer than [`CRASH_PAUSE_MIN`].
const PAUSES_PER_CRASH: u64 = 200;
const CRASH_PAUSE_MIN: Duration = Duration::from_millis(1);

/// The suspended threads of a process, by their numbers.
#[derive(Default)]
pub(crate) struct Threads {
    suspended: BTreeMap<u64, Thread>,
    started: u64,
    /// How long each step of a write takes, if the store is slow or hung.
    pub(crate) write_time: Option<Duration>,
}

struct Thread {
    fiber: Fiber<Vec<Done>>,
    assignment: Assignment,
}

impl Threads {
    pub(super) fn has_batch_of(&self, core: usize) -> bool {
        self.suspended.values().any(|thread| thread.assignment.batch_of == Some(core))
    }

    /// The threads that have paused inside a store.
    fn paused(&self) -> impl Iterator<Item = (u64, Point)> {
        self.suspended.iter().filter_map(|(number, thread)| Some((*number, thread.fiber.point()?)))
    }

    /// A thread that has waited for a lock, and can try again.
    fn unblocked(&self) -> Option<u64> {
        let is_unblocked = |fiber: &Fiber<_>| fiber.point().is_none() && !fiber.is_blocked();
        self.suspended.iter().find(|(_, thread)| is_unblocked(&thread.fiber)).map(|(number, _)| *number)
    }
}

impl Drop for Threads {
    /// Every further call of the store fails, so the threads finish without changing its data.
    fn drop(&mut self) {
        let can_run = |fiber: &&mut Fiber<_>| !fiber.is_done() && !fiber.is_blocked();
        while let Some(fiber) = self.suspended.values_mut().map(|thread| &mut thread.fiber).find(can_run) {
            fiber.resume(Fate::Killed);
        }
    }
}

impl World {
    /// Runs work that a node's cluster has handed to a blocking thread.
    pub(crate) fn start_blocking_work(&mut self, node: usize, work: Box<dyn FnOnce() + Send>) -> Result<(), String> {
        self.start_thread(node, Assignment::default(), || {
            work();
            Vec::new()
        })
    }

    pub(super) fn start_thread(
        &mut self,
        node: usize,
        assignment: Assignment,
        work: impl FnOnce() -> Vec<Done> + 'static,
    ) -> Result<(), String> {
        let threads = &mut self.nodes[node].jobs.threads;
        threads.started += 1;
        let number = threads.started;
        self.run_thread(node, number, Thread { fiber: Fiber::new(work), assignment })?;
        self.run_unblocked_threads(node)
    }

    /// Ends the pause of a thread, unless it has continued earlier.
    pub(crate) fn resume_thread(&mut self, node: usize, number: u64) -> Result<(), String> {
        let suspended = &mut self.nodes[node].jobs.threads.suspended;
        if suspended.get(&number).is_some_and(|thread| thread.fiber.point().is_some())
            && let Some(thread) = suspended.remove(&number)
        {
            self.run_thread(node, number, thread)?;
        }
        self.run_unblocked_threads(node)
    }

    /// Lets the writes of a slow or hung store continue.
    pub(crate) fn end_slow_writes(&mut self, node: usize) {
        let SimNode { incarnation, jobs, .. } = &mut self.nodes[node];
        let (incarnation, was_slow) = (*incarnation, jobs.threads.write_time.take().is_some());
        let paused: Vec<u64> = jobs.threads.paused().filter(|_| was_slow).map(|(number, _)| number).collect();
        paused.into_iter().for_each(|thread| {
            self.after(Duration::from_micros(10), Event::ResumeThread { node, incarnation, thread })
        });
    }

    /// Counts the calls that a crash of the node is about to interrupt.
    pub(crate) fn record_interrupted_calls(&mut self, node: usize) {
        for (_, point) in self.nodes[node].jobs.threads.paused() {
            self.coverage.record(match point {
                Point::InBatch | Point::Committed | Point::Restructured | Point::InSnapshot => "crash during a write",
                Point::InSync => "crash during a sync",
                Point::BeforeView | Point::AfterView => "crash during a read",
                Point::Working => continue,
            });
        }
    }

    fn run_unblocked_threads(&mut self, node: usize) -> Result<(), String> {
        while let Some(number) = self.nodes[node].jobs.threads.unblocked() {
            let thread = self.nodes[node].jobs.threads.suspended.remove(&number).expect("the thread was just found");
            self.run_thread(node, number, thread)?;
        }
        let threads = &self.nodes[node].jobs.threads;
        if !threads.suspended.is_empty() && threads.paused().next().is_none() {
            return Err(format!("node {}: its threads are in a deadlock", node + 1));
        }
        Ok(())
    }

    /// Runs a thread until it finishes, waits for a lock, or pauses for some time.
    fn run_thread(&mut self, node: usize, number: u64, mut thread: Thread) -> Result<(), String> {
        let applied_bytes =
            |world: &World| world.shape.capacity.engine.map_or(0, |_| world.nodes[node].machines.lock().applied_bytes);
        let applied_before = applied_bytes(self);
        let results = loop {
            let results = thread.fiber.resume(Fate::Alive);
            if results.is_some() || self.suspends(node, number, &thread.fiber) {
                break results;
            }
        };
        let Some(results) = results else {
            self.nodes[node].jobs.threads.suspended.insert(number, thread);
            return self.check_store(node);
        };
        self.check_store(node)?;
        self.finish_assignment(node, thread.assignment, results, applied_bytes(self) - applied_before)
    }

    /// Decides whether a thread stays suspended, and schedules the end of its pause.
    fn suspends(&mut self, node: usize, thread: u64, fiber: &Fiber<Vec<Done>>) -> bool {
        let Some(point) = fiber.point() else {
            self.coverage.record("job waited for a lock");
            return true;
        };
        self.record_overlaps(node, point);

        // The checks after a storm have deadlines that assume fast stores.
        let work_time = fiber.work_time().filter(|_| self.in_storm || self.shape.scripted);
        let Some(delay) = work_time.or_else(|| self.choose_pause(node, point)) else { return false };
        if self.in_storm && delay > CRASH_PAUSE_MIN && self.rng.one_in(PAUSES_PER_CRASH) {
            self.after(delay / 2, Event::QuickRestart { node });
        }
        let SimNode { incarnation, jobs, .. } = &mut self.nodes[node];
        if self.in_storm {
            jobs.slow_until = jobs.slow_until.max(self.now.after(delay));
        }
        let event = Event::ResumeThread { node, incarnation: *incarnation, thread };
        self.after(delay, event);
        true
    }

    /// Returns how long a store stays at a point, or `None` if it continues at once.
    fn choose_pause(&mut self, node: usize, point: Point) -> Option<Duration> {
        if let (Some(time), Point::InBatch) = (self.nodes[node].jobs.threads.write_time, point) {
            return Some(time);
        }
        let is_read = |point| matches!(point, Point::BeforeView | Point::AfterView);
        let reads = self.nodes[node].jobs.threads.paused().filter(|(_, point)| is_read(*point));
        let reads: Vec<u64> = reads.filter(|_| point == Point::Restructured).map(|(number, _)| number).collect();
        if !reads.is_empty() && self.rng.chance(50) {
            // The reads continue while the store has the new state and the node does not know that yet.
            let incarnation = self.nodes[node].incarnation;
            for (thread, micros) in reads.into_iter().flat_map(|thread| [(thread, 10), (thread, 20)]) {
                self.after(Duration::from_micros(micros), Event::ResumeThread { node, incarnation, thread });
            }
            return Some(Duration::from_micros(30));
        }
        let longest = match (point, self.rng.below(1_000)) {
            (_, draw) if !self.in_storm => (draw < 100).then_some(100)?,
            (Point::BeforeView, 0..5) => 4_000_000,
            (Point::BeforeView, 5..300) | (Point::AfterView, 0..50) | (Point::InSync, 0..100) => 200_000,
            (Point::InSync, _) => 5_000,
            _ if !self.rng.chance(self.shape.store_pause_percent) => return None,
            // The load is light, so a call must be long to meet another.
            (_, 0..3) => 400_000,
            (_, 3..150) => 50_000,
            _ => 500,
        };
        Some(self.rng.micros(1, longest))
    }

    /// Counts the calls that are in progress when another call of the same store reaches `point`.
    fn record_overlaps(&mut self, node: usize, point: Point) {
        use Point::{AfterView, BeforeView, Committed, InBatch, InSnapshot, InSync, Restructured};
        for (_, other) in self.nodes[node].jobs.threads.paused() {
            self.coverage.record(match (point, other) {
                (Committed, InBatch) => "commit during another batch",
                (Committed | Restructured, InSync) => "commit during a sync",
                (InSync, InBatch | Committed) => "sync during a batch",
                (Committed, InSnapshot) | (InSnapshot, InBatch) => "commit during a snapshot",
                (Committed, BeforeView | AfterView) => "commit during a read",
                (Restructured, BeforeView | AfterView) => "restructuring during a read",
                (AfterView, InBatch | Committed | Restructured) => "read during a batch",
                _ => continue,
            });
        }
    }
}
