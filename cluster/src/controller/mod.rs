//! The background work of a node. This file only connects the parts, and each part keeps its state private.
//! `docs/internals/partitions.md` has a diagram, and `layering.rs` lists which part may use which other part, and
//! which of the [`NodeViews`].
//!
//! All tasks run in one future. No task stores its progress: each step follows from the replicated state and is safe
//! to repeat, so any node may fail at any point.

mod bootstrap;
mod calls;
mod client;
mod command_rules;
mod conflicts;
mod cores;
mod discovery;
mod enrollment;
mod expiring;
mod faults;
mod first_partition;
#[cfg(test)]
mod fixtures;
mod follower;
mod groups;
mod history;
mod importer;
mod integrity;
mod lag;
mod leader;
mod lease;
mod merging;
mod messages;
mod mismatches;
mod moments;
mod naming;
mod presync;
#[cfg_attr(not(feature = "metrics"), allow(dead_code, reason = "only the admin handler sends probes"))]
mod probes;
mod recovering;
mod reporter;
mod rollback;
mod space;
mod splitter;
mod survey;
mod view;
mod warnings;
mod watchdog;
mod work;
mod write_behind;

pub(crate) use client::CatalogClient;
pub(crate) use discovery::Discovery;
pub(crate) use enrollment::explain_large_id;
pub(crate) use first_partition::store_first_partition;
pub(crate) use history::CONTACT_TIMEOUT;
pub use history::ClusterEvent;
pub(crate) use importer::{STREAMS_PER_NODE, WINDOW_CHUNKS};
pub use integrity::Verification;
pub(crate) use integrity::{Capture, Cut, explain_stop, verify};
pub(crate) use lease::{Lease, RENEWALS_PER_TIMEOUT};
#[cfg(test)]
pub(crate) use merging::merge_outcome;
pub(crate) use merging::request_merge;
pub(crate) use messages::{ImportCall, ImportReply, ImportTarget, Message, MomentCall, StoreReport};
pub(crate) use naming::{Naming, replacing};
pub(crate) use presync::sync_and_split;
pub(crate) use recovering::{plan_recovery, recover_partitions};
pub(crate) use splitter::Splitter;
pub(crate) use survey::{NodeReport, Survey, survey_without_catalog, with_survey};
pub(crate) use view::View;

use crate::codec::encode;
use crate::config::ClusterConfig;
use crate::environment::BoxFuture;
use crate::job_status::ListJobs;
use crate::partition::Record;
use crate::router::{Membership, NodeViews, Router};
use crate::startup::{PreparedCluster, key_bytes_max};
use bootstrap::{Bootstrap, History, OldCopyGuard};
use calls::{CallServer, ClusterCalls};
use conflicts::Conflicts;
use enrollment::Enrollment;
use faults::ReplicaFaults;
use follower::{CatalogFollower, MetadataWriter};
use futures_util::future::{OptionFuture, join, join3, join4, join5};
use groups::{GroupLeader, Placing, Replicas, Reporting};
use integrity::{Auditor, Investigator, Verifier, trails};
use leader::{CatalogLeader, PollServer};
use naming::Relocation;
use probes::Probes;
use reporter::Reporter;
use space::SpaceGuard;
use std::sync::Arc;
use survey::NodeReporter;
use warnings::Warnings;
use watchdog::Watchdog;

/// Without a `policy_interval`, a node measures a store with much free space once in this many poll intervals.
const SPACE_INTERVALS: u32 = 20;

/// The parts that the methods of `Cluster` call. No part receives this struct.
#[derive(Clone)]
pub(crate) struct Handles {
    pub(crate) views: Arc<NodeViews>,
    pub(crate) config: Arc<ClusterConfig>,
    pub(crate) catalog: Arc<CatalogClient>,
    pub(crate) bootstrap: Arc<Bootstrap>,
    pub(crate) discovery: Arc<Discovery>,
    pub(crate) enrollment: Arc<Enrollment>,
    pub(crate) naming: Naming,
    #[cfg(feature = "metrics")]
    pub(crate) probes: Arc<Probes>,
    pub(crate) splitter: Arc<Splitter>,
    pub(crate) verifier: Arc<Verifier>,
}

/// Returns the background work of a node without a catalog. The future runs until it is dropped. `first`
/// is the partition that the node creates if the other members agree.
pub(crate) fn for_partitioned_node(
    router: &Arc<Router>,
    first: Option<Record>,
    entry_bytes_max: usize,
) -> BoxFuture<()> {
    let views = Arc::new(NodeViews::new(router));
    let auditor = Arc::new(Auditor::new(&views));
    let replicas = Replicas::new(&views, &auditor, GroupLeader::new(&views, &auditor, None), None);
    let space = Arc::new(SpaceGuard::new(&views, views.context.poll_interval() * SPACE_INTERVALS));
    let calls = CallServer::new(&views, &auditor, &space, None);

    Box::pin(async move {
        let NodeViews { node, network, groups, local, integrity, storage, .. } = &*views;

        let partitions = run_partitions(Arc::clone(&views), Arc::clone(&auditor), replicas, calls, space);
        let creation = first.map(|first| first_partition::create_or_join(node, network, local, storage, first));
        let rules = command_rules::run(groups, local, storage);
        let trails = trails::report_trails(network, local, integrity, messages::message_bytes(entry_bytes_max));

        join5(partitions, OptionFuture::from(creation), rules, trails, auditor.run_comparisons(None)).await;
    })
}

/// Returns the parts of a cluster's node, and its background work. The future runs until it is dropped.
pub(crate) fn for_cluster(
    router: &Arc<Router>,
    prepared: PreparedCluster,
    list_jobs: ListJobs,
) -> (Handles, BoxFuture<()>) {
    let views = Arc::new(NodeViews::new(router));
    prepare_views(&views, &prepared);

    let PreparedCluster {
        local,
        config,
        setup,
        addresses,
        supported,
        seen_head,
        metadata,
        genesis,
        former_peers,
        is_log_labelled,
        awaited,
        witness,
        ..
    } = prepared;
    let policy_interval = config.policy_interval;
    let slow_after = config.slow_after;
    let initial_nodes = config.initial_nodes.iter().map(|node| node.id).collect();

    // Several parts share these.
    let catalog =
        Arc::new(CatalogClient::new(&views, seen_head.clone(), config.shared(), supported, setup.entry_bytes_max));
    let auditor = Arc::new(Auditor::new(&views));
    let conflicts = Arc::new(Conflicts::new(&views));
    let faults = Arc::new(ReplicaFaults::default());
    let warnings = Arc::new(Warnings::default());
    let space = Arc::new(SpaceGuard::new(&views, policy_interval));

    // These parts enter the cluster, and follow or lead its catalog.
    let naming = Naming::new(&views, &catalog, &addresses);
    let relocation =
        setup.listen.and_then(|listen| Relocation::new(&views, &catalog, &addresses, config.seeds(), listen));
    let history = History {
        is_store_new: local.is_store_new(),
        is_log_labelled,
        head: seen_head.as_ref(),
        genesis,
        former_peers,
    };
    let bootstrap = Arc::new(Bootstrap::new(&views, &catalog, &addresses, &conflicts, &naming, config, history));
    let discovery = Arc::new(Discovery::new(&views, &catalog, &bootstrap, &addresses, &conflicts, &warnings));
    let watchdog = Arc::new(Watchdog::new(&views, &catalog, &auditor, &faults, &space, slow_after));
    let writer = Arc::new(MetadataWriter::new(&views, setup.label, supported, metadata));
    let mut follower = CatalogFollower::new(&views, &catalog, &addresses, &faults, &warnings, &writer, initial_nodes);
    let polls = PollServer::new(&views, &catalog, &addresses, &conflicts);
    let leader = Arc::new(CatalogLeader::new(&views, &catalog, polls, policy_interval));

    // These parts look after the node's replicas.
    let reporter = Arc::new(Reporter::new(&views, &catalog));
    let splitter = Arc::new(Splitter::new(&views, &catalog, &reporter, key_bytes_max(setup.entry_bytes_max)));
    let verifier = Arc::new(Verifier::new(&views, &catalog, &auditor));
    let investigator = Investigator::new(&views, &catalog);
    let group_leader = GroupLeader::new(&views, &auditor, Some(Placing::new(&catalog, &splitter)));
    let replicas = Replicas::new(&views, &auditor, group_leader, Some(Reporting::new(&catalog, &reporter, &faults)));

    let node_reporter = NodeReporter::new(&views, &catalog, &watchdog, list_jobs);
    let cluster_calls = ClusterCalls::new(&views, &catalog, &bootstrap, &leader, &verifier, node_reporter);
    let calls = CallServer::new(&views, &auditor, &space, Some(cluster_calls));
    let probes = Arc::new(Probes::new(&views, &catalog, &addresses, &conflicts));
    let handles = Handles {
        views: Arc::clone(&views),
        config: Arc::clone(bootstrap.config()),
        catalog: Arc::clone(&catalog),
        bootstrap: Arc::clone(&bootstrap),
        discovery: Arc::clone(&discovery),
        enrollment: Arc::new(Enrollment::new(&views, &catalog, &addresses, &conflicts, &naming)),
        naming: naming.clone(),
        #[cfg(feature = "metrics")]
        probes: Arc::clone(&probes),
        splitter: Arc::clone(&splitter),
        verifier: Arc::clone(&verifier),
    };

    let work = async move {
        let NodeViews { node, network, groups, membership, local, integrity, storage, .. } = &*views;

        let partitions = run_partitions(Arc::clone(&views), Arc::clone(&auditor), replicas, calls, space);
        let following = async {
            bootstrap.run(&warnings).await;

            let follow = join(follower.run(&watchdog), writer.run(&warnings));
            OldCopyGuard::new(&views, &bootstrap).run(awaited, witness, &warnings, follow).await;
        };
        let balancing = cores::balance_cores(&catalog, node, local, policy_interval);
        let measuring = join3(splitter.measure_load(policy_interval), watchdog.run(), balancing);
        let upkeep = async {
            let moving = OptionFuture::from(relocation.as_ref().map(|relocation| relocation.run(&naming)));
            let names = join(naming.run(), moving);
            let sessions = expiring::expire_sessions(&catalog, groups, local, storage);
            let expiry = join(sessions, expiring::close_abandoned_captures(storage));
            join5(discovery.run(), names, verifier.run(), expiry, rollback::withdraw_promise(&catalog, membership))
                .await;
        };

        let cluster = join5(following, reporter.run(&warnings), measuring, leader.run(), upkeep);
        let trails = trails::report_trails(network, local, integrity, catalog.message_bytes());
        let checks = join3(auditor.run_comparisons(Some(&catalog)), investigator.run(), trails);
        join4(partitions, cluster, checks, probes.run()).await;
    };
    (handles, Box::pin(work))
}

/// Gives the views what the node knows before its first poll.
fn prepare_views(views: &NodeViews, prepared: &PreparedCluster) {
    let NodeViews { context, network, membership, storage, .. } = views;
    let own = context.node_id();

    storage.monitor().start(Arc::clone(context.environment()), context.poll_interval(), prepared.config.slow_after);
    network.reach().set_peers(prepared.addresses.nodes().into_iter().filter(|node| *node != own).collect());

    if prepared.seen_head.as_ref().is_some_and(|head| head.removed.contains(&own)) {
        membership.end(Membership::Removed);
    }
}

/// Runs the tasks that a node needs with or without a catalog.
async fn run_partitions(
    views: Arc<NodeViews>,
    auditor: Arc<Auditor>,
    replicas: Replicas,
    calls: CallServer,
    space: Arc<SpaceGuard>,
) {
    let NodeViews { context, node, network, local, storage, .. } = &*views;

    let visits = groups::visit_groups(context, local, &replicas);
    let groups = join3(visits, groups::watch_events(node, network, local), calls.run());
    let pings = join(watchdog::ping_doubted_nodes(network), network.find_bridges(encode(&Message::Ping)));
    let timers = join(presync::sync_at_intervals(storage), pings);
    let marks = join(auditor.watch_known_damage(), auditor.save_marks());

    join5(groups, timers, marks, space.run(), write_behind::store_catalog(storage)).await;
}
