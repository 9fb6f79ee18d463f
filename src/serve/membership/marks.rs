//! Notices an old copy of a data directory in which the node is the only voter of a group.
//!
//! Such a replica asks nobody, so the library can't have it refilled. It would add the other nodes once more, and they would
//! give up what was written since. Therefore a node shares such a group only when a random mark of its process is in its
//! directory, and after that in the topology. A directory that lacks the topology's mark is an older one.

use super::random;
use super::topology::{Id, Topology};

#[derive(Debug)]
pub(super) struct Marks {
    own: u64,
    /// All that this directory has issued: one for each start in which it shared a group.
    pub(super) issued: Vec<u64>,
}

impl Marks {
    pub(super) fn new(issued: Vec<u64>) -> Marks {
        Marks { own: random(), issued }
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

    /// Whether the topology knows the node by a later directory than this one.
    pub(super) fn is_outdated(&self, topology: &Topology, node: Id) -> bool {
        topology.nodes.get(&node).and_then(|node| node.mark).is_some_and(|mark| !self.issued.contains(&mark))
    }
}
