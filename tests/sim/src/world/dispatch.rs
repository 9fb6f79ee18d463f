//! Runs the event queue, and passes each event to its handler.

use crate::node::cores::of_core;
use crate::world::event::{Scheduled, discriminant_of};
use crate::world::{Event, TICK, World};
use raftyard_raft::Instant;
use raftyard_runtime::core::port::Input;
use raftyard_storage::io::IoId;

impl World {
    /// Runs until `until`.
    pub(crate) fn run(&mut self, until: Instant) -> Result<(), String> {
        while let Some(next) = self.queue.peek()
            && next.at <= until
        {
            let Scheduled { at, number, event } = self.queue.pop().expect("looked at above");
            self.now = self.now.max(at);
            self.note(&[self.now.0, number, discriminant_of(&event)]);
            self.step(event)?;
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
        if let Some(until) = self.waits_for_core(&event) {
            self.schedule(until, event);
            return Ok(());
        }
        match event {
            Event::Turn { node, life } if self.lives(node, life) => self.turn(node)?,
            Event::Tick { node, life } if self.lives(node, life) => {
                self.after(TICK, Event::Tick { node, life });
                let due = self.nodes[node].core.as_ref().and_then(|core| core.next_deadline());
                if due.is_some_and(|due| due <= self.nodes[node].local(self.now)) {
                    let standing = self.nodes[node].standing;
                    for core in 0..usize::from(self.nodes[node].options.cores) {
                        if !standing.is(core, self.now) {
                            self.input(node, core, Input::Deadline);
                        }
                    }
                }
            }
            Event::Io { node, life, id } if self.lives(node, life) => self.io_done(node, life, id),
            Event::Job { node, life, lane } if self.lives(node, life) => self.do_job(node, lane),
            Event::Up { connection, side } => self.hand_to_end(connection, side, Input::LinkUp),
            Event::DialFailed { node, core, life, link } if self.lives(node, life) => {
                self.input(node, core, Input::LinkDown(link));
            }
            Event::Bytes { connection, side, bytes } => self.bytes(connection, side, bytes),
            Event::LateFrame { connection, side, bytes } => {
                let at = self.net.arrival(self.now, connection, side, &mut self.rng);
                self.schedule(at, Event::Bytes { connection, side, bytes });
            }
            Event::Sent { connection, side, buffer } => {
                self.hand_to_end(connection, side, |link| Input::Sent { link, buffer });
            }
            Event::Down { connection, side } => {
                let end = self.net.connections[connection].ends[side];
                self.tell(|_| format!("node {}: connection {connection} ({}) is down", end.node + 1, end.link));
                if self.lives(end.node, end.life) {
                    self.input(end.node, end.core, Input::LinkDown(end.link));
                }
            }
            Event::Client { client } => self.client(client)?,
            Event::Caller { caller } => self.run_caller(caller),
            Event::Impatience { client, turn } => self.grow_impatient(client, turn),
            Event::Ambush { ambush } => self.ambush(ambush),
            Event::CutOff { node } => self.cut_off(node),
            Event::Wake { node, life, core } if self.lives(node, life) => self.wake(node, core),
            Event::Blink { node } => self.restart_at_once(node),
            Event::Leg { node, group, legs } => self.set_out(node, group, legs),
            Event::Lone => self.tend_lone_group()?,
            Event::Room { node } => self.free_disk(node),
            Event::LateWrite { node } => self.land_late_write(node),
            Event::Mend => self.mend(),
            Event::Campaign { node, group } => self.campaign(node, group),
            Event::HandOver { leader, group, not_to } => self.hand_over(leader, group, not_to),
            Event::Operator => self.operate(),
            Event::Turnover => self.turn_over()?,
            Event::Fault => self.fault(),
            Event::Restart { node, life } if self.nodes[node].core.is_none() && self.nodes[node].life == life => {
                self.start(node)?;
            }
            Event::Revival { node, life, group } if self.lives(node, life) => self.revive_failed(node, group),
            Event::Service { node, life } if self.lives(node, life) => self.crash(node, false),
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
            | Event::Wake { node, .. }
            | Event::Job { node, .. }
            | Event::DialFailed { node, .. } => Some(*node),
            Event::Up { connection, side }
            | Event::Bytes { connection, side, .. }
            | Event::Sent { connection, side, .. }
            | Event::Down { connection, side } => Some(self.net.connections[*connection].ends[*side].node),
            // The disk keeps working while a process is paused, but the process sees the completion only when it resumes.
            Event::Io { node, .. } => Some(*node),
            Event::LateFrame { .. }
            | Event::Client { .. }
            | Event::Caller { .. }
            | Event::Impatience { .. }
            | Event::Ambush { .. }
            | Event::CutOff { .. }
            | Event::Blink { .. }
            | Event::Leg { .. }
            | Event::Lone
            | Event::Room { .. }
            | Event::LateWrite { .. }
            | Event::Mend
            | Event::Campaign { .. }
            | Event::HandOver { .. }
            | Event::Operator
            | Event::Turnover
            | Event::Fault
            | Event::Restart { .. }
            | Event::Revival { .. }
            | Event::Service { .. } => None,
        }
    }

    fn io_done(&mut self, node: usize, life: u64, id: IoId) {
        let stalled_until = self.nodes[node].stalled_until;
        if stalled_until > self.now {
            self.schedule(stalled_until, Event::Io { node, life, id });
            return;
        }
        let result = self.nodes[node].disk.complete(id);
        if let Err(error) = &result {
            self.tell(|_| format!("node {}: {error}", node + 1));
        }
        let (core, id) = of_core(id);
        self.input(node, core, Input::IoDone { id, result });
        if let Some(left) = self.nodes[node].ends_after.take() {
            if left > 1 {
                self.nodes[node].ends_after = Some(left - 1);
            } else if self.stormy {
                self.hits.hit("node ended at an operation");
                self.restart_at_once(node);
            }
        }
    }
}
