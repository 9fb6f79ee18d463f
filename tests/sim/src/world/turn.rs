//! Runs a turn of a node's cores, checks the invariants, and executes the cores' outputs.

use crate::coverage::counted_by_cores;
use crate::network::End;
use crate::node::SimNode;
use crate::node::cores::on_disk;
use crate::world::{Event, World};
use raftyard_raft::Role;
use raftyard_runtime::core::port::{Notice, Output};

/// How far a leader may exceed the limit on uncommitted bytes. This allows for one oversized command, membership changes, and the
/// first entry of each term.
const UNCOMMITTED_SLACK_BYTES: usize = 16 << 10;

impl World {
    /// Schedules a turn. Inputs that arrive close together share a turn, as they do on a busy host.
    pub(crate) fn turn_soon(&mut self, node: usize) {
        if !std::mem::replace(&mut self.nodes[node].turn_due, true) {
            let delay = self.rng.micros(1, 100);
            let life = self.nodes[node].life;
            self.after(delay, Event::Turn { node, life });
        }
    }

    pub(super) fn turn(&mut self, node: usize) -> Result<(), String> {
        let local = self.nodes[node].local(self.now);
        let SimNode { id, core, turn_due, counted, standing, machines, .. } = &mut self.nodes[node];
        *turn_due = false;
        let Some(core) = core else { return Ok(()) };
        let count = core.cores.len();
        // One of several cores may be slower than the others.
        let late = if count > 1 && self.rng.chance(30) { self.rng.index(count) } else { count };
        let (now, standing) = (self.now, *standing);
        let acts = |place: &usize| *place != late && !standing.is(*place, now);
        for place in (0..count).filter(acts) {
            core.receive(place, local);
            core.cores[place].end_turn();
            if self.shape.machines.costly {
                machines.look().end_turn();
            }
        }
        if let Some(group) = core.twice() {
            return Err(format!("node {}: two of its cores have a replica of group {group}", node + 1));
        }
        // Record the committed entries before any response is delivered.
        let uncommitted_bytes_max = self.shape.uncommitted_bytes_max + UNCOMMITTED_SLACK_BYTES;
        for raft in core.replicas() {
            self.checks.observe(node, raft)?;
            if raft.role() == Role::Leader && self.shape.is_witness(*id, raft.group()) {
                self.hits.hit("witness led");
            }
            // A new leader's inherited entries count as uncommitted until it has committed an entry in its own term.
            let knows = raft.role() == Role::Leader && raft.entry_term(raft.commit()) == Some(raft.term());
            if knows && raft.uncommitted_bytes() > uncommitted_bytes_max {
                let (group, bytes) = (raft.group(), raft.uncommitted_bytes());
                return Err(format!("node {} group {group}: {bytes} B uncommitted, beyond the limit", node + 1));
            }
        }
        let now = core.counters();
        let counted = std::mem::replace(counted, now);
        for (class, before, now) in counted_by_cores(&counted, &now) {
            (before..now).for_each(|_| self.hits.hit(class));
        }
        if now.disagreements > counted.disagreements {
            return Err(format!("node {}: cores at rest disagree about what they have agreed on", node + 1));
        }
        let mut outputs = Vec::new();
        for place in (0..count).filter(acts) {
            while let Some(output) = core.cores[place].poll_output() {
                outputs.push((place, output));
            }
        }
        let works = (0..count).any(|place| !standing.is(place, self.now) && core.cores[place].has_work());
        if works || late < count {
            self.turn_soon(node);
        }
        if now.snapshots_installed > counted.snapshots_installed {
            self.lose_snapshot(node);
        }
        self.tell_roles(node);
        for (core, output) in outputs {
            self.carry_out(node, core, output)?;
        }
        self.collect_answers()?;
        self.collect_moves();
        self.collect_lone()?;
        self.look_after_panics(node);
        self.look_at_machines(node)?;
        self.look_at_limits(node)?;
        self.collect_callers()
    }

    fn carry_out(&mut self, node: usize, core: usize, output: Output) -> Result<(), String> {
        let life = self.nodes[node].life;
        match output {
            Output::Io { id, op } => {
                let id = on_disk(core, id);
                // An earlier output of this turn may have stopped the process. The next process reuses its ids.
                if self.nodes[node].core.is_some() {
                    self.nodes[node].disk.submit(id, op);
                }
                let delay = if self.rng.chance(3) { self.rng.micros(1_000, 60_000) } else { self.rng.micros(50, 600) };
                self.after(delay, Event::Io { node, life, id });
            }
            Output::Dial { link, node: to, core: place } => {
                self.dial(End { node, core, life, link }, to.0 as usize - 1, usize::from(place.0));
            }
            Output::Send { link, buffer } => self.send(node, core, life, link, buffer)?,
            Output::Close(link) => {
                if let Some((connection, side)) = self.net.find(node, core, life, link) {
                    self.tell(|_| format!("node {} closes connection {connection} ({link})", node + 1));
                    self.close(connection, 1 - side);
                }
            }
            Output::Answer(answer) => answer.deliver(),
            // An earlier output of this turn may have crashed the process.
            Output::Job(job) if self.nodes[node].core.is_some() => self.take_job(node, core, job),
            Output::Job(_) => {}
            Output::ToCore { core: to, mail } => {
                self.overtake(node, core, &mail);
                let local = self.nodes[node].local(self.now);
                if let Some(cores) = &mut self.nodes[node].core {
                    cores.deliver(local, core, to, mail);
                    self.turn_soon(node);
                }
            }
            Output::Event(_) => {}
            Output::Placed(group) => {
                if let Some(cores) = &self.nodes[node].core {
                    cores.place(group, core);
                }
            }
            Output::Aggregate { core: to, aggregate } => {
                if let Some(cores) = &mut self.nodes[node].core {
                    cores.leave(to, aggregate);
                    self.turn_soon(node);
                }
            }
            Output::Notice(Notice::WalFailed { failure, .. }) => {
                self.tell(|_| format!("node {}: its log failed: {failure}", node + 1));
                self.hits.hit("log latched");
                // The operator restarts the node after a while.
                if !self.shape.scripted {
                    let pause = self.rng.micros(50_000, 900_000);
                    self.after(pause, Event::Service { node, life });
                }
            }
            Output::Notice(Notice::Outdated { met, .. }) => {
                self.tell(|_| format!("node {}: its disk is older than its start {met}", node + 1));
                self.found_out(node, met);
            }
            Output::Notice(Notice::Refused(why)) => {
                self.tell(|_| format!("node {}: {why}", node + 1));
                // The node that dialled may have crashed since, and then it cannot be looked up.
                let gone = self.shape.names.is_some() && why.to_string().contains("is not among the peers");
                if !gone && !self.nodes.iter().any(|node| node.lost || node.rotten) {
                    return Err(format!("node {} refuses somebody, or is refused, without reason: {why}", node + 1));
                }
                self.hits.hit("empty disk refused");
            }
        }
        Ok(())
    }
}
