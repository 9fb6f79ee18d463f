//! Brings a node into a cluster, by exchanging greetings until the node can bootstrap or join.
//!
//! If all listed nodes have the same [`BootstrapPlan`] and none knows a cluster, one of them makes the [`Genesis`] and
//! bootstraps. The others bootstrap when a greeting brings them that genesis. In any doubt, a node waits and logs why.
//! A node whose log has been used never bootstraps.

mod old_copy;
mod state;
mod votes;

pub(super) use old_copy::OldCopyGuard;
pub(super) use state::History;

use super::client::CatalogClient;
use super::conflicts::{Conflicts, Identities, Objection, different_clusters};
use super::messages::{GreetingFields, Intent, Introduction, Locations};
use super::naming::{Naming, look_up_all};
use super::view::View;
use super::warnings::Warnings;
use crate::addresses::Addresses;
use crate::addresses::names::{Names, format_names, parse_names};
use crate::catalog::{BootstrapPlan, Catalog, Genesis, Head, Manifest};
use crate::codec::encode;
use crate::config::{ClusterConfig, FRESH_FOR, NodeSpec, check_nodes, names_of};
use crate::context::NodeContext;
use crate::erased::concurrent::join_all;
use crate::error::{OperationError, Rejection};
use crate::identity::ClusterId;
use crate::local::{BlockingStore, LocalGroups, Storage};
use crate::lock::lock;
use crate::problem::Problem;
use crate::router::{Membership, MembershipTracker, Network, NodeViews};
use crate::routes::Routes;
use crate::startup::explain_lone_creator;
use bytes::Bytes;
use raftyard_node::NodeId;
use raftyard_node::errors::{CallError, Cause, NoReply};
use raftyard_node::service::Ticket;
use raftyard_node::settings::HostPort;
use state::{Decision, Reaction, Round, Stage, State, Traits};
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use votes::{Vote, check_agreement, check_vote};

/// The number of call timeouts for which a node is reserved for a `create`. A waiting call renews its reservations.
const RESERVED_FOR: u32 = 4;

const RIVAL_CALL: &str = "a call of create is in progress on another node";
const NO_ID: &str = "this node is empty and has no id; run `add HOST:PORT` with its address on a member. Run `create` \
    only for a new cluster, and never after this node has lost its data";

pub(crate) struct Bootstrap {
    context: NodeContext,
    network: Arc<Network>,
    membership: Arc<MembershipTracker>,
    local: LocalGroups,
    storage: Storage,
    catalog: Arc<CatalogClient>,
    addresses: Arc<Addresses>,
    conflicts: Arc<Conflicts>,
    naming: Naming,
    config: Arc<ClusterConfig>,
    state: Mutex<State>,
    /// The highest version of the catalog that a member has shown in a greeting, and that member.
    newest_greeting: Mutex<Option<(u64, NodeId)>>,
}

impl Bootstrap {
    pub(super) fn new(
        views: &NodeViews,
        catalog: &Arc<CatalogClient>,
        addresses: &Arc<Addresses>,
        conflicts: &Arc<Conflicts>,
        naming: &Naming,
        config: ClusterConfig,
        history: History<'_>,
    ) -> Bootstrap {
        let state = State::new(views.local.node_id(), Arc::new(config), history);
        let config = Arc::clone(state.config());

        // Requests can be routed before the bootstrap has finished.
        if let Some(plan) = state.plan().filter(|_| state.stage() == Stage::Waiting) {
            *views.local.routes() = routes_of(Some(plan.catalog(&config.initial_splits)));
        }

        Bootstrap {
            context: views.context.clone(),
            network: Arc::clone(&views.network),
            membership: Arc::clone(&views.membership),
            local: views.local.clone(),
            storage: views.storage.clone(),
            catalog: Arc::clone(catalog),
            addresses: Arc::clone(addresses),
            conflicts: Arc::clone(conflicts),
            naming: naming.clone(),
            config,
            state: Mutex::new(state),
            newest_greeting: Mutex::default(),
        }
    }

    pub(super) const fn config(&self) -> &Arc<ClusterConfig> {
        &self.config
    }

    /// Whether this node still has to decide whether it bootstraps with the other initial nodes.
    pub(crate) fn is_candidate(&self) -> bool {
        lock(&self.state).intent() == Intent::Bootstrap
    }

    /// Returns when this node has bootstrapped a cluster, or knows nodes that it can ask for the catalog.
    pub(super) async fn run(&self, warnings: &Warnings) {
        let context = &self.context;
        let started = context.now();

        loop {
            let (stage, plan) = self.progress();
            let result = match (stage, plan) {
                (Stage::Following, _) => return,
                (Stage::Bootstrapping, Some(plan)) => self.bootstrap(plan).await,
                (Stage::Waiting, Some(plan)) => self.collect_votes(plan).await,
                (_, None) => Err(lock(&self.state).reason_to_wait().to_owned()),
            };

            // A greeting may have brought the decision meanwhile.
            let Some(obstacle) = result.err().filter(|_| lock(&self.state).stage() == stage) else { continue };

            let conflict = self.conflicts.reused_id_rejection().or_else(|| self.conflicts.first_objection());
            let text = match Ticket::of(context.node_id()) {
                Some(_) => NO_ID.to_owned(),
                None => {
                    format!("node {} has not entered a cluster: {}", context.node_id(), conflict.unwrap_or(obstacle))
                }
            };
            if context.now().saturating_sub(started) >= context.poll_interval() * FRESH_FOR {
                warnings.log(&text);
            }

            self.membership.note(Membership::Waiting(text));
            self.membership.pause_between_polls(context.poll_interval()).await;
        }
    }

    /// Creates a cluster of nodes that only join.
    pub(crate) async fn create(&self, nodes: Vec<NodeSpec>) -> Result<ClusterId, OperationError> {
        let own = self.context.node_id();
        let timeout = self.context.request_timeout();

        check_nodes("the new cluster", &nodes).map_err(Rejection::Invalid)?;
        if lock(&self.state).has_cluster() {
            return Err(Rejection::ClusterExists(own).into());
        }

        let mut names = names_of(&nodes);
        self.resolve_seeds(&nodes, &names).await;

        let mut plan = self.plan_for(&nodes, &names).map_err(Rejection::Invalid)?;
        let (round, mut votes) = self.wait_for_agreement(&plan, &names).await?;

        let mut added_later = Vec::new();
        if lock(&self.state).adopts_data() {
            // Only this node has the data, so the other nodes must receive it like any node that is added.
            let (adopter, others): (Vec<_>, Vec<_>) = nodes.into_iter().partition(|node| node.id == own);
            plan = BootstrapPlan::new(&self.config, &adopter);
            added_later = others;
        }

        names.retain(|node, _| plan.lists(*node));
        votes.retain(|vote| plan.lists(vote.node));
        self.addresses.extend_names(names);

        if !self.decide(self.propose_genesis(plan, &votes), Some(round)) {
            return Err(self.explain_lost_round());
        }

        let manifest = self.catalog.wait_for(timeout, |_| self.catalog.manifest()).await;
        let identity = manifest.ok_or(OperationError::InProgress)?.identity;

        for node in added_later {
            self.naming.add_node(node).await?;
        }
        Ok(identity)
    }

    /// Checks a call of `create` before any node stores an id, which a later rejection could not undo. A node that
    /// waits for its id has temporary settings, so only its addresses are checked.
    pub(crate) async fn check_create(&self, nodes: &[NodeSpec]) -> Result<(), Rejection> {
        let own = self.context.node_id();
        let names = names_of(nodes);
        self.resolve_seeds(nodes, &names).await;
        let unlisted = self.unlisted_seeds(nodes, &names);

        if Ticket::of(own).is_some() {
            let Some(address) = unlisted.first() else { return Ok(()) };
            return Err(Rejection::Invalid(format!(
                "this node has {address} in its setting join, so the new cluster must include the node at that address"
            )));
        }

        let state = lock(&self.state);
        if state.has_cluster() {
            return Err(Rejection::ClusterExists(own));
        }
        state.check_create(nodes, &unlisted).map_err(Rejection::Invalid)
    }

    fn explain_lost_round(&self) -> OperationError {
        if lock(&self.state).has_cluster() {
            return Rejection::ClusterExists(self.context.node_id()).into();
        }
        self.membership.unavailable_or_failed(Problem::new(Cause::NotReady, RIVAL_CALL)).into()
    }

    /// Checks that no running member would create a second cluster if it lost its directory after `new` was added, and
    /// waits for the initial nodes that partitions depend on.
    pub(crate) async fn check_addition(&self, new: NodeId) -> Result<(), OperationError> {
        let own = self.context.node_id();
        let reject = |node| Err(Rejection::Invalid(explain_lone_creator(node)).into());

        if Ticket::of(new).is_some() {
            return Err(Rejection::NodeExists(new).into());
        }

        // The catalog decides about a repeated call.
        if self.catalog.view().knows(new) {
            return Ok(());
        }
        if self.config.creates_alone(own) {
            return reject(own);
        }

        if !self.catalog.is_current() {
            self.catalog.with_current_view(|_, _| ()).await?;
        }
        self.wait_for_initial_nodes().await?;

        let mut others: BTreeSet<NodeId> = {
            let view = self.catalog.view();
            view.alive.iter().copied().chain(view.catalog_leader).collect()
        };
        others.remove(&own);
        let replies = join_all(others.iter().map(|node| self.greet(*node))).await;

        for (node, reply) in others.into_iter().zip(replies) {
            if reply.is_ok_and(|reply| reply.head.is_some() && reply.intent == Intent::Bootstrap) {
                return reject(node);
            }
        }
        Ok(())
    }

    /// An added node has no genesis, so its greeting would make an initial node join without its first replicas.
    async fn wait_for_initial_nodes(&self) -> Result<(), OperationError> {
        let Some(initial) = lock(&self.state).genesis().map(|genesis| genesis.plan.ring.len()) else { return Ok(()) };

        let is_ready = |view: &View| {
            let head = view.head.as_ref()?;
            let has_grown = head.nodes.len() + head.removed.len() > initial;
            let is_alive = |node| view.alive.contains(&node);

            (has_grown || !view.entries.values().any(|entry| entry.may_need_bootstrap(head, is_alive))).then_some(())
        };

        self.catalog.wait_for(self.context.request_timeout(), is_ready).await.ok_or_else(|| {
            let details = "a partition of the new cluster has had no leader yet; start all initial nodes, or remove \
                           those that are lost";
            self.membership.unavailable_or_failed(Problem::new(Cause::NotReady, details)).into()
        })
    }

    /// Reacts to a greeting, and returns the reply.
    pub(super) async fn handle_greeting(&self, sender: NodeId, other: &Introduction) -> Introduction {
        let names = parse_names(&other.locations.names);
        if let Some(requested) = other.plan.as_ref().filter(|_| other.intent == Intent::Create) {
            self.resolve_seeds(&requested.ring, &names).await;

            // The reply must show any decision that this node has made before this point.
            let until = self.context.now() + self.context.call_timeout();
            lock(&self.state).note_rival_round(sender, until);
        }

        let objection = self.handle_introduction(sender, other).err();
        if objection.is_none() {
            self.admit_guest(sender, other, &names);
        }

        let mut reply = Introduction { objection, ..self.introduction() };

        match (&other.plan, other.intent) {
            (Some(requested), Intent::Create) if reply.head.is_none() => {
                let may_join = lock(&self.state).check_may_join();
                match may_join.and_then(|()| self.plan_for(&requested.ring, &names)) {
                    Ok(plan) => reply.plan = Some(plan),
                    Err(objection) => reply.objection = Some(objection),
                }
            }
            (_, Intent::Bootstrap) if reply.intent == Intent::Bootstrap && lock(&self.state).note_candidate(sender) => {
                // This node can now count the sender too.
                self.membership.request_refresh();
            }
            _ => {}
        }

        if reply.head.is_some() && self.config.creates_alone(self.context.node_id()) {
            reply.intent = Intent::Bootstrap;
        }
        reply
    }

    /// Lets the reply reach the sender of a greeting. The transport then records the sender's directory, so this must
    /// not happen for a node of another cluster, whose id a node of this cluster may have too.
    fn admit_guest(&self, sender: NodeId, other: &Introduction, names: &Names) {
        let listed = other.head.iter().flat_map(|head| head.nodes.values()).map(|node| &node.spec);

        // A plan proves nothing, so it does not override an address in the settings.
        let plan = other.plan.iter().filter(|_| !self.addresses.configured.contains_key(&sender));
        let planned = plan.flat_map(|plan| &plan.ring);

        if let Some(spec) = listed.chain(planned).find(|spec| spec.id == sender) {
            self.addresses.add_guest(sender, spec.address, names.get(&sender));
        }
    }

    /// Exchanges introductions with these nodes, and reacts to their replies.
    pub(super) async fn greet_all(&self, mut nodes: Vec<NodeId>) {
        nodes.retain(|node| *node != self.context.node_id());
        join_all(nodes.into_iter().map(|node| self.greet(node))).await;
    }

    async fn greet(&self, node: NodeId) -> Result<Introduction, CallError> {
        let reply = self.send_greeting(node, &self.introduction()).await?;

        // The first requests of a new cluster would otherwise avoid a node that has started since its last ping.
        self.network.reach().note_ping(node, &Ok(Bytes::new()));

        if self.handle_introduction(node, &reply).is_ok() && reply.objection.is_some() {
            self.conflicts.set_objection(node, reply.objection.clone().map(Objection::from));
        }
        Ok(reply)
    }

    async fn send_greeting(&self, node: NodeId, own: &Introduction) -> Result<Introduction, CallError> {
        let greeting = own.encode_greeting();

        let reply = self.network.begin_call(self.context.poll_interval() * 2, node, greeting).await?;
        Introduction::decode_reply(&reply).ok_or(CallError::NoReply(NoReply::Dropped(node)))
    }

    fn introduction(&self) -> Introduction {
        let Traits { identity, directory, supported } = self.traits();
        let head = self.catalog.view().head.clone();
        let locations =
            Locations { names: format_names(&self.addresses.names()), moved_to: self.addresses.announcement() };

        // The node has a head only when its genesis is durable.
        let state = lock(&self.state);
        let genesis = state.genesis().filter(|_| head.is_some()).map(encode);
        let fields = GreetingFields { directory, supported, genesis };

        let plan = state.plan().cloned();
        Introduction { identity, head, plan, intent: state.intent(), objection: None, locations, fields }
    }

    fn traits(&self) -> Traits {
        let membership = &self.membership;
        Traits {
            identity: membership.identity(),
            directory: membership.directory(),
            supported: self.catalog.supported(),
        }
    }

    /// Reacts to another node's introduction. Returns why the two nodes cannot be in one cluster.
    fn handle_introduction(&self, node: NodeId, other: &Introduction) -> Result<(), String> {
        let identity = self.membership.identity();
        let known = self.catalog.view().head.clone();

        let result = match (known, &other.head) {
            (_, None) => Ok(()),
            (None, Some(head)) => self.enter_cluster(node, head, other).map_err(Objection::from),
            (Some(known), Some(head)) if identity.is_some() && other.identity == identity => {
                self.network.confirm([node]);

                // The other nodes may have changed their addresses while this node was down.
                if head.version > known.version {
                    self.addresses.extend_names(parse_names(&other.locations.names));
                    self.addresses.extend(head.addresses());

                    let mut newest = lock(&self.newest_greeting);
                    *newest = newest.max(Some((head.version, node)));
                }
                Ok(())
            }
            (Some(known), Some(head)) if known.descends_from(head) || head.descends_from(&known) => {
                self.network.confirm([node]);
                Ok(())
            }
            (Some(_), Some(_)) => {
                let (ours, theirs) = (identity, other.identity);
                let text = different_clusters(self.context.node_id(), ours, &format!("node {node}"), theirs);
                Err(Objection { foreign: Some(Identities { ours, theirs }), text })
            }
        };

        if let Some(address) = other.locations.moved_to.filter(|_| result.is_ok()) {
            self.addresses.handle_announcement(node, address);
        }

        self.conflicts.set_objection(node, result.clone().err());
        result.map_err(|objection| objection.text)
    }

    /// Enters the cluster of a member, while this node has not seen a catalog. Returns why the node stays out.
    fn enter_cluster(&self, sender: NodeId, head: &Head, member: &Introduction) -> Result<(), String> {
        let names = parse_names(&member.locations.names);
        let nodes: Vec<NodeSpec> = head.nodes.values().map(|node| node.spec.clone()).collect();

        let seeds = self.config.seeds();
        let has_seed = self.unlisted_seeds(&nodes, &names).len() < seeds.len();
        if !has_seed && !seeds.is_empty() {
            // The member repeats its greeting, and the names may match by then.
            for name in seeds.iter().chain(names.values()) {
                self.addresses.cache.refresh(name);
            }
        }

        let reaction = lock(&self.state).react(sender, head, member, self.traits(), has_seed);
        match reaction {
            Reaction::Enter(Decision::Join) => {
                if self.catalog.handle_introduction(head) {
                    self.addresses.extend_names(names);
                    self.addresses.extend(head.addresses());
                    if head.nodes.contains_key(&self.context.node_id()) {
                        self.network.introduce(member.identity, head.nodes.keys().copied());
                    }
                    self.decide(Decision::Join, None);
                }
            }
            Reaction::Enter(decision) => {
                self.addresses.extend_names(names);
                self.decide(decision, None);
            }
            Reaction::Object(reason) => return Err(reason),
            Reaction::Refuse(reason) => {
                self.membership.note(Membership::Refused(reason.clone()));
                return Err(reason);
            }
        }
        Ok(())
    }

    /// Returns the addresses in the setting `join` that lead to none of these nodes.
    fn unlisted_seeds(&self, nodes: &[NodeSpec], names: &Names) -> Vec<HostPort> {
        let mut seeds = self.config.seeds();
        seeds.retain(|seed| !nodes.iter().any(|node| self.addresses.leads_to(seed, node.address, names.get(&node.id))));
        seeds
    }

    /// Resolves the names if a call of `create` and the setting `join` may write one address in different ways.
    async fn resolve_seeds(&self, nodes: &[NodeSpec], names: &Names) {
        let mut hosts = self.unlisted_seeds(nodes, names);

        if !hosts.is_empty() {
            hosts.extend(names.values().cloned());
            look_up_all(&self.context, &self.addresses.cache, &hosts, self.context.call_timeout()).await;
        }
    }

    fn progress(&self) -> (Stage, Option<BootstrapPlan>) {
        let state = lock(&self.state);
        (state.stage(), state.plan().cloned())
    }

    /// Calls [`State::decide`] unless the round of `create` is void, and wakes [`run`](Bootstrap::run).
    fn decide(&self, decision: Decision, round: Option<Round>) -> bool {
        let mut state = lock(&self.state);

        let is_accepted = round.is_none_or(|round| state.is_valid(round)) && state.decide(decision);
        if is_accepted {
            // The routes from this node's own plan describe replicas that will never exist.
            *self.local.routes() = routes_of(state.first_catalog());
        }

        self.membership.request_refresh();
        is_accepted
    }

    /// Chooses the identity and the first manifest of a cluster to which all other nodes have agreed.
    fn propose_genesis(&self, plan: BootstrapPlan, votes: &[Vote]) -> Decision {
        let identity = ClusterId::from_nonce(self.context.environment().nonce());
        let versions = votes.iter().fold(self.catalog.supported(), |versions, vote| versions.lowest(vote.supported));

        let mut manifest = Manifest::new(identity, versions, self.catalog.configured());
        manifest.controls.names = format_names(&self.addresses.names());
        manifest.controls.names.retain(|node, _| plan.lists(*node));

        let directories = votes.iter().map(|vote| (vote.node, vote.directory)).collect();
        Decision::Bootstrap(Box::new(Genesis { plan, manifest, directories }))
    }

    /// Reserves this node for a call of `create`, and returns the plan with which it would take part.
    fn plan_for(&self, nodes: &[NodeSpec], names: &Names) -> Result<BootstrapPlan, String> {
        if let Some(rejection) = self.conflicts.reused_id_rejection() {
            return Err(rejection);
        }

        let unlisted = self.unlisted_seeds(nodes, names);
        lock(&self.state).check_create(nodes, &unlisted)?;
        self.reserve(nodes)?;
        Ok(BootstrapPlan::new(&self.config, nodes))
    }

    fn reserve(&self, nodes: &[NodeSpec]) -> Result<(), String> {
        lock(&self.state).reserve(nodes, self.context.now(), self.context.call_timeout() * RESERVED_FOR)
    }

    /// Waits until all other nodes have agreed to a call of `create`.
    async fn wait_for_agreement(
        &self,
        plan: &BootstrapPlan,
        names: &Names,
    ) -> Result<(Round, Vec<Vote>), OperationError> {
        let context = &self.context;
        let own = context.node_id();
        let mut backoff = context.backoff(context.request_timeout());

        let locations = Locations { names: format_names(names), moved_to: None };
        let request =
            Introduction { plan: Some(plan.clone()), intent: Intent::Create, locations, ..self.introduction() };
        let others: Vec<&NodeSpec> = plan.ring.iter().filter(|node| node.id != own).collect();
        for node in &others {
            self.addresses.add_guest(node.id, node.address, names.get(&node.id));
        }

        loop {
            if lock(&self.state).has_cluster() {
                return Err(Rejection::ClusterExists(own).into());
            }

            // All nodes must agree in the same round, because an earlier reservation may have expired.
            self.reserve(&plan.ring).map_err(Rejection::Invalid)?;
            let round = lock(&self.state).begin_round(context.now());
            let asked = others.iter().filter(|_| round.is_some());
            let replies = join_all(asked.map(|node| self.send_greeting(node.id, &request))).await;

            let mut votes = Vec::new();
            let mut obstacle = None;
            for (node, reply) in others.iter().zip(replies) {
                match reply {
                    Ok(reply) => votes.push(check_agreement(own, plan, node.id, reply)?),
                    Err(error) => obstacle = Some(self.conflicts.explain(node.id).unwrap_or_else(|| error.to_string())),
                }
            }

            if let Some(round) = round.filter(|round| obstacle.is_none() && lock(&self.state).is_valid(*round)) {
                return Ok((round, votes));
            }

            let obstacle = obstacle.unwrap_or_else(|| RIVAL_CALL.to_owned());
            if !backoff.pause_at_least(context.poll_interval() / 4).await {
                let details = self.explain_timeout(plan, names, &obstacle);
                return Err(self.membership.unavailable_or_failed(Problem::new(Cause::Unreachable, details)).into());
            }
        }
    }

    fn explain_timeout(&self, plan: &BootstrapPlan, names: &Names, obstacle: &str) -> String {
        let own = self.context.node_id();
        let listed = plan.ring.iter().find(|node| node.id == own).map(|node| node.address.into());
        let listed = names.get(&own).cloned().or(listed);

        match self.addresses.unchecked_listen().zip(listed) {
            Some((listen, listed)) if self.addresses.misses(&listed, listen) => format!(
                "node {own} listens on {listen}, but the list has {listed} for it, and {obstacle}; correct the list"
            ),
            _ => format!("every node must run before create: {obstacle}"),
        }
    }

    /// Asks the other initial nodes, and decides to bootstrap if all of them agree and this node has the lowest id.
    async fn collect_votes(&self, plan: BootstrapPlan) -> Result<(), String> {
        let own = self.context.node_id();
        let others = plan.ring.iter().map(|node| node.id).filter(|node| *node != own);
        let votes = join_all(others.map(|node| self.request_vote(node, &plan))).await;

        let votes = votes.into_iter().collect::<Result<Vec<Vote>, String>>()?;
        if let Some(lowest) = votes.iter().map(|vote| vote.node).min().filter(|lowest| *lowest < own) {
            return Err(format!("node {lowest} has not created the cluster yet; see the log of that node"));
        }

        self.decide(self.propose_genesis(plan, &votes), None);
        Ok(())
    }

    async fn request_vote(&self, node: NodeId, plan: &BootstrapPlan) -> Result<Vote, String> {
        match self.greet(node).await {
            Ok(reply) => check_vote(self.context.node_id(), plan, self.membership.identity(), node, &reply),
            Err(_) => Err(self.conflicts.explain_handshake(node).unwrap_or_else(|| self.explain_absence(node))),
        }
    }

    fn explain_absence(&self, node: NodeId) -> String {
        let address = self.addresses.host_port(node).map(|address| format!(" at {address}")).unwrap_or_default();

        format!(
            "its store is empty, and node {node}{address} has not replied whether a cluster exists; start all \
             initial_nodes, or mount this node's volumes if it has had data"
        )
    }

    /// Writes the first catalog and this node's initial partitions to the store.
    async fn bootstrap(&self, plan: BootstrapPlan) -> Result<(), String> {
        let sessions_max = self.context.config().sessions_max;
        let catalog = lock(&self.state).first_catalog().expect("the node has decided to bootstrap");
        let genesis = lock(&self.state).genesis().cloned();
        let head = catalog.head.clone();
        let manifest = catalog.manifest.clone();
        let names = format_names(&self.addresses.names());

        let write = move |store: &BlockingStore| {
            store.write_durably(|transaction| {
                // An earlier attempt may have been stored although it has failed.
                if transaction.is_store_new() {
                    let head = catalog.head.clone();
                    transaction.bootstrap(catalog, sessions_max);
                    transaction.store_seen_head(&head, &names);

                    if let Some(genesis) = &genesis {
                        transaction.store_genesis(genesis);
                    }
                }
                Ok(())
            })
        };
        self.storage.unblock(write).await.map_err(|error| format!("cannot bootstrap the store: {error}"))?;
        tracing::info!(nodes = plan.ring.len(), "bootstrapped a new cluster");

        if let Some(manifest) = &manifest {
            self.membership.set_identity(manifest);
        }
        self.addresses.set_members(head.addresses().collect());
        self.catalog.handle_bootstrap(head);
        lock(&self.state).finish_bootstrap();

        // The other initial nodes bootstrap as soon as they learn of this.
        self.greet_all(plan.ring.iter().map(|node| node.id).collect()).await;
        Ok(())
    }
}

fn routes_of(catalog: Option<Catalog>) -> Routes {
    let mut routes = Routes::default();
    for entry in catalog.into_iter().flat_map(|catalog| catalog.entries.into_values()) {
        routes.learn(&entry.descriptor, &entry.members);
    }
    routes
}
