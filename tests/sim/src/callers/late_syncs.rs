//! The background thread of state machines that sync their disks long after they have applied a command.

use super::Caller;
use crate::world::World;
use raftyard_testkit::Rng;
use std::time::Duration;

pub(super) struct Syncer;

impl Caller for Syncer {
    fn act(&mut self, world: &mut World, rng: &mut Rng) -> Duration {
        let node = &world.nodes[rng.index(world.nodes.len())];
        if node.core.is_some() {
            node.machines.lock().sync();
        }
        rng.micros(10_000, 300_000)
    }

    fn collect(&mut self, _: &mut World) -> Result<(), String> {
        Ok(())
    }

    fn waiting(&self) -> Option<String> {
        None
    }
}
