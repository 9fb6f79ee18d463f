//! Lets the replicas of a core share equal configurations.
//!
//! Every message reads its group's configuration. Groups that are created together already share one, but the partitions of a
//! cluster are created one by one, and a separate copy would cost each of them two cache misses per message.

use raftyard_raft::Configuration;
use rustc_hash::FxHashSet;
use std::sync::Arc;

#[derive(Debug, Default)]
pub(crate) struct Configurations {
    known: FxHashSet<Arc<Configuration>>,
    /// The size of `known` at which the configurations that no replica uses are dropped.
    purge_at: usize,
}

impl Configurations {
    /// Returns the shared copy of a configuration.
    pub(crate) fn share(&mut self, configuration: &Arc<Configuration>) -> Arc<Configuration> {
        if let Some(known) = self.known.get(configuration) {
            return Arc::clone(known);
        }
        if self.known.len() >= self.purge_at {
            self.known.retain(|known| Arc::strong_count(known) > 1);
            self.purge_at = 2 * self.known.len();
        }
        // Other cores may have the caller's copy too, and its count would then never show that it is unused.
        let shared = Arc::new(Configuration::clone(configuration));
        self.known.insert(Arc::clone(&shared));
        shared
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use raftyard_raft::{Member, NodeId, ReplicaId};

    fn only(id: u64) -> Arc<Configuration> {
        Arc::new(Configuration::new(vec![Member { replica: ReplicaId(id), node: NodeId(id) }]).unwrap())
    }

    #[test]
    fn equal_configurations_are_shared_and_unused_ones_are_dropped() {
        let mut configurations = Configurations::default();
        let used = configurations.share(&only(1));
        (2..100).for_each(|id| assert_eq!(configurations.share(&only(id)), only(id)));
        assert!(Arc::ptr_eq(&used, &configurations.share(&only(1))));
        assert!(configurations.known.len() <= 4);
    }
}
