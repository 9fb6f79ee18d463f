//! Lets simulations start a node without threads, and imitate the nodes and the stores of earlier releases.

use super::PreparedCluster;
use crate::catalog::{FORMAT_MIN, bootstrap};
use crate::config::ClusterConfig;
use crate::error::OpenError;
use crate::local::Local;
use crate::store::PartitionStore;
use raftyard_node::NodeId;
use raftyard_node::store::Store;
use std::sync::Arc;

impl PreparedCluster {
    /// The store that the node's cores must use.
    #[must_use]
    pub fn store(&self) -> Arc<dyn Store> {
        Arc::clone(&self.local) as Arc<dyn Store>
    }

    /// Makes the node announce the format of the previous release. Returns false, and changes nothing, if that release
    /// would reject the store.
    #[must_use]
    pub fn imitate_previous_release(&mut self) -> bool {
        let may_start = self.metadata.promised.format <= FORMAT_MIN;

        if may_start {
            self.supported.format = FORMAT_MIN;
        }
        may_start
    }
}

/// Stores a node's part of a new cluster without asking the other initial nodes. Release 0.1.3 has left such stores.
pub fn bootstrap_store(id: NodeId, config: &ClusterConfig, store: impl PartitionStore) -> Result<(), OpenError> {
    let (local, _) = Local::load(id, true, Box::new(store))?;
    local.prepare(|transaction| transaction.bootstrap(bootstrap(config), config.partitions.sessions_max))?;
    Ok(())
}
