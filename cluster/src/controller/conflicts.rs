//! Knows why other nodes and this node cannot be in one cluster, and explains that to the operator.
//!
//! There are two sources. The transport records each rejected handshake, and a greeting can end in an *objection*.

use crate::erased::OrderedMap;
use crate::identity::ClusterId;
use crate::lock::lock;
use crate::router::{HOW_TO_REJOIN, MembershipTracker, NodeViews};
use raftyard_node::NodeId;
use raftyard_node::service::{Conflict, PLACEHOLDER_IDS, Refusal, Ticket};
use std::fmt::Display;
use std::sync::{Arc, Mutex, OnceLock};

/// Why a greeting has shown that two nodes cannot be in one cluster.
#[derive(Clone)]
pub(super) struct Objection {
    /// It is set if the other node belongs to another cluster. Each node finds that out itself, so only the text travels.
    pub(super) foreign: Option<Identities>,
    pub(super) text: String,
}

/// The identities of two different clusters. A raised or recovered cluster has none until its leader has proposed one.
#[derive(Clone, Copy)]
pub(super) struct Identities {
    pub(super) ours: Option<ClusterId>,
    pub(super) theirs: Option<ClusterId>,
}

impl From<String> for Objection {
    fn from(text: String) -> Objection {
        Objection { foreign: None, text }
    }
}

pub(super) struct Conflicts {
    membership: Arc<MembershipTracker>,
    own: NodeId,
    /// The objection in the last greeting with each node.
    objections: Mutex<OrderedMap<NodeId, Objection>>,
    /// Why this node's directories are an old copy. That does not change while the node runs.
    outdated: OnceLock<String>,
}

impl Conflicts {
    pub(super) fn new(views: &NodeViews) -> Conflicts {
        Conflicts {
            membership: Arc::clone(&views.membership),
            own: views.context.node_id(),
            objections: Mutex::default(),
            outdated: OnceLock::new(),
        }
    }

    pub(super) fn set_outdated(&self, reason: String) {
        self.outdated.get_or_init(|| reason);
    }

    pub(super) fn outdated(&self) -> Option<String> {
        self.outdated.get().cloned()
    }

    pub(super) fn set_objection(&self, node: NodeId, objection: Option<Objection>) {
        let mut objections = lock(&self.objections);
        match objection {
            Some(objection) => objections.insert(node, objection),
            None => objections.remove(&node),
        };
    }

    pub(super) fn first_objection(&self) -> Option<String> {
        lock(&self.objections).values().next().map(|objection| objection.text.clone())
    }

    fn objection(&self, node: NodeId) -> Option<String> {
        lock(&self.objections).get(&node).map(|objection| objection.text.clone())
    }

    /// The nodes whose last greeting has shown that they belong to another cluster.
    pub(super) fn foreign_by_greeting(&self) -> Vec<NodeId> {
        let objections = lock(&self.objections);
        objections.iter().filter(|(_, objection)| objection.foreign.is_some()).map(|(node, _)| *node).collect()
    }

    /// Describes why a node and this node reject each other, if they do.
    pub(super) fn explain(&self, node: NodeId) -> Option<String> {
        self.explain_handshake(node).or_else(|| self.objection(node))
    }

    /// Like [`explain`](Conflicts::explain), but names the node by its address, because a seed's id may be a placeholder.
    pub(super) fn explain_seed(&self, seed: NodeId, address: impl Display) -> Option<String> {
        let peer = format!("the node at {address}");
        if let Some(conflict) = self.membership.conflicts().remove(&seed) {
            return Some(describe_as(self.own, seed, &peer, conflict, self.membership.identity()));
        }

        let Identities { ours, theirs } = lock(&self.objections).get(&seed)?.foreign?;
        Some(different_clusters(self.own, ours, &peer, theirs))
    }

    /// Like [`explain`](Conflicts::explain), but only with the conflicts that can make `node` seem silent.
    pub(super) fn explain_silence(&self, node: NodeId) -> Option<String> {
        let conflict = self.membership.conflicts().remove(&node);

        let handshake =
            conflict.and_then(|conflict| describe_silence(self.own, node, conflict, self.membership.identity()));
        handshake.or_else(|| self.objection(node))
    }

    pub(super) fn explain_handshake(&self, node: NodeId) -> Option<String> {
        let conflict = self.membership.conflicts().remove(&node)?;
        Some(describe(self.own, node, conflict, self.membership.identity()))
    }

    /// Returns the reason if this node rejects a peer because of its log directory.
    pub(super) fn explain_other_directory(&self, node: NodeId) -> Option<String> {
        let conflict = self.membership.conflicts().remove(&node);
        (conflict == Some(Conflict::RejectedHere(Refusal::Store))).then(|| emptied(node, self.own))
    }

    /// Returns the reason if a peer rejects this node's id as removed, or as used with another log directory.
    pub(super) fn reused_id_rejection(&self) -> Option<String> {
        self.reused_id_rejection_by(|_| true)
    }

    /// Like [`reused_id_rejection`](Conflicts::reused_id_rejection), but asks only some peers. A placeholder never
    /// counts, because its address may lead to any cluster, and no connection ever clears its conflict.
    pub(super) fn reused_id_rejection_by(&self, counts: impl Fn(NodeId) -> bool) -> Option<String> {
        let is_reused = |(node, conflict): &(NodeId, Conflict)| {
            matches!(conflict, Conflict::RejectedByPeer(Refusal::Store | Refusal::Retired))
                && !PLACEHOLDER_IDS.contains(&node.0)
                && counts(*node)
        };

        let (node, _) = self.membership.conflicts().into_iter().find(is_reused)?;
        self.explain(node)
    }
}

pub(super) fn different_clusters(
    own: NodeId,
    ours: Option<ClusterId>,
    peer: &str,
    theirs: Option<ClusterId>,
) -> String {
    let name = |identity: Option<ClusterId>, unnamed: &str| {
        identity.map_or(unnamed.to_owned(), |identity| format!("cluster {identity}"))
    };
    let ours = name(ours, "one cluster");
    let theirs = name(theirs, "another cluster");

    // A node of 0.1.5 searches an objection for the remedy.
    format!(
        "node {own} belongs to {ours}, but {peer} belongs to {theirs}; check the addresses, or empty the store and \
         the log directory of the node that is misplaced"
    )
}

/// A node that takes over an address rejects the connections for its predecessor. The transport remembers those
/// rejections long after the replacement, although they say nothing about the nodes that have dialled.
fn describe_silence(own: NodeId, node: NodeId, conflict: Conflict, identity: Option<ClusterId>) -> Option<String> {
    match conflict {
        Conflict::RejectedHere(Refusal::Node(reached)) if reached == own => None,
        _ => Some(describe(own, node, conflict, identity)),
    }
}

fn describe(own: NodeId, node: NodeId, conflict: Conflict, identity: Option<ClusterId>) -> String {
    describe_as(own, node, &format!("node {node}"), conflict, identity)
}

/// `peer` is how the text names `node`.
fn describe_as(own: NodeId, node: NodeId, peer: &str, conflict: Conflict, identity: Option<ClusterId>) -> String {
    match conflict {
        Conflict::Identity(other) => different_clusters(own, identity, peer, ClusterId::new(other)),
        Conflict::RejectedByPeer(Refusal::Cluster(other)) if identity.is_some() => {
            different_clusters(own, identity, peer, ClusterId::new(other))
        }
        Conflict::OlderRelease => {
            format!("{peer} runs a release of Raftyard that the cluster has left behind; upgrade that node")
        }
        Conflict::PeerVersion(version) => {
            format!("{peer} has application_version {version}, which the cluster has left behind; upgrade that node")
        }
        Conflict::OwnVersion(version) => {
            format!("the cluster of {peer} requires application_version {version}; upgrade node {own}")
        }
        Conflict::RejectedByPeer(Refusal::Format) => format!(
            "{peer} rejects node {own}, because one of them has a release or an application_version that the other node's \
             cluster has left behind; upgrade the older node"
        ),
        Conflict::RejectedByPeer(Refusal::Store) => emptied(own, node),
        Conflict::RejectedHere(Refusal::Store) => emptied(node, own),
        Conflict::RejectedByPeer(Refusal::Unconfirmed) => unreachable_at_address(own, node),
        Conflict::RejectedHere(Refusal::Unconfirmed) => unreachable_at_address(node, own),
        Conflict::RejectedByPeer(Refusal::Node(found)) if Ticket::of(found).is_some() => format!(
            "an empty node without an id runs at the address of {peer}. Mount the original volumes, or run \
             `add HOST:PORT` with that address, and then `remove {node}`"
        ),
        Conflict::RejectedByPeer(Refusal::Node(found)) if !PLACEHOLDER_IDS.contains(&node.0) => format!(
            "node {found} runs at the address of {peer}. If it has replaced that node, run `remove {node}`. Otherwise, \
             correct the address"
        ),
        // A ban does not name its cluster, so it does not prove that this node's data is obsolete.
        Conflict::RejectedByPeer(Refusal::Retired) => format!(
            "{peer} rejects node {own} as permanently removed, but an outdated address may lead to another cluster. If \
             `status` on a member still lists node {own}, keep its data and check the addresses. Otherwise, node {own} \
             was removed. {HOW_TO_REJOIN}"
        ),
        Conflict::RejectedByPeer(refusal) => format!("{peer} rejects node {own}: {refusal}"),
        Conflict::RejectedHere(refusal) => format!("node {own} rejects {peer}: {refusal}"),
    }
}

fn unreachable_at_address(node: NodeId, peer: NodeId) -> String {
    format!(
        "node {node} dials node {peer}, but node {peer} cannot connect to that process at the address of node {node}; \
         check that address and the network"
    )
}

fn emptied(node: NodeId, witness: NodeId) -> String {
    format!(
        "node {witness} rejects node {node}, for which it has recorded a different data directory. Mount the original \
         volumes, or start the node empty under a new id and run `replace {node} NEW`. If most nodes have \
         lost their volumes, follow docs/runbooks/recovery.md. Do not create a cluster"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_connection_for_the_predecessor_does_not_explain_why_its_sender_is_silent() {
        let own = NodeId(4);
        let explain = |conflict: Conflict| describe_silence(own, NodeId(1), conflict, None);

        assert_eq!(explain(Conflict::RejectedHere(Refusal::Node(own))), None);
        assert!(explain(Conflict::RejectedByPeer(Refusal::Node(NodeId(5)))).is_some());
        assert!(explain(Conflict::RejectedHere(Refusal::Store)).is_some());
    }

    #[test]
    fn a_single_ban_asks_for_a_check_before_any_deletion() {
        let text = describe(NodeId(4), NodeId(1), Conflict::RejectedByPeer(Refusal::Retired), None);
        assert!(text.find("keep its data").unwrap() < text.find("delete").unwrap(), "{text}");
    }
}
