//! The responses that only show the status: the pages, the metrics, and the commands `status` and `list`.

use super::page::{Page, Query};
use super::privacy::Access;
use super::{HttpResponse, report};
use crate::cluster::Cluster;
use crate::environment::Operation;
use futures_lite::FutureExt;
use raftyard_node::metrics::{self, Family, Value::Gauge};
use std::time::Duration;

/// The node's own metrics must arrive within the ten seconds for which Prometheus waits by default.
const METRICS_TIMEOUT: Duration = Duration::from_secs(8);
const METRICS_TYPE: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

pub(super) fn status(cluster: &Cluster, is_json: bool, access: Access) -> Operation<HttpResponse> {
    let status = access.status(cluster);

    Operation::new(async move {
        let status = status.await;
        let code = if status.is_healthy() { 200 } else { 503 };

        if is_json { json(code, status.summary_json()) } else { HttpResponse::text(code, report::status(&status)) }
    })
}

pub(super) fn list(cluster: &Cluster, is_json: bool, access: Access) -> Operation<HttpResponse> {
    let status = access.status(cluster);

    Operation::new(async move {
        let status = status.await;
        let code = if status.catalog.is_reachable { 200 } else { 503 };

        if is_json { json(code, status.to_json()) } else { HttpResponse::text(code, report::list(&status)) }
    })
}

fn json(status: u16, body: String) -> HttpResponse {
    HttpResponse { status, content_type: "application/json", body: body + "\n" }
}

/// Responds to a GET of one of the three paths. `target` includes the query.
pub(super) fn show(cluster: &Cluster, target: &str, access: Access) -> Operation<HttpResponse> {
    let (path, query) = target.split_once('?').unwrap_or((target, ""));

    match path.trim_matches('/') {
        "node" => node_page(cluster),
        "metrics" => all_metrics(cluster),
        _ => cluster_page(cluster, Query::parse(query), access),
    }
}

fn cluster_page(cluster: &Cluster, query: Query, access: Access) -> Operation<HttpResponse> {
    let health = cluster.node().health();
    let status = access.status(cluster);
    let listen = cluster.parts.naming.unchecked_listen();

    Operation::new(async move {
        if let Err(error) = health.await {
            return HttpResponse::text(503, error);
        }

        let status = status.await;
        let body = Page { status: &status, query: &query, access, listen }.to_string();
        HttpResponse { status: 200, content_type: "text/html; charset=utf-8", body }
    })
}

fn node_page(cluster: &Cluster) -> Operation<HttpResponse> {
    let id = cluster.node().id();
    let health = cluster.node().health();

    Operation::new(async move {
        match health.await.map(|health| metrics::respond(id, &health, "").expect("the node has a page")) {
            Ok(page) => HttpResponse { status: 200, content_type: page.content_type, body: page.body },
            Err(error) => HttpResponse::text(503, error),
        }
    })
}

fn all_metrics(cluster: &Cluster) -> Operation<HttpResponse> {
    let health = cluster.node().health();
    let status = cluster.last_known_status();
    let timeout = cluster.router.context().sleep(METRICS_TIMEOUT);

    Operation::new(async move {
        let health = match health.await {
            Ok(health) => health,
            Err(error) => return HttpResponse::text(503, error),
        };
        let timed_out = async {
            timeout.await;
            None
        };
        let status = async { Some(status.await) }.or(timed_out).await;

        let is_available = status.as_ref().is_some_and(|status| status.catalog.is_reachable);
        let help = "1 if this node has obtained the cluster's status.";

        let mut families = metrics::core_families(&health);
        families.extend(metrics::peer_families(&health));
        families.push(Family::single("partition_status_available", help, Gauge(is_available.into())));
        families.extend(status.map(|status| status.metrics()).unwrap_or_default());
        HttpResponse { status: 200, content_type: METRICS_TYPE, body: metrics::encode(families) }
    })
}
