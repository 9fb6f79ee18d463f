//! Simulated clients. Each client sends one request at a time to the node that it assumes is the leader, and records the results.

use super::forwarding::Receiver;
use crate::machine::{command, fingerprint, has_timed_out, index_seen, operation, query};
use crate::shape::PROPOSAL_TIMEOUT;
use crate::world::{Event, World};
use asyncband::oneshot;
use raftyard_raft::{GroupId, Instant};
use raftyard_runtime::request::{Applied, NotProposed, ProposeError, ReadAnswer, ReadError, ReadMode};
use raftyard_testkit::Rng;
use raftyard_testkit::linearizability::{History, Op, OpId};
use std::collections::BTreeMap;
use std::time::Duration;

/// Number of keys per group. It is small, so that clients contend.
const KEYS: u64 = 3;

/// Every request must get a response within this many proposal timeouts, regardless of clock drift.
const RESPONSE_TIMEOUTS: u32 = 3;

/// A client's pending request.
#[derive(Debug)]
enum Expected {
    Write { operation: u64, receiver: Receiver<Applied, ProposeError> },
    Read { mode: ReadMode, receiver: Receiver<ReadAnswer, ReadError> },
}

/// The behaviour of a client.
#[derive(Clone, Copy, Debug)]
struct Behaviour {
    /// The percentage of its requests that are writes.
    writes: u64,
    /// Whether it stays with its assumed leader until that node rejects a request.
    keeps_leader: bool,
    /// How long it waits before it abandons a request, without learning the result, and tries another node.
    timeout: Duration,
}

#[derive(Debug)]
struct PendingRequest {
    id: OpId,
    group: GroupId,
    node: usize,
    at: Instant,
    expected: Expected,
}

/// All clients.
#[derive(Debug)]
pub(crate) struct Clients {
    behaviours: Vec<Behaviour>,
    pending: Vec<Option<PendingRequest>>,
    /// The node that each client assumes to be a group's leader.
    assumed_leaders: BTreeMap<(usize, GroupId), usize>,
    pub(crate) history: History,
    /// Until this time, most requests go to one key of this group.
    focus: (GroupId, Instant),
    /// Until this time, no client writes to this group.
    writes_paused: (GroupId, Instant),
    /// Until this time, no client sends any request to this group.
    requests_paused: (GroupId, Instant),
    /// The number of requests that each client has completed or abandoned.
    request_numbers: Vec<u64>,
    next_operation: u64,
    /// Whether the clients send some of their requests through another node.
    pub(crate) forward: bool,
}

impl Clients {
    pub(crate) fn new(count: usize, rng: &mut Rng) -> Clients {
        let mut behaviour = || Behaviour {
            writes: [5, 50, 90][rng.index(3)],
            keeps_leader: rng.chance(50),
            timeout: [rng.micros(20_000, 200_000), PROPOSAL_TIMEOUT * 10][rng.index(2)],
        };
        Clients {
            behaviours: (0..count).map(|_| behaviour()).collect(),
            pending: (0..count).map(|_| None).collect(),
            assumed_leaders: BTreeMap::new(),
            history: History::default(),
            focus: (GroupId(0), Instant(0)),
            writes_paused: (GroupId(0), Instant(0)),
            requests_paused: (GroupId(0), Instant(0)),
            request_numbers: vec![0; count],
            next_operation: 1,
            forward: false,
        }
    }

    pub(crate) fn count(&self) -> usize {
        self.pending.len()
    }

    /// Directs most clients to one key of a group for a while, because a fault is about to hit that group.
    pub(crate) fn focus_on(&mut self, group: GroupId, until: Instant) {
        self.focus = (group, until);
    }

    /// Suspends writes to a group for a while, so that a follower that is cut off from its leader stays up to date.
    pub(crate) fn pause_writes(&mut self, group: GroupId, until: Instant) {
        self.writes_paused = (group, until);
    }

    /// Suspends all requests to a group for a while.
    pub(crate) fn pause_requests(&mut self, group: GroupId, until: Instant) {
        self.requests_paused = (group, until);
    }

    /// Describes a pending request, if there is one.
    pub(crate) fn waiting(&self) -> Option<String> {
        self.pending.iter().flatten().next().map(PendingRequest::describe)
    }

    /// Describes a request that waits at `node`.
    pub(crate) fn waiting_at(&self, node: usize) -> Option<String> {
        self.pending.iter().flatten().find(|pending| pending.node == node).map(PendingRequest::describe)
    }
}

impl Behaviour {
    /// The timeout that the client passes with its request. Only such a request is cancelled when the client abandons it.
    fn declared_timeout(self, request: u64) -> Option<Duration> {
        let timeouts = [None, Some(self.timeout), None, Some(self.timeout / 50), Some(Duration::MAX)];
        timeouts[request as usize % timeouts.len()].filter(|_| self.timeout < PROPOSAL_TIMEOUT)
    }
}

impl PendingRequest {
    fn describe(&self) -> String {
        format!("{:?} of group {} at node {}", self.expected, self.group, self.node + 1)
    }
}

impl World {
    /// Sends a client's next request, unless it has one pending.
    pub(crate) fn client(&mut self, client: usize) -> Result<(), String> {
        if !self.in_storm || self.clients.pending[client].is_some() {
            return Ok(());
        }
        let is_focused = self.now < self.clients.focus.1 && self.rng.chance(85);
        let any = if is_focused { Some(self.clients.focus.0) } else { self.operator.any_group(&mut self.rng) };
        let Some(group) = any else { return Ok(()) };
        if group == self.clients.requests_paused.0 && self.now < self.clients.requests_paused.1 {
            let pause = self.rng.micros(1_000, 10_000);
            self.after(pause, Event::Client { client });
            return Ok(());
        }
        let behaviour = self.clients.behaviours[client];
        let node = self.choose_node(client, group);
        let key = if is_focused { 0 } else { self.rng.below(KEYS) };
        let register = group.0 * 1_000 + key;
        let now = self.now.0;
        let writes_paused = self.clients.writes_paused.0 == group && self.now < self.clients.writes_paused.1;
        let pending = if self.rng.chance(behaviour.writes) && !writes_paused {
            let operation = self.clients.next_operation;
            self.clients.next_operation += 1;
            // This may exceed the size that other nodes accept from their own clients.
            let large = self.nodes[node].options.entry_bytes_max as u64 - 1_096;
            let is_large = self.rng.chance(if self.shape.has_heavy_load { 50 } else { 3 });
            let padding = if is_large { large } else { self.rng.below(100) };
            let data = command(operation, key, padding as usize);
            let id = self.clients.history.begin(now, client as u64, register, Op::Write(operation));
            self.log(|_| format!("client {client} writes {operation} to {register} at node {}", node + 1));
            let (node, receiver) = self.send_write(node, group, data, behaviour.declared_timeout(operation));
            PendingRequest { id, group, node, at: self.now, expected: Expected::Write { operation, receiver } }
        } else {
            // Prefer lease reads during an ambush. A partitioned leader serves nothing else, and any other request would block
            // the client.
            let by_lease = if is_focused { 75 } else { 33 };
            let mode = match self.rng.below(3) {
                _ if self.shape.leases && self.rng.chance(by_lease) => ReadMode::Lease,
                1 => ReadMode::Follower,
                _ => ReadMode::Index,
            };
            let random_node = self.rng.index(self.nodes.len());
            let node = if mode == ReadMode::Follower { random_node } else { node };
            let query = query(key);
            let timeout = behaviour.declared_timeout(self.clients.request_numbers[client]);
            let id = self.clients.history.begin(now, client as u64, register, Op::Read(None));
            self.log(|_| format!("client {client} reads {register} at node {} by {mode:?}", node + 1));
            let (node, receiver) = self.send_read(node, group, mode, query, timeout);
            PendingRequest { id, group, node, at: self.now, expected: Expected::Read { mode, receiver } }
        };
        self.hash_event(&[client as u64, group.0, pending.node as u64]);
        self.clients.pending[client] = Some(pending);
        if behaviour.timeout < PROPOSAL_TIMEOUT {
            let request = self.clients.request_numbers[client];
            self.after(behaviour.timeout, Event::ClientTimeout { client, request });
        }
        // Collect immediate rejections.
        self.collect_responses()
    }

    /// Makes the client abandon its request, which may still take effect.
    pub(crate) fn abandon_request(&mut self, client: usize, request: u64) {
        if self.clients.request_numbers[client] != request {
            return;
        }
        if let Some(pending) = self.clients.pending[client].take() {
            self.coverage.record("client timed out");
            self.log(|_| format!("client {client} abandons its request to node {}", pending.node + 1));
            if let Expected::Write { operation, .. } = pending.expected
                && self.deadlines.cancel(&operation.to_le_bytes())
            {
                self.coverage.record("write cancelled");
            }
            if matches!(pending.expected, Expected::Read { .. }) {
                self.clients.history.rejected(self.now.0, pending.id);
            }
            self.clients.assumed_leaders.remove(&(client, pending.group));
            self.clients.request_numbers[client] += 1;
            self.after(Duration::from_micros(50), Event::Client { client });
        }
    }

    /// Picks the node for a request. This is usually the client's assumed leader, sometimes a node that currently claims to lead,
    /// and occasionally a random node.
    fn choose_node(&mut self, client: usize, group: GroupId) -> usize {
        let random_node = self.rng.index(self.nodes.len());
        if self.rng.chance(5) {
            return random_node;
        }
        if let Some(&assumed_leader) = self.clients.assumed_leaders.get(&(client, group))
            && (self.clients.behaviours[client].keeps_leader || self.rng.chance(80))
        {
            return assumed_leader;
        }
        let leads = |raft: &raftyard_raft::Raft| raft.role() == raftyard_raft::Role::Leader;
        let leaders: Vec<usize> = self.replicas(group).filter(|(_, raft)| leads(raft)).map(|(node, _)| node).collect();
        let leader = self.rng.pick(&leaders).unwrap_or(random_node);
        self.clients.assumed_leaders.insert((client, group), leader);
        leader
    }

    /// Collects the responses to the clients and the operator.
    pub(crate) fn collect_responses(&mut self) -> Result<(), String> {
        for client in 0..self.clients.count() {
            let Some(pending) = self.clients.pending[client].take() else { continue };
            match self.handle_response(client, &pending)? {
                false => self.clients.pending[client] = Some(pending),
                true => {
                    self.clients.request_numbers[client] += 1;
                    let longest = if self.now < self.clients.focus.1 { 3_000 } else { 40_000 };
                    let pause = self.rng.micros(50, longest);
                    self.after(pause, Event::Client { client });
                }
            }
        }
        self.collect_operator()
    }

    /// Records the response to a request. Returns whether there was one.
    fn handle_response(&mut self, client: usize, pending: &PendingRequest) -> Result<bool, String> {
        let now = self.now.0;
        let &PendingRequest { id, group, node, at, .. } = pending;
        match &pending.expected {
            Expected::Write { operation, receiver } => match receiver.try_recv(&mut self.coverage) {
                Err(oneshot::TryRecvError::Empty) => return self.check_not_overdue(client, node, at),
                Ok(Ok(applied)) => {
                    self.coverage.record("write acknowledged");
                    self.log(|_| format!("client {client} wrote {operation}, index {}", applied.index));
                    if crate::machine::operation(&applied.response) != *operation {
                        return Err(format!("operation {operation} got the response of another operation"));
                    }
                    self.checks.acknowledged(group, *operation, applied.index)?;
                    self.shape.ledger.lock().record_acknowledgement(group, self.now, applied.index);
                    self.clients.history.written(now, id);
                }
                Ok(Err(ProposeError::NotProposed(reason))) => {
                    self.coverage.record("write rejected");
                    self.log(|_| format!("client {client} did not write {operation}: {reason}"));
                    self.checks.rejected(*operation);
                    self.clients.history.rejected(now, id);
                    match reason {
                        NotProposed::NotLeader { leader: Some(leader) } => {
                            self.clients.assumed_leaders.insert((client, group), leader.0 as usize - 1);
                        }
                        _ => drop(self.clients.assumed_leaders.remove(&(client, group))),
                    }
                }
                // If the mailbox was full or the node was down, the request was dropped together with its reply channel.
                Err(oneshot::TryRecvError::Disconnected) | Ok(Err(ProposeError::Unknown(_))) => {
                    self.coverage.record("write unknown");
                    self.log(|_| format!("client {client} does not know the outcome of write {operation}"));
                    self.clients.assumed_leaders.remove(&(client, group));
                }
            },
            Expected::Read { mode, receiver } => match receiver.try_recv(&mut self.coverage) {
                Err(oneshot::TryRecvError::Empty) => return self.check_not_overdue(client, node, at),
                Ok(Ok(response)) if !has_timed_out(&response) => {
                    self.coverage.record(match mode {
                        ReadMode::Index => "read by index",
                        ReadMode::Lease => "read by lease",
                        ReadMode::Follower => "read on a follower",
                    });
                    self.shape.ledger.lock().check_state(
                        group,
                        index_seen(&response),
                        fingerprint(&response.response),
                    )?;
                    let value = operation(&response.response);
                    self.log(|_| format!("client {client} read {value}, applied {}", response.index));
                    self.clients.history.read(now, id, (value != 0).then_some(value));
                }
                Err(oneshot::TryRecvError::Disconnected) | Ok(_) => {
                    self.coverage.record("read failed");
                    self.clients.history.rejected(now, id);
                    self.clients.assumed_leaders.remove(&(client, group));
                }
            },
        }
        Ok(true)
    }

    /// Whether a node should have responded by now to a request that was sent at `at`.
    pub(crate) fn is_overdue(&self, node: usize, at: Instant) -> bool {
        let since = self.nodes[node].paused_until.max(at);
        self.now.since(since) > PROPOSAL_TIMEOUT * RESPONSE_TIMEOUTS + Duration::from_secs(1)
    }

    /// Checks that a pending request is not overdue. A node that is running and not paused must resolve every request in time.
    fn check_not_overdue(&mut self, client: usize, node: usize, at: Instant) -> Result<bool, String> {
        if self.is_overdue(node, at) {
            return Err(format!(
                "client {client} has had no response from node {} since {} s",
                node + 1,
                at.0 as f64 / 1e9
            ));
        }
        Ok(false)
    }
}
