//! Nodes that have permanently left the cluster. They are neither dialled nor accepted, even if a group or the resolver lists
//! them.
//!
//! The log records the retirement in place of the node's store id. Merely forgetting the store id would be unsafe. After this
//! node restarts, the retired node could return with an empty disk and vote a second time in a group that still contains it.

use raftyard_raft::NodeId;
use raftyard_storage::wal::{StoreId, Wal};
use std::collections::BTreeSet;

#[derive(Debug)]
pub(in crate::core) struct Retired {
    nodes: BTreeSet<NodeId>,
    /// Retirements that wait for space in the log.
    unrecorded: Vec<NodeId>,
}

impl Retired {
    /// Builds the set from the peer records in the log.
    pub(in crate::core) fn new(known: &[(NodeId, StoreId)]) -> Retired {
        let nodes = known.iter().filter(|(_, store)| *store == StoreId::RETIRED).map(|(node, _)| *node).collect();
        Retired { nodes, unrecorded: Vec::new() }
    }

    pub(in crate::core) fn contains(&self, node: NodeId) -> bool {
        self.nodes.contains(&node)
    }

    /// Returns false if the node was already retired.
    pub(in crate::core) fn insert(&mut self, node: NodeId) -> bool {
        let is_new = self.nodes.insert(node);
        if is_new {
            self.unrecorded.push(node);
        }
        is_new
    }

    /// Records new retirements until the batch is full.
    pub(in crate::core) fn record(&mut self, wal: &mut Wal) {
        while let Some(node) = self.unrecorded.pop_if(|_| wal.has_room_for(0)) {
            wal.record_peer(node, StoreId::RETIRED);
        }
    }
}
