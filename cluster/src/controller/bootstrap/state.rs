//! Decides whether a node bootstraps a cluster, joins one or stays out. This module performs no I/O.

use crate::catalog::{BootstrapPlan, Catalog, DirectoryId, Genesis, Head, Versions};
use crate::codec::decode;
use crate::config::{ClusterConfig, NodeSpec};
use crate::controller::messages::{Intent, Introduction};
use crate::identity::ClusterId;
use raftyard_node::NodeId;
use raftyard_node::settings::HostPort;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// What a node has found on its disk at startup.
pub(crate) struct History<'a> {
    pub(crate) is_store_new: bool,
    /// Whether the log directory has a cluster's identity.
    pub(crate) is_log_labelled: bool,
    /// The catalog's head as the node has last seen it.
    pub(crate) head: Option<&'a Head>,
    pub(crate) genesis: Option<Genesis>,
    /// If the store was lost, the nodes that the log lists as members.
    pub(crate) former_peers: Option<BTreeSet<NodeId>>,
}

/// What a node's handshakes and greetings show about it.
#[derive(Clone, Copy, Default)]
pub(super) struct Traits {
    pub(super) identity: Option<ClusterId>,
    pub(super) directory: Option<DirectoryId>,
    pub(super) supported: Versions,
}

/// How this node enters its cluster.
#[derive(Debug)]
pub(super) enum Decision {
    Bootstrap(Box<Genesis>),
    /// An earlier release has created the cluster from this plan, without a genesis.
    BootstrapOld(BootstrapPlan),
    Join,
}

/// How far a node has come in entering its cluster.
pub(super) struct State {
    own: NodeId,
    config: Arc<ClusterConfig>,
    stage: Stage,
    /// The plan that this node proposes while it waits, and afterwards the plan of its cluster, if it knows that.
    plan: Option<BootstrapPlan>,
    genesis: Option<Genesis>,
    /// Whether the store and the log were unused at startup.
    is_new: bool,
    is_log_labelled: bool,
    /// Whether the store was new at startup, and its data must become that of a new cluster.
    adopts_data: bool,
    /// The nodes of the last `create` that this node has agreed to, and until when it rejects any other list.
    reservation: Option<(BTreeSet<NodeId>, Duration)>,
    /// The number of rounds of `create` that other nodes have asked this node to agree to.
    rival_rounds: u64,
    /// Until then, this node's own calls of `create` give way to the call of a node with a lower id.
    gives_way_until: Duration,
    former_peers: Option<BTreeSet<NodeId>>,
    /// The other initial nodes that have greeted this node.
    candidates: BTreeSet<NodeId>,
}

/// One attempt of `create` to get the agreement of all nodes.
#[derive(Clone, Copy)]
pub(super) struct Round(u64);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    Waiting,
    /// The node has decided to bootstrap its plan.
    Bootstrapping,
    /// The node follows a catalog.
    Following,
}

/// What a node that has not seen a catalog does about the greeting of a member.
#[derive(Debug)]
pub(super) enum Reaction {
    Enter(Decision),
    /// The node keeps waiting for another cluster, for this reason.
    Object(String),
    /// The node needs a restart with other settings, for this reason.
    Refuse(String),
}

impl State {
    pub(super) fn new(own: NodeId, config: Arc<ClusterConfig>, history: History<'_>) -> State {
        let is_new = history.is_store_new && history.former_peers.is_none();
        let adopts_data = is_new && config.adopt_data;

        let configured = (!config.is_join_only()).then(|| BootstrapPlan::new(&config, &config.initial_nodes));
        // A new initial node may have agreed to a genesis before its settings ruled out the creation of a cluster.
        let is_new_initial_node = is_new && configured.as_ref().is_some_and(|plan| plan.lists(own));

        let plan = match history.head {
            None => configured.filter(|_| is_new_initial_node && config.may_create()),
            Some(head) => {
                let listed: Vec<NodeSpec> = head.nodes.values().map(|node| node.spec.clone()).collect();
                let plan = configured.unwrap_or_else(|| BootstrapPlan::new(&config, &listed));
                plan.is_origin_of(head).then_some(plan)
            }
        };
        let waits = history.head.is_none() && (is_new_initial_node || config.is_join_only());

        // A member no longer needs the list of splits, which may be long.
        let config = match history.head {
            Some(_) => Arc::new(ClusterConfig { initial_splits: Vec::new(), ..Arc::unwrap_or_clone(config) }),
            None => config,
        };

        State {
            own,
            config,
            stage: if waits { Stage::Waiting } else { Stage::Following },
            plan,
            genesis: history.genesis,
            is_new,
            is_log_labelled: history.is_log_labelled,
            adopts_data,
            reservation: None,
            rival_rounds: 0,
            gives_way_until: Duration::ZERO,
            former_peers: history.former_peers,
            candidates: BTreeSet::new(),
        }
    }

    pub(super) const fn config(&self) -> &Arc<ClusterConfig> {
        &self.config
    }

    pub(super) const fn stage(&self) -> Stage {
        self.stage
    }

    pub(super) const fn plan(&self) -> Option<&BootstrapPlan> {
        self.plan.as_ref()
    }

    pub(super) const fn genesis(&self) -> Option<&Genesis> {
        self.genesis.as_ref()
    }

    /// The catalog that this node has decided to bootstrap.
    pub(super) fn first_catalog(&self) -> Option<Catalog> {
        let splits = &self.config.initial_splits;

        match &self.genesis {
            Some(genesis) => Some(genesis.catalog(splits)),
            None => self.plan.as_ref().map(|plan| plan.catalog(splits)),
        }
    }

    pub(super) fn has_cluster(&self) -> bool {
        self.stage != Stage::Waiting || self.former_peers.is_some()
    }

    pub(super) fn intent(&self) -> Intent {
        if self.stage != Stage::Following && self.plan.is_some() { Intent::Bootstrap } else { Intent::None }
    }

    /// Why a node without a plan is still waiting.
    pub(super) const fn reason_to_wait(&self) -> &'static str {
        match self.former_peers {
            Some(_) => "its store was lost, and no member has contacted it yet; start the other nodes",
            None => {
                "no member has contacted it; run `add` or `replace` on a member. Run `create` only for a new cluster, \
                 and never after this node has lost its data"
            }
        }
    }

    pub(super) const fn adopts_data(&self) -> bool {
        self.adopts_data
    }

    /// Checks that this node may take part in a cluster that another node creates.
    pub(super) fn check_may_join(&self) -> Result<(), String> {
        let own = self.own;
        if self.adopts_data {
            return Err(format!("node {own} has data to adopt, so it joins no other node; call create on that node"));
        }
        Ok(())
    }

    /// Returns whether this is the first greeting of another initial node.
    pub(super) fn note_candidate(&mut self, node: NodeId) -> bool {
        self.candidates.insert(node)
    }

    /// Returns false if the node has already decided.
    pub(super) fn decide(&mut self, decision: Decision) -> bool {
        if self.stage != Stage::Waiting {
            return false;
        }

        (self.stage, self.plan, self.genesis) = match decision {
            Decision::Bootstrap(genesis) => (Stage::Bootstrapping, Some(genesis.plan.clone()), Some(*genesis)),
            Decision::BootstrapOld(plan) => (Stage::Bootstrapping, Some(plan), None),
            Decision::Join => (Stage::Following, None, None),
        };
        true
    }

    pub(super) const fn finish_bootstrap(&mut self) {
        self.stage = Stage::Following;
    }

    /// `head` is that of the sender's catalog, and `traits` are those of this node. `has_seed` is whether that
    /// catalog has a node at an address in the setting `join`.
    pub(super) fn react(
        &self,
        sender: NodeId,
        head: &Head,
        member: &Introduction,
        traits: Traits,
        has_seed: bool,
    ) -> Reaction {
        let own = self.own;
        if let Err(objection) = self.check_may_join() {
            return Reaction::Object(objection);
        }

        let has_same_identity = traits.identity.is_some() && member.identity == traits.identity;
        if !has_same_identity && !has_seed && !self.expects(sender, head) {
            return Reaction::Object(format!(
                "the cluster of node {sender} has none of the nodes that the settings of node {own} name; correct \
                 join or initial_nodes, or set identity"
            ));
        }

        if self.stage != Stage::Waiting || !self.is_new {
            return Reaction::Enter(Decision::Join);
        }

        match member.fields.genesis.as_deref().map(decode) {
            Some(Ok(genesis)) => self.react_to_genesis(sender, head, genesis, traits),
            Some(Err(error)) => Reaction::Object(error.to_string()),
            None if member.identity.is_some() || !self.config.may_create() => Reaction::Enter(Decision::Join),
            None => self.react_to_old_cluster(sender, head, member),
        }
    }

    fn react_to_genesis(&self, sender: NodeId, head: &Head, genesis: Genesis, traits: Traits) -> Reaction {
        let own = self.own;

        // With another directory or a labelled one, the node may have created its replicas before, and lost their data.
        let has_agreed = traits.directory.is_some_and(|directory| genesis.directories.contains(&(own, directory)));
        let is_foreign = traits.identity.is_some_and(|identity| identity != genesis.manifest.identity);
        if !has_agreed || self.is_log_labelled || is_foreign || head.removed.contains(&own) {
            return Reaction::Enter(Decision::Join);
        }

        let ours = BootstrapPlan::new(&self.config, &genesis.plan.ring);
        match ours.difference(own, &genesis.plan, sender) {
            Some(difference) => self.refuse(&difference),
            None if !traits.supported.covers(genesis.manifest.versions) => {
                self.refuse("application_version was lowered")
            }
            None => Reaction::Enter(Decision::Bootstrap(Box::new(genesis))),
        }
    }

    /// A cluster without a genesis gets its identity only when no partition depends on the bootstrap of an absent node.
    fn react_to_old_cluster(&self, sender: NodeId, head: &Head, member: &Introduction) -> Reaction {
        let own = self.own;
        let theirs = member.plan.as_ref().filter(|theirs| theirs.lists(own));
        let nodes = match theirs {
            _ if !self.config.is_join_only() => &self.config.initial_nodes,
            Some(theirs) => &theirs.ring,
            None => return Reaction::Enter(Decision::Join),
        };
        let ours = BootstrapPlan::new(&self.config, nodes);
        if ours.is_origin_of(head) {
            return Reaction::Enter(Decision::BootstrapOld(ours));
        }

        match theirs.and_then(|theirs| ours.difference(own, theirs, sender)) {
            Some(difference) => self.refuse(&difference),
            None => Reaction::Enter(Decision::Join),
        }
    }

    /// Some partitions may depend on this node's initial replicas, so it must not join without them.
    fn refuse(&self, difference: &str) -> Reaction {
        let own = self.own;
        Reaction::Refuse(format!("{difference}; restart node {own} with the settings that have created the cluster"))
    }

    /// Whether this node's log or `initial_nodes` name a node of the sender's cluster.
    fn expects(&self, sender: NodeId, head: &Head) -> bool {
        let was_peer = self.former_peers.as_ref().is_some_and(|peers| peers.contains(&sender));

        was_peer && head.knows(self.own)
            || self.config.initial_nodes.iter().any(|node| node.id != self.own && head.knows(node.id))
    }

    /// Checks that this node's settings allow a call of `create` with these nodes. `unlisted` has the addresses in
    /// the setting `join` that lead to none of them.
    pub(super) fn check_create(&self, nodes: &[NodeSpec], unlisted: &[HostPort]) -> Result<(), String> {
        let own = self.own;
        if !self.config.is_join_only() || !self.is_new || !self.config.may_create() {
            return Err(format!(
                "node {own} takes no part in create; start it with ClusterConfig::join, may_bootstrap, and no identity"
            ));
        }
        if self.stage == Stage::Following {
            return Err(format!("a member has contacted node {own}, so a cluster already exists"));
        }
        if nodes.iter().all(|node| node.id != own) {
            return Err(format!("the new cluster must include node {own}, on which create is called"));
        }

        // An unlisted node may belong to a cluster, and cannot be asked without its id.
        match unlisted.first() {
            Some(address) => Err(format!(
                "node {own} has {address} in its setting join, so the new cluster must include the node at that address"
            )),
            None => Ok(()),
        }
    }

    /// Voids this node's own round of `create`, if any, before it replies to the round of `caller`. Each of two rounds
    /// needs the reply of the other caller, so at most one of them can end with a decision.
    pub(super) fn note_rival_round(&mut self, caller: NodeId, until: Duration) {
        self.rival_rounds += 1;

        // The rounds could otherwise keep voiding each other.
        if caller < self.own {
            self.gives_way_until = until;
        }
    }

    /// Starts a round of `create`, unless this node gives way to another caller.
    pub(super) fn begin_round(&self, now: Duration) -> Option<Round> {
        (now >= self.gives_way_until).then_some(Round(self.rival_rounds))
    }

    pub(super) const fn is_valid(&self, round: Round) -> bool {
        round.0 == self.rival_rounds
    }

    /// Keeps two calls of `create` with different lists from both counting on this node.
    pub(super) fn reserve(&mut self, nodes: &[NodeSpec], now: Duration, length: Duration) -> Result<(), String> {
        let own = self.own;
        let ids = nodes.iter().map(|node| node.id).collect();

        if let Some((other, until)) = &self.reservation
            && *other != ids
            && (self.stage != Stage::Waiting || now < *until)
        {
            return Err(format!(
                "node {own} takes part in a call of create with other nodes; wait until that call has ended"
            ));
        }

        self.reservation = Some((ids, now + length));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::controller::fixtures::{config, head, ids, manifest, specs, versions};

    fn joining(nodes: &[u16]) -> ClusterConfig {
        ClusterConfig::join(specs(nodes).iter().map(|node| node.address))
    }

    fn unlisted(state: &State, nodes: &[u16]) -> Vec<HostPort> {
        let listed = joining(nodes).seeds();
        state.config.seeds().into_iter().filter(|seed| !listed.contains(seed)).collect()
    }

    fn empty(own: u64, config: ClusterConfig) -> State {
        State::new(
            NodeId(own),
            Arc::new(config),
            History { is_store_new: true, is_log_labelled: false, head: None, genesis: None, former_peers: None },
        )
    }

    fn lost(own: u64, config: ClusterConfig) -> State {
        let former_peers = Some(ids(&[1, 2, 3]).into_iter().collect());
        State::new(
            NodeId(own),
            Arc::new(config),
            History { is_store_new: true, is_log_labelled: false, head: None, genesis: None, former_peers },
        )
    }

    #[test]
    fn only_an_initial_node_with_a_new_disk_proposes_a_bootstrap() {
        let cases = [
            ("initial node", empty(1, config(&[1, 2, 3])), Stage::Waiting, Intent::Bootstrap),
            ("added node", empty(4, config(&[1, 2, 3])), Stage::Following, Intent::None),
            ("only addresses", empty(4, joining(&[1])), Stage::Waiting, Intent::None),
            ("lost store", lost(1, config(&[1, 2, 3])), Stage::Following, Intent::None),
        ];

        for (name, state, stage, intent) in cases {
            assert_eq!((state.stage(), state.intent()), (stage, intent), "{name}");
        }
    }

    #[test]
    fn the_reaction_to_a_member_depends_on_the_settings_and_the_disk() {
        let cluster = config(&[1, 2, 3]);
        let plan = Some(BootstrapPlan::new(&cluster, &cluster.initial_nodes));
        let cases = [
            ("initial node", empty(2, cluster.clone()), 0, "Bootstrap"),
            ("listed by create", empty(2, joining(&[1])), 0, "Bootstrap"),
            ("the cluster has an identity", empty(2, cluster.clone()), 7, "Join"),
            ("added node", empty(4, joining(&[1])), 0, "Join"),
            ("lost store", lost(2, joining(&[2])), 0, "Join"),
            ("other settings", empty(2, ClusterConfig { replicas: 2, ..cluster }), 0, "Refuse"),
            ("other addresses", empty(4, joining(&[9])), 7, "Object"),
            ("data to adopt", empty(2, ClusterConfig { adopt_data: true, ..joining(&[1]) }), 0, "Object"),
        ];

        for (name, state, identity, expected) in cases {
            let member = Introduction { identity: ClusterId::new(identity), plan: plan.clone(), ..Default::default() };
            let has_seed = unlisted(&state, &[1, 2, 3]).len() < state.config.join.len();
            let reaction = state.react(NodeId(1), &head(&[1, 2, 3]), &member, Traits::default(), has_seed);
            assert!(format!("{reaction:?}").trim_start_matches("Enter(").starts_with(expected), "{name}: {reaction:?}");
        }
    }

    #[test]
    fn only_the_directory_that_has_agreed_follows_a_genesis() {
        let cluster = config(&[1, 2, 3]);
        let plan = BootstrapPlan::new(&cluster, &cluster.initial_nodes);
        let genesis = Genesis { plan, manifest: manifest(7, 4), directories: vec![(NodeId(2), [2; 16])] };

        let mut member = Introduction { identity: ClusterId::new(7), ..Introduction::default() };
        member.fields.genesis = Some(crate::codec::encode(&genesis));

        let cases = [
            ("initial node", empty(2, cluster.clone()), 2, 4, "Enter(Bootstrap("),
            ("listed by create", empty(2, joining(&[1])), 2, 4, "Enter(Bootstrap("),
            ("emptied", empty(2, cluster.clone()), 9, 4, "Enter(Join"),
            ("lost store", lost(2, cluster.clone()), 2, 4, "Enter(Join"),
            ("older version", empty(2, cluster.clone()), 2, 3, "Refuse"),
            ("other settings", empty(2, ClusterConfig { replicas: 2, ..cluster }), 2, 4, "Refuse"),
        ];

        for (name, state, directory, format, expected) in cases {
            let traits = Traits { identity: None, directory: Some([directory; 16]), supported: versions(format) };
            let reaction = state.react(NodeId(1), &head(&[1, 2, 3]), &member, traits, true);
            assert!(format!("{reaction:?}").starts_with(expected), "{name}: {reaction:?}");
        }
    }

    #[test]
    fn create_needs_a_new_node_and_all_of_its_addresses() {
        let mut contacted = empty(1, joining(&[2]));
        contacted.decide(Decision::Join);

        let cases = [
            ("valid", empty(1, joining(&[2])), true),
            ("about to join", contacted, false),
            ("not listed", empty(3, joining(&[2])), false),
            ("an address is not listed", empty(1, joining(&[2, 3])), false),
            ("initial node", empty(1, config(&[1, 2])), false),
            ("lost store", lost(1, joining(&[2])), false),
        ];

        for (name, state, is_valid) in cases {
            assert_eq!(state.check_create(&specs(&[1, 2]), &unlisted(&state, &[1, 2])).is_ok(), is_valid, "{name}");
        }
    }

    #[test]
    fn a_reservation_excludes_other_lists_and_expires_only_before_the_decision() {
        let length = Duration::from_secs(4);
        let cases = [
            ("renewal", [1, 2], 3, false, true),
            ("other list", [1, 3], 3, false, false),
            ("expired", [1, 3], 4, false, true),
            ("decided", [1, 3], 4, true, false),
        ];

        for (name, nodes, seconds, has_decided, is_granted) in cases {
            let mut state = empty(1, joining(&[1]));
            state.reserve(&specs(&[1, 2]), Duration::ZERO, length).unwrap();
            if has_decided {
                state.decide(Decision::Join);
            }

            let result = state.reserve(&specs(&nodes), Duration::from_secs(seconds), length);
            assert_eq!(result.is_ok(), is_granted, "{name}");
        }
    }
}
