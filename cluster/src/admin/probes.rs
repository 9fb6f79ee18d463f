//! The responses to `/livez` and `/readyz`.

use super::HttpResponse;
use crate::cluster::Cluster;
use crate::environment::Operation;
use std::fmt::Display;
use std::sync::Arc;

pub(super) fn live(cluster: &Cluster) -> Operation<HttpResponse> {
    // The node that has waited for an id stops before its successor opens, and that is no failure.
    if cluster.awaits_id() {
        return Operation::new(async { HttpResponse::text(200, "ok") });
    }

    let probes = Arc::clone(&cluster.parts.probes);
    Operation::new(async move { render(probes.check_live().await, "not live") })
}

pub(super) fn ready(cluster: &Cluster) -> Operation<HttpResponse> {
    let probes = Arc::clone(&cluster.parts.probes);
    Operation::new(async move { render(probes.check_ready().await, "not ready") })
}

fn render(result: Result<(), impl Display>, failure: &str) -> HttpResponse {
    match result {
        Ok(()) => HttpResponse::text(200, "ok"),
        Err(reason) => HttpResponse::text(503, format_args!("{failure}: {reason}")),
    }
}
