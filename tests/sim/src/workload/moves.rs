//! Moves groups between the cores of a node, and crashes nodes during moves.

use crate::network::snapshot_begin;
use crate::world::{Event, World};
use asyncband::oneshot;
use raftyard_raft::GroupId;
use raftyard_runtime::core::port::CoreId;
use raftyard_runtime::request::{ControlError, Request};
use std::time::Duration;

/// A move in progress.
#[derive(Debug)]
struct Move {
    node: usize,
    group: GroupId,
    receiver: oneshot::Receiver<Result<(), ControlError>>,
}

/// All moves in progress.
#[derive(Debug, Default)]
pub(crate) struct Moves(Vec<Move>);

impl World {
    /// Moves a random group of a node to another core. Often crashes the node before the move completes.
    pub(crate) fn move_some_group(&mut self, node: usize) {
        let Some(group) = self.any_group() else { return };
        if self.shape.stresses_restarts && self.rng.chance(30) {
            return self.move_repeatedly(node, group);
        }
        if self.move_group(node, group) && self.rng.chance(35) {
            let wait = self.rng.micros(50, 6_000);
            self.after(wait, Event::QuickRestart { node });
        }
    }

    /// Moves a group between cores repeatedly. Many of these moves are interrupted by a crash.
    pub(crate) fn move_repeatedly(&mut self, node: usize, group: GroupId) {
        let moves_left = 2 + self.rng.below(8) as u32;
        self.after(Duration::ZERO, Event::NextMove { node, group, moves_left });
    }

    /// Starts the next move of a group that is moved repeatedly.
    pub(crate) fn start_next_move(&mut self, node: usize, group: GroupId, moves_left: u32) {
        if !self.in_storm || moves_left == 0 {
            return;
        }
        let here = self.nodes[node].core.as_ref().is_some_and(|cores| cores.replica(group).is_some());
        if here && self.move_group(node, group) {
            self.coverage.record("group moved repeatedly");
            if self.rng.chance(50) {
                self.nodes[node].crash_after = Some(1 + self.rng.below(12));
            }
        }
        let pause = self.rng.micros(1_000, 20_000);
        self.after(pause, Event::NextMove { node, group, moves_left: moves_left - 1 });
    }

    /// If the frame offers a snapshot to a follower, sometimes moves that follower to another core during the transfer.
    pub(crate) fn move_with_snapshot(&mut self, node: usize, frame: &[u8]) {
        let Some(begin) = snapshot_begin(frame).filter(|_| self.in_storm) else { return };
        if !self.rng.chance(50) {
            return;
        }
        if self.move_group(node, begin.group) {
            self.coverage.record("move during a snapshot");
            // A restart reveals whether the new log is complete.
            if self.rng.chance(40) {
                let wait = self.rng.micros(5_000, 60_000);
                self.after(wait, Event::QuickRestart { node });
            }
        }
    }

    /// Asks a node to move a group to a random other core. Returns false if the node is down or has only one core.
    pub(crate) fn move_group(&mut self, node: usize, group: GroupId) -> bool {
        let Some(cores) = &self.nodes[node].core else { return false };
        let count = cores.cores.len() as u64;
        if count < 2 {
            return false;
        }
        let to = (u64::from(cores.core_of(group).0) + 1 + self.rng.below(count - 1)) % count;
        self.log(|_| format!("node {}: group {group} is asked to move to core {to}", node + 1));
        let (reply, receiver) = oneshot::channel();
        self.request(node, Request::MoveGroup { group, to: CoreId(to as u16), reply });
        self.moves.0.push(Move { node, group, receiver });
        true
    }

    /// Collects the results of moves.
    pub(crate) fn collect_moves(&mut self) {
        let mut moves = std::mem::take(&mut self.moves.0);
        moves.retain(|Move { node, group, receiver }| {
            let class = match receiver.try_recv() {
                Err(oneshot::TryRecvError::Empty) => return true,
                Err(oneshot::TryRecvError::Disconnected) => "crash during a move",
                Ok(Ok(())) => "group moved to another core",
                Ok(Err(_)) => "move aborted",
            };
            self.log(|_| format!("node {}: group {group}: {class}", node + 1));
            self.coverage.record(class);
            false
        });
        self.moves.0 = moves;
    }
}
