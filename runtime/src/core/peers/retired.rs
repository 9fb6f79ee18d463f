//! Nodes that have left the cluster for good. They are neither dialled nor let in, whatever groups and the resolver say.
//!
//! The log records that in the place of the node's data directory. If it only forgot the directory, the node could come back
//! empty after a restart of this one, and vote a second time in a group that still names it.

use raftyard_raft::NodeId;
use raftyard_raft::planted::{Bug, planted};
use raftyard_storage::wal::{StoreId, Wal};
use std::collections::BTreeSet;

#[derive(Debug)]
pub(in crate::core) struct Retired {
    nodes: BTreeSet<NodeId>,
    /// Those that wait for room in the log.
    unrecorded: Vec<NodeId>,
}

impl Retired {
    /// From what the log has recorded of other nodes.
    pub(in crate::core) fn new(known: &[(NodeId, StoreId)]) -> Retired {
        let nodes = known.iter().filter(|(_, store)| *store == StoreId::RETIRED).map(|(node, _)| *node).collect();
        Retired { nodes, unrecorded: Vec::new() }
    }

    pub(in crate::core) fn contains(&self, node: NodeId) -> bool {
        self.nodes.contains(&node)
    }

    /// False if the node was retired already.
    pub(in crate::core) fn insert(&mut self, node: NodeId) -> bool {
        let is_new = self.nodes.insert(node);
        if is_new && !planted(Bug::RetirementForgotten) {
            self.unrecorded.push(node);
        }
        is_new
    }

    /// Records new ones, as far as the batch has room.
    pub(in crate::core) fn record(&mut self, wal: &mut Wal) {
        while let Some(node) = self.unrecorded.pop_if(|_| wal.has_room_for(0)) {
            wal.record_peer(node, StoreId::RETIRED);
        }
    }
}
