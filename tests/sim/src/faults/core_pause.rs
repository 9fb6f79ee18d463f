//! Pauses one core while the node's other cores keep running. Its inputs queue up. When it resumes, it finishes its interrupted
//! turn with the clock reading from before the pause.

use crate::node::cores::of_core;
use crate::world::{Event, World};
use raftyard_raft::Instant;
use std::time::Duration;

/// A paused core and the end of its pause.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct CorePause {
    core: usize,
    pub(crate) until: Instant,
    /// The length of a pause that starts at the core's next input.
    upcoming: Option<Duration>,
}

impl CorePause {
    /// Whether `core` is paused.
    pub(crate) fn is_paused(self, core: usize, now: Instant) -> bool {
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
        let upcoming = Some(self.rng.micros(5_000, 2_500_000));
        self.nodes[node].core_pause = CorePause { core, until: Instant(0), upcoming };
    }

    /// Starts the pending pause of a core that has just handled an input.
    pub(crate) fn start_pending_pause(&mut self, node: usize, core: usize) {
        let Some(length) = self.nodes[node].core_pause.upcoming.filter(|_| self.nodes[node].core_pause.core == core)
        else {
            return;
        };
        let until = self.now.after(length);
        self.nodes[node].core_pause = CorePause { core, until, upcoming: None };
        self.coverage.record("core paused");
        self.log(|_| format!("core {core} of node {} pauses for {length:?}", node + 1));
        let incarnation = self.nodes[node].incarnation;
        // The core finishes its turn before it reads the clock or handles new input.
        self.schedule(until, Event::ResumeCore { node, incarnation, core });
    }

    /// Returns the end of the pause, if the event is for a paused core.
    pub(crate) fn paused_core_until(&self, event: &Event) -> Option<Instant> {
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
        let core_pause = self.nodes[node].core_pause;
        core_pause.is_paused(core, self.now).then_some(core_pause.until)
    }

    /// Lets a paused core finish its turn.
    pub(crate) fn resume_core(&mut self, node: usize, core: usize) {
        if let Some(cores) = &mut self.nodes[node].core {
            if cores.cores[core].has_work() {
                self.coverage.record("turn with a stale clock");
            }
            cores.cores[core].end_turn();
            cores.wake(core);
            self.nodes[node].machines.lock().end_turn();
            self.turn_soon(node);
        }
    }
}
