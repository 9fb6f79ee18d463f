//! The steps from which drills are built. Each step advances the simulation until it is complete, or fails after a deadline.

use super::load::Load;
use super::{Scenario, ensure};
use crate::checks::ledger::Fingerprint;
use crate::machine::{command, fingerprint, query};
use crate::shape::Shape;
use crate::world::World;
use asyncband::oneshot;
use bytes::Bytes;
use raftyard_raft::{Configuration, GroupId, LogIndex, Member, MemberChange, NodeId, Raft, ReplicaId};
use raftyard_runtime::group::{GroupConfig, Joining};
use raftyard_runtime::health::{CoreHealth, GroupProblem};
use raftyard_runtime::request::{Applied, CreateGroupError, ProposeError, ReadMode, Reply, Request};
use raftyard_testkit::Rng;
use std::time::Duration;

/// The random stream of a drill, which differs from the streams of the storm with the same seed.
const DRILL_STREAM: u64 = 2;
/// The deadline of a step that does not specify its own.
pub(super) const TIMEOUT: Duration = Duration::from_secs(20);
/// The interval at which a step checks for a reply.
const POLL_INTERVAL: Duration = Duration::from_micros(500);
/// The interval at which a step repeats an attempt.
const RETRY_INTERVAL: Duration = Duration::from_millis(40);

/// A world under the control of a script.
pub(crate) struct Drill {
    pub(crate) world: World,
    pub(super) rng: Rng,
    operations: u64,
    /// The acknowledged writes, with their indexes.
    pub(super) acknowledged: Vec<(u64, LogIndex)>,
    /// The load that runs in the background.
    pub(super) load: Option<Load>,
}

/// A write whose result has not been collected.
pub(super) struct Proposal {
    group: GroupId,
    operation: u64,
    receiver: oneshot::Receiver<Result<Applied, ProposeError>>,
}

impl Proposal {
    pub(super) fn is_pending(&self) -> bool {
        !self.receiver.has_message()
    }
}

impl Drill {
    pub(crate) fn new(scenario: &Scenario, number: u64, tracing: bool) -> Result<Drill, String> {
        let mut rng = Rng::stream(number, DRILL_STREAM);
        let mut shape = Shape {
            nodes: 3,
            spares: 0,
            groups: 0,
            clients: 0,
            mailbox_max: 64,
            mailbox_bytes_max: 1 << 20,
            proposals_max: 64,
            uncommitted_bytes_max: 1 << 20,
            stresses_restarts: false,
            log_bytes_max: None,
            discoverable: None,
            witness: None,
            scripted: true,
            ..Shape::random(&mut rng)
        };
        shape.options.cores = 1 + u16::from(rng.chance(30));
        shape.machines.deletes = true;
        (scenario.prepare)(&mut shape, &mut rng);
        let mut world = World::with_shape(shape, Rng::new(rng.next_u64()), tracing)?;
        world.log(|_| format!("drill {number}: {}", scenario.name));
        Ok(Drill { world, rng, operations: 0, acknowledged: Vec::new(), load: None })
    }

    pub(super) fn advance(&mut self, time: Duration) -> Result<(), String> {
        let until = self.world.now.after(time);
        match &mut self.load {
            Some(load) => load.run(&mut self.world, until),
            None => self.world.run(until),
        }
    }

    pub(super) const fn load(&mut self) -> &mut Load {
        self.load.as_mut().expect("the drill has started a load")
    }

    /// Repeats `attempt` until it returns a value. Fails if that takes longer than `timeout`.
    pub(super) fn retry<T>(
        &mut self,
        goal: &str,
        timeout: Duration,
        mut attempt: impl FnMut(&mut Drill) -> Result<Option<T>, String>,
    ) -> Result<T, String> {
        self.world.log(|_| format!("drill: waiting until {goal}"));
        let deadline = self.world.now.after(timeout);
        loop {
            if let Some(value) = attempt(self)? {
                return Ok(value);
            }
            ensure(self.world.now < deadline, || format!("not within {timeout:?}: {goal}"))?;
            self.advance(RETRY_INTERVAL)?;
        }
    }

    pub(super) fn wait_until(&mut self, goal: &str, holds: impl Fn(&Drill) -> bool) -> Result<(), String> {
        self.retry(goal, TIMEOUT, |drill| Ok(holds(drill).then_some(())))
    }

    /// Sends a request without waiting for the reply.
    pub(super) fn send<T>(&mut self, node: usize, request: impl FnOnce(Reply<T>) -> Request) -> oneshot::Receiver<T> {
        let (reply, receiver) = oneshot::channel();
        self.world.request(node, request(reply));
        receiver
    }

    /// Waits for a reply. Returns `None` if the node is down, or crashes before it replies.
    pub(super) fn receive<T>(&mut self, receiver: &oneshot::Receiver<T>) -> Result<Option<T>, String> {
        let deadline = self.world.now.after(TIMEOUT);
        while self.world.now < deadline {
            match receiver.try_recv() {
                Err(oneshot::TryRecvError::Empty) => self.advance(POLL_INTERVAL)?,
                result => return Ok(result.ok()),
            }
        }
        Err(format!("no reply within {TIMEOUT:?}: {}", std::any::type_name::<T>()))
    }

    pub(super) fn call<T>(
        &mut self,
        node: usize,
        request: impl FnOnce(Reply<T>) -> Request,
    ) -> Result<Option<T>, String> {
        let receiver = self.send(node, request);
        self.receive(&receiver)
    }

    pub(super) fn replica(&self, node: usize, group: GroupId) -> Option<&Raft> {
        self.world.nodes[node].core.as_ref()?.replica(group)
    }

    /// Waits until the group has a leader, and returns its node.
    pub(super) fn leader(&mut self, group: GroupId) -> Result<usize, String> {
        self.retry("a leader is elected", TIMEOUT, |drill| Ok(drill.world.leader(group).map(|(node, _)| node)))
    }

    /// The operations that a node's state machine has applied.
    pub(super) fn applied(&self, node: usize, group: GroupId) -> Vec<u64> {
        self.world.nodes[node].machines.lock().applied.get(&group).cloned().unwrap_or_default()
    }
}

/// Operations on groups.
impl Drill {
    /// Creates the group on all of `nodes`.
    pub(super) fn create(&mut self, group: GroupId, nodes: &[usize]) -> Result<(), String> {
        let configuration = configuration(nodes, 1);
        nodes.iter().try_for_each(|node| self.create_on(*node, group, &configuration))
    }

    pub(super) fn create_on(&mut self, node: usize, group: GroupId, members: &Configuration) -> Result<(), String> {
        let config = GroupConfig { group, configuration: members.clone(), preferred_leader: None };
        self.create_with(node, |reply| Request::CreateGroup { config: config.clone(), reply })
    }

    pub(super) fn join(&mut self, group: GroupId, member: Member) -> Result<(), String> {
        let joining = Joining { group, replica: member.replica };
        self.create_with(member.node.0 as usize - 1, |reply| Request::JoinGroup { joining, reply })
    }

    pub(super) fn create_with(
        &mut self,
        node: usize,
        request: impl Fn(Reply<Result<(), CreateGroupError>>) -> Request,
    ) -> Result<(), String> {
        self.retry("a replica is created", TIMEOUT, |drill| match drill.call(node, &request)? {
            Some(Ok(()) | Err(CreateGroupError::Exists(_))) => Ok(Some(())),
            Some(Err(error)) => Err(format!("node {} fails to create a replica: {error}", node + 1)),
            None => Ok(None),
        })
    }

    /// Removes a node's replica, even if it is still a member.
    pub(super) fn remove(&mut self, node: usize, group: GroupId) -> Result<(), String> {
        self.world.expect_removal(node, group);
        match self.call(node, |reply| Request::RemoveGroup { group, anyway: true, reply })? {
            Some(Ok(())) => self.world.check_destroyed(node, group),
            other => Err(format!("node {} fails to remove its replica: {other:?}", node + 1)),
        }
    }

    /// Requests a change until the leader has committed a final configuration for which `is_done` holds.
    pub(super) fn change(
        &mut self,
        group: GroupId,
        change: MemberChange,
        is_done: impl Fn(&Configuration) -> bool,
    ) -> Result<(), String> {
        self.retry(&format!("{change:?} is committed"), TIMEOUT, |drill| {
            let Some((node, leader)) = drill.world.leader(group) else { return Ok(None) };
            let (committed, _) = leader.committed_configuration();
            if is_done(committed) && !committed.is_joint() {
                return Ok(Some(()));
            }
            drill.call(node, |reply| Request::ChangeMembership {
                group,
                changes: vec![change],
                context: Bytes::new(),
                reply,
            })?;
            Ok(None)
        })
    }

    /// Replaces the member on a node with a new one, as the runbook describes.
    pub(super) fn replace(&mut self, group: GroupId, old: ReplicaId, new: Member) -> Result<(), String> {
        self.change(group, MemberChange::Remove(old), |members| members.node_of(old).is_none())?;
        self.join(group, new)?;
        self.change(group, MemberChange::AddVoterWhenCaughtUp(new), |members| members.is_voter(new.replica))
    }

    pub(super) fn propose(&mut self, node: usize, group: GroupId, padding: usize) -> Proposal {
        self.operations += 1;
        let (operation, key) = (self.operations, self.operations % 3);
        let receiver =
            self.send(node, |reply| Request::Propose { group, data: command(operation, key, padding), reply });
        Proposal { group, operation, receiver }
    }

    /// Waits for the result of a write, and records it for the final check.
    pub(super) fn outcome(&mut self, proposal: &Proposal) -> Result<Option<Result<Applied, ProposeError>>, String> {
        let result = self.receive(&proposal.receiver)?;
        match &result {
            Some(Ok(applied)) => {
                self.acknowledged.push((proposal.operation, applied.index));
                self.world.checks.expect_applied(proposal.group, proposal.operation, applied.index);
            }
            Some(Err(ProposeError::NotProposed(_))) => self.world.checks.rejected(proposal.operation),
            Some(Err(ProposeError::Unknown(_))) | None => {}
        }
        Ok(result)
    }

    /// Writes until `count` more writes are acknowledged.
    pub(super) fn write(&mut self, group: GroupId, count: u64) -> Result<(), String> {
        let target = self.acknowledged.len() + count as usize;
        self.retry("writes are acknowledged", TIMEOUT, |drill| {
            while drill.acknowledged.len() < target {
                let Some((node, _)) = drill.world.leader(group) else { return Ok(None) };
                let burst = (target - drill.acknowledged.len()).min(1 + drill.rng.index(6));
                let proposals: Vec<Proposal> = (0..burst).map(|_| drill.propose(node, group, 0)).collect();
                let before = drill.acknowledged.len();
                proposals.iter().try_for_each(|proposal| drill.outcome(proposal).map(drop))?;
                if drill.acknowledged.len() == before {
                    return Ok(None);
                }
            }
            Ok(Some(()))
        })
    }

    /// Writes a random number of commands, with transient faults in between.
    pub(super) fn write_under_faults(&mut self, group: GroupId) -> Result<(), String> {
        for _ in 0..2 {
            self.disturb(group);
            let count = 1 + self.rng.below(8);
            self.write(group, count)?;
        }
        self.world.net.unreliable_until = self.world.now;
        self.write(group, 1)
    }

    /// Waits until the replicas on `nodes` follow one leader and have applied its whole log. Returns the leader's node.
    pub(super) fn settle(&mut self, group: GroupId, nodes: &[usize]) -> Result<usize, String> {
        self.retry("all replicas have caught up", TIMEOUT, |drill| {
            let Some((node, leader)) = drill.world.leader(group) else { return Ok(None) };
            let is_current = |raft: &Raft| {
                (raft.leader(), raft.last(), raft.applied()) == (leader.leader(), leader.last(), leader.last().index)
            };
            Ok(nodes.iter().all(|node| drill.replica(*node, group).is_some_and(is_current)).then_some(node))
        })
    }

    /// A linearizable read of a node's state. Returns `None` if the read fails.
    pub(super) fn read(&mut self, node: usize, group: GroupId) -> Result<Option<Fingerprint>, String> {
        let response =
            self.call(node, |reply| Request::Read { group, mode: ReadMode::Follower, query: query(0), reply })?;
        Ok(response.and_then(Result::ok).map(|response| fingerprint(&response.response)))
    }

    /// Checks that the replicas on `nodes` serve reads and return the same state.
    pub(super) fn check_equal(&mut self, group: GroupId, nodes: &[usize]) -> Result<(), String> {
        self.settle(group, nodes)?;
        let read = |node: &usize| self.retry("a replica serves a read", TIMEOUT, |drill| drill.read(*node, group));
        let states = nodes.iter().map(read).collect::<Result<Vec<_>, _>>()?;
        ensure(states.iter().all(|state| *state == states[0]), || format!("reads return different states: {states:x?}"))
    }

    /// Checks that the replicas on `nodes` are equal and hold every acknowledged write exactly once.
    pub(super) fn check_converged(&mut self, group: GroupId, nodes: &[usize]) -> Result<(), String> {
        self.check_equal(group, nodes)?;
        let applied: Vec<Vec<u64>> = nodes.iter().map(|node| self.applied(*node, group)).collect();
        self.world.checks.converged(group, &applied)
    }

    /// Turns off the checks that assume that the group has a single history.
    pub(super) fn allow_forks(&mut self, group: GroupId) {
        self.world.checks.allow_forks(group);
        self.world.shape.ledger.lock().allow_forks(group);
    }
}

/// Faults and health.
impl Drill {
    /// Injects one random fault from which the cluster recovers without help.
    pub(super) fn disturb(&mut self, group: GroupId) {
        let node = self.rng.index(self.world.nodes.len());
        match self.rng.below(8) {
            0 => self.world.crash(node, self.rng.chance(50)),
            1 | 2 => self.world.reset_any(),
            3 => self.world.net.unreliable_until = self.world.now.after(self.rng.micros(5_000, 100_000)),
            4 => drop(self.world.move_group(node, group)),
            5 => self.world.nodes[node].stalled_until = self.world.now.after(self.rng.micros(5_000, 200_000)),
            _ => {}
        }
    }

    /// Crashes a node, which stays down until [`revive`](Drill::revive).
    pub(super) fn kill(&mut self, node: usize) {
        self.world.crash(node, self.rng.chance(50));
        // This cancels the automatic restart, which belongs to the previous incarnation.
        self.world.nodes[node].incarnation += 1;
    }

    pub(super) fn revive(&mut self, node: usize) -> Result<(), String> {
        if self.world.nodes[node].core.is_some() { Ok(()) } else { self.world.start(node) }
    }

    /// Cuts a node off from all others, until the network is healed.
    pub(super) fn isolate(&mut self, node: usize) {
        self.world.log(|_| format!("node {} is cut off", node + 1));
        for other in (0..self.world.nodes.len()).filter(|other| *other != node) {
            self.world.net.blocked.extend([(node, other), (other, node)]);
        }
    }

    /// The health of each core of a node. It is empty if the node is down.
    pub(super) fn health(&mut self, node: usize) -> Result<Vec<CoreHealth>, String> {
        let mut all = Vec::new();
        for core in 0..usize::from(self.world.nodes[node].options.cores) {
            let (reply, receiver) = oneshot::channel();
            let Some(cores) = &self.world.nodes[node].core else { break };
            cores.post(core, Request::Health { reply });
            self.world.turn_soon(node);
            all.extend(self.receive(&receiver)?.and_then(Result::ok).into_iter().flatten());
        }
        Ok(all)
    }

    /// The problems that the health of `nodes` lists.
    pub(super) fn problems(&mut self, nodes: &[usize]) -> Result<Vec<GroupProblem>, String> {
        let mut problems = Vec::new();
        for node in nodes {
            problems.extend(self.health(*node)?.iter().flat_map(|core| &core.unhealthy).map(|group| group.problem));
        }
        Ok(problems)
    }

    /// Waits until the health of one of `nodes` lists `problem`.
    pub(super) fn expect_problem(
        &mut self,
        nodes: &[usize],
        problem: GroupProblem,
        timeout: Duration,
    ) -> Result<(), String> {
        let goal = format!("health reports {problem:?}");
        self.retry(&goal, timeout, |drill| Ok(drill.problems(nodes)?.contains(&problem).then_some(())))
    }

    /// Waits until the health of `nodes` lists no problem.
    pub(super) fn expect_healthy(&mut self, nodes: &[usize]) -> Result<(), String> {
        self.retry("health reports no problem", TIMEOUT, |drill| Ok(drill.problems(nodes)?.is_empty().then_some(())))
    }
}

/// The id of the node with this index.
pub(super) fn node_id(node: usize) -> NodeId {
    NodeId(node as u64 + 1)
}

pub(super) fn member(node: usize, replica: u64) -> Member {
    Member { replica: ReplicaId(replica), node: node_id(node) }
}

/// Voters on `nodes`. The replica on the node with index `n` has the id `first_replica + n`.
pub(super) fn configuration(nodes: &[usize], first_replica: u64) -> Configuration {
    let voters = nodes.iter().map(|node| member(*node, first_replica + *node as u64)).collect();
    Configuration::new(voters).expect("the nodes are distinct")
}
