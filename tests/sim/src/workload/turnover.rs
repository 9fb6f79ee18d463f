//! Adds, drains and retires nodes during the storm. A retired node keeps running, with its own disk or an empty one, and tries to
//! reconnect. The guarantees of draining and retirement are checked after the cluster has recovered.

use crate::faults::CALM;
use crate::network::kind;
use crate::node::SimNode;
use crate::world::{Event, TICK, World};
use asyncband::oneshot;
use raftyard_raft::{GroupId, NodeId};
use raftyard_runtime::core::port::Input;
use raftyard_runtime::request::Request;
use raftyard_runtime::wire::FrameKind;
use std::collections::BTreeSet;
use std::time::Duration;

/// How long handing over, or an election among draining nodes, may take.
const TIMEOUT: Duration = Duration::from_secs(10);
/// Longer than leaders wait before they rebalance, and than a rejected node waits before it dials again.
const OBSERVATION: Duration = Duration::from_secs(6);

#[derive(Debug, Default)]
pub(crate) struct Turnover {
    added: bool,
    draining: BTreeSet<usize>,
    retired: Option<usize>,
    /// Every node has recorded the retirement, so the operator no longer repeats it after a restart.
    settled: bool,
    /// A node that has sent a frame to the retired node since then.
    contacted_by: Option<usize>,
}

impl Turnover {
    pub(crate) fn note_frame(&mut self, from: usize, to: usize, frame: &[u8]) {
        if self.settled && self.retired == Some(to) && kind(frame) != FrameKind::Refusal as u8 {
            self.contacted_by = Some(from);
        }
    }
}

impl World {
    /// Adds, retires or drains a random node, and schedules the next such action.
    pub(crate) fn change_nodes(&mut self) -> Result<(), String> {
        if !self.in_storm {
            self.drain_all(false);
            return Ok(());
        }
        let node = self.rng.index(self.nodes.len());
        match self.rng.below(10) {
            0 | 1 => self.add_node()?,
            2 | 3 => self.retire(self.nodes.iter().position(|node| node.lost).unwrap_or(node)),
            _ => self.drain(node, !self.turnover.draining.contains(&node)),
        }
        let pause = self.rng.micros(20_000, 700_000);
        self.after(pause, Event::Turnover);
        Ok(())
    }

    /// Starts a node that no other node knows. The operator assigns replicas to it as usual.
    fn add_node(&mut self) -> Result<(), String> {
        // The new node has no record of its peers, so it would accept a peer with an emptied or rolled back disk.
        let is_unsafe = |(position, node): (usize, &SimNode)| {
            node.corrupted || node.lost && self.turnover.retired != Some(position)
        };
        if self.turnover.added || self.shape.discoverable.is_none() || self.nodes.iter().enumerate().any(is_unsafe) {
            return Ok(());
        }
        self.coverage.record("node added");
        self.turnover.added = true;
        self.shape.spares += 1;
        self.nodes.push(SimNode::new(NodeId(self.shape.node_count() as u64), &self.shape, &mut self.rng));
        self.start(self.nodes.len() - 1)
    }

    /// Retires a node that is still a member of groups and may lead some. The operator replaces its replicas afterwards.
    fn retire(&mut self, node: usize) {
        if self.turnover.retired.is_some() || !(self.nodes[node].lost || self.is_dispensable(node)) {
            return;
        }
        self.coverage.record("node retired");
        self.log(|_| format!("node {} is retired", node + 1));
        self.turnover.retired = Some(node);
        self.nodes[node].lost = true;
        (0..self.nodes.len()).for_each(|other| self.repeat_instructions(other));
        if self.rng.chance(30) {
            self.crash(node, true);
            self.nodes[node].lose_disk(&self.shape, &mut self.rng);
        }
    }

    fn is_dispensable(&self, node: usize) -> bool {
        self.nodes.iter().all(|node| !node.lost && !node.corrupted) && self.can_lose(node)
    }

    fn drain(&mut self, node: usize, draining: bool) {
        self.log(|_| format!("node {} is draining: {draining}", node + 1));
        self.turnover.draining.remove(&node);
        self.turnover.draining.extend(draining.then_some(node));
        self.notify_cores(node, || Request::Drain { draining });
    }

    fn drain_all(&mut self, draining: bool) {
        (0..self.nodes.len()).for_each(|node| self.drain(node, draining));
    }

    /// Repeats the retire and drain requests, as an application would after each start.
    pub(crate) fn repeat_instructions(&mut self, node: usize) {
        if let Some(retired) = self.turnover.retired.filter(|_| !self.turnover.settled) {
            let retired = self.nodes[retired].id;
            self.notify_cores(node, || Request::Retire { node: retired, reply: oneshot::channel().0 });
        }
        if self.turnover.draining.contains(&node) {
            self.drain(node, true);
        }
    }

    fn notify_cores(&mut self, node: usize, request: impl Fn() -> Request) {
        for core in 0..usize::from(self.nodes[node].options.cores) {
            self.input(node, core, Input::Mail(request()));
        }
    }

    pub(crate) fn check_turnover(&mut self) -> Result<(), String> {
        let group = self.operator.any_group(&mut self.rng).expect("a storm has at least one group");
        let (node, _) = self.leader(group).expect("the cluster has recovered");
        // Peers cannot detect the copy of a node that had no space to record its incarnation.
        let copy_is_detectable = self.nodes[node].options.cores == 1 && !self.nodes[node].incarnation_unrecorded;
        if self.nodes.iter().any(|node| node.corrupted) {
            return Ok(());
        } else if self.turnover.retired.is_some() {
            self.check_retirement(node)?;
        } else if self.rng.chance(30) && copy_is_detectable && self.is_dispensable(node) {
            self.check_live_copy(node)?;
        } else {
            self.check_drain(node, group)?;
        }
        self.wait_for_recovery(self.now.after(CALM))
    }

    /// Checks that no node communicates with the retired node, even after a restart without a repeated request.
    fn check_retirement(&mut self, restarted: usize) -> Result<(), String> {
        self.turnover.settled = true;
        self.crash(restarted, true);
        self.run(self.now.after(OBSERVATION))?;
        self.coverage.record("retired node excluded");
        self.turnover
            .contacted_by
            .map_or(Ok(()), |node| Err(format!("node {} communicates with a node that it has retired", node + 1)))
    }

    /// Checks that a draining node hands over the groups that it leads, gets none back, and passes on a leadership that is
    /// transferred to it. Also checks that leaders are still elected when all nodes are draining.
    fn check_drain(&mut self, node: usize, group: GroupId) -> Result<(), String> {
        let is_drained = |world: &World| world.is_drained(node) && world.all_have_leaders();
        self.drain(node, true);
        self.wait_for("a draining node hands over", is_drained)?;
        let end = self.now.after(OBSERVATION);
        while self.now < end {
            self.run(self.now.after(TICK))?;
            if !self.is_drained(node) {
                return Err(format!("node {} is draining, but regained leadership", node + 1));
            }
        }
        if let Some((leader, _)) = self.leader(group) {
            self.transfer_to(group, leader, node);
        }
        self.run(self.now.after(Duration::from_millis(500)))?;
        self.wait_for("a draining node hands over a leadership that was transferred to it", is_drained)?;
        self.coverage.record("node drained");
        self.drain_all(true);
        if let Some((leader, _)) = self.leader(group) {
            self.crash(leader, false);
        }
        self.wait_for("draining nodes elect a leader", World::all_have_leaders)?;
        self.drain_all(false);
        Ok(())
    }

    /// Whether a node leads no group that another node could lead.
    fn is_drained(&self, node: usize) -> bool {
        self.operator.groups().into_iter().all(|group| {
            let Some((_, raft)) = self.leader(group).filter(|(leader, _)| *leader == node) else { return true };
            let mut others = raft.configuration().voters().filter(|voter| voter.replica != raft.replica());
            others.all(|voter| self.shape.is_witness(voter.node, group))
        })
    }

    fn all_have_leaders(&self) -> bool {
        self.operator.groups().into_iter().all(|group| self.leader(group).is_some())
    }

    pub(crate) fn wait_for(&mut self, goal: &str, holds: impl Fn(&World) -> bool) -> Result<(), String> {
        let end = self.now.after(TIMEOUT);
        while !holds(self) {
            if self.now >= end {
                return Err(format!("not within {TIMEOUT:?}: {goal}"));
            }
            self.run(self.now.after(TICK))?;
        }
        Ok(())
    }
}
