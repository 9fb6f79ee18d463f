//! Orderly shutdown. Once every core has confirmed it, no client may still wait at the node and no engine may be open. The
//! node then loses power, and the checks at its next start show that its log is complete.

use super::{Caller, Polled, poll};
use crate::world::World;
use asyncband::oneshot;
use raftyard_runtime::request::Request;
use raftyard_testkit::Rng;
use std::time::Duration;

/// The shutdown of one incarnation of a node.
pub(crate) struct Shutdown {
    node: usize,
    incarnation: u64,
    /// The cores that have not confirmed it yet.
    running: Vec<(usize, oneshot::Receiver<()>)>,
}

impl Shutdown {
    /// Returns `None` if the node is down.
    pub(crate) fn start(world: &mut World, node: usize) -> Option<Shutdown> {
        let cores = world.nodes[node].core.as_ref()?;
        let request = |core| {
            let (reply, receiver) = oneshot::channel();
            cores.post(core, Request::Shutdown { reply });
            (core, receiver)
        };
        let running = (0..cores.cores.len()).map(request).collect();
        world.log(|_| format!("node {} shuts down", node + 1));
        world.turn_soon(node);
        Some(Shutdown { node, incarnation: world.nodes[node].incarnation, running })
    }

    /// Returns whether the incarnation has ended, in order or by a crash.
    pub(crate) fn poll(&mut self, world: &mut World) -> Result<bool, String> {
        let node = self.node;
        let Some(cores) = world.nodes[node].core.as_ref().filter(|_| world.is_running(node, self.incarnation)) else {
            return Ok(true);
        };
        // The driver closes the mailbox of a core that has ended.
        let stopped = self.running.extract_if(.., |(_, receiver)| !matches!(poll(receiver), Polled::Pending));
        stopped.for_each(|(core, _)| cores.close_mailbox(core));
        if !self.running.is_empty() {
            return Ok(false);
        }
        world.collect_responses()?;
        if let Some(request) = world.clients.waiting_at(node) {
            return Err(format!("node {} has shut down without responding to {request}", node + 1));
        }
        if world.shape.machines.engines && world.nodes[node].machines.lock().any_open() {
            return Err(format!("node {} has shut down with an open engine", node + 1));
        }
        world.coverage.record("orderly shutdown");
        world.crash(node, true);
        Ok(true)
    }
}

/// Shuts nodes down during the storm. Like a service manager, it kills a node that takes too long.
#[derive(Default)]
pub(super) struct Stopper(Option<Shutdown>);

impl Caller for Stopper {
    fn act(&mut self, world: &mut World, rng: &mut Rng) -> Duration {
        if self.0.is_some() {
            self.end_storm(world);
        } else {
            self.0 = Shutdown::start(world, rng.index(world.nodes.len()));
        }
        rng.micros(500_000, 2_500_000)
    }

    fn collect(&mut self, world: &mut World) -> Result<(), String> {
        if let Some(shutdown) = &mut self.0
            && shutdown.poll(world)?
        {
            self.0 = None;
        }
        Ok(())
    }

    fn waiting(&self) -> Option<String> {
        None
    }

    fn end_storm(&mut self, world: &mut World) {
        if let Some(Shutdown { node, incarnation, .. }) = self.0.take()
            && world.is_running(node, incarnation)
        {
            world.coverage.record("killed during a shutdown");
            world.crash(node, false);
        }
    }
}
