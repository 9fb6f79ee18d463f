//! What this node knows about the cluster that it belongs to, and what it has promised to that cluster.

use crate::catalog::{Charter, Versions};
use crate::identity::ClusterId;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Standing {
    /// The node never starts again with lower versions. The cluster raises its versions only after every node has stored this, because
    /// a node could otherwise be downgraded between its announcement and the first new command.
    pub(crate) promised: Versions,
    /// The catalog's charter, as this node has last seen it. The log directory has its identity before the store does.
    pub(crate) charter: Option<Arc<Charter>>,
}

impl Standing {
    pub(crate) fn identity(&self) -> Option<ClusterId> {
        self.charter.as_ref().map(|charter| charter.identity)
    }
}
