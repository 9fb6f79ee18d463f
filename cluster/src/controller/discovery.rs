//! Greets the nodes that do not poll the catalog, and stops this node if its peers show that it is misplaced or
//! removed.

use super::bootstrap::Bootstrap;
use super::client::CatalogClient;
use super::conflicts::Conflicts;
use super::view::View;
use super::warnings::Warnings;
use crate::addresses::Addresses;
use crate::catalog::{CATALOG, Head};
use crate::config::FRESH_FOR;
use crate::context::NodeContext;
use crate::local::LocalGroups;
use crate::router::{Membership, MembershipTracker, Network, NodeViews, OUT_OF_CONTACT};
use raftyard_node::service::{Conflict, Refusal};
use raftyard_node::{Node, NodeId};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// For this many rounds after its start, a node greets the nodes in its settings that its stored cluster does not know.
const PROBING_ROUNDS: u32 = 8;
/// The number of poll intervals without contact to the catalog after which a node logs a warning.
const WARN_AFTER: u32 = FRESH_FOR * 4;
/// The number of poll intervals without contact to the catalog in which a foreign node may be due to a reused address.
/// By default, this is twice the 30 s for which Kubernetes caches a name.
const REUSE_INTERVALS: u32 = 240;

pub(crate) struct Discovery {
    context: NodeContext,
    node: Arc<Node>,
    network: Arc<Network>,
    membership: Arc<MembershipTracker>,
    local: LocalGroups,
    catalog: Arc<CatalogClient>,
    bootstrap: Arc<Bootstrap>,
    addresses: Arc<Addresses>,
    conflicts: Arc<Conflicts>,
    warnings: Arc<Warnings>,
    started_at: Duration,
}

impl Discovery {
    pub(super) fn new(
        views: &NodeViews,
        catalog: &Arc<CatalogClient>,
        bootstrap: &Arc<Bootstrap>,
        addresses: &Arc<Addresses>,
        conflicts: &Arc<Conflicts>,
        warnings: &Arc<Warnings>,
    ) -> Discovery {
        Discovery {
            context: views.context.clone(),
            node: Arc::clone(&views.node),
            network: Arc::clone(&views.network),
            membership: Arc::clone(&views.membership),
            local: views.local.clone(),
            catalog: Arc::clone(catalog),
            bootstrap: Arc::clone(bootstrap),
            addresses: Arc::clone(addresses),
            conflicts: Arc::clone(conflicts),
            warnings: Arc::clone(warnings),
            started_at: views.context.now(),
        }
    }

    pub(super) async fn run(&self) {
        let context = &self.context;
        let mut rounds = 0;
        let mut in_contact_at = context.now();
        let mut has_checked_log = false;
        let mut newcomers = Newcomers::default();

        loop {
            let is_probing = rounds < PROBING_ROUNDS;
            if !is_probing && !has_checked_log && self.catalog.view().catalog_leader.is_none() {
                has_checked_log = self.accept_logged_members().await;
            }

            let leads = self.local.activities().get(CATALOG).leads;
            let is_current = self.catalog.is_current();
            let mut nodes = nodes_to_greet(&self.catalog.view(), context.node_id(), is_current, leads);
            if nodes.is_empty() && !is_current {
                nodes = self.unconfirmed_nodes();
            }
            if is_current && !leads && self.membership.identity().is_some() {
                nodes.extend(newcomers.handle_round(&self.catalog.view()));
            }
            if is_probing {
                nodes.extend(self.doubted_seeds());
            }
            if self.addresses.announcement().is_some() {
                nodes.extend(if is_current { self.network.reach().unreachable() } else { self.addresses.nodes() });
                nodes.sort_unstable();
                nodes.dedup();
            }
            self.bootstrap.greet_all(nodes).await;
            self.check_membership();
            self.check_bans();

            if self.membership.state() != Membership::OutOfContact {
                in_contact_at = context.now();
            } else if context.now() - in_contact_at >= context.poll_interval() * WARN_AFTER {
                let conflict = self.addresses.nodes().into_iter().find_map(|node| self.conflicts.explain(node));
                self.warnings.log(conflict.as_deref().unwrap_or(OUT_OF_CONTACT));
            }

            rounds = rounds.saturating_add(1);
            context.sleep(context.poll_interval()).await;
        }
    }

    /// Without the catalog, only a greeting can confirm a node, so that requests may be sent to it.
    fn unconfirmed_nodes(&self) -> Vec<NodeId> {
        let view = self.catalog.view();
        let listed = view.head.iter().flat_map(|head| head.nodes.keys()).copied();

        listed.filter(|node| self.catalog.is_established() && !self.network.is_confirmed(*node)).collect()
    }

    /// When this node has started.
    pub(crate) const fn started_at(&self) -> Duration {
        self.started_at
    }

    /// Describes why a silent node and this node reject each other, if they do.
    pub(crate) fn explain_conflict(&self, node: NodeId) -> Option<String> {
        self.conflicts.explain_silence(node)
    }

    /// Stops or resumes serving requests, depending on whether the other nodes show that this node is misplaced.
    pub(crate) fn check_membership(&self) {
        if let Some(reason) = self.conflicts.outdated().or_else(|| self.reason_to_stay_out()) {
            self.warnings.log(&reason);
            self.membership.note(Membership::Refused(reason));
        } else if !self.bootstrap.is_candidate() && self.catalog.view().head.is_some() {
            self.membership.withdraw_refusal();
        }
    }

    /// The nodes in the settings that the stored cluster does not know, unless another node of that cluster is alive.
    pub(crate) fn doubted_seeds(&self) -> Vec<NodeId> {
        if self.catalog.view().has_live_peer(self.context.node_id()) {
            return Vec::new();
        }
        self.addresses.unknown_seeds.keys().copied().collect()
    }

    /// A node that was down or stalled during its removal can no longer poll, so only the bans show that removal.
    fn check_bans(&self) {
        if self.membership.state() != Membership::OutOfContact {
            return;
        }

        let handshakes = self.membership.conflicts();
        let is_removed =
            self.catalog.view().head.as_ref().is_some_and(|head| is_banned(head, self.context.node_id(), &handshakes));
        if is_removed {
            self.membership.note(Membership::Removed);
            self.warnings.log(&self.membership.permanent_failure().map(|problem| problem.details).unwrap_or_default());
        }
    }

    /// An older copy of the store lacks the addresses of the nodes that were added since, so this node would reject
    /// their greetings. Returns false if the log cannot be queried now.
    async fn accept_logged_members(&self) -> bool {
        let Ok(statuses) = self.node.statuses().await else { return false };
        let mut members = statuses.iter().flat_map(|status| status.configuration.members());

        let view = self.catalog.view();
        let is_outdated = view.head.as_ref().is_some_and(|head| members.any(|member| !head.knows(member.node)));
        if is_outdated && view.catalog_leader.is_none() {
            self.addresses.accept_guests();
        }
        true
    }

    fn reason_to_stay_out(&self) -> Option<String> {
        let mut handshakes = self.membership.conflicts();
        handshakes.retain(|node, conflict| !self.may_be_reused_address(*node, *conflict));

        let foreign = self.conflicts.foreign_by_greeting();
        let seeds = self.doubted_seeds();
        let node = excluding_peer(&self.catalog.view(), &handshakes, &foreign, &seeds)?;

        let Some(address) = self.addresses.unknown_seeds.get(&node) else { return self.conflicts.explain(node) };

        let mut text = self.conflicts.explain_seed(node, address)?;
        if self.catalog.view().head.is_some() {
            text.push_str(". If only that address is outdated, replace it or set identity");
        }
        Some(text)
    }

    /// Whether a conflict may come from a stranger instead of the member `node`. A name may still have its old address,
    /// and another cluster with the same node ids may still dial the address that this node has now.
    fn may_be_reused_address(&self, node: NodeId, conflict: Conflict) -> bool {
        let in_contact_at = self.catalog.view().complete_at;
        let silence = self.context.now().saturating_sub(in_contact_at.unwrap_or(self.started_at));
        let is_recent = silence < self.context.poll_interval() * REUSE_INTERVALS;

        let is_member = !self.addresses.unknown_seeds.contains_key(&node);
        let is_doubtful = is_member && (in_contact_at.is_some() || self.addresses.name(node).is_some());

        self.addresses.has_vanished(node) || (is_other_cluster(conflict) && is_doubtful && is_recent)
    }
}

/// The listed nodes that have never polled, each with the number of rounds for which this node has known that.
#[derive(Default)]
struct Newcomers(BTreeMap<NodeId, u32>);

impl Newcomers {
    /// Returns the nodes that the greetings of the catalog's leader do not seem to reach. A node in conflict with
    /// that leader is left alone, because it may belong to another cluster.
    fn handle_round(&mut self, view: &View) -> Vec<NodeId> {
        let is_absent = |node: &NodeId| !view.alive.contains(node) && !view.notes.problems.contains_key(node);
        let absent = view.verdicts.memory.unstarted.iter().copied().filter(is_absent);
        let rounds_of = |node: NodeId| self.0.get(&node).map_or(1, |rounds| rounds.saturating_add(1));
        self.0 = absent.map(|node| (node, rounds_of(node))).collect();

        self.0.iter().filter(|(_, rounds)| **rounds > FRESH_FOR).map(|(node, _)| *node).collect()
    }
}

/// The catalog's leader greets the nodes that do not poll. While there is no leader, the nodes that may become the
/// leader greet all nodes, and so does a node that has just bootstrapped.
fn nodes_to_greet(view: &View, own: NodeId, is_current: bool, leads: bool) -> Vec<NodeId> {
    let Some(head) = &view.head else { return Vec::new() };
    let listed = head.nodes.keys().copied();
    let may_lead = head.wanted.contains(&own) || head.unreviewed == Some(0);

    match is_current {
        true if leads => listed.filter(|node| !view.alive.contains(node)).collect(),
        false if may_lead => listed.collect(),
        _ => Vec::new(),
    }
}

/// Returns a peer whose conflict shows that this node must not serve. One foreign node never stops a member, because
/// a wrong address could then stop a healthy cluster.
fn excluding_peer(
    view: &View,
    handshakes: &BTreeMap<NodeId, Conflict>,
    foreign_by_greeting: &[NodeId],
    doubted_seeds: &[NodeId],
) -> Option<NodeId> {
    let head = view.head.as_ref();
    for (node, conflict) in handshakes {
        if matches!(conflict, Conflict::OwnVersion(_)) && head.is_none_or(|head| head.nodes.contains_key(node)) {
            return Some(*node);
        }
    }

    let is_foreign = |node: &NodeId| match handshakes.get(node) {
        Some(conflict) => is_other_cluster(*conflict),
        None => head.is_some() && foreign_by_greeting.contains(node),
    };

    // Nodes that were only added do not count. They could otherwise stop a small cluster, which could not remove them.
    let voters: Vec<NodeId> =
        head.iter().flat_map(|head| head.members.configuration.voters()).map(|voter| voter.node).collect();
    let completes_majority = voters.iter().copied().filter(is_foreign).nth(voters.len() / 2);

    completes_majority.or_else(|| doubted_seeds.iter().copied().find(is_foreign))
}

const fn is_other_cluster(conflict: Conflict) -> bool {
    matches!(conflict, Conflict::Identity(_) | Conflict::RejectedByPeer(Refusal::Cluster(_)))
}

/// Whether the catalog's voters have banned the node `own`. A ban does not name its cluster and may come from a wrong
/// address, so a single ban counts only if the node knows that it is leaving.
fn is_banned(head: &Head, own: NodeId, handshakes: &BTreeMap<NodeId, Conflict>) -> bool {
    let has_banned = |node| matches!(handshakes.get(&node), Some(Conflict::RejectedByPeer(Refusal::Retired)));
    let voters = || head.members.configuration.voters();
    let bans = voters().filter(|voter| has_banned(voter.node)).count();

    if head.is_staying(own) { bans > 1 && bans > voters().count() / 2 } else { bans > 0 }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::NodeState;
    use crate::controller::fixtures::{head, ids};

    /// Nodes 1 to 3 are the catalog's voters, and node 5 does not poll.
    fn view() -> View {
        let head = Head { unreviewed: None, ..head(&[1, 2, 3, 4, 5]) };
        View { head: Some(head), alive: ids(&[1, 2, 3, 4]), ..View::default() }
    }

    #[test]
    fn only_the_leader_or_its_possible_successors_greet() {
        let cases = [
            ("leader", 1, true, true, ids(&[5])),
            ("follower", 2, true, false, ids(&[])),
            ("voter without a leader", 2, false, false, ids(&[1, 2, 3, 4, 5])),
            ("other node without a leader", 4, false, false, ids(&[])),
        ];

        for (name, own, is_current, leads, expected) in cases {
            assert_eq!(nodes_to_greet(&view(), NodeId(own), is_current, leads), expected, "{name}");
        }
    }

    #[test]
    fn a_single_ban_stops_only_a_leaving_node() {
        let cases = [
            ("one voter", NodeState::Active, ids(&[1]), false),
            ("a voter and another node", NodeState::Active, ids(&[1, 4]), false),
            ("two voters", NodeState::Active, ids(&[1, 2]), true),
            ("leaving", NodeState::Leaving, ids(&[]), false),
            ("leaving and banned", NodeState::Leaving, ids(&[1]), true),
        ];

        for (name, state, banning, expected) in cases {
            let mut head = head(&[1, 2, 3, 4, 5]);
            head.nodes.get_mut(&NodeId(5)).unwrap().state = state;

            let bans = banning.into_iter().map(|node| (node, Conflict::RejectedByPeer(Refusal::Retired))).collect();
            assert_eq!(is_banned(&head, NodeId(5), &bans), expected, "{name}");
        }
    }

    #[test]
    fn a_foreign_minority_does_not_stop_a_member() {
        let cases = [
            ("one voter", 2, Conflict::Identity(7), ids(&[]), false),
            ("a voter and two other nodes", 2, Conflict::Identity(7), ids(&[4, 5]), false),
            ("two voters", 2, Conflict::Identity(7), ids(&[3]), true),
            ("a doubted seed", 9, Conflict::Identity(7), ids(&[]), true),
            ("a member needs a newer version", 5, Conflict::OwnVersion(2), ids(&[]), true),
            ("a stranger needs a newer version", 8, Conflict::OwnVersion(2), ids(&[]), false),
        ];

        for (name, node, conflict, foreign, stops) in cases {
            let handshakes = BTreeMap::from([(NodeId(node), conflict)]);
            assert_eq!(excluding_peer(&view(), &handshakes, &foreign, &ids(&[9])).is_some(), stops, "{name}");
        }
    }
}
