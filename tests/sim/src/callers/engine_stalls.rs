//! Engines that hang for the rest of the storm, or until their node restarts.

use super::Caller;
use crate::world::World;
use raftyard_testkit::Rng;
use std::time::Duration;

/// Keeps the engines of one node stalled at a time.
#[derive(Default)]
pub(super) struct Staller(Option<usize>);

impl Caller for Staller {
    fn act(&mut self, world: &mut World, rng: &mut Rng) -> Duration {
        self.end_storm(world);
        let node = rng.index(world.nodes.len());
        world.stall_engines(node);
        self.0 = Some(node);
        rng.micros(1_000_000, 6_000_000)
    }

    fn collect(&mut self, _: &mut World) -> Result<(), String> {
        Ok(())
    }

    fn waiting(&self) -> Option<String> {
        None
    }

    fn end_storm(&mut self, world: &mut World) {
        if let Some(node) = self.0.take() {
            world.resume_engines(node);
        }
    }
}
