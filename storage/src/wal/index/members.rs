//! Shares equal member sets between groups. Even with 100,000 groups, most groups are on the same few nodes. A separate
//! copy per group would cost more memory and more cache misses than all other state that a proposal needs.

use raftyard_raft::Configuration;
use rustc_hash::FxHashSet;
use std::sync::Arc;

/// Unused sets are dropped when the number of sets reaches twice the number in use plus this value.
const UNUSED_MAX: usize = 64;

/// The sets of members in use.
#[derive(Debug, Default)]
pub(super) struct Shared {
    known: FxHashSet<Arc<Configuration>>,
    /// The number of sets that were in use when unused sets were last dropped.
    used: usize,
}

impl Shared {
    /// The shared set that equals `configuration`.
    pub(super) fn get(&mut self, configuration: &Configuration) -> Arc<Configuration> {
        if let Some(known) = self.known.get(configuration) {
            return Arc::clone(known);
        }
        if self.known.len() >= self.used * 2 + UNUSED_MAX {
            self.known.retain(|known| Arc::strong_count(known) > 1);
            self.used = self.known.len();
        }
        let new = Arc::new(configuration.clone());
        self.known.insert(Arc::clone(&new));
        new
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use raftyard_raft::{Member, NodeId, ReplicaId};

    #[test]
    fn equal_member_sets_are_shared_and_unused_sets_are_dropped() {
        let mut shared = Shared::default();
        let of = |replica| Configuration::new(vec![Member { replica: ReplicaId(replica), node: NodeId(1) }]);
        let used = shared.get(&of(1).expect("one member"));
        for replica in 1..1_000 {
            shared.get(&of(replica).expect("one member"));
        }
        assert!(shared.known.len() <= 2 + UNUSED_MAX);
        assert!(Arc::ptr_eq(&used, &shared.get(&of(1).expect("one member"))));
    }
}
