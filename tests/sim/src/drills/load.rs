//! An open-loop load: writes and calls that arrive at a fixed rate, whatever the results of the earlier ones. Once a drill has a
//! load, the load runs during all of the drill's steps.

use super::drill::node_id;
use super::{NODES, ensure};
use crate::machine::command;
use crate::shape::PROPOSAL_TIMEOUT;
use crate::world::World;
use asyncband::oneshot;
use asyncband::oneshot::TryRecvError;
use bytes::Bytes;
use raftyard_raft::{GroupId, Instant};
use raftyard_runtime::call::CallError;
use raftyard_runtime::request::{Applied, NotProposed, ProposeError, Request};
use raftyard_testkit::Rng;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// The interval at which the load sends requests and collects results.
const STEP: Duration = Duration::from_millis(10);
/// The load uses operation numbers that the steps of a drill do not use.
const FIRST_OPERATION: u64 = 1 << 32;
/// The timeout of every call. No drill lasts this long, so a caller that has to wait for it never gets a result.
const CALL_TIMEOUT: Duration = Duration::from_secs(3_600);
/// The sizes of the data of a call or a reply.
pub(super) const SMALL_BYTES: usize = 16;
pub(super) const LARGE_BYTES: usize = 4_000;

pub(super) struct Load {
    pub(super) writers: BTreeMap<GroupId, Writer>,
    pub(super) calls: CallLoad,
    next_step: Instant,
    next_operation: u64,
    rng: Rng,
}

/// The writes to one group.
#[derive(Default)]
pub(super) struct Writer {
    pub(super) writes_per_second: f64,
    value_bytes: usize,
    /// The fraction of a write that is left over from earlier steps.
    credit: f64,
    /// The writes of the previous step. They are kept apart because a rejection overtakes the earlier writes.
    latest: Vec<Write>,
    accepted: VecDeque<Write>,
    pub(super) results: WriteResults,
}

struct Write {
    operation: u64,
    sent_at: Instant,
    receiver: oneshot::Receiver<Result<Applied, ProposeError>>,
}

#[derive(Debug, Default)]
pub(super) struct WriteResults {
    /// When each successful write completed, and its latency.
    pub(super) succeeded: Vec<(Instant, Duration)>,
    pub(super) overloaded: usize,
    /// The errors other than `Overloaded`.
    pub(super) failed: Vec<ProposeError>,
}

/// The calls between the nodes' applications. A call's data starts with the size of the reply that it wants.
pub(super) struct CallLoad {
    /// The probability that a step starts a call, in percent.
    pub(super) percent: u64,
    /// Every call must have a reply or an error within this time.
    pub(super) deadline: Duration,
    /// The receiver of each node, with the node's incarnation.
    receivers: BTreeMap<usize, (u64, raftyard_runtime::call::Calls)>,
    pending: Vec<PendingCall>,
    pub(super) results: Vec<CallResult>,
}

struct PendingCall {
    nodes: (usize, usize),
    bytes: (usize, usize),
    sent_at: Instant,
    receiver: oneshot::Receiver<Result<Bytes, CallError>>,
}

#[derive(Debug)]
pub(super) struct CallResult {
    /// The sizes of the call and of its reply.
    pub(super) bytes: (usize, usize),
    pub(super) latency: Duration,
    pub(super) error: Option<CallError>,
}

impl Load {
    /// A load that sends nothing yet.
    pub(super) fn new(now: Instant, rng: Rng) -> Load {
        let (receivers, pending, results) = Default::default();
        let calls = CallLoad { percent: 0, deadline: 3 * PROPOSAL_TIMEOUT, receivers, pending, results };
        Load { writers: BTreeMap::new(), calls, next_step: now, next_operation: FIRST_OPERATION, rng }
    }

    pub(super) fn add_writer(&mut self, group: GroupId, writes_per_second: f64, value_bytes: usize) {
        let credit = self.rng.below(100) as f64 / 100.0;
        self.writers.insert(group, Writer { writes_per_second, value_bytes, credit, ..Writer::default() });
    }

    /// Sends no further requests, but still collects results.
    pub(super) fn stop(&mut self) {
        self.writers.values_mut().for_each(|writer| writer.writes_per_second = 0.0);
        self.calls.percent = 0;
    }

    pub(super) fn is_finished(&self) -> bool {
        let is_idle = |writer: &Writer| writer.latest.is_empty() && writer.accepted.is_empty();
        self.calls.pending.is_empty() && self.writers.values().all(is_idle)
    }

    /// Runs the world under this load.
    pub(super) fn run(&mut self, world: &mut World, until: Instant) -> Result<(), String> {
        while self.next_step <= until {
            world.run(self.next_step)?;
            self.next_step = self.next_step.after(STEP);
            self.writers.iter_mut().try_for_each(|(group, writer)| writer.collect(world, *group))?;
            self.send_writes(world);
            self.calls.step(world, &mut self.rng)?;
        }
        world.run(until)
    }

    /// Sends the writes of one step in a random order, so that no group is always first.
    fn send_writes(&mut self, world: &mut World) {
        let mut due = Vec::new();
        for (&group, writer) in &mut self.writers {
            writer.credit += writer.writes_per_second * STEP.as_secs_f64();
            let count = writer.credit as usize;
            writer.credit = writer.credit.fract();
            if let Some((leader, _)) = world.leader(group) {
                due.extend(std::iter::repeat_n((group, leader), count));
            }
        }
        while !due.is_empty() {
            let (group, leader) = due.swap_remove(self.rng.index(due.len()));
            let writer = self.writers.get_mut(&group).expect("only writers have writes");
            self.next_operation += 1;
            let (operation, (reply, receiver)) = (self.next_operation, oneshot::channel());
            let data = command(operation, operation % 3, writer.value_bytes - SMALL_BYTES);
            world.request(leader, Request::Propose { group, data, reply });
            writer.latest.push(Write { operation, sent_at: world.now, receiver });
        }
    }
}

impl Writer {
    fn collect(&mut self, world: &mut World, group: GroupId) -> Result<(), String> {
        for write in self.latest.drain(..) {
            if !self.results.record(world, group, &write)? {
                self.accepted.push_back(write);
            }
        }
        while let Some(write) = self.accepted.front()
            && self.results.record(world, group, write)?
        {
            self.accepted.pop_front();
        }
        Ok(())
    }
}

impl WriteResults {
    /// Records the result of a write. Returns false if it has none yet.
    fn record(&mut self, world: &mut World, group: GroupId, write: &Write) -> Result<bool, String> {
        let latency = world.now.since(write.sent_at);
        match write.receiver.try_recv() {
            Err(TryRecvError::Empty) => {
                let is_overdue = latency > 2 * PROPOSAL_TIMEOUT;
                ensure(!is_overdue, || format!("a write to group {group} has no result after {latency:?}"))?;
                return Ok(false);
            }
            // The node has crashed.
            Err(TryRecvError::Disconnected) => {}
            Ok(Ok(applied)) => {
                world.checks.acknowledged(group, write.operation, applied.index)?;
                self.succeeded.push((world.now, latency));
            }
            Ok(Err(ProposeError::NotProposed(NotProposed::Overloaded(_)))) => {
                world.checks.rejected(write.operation);
                self.overloaded += 1;
            }
            Ok(Err(error)) => self.failed.push(error),
        }
        Ok(true)
    }
}

impl CallLoad {
    /// Starts a call. `bytes` are the sizes of the call and of its reply.
    pub(super) fn start(&mut self, world: &mut World, nodes: (usize, usize), bytes: (usize, usize)) {
        let mut data = bytes.1.to_le_bytes().to_vec();
        data.resize(bytes.0, 0);
        let (reply, receiver) = oneshot::channel();
        world.request(nodes.0, Request::call(node_id(nodes.1), data.into(), Some(CALL_TIMEOUT), reply));
        self.pending.push(PendingCall { nodes, bytes, sent_at: world.now, receiver });
    }

    fn step(&mut self, world: &mut World, rng: &mut Rng) -> Result<(), String> {
        NODES.into_iter().for_each(|node| self.serve(world, node));
        if rng.chance(self.percent) {
            let from = rng.index(NODES.len());
            let to = super::others(from)[rng.index(2)];
            let mut size = || if rng.chance(20) { LARGE_BYTES } else { SMALL_BYTES };
            self.start(world, (from, to), (size(), size()));
        }
        for call in std::mem::take(&mut self.pending) {
            let (PendingCall { nodes: (from, to), bytes, .. }, latency) = (&call, world.now.since(call.sent_at));
            let describe = || format!("a call of {} B from node {} to node {}", bytes.0, from + 1, to + 1);
            match call.receiver.try_recv() {
                Err(TryRecvError::Empty) if latency > self.deadline => {
                    return Err(format!("{} has no reply and no error after {latency:?}", describe()));
                }
                Err(TryRecvError::Empty) => self.pending.push(call),
                Err(TryRecvError::Disconnected) => {}
                Ok(Ok(reply)) if reply.len() != bytes.1 => return Err(format!("{} got a wrong reply", describe())),
                Ok(result) => self.results.push(CallResult { bytes: *bytes, latency, error: result.err() }),
            }
        }
        Ok(())
    }

    /// Replies to the calls that a node has received.
    fn serve(&mut self, world: &mut World, node: usize) {
        let (Some(cores), incarnation) = (&world.nodes[node].core, world.nodes[node].incarnation) else { return };
        if self.receivers.get(&node).is_none_or(|(known, _)| *known != incarnation) {
            self.receivers.insert(node, (incarnation, cores.calls()));
        }
        while let Some(call) = self.receivers[&node].1.wait_timeout(Duration::ZERO) {
            let reply_bytes = usize::from_le_bytes(*call.data().first_chunk().expect("a call starts with a size"));
            call.reply(vec![0; reply_bytes]);
            world.turn_soon(node);
        }
    }
}
