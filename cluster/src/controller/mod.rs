//! The background work of a node. This file only connects the parts, and each part keeps its state private.
//! `docs/internals/partitions.md` has a diagram, and `layering.rs` lists which part may use which.
//!
//! All tasks run in one future. No task stores its progress: each step follows from the replicated state and is safe
//! to repeat, so any node may fail at any point.

mod bootstrap;
mod calls;
mod client;
mod conflicts;
mod core_balance;
mod core_mover;
mod discovery;
mod expiring;
mod faults;
#[cfg(test)]
mod fixtures;
mod follower;
mod groups;
mod history;
mod importer;
mod integrity;
mod lag;
mod last_known;
mod leader;
mod lease;
mod merging;
mod messages;
mod mismatches;
mod naming;
mod node_report;
mod presync;
mod recovering;
mod relocation;
pub(crate) mod replacing;
mod reporter;
mod requested_merges;
mod rollback;
mod splitter;
mod survey;
mod throttle;
mod trails;
mod verification;
mod verifier;
mod view;
mod warnings;
mod watchdog;
mod work;
mod write_behind;

pub(crate) use client::CatalogClient;
pub(crate) use discovery::Discovery;
pub use history::ClusterEvent;
pub(crate) use importer::{STREAMS_PER_NODE, WINDOW_CHUNKS};
pub(crate) use integrity::{Capture, explain_stop};
pub(crate) use last_known::survey_without_catalog;
pub(crate) use lease::Lease;
pub(crate) use messages::{ImportCall, ImportReply, ImportTarget, Message};
pub(crate) use naming::Naming;
pub(crate) use presync::sync_and_split;
pub(crate) use recovering::{plan_recovery, recover_partitions};
#[cfg(test)]
pub(crate) use requested_merges::merge_outcome;
pub(crate) use requested_merges::request_merge;
pub(crate) use splitter::Splitter;
pub(crate) use survey::{NodeReport, Survey, with_survey};
pub use verification::Verification;
pub(crate) use verifier::verify;
pub(crate) use view::View;

use crate::codec::encode;
use crate::config::ClusterConfig;
use crate::environment::BoxFuture;
use crate::job_status::ListJobs;
use crate::router::{Membership, Router};
use crate::startup::{PreparedCluster, key_bytes_max};
use bootstrap::{Bootstrap, History, OldCopyGuard};
use calls::{CallServer, ClusterCalls};
use conflicts::Conflicts;
use faults::ReplicaFaults;
use follower::{CatalogFollower, MetadataWriter};
use futures_util::future::{OptionFuture, join, join3, join4, join5};
use groups::{GroupLeader, Placing, Replicas, Reporting};
use integrity::{Auditor, investigate_symptoms};
use leader::{CatalogLeader, PollServer};
use node_report::NodeReporter;
use relocation::Relocation;
use reporter::Reporter;
use std::sync::Arc;
use verifier::Verifier;
use warnings::Warnings;
use watchdog::Watchdog;

/// The parts that the methods of `Cluster` call. No part receives this struct.
#[derive(Clone)]
pub(crate) struct Handles {
    pub(crate) config: Arc<ClusterConfig>,
    pub(crate) catalog: Arc<CatalogClient>,
    pub(crate) bootstrap: Arc<Bootstrap>,
    pub(crate) discovery: Arc<Discovery>,
    pub(crate) naming: Naming,
    pub(crate) splitter: Arc<Splitter>,
    pub(crate) verifier: Arc<Verifier>,
}

/// Returns the background work of a node without a catalog. The future runs until it is dropped.
pub(crate) fn for_partitioned_node(router: &Arc<Router>) -> BoxFuture<()> {
    let auditor = Arc::new(Auditor::new(Arc::clone(router)));
    let replicas = Replicas::new(router, &auditor, GroupLeader::new(router, &auditor, None), None);
    let calls = CallServer::new(router, &auditor, None);

    Box::pin(run_partitions(Arc::clone(router), auditor, replicas, calls))
}

/// Returns the parts of a cluster's node, and its background work. The future runs until it is dropped.
pub(crate) fn for_cluster(
    router: &Arc<Router>,
    prepared: PreparedCluster,
    list_jobs: ListJobs,
) -> (Handles, BoxFuture<()>) {
    prepare_router(router, &prepared);
    let PreparedCluster {
        local,
        config,
        setup,
        addresses,
        supported,
        seen_head,
        metadata,
        former_peers,
        awaited,
        witness,
        ..
    } = prepared;
    let policy_interval = config.policy_interval;
    let initial_nodes = config.initial_nodes.iter().map(|node| node.id).collect();

    // Several parts share these.
    let catalog =
        Arc::new(CatalogClient::new(router, seen_head.clone(), config.shared(), supported, setup.entry_bytes_max));
    let auditor = Arc::new(Auditor::new(Arc::clone(router)));
    let conflicts = Arc::new(Conflicts::new(&local));
    let faults = Arc::new(ReplicaFaults::default());
    let warnings = Arc::new(Warnings::default());

    // These parts enter the cluster, and follow or lead its catalog.
    let naming = Naming::new(&catalog, &addresses);
    let relocation = setup.listen.and_then(|listen| Relocation::new(&catalog, &addresses, config.seeds(), listen));
    let history = History { is_store_new: local.is_store_new(), head: seen_head.as_ref(), former_peers };
    let bootstrap = Arc::new(Bootstrap::new(&catalog, &addresses, &conflicts, config, history));
    let discovery = Arc::new(Discovery::new(&catalog, &bootstrap, &addresses, &conflicts, &warnings));
    let watchdog = Arc::new(Watchdog::new(&catalog, &auditor, &faults, policy_interval));
    let writer = Arc::new(MetadataWriter::new(router, setup.label, supported, metadata));
    let mut follower = CatalogFollower::new(&catalog, &addresses, &faults, &warnings, &writer, initial_nodes);
    let polls = PollServer::new(&catalog, &addresses, &conflicts);
    let leader = Arc::new(CatalogLeader::new(&catalog, polls, policy_interval));

    // These parts look after the node's replicas.
    let reporter = Arc::new(Reporter::new(&catalog));
    let splitter = Arc::new(Splitter::new(&catalog, &reporter, key_bytes_max(setup.entry_bytes_max)));
    let verifier = Arc::new(Verifier::new(&catalog, &auditor));
    let group_leader = GroupLeader::new(router, &auditor, Some(Placing::new(&catalog, &splitter)));
    let replicas = Replicas::new(router, &auditor, group_leader, Some(Reporting::new(&catalog, &reporter, &faults)));

    let node_reporter = NodeReporter::new(&catalog, &watchdog, list_jobs);
    let cluster_calls = ClusterCalls::new(&catalog, &bootstrap, &leader, &verifier, node_reporter);
    let calls = CallServer::new(router, &auditor, Some(cluster_calls));
    let handles = Handles {
        config: Arc::clone(bootstrap.config()),
        catalog: Arc::clone(&catalog),
        bootstrap: Arc::clone(&bootstrap),
        discovery: Arc::clone(&discovery),
        naming: naming.clone(),
        splitter: Arc::clone(&splitter),
        verifier: Arc::clone(&verifier),
    };

    let router = Arc::clone(router);
    let work = async move {
        let partitions = run_partitions(Arc::clone(&router), Arc::clone(&auditor), replicas, calls);
        let following = async {
            bootstrap.run(&warnings).await;

            let follow = join(follower.run(&watchdog), writer.run(&warnings));
            OldCopyGuard::new(&bootstrap).run(awaited, witness, &warnings, follow).await;
        };
        let balancing = core_mover::balance_cores(&catalog, policy_interval);
        let measuring = join3(splitter.measure_load(policy_interval), watchdog.run(), balancing);
        let upkeep = async {
            let moving = OptionFuture::from(relocation.as_ref().map(|relocation| relocation.run(&naming)));
            let names = join(naming.run(), moving);
            let expiry = join(expiring::expire_sessions(&catalog), expiring::close_abandoned_captures(&router));
            join5(discovery.run(), names, verifier.run(), expiry, rollback::withdraw_promise(&catalog)).await;
        };

        let cluster = join5(following, reporter.run(&warnings), measuring, leader.run(), upkeep);
        let checks =
            join3(auditor.run_comparisons(&catalog), investigate_symptoms(&catalog), trails::report_trails(&catalog));
        join3(partitions, cluster, checks).await;
    };
    (handles, Box::pin(work))
}

/// Gives the router what the node knows before its first poll.
fn prepare_router(router: &Router, prepared: &PreparedCluster) {
    let own = router.node_id();
    router.local().monitor().start(
        Arc::clone(router.environment()),
        router.poll_interval(),
        prepared.config.slow_after,
    );
    router.reach().set_peers(prepared.addresses.nodes().into_iter().filter(|node| *node != own).collect());

    if prepared.seen_head.as_ref().is_some_and(|head| head.removed.contains(&own)) {
        router.end_membership(Membership::Removed);
    }
}

/// Runs the tasks that a node needs with or without a catalog.
async fn run_partitions(router: Arc<Router>, auditor: Arc<Auditor>, replicas: Replicas, calls: CallServer) {
    let groups = join3(groups::visit_groups(&router, &replicas), groups::watch_events(&router), calls.run());
    let pings = join(watchdog::ping_doubted_nodes(&router), router.find_bridges(encode(&Message::Ping)));
    let timers = join(presync::sync_at_intervals(&router), pings);

    join4(groups, timers, auditor.save_marks(), write_behind::store_catalog(&router)).await;
}
