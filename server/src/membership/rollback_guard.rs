//! Detects an outdated copy of a data directory in which the node is the only voter of a group.
//!
//! Such a replica consults no peer, so the library cannot detect the rollback and repair it. The replica would add the
//! other nodes again, and they would discard everything written since the copy was made. To prevent this, each process
//! has a random mark. The node adds members to such a group only after the mark has been stored, first in its data
//! directory and then in the topology. A directory that lacks the mark recorded in the topology is outdated.

use super::random;
use super::topology::{Id, Topology};

#[derive(Debug)]
pub(super) struct RollbackGuard {
    own: u64,
    /// All marks that this directory has issued: one for each process that was about to add members to such a group.
    pub(super) issued: Vec<u64>,
}

impl RollbackGuard {
    pub(super) fn new(issued: Vec<u64>) -> RollbackGuard {
        RollbackGuard { own: random(), issued }
    }

    pub(super) fn issue(&mut self) {
        if !self.issued.contains(&self.own) {
            self.issued.push(self.own);
        }
    }

    /// Whether the topology has the mark of this process.
    pub(super) fn is_recorded(&self, topology: &Topology, node: Id) -> bool {
        topology.nodes.get(&node).is_some_and(|node| node.mark == Some(self.own))
    }

    /// Whether the topology has a mark for the node that this directory never issued, which means that the directory is
    /// outdated.
    pub(super) fn is_outdated(&self, topology: &Topology, node: Id) -> bool {
        topology.nodes.get(&node).and_then(|node| node.mark).is_some_and(|mark| !self.issued.contains(&mark))
    }
}
