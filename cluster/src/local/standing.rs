//! Whether this node may act as a member of its cluster.

use super::Local;
use std::sync::atomic::Ordering;

impl Local {
    /// Whether the node's directories may be an old copy. The node opens no replica meanwhile.
    pub(crate) fn is_suspended(&self) -> bool {
        self.is_suspended.load(Ordering::SeqCst)
    }

    pub(crate) fn set_suspended(&self, is_suspended: bool) {
        self.is_suspended.store(is_suspended, Ordering::SeqCst);
    }

    /// Records whether the catalog is known to have added this node. Only such a node presents its identity.
    pub(crate) fn set_listed(&self, is_listed: bool) {
        if let Some(affiliation) = self.affiliation.get() {
            affiliation.set_listed(is_listed);
        }
    }
}
