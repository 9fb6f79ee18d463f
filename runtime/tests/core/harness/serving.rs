//! A cluster whose first cores have mailboxes, and serve the calls that they receive.

use super::SimCluster;
use raftyard_raft::NodeId;
use raftyard_runtime::core::port::{CoreId, Input};
use raftyard_runtime::cores::Cores;
use raftyard_runtime::mailbox::Mailbox;
use raftyard_runtime::request::Request;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

const CORE: CoreId = CoreId(0);
/// Enough turns for a handshake and several round trips.
const TURNS: usize = 50;

pub(crate) struct ServingCluster {
    pub(crate) sim: SimCluster,
    pub(crate) cores: BTreeMap<NodeId, Arc<Cores>>,
}

impl ServingCluster {
    pub(crate) fn new(mut sim: SimCluster) -> ServingCluster {
        sim.advance(Duration::from_millis(500));

        let mailbox = || Arc::new(Mailbox::new(100, 1 << 20, || ()));
        let cores = sim.nodes().map(|node| (node, Arc::new(Cores::new(vec![mailbox()])))).collect();
        ServingCluster { sim, cores }
    }

    /// Runs the cores while the clock stands still. Returns the requests that `holds` has kept from their cores.
    pub(crate) fn serve(&mut self, holds: impl Fn(NodeId, &Request) -> bool) -> Vec<Request> {
        let mut held = Vec::new();

        for (&node, cores) in std::iter::repeat_n(&self.cores, TURNS).flatten() {
            let core = self.sim.cores.get_mut(&(node, CORE)).expect("the node is running");
            while let Some(call) = core.poll_call() {
                cores.serve(CORE, call);
            }

            while let Some(request) = cores.mailbox(CORE).receive() {
                if holds(node, &request) {
                    held.push(request);
                } else {
                    self.sim.input((node, CORE), Input::Mail(request));
                }
            }

            self.sim.input((node, CORE), Input::Deadline);
            self.sim.turn((node, CORE));
        }

        held
    }
}
