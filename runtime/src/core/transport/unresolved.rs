//! Nodes to which messages were addressed, but which are not peers yet.

use raftyard_raft::NodeId;

#[derive(Debug, Default)]
pub(in crate::core) struct UnresolvedNodes {
    nodes: Vec<NodeId>,
    has_new: bool,
}

impl UnresolvedNodes {
    /// Adds a node that a message was for.
    pub(super) fn add(&mut self, node: NodeId) {
        if !self.nodes.contains(&node) {
            self.nodes.push(node);
            self.has_new = true;
        }
    }

    pub(super) fn nodes(&self) -> impl Iterator<Item = NodeId> {
        self.nodes.iter().copied()
    }

    pub(super) fn remove(&mut self, node: NodeId) {
        self.nodes.retain(|unresolved| *unresolved != node);
    }

    /// Whether a node was added since the last call to `take`.
    pub(in crate::core) const fn has_new(&self) -> bool {
        self.has_new
    }

    /// Removes and returns all nodes. The caller re-adds the nodes that it cannot resolve yet with [keep](UnresolvedNodes::keep).
    pub(in crate::core) fn take(&mut self) -> Vec<NodeId> {
        self.has_new = false;
        std::mem::take(&mut self.nodes)
    }

    pub(in crate::core) fn keep(&mut self, node: NodeId) {
        self.nodes.push(node);
    }
}
