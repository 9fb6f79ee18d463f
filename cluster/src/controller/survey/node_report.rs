//! Describes this node in its reply to a survey. The description needs neither the catalog's leader nor the store.

use super::{NodeReport, ReportFields};
use crate::catalog::Entry;
use crate::controller::client::CatalogClient;
use crate::controller::watchdog::Watchdog;
use crate::job_status::ListJobs;
use crate::local::LocalGroups;
use crate::router::{GroupClient, NodeViews};
use crate::vitals::Vitals;
use raftyard_node::{GroupId, Node};
use std::sync::Arc;

/// Maximum number of jobs, and of copies in each stage, that a report lists.
const LISTED_MAX: usize = 64;

pub(in crate::controller) struct NodeReporter {
    node: Arc<Node>,
    groups: GroupClient,
    local: LocalGroups,
    catalog: Arc<CatalogClient>,
    watchdog: Arc<Watchdog>,
    list_jobs: ListJobs,
}

impl NodeReporter {
    pub(in crate::controller) fn new(
        views: &NodeViews,
        catalog: &Arc<CatalogClient>,
        watchdog: &Arc<Watchdog>,
        list_jobs: ListJobs,
    ) -> NodeReporter {
        NodeReporter {
            node: Arc::clone(&views.node),
            groups: views.groups.clone(),
            local: views.local.clone(),
            catalog: Arc::clone(catalog),
            watchdog: Arc::clone(watchdog),
            list_jobs,
        }
    }

    pub(in crate::controller) fn report(&self) -> NodeReport {
        let Vitals { storage, space, .. } = self.watchdog.vitals();
        let backups = self.catalog.view().history.backups(self.catalog.context().now());

        NodeReport {
            release: env!("CARGO_PKG_VERSION").to_owned(),
            supported: self.catalog.supported(),
            io_driver: self.node.io_driver().map(|driver| driver.name().to_owned()),
            storage,
            space,
            failures: self.groups.recent_failures(),
            receiving: self.local.received_bytes().into_iter().take(LISTED_MAX).collect(),
            installed: self.learners_with_data(),
            jobs: (self.list_jobs)().into_iter().take(LISTED_MAX).collect(),
            fields: ReportFields { backups, ..ReportFields::default() },
        }
    }

    fn learners_with_data(&self) -> Vec<GroupId> {
        let is_learner =
            |entry: &&Entry| entry.members.configuration.learners().any(|own| own.node == self.local.node_id());

        let view = self.catalog.view();
        let groups = view.entries.values().filter(is_learner).map(|entry| entry.descriptor.group);
        groups.filter(|group| self.local.activities().get(*group).has_data).take(LISTED_MAX).collect()
    }
}
