//! What this node knows about the cluster that it belongs to, and what it has promised to that cluster.

use crate::catalog::{Manifest, Versions};
use crate::identity::ClusterId;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NodeMetadata {
    /// The node never starts again with lower versions. The cluster raises its versions only after every node has stored this, because
    /// a node could otherwise be downgraded between its announcement and the first new command.
    pub(crate) promised: Versions,
    /// The catalog's manifest, as this node has last seen it. The log directory has its identity before the store does.
    pub(crate) manifest: Option<Arc<Manifest>>,
}

impl NodeMetadata {
    pub(crate) fn identity(&self) -> Option<ClusterId> {
        self.manifest.as_ref().map(|manifest| manifest.identity)
    }
}
