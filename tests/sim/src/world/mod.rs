//! The simulated world: one event queue, and the nodes whose inputs and outputs it carries.

mod dispatch;
mod event;
mod trace;
mod turn;

pub(crate) use event::Event;

use crate::callers::Callers;
use crate::checks::Checks;
use crate::checks::deadlines::Deadlines;
use crate::coverage::Coverage;
use crate::faults::late_snapshots::LateSnapshot;
use crate::faults::leader_return::ReturningLeader;
use crate::faults::overwrite_during_move::HeldAppend;
use crate::network::Net;
use crate::node::SimNode;
use crate::partitions::Partitions;
use crate::shape::Shape;
use crate::workload::clients::Clients;
use crate::workload::moves::Moves;
use crate::workload::operator::Operator;
use crate::workload::single_replica::SingleReplicaGroups;
use crate::workload::turnover::Turnover;
use crate::world::event::Queue;
use raftyard_raft::{GroupId, Instant, NodeId, Raft, Role};
use raftyard_runtime::core::port::Input;
use raftyard_runtime::mailbox::SendError;
use raftyard_runtime::request::Request;
use raftyard_testkit::Rng;
use std::collections::VecDeque;
use std::time::Duration;

pub(crate) struct World {
    pub(crate) shape: Shape,
    /// The true time. Each node has a separate clock.
    pub(crate) now: Instant,
    pub(crate) rng: Rng,
    queue: Queue,
    /// When the callers of all nodes last looked for their results.
    collected_at: Instant,
    pub(crate) nodes: Vec<SimNode>,
    pub(crate) net: Net,
    pub(crate) checks: Checks,
    pub(crate) deadlines: Deadlines,
    pub(crate) clients: Clients,
    pub(crate) callers: Callers,
    pub(crate) operator: Operator,
    pub(crate) coverage: Coverage,
    pub(crate) moves: Moves,
    /// Whether this schedule adds, drains and retires nodes.
    pub(crate) has_turnover: bool,
    pub(crate) turnover: Turnover,
    pub(crate) single: SingleReplicaGroups,
    /// A hash of all events in order. Two runs of the same seed produce the same hash.
    pub(crate) trace_hash: u64,
    /// The latest lines of the readable trace, if tracing is enabled.
    pub(crate) trace_lines: Option<VecDeque<String>>,
    /// Whether the storm of faults and load is still running.
    pub(crate) in_storm: bool,
    /// Whether one more node may crash while it installs a snapshot, after the storm.
    pub(crate) may_lose_snapshot: bool,
    pub(crate) roles: Vec<(usize, GroupId, String)>,
    pub(crate) returning_leader: ReturningLeader,
    pub(crate) held_append: Option<HeldAppend>,
    pub(crate) late_snapshot: Option<LateSnapshot>,
    pub(crate) partitions: Partitions,
}

/// The random stream that selects the optional features of a seed.
pub(crate) const FEATURES_STREAM: u64 = 1;
/// The random stream that selects whether a seed sends requests between nodes.
const CALLS_STREAM: u64 = 3;
/// The random stream that selects slow hardware and a store. The callers continue the features' stream, so another draw
/// from that stream would change every seed.
const PLATFORM_STREAM: u64 = 6;
pub(crate) const TICK: Duration = Duration::from_millis(10);

impl World {
    /// The world of a seed's storm.
    pub(crate) fn new(seed: u64, tracing: bool) -> Result<World, String> {
        let (mut rng, mut features) = (Rng::new(seed), Rng::stream(seed, FEATURES_STREAM));
        let mut shape = Shape::random(&mut rng);
        shape.choose_features(&mut features);
        let mut platform = Rng::stream(seed, PLATFORM_STREAM);
        shape.choose_capacity(&mut platform);
        shape.choose_store(&mut platform);
        shape.choose_opening(&mut platform);
        shape.mixes_cores = platform.chance(20);
        let callers = Callers::choose(&shape, features);
        let mut world = World::with_shape(shape, rng, tracing)?;
        world.has_turnover = seed % 3 == 2 && world.shape.nodes > 1;
        world.callers = callers;
        let mut calls = Rng::stream(seed, CALLS_STREAM);
        world.clients.forward = calls.chance(30);
        if calls.chance(15) {
            world.callers.add_messenger();
        }
        Ok(world)
    }

    /// Starts the nodes and the groups of `shape`.
    pub(crate) fn with_shape(shape: Shape, rng: Rng, tracing: bool) -> Result<World, String> {
        World::stopped(shape, rng, tracing).start_nodes()
    }

    /// Creates a world whose nodes have not started yet.
    pub(crate) fn stopped(shape: Shape, mut rng: Rng, tracing: bool) -> World {
        let nodes = (1..=shape.node_count() as u64).map(|id| SimNode::new(NodeId(id), &shape, &mut rng)).collect();
        let mut world = World {
            clients: Clients::new(shape.clients, &mut rng),
            deadlines: Deadlines::new(shape.cluster.is_some()),
            operator: Operator::default(),
            callers: Callers::none(),
            has_turnover: false,
            in_storm: !shape.scripted,
            may_lose_snapshot: !shape.scripted,
            turnover: Turnover::default(),
            shape,
            now: Instant(1),
            rng,
            queue: Queue::default(),
            collected_at: Instant(0),
            nodes,
            net: Net::default(),
            checks: Checks::default(),
            coverage: Coverage::default(),
            moves: Moves::default(),
            single: SingleReplicaGroups::default(),
            trace_hash: 0xcbf2_9ce4_8422_2325,
            trace_lines: tracing.then(VecDeque::new),
            returning_leader: None,
            held_append: None,
            late_snapshot: None,
            partitions: Partitions::default(),
            roles: Vec::new(),
        };
        world.log(|world| format!("{:?}", world.shape));
        world.define_groups();
        // The state machines of single-replica groups have no disk, unlike a store.
        if world.shape.stresses_restarts && world.shape.cluster.is_none() && !world.shape.machines.share_store {
            world.plan_single_groups();
        }
        world
    }

    pub(crate) fn start_nodes(mut self) -> Result<World, String> {
        for node in 0..self.nodes.len() {
            self.start(node)?;
        }
        Ok(self)
    }

    pub(crate) fn schedule(&mut self, at: Instant, event: Event) {
        self.queue.push(at, event);
    }

    pub(crate) fn after(&mut self, delay: Duration, event: Event) {
        self.schedule(self.now.after(delay), event);
    }

    pub(crate) fn is_running(&self, node: usize, incarnation: u64) -> bool {
        self.nodes[node].core.is_some() && self.nodes[node].incarnation == incarnation
    }

    pub(crate) fn input(&mut self, node: usize, core: usize, input: Input<'_>) {
        let local = self.nodes[node].local(self.now);
        if let Some(cores) = &mut self.nodes[node].core {
            cores.wake(core);
            cores.take_aggregates(core, local);
            // The frames are small, so the limit is low. A shorter rest is copied.
            if let Input::Bytes { link, bytes } = input
                && let Some(mut frame) = cores.cores[core].lend_frame(link, 24)
            {
                self.coverage.record("frame received directly");
                let following = frame.fill(bytes);
                cores.cores[core].return_frame(local, link, frame, following);
            } else {
                cores.cores[core].handle(local, input);
            }
            self.turn_soon(node);
            self.start_pending_pause(node, core);
        }
    }

    /// Sends a request to a node, as any application thread would. Returns false if the node is down or its mailbox is full.
    pub(crate) fn request(&mut self, node: usize, request: Request) -> bool {
        let Some(cores) = &self.nodes[node].core else { return false };
        match cores.send(request) {
            Ok(()) => {
                self.turn_soon(node);
                true
            }
            Err(SendError::Full(..)) => {
                self.coverage.record("mailbox full");
                false
            }
            Err(SendError::Closed(_)) => false,
        }
    }

    pub(crate) fn hash_event(&mut self, words: &[u64]) {
        for word in words {
            self.trace_hash = (self.trace_hash ^ word).wrapping_mul(0x0000_0100_0000_01b3).rotate_left(5);
        }
    }

    /// A random group for a fault to aim at.
    pub(crate) fn any_group(&mut self) -> Option<GroupId> {
        let groups = self.groups();
        self.rng.pick(&groups)
    }

    /// The operator's groups, or the group of each running replica if the nodes run a `Cluster`.
    pub(crate) fn groups(&self) -> Vec<GroupId> {
        if self.shape.cluster.is_none() {
            return self.operator.groups();
        }
        self.nodes.iter().flat_map(|node| &node.core).flat_map(|cores| cores.replicas()).map(Raft::group).collect()
    }

    /// The replicas of a group that are up, with their nodes. A group with the same id in another cluster's store does not count.
    pub(crate) fn replicas(&self, group: GroupId) -> impl Iterator<Item = (usize, &Raft)> {
        let nodes = self.nodes.iter().enumerate().filter(|(_, node)| !node.is_foreign());
        nodes.filter_map(move |(position, node)| Some((position, node.core.as_ref()?.replica(group)?)))
    }

    /// The node that leads a group in its highest term.
    pub(crate) fn leader(&self, group: GroupId) -> Option<(usize, &Raft)> {
        let leads = self.replicas(group).filter(|(_, raft)| raft.role() == Role::Leader);
        leads.max_by_key(|(_, raft)| raft.term())
    }
}
