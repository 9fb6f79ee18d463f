//! Decides which nodes the transport must know, and when it bans a removed node. This module performs no I/O.

use crate::catalog::Head;
use raftyard_node::NodeId;
use std::collections::BTreeSet;

#[derive(Default)]
pub(super) struct Peers {
    /// The head that was last passed to the transport.
    applied: Option<Head>,
    departing: BTreeSet<NodeId>,
}

impl Peers {
    /// Returns whether the nodes or the catalog's placement have changed.
    pub(super) fn handle_head(&mut self, own: NodeId, head: &Head) -> bool {
        let old = self.applied.as_ref();
        let has_same_nodes = |old: &Head| old.nodes == head.nodes && old.removed == head.removed;
        if old.is_some_and(|old| has_same_nodes(old) && old.members == head.members && old.wanted == head.wanted) {
            return false;
        }

        let is_news = |node: &NodeId| *node != own && old.is_none_or(|old| !old.removed.contains(node));
        self.departing.extend(head.removed.iter().copied().filter(is_news));
        self.applied = Some(head.clone());
        true
    }

    /// The removed nodes that are not banned yet.
    pub(super) fn departing(&self) -> impl Iterator<Item = NodeId> {
        self.departing.iter().copied()
    }

    /// Takes the removed nodes that no longer poll. An earlier ban would keep a node from learning of its removal.
    pub(super) fn take_banned(&mut self, alive: &[NodeId]) -> Vec<NodeId> {
        self.departing.extract_if(.., |node| !alive.contains(node)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::controller::fixtures::{head, ids};

    #[test]
    fn a_removed_peer_is_banned_once_after_it_has_stopped_polling() {
        let mut peers = Peers::default();
        let polls = [
            ("still polls", head(&[1]), ids(&[1, 2]), true, ids(&[])),
            ("silent", head(&[1]), ids(&[1]), false, ids(&[2])),
            ("a later change", head(&[1, 4]), ids(&[1]), true, ids(&[])),
        ];

        for (name, mut head, alive, has_changed, banned) in polls {
            head.removed.extend(ids(&[2, 3]));
            assert_eq!(peers.handle_head(NodeId(3), &head), has_changed, "{name}");
            assert_eq!(peers.take_banned(&alive), banned, "{name}");
        }
    }
}
