//! Finds out whether a failure that the store has not explained is the fault of this node's replica.
//!
//! The node repeats the call here and on the other voters. It quarantines its replica only if the call fails here in
//! every round, succeeds on a voter that is not known to be faulty, and fails on none. A bad query or a passing error
//! therefore changes nothing.

use super::calls::inspect;
use super::capture::Capture;
use crate::context::NodeContext;
use crate::controller::client::CatalogClient;
use crate::erased::OrderedMap;
use crate::erased::concurrent;
use crate::erased::concurrent::join_all;
use crate::local::{Digest, LocalGroups, ReplicaIntegrity, Symptom};
use crate::partition::{Content, QueryFailure, Record, Reply};
use crate::quarantine::QuarantineReason;
use crate::router::{GroupClient, Network, NodeViews};
use bytes::Bytes;
use futures_util::stream;
use raftyard_node::entries::LogIndex;
use raftyard_node::{GroupId, Member, Node};
use std::sync::Arc;

/// Maximum number of partitions that are investigated at a time.
const INVESTIGATIONS_MAX: usize = 8;
/// The replicas do not run a query at the same position, so a query that fails only on some values needs many rounds.
const QUERY_ROUNDS: u32 = 16;
const OTHER_ROUNDS: u32 = 3;
/// The number of poll intervals over which the rounds are spread. A failed replica restarts three times within
/// `COMMAND_PERIOD`.
const PERIOD: u32 = 4;
const COMMAND_PERIOD: u32 = 24;
/// If a query has failed in this many investigations without a result, the node tries to read the whole partition.
const QUERIES_PER_SCAN: u32 = 8;

/// The result of repeating a call on one replica.
enum Trial {
    Succeeded,
    Failed(String),
    NoResult,
}

pub(in crate::controller) struct Investigator {
    context: NodeContext,
    node: Arc<Node>,
    network: Arc<Network>,
    groups: GroupClient,
    local: LocalGroups,
    integrity: ReplicaIntegrity,
    catalog: Arc<CatalogClient>,
}

impl Investigator {
    pub(in crate::controller) fn new(views: &NodeViews, catalog: &Arc<CatalogClient>) -> Investigator {
        Investigator {
            context: views.context.clone(),
            node: Arc::clone(&views.node),
            network: Arc::clone(&views.network),
            groups: views.groups.clone(),
            local: views.local.clone(),
            integrity: views.integrity.clone(),
            catalog: Arc::clone(catalog),
        }
    }

    pub(in crate::controller) async fn run(&self) {
        let mut failed_queries = OrderedMap::<GroupId, u32>::new();

        loop {
            self.context.sleep(self.context.poll_interval()).await;
            let mut symptoms = self.integrity.take_symptoms();

            // Two unreadable replicas excuse each other for a query, but not for a snapshot. The scans become ever rarer.
            failed_queries.retain(|group, _| self.local.hosted(*group).is_some());
            for (group, symptom) in symptoms.iter_mut().filter(|(_, symptom)| matches!(symptom, Symptom::Query(_))) {
                let count = failed_queries.entry(*group).or_default();
                *count = count.saturating_add(1);
                if *count >= QUERIES_PER_SCAN && count.is_power_of_two() {
                    *symptom = Symptom::Snapshot;
                }
            }

            // Only an established cluster can replace the replica.
            if self.catalog.is_established() {
                let run = |(group, symptom)| async move { self.investigate(group, &symptom).await };
                concurrent::for_each(stream::iter(symptoms), INVESTIGATIONS_MAX, run).await;
            }
        }
    }

    async fn investigate(&self, group: GroupId, symptom: &Symptom) {
        let (rounds, period) = match symptom {
            Symptom::Query(_) => (QUERY_ROUNDS, PERIOD),
            Symptom::Snapshot | Symptom::Checksum => (OTHER_ROUNDS, PERIOD),
            Symptom::Command(..) => (OTHER_ROUNDS, COMMAND_PERIOD),
        };

        for round in 1..=rounds {
            self.context.sleep(self.context.poll_interval() * period / rounds).await;

            let hosted = self.local.hosted(group).filter(|hosted| !self.integrity.mark_of(&hosted.record).is_faulty());
            let Some(hosted) = hosted else { return };
            let Some(error) = self.run_round(&hosted.record, symptom).await else { return };

            if round == rounds {
                self.integrity.quarantine(&hosted.record.descriptor.range, QuarantineReason::Unreadable, &error);
            }
        }
    }

    /// Returns the local error if only this node's replica fails.
    async fn run_round(&self, record: &Record, symptom: &Symptom) -> Option<String> {
        let context = &self.context;
        let members = &record.members.configuration;

        // After the loss of its log, a new replica runs on the data of the replica that the record names.
        let replica = self.node.group(record.group()).status().await.ok()?.replica;
        let own = Member { replica, node: context.node_id() };

        // Another version of the application may understand other requests.
        let is_peer = |voter: &Member| voter.node != own.node && self.catalog.runs_same_application(voter.node);
        let peers = members.voters().filter(is_peer).collect();

        let content = match symptom {
            Symptom::Query(query) => {
                let repeat = |member| try_query(&self.groups, record.group(), member, query);
                return fails_only_here(own, peers, repeat).await;
            }
            Symptom::Command(index, error) => {
                let repeat = |member| try_command(&self.network, record.group(), member, *index, error);
                return fails_only_here(own, peers, repeat).await;
            }
            Symptom::Snapshot => Content::Snapshot,
            Symptom::Checksum => Content::Checksum,
        };

        let range = &record.descriptor.range;
        let capture =
            Capture::take(Some(&self.catalog), &self.groups, range, content, context.request_timeout()).await.ok()?;
        if capture.record.descriptor.range != *range {
            return None;
        }
        capture.lease.keep_during(fails_only_here(own, peers, |member| try_capture(context, &capture, member))).await
    }
}

async fn fails_only_here<F: Future<Output = Trial> + Send>(
    own: Member,
    peers: Vec<Member>,
    repeat: impl Fn(Member) -> F,
) -> Option<String> {
    let Trial::Failed(error) = repeat(own).await else { return None };
    let trials = join_all(peers.into_iter().map(repeat)).await;

    let has_success = trials.iter().any(|trial| matches!(trial, Trial::Succeeded));
    let has_failure = trials.iter().any(|trial| matches!(trial, Trial::Failed(_)));
    (has_success && !has_failure).then_some(error)
}

async fn try_query(groups: &GroupClient, group: GroupId, member: Member, query: &Bytes) -> Trial {
    let Some(reply) = groups.query_replica(group, member.node, query.clone()).await else { return Trial::NoResult };

    match reply {
        Reply::QueryFailed(QueryFailure::Unexplained, text) => Trial::Failed(text),
        Reply::Response(_) => Trial::Succeeded,
        _ => Trial::NoResult,
    }
}

/// The controller restarts a failed replica, which repeats the command. This function only observes the result.
async fn try_command(network: &Network, group: GroupId, member: Member, index: LogIndex, error: &str) -> Trial {
    match inspect(network, group, member, network.context().call_timeout()).await {
        Some(condition) if condition.applied < index && !condition.is_running => Trial::Failed(error.to_owned()),
        Some(condition) if condition.applied >= index && !condition.mark.is_faulty() => Trial::Succeeded,
        _ => Trial::NoResult,
    }
}

async fn try_capture(context: &NodeContext, capture: &Capture<'_>, member: Member) -> Trial {
    let is_own = member.node == context.node_id();
    let Some(condition) = capture.wait_for(member, context.call_timeout()).await else { return Trial::NoResult };

    match capture.digest(member.node, true).await {
        Digest::Value(_) | Digest::Snapshot(_) if !condition.mark.is_faulty() => Trial::Succeeded,
        // The call has no input that could be at fault, so a second failing replica does not excuse this replica.
        Digest::Failed(error) if is_own => Trial::Failed(error),
        _ => Trial::NoResult,
    }
}
