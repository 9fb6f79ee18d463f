//! The faults that are injected during a storm.

pub(crate) mod ambush;
pub(crate) mod core_pause;
mod corruption;
mod disk;
pub(crate) mod disk_rollback;
pub(crate) mod late_snapshots;
mod late_votes;
pub(crate) mod leader_return;
mod lost_configuration;
mod lost_snapshot;
pub(crate) mod overwrite_during_move;

use crate::faults::core_pause::CorePause;
use crate::shape::capacity::Capacity;
use crate::world::{Event, World};
use raftyard_raft::{GroupId, Raft};
use raftyard_storage::sim::FaultTarget;
use std::time::Duration;

const EIO: i32 = 5;
const ENOSPC: i32 = 28;

impl World {
    /// Injects a random fault and schedules the next one.
    pub(crate) fn fault(&mut self) {
        if !self.in_storm {
            return;
        }
        let node = self.rng.index(self.nodes.len());
        if self.rng.chance(40) {
            self.move_some_group(node);
        }
        if self.rng.chance(6) {
            self.roll_back_any_disk();
        }
        if self.shape.cluster.is_some() && self.rng.chance(5) {
            self.fail_store_soon(node);
        }
        self.threaten_store(node);
        match self.rng.below(1_000) {
            0..160 => {
                let power = self.rng.chance(50);
                self.crash(node, power);
            }
            160..180 => {
                self.coverage.record("all nodes down");
                let power = self.rng.chance(50);
                (0..self.nodes.len()).for_each(|node| self.crash(node, power));
            }
            180..350 => self.reset_any(),
            350..500 => self.partition(node),
            500..560 => {
                self.coverage.record("disk stalled");
                self.nodes[node].stalled_until = self.now.after(self.rng.micros(10_000, 800_000));
                self.log(|_| format!("the disk of node {} stalls", node + 1));
            }
            560..600 => self.pause(node),
            600..630 => self.pause_core(node),
            630..660 => self.fail_disk(node),
            660..760 => {
                let longest = if self.rng.chance(30) { 3_000_000 } else { 900_000 };
                self.net.unreliable_until = self.now.after(self.rng.micros(50_000, longest));
                self.log(|_| "the network becomes unreliable".to_owned());
            }
            760..790 => self.slow_down(node),
            790..815 => self.panic_soon(node),
            815..835 if !self.shape.leases => {
                // Leases rely on a bound on clock drift, and a jump violates any such bound.
                self.coverage.record("clock jumped");
                let by = self.rng.micros(1_000, 2_000_000);
                let now = self.now;
                self.nodes[node].jump(now, by);
                self.log(|_| format!("the clock of node {} jumps ahead by {by:?}", node + 1));
            }
            835..850 => self.lose_disk(node),
            850..860 => self.roll_back_any_disk(),
            860..915 => self.prepare_ambush(false),
            915..945 => self.corrupt_log(node),
            945..975 => self.prepare_ambush(true),
            975..988 => self.fill_disk(node),
            _ => self.heal_network(),
        }
        let pause = self.rng.micros(20_000, 400_000);
        self.after(pause, Event::Fault);
    }

    /// Crashes a node's process and schedules its restart.
    pub(crate) fn crash(&mut self, node: usize, power: bool) {
        if self.nodes[node].core.is_none() {
            return;
        }
        self.coverage.record(if power { "power lost" } else { "process killed" });
        self.log(|_| format!("node {} {}", node + 1, if power { "loses power" } else { "is killed" }));
        let connections = self.net.of_node(node);
        // The peers may notice the loss of each connection late, and at different times.
        let one_by_one = self.rng.chance(10);
        if one_by_one && connections.len() > 1 {
            self.coverage.record("connections broken one by one");
        }
        let is_only_voter = self.is_only_voter(node);
        self.stop_process(node, power);
        self.nodes[node].disk.clear_faults();
        self.expect_late_writes(node);
        self.copy_disk(node, is_only_voter);
        for connection in connections {
            self.reset_within(connection, if one_by_one { 1_500_000 } else { 3_000 });
        }
        let incarnation = self.nodes[node].incarnation;
        let pause = if self.rng.chance(30) { self.rng.micros(1_000, 30_000) } else { self.rng.micros(1_000, 900_000) };
        self.after(pause, Event::Restart { node, incarnation });
    }

    /// Ends a node's process, and loses the unsynced writes of its log and its store.
    pub(crate) fn stop_process(&mut self, node: usize, power: bool) {
        self.record_interrupted_calls(node);
        self.nodes[node].crash(self.now, power, &mut self.rng);
        if self.shape.cluster.is_some() {
            self.crash_store(node, power);
        }
    }

    /// Heals all partitions and slow links. The storm continues.
    pub(crate) fn heal_network(&mut self) {
        self.log(|_| "the network is healed".to_owned());
        self.unblock();
    }

    /// Blocks all traffic between a node and the other nodes.
    pub(crate) fn cut_off(&mut self, node: usize) {
        if self.in_storm {
            self.log(|_| format!("node {} is cut off", node + 1));
            for other in (0..self.nodes.len()).filter(|&other| other != node) {
                self.net.blocked.extend([(node, other), (other, node)]);
            }
        }
    }

    /// Crashes a process and restarts it within milliseconds.
    pub(crate) fn restart_quickly(&mut self, node: usize) {
        if !self.in_storm {
            return;
        }
        let power = self.rng.chance(40);
        self.crash(node, power);
        let incarnation = self.nodes[node].incarnation;
        let pause = self.rng.micros(500, 8_000);
        self.after(pause, Event::Restart { node, incarnation });
    }

    pub(crate) fn reset_any(&mut self) {
        let open = self.net.open();
        if let Some(connection) = self.rng.pick(&open) {
            self.coverage.record("connection reset");
            self.reset(connection);
        }
    }

    /// Blocks one way, or both, between a node and another, or all others.
    fn partition(&mut self, node: usize) {
        let all = self.rng.chance(40);
        let both_ways = self.rng.chance(60);
        self.coverage.record(if both_ways { "partition both ways" } else { "partition one way" });
        let other = self.rng.index(self.nodes.len());
        for peer in (0..self.nodes.len()).filter(|&peer| peer != node && (all || peer == other)) {
            self.net.blocked.insert((node, peer));
            if both_ways {
                self.net.blocked.insert((peer, node));
            }
        }
        let blocked = self.net.blocked.clone();
        self.log(|_| format!("partition: {blocked:?}"));
    }

    /// Pauses a node's process. Its inputs queue up and its clock keeps running.
    fn pause(&mut self, node: usize) {
        self.coverage.record("node paused");
        let length = self.rng.micros(20_000, 1_500_000);
        self.nodes[node].paused_until = self.now.after(length);
        self.log(|_| format!("node {} pauses for {length:?}", node + 1));
    }

    fn fail_disk(&mut self, node: usize) {
        let (class, target, errno) = match self.rng.below(5) {
            4 => return self.fail_linked_sync(node),
            0 => ("write failed", FaultTarget::Write, EIO),
            1 => ("disk full", FaultTarget::Write, ENOSPC),
            2 => ("sync failed", FaultTarget::SyncDirectory, EIO),
            _ => ("sync failed", FaultTarget::Sync, EIO),
        };
        self.coverage.record(class);
        let after = self.rng.below(30);
        self.nodes[node].disk.inject_fault(target, after, errno);
        self.log(|_| format!("node {}: upcoming fault: {class}", node + 1));
    }

    fn slow_down(&mut self, node: usize) {
        self.coverage.record("slow link");
        let other = self.rng.index(self.nodes.len());
        let by = self.rng.micros(5_000, 250_000);
        self.net.slow.insert((node, other), by);
    }

    /// Makes a state machine panic at its next command (and possibly again when it is dropped), or return no snapshot for a
    /// while.
    fn panic_soon(&mut self, node: usize) {
        if self.shape.cluster.is_some() {
            return self.fail_store_soon(node);
        }
        let Some(group) = self.operator.any_group(&mut self.rng) else { return };
        let mut host = self.nodes[node].machines.lock();
        match self.rng.below(3) {
            0 => drop(host.panics_on_apply.insert(group)),
            1 => host.snapshots_to_reject = 1 + self.rng.below(20) as u32,
            _ => drop((host.panics_on_apply.insert(group), host.panics_on_drop.insert(group))),
        }
    }

    /// Collects the fault classes and violations that a node's state machines recorded.
    pub(crate) fn collect_machine_reports(&mut self, node: usize) -> Result<(), String> {
        let mut host = self.nodes[node].machines.lock();
        host.covered.drain(..).for_each(|class| self.coverage.record(class));
        for (group, index) in host.restored.drain(..) {
            // A replica that detects corruption may be reopened with an earlier state at any time.
            let cores = self.nodes[node].core.as_ref().filter(|_| !self.nodes[node].corrupted);
            if let Some(applied) = cores.and_then(|cores| cores.replica(group)).map(Raft::applied)
                && applied < index
            {
                return Err(format!(
                    "node {} group {group}: the state machine was restored to index {index}, but the replica is at {applied}",
                    node + 1
                ));
            }
        }
        host.violation.take().map_or(Ok(()), |what| Err(format!("node {}: {what}", node + 1)))
    }

    /// Handles the groups whose state machine panicked on a node. After a delay, either the group or the whole node is restarted.
    pub(crate) fn handle_machine_panics(&mut self, node: usize) {
        let mut panicked = std::mem::take(&mut self.nodes[node].machines.lock().panicked);
        // A core learns of an engine's panic only later.
        let cores = self.nodes[node].core.as_ref();
        let runs = |group: &GroupId| cores.is_some_and(|cores| cores.replica(*group).is_some());
        let unreported: Vec<GroupId> = panicked.extract_if(.., runs).collect();
        self.nodes[node].machines.lock().panicked.extend(unreported);
        for group in panicked {
            self.coverage.record("state machine panicked");
            self.nodes[node].failed_groups.insert(group);
            self.log(|_| format!("node {}: the state machine of group {group} panicked", node + 1));
            // The replica may restart with a lower commit index.
            self.checks.failed(node, group);
            if self.shape.scripted {
                continue;
            }
            let incarnation = self.nodes[node].incarnation;
            let pause = self.rng.micros(10_000, 900_000);
            let only_group = self.rng.chance(70);
            let event = if only_group {
                Event::RestartGroup { node, incarnation, group }
            } else {
                Event::Kill { node, incarnation }
            };
            self.after(pause, event);
        }
    }

    /// Destroys a node's disk. The operator will replace its replicas. First, however, the node is started with an empty disk
    /// under its old id, and its groups are created again. Its peers must reject it.
    fn lose_disk(&mut self, node: usize) {
        let known = (0..self.nodes.len()).all(|other| other == node || self.nodes[node].known_by.contains(&other));
        if self.nodes.iter().any(|node| node.lost || node.corrupted) || !known || !self.can_lose(node) {
            return;
        }
        self.coverage.record("disk lost");
        self.crash(node, true);
        self.nodes[node].lose_disk(&self.shape, &mut self.rng);
        self.log(|_| format!("the disk of node {} is lost", node + 1));
    }

    /// Stops injecting faults, clears the active faults, and starts the nodes that are down.
    pub(crate) fn end_storm(&mut self) -> Result<(), String> {
        self.log(|_| "the storm is over".to_owned());
        self.stop_callers();
        self.in_storm = false;
        self.net.unreliable_until = self.now;
        self.net.chaotic_until = self.now;
        self.shape.capacity = Capacity::default();
        self.unblock();
        for node in 0..self.nodes.len() {
            self.free_disk(node);
            self.nodes[node].disk.clear_faults();
            self.nodes[node].stalled_until = self.now;
            self.nodes[node].paused_until = self.now;
            self.nodes[node].core_pause = CorePause::default();
            self.nodes[node].machines.lock().cancel_faults();
            if self.nodes[node].core.is_none() {
                self.start(node)?;
            }
        }
        Ok(())
    }
}

/// How long the storm lasts.
pub(crate) const STORM: Duration = Duration::from_secs(6);
/// How long the effects of the storm may last after it ends.
pub(crate) const AFTERMATH: Duration = Duration::from_millis(2_500);
/// The time limit for the cluster to recover after the storm.
pub(crate) const CALM: Duration = Duration::from_secs(30);
/// How long all leaders must stay stable after the recovery.
pub(crate) const STABLE_PERIOD: Duration = Duration::from_secs(2);
