//! Threads that stand still while those beside them go on: one core of a node does nothing for a while. Whatever comes for it
//! waits, what it had begun to say is said late, by a clock that was read before.

use crate::cores::of_core;
use crate::world::{Event, World};
use raftyard_raft::Instant;
use std::time::Duration;

/// A core that stands still, and until when.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Standing {
    core: usize,
    pub(crate) until: Instant,
    /// It will, for so long, as soon as it has taken something.
    soon: Option<Duration>,
}

impl Standing {
    /// Whether a core stands still.
    pub(crate) fn is(self, core: usize, now: Instant) -> bool {
        self.core == core && now < self.until
    }
}

impl World {
    /// One core of a node is about to stand still.
    pub(crate) fn pause_core(&mut self, node: usize) {
        let Some(cores) = self.nodes[node].core.as_ref().map(|cores| cores.cores.len()).filter(|cores| *cores > 1)
        else {
            return;
        };
        // All hear of the others by the first one.
        let core = if self.rng.chance(50) { 0 } else { self.rng.below(cores as u64) as usize };
        let soon = Some(self.rng.micros(5_000, 2_500_000));
        self.nodes[node].standing = Standing { core, until: Instant(0), soon };
    }

    /// A core has taken something: that may be the moment for it to stand still.
    pub(crate) fn maybe_stand(&mut self, node: usize, core: usize) {
        let Some(length) = self.nodes[node].standing.soon.filter(|_| self.nodes[node].standing.core == core) else {
            return;
        };
        let until = self.now.after(length);
        self.nodes[node].standing = Standing { core, until, soon: None };
        self.hits.hit("core paused");
        self.tell(|_| format!("core {core} of node {} stands still for {length:?}", node + 1));
        let life = self.nodes[node].life;
        // It goes on where it was before it looks at the clock, and at anything that came.
        self.schedule(until, Event::Wake { node, life, core });
    }

    /// Until when the core that an event happens to stands still.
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

    /// A core that stood still ends its turn.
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
