//! Pauses one core while the node's other cores keep running. Its inputs queue up. When it resumes, it finishes its interrupted
//! turn with the clock reading from before the pause.

use crate::node::cores::of_core;
use crate::world::{Event, World};
use raftyard_raft::Instant;
use std::time::Duration;

/// A paused core and the end of its pause.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Standing {
    core: usize,
    pub(crate) until: Instant,
    /// The length of a pause that starts at the core's next input.
    soon: Option<Duration>,
}

impl Standing {
    /// Whether `core` is paused.
    pub(crate) fn is(self, core: usize, now: Instant) -> bool {
        self.core == core && now < self.until
    }
}

impl World {
    /// Arranges for one core of a node to pause at its next input.
    pub(crate) fn pause_core(&mut self, node: usize) {
        let Some(cores) = self.nodes[node].core.as_ref().map(|cores| cores.cores.len()).filter(|cores| *cores > 1)
        else {
            return;
        };
        // Prefer the first core, because the other cores learn about other nodes through it.
        let core = if self.rng.chance(50) { 0 } else { self.rng.index(cores) };
        let soon = Some(self.rng.micros(5_000, 2_500_000));
        self.nodes[node].standing = Standing { core, until: Instant(0), soon };
    }

    /// Starts the pending pause of a core that has just handled an input.
    pub(crate) fn maybe_stand(&mut self, node: usize, core: usize) {
        let Some(length) = self.nodes[node].standing.soon.filter(|_| self.nodes[node].standing.core == core) else {
            return;
        };
        let until = self.now.after(length);
        self.nodes[node].standing = Standing { core, until, soon: None };
        self.hits.hit("core paused");
        self.tell(|_| format!("core {core} of node {} stands still for {length:?}", node + 1));
        let life = self.nodes[node].life;
        // The core finishes its turn before it reads the clock or handles new input.
        self.schedule(until, Event::Wake { node, life, core });
    }

    /// Returns the end of the pause, if the event is for a paused core.
    pub(crate) fn waits_for_core(&self, event: &Event) -> Option<Instant> {
        let (node, core) = match event {
            Event::Up { connection, side }
            | Event::Bytes { connection, side, .. }
            | Event::Sent { connection, side, .. }
            | Event::Down { connection, side } => {
                let end = self.net.connections[*connection].ends[*side];
                (end.node, end.core)
            }
            Event::DialFailed { node, core, .. } => (*node, *core),
            Event::Io { node, id, .. } => (*node, of_core(*id).0),
            _ => return None,
        };
        let standing = self.nodes[node].standing;
        standing.is(core, self.now).then_some(standing.until)
    }

    /// Lets a paused core finish its turn.
    pub(crate) fn wake(&mut self, node: usize, core: usize) {
        if let Some(cores) = &mut self.nodes[node].core {
            if cores.cores[core].has_work() {
                self.hits.hit("turn by an old clock");
            }
            cores.cores[core].end_turn();
            self.nodes[node].machines.look().end_turn();
            self.turn_soon(node);
        }
    }
}
