//! Contacts the nodes that do not poll the catalog, and finds out whether this node or its peers belong to another cluster.

use super::calls::{Intent, Introduction, Message};
use super::view::ClusterLink;
use crate::catalog::{CATALOG, Head};
use crate::codec::{decode, encode};
use crate::config::FRESH_FOR;
use crate::identity::ClusterId;
use crate::lock::lock;
use crate::router::{Membership, OUT_OF_CONTACT};
use futures_util::future::join_all;
use raftyard_node::NodeId;
use raftyard_node::errors::{CallError, NoReply};
use raftyard_node::service::{Conflict, Refusal};
use std::collections::BTreeMap;

/// For this many rounds after its start, a node greets the nodes in its settings that its stored cluster does not know.
const PROBING_ROUNDS: u32 = 8;

impl ClusterLink {
    pub(super) fn introduction(&self) -> Introduction {
        let head = self.view().head.clone();
        let founding = lock(&self.founding);
        let (plan, intent) = (founding.plan.clone(), founding.intent());
        Introduction { identity: self.router.local().identity(), head, plan, intent, objection: None }
    }

    pub(super) fn serve_greeting(&self, sender: NodeId, other: &Introduction) -> Introduction {
        let listed = other.head.iter().flat_map(|head| head.nodes.values()).map(|node| &node.spec);
        let mut specs = listed.chain(other.plan.iter().flat_map(|plan| &plan.ring));
        specs
            .find(|spec| spec.id == sender)
            .into_iter()
            .for_each(|spec| self.addresses.add_guest(sender, spec.address));
        let objection = self.meet(sender, other).err();
        let own = Introduction { objection, ..self.introduction() };
        match (&other.plan, other.intent) {
            (Some(requested), Intent::Create) if own.head.is_none() => match self.answer_request(&requested.ring) {
                Ok(plan) => Introduction { plan: Some(plan), ..own },
                Err(objection) => Introduction { objection: Some(objection), ..own },
            },
            (_, Intent::Bootstrap) if own.intent == Intent::Bootstrap && self.view().guests.insert(sender) => {
                // This node can now count the sender too.
                self.router.request_refresh();
                own
            }
            _ => own,
        }
    }

    /// Exchanges introductions with a node, and reacts to the reply.
    pub(super) async fn greet(&self, node: NodeId) -> Result<Introduction, CallError> {
        let reply = self.call_with(node, &self.introduction()).await?;
        if self.meet(node, &reply).is_ok()
            && let Some(objection) = &reply.objection
        {
            lock(&self.objections).insert(node, objection.clone());
        }
        Ok(reply)
    }

    pub(super) async fn greet_all(&self, mut nodes: Vec<NodeId>) {
        nodes.retain(|node| *node != self.router.node_id());
        join_all(nodes.into_iter().map(|node| self.greet(node))).await;
    }

    pub(super) async fn call_with(&self, node: NodeId, own: &Introduction) -> Result<Introduction, CallError> {
        let greeting = encode(&Message::Greeting(Box::new(own.clone())));
        let reply = self.router.node().call_within(self.router.poll_interval() * 2, node, greeting).await?;
        decode(&reply).map_err(|_| CallError::NoReply(NoReply::Dropped(node)))
    }

    /// Reacts to another node's introduction. Returns why the two nodes cannot be in one cluster.
    pub(super) fn meet(&self, node: NodeId, other: &Introduction) -> Result<(), String> {
        let (known, own) = (self.view().head.clone(), self.router.node_id());
        let result = match (known, &other.head) {
            (_, None) => Ok(()),
            (None, Some(head)) => self.consider(node, head, other),
            (Some(known), Some(head))
                if other.identity.is_some() && other.identity == self.router.local().identity() =>
            {
                // The other nodes may have changed their addresses while this node was down.
                let newer = head.nodes.values().filter(|_| head.version > known.version);
                self.addresses.extend(newer.map(|node| (node.spec.id, node.spec.address)));
                Ok(())
            }
            (Some(known), Some(head)) if known.descends_from(head) || head.descends_from(&known) => {
                self.router.confirm([node]);
                Ok(())
            }
            (Some(_), Some(_)) => Err(different_clusters(own, self.router.local().identity(), node, other.identity)),
        };
        match &result {
            Ok(()) => lock(&self.objections).remove(&node),
            Err(objection) => lock(&self.objections).insert(node, objection.clone()),
        };
        result
    }

    /// Greets the nodes that may not know where the catalog is, and checks this node's own part in the cluster.
    pub(super) async fn greet_absent_nodes(&self) {
        let (environment, interval) = (self.router.environment(), self.router.poll_interval());
        let (mut rounds, mut in_contact_at) = (0, environment.now());
        let mut has_checked_log = false;

        loop {
            if rounds >= PROBING_ROUNDS && !has_checked_log && self.view().catalog_leader.is_none() {
                has_checked_log = self.accept_logged_members().await;
            }

            let mut absent = self.absent_nodes();
            if rounds < PROBING_ROUNDS && !self.has_company() {
                absent.extend(self.addresses.unknown_seeds.keys());
            }
            self.greet_all(absent).await;
            self.check_own_part();
            if self.router.membership() != Membership::OutOfContact {
                in_contact_at = environment.now();
            } else if environment.now() - in_contact_at >= interval * FRESH_FOR * 4 {
                let conflict = self.addresses.nodes().into_iter().find_map(|node| self.conflict_with(node));
                self.warn_once(&conflict.unwrap_or(OUT_OF_CONTACT.to_owned()));
            }
            rounds = rounds.saturating_add(1);
            environment.sleep(interval).await;
        }
    }

    /// An older copy of the store lacks the addresses of the nodes that were added since, so this node would reject
    /// their greetings. Returns false if the log cannot be queried now.
    async fn accept_logged_members(&self) -> bool {
        let Ok(statuses) = self.router.node().statuses().await else { return false };
        let mut members = statuses.iter().flat_map(|status| status.configuration.members());

        let view = self.view();
        let is_outdated = view.head.as_ref().is_some_and(|head| members.any(|member| !head.knows(member.node)));
        if is_outdated && view.catalog_leader.is_none() {
            self.addresses.accept_guests();
        }
        true
    }

    /// Stops or resumes serving requests, depending on whether the other nodes show that this node does not belong among them.
    pub(crate) fn check_own_part(&self) {
        let Some(reason) = self.reason_to_stay_out() else {
            if !self.is_candidate() && self.view().head.is_some() {
                self.router.withdraw_refusal();
            }
            return;
        };
        self.warn_once(&reason);
        self.router.note_membership(Membership::Refused(reason));
    }

    /// Whether another node of this node's cluster is alive.
    pub(crate) fn has_company(&self) -> bool {
        self.view().alive.iter().any(|node| *node != self.router.node_id())
    }

    /// Describes why a node and this node reject each other, if they do.
    pub(super) fn conflict_with(&self, node: NodeId) -> Option<String> {
        let (own, identity) = (self.router.node_id(), self.router.local().identity());
        let conflict = self.conflicts().remove(&node).map(|conflict| describe(own, node, conflict, identity));
        conflict.or_else(|| lock(&self.objections).get(&node).cloned())
    }

    /// Returns the reason if a peer rejects this node because its id was used with another log directory, or was removed.
    pub(super) fn reused_id_rejection(&self) -> Option<String> {
        let is_known = |(_, conflict): &(NodeId, Conflict)| {
            matches!(conflict, Conflict::RejectedByPeer(Refusal::Store | Refusal::Retired))
        };
        self.conflict_with(self.conflicts().into_iter().find(is_known)?.0)
    }

    pub(super) fn conflicts(&self) -> BTreeMap<NodeId, Conflict> {
        self.router.local().conflicts()
    }

    /// Logs a warning, unless it is the same as the previous one.
    pub(super) fn warn_once(&self, text: &str) {
        if std::mem::replace(&mut self.view().last_warning, text.to_owned()) != text {
            tracing::warn!("{text}");
        }
    }

    /// The catalog's leader greets the nodes that do not poll. While there is no leader, the nodes that may become one do that, and
    /// so does a node that has just bootstrapped.
    fn absent_nodes(&self) -> Vec<NodeId> {
        let leads = self.router.local().activities().get(CATALOG).leads;
        let (is_current, view) = (self.is_current(), self.view());
        let may_lead = |head: &Head| head.wanted.contains(&self.router.node_id()) || head.unreviewed == Some(0);
        let head = view.head.iter().filter(|head| if is_current { leads } else { may_lead(head) });
        let listed = head.flat_map(|head| head.nodes.keys().copied());
        listed.filter(|node| !is_current || !view.alive.contains(node)).collect()
    }

    /// One foreign node never stops a member, because a wrong address could then stop a healthy cluster.
    fn reason_to_stay_out(&self) -> Option<String> {
        let listed: Option<Vec<NodeId>> = self.view().head.as_ref().map(|head| head.nodes.keys().copied().collect());
        let (conflicts, is_member) = (self.conflicts(), listed.is_some());
        let is_foreign = |node: &&NodeId| match conflicts.get(node) {
            Some(conflict) => matches!(conflict, Conflict::Identity(_) | Conflict::RejectedByPeer(Refusal::Cluster(_))),
            None => is_member && lock(&self.objections).get(node).is_some_and(|text| text.contains(DIFFERENT_CLUSTERS)),
        };
        let requires_more = |(node, conflict): &(&NodeId, &Conflict)| {
            matches!(conflict, Conflict::OwnVersion(_)) && listed.as_ref().is_none_or(|listed| listed.contains(node))
        };
        // Nodes that were only added do not count. Otherwise they could stop a small cluster, which then could not remove them.
        let voters = |head: &Head| head.members.configuration.voters().map(|voter| voter.node).collect();
        let voters: Vec<NodeId> = self.view().head.as_ref().map(voters).unwrap_or_default();
        let outvoted = voters.iter().filter(is_foreign).nth(voters.len() / 2);
        let misplaced = self.addresses.unknown_seeds.keys().find(is_foreign).filter(|_| !self.has_company());
        let node = conflicts.iter().find(requires_more).map(|(node, _)| node).or(outvoted).or(misplaced)?;
        let text = self.conflict_with(*node)?;
        Some(match self.addresses.unknown_seeds.get(node) {
            Some(address) => {
                let text = text.replace(&format!("node {node} "), &format!("the node at {address} "));
                if is_member {
                    format!("{text}. If only that address is outdated, replace it or set identity")
                } else {
                    text
                }
            }
            None => text,
        })
    }
}

const DIFFERENT_CLUSTERS: &str =
    "check the addresses, or empty the store and the log directory of the node that is misplaced";

pub(super) fn different_clusters(
    own: NodeId,
    ours: Option<ClusterId>,
    node: NodeId,
    theirs: Option<ClusterId>,
) -> String {
    let name = |identity: Option<ClusterId>, unnamed: &str| {
        identity.map_or(unnamed.to_owned(), |identity| format!("cluster {identity}"))
    };
    let (ours, theirs) = (name(ours, "one cluster"), name(theirs, "another cluster"));
    format!("node {own} belongs to {ours}, but node {node} belongs to {theirs}; {DIFFERENT_CLUSTERS}")
}

pub(super) fn describe(own: NodeId, node: NodeId, conflict: Conflict, identity: Option<ClusterId>) -> String {
    match conflict {
        Conflict::Identity(other) => different_clusters(own, identity, node, ClusterId::new(other)),
        Conflict::RejectedByPeer(Refusal::Cluster(other)) if identity.is_some() => {
            different_clusters(own, identity, node, ClusterId::new(other))
        }
        Conflict::OlderRelease => {
            format!("node {node} runs a release of Raftyard that the cluster has left behind; upgrade that node")
        }
        Conflict::PeerVersion(version) => {
            format!(
                "node {node} has application_version {version}, which the cluster has left behind; upgrade that node"
            )
        }
        Conflict::OwnVersion(version) => {
            format!("the cluster of node {node} requires application_version {version}; upgrade node {own}")
        }
        Conflict::RejectedByPeer(Refusal::Format) => format!(
            "node {node} rejects node {own}, because one of them has a release or an application_version that the other node's \
             cluster has left behind; upgrade the older node"
        ),
        Conflict::RejectedByPeer(refusal) => format!("node {node} rejects node {own}: {refusal}"),
        Conflict::RejectedHere(refusal) => format!("node {own} rejects node {node}: {refusal}"),
    }
}
