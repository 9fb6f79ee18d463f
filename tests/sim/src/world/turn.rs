//! Runs a turn of a node's cores, checks the invariants, and executes the cores' outputs.

use crate::coverage::core_counter_classes;
use crate::network::End;
use crate::node::SimNode;
use crate::node::cores::{CoreSet, NodeCores, on_disk};
use crate::world::{Event, World};
use crc32c::crc32c;
use raftyard_raft::{DiskLoss, Role};
use raftyard_runtime::core::port::{Notice, Output};
use raftyard_runtime::event::Event as CoreEvent;
use raftyard_storage::io::IoOp;
use std::time::Duration;

/// How far a leader may exceed the limit on uncommitted bytes. This allows for one oversized command, membership changes, and the
/// first entry of each term.
const UNCOMMITTED_SLACK_BYTES: usize = 16 << 10;
/// The callers look for their results after each turn that responds to a request. They also look at this interval, because a
/// request may be dropped or overdue.
const COLLECT_INTERVAL: Duration = Duration::from_millis(2);

impl World {
    /// Schedules a turn. Inputs that arrive close together share a turn, as they do on a busy host.
    pub(crate) fn turn_soon(&mut self, node: usize) {
        if !std::mem::replace(&mut self.nodes[node].turn_due, true) {
            let delay = self.rng.micros(1, 100);
            let incarnation = self.nodes[node].incarnation;
            self.after(delay, Event::Turn { node, incarnation });
        }
    }

    pub(super) fn turn(&mut self, node: usize) -> Result<(), String> {
        let local = self.nodes[node].local(self.now);
        let SimNode { id, core, turn_due, counted, core_pause, machines, lost, incarnation, .. } =
            &mut self.nodes[node];
        *turn_due = false;
        let Some(core) = core else { return Ok(()) };
        let count = core.cores.len();
        // One of several cores may be slower than the others.
        let late = if count > 1 && self.rng.chance(30) { self.rng.index(count) } else { count };
        let (now, core_pause) = (self.now, *core_pause);
        // As on a real host, a core without work keeps sleeping, apart from an occasional spurious wake-up.
        let (wakes_all, mut awake) = (self.rng.one_in(20), CoreSet::default());
        for position in (0..count).filter(|position| wakes_all || core.needs_turn(*position)) {
            awake.insert(position);
        }
        let takes_turn =
            |position: &usize| awake.contains(*position) && *position != late && !core_pause.is_paused(*position, now);
        let yields = self.rng.chance(15);
        for position in (0..count).filter(takes_turn) {
            let key = (node, *incarnation, position);
            let log_ends = self.deadlines.log_ends(&core.cores[position]);
            core.receive(position, local, |request| self.deadlines.note_request(key, local, request));
            if !yields {
                core.cores[position].end_turn();
            } else if core.cores[position].end_turn_without_write() {
                self.coverage.record("write deferred");
                core.wake(position);
            }
            self.deadlines.check(key, &core.cores[position], &log_ends)?;
            if self.shape.machines.costly {
                machines.lock().end_turn();
            }
        }
        if let Some(group) = core.duplicate_replica() {
            return Err(format!("node {}: two of its cores have a replica of group {group}", node + 1));
        }
        // Record the committed entries before any response is delivered.
        let uncommitted_bytes_max = self.shape.uncommitted_bytes_max + UNCOMMITTED_SLACK_BYTES;
        let mut has_restrictions = false;
        let awake_cores = core.cores.iter().enumerate().filter(|(position, _)| awake.contains(*position));
        for raft in awake_cores.flat_map(|(_, core)| core.replicas()) {
            // A cluster restarts and removes replicas without the operator, on whose records these checks depend.
            if self.shape.cluster.is_none() {
                self.checks.observe(node, raft)?;
            } else if !*lost {
                self.partitions.observe_role(raft)?;
            }
            has_restrictions |= matches!(raft.limit(), DiskLoss::Bound(_) | DiskLoss::Amnesia);
            if raft.role() == Role::Leader && self.shape.is_witness(*id, raft.group()) {
                self.coverage.record("witness led");
            }
            // A new leader's inherited entries count as uncommitted until it has committed an entry in its own term.
            let has_committed_in_term =
                raft.role() == Role::Leader && raft.entry_term(raft.commit()) == Some(raft.term());
            if has_committed_in_term && raft.uncommitted_bytes() > uncommitted_bytes_max {
                let (group, bytes) = (raft.group(), raft.uncommitted_bytes());
                return Err(format!("node {} group {group}: {bytes} B uncommitted, beyond the limit", node + 1));
            }
        }
        let now = core.counters();
        let counted = std::mem::replace(counted, now);
        for (class, before, now) in core_counter_classes(&counted, &now) {
            (before..now).for_each(|_| self.coverage.record(class));
        }
        if now.disagreements > counted.disagreements {
            return Err(format!("node {}: idle cores disagree about their coalesced groups", node + 1));
        }
        let mut outputs = Vec::new();
        for position in (0..count).filter(takes_turn) {
            while let Some(mut output) = core.cores[position].poll_output() {
                if let Output::Send { link, buffer } = &mut output {
                    let shared = core.cores[position].take_shared(*link);
                    if !shared.is_empty() {
                        *buffer = shared.slices(buffer).collect::<Vec<_>>().concat();
                    }
                }
                outputs.push((position, output));
            }
        }
        if now.snapshots_installed > counted.snapshots_installed {
            self.lose_snapshot(node);
        }
        self.log_roles(node);
        let has_answers = outputs.iter().any(|(_, output)| matches!(output, Output::Answer(_)));
        for (core, output) in outputs {
            self.execute_output(node, core, output)?;
        }
        // This comes after the outputs, because serving a call or replying to one puts a request into a mailbox.
        let needs_turn =
            |cores: &NodeCores| (0..count).any(|core| !core_pause.is_paused(core, self.now) && cores.needs_turn(core));
        if self.nodes[node].core.as_ref().is_some_and(needs_turn) {
            self.turn_soon(node);
        }
        let collects = has_answers || self.now.since(self.collected_at) >= COLLECT_INTERVAL;
        if collects {
            self.collected_at = self.now;
            self.collect_responses()?;
            self.collect_moves();
            self.collect_single()?;
        }
        self.handle_machine_panics(node);
        self.collect_machine_reports(node)?;
        if has_restrictions || self.nodes[node].restricted || self.nodes[node].has_amnesia {
            self.check_restrictions(node)?;
        }
        if collects { self.collect_callers() } else { Ok(()) }
    }

    fn execute_output(&mut self, node: usize, core: usize, output: Output) -> Result<(), String> {
        let incarnation = self.nodes[node].incarnation;
        match output {
            Output::Io { id, op } => {
                let id = on_disk(core, id);
                if let IoOp::Write { buffer, .. } = &op {
                    self.hash_event(&[crc32c(buffer).into()]);
                }
                self.note_overlap_with_fsync(node, id, &op);
                let queue_time = self.disk_queue_time(node, &op);
                // An earlier output of this turn may have stopped the process. The next process reuses its ids.
                if self.nodes[node].core.is_some() {
                    self.nodes[node].disk.submit(id, op);
                }
                // A saturation drill measures throughput, so its disks have no latency spikes.
                let is_slow = self.rng.chance(3) && self.shape.saturation.is_none();
                let delay = if is_slow { self.rng.micros(1_000, 60_000) } else { self.rng.micros(50, 600) };
                self.after(queue_time + delay, Event::Io { node, incarnation, id });
            }
            Output::Dial { link, node: to, core: position } => {
                self.dial(End { node, core, incarnation, link }, to.0 as usize - 1, usize::from(position.0));
            }
            Output::Send { link, buffer } => {
                self.hash_event(&[crc32c(&buffer).into()]);
                self.send(node, core, incarnation, link, buffer)?;
            }
            Output::Close(link) => {
                if let Some((connection, side)) = self.net.find(node, core, incarnation, link) {
                    self.log(|_| format!("node {} closes connection {connection} ({link})", node + 1));
                    self.close(connection, 1 - side);
                }
            }
            Output::Answer(response) => response.deliver(),
            // An earlier output of this turn may have crashed the process.
            Output::Job(job) if self.nodes[node].core.is_some() => self.queue_job(node, core, job),
            Output::Job(_) => {}
            Output::ToCore { core: to, mail: request } => {
                self.deliver_held_append(node, core, &request);
                let local = self.nodes[node].local(self.now);
                if let Some(cores) = &mut self.nodes[node].core {
                    cores.deliver(local, core, to, request);
                    self.turn_soon(node);
                }
            }
            Output::Event(event) => {
                if let CoreEvent::GroupFailed { group, failure, .. } = &event {
                    self.check_partition_failure(node, *group, &failure.reason)?;
                }
                if let Some(cores) = &self.nodes[node].core {
                    cores.mailboxes().events().publish(event);
                }
            }
            Output::Placed(group) => {
                if let Some(cores) = &self.nodes[node].core {
                    cores.set_host_core(group, core);
                }
            }
            Output::Aggregate { core: to, aggregate } => {
                if let Some(cores) = &mut self.nodes[node].core {
                    cores.post_aggregate(to, aggregate);
                    self.turn_soon(node);
                }
            }
            Output::Notice(Notice::WalFailed { failure, .. }) => {
                self.log(|_| format!("node {}: its log failed: {failure}", node + 1));
                self.coverage.record("log latched");
                // The operator restarts the node after a while.
                if !self.shape.scripted {
                    let pause = self.rng.micros(50_000, 900_000);
                    self.after(pause, Event::Kill { node, incarnation });
                }
            }
            Output::Notice(Notice::Outdated { met, .. }) => {
                self.log(|_| {
                    format!("node {}: its disk is older than incarnation {met}, which a peer has seen", node + 1)
                });
                self.handle_outdated_disk(node, met);
            }
            Output::Notice(Notice::Refused(reason)) => {
                self.log(|_| format!("node {}: {reason}", node + 1));
                // The node that dialled may have crashed since, and then it cannot be looked up.
                let gone = self.shape.discoverable.is_some() && reason.to_string().contains("is not among the peers");
                let is_retired = self.shape.cluster.is_some() && reason.to_string().contains("retired");
                if !gone
                    && !is_retired
                    && !self.expects_rejections()
                    && !self.nodes.iter().any(|node| node.lost || node.corrupted)
                {
                    return Err(format!("node {} rejects a peer, or is rejected, without cause: {reason}", node + 1));
                }
                self.coverage.record("empty disk rejected");
            }
        }
        Ok(())
    }
}
