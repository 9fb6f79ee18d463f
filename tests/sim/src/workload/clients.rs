//! Simulated clients. Each client sends one request at a time to the node that it assumes is the leader, and records the results.

use crate::machine::{command, fingerprint, operation, query};
use crate::shape::PROPOSAL_TIMEOUT;
use crate::world::{Event, World};
use raftyard_raft::{GroupId, Instant};
use raftyard_runtime::mail::{Applied, Mail, NotProposed, ProposeError, ReadAnswer, ReadError, ReadMode};
use raftyard_testkit::Rng;
use raftyard_testkit::linearizability::{History, Op, OpId};
use std::collections::BTreeMap;
use std::time::Duration;

/// Number of keys per group. It is small, so that clients contend.
const KEYS: u64 = 3;

/// Every request must get a response within this many proposal timeouts, regardless of clock drift.
const ANSWER_TIMEOUTS: u32 = 3;

/// A client's pending request.
#[derive(Debug)]
enum Waits {
    Write { operation: u64, receiver: oneshot::Receiver<Result<Applied, ProposeError>> },
    Read { mode: ReadMode, receiver: oneshot::Receiver<Result<ReadAnswer, ReadError>> },
}

/// The behaviour of a client.
#[derive(Clone, Copy, Debug)]
struct Habit {
    /// The percentage of its requests that are writes.
    writes: u64,
    /// Whether it stays with its assumed leader until that node rejects a request.
    loyal: bool,
    /// How long it waits before it abandons a request, without learning the result, and tries another node.
    patience: Duration,
}

#[derive(Debug)]
struct Asked {
    id: OpId,
    group: GroupId,
    node: usize,
    at: Instant,
    waits: Waits,
}

/// All clients.
#[derive(Debug)]
pub(crate) struct Clients {
    habits: Vec<Habit>,
    asked: Vec<Option<Asked>>,
    /// The node that each client assumes to be a group's leader.
    believed: BTreeMap<(usize, GroupId), usize>,
    pub(crate) history: History,
    /// Until this time, most requests go to one key of this group.
    crowd: (GroupId, Instant),
    /// Until this time, no client writes to this group.
    hushed: (GroupId, Instant),
    /// Until this time, no client sends any request to this group.
    resting: (GroupId, Instant),
    /// The number of requests that each client has completed or abandoned.
    turns: Vec<u64>,
    next_operation: u64,
}

impl Clients {
    pub(crate) fn new(count: usize, rng: &mut Rng) -> Clients {
        let mut habit = || Habit {
            writes: [5, 50, 90][rng.index(3)],
            loyal: rng.chance(50),
            patience: [rng.micros(20_000, 200_000), PROPOSAL_TIMEOUT * 10][rng.index(2)],
        };
        Clients {
            habits: (0..count).map(|_| habit()).collect(),
            asked: (0..count).map(|_| None).collect(),
            believed: BTreeMap::new(),
            history: History::default(),
            crowd: (GroupId(0), Instant(0)),
            hushed: (GroupId(0), Instant(0)),
            resting: (GroupId(0), Instant(0)),
            turns: vec![0; count],
            next_operation: 1,
        }
    }

    pub(crate) fn count(&self) -> usize {
        self.asked.len()
    }

    /// Directs most clients to one key of a group for a while, because a fault is about to hit that group.
    pub(crate) fn gather(&mut self, group: GroupId, until: Instant) {
        self.crowd = (group, until);
    }

    /// Suspends writes to a group for a while, so that a follower that is cut off from its leader stays up to date.
    pub(crate) fn hush(&mut self, group: GroupId, until: Instant) {
        self.hushed = (group, until);
    }

    /// Suspends all requests to a group for a while.
    pub(crate) fn rest(&mut self, group: GroupId, until: Instant) {
        self.resting = (group, until);
    }

    /// Describes a pending request, if there is one.
    pub(crate) fn waiting(&self) -> Option<String> {
        self.asked.iter().flatten().next().map(Asked::describe)
    }

    /// Describes a request that waits at `node`.
    pub(crate) fn waiting_at(&self, node: usize) -> Option<String> {
        self.asked.iter().flatten().find(|asked| asked.node == node).map(Asked::describe)
    }
}

impl Asked {
    fn describe(&self) -> String {
        format!("{:?} of group {} at node {}", self.waits, self.group, self.node + 1)
    }
}

impl World {
    /// Sends a client's next request, unless it has one pending.
    pub(crate) fn client(&mut self, client: usize) -> Result<(), String> {
        if !self.stormy || self.clients.asked[client].is_some() {
            return Ok(());
        }
        let crowded = self.now < self.clients.crowd.1 && self.rng.chance(85);
        let any = if crowded { Some(self.clients.crowd.0) } else { self.operator.any_group(&mut self.rng) };
        let Some(group) = any else { return Ok(()) };
        if group == self.clients.resting.0 && self.now < self.clients.resting.1 {
            let pause = self.rng.micros(1_000, 10_000);
            self.after(pause, Event::Client { client });
            return Ok(());
        }
        let habit = self.clients.habits[client];
        let node = self.guess(client, group);
        let key = if crowded { 0 } else { self.rng.below(KEYS) };
        let register = group.0 * 1_000 + key;
        let now = self.now.0;
        let hushed = self.clients.hushed.0 == group && self.now < self.clients.hushed.1;
        let asked = if self.rng.chance(habit.writes) && !hushed {
            let operation = self.clients.next_operation;
            self.clients.next_operation += 1;
            // This may exceed the size that other nodes accept from their own clients.
            let large = self.nodes[node].options.entry_bytes_max as u64 - 1_096;
            let padding = if self.rng.chance(3) { large } else { self.rng.below(100) };
            let (reply, receiver) = oneshot::channel();
            let data = command(operation, key, padding as usize);
            let id = self.clients.history.begin(now, client as u64, register, Op::Write(operation));
            self.tell(|_| format!("client {client} writes {operation} to {register} at node {}", node + 1));
            self.mail(node, Mail::Propose { group, data, reply });
            Asked { id, group, node, at: self.now, waits: Waits::Write { operation, receiver } }
        } else {
            // Prefer lease reads during an ambush. A partitioned leader serves nothing else, and any other request would block
            // the client.
            let by_lease = if crowded { 75 } else { 33 };
            let mode = match self.rng.below(3) {
                _ if self.shape.leases && self.rng.chance(by_lease) => ReadMode::Lease,
                1 => ReadMode::Follower,
                _ => ReadMode::Index,
            };
            let anybody = self.rng.index(self.nodes.len());
            let node = if mode == ReadMode::Follower { anybody } else { node };
            let (reply, receiver) = oneshot::channel();
            let query = query(key);
            let id = self.clients.history.begin(now, client as u64, register, Op::Read(None));
            self.tell(|_| format!("client {client} reads {register} at node {} by {mode:?}", node + 1));
            self.mail(node, Mail::Read { group, mode, query, reply });
            Asked { id, group, node, at: self.now, waits: Waits::Read { mode, receiver } }
        };
        self.note(&[client as u64, group.0, asked.node as u64]);
        self.clients.asked[client] = Some(asked);
        if habit.patience < PROPOSAL_TIMEOUT {
            let turn = self.clients.turns[client];
            self.after(habit.patience, Event::Impatience { client, turn });
        }
        // Collect immediate rejections.
        self.collect_answers()
    }

    /// Makes the client abandon its request, which may still take effect.
    pub(crate) fn grow_impatient(&mut self, client: usize, turn: u64) {
        if self.clients.turns[client] != turn {
            return;
        }
        if let Some(asked) = self.clients.asked[client].take() {
            self.hits.hit("client impatient");
            self.tell(|_| format!("client {client} waits no longer for node {}", asked.node + 1));
            if matches!(asked.waits, Waits::Read { .. }) {
                self.clients.history.rejected(self.now.0, asked.id);
            }
            self.clients.believed.remove(&(client, asked.group));
            self.clients.turns[client] += 1;
            self.after(Duration::from_micros(50), Event::Client { client });
        }
    }

    /// Picks the node for a request. This is usually the client's assumed leader, sometimes a node that currently claims to lead,
    /// and occasionally a random node.
    fn guess(&mut self, client: usize, group: GroupId) -> usize {
        let anybody = self.rng.index(self.nodes.len());
        if self.rng.chance(5) {
            return anybody;
        }
        if let Some(&believed) = self.clients.believed.get(&(client, group))
            && (self.clients.habits[client].loyal || self.rng.chance(80))
        {
            return believed;
        }
        let leads = |raft: &raftyard_raft::Raft| raft.role() == raftyard_raft::Role::Leader;
        let leaders: Vec<usize> = self.replicas(group).filter(|(_, raft)| leads(raft)).map(|(node, _)| node).collect();
        let leader = self.rng.pick(&leaders).unwrap_or(anybody);
        self.clients.believed.insert((client, group), leader);
        leader
    }

    /// Collects the responses to the clients and the operator.
    pub(crate) fn collect_answers(&mut self) -> Result<(), String> {
        for client in 0..self.clients.count() {
            let Some(asked) = self.clients.asked[client].take() else { continue };
            match self.answered(client, &asked)? {
                false => self.clients.asked[client] = Some(asked),
                true => {
                    self.clients.turns[client] += 1;
                    let longest = if self.now < self.clients.crowd.1 { 3_000 } else { 40_000 };
                    let pause = self.rng.micros(50, longest);
                    self.after(pause, Event::Client { client });
                }
            }
        }
        self.collect_operator()
    }

    /// Records the response to a request. Returns whether there was one.
    fn answered(&mut self, client: usize, asked: &Asked) -> Result<bool, String> {
        let now = self.now.0;
        let &Asked { id, group, node, at, .. } = asked;
        match &asked.waits {
            Waits::Write { operation, receiver } => match receiver.try_recv() {
                Err(oneshot::TryRecvError::Empty) => return self.still_waits(client, node, at),
                Ok(Ok(applied)) => {
                    self.hits.hit("write acknowledged");
                    self.tell(|_| format!("client {client} wrote {operation}, index {}", applied.index));
                    if crate::machine::operation(&applied.response) != *operation {
                        return Err(format!("operation {operation} got the answer of another"));
                    }
                    self.checks.acknowledged(group, *operation, applied.index)?;
                    self.shape.ledger.lock().record_acknowledgement(group, self.now, applied.term, applied.index);
                    self.clients.history.written(now, id);
                }
                Ok(Err(ProposeError::NotProposed(why))) => {
                    self.hits.hit("write refused");
                    self.tell(|_| format!("client {client} did not write {operation}: {why}"));
                    self.checks.refused(*operation);
                    self.clients.history.rejected(now, id);
                    match why {
                        NotProposed::NotLeader { leader: Some(leader) } => {
                            self.clients.believed.insert((client, group), leader.0 as usize - 1);
                        }
                        _ => drop(self.clients.believed.remove(&(client, group))),
                    }
                }
                // If the mailbox was full or the node was down, the request was dropped together with its reply channel.
                Err(oneshot::TryRecvError::Disconnected) | Ok(Err(ProposeError::Unknown(_))) => {
                    self.hits.hit("write unknown");
                    self.tell(|_| format!("client {client} does not know about {operation}"));
                    self.clients.believed.remove(&(client, group));
                }
            },
            Waits::Read { mode, receiver } => match receiver.try_recv() {
                Err(oneshot::TryRecvError::Empty) => return self.still_waits(client, node, at),
                Ok(Ok(answer)) => {
                    self.hits.hit(match mode {
                        ReadMode::Index => "read by index",
                        ReadMode::Lease => "read by lease",
                        ReadMode::Follower => "read on a follower",
                    });
                    self.shape.ledger.lock().check_state(group, answer.index, fingerprint(&answer.response))?;
                    let value = operation(&answer.response);
                    self.tell(|_| format!("client {client} found {value}, applied {}", answer.index));
                    self.clients.history.read(now, id, (value != 0).then_some(value));
                }
                Err(oneshot::TryRecvError::Disconnected) | Ok(Err(_)) => {
                    self.hits.hit("read failed");
                    self.clients.history.rejected(now, id);
                    self.clients.believed.remove(&(client, group));
                }
            },
        }
        Ok(true)
    }

    /// Whether a node should have responded by now to a request that was sent at `at`.
    pub(crate) fn is_overdue(&self, node: usize, at: Instant) -> bool {
        let rested = self.nodes[node].paused_until.max(at);
        self.now.since(rested) > PROPOSAL_TIMEOUT * ANSWER_TIMEOUTS + Duration::from_secs(1)
    }

    /// Checks that a pending request is not overdue. A node that is running and not paused must resolve every request in time.
    fn still_waits(&mut self, client: usize, node: usize, at: Instant) -> Result<bool, String> {
        if self.is_overdue(node, at) {
            return Err(format!("client {client} waits at node {} since {} s", node + 1, at.0 as f64 / 1e9));
        }
        Ok(false)
    }
}
