//! Obtains the current status, or the last known status if the catalog's leader is unreachable.

use super::ClusterStatus;
use super::problems::{self, RequestFailures};
use crate::catalog::Head;
use crate::controller::{
    CONTACT_TIMEOUT, CatalogClient, Discovery, Handles, Naming, Survey, View, survey_without_catalog, with_survey,
};
use crate::error::RequestError;
use crate::router::{Membership, NodeViews};
use futures_lite::FutureExt;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

pub(crate) struct Gatherer {
    views: Arc<NodeViews>,
    catalog: Arc<CatalogClient>,
    discovery: Arc<Discovery>,
    naming: Naming,
}

impl Gatherer {
    pub(crate) fn new(parts: &Handles) -> Gatherer {
        Gatherer {
            views: Arc::clone(&parts.views),
            catalog: Arc::clone(&parts.catalog),
            discovery: Arc::clone(&parts.discovery),
            naming: parts.naming.clone(),
        }
    }

    pub(crate) async fn current(&self) -> Result<ClusterStatus, RequestError> {
        let assemble = |view: &View, head: &Head, survey: Option<&Survey>| {
            let mut status = self.blank();
            status.catalog.is_reachable = true;
            status.catalog.age = Some(Duration::ZERO);

            status.assemble(view, head, self.catalog.manifest().as_deref(), survey);
            (status, self.failures(survey))
        };

        let (status, failures) = with_survey(&self.catalog, &self.views.network, assemble).await?;
        Ok(self.complete(status, &failures))
    }

    pub(crate) async fn current_or_last_known(&self) -> ClusterStatus {
        let current = async { self.current().await.ok() };
        let lost = async {
            self.wait_for_lost_contact().await;
            None
        };

        match current.or(lost).await {
            Some(status) => status,
            None => self.last_known().await,
        }
    }

    /// A large cluster may need long for its status, so only the state of the polls ends the wait.
    async fn wait_for_lost_contact(&self) {
        let NodeViews { context, membership, .. } = &*self.views;

        loop {
            // After a stall of this process, the next poll may succeed.
            context.sleep(context.poll_interval().min(CONTACT_TIMEOUT)).await;

            let contact_at = self.catalog.view().complete_at.unwrap_or(self.discovery.started_at());
            if membership.advice().is_some() && context.now() >= contact_at + CONTACT_TIMEOUT {
                return;
            }
        }
    }

    async fn last_known(&self) -> ClusterStatus {
        if let Some(reason) = self.reason_for_exclusion() {
            let mut status = self.blank();
            status.problems.push(problems::not_member(status.node, &reason));
            return status;
        }

        let NodeViews { context, network, local, .. } = &*self.views;
        let (view, survey) = survey_without_catalog(&self.catalog, network, local).await;

        let mut status = self.blank();
        status.catalog.age = view.complete_at.map(|at| context.now().saturating_sub(at));
        if let Some(head) = &view.head {
            status.assemble(&view, head, self.catalog.manifest().as_deref(), survey.as_ref());
        }

        for node in status.nodes.iter_mut().filter(|node| !node.is_alive) {
            node.problem = self.discovery.explain_conflict(node.spec.id);
        }
        self.complete(status, &self.failures(survey.as_ref()))
    }

    fn reason_for_exclusion(&self) -> Option<String> {
        let membership = &self.views.membership;

        match membership.state() {
            Membership::Waiting(reason) => Some(reason),
            _ => membership.permanent_failure().map(|problem| problem.details),
        }
    }

    fn blank(&self) -> ClusterStatus {
        let context = &self.views.context;
        let time = SystemTime::UNIX_EPOCH + Duration::from_micros(context.environment().timestamp());

        ClusterStatus::blank(context.node_id(), time, self.catalog.settings())
    }

    fn failures(&self, survey: Option<&Survey>) -> RequestFailures {
        let NodeViews { context, groups, .. } = &*self.views;
        let reports = survey.into_iter().flat_map(|survey| &survey.reports);

        let reported = reports.map(|(node, report)| (*node, report.failures.clone()));
        reported.chain([(context.node_id(), groups.recent_failures())]).collect()
    }

    /// These steps are separate, because the application's code must not run while the copy of the catalog is locked.
    fn complete(&self, mut status: ClusterStatus, failures: &RequestFailures) -> ClusterStatus {
        status.find_divided_units(self.views.storage.store());

        for node in &mut status.nodes {
            node.spec.name = self.naming.name(node.spec.id);
            node.name = node.name.take().or(node.spec.name.as_ref().map(ToString::to_string));
        }

        status.problems = problems::find(&status, failures);
        status
    }
}
