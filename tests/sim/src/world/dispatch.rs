//! Runs the event queue, and passes each event to its handler.

use crate::node::cores::of_core;
use crate::world::event::discriminant_of;
use crate::world::{Event, TICK, World};
use raftyard_raft::Instant;
use raftyard_runtime::core::port::Input;
use raftyard_storage::io::{IoId, IoOp};
use std::time::Duration;

impl World {
    /// Runs until `until`.
    pub(crate) fn run(&mut self, until: Instant) -> Result<(), String> {
        while let Some((at, number, event)) = self.queue.pop(until) {
            self.now = self.now.max(at);
            self.hash_event(&[self.now.0, number.into(), discriminant_of(&event)]);
            self.step(event)?;
            self.step_partitions()?;
        }
        self.now = self.now.max(until);
        Ok(())
    }

    fn step(&mut self, event: Event) -> Result<(), String> {
        if let Some(node) = self.node_of(&event)
            && self.nodes[node].paused_until > self.now
        {
            // Events for a paused node wait until it resumes.
            self.schedule(self.nodes[node].paused_until, event);
            return Ok(());
        }
        if let Some(until) = self.paused_core_until(&event) {
            self.schedule(until, event);
            return Ok(());
        }
        match event {
            Event::Turn { node, incarnation } if self.is_running(node, incarnation) => self.turn(node)?,
            Event::Tick { node, incarnation } if self.is_running(node, incarnation) => {
                self.after(TICK, Event::Tick { node, incarnation });
                self.measure_shared_volume(node);
                let due = self.nodes[node].core.as_ref().and_then(|core| core.next_deadline());
                if due.is_some_and(|due| due <= self.nodes[node].local(self.now)) {
                    let core_pause = self.nodes[node].core_pause;
                    for core in 0..usize::from(self.nodes[node].options.cores) {
                        if !core_pause.is_paused(core, self.now) {
                            self.input(node, core, Input::Deadline);
                        }
                    }
                }
            }
            Event::Io { node, incarnation, id } if self.is_running(node, incarnation) => {
                self.io_done(node, incarnation, id)
            }
            Event::Job { node, incarnation, lane } if self.is_running(node, incarnation) => self.run_job(node, lane)?,
            Event::ResumeThread { node, incarnation, thread } if self.is_running(node, incarnation) => {
                self.resume_thread(node, thread)?
            }
            Event::Up { connection, side } => self.deliver_to_end(connection, side, Input::LinkUp),
            Event::DialFailed { node, core, incarnation, link } if self.is_running(node, incarnation) => {
                self.input(node, core, Input::LinkDown(link));
            }
            Event::Bytes { connection, side, bytes } => self.bytes(connection, side, bytes),
            Event::LateFrame { connection, side, bytes } => self.send_late_frame(connection, side, bytes),
            Event::Transmit { route } => self.transmit(route),
            Event::Sent { connection, side, buffer } => {
                self.deliver_to_end(connection, side, |link| Input::Sent { link, buffer });
            }
            Event::Down { connection, side } => {
                let end = self.net.connections[connection].ends[side];
                self.log(|_| format!("node {}: connection {connection} ({}) is down", end.node + 1, end.link));
                if self.is_running(end.node, end.incarnation) {
                    self.input(end.node, end.core, Input::LinkDown(end.link));
                }
            }
            Event::Client { client } => self.client(client)?,
            Event::Caller { caller } => self.run_caller(caller),
            Event::ClientTimeout { client, request } => self.abandon_request(client, request),
            Event::Ambush { ambush } => self.ambush(ambush),
            Event::CutOff { node } => self.cut_off(node),
            Event::ResumeCore { node, incarnation, core } if self.is_running(node, incarnation) => {
                self.resume_core(node, core)
            }
            Event::QuickRestart { node } => self.restart_quickly(node),
            Event::NextMove { node, group, moves_left } => self.start_next_move(node, group, moves_left),
            Event::SingleReplicaAction => self.act_on_single_group()?,
            Event::FreeDisk { node } => self.free_disk(node),
            Event::LateWrite { node } => self.land_late_write(node),
            Event::HealNetwork => self.heal_network(),
            Event::Campaign { node, group } => self.campaign(node, group),
            Event::HandOver { leader, group, not_to } => self.hand_over(leader, group, not_to),
            Event::Operator => self.operate(),
            Event::Turnover => self.change_nodes()?,
            Event::Fault => self.fault(),
            Event::Restart { node, incarnation }
                if self.nodes[node].core.is_none() && self.nodes[node].incarnation == incarnation =>
            {
                self.start(node)?;
            }
            Event::RestartGroup { node, incarnation, group } if self.is_running(node, incarnation) => {
                self.restart_failed_group(node, group)
            }
            Event::Kill { node, incarnation } if self.is_running(node, incarnation) => self.crash(node, false),
            // The event belongs to an earlier incarnation.
            _ => {}
        }
        Ok(())
    }

    /// The node that an event happens to.
    fn node_of(&self, event: &Event) -> Option<usize> {
        match event {
            Event::Turn { node, .. }
            | Event::Tick { node, .. }
            | Event::ResumeCore { node, .. }
            | Event::Job { node, .. }
            | Event::ResumeThread { node, .. }
            | Event::DialFailed { node, .. } => Some(*node),
            Event::Up { connection, side }
            | Event::Bytes { connection, side, .. }
            | Event::Sent { connection, side, .. }
            | Event::Down { connection, side } => Some(self.net.connections[*connection].ends[*side].node),
            // The disk keeps working while a process is paused, but the process sees the completion only when it resumes.
            Event::Io { node, .. } => Some(*node),
            Event::LateFrame { .. }
            | Event::Transmit { .. }
            | Event::Client { .. }
            | Event::Caller { .. }
            | Event::ClientTimeout { .. }
            | Event::Ambush { .. }
            | Event::CutOff { .. }
            | Event::QuickRestart { .. }
            | Event::NextMove { .. }
            | Event::SingleReplicaAction
            | Event::FreeDisk { .. }
            | Event::LateWrite { .. }
            | Event::HealNetwork
            | Event::Campaign { .. }
            | Event::HandOver { .. }
            | Event::Operator
            | Event::Turnover
            | Event::Fault
            | Event::Restart { .. }
            | Event::RestartGroup { .. }
            | Event::Kill { .. } => None,
        }
    }

    /// Queues an operation on a node's disk, and returns the time until its bytes are transferred.
    pub(super) fn disk_queue_time(&mut self, node: usize, op: &IoOp) -> Duration {
        let Some(rate) = self.shape.capacity.disk else { return Duration::ZERO };
        let bytes = match op {
            IoOp::Write { buffer, .. } | IoOp::Read { buffer, .. } => buffer.len() as u64,
            IoOp::Zero { len, .. } => *len,
            _ => return Duration::ZERO,
        };
        if self.nodes[node].disk_busy_until > self.now {
            self.coverage.record("disk operation queued");
        }
        self.nodes[node].disk_bytes += bytes;
        rate.enqueue(&mut self.nodes[node].disk_busy_until, self.now, bytes)
    }

    /// Counts the batches that are written while the log fsyncs the zeroes in their segment.
    pub(super) fn note_overlap_with_fsync(&mut self, node: usize, id: IoId, op: &IoOp) {
        let (incarnation, last) = (self.nodes[node].incarnation, &mut self.nodes[node].last_fsync);
        match op {
            IoOp::Sync(file) => *last = Some((id, (incarnation, *file))),
            IoOp::Write { file, .. } if last.is_some_and(|(_, synced)| synced == (incarnation, *file)) => {
                self.coverage.record("write during an fsync");
            }
            _ => {}
        }
    }

    fn io_done(&mut self, node: usize, incarnation: u64, id: IoId) {
        let stalled_until = self.nodes[node].stalled_until;
        if stalled_until > self.now {
            self.schedule(stalled_until, Event::Io { node, incarnation, id });
            return;
        }
        self.nodes[node].last_fsync.take_if(|(fsync, _)| *fsync == id);
        let result = self.nodes[node].disk.complete(id);
        if let Err(error) = &result {
            self.log(|_| format!("node {}: {error}", node + 1));
        }
        let (core, id) = of_core(id);
        self.input(node, core, Input::IoDone { id, result });
        if let Some(left) = self.nodes[node].crash_after.take() {
            if left > 1 {
                self.nodes[node].crash_after = Some(left - 1);
            } else if self.in_storm {
                self.coverage.record("crash at a disk operation");
                self.restart_quickly(node);
            }
        }
    }
}
