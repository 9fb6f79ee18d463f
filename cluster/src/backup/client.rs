//! The parts of a node that the jobs use.

use crate::context::NodeContext;
use crate::controller::{CatalogClient, Handles};
use crate::local::{LocalGroups, Storage};
use crate::router::{GroupClient, Network};
use std::sync::Arc;

pub(crate) struct ClusterClient {
    pub(super) catalog: Arc<CatalogClient>,
    pub(super) context: NodeContext,
    pub(super) network: Arc<Network>,
    pub(super) groups: GroupClient,
    pub(super) local: LocalGroups,
    pub(super) storage: Storage,
}

impl ClusterClient {
    pub(crate) fn new(Handles { catalog, views, .. }: &Handles) -> ClusterClient {
        ClusterClient {
            catalog: Arc::clone(catalog),
            context: views.context.clone(),
            network: Arc::clone(&views.network),
            groups: views.groups.clone(),
            local: views.local.clone(),
            storage: views.storage.clone(),
        }
    }
}
