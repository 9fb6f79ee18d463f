//! The client: one thread that sends each operation to its group's leader and records the outcome.
//!
//! In a closed loop, an operation is due when its predecessor completes, so a stalled cluster receives fewer requests.
//! In an open loop, an operation is due at its scheduled time. Its latency is measured from that time, including any
//! wait for a free slot.

use super::history::History;
use super::measurement::{Measurement, Window};
use super::schedule::{Plan, Schedule};
use super::workload::Workload;
use super::{Answer, Backend, Retry};
use crate::options::{Arrivals, BenchArgs};
use crate::random::Random;
use crate::stages::{ClientTimes, StageRecorders, Timelines};
use crate::verify::{OperationId, Outcome};
use raftyard_node::GroupId;
use raftyard_node::entries::LogIndex;
use raftyard_node::status::Trace;
use raftyard_terminal::interrupt::Interrupt;
use raftyard_terminal::progress::Progress;
use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// The back-off before an operation is retried after overload or without a known leader.
const BACK_OFF_NANOS: u64 = 1_000_000;
/// How long after its window an open loop still sends operations that were due in it.
const GRACE_NANOS: u64 = 100_000_000;
/// How long the client waits for the last replies. A node must reply within its proposal timeout, so the verification
/// reports any missing reply.
const DRAIN_NANOS_MAX: u64 = 30_000_000_000;
/// How often the client wakes for signals and the progress bar.
const REDRAW_NANOS: u64 = 100_000_000;
/// Minimum time between two wake-ups for the schedule. Waking for every operation would take a CPU away from the
/// cluster.
const PACE_NANOS_MIN: u64 = 50_000;

/// The client. It keeps its history across all load phases.
pub(crate) struct Client<B> {
    pub(crate) backend: B,
    pub(crate) history: History,
    /// A copy of `history.acknowledged` for other threads.
    pub(crate) acknowledged: Arc<AtomicU64>,
    workload: Workload,
    arrivals: Arrivals,
    /// Seeds the schedules.
    random: Random,
    timelines: Option<Timelines>,
    /// The presumed leader of each group.
    leaders: Vec<u16>,
    /// The operation in each slot. The entry is meaningless if the slot is in `free`.
    in_flight: Vec<InFlight>,
    free: Vec<usize>,
    /// The slots whose operation waits for a retry. The queue is ordered by time, because all operations back off
    /// equally long.
    waiting: VecDeque<(u64, usize)>,
}

#[derive(Clone, Copy, Default)]
struct InFlight {
    /// None for a read.
    write: Option<OperationId>,
    value_bytes: u32,
    key: u32,
    group: u32,
    due: u64,
    /// The time of the last attempt, if stages are measured.
    submitted: u64,
    /// The node of the last attempt.
    asked: u16,
}

/// One uninterrupted phase of load.
struct LoadPhase<'a> {
    window: Window<'a>,
    /// None in a closed loop.
    schedule: Option<Schedule>,
    /// When the schedule may wake the client again.
    paced_until: u64,
    /// The time at which the client stops sending.
    cutoff: u64,
}

impl LoadPhase<'_> {
    fn note_unfinished(&mut self, due: u64, now: u64) {
        match self.schedule {
            Some(_) => self.window.note_unfinished(due, now),
            None => self.window.note_omitted(due, now),
        }
    }
}

impl<B: Backend> Client<B> {
    /// Creates a client that sends each group's first request to `leaders[group]`. If it gets the cluster's `trace`, it
    /// also measures stages.
    pub(crate) fn new(args: &BenchArgs, backend: B, leaders: Vec<u16>, trace: Option<Trace>) -> Client<B> {
        assert_eq!(leaders.len(), args.groups as usize, "one leader per group");
        let slots = args.concurrency as usize;
        Client {
            backend,
            history: History::default(),
            acknowledged: Arc::default(),
            workload: Workload::new(args),
            arrivals: args.arrivals,
            random: Random::new(!args.seed),
            timelines: trace.map(|trace| Timelines::new(trace, args)),
            leaders,
            in_flight: vec![InFlight::default(); slots],
            free: (0..slots).rev().collect(),
            waiting: VecDeque::with_capacity(slots),
        }
    }

    /// Runs one phase of load, waits for its last replies, and adds its window to `into`.
    pub(crate) fn run(&mut self, plan: Plan, into: &mut Measurement, progress: &mut Progress, interrupt: &Interrupt) {
        let (mut phase, started_at) = self.prepare(plan, into);
        let mut shown = (started_at, self.history.acknowledged);
        while !interrupt.is_set() && self.backend.check_health().is_ok() {
            let now = self.backend.now_nanos();
            phase.window.advance(now);
            self.resume_waiting(&mut phase, now);
            self.start_due(&mut phase, now);
            let idle = self.free.len() == self.in_flight.len();
            if idle && now >= phase.window.end() || now >= phase.cutoff + DRAIN_NANOS_MAX {
                break;
            }
            if now >= shown.0 + REDRAW_NANOS {
                let rate = (self.history.acknowledged - shown.1) * 1_000_000_000 / (now - shown.0);
                progress.draw(Instant::now(), (now - started_at) / 1_000_000, format!("{rate} operations/s"));
                shown = (now, self.history.acknowledged);
            }
            let sleep = if self.process_replies(&mut phase) { 0 } else { self.sleep_nanos(&phase, now) };
            self.backend.wait(Duration::from_nanos(sleep));
            self.process_trace(&mut phase);
        }
        self.count_remaining(&mut phase, interrupt);

        self.backend.synchronise();
        self.process_trace(&mut phase);
        phase.window.add_cpu(|span| self.backend.count_remote_cpu(span));
    }

    fn process_trace(&mut self, phase: &mut LoadPhase<'_>) {
        while let Some(batch) = self.backend.poll_trace() {
            if let (Some(timelines), Some(stages)) = (&mut self.timelines, &mut phase.window.measurement.stages) {
                timelines.handle_batch(batch, stages);
            }
        }
    }

    /// Counts the operations that got no reply and the operations that were never sent. An operation without a reply
    /// keeps its slot, because the reply may still arrive.
    fn count_remaining(&self, phase: &mut LoadPhase<'_>, interrupt: &Interrupt) {
        let (now, free) = (self.backend.now_nanos(), BTreeSet::from_iter(&self.free));
        for slot in (0..self.in_flight.len()).filter(|slot| !free.contains(slot)) {
            phase.note_unfinished(self.in_flight[slot].due, now);
        }
        while let Some(due) = phase.schedule.as_mut().and_then(|schedule| schedule.pop_due(now))
            && !interrupt.is_set()
        {
            phase.window.note_unfinished(due, now);
        }
    }

    /// Returns the phase and the time at which its warm-up starts.
    fn prepare<'a>(&mut self, plan: Plan, into: &'a mut Measurement) -> (LoadPhase<'a>, u64) {
        if self.timelines.is_some() {
            into.stages.get_or_insert_with(StageRecorders::new);
        }
        let mut started_at = 0;
        let window = Window::new(into, plan.duration, || {
            started_at = self.backend.now_nanos();
            started_at + plan.warmup.as_nanos() as u64
        });
        let schedule =
            plan.rate.map(|rate| Schedule::new(self.arrivals, rate, self.random.next(), started_at, window.end()));
        let cutoff = window.end() + if schedule.is_some() { GRACE_NANOS } else { 0 };
        (LoadPhase { window, schedule, paced_until: started_at, cutoff }, started_at)
    }

    fn sleep_nanos(&self, phase: &LoadPhase<'_>, now: u64) -> u64 {
        let next_attempt = self.waiting.front().map_or(u64::MAX, |(at, _)| *at);
        let until = next_attempt.min(phase.window.next_tick).min(now + REDRAW_NANOS);
        match phase.schedule.as_ref().and_then(Schedule::peek) {
            Some(due) if !self.free.is_empty() && now < phase.cutoff => {
                until.min(due.max(phase.paced_until)).saturating_sub(self.backend.now_nanos())
            }
            _ => until.saturating_sub(now),
        }
    }

    /// Starts the operations that are due, while there are free slots.
    fn start_due(&mut self, phase: &mut LoadPhase<'_>, now: u64) {
        while let Some(&slot) = self.free.last()
            && now < phase.cutoff
        {
            let Some(due) = phase.schedule.as_mut().map_or(Some(now), |schedule| schedule.pop_due(now)) else {
                return;
            };
            self.free.pop();
            phase.paced_until = now + PACE_NANOS_MIN;
            let key = self.workload.next_key();
            let group = key % self.leaders.len() as u32;
            let write = (!self.workload.next_is_read()).then(|| self.history.start(GroupId(u64::from(group) + 1)));
            let value_bytes = self.workload.next_value_bytes();
            self.in_flight[slot] = InFlight { write, value_bytes, key, group, due, submitted: due, asked: 0 };
            self.attempt(slot);
        }
    }

    fn attempt(&mut self, slot: usize) {
        let operation = &mut self.in_flight[slot];
        operation.asked = self.leaders[operation.group as usize];
        let value = operation.write.map(|id| self.workload.value(id, operation.value_bytes));
        if self.timelines.is_some() {
            operation.submitted = self.backend.now_nanos();
        }
        self.backend.submit(slot, operation.asked, operation.key, value);
    }

    /// Processes the available replies, and returns whether there were any.
    fn process_replies(&mut self, phase: &mut LoadPhase<'_>) -> bool {
        // The loop is bounded, because each reply starts an operation that may complete immediately.
        for taken in 0..self.in_flight.len() {
            let Some((slot, answer)) = self.backend.poll_reply() else { return taken > 0 };
            let now = self.backend.now_nanos();
            if let Answer::Unknown(kind) | Answer::Refused(kind, _) = answer {
                *self.history.errors.entry(kind).or_default() += 1;
            }
            match answer {
                Answer::Done(index) => self.acknowledge(phase, slot, index, now),
                Answer::Unknown(_) => self.give_up(phase, slot, Outcome::Unknown, now),
                Answer::Refused(..) if now >= phase.cutoff => self.give_up(phase, slot, Outcome::NotProposed, now),
                Answer::Refused(_, retry) => self.retry(slot, retry, now),
            }
            self.start_due(phase, now);
        }
        true
    }

    fn acknowledge(&mut self, phase: &mut LoadPhase<'_>, slot: usize, index: LogIndex, now: u64) {
        let InFlight { write, group, due, submitted, .. } = self.in_flight[slot];
        self.settle(slot, Outcome::Acknowledged(index));
        self.history.acknowledged += 1;
        self.acknowledged.store(self.history.acknowledged, Ordering::Relaxed);
        phase.window.note_acknowledged(due, now);
        // An open loop counts every operation that was due in the window, however late it completes.
        let counts = phase.window.contains(if phase.schedule.is_some() { due } else { now });
        if !counts && phase.schedule.is_none() {
            phase.window.note_omitted(due, now);
        }
        let Measurement { writes, reads, stages, .. } = &mut *phase.window.measurement;
        if counts {
            if write.is_some() { writes } else { reads }.record(now - due);
        }
        if let (Some(timelines), Some(stages), Some(_)) = (&mut self.timelines, stages, write) {
            let times = ClientTimes { due, submitted, answered: now };
            timelines.finish(self.backend.group_id(group), index, times, counts.then_some(stages));
        }
    }

    fn give_up(&mut self, phase: &mut LoadPhase<'_>, slot: usize, outcome: Outcome, now: u64) {
        phase.note_unfinished(self.in_flight[slot].due, now);
        self.settle(slot, outcome);
    }

    fn settle(&mut self, slot: usize, outcome: Outcome) {
        if let Some(id) = self.in_flight[slot].write {
            self.history.settle(id, outcome);
        }
        self.free.push(slot);
    }

    /// Schedules another attempt. If the reply names no leader, or names the replying node, the attempt goes to the
    /// next node, unless another operation has updated the presumed leader in the meantime.
    fn retry(&mut self, slot: usize, retry: Retry, now: u64) {
        let InFlight { group, asked, .. } = self.in_flight[slot];
        let leader = &mut self.leaders[group as usize];
        match retry {
            Retry::Leader(node) if node < self.backend.nodes() && node != asked => {
                *leader = node;
                return self.attempt(slot);
            }
            Retry::Leader(_) | Retry::NextNode if *leader == asked => *leader = (asked + 1) % self.backend.nodes(),
            _ => {}
        }
        self.waiting.push_back((now + BACK_OFF_NANOS, slot));
    }

    fn resume_waiting(&mut self, phase: &mut LoadPhase<'_>, now: u64) {
        while let Some((_, slot)) = self.waiting.pop_front_if(|(at, _)| *at <= now) {
            if now < phase.cutoff {
                self.attempt(slot);
            } else {
                self.give_up(phase, slot, Outcome::NotProposed, now);
            }
        }
    }
}
