//! Decides whether a node with an empty store bootstraps a cluster or joins one.
//!
//! A node bootstraps in two cases: enough nodes have the same [`BootstrapPlan`] and none knows a cluster, or an existing cluster was
//! created from this node's own plan and still expects its initial replicas. In any doubt, the node waits and logs why.
//! A node whose log has been used never bootstraps.

use super::calls::{Intent, Introduction, Message, PollReply};
use super::following::is_same_address;
use super::greeting::describe;
use super::view::ClusterLink;
use crate::catalog::{BootstrapPlan, Command, Head, NodeChange};
use crate::codec::{decode, encode};
use crate::config::FRESH_FOR;
use crate::config::{ClusterConfig, NodeSpec, check_nodes};
use crate::error::{OperationError, Rejection};
use crate::identity::ClusterId;
use crate::local::Local;
use crate::lock::lock;
use crate::problem::Problem;
use crate::router::Membership;
use crate::routes::Routes;
use futures_util::future::join_all;
use raftyard_node::NodeId;
use raftyard_node::errors::{CallError, Cause, NoReply};
use std::collections::BTreeSet;
use std::time::Duration;

/// How far a node has come in entering its cluster.
#[derive(Debug)]
pub(super) struct Founding {
    stage: Stage,
    /// The plan that this node proposes while it waits, and afterwards the plan of its cluster, if it knows that.
    pub(super) plan: Option<BootstrapPlan>,
    /// Whether the store was new at the start, and the settings allow a bootstrap.
    may_bootstrap: bool,
    /// Whether the store was new at the start, and its data must become that of a new cluster.
    adopts_data: bool,
    /// The nodes of the last call of `create` that this node has agreed to, and the time until which it rejects any other list.
    reservation: Option<(BTreeSet<NodeId>, Duration)>,
    /// If the store was lost before this start, the nodes that the log lists as members.
    former_peers: Option<BTreeSet<NodeId>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Waiting,
    /// The node has decided to bootstrap its plan.
    Bootstrapping,
    /// The node follows a catalog.
    Following,
}

/// A listed node's reaction to a proposed plan.
enum Vote {
    Agrees,
    /// The node runs an earlier release, which has bootstrapped without asking and has no leader yet.
    Presumed,
    /// The node does not help, for this reason.
    Abstains(String),
    /// The node may belong to an existing cluster.
    Vetoes(String),
}

impl Founding {
    pub(super) fn new(
        local: &Local,
        config: &ClusterConfig,
        head: Option<&Head>,
        former_peers: Option<BTreeSet<NodeId>>,
    ) -> Founding {
        let is_new = local.is_store_new() && former_peers.is_none();
        let (may_bootstrap, adopts_data) = (is_new && config.may_create(), is_new && config.adopt_data);
        let configured = (!config.is_join_only()).then(|| BootstrapPlan::new(config, &config.initial_nodes));
        let Some(head) = head else {
            let plan = configured.filter(|plan| may_bootstrap && plan.lists(local.node_id()));
            // Requests can be routed before the bootstrap has finished.
            for entry in plan.iter().flat_map(|own| own.catalog(&config.initial_splits).entries.into_values()) {
                local.routes().learn(&entry.descriptor, &entry.members);
            }
            let stage = if plan.is_some() || config.is_join_only() { Stage::Waiting } else { Stage::Following };
            return Founding { stage, plan, may_bootstrap, adopts_data, reservation: None, former_peers };
        };
        let listed: Vec<NodeSpec> = head.nodes.values().map(|node| node.spec.clone()).collect();
        let plan = Some(configured.unwrap_or_else(|| BootstrapPlan::new(config, &listed)));
        let plan = plan.filter(|plan| plan.is_origin_of(head));
        Founding { stage: Stage::Following, plan, may_bootstrap, adopts_data, reservation: None, former_peers }
    }

    fn has_cluster(&self) -> bool {
        self.stage != Stage::Waiting || self.former_peers.is_some()
    }

    pub(super) fn intent(&self) -> Intent {
        if self.stage != Stage::Following && self.plan.is_some() { Intent::Bootstrap } else { Intent::None }
    }
}

impl ClusterLink {
    /// Returns when this node has bootstrapped a cluster, or knows nodes that it can ask for the catalog.
    pub(super) async fn enter(&self) {
        let (environment, interval) = (self.router.environment(), self.router.poll_interval());
        let (started, mut majority_since) = (environment.now(), None);
        loop {
            let (stage, plan) = {
                let founding = lock(&self.founding);
                (founding.stage, founding.plan.clone())
            };
            let obstacle = match (stage, plan) {
                (Stage::Following, _) => return,
                (Stage::Bootstrapping, Some(plan)) => self.bootstrap(plan).await.err(),
                (_, Some(plan)) => self.canvass(plan, &mut majority_since).await.err(),
                (_, None) if lock(&self.founding).former_peers.is_some() => {
                    Some("its store was lost, and no member has contacted it yet; start the other nodes".to_owned())
                }
                (_, None) => {
                    Some("no cluster lists it; call add_node on a member, or call create once on a new node".to_owned())
                }
            };
            let Some(obstacle) = obstacle.filter(|_| lock(&self.founding).stage == stage) else { continue };
            let obstacle = self
                .reused_id_rejection()
                .or_else(|| lock(&self.objections).values().next().cloned())
                .unwrap_or(obstacle);
            let text = format!("node {} has not entered a cluster: {obstacle}", self.router.node_id());
            if environment.now().saturating_sub(started) >= interval * FRESH_FOR {
                self.warn_once(&text);
            }
            self.router.note_membership(Membership::Waiting(text));
            self.router.pause_between_polls(interval).await;
        }
    }

    /// Whether this node still has to decide whether it bootstraps with the other initial nodes.
    pub(crate) fn is_candidate(&self) -> bool {
        lock(&self.founding).intent() == Intent::Bootstrap
    }

    /// Creates a cluster of nodes that only join.
    pub(crate) async fn create(&self, nodes: Vec<NodeSpec>) -> Result<ClusterId, OperationError> {
        let (own, timeout) = (self.router.node_id(), self.router.request_timeout());
        check_nodes("the new cluster", &nodes).map_err(Rejection::Invalid)?;
        if lock(&self.founding).has_cluster() {
            return Err(Rejection::ClusterExists(own).into());
        }
        let mut plan = self.plan_for(&nodes).map_err(Rejection::Invalid)?;
        self.wait_for_agreement(&plan).await?;
        let (adopter, others): (Vec<_>, Vec<_>) = nodes.into_iter().partition(|node| node.id == own);
        let adopts_data = lock(&self.founding).adopts_data;
        if adopts_data {
            // Only this node has the data, so the other nodes must receive it like any node that is added.
            plan = BootstrapPlan::new(&self.config, &adopter);
        }
        if !self.decide(Stage::Bootstrapping, Some(plan)) {
            return Err(Rejection::ClusterExists(own).into());
        }
        let identity =
            self.wait_for(timeout, |_| self.router.local().manifest().map(|manifest| manifest.identity)).await;
        let identity = identity.ok_or(OperationError::InProgress)?;
        for node in others.into_iter().filter(|_| adopts_data) {
            self.command(&Command::Node(NodeChange::Add(node)), timeout).await?;
        }
        Ok(identity)
    }

    /// Returns the plan with which this node would take part in a requested cluster.
    pub(super) fn answer_request(&self, nodes: &[NodeSpec]) -> Result<BootstrapPlan, String> {
        if lock(&self.founding).adopts_data {
            return Err(self.advice_for_adoption());
        }
        self.plan_for(nodes)
    }

    /// Reacts to the greeting of a member, while this node has not seen a catalog. Returns why the node stays out.
    pub(super) fn consider(&self, sender: NodeId, head: &Head, member: &Introduction) -> Result<(), String> {
        let (own, config) = (self.router.node_id(), &self.config);
        let Founding { stage, may_bootstrap, adopts_data, .. } = *lock(&self.founding);
        let has_address = |address| head.nodes.values().any(|node| node.spec.address == address);
        let was_peer = lock(&self.founding).former_peers.as_ref().is_some_and(|peers| peers.contains(&sender));
        let is_expected = was_peer && head.knows(own)
            || config.initial_nodes.iter().any(|node| node.id != own && head.knows(node.id))
            || config.join.iter().copied().any(has_address)
            || member.identity.is_some() && member.identity == self.router.local().identity();
        if adopts_data {
            return Err(self.advice_for_adoption());
        } else if !is_expected {
            return Err(format!(
                "the cluster of node {sender} has none of the nodes that the settings of node {own} name; correct join or \
                 initial_nodes, or set identity"
            ));
        }
        // A cluster gets its identity only after all initial nodes have joined it.
        if stage == Stage::Waiting && may_bootstrap && member.identity.is_none() {
            let theirs = member.plan.as_ref().filter(|theirs| theirs.lists(own));
            let nodes =
                if config.is_join_only() { theirs.map(|theirs| &theirs.ring) } else { Some(&config.initial_nodes) };
            let plan = nodes.map(|nodes| BootstrapPlan::new(config, nodes));
            if plan.as_ref().is_some_and(|plan| plan.is_origin_of(head)) {
                self.decide(Stage::Bootstrapping, plan);
                return Ok(());
            }
            // Some partitions may depend on this node's initial replicas, so it must not join without them.
            if let Some(difference) = plan.zip(theirs).and_then(|(ours, theirs)| ours.difference(own, theirs, sender)) {
                let text = format!("{difference}; restart node {own} with the settings that have created the cluster");
                self.router.note_membership(Membership::Refused(text.clone()));
                return Err(text);
            }
        }
        if self.view().introduce(own, head) {
            self.addresses.extend(head.nodes.values().map(|node| (node.spec.id, node.spec.address)));
            self.decide(Stage::Following, None);
        }
        Ok(())
    }

    fn advice_for_adoption(&self) -> String {
        format!("node {} has data to adopt, so it joins no other node; call create on that node", self.router.node_id())
    }

    fn plan_for(&self, nodes: &[NodeSpec]) -> Result<BootstrapPlan, String> {
        let own = self.router.node_id();
        let unlisted = self.config.join.iter().find(|address| nodes.iter().all(|node| node.address != **address));
        if let Some(rejection) = self.reused_id_rejection() {
            Err(rejection)
        } else if !self.config.is_join_only() || !lock(&self.founding).may_bootstrap {
            Err(format!(
                "node {own} takes no part in create; start it with ClusterConfig::join, may_bootstrap, and no identity"
            ))
        } else if nodes.iter().all(|node| node.id != own) {
            Err(format!("the new cluster must include node {own}, on which create is called"))
        } else if let Some(address) = unlisted {
            // That node may belong to a cluster, and cannot be asked without its id.
            Err(format!(
                "node {own} has {address} in its setting join, so the new cluster must include the node at that address"
            ))
        } else {
            self.reserve(nodes).map(|()| BootstrapPlan::new(&self.config, nodes))
        }
    }

    /// Keeps two calls of `create` with different lists from both counting on this node. A waiting call renews its reservations.
    fn reserve(&self, nodes: &[NodeSpec]) -> Result<(), String> {
        let (ids, now) = (nodes.iter().map(|node| node.id).collect(), self.router.now());
        let mut founding = lock(&self.founding);
        let has_decided = founding.stage != Stage::Waiting;
        if founding.reservation.as_ref().is_some_and(|(other, until)| *other != ids && (has_decided || now < *until)) {
            let own = self.router.node_id();
            return Err(format!(
                "node {own} takes part in a call of create with other nodes; wait until that call has ended"
            ));
        }
        founding.reservation = Some((ids, now + self.router.call_timeout() * 4));
        Ok(())
    }

    /// Returns false if the node has already decided.
    fn decide(&self, stage: Stage, plan: Option<BootstrapPlan>) -> bool {
        let mut founding = lock(&self.founding);
        let is_undecided = founding.stage == Stage::Waiting;
        if is_undecided {
            if founding.plan != plan {
                // These routes describe partitions that will never exist.
                *self.router.local().routes() = Routes::default();
            }
            (founding.stage, founding.plan) = (stage, plan);
        }
        self.router.request_refresh();
        is_undecided
    }

    async fn wait_for_agreement(&self, plan: &BootstrapPlan) -> Result<(), OperationError> {
        let (own, mut backoff) = (self.router.node_id(), self.router.backoff(self.router.request_timeout()));
        let request = Introduction { plan: Some(plan.clone()), intent: Intent::Create, ..self.introduction() };
        let others: Vec<&NodeSpec> = plan.ring.iter().filter(|node| node.id != own).collect();
        others.iter().for_each(|node| self.addresses.add_guest(node.id, node.address));
        loop {
            // All nodes must agree in the same round, because an earlier reservation may have expired.
            self.reserve(&plan.ring).map_err(Rejection::Invalid)?;
            let replies = join_all(others.iter().map(|node| self.call_with(node.id, &request))).await;
            let mut obstacle = None;
            for (node, reply) in others.iter().zip(replies) {
                match reply {
                    Ok(Introduction { head: Some(_), .. }) => return Err(Rejection::ClusterExists(node.id).into()),
                    Ok(Introduction { objection: Some(text), .. }) => return Err(Rejection::Invalid(text).into()),
                    Ok(reply) => {
                        let difference = reply.plan.and_then(|theirs| plan.difference(own, &theirs, node.id));
                        difference
                            .map_or(Ok(()), |text| Err(Rejection::Invalid(format!("{text}; use the same settings"))))?;
                    }
                    Err(error) => obstacle = Some(self.conflict_with(node.id).unwrap_or_else(|| error.to_string())),
                }
            }
            let Some(obstacle) = obstacle else { return Ok(()) };
            if !backoff.pause_at_least(self.router.poll_interval() / 4).await {
                let listed = plan.ring.iter().find(|node| node.id == own).map(|node| node.address);
                let listen = *lock(&self.unchecked_listen);
                let cause = match listen.zip(listed).filter(|(listen, listed)| !is_same_address(*listen, *listed)) {
                    Some((listen, listed)) => format!(
                        "node {own} listens on {listen}, but the list has {listed} for it, and {obstacle}; correct the list"
                    ),
                    None => format!("every node must run before create: {obstacle}"),
                };
                return Err(self.router.unavailable_or_failed(Problem::new(Cause::Unreachable, cause)).into());
            }
        }
    }

    /// Asks the other initial nodes, and decides to bootstrap if all of them agree, or if a majority has agreed for a while.
    async fn canvass(&self, plan: BootstrapPlan, majority_since: &mut Option<Duration>) -> Result<(), String> {
        let others = plan.ring.iter().map(|node| node.id).filter(|node| *node != self.router.node_id());
        let votes = join_all(others.map(|node| self.ask(node, &plan))).await;
        let count = |is_counted: fn(&Vote) -> bool| votes.iter().filter(|vote| is_counted(vote)).count();
        let agreeing = 1 + count(|vote| matches!(vote, Vote::Agrees | Vote::Presumed));
        let has_majority = agreeing > plan.ring.len() / 2 && count(|vote| matches!(vote, Vote::Vetoes(_))) == 0;
        let now = self.router.now();
        *majority_since = has_majority.then(|| majority_since.unwrap_or(now));
        // The remaining nodes get time to show that a cluster exists.
        let is_due = majority_since.is_some_and(|since| now - since >= self.router.poll_interval() * FRESH_FOR);
        if is_due || count(|vote| matches!(vote, Vote::Agrees)) == votes.len() {
            self.decide(Stage::Bootstrapping, Some(plan));
            return Ok(());
        }
        let reason = |vote: Vote| match vote {
            Vote::Vetoes(reason) => Some((0, reason)),
            Vote::Abstains(reason) => Some((1, reason)),
            Vote::Agrees | Vote::Presumed => None,
        };
        Err(votes
            .into_iter()
            .filter_map(reason)
            .min()
            .map_or("it waits for the other nodes".to_owned(), |(_, reason)| reason))
    }

    async fn ask(&self, node: NodeId, plan: &BootstrapPlan) -> Vote {
        let own = self.router.node_id();
        match self.greet(node).await {
            Ok(Introduction { head: Some(_), .. }) => Vote::Vetoes(format!("node {node} already belongs to a cluster")),
            Ok(other) if other.identity != self.router.local().identity() => {
                Vote::Vetoes(format!("the log directories of nodes {own} and {node} do not come from the same cluster"))
            }
            Ok(Introduction { plan: Some(theirs), intent: Intent::Bootstrap, .. }) => {
                plan.difference(own, &theirs, node).map_or(Vote::Agrees, Vote::Abstains)
            }
            Ok(_) => Vote::Abstains(format!("node {node} is not configured to create a cluster")),
            Err(CallError::NoReply(NoReply::Dropped(_))) => self.ask_previous_release(node, plan).await,
            Err(error) => match self.conflicts().remove(&node) {
                Some(conflict) => Vote::Vetoes(describe(own, node, conflict, self.router.local().identity())),
                None => Vote::Abstains(error.to_string()),
            },
        }
    }

    /// Version 0.1.3 drops greetings, but responds to polls.
    async fn ask_previous_release(&self, node: NodeId, plan: &BootstrapPlan) -> Vote {
        let poll = encode(&Message::Poll { version: 0, cores: self.router.node().cores(), replicas_missing: 1 });
        let reply = self.router.node().call_within(self.router.call_timeout(), node, poll).await;
        match reply.ok().and_then(|reply| decode(&reply).ok()) {
            Some(PollReply::NotLeader(None)) => return Vote::Presumed,
            Some(PollReply::NotLeader(Some((leader, _)))) if !plan.lists(leader) => {
                _ = self.decide(Stage::Following, None)
            }
            Some(PollReply::Changes(changes)) => {
                _ = self.meet(node, &Introduction { head: changes.head, ..Introduction::default() })
            }
            Some(PollReply::NotLeader(_)) | None => {}
        }
        Vote::Vetoes(format!("node {node} already belongs to a cluster"))
    }

    async fn bootstrap(&self, plan: BootstrapPlan) -> Result<(), String> {
        let (catalog, sessions_max) = (plan.catalog(&self.config.initial_splits), self.router.config().sessions_max);
        let head = catalog.head.clone();
        let store = move |local: &Local| {
            // An earlier attempt may have been stored although it has failed.
            local.write_durably(|transaction| {
                if transaction.is_store_new() {
                    transaction.bootstrap(catalog, sessions_max);
                }
                Ok(())
            })
        };
        self.router.unblock(store).await.map_err(|error| format!("cannot bootstrap the store: {error}"))?;
        tracing::info!(nodes = plan.ring.len(), "bootstrapped a new cluster");
        self.addresses.set_members(plan.ring.iter().map(|node| (node.id, node.address)).collect());
        self.view().head = Some(head);
        self.router.expect_manifest();
        lock(&self.founding).stage = Stage::Following;
        // The other initial nodes bootstrap as soon as they learn of this.
        self.greet_all(plan.ring.iter().map(|node| node.id).collect()).await;
        Ok(())
    }
}
