//! This node's stored copy of the cluster's manifest, and the versions that the node has promised to support.

use crate::catalog::{Manifest, Versions};
use crate::identity::ClusterId;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NodeMetadata {
    /// The node runs no partition with lower versions. It could otherwise be downgraded between its announcement and
    /// the first new command.
    pub(crate) promised: Versions,
    /// The catalog's manifest, as this node has last seen it. The log directory has its identity before the store does.
    pub(crate) manifest: Option<Arc<Manifest>>,
}

impl NodeMetadata {
    /// The part of the promise that the node cannot withdraw. `applied` is the manifest in its replica of the catalog.
    pub(crate) fn binding_promise(&self, applied: Option<&Manifest>) -> Versions {
        let Some(seen) = self.manifest.as_ref().filter(|seen| seen.has_withdrawals()) else { return self.promised };

        let in_use = applied.map_or(seen.versions, |applied| applied.versions.highest(seen.versions));
        self.promised.lowest(in_use)
    }

    pub(crate) fn identity(&self) -> Option<ClusterId> {
        self.manifest.as_ref().map(|manifest| manifest.identity)
    }
}
