//! Keeps a node from serving if its directories are an old copy, which lacks a part of its cluster's history.
//!
//! The transport detects most old copies, but only when the node needs a peer. The only voter of a catalog needs none,
//! so it asks the nodes in its settings before it opens a replica. Afterwards, every node compares its catalog with
//! what the members that contact it know. This module never deletes data, because the copy may be the last one.
//!
//! A node that shows a newer history is a *witness*. The only voter stores its witness, because it would otherwise
//! serve after each restart until the next contact.

use super::Bootstrap;
use crate::addresses::names::Names;
use crate::catalog::{BootstrapPlan, CATALOG, Head};
use crate::config::{FRESH_FOR, NodeSpec};
use crate::context::NodeContext;
use crate::controller::messages::{Intent, Introduction};
use crate::controller::warnings::Warnings;
use crate::erased::concurrent::join_all;
use crate::local::{LocalGroups, Storage, Transaction};
use crate::lock::lock;
use crate::router::{Membership, MembershipTracker, NodeViews};
use raftyard_node::entries::LogIndex;
use raftyard_node::errors::Unavailable;
use raftyard_node::service::{Conflict, Refusal, Ticket};
use raftyard_node::settings::HostPort;
use raftyard_node::{Node, NodeId};
use std::sync::Arc;

pub(in crate::controller) struct OldCopyGuard {
    context: NodeContext,
    node: Arc<Node>,
    membership: Arc<MembershipTracker>,
    local: LocalGroups,
    storage: Storage,
    bootstrap: Arc<Bootstrap>,
}

/// The catalog of which this node's directories name it as the only voter.
struct LoneCatalog {
    head: Head,
    /// The index of the newest configuration in the store or in the log.
    configured_at: LogIndex,
}

/// What the node at an address in the settings has shown.
enum Testimony {
    /// The node cannot contradict this node.
    Harmless,
    /// The node has seen a later configuration of the catalog.
    Newer,
    /// The node at the address has this other id.
    OtherId(NodeId),
    Silent,
}

impl OldCopyGuard {
    pub(in crate::controller) fn new(views: &NodeViews, bootstrap: &Arc<Bootstrap>) -> OldCopyGuard {
        OldCopyGuard {
            context: views.context.clone(),
            node: Arc::clone(&views.node),
            membership: Arc::clone(&views.membership),
            local: views.local.clone(),
            storage: views.storage.clone(),
            bootstrap: Arc::clone(bootstrap),
        }
    }

    /// Runs `follow`, which follows the catalog, unless or until a member shows a newer history. An old copy must not
    /// store a newer catalog, because its next start would then trust its outdated replicas.
    pub(in crate::controller) async fn run(
        &self,
        awaited: Names,
        stored_witness: Option<NodeId>,
        warnings: &Warnings,
        follow: impl Future,
    ) {
        let mut witness = None;
        if !awaited.is_empty() || stored_witness.is_some() {
            witness = self.ask_awaited_nodes(awaited, stored_witness, warnings).await;
            if witness.is_none() {
                self.end_suspension(stored_witness, warnings).await;
            }
        }

        if witness.is_none() {
            let following = async {
                follow.await;
                None
            };
            witness = futures_lite::future::or(following, async { Some(self.watch_members().await) }).await;
        }

        if let Some(witness) = witness {
            self.stop_serving(witness, warnings).await;
        }
    }

    /// Waits until all `awaited` nodes have replied, and returns a node that has a newer history. A stored witness
    /// counts as such a node unless it is among those that have replied.
    async fn ask_awaited_nodes(
        &self,
        mut awaited: Names,
        mut witness: Option<NodeId>,
        warnings: &Warnings,
    ) -> Option<NodeId> {
        let addresses = &self.bootstrap.addresses;
        let context = &self.context;

        let started = context.now();
        let lone = self.lone_catalog().await?;

        while let Some((node, address)) = awaited.iter().next() {
            let reason = self.explain_wait(*node, address);
            if context.now().saturating_sub(started) >= context.poll_interval() * FRESH_FOR / 4 {
                warnings.log(&reason);
            }
            self.membership.note(Membership::Waiting(reason));

            addresses.set_awaited(awaited.clone());
            let testimonies = join_all(awaited.keys().map(|node| self.ask(*node, &lone, witness == Some(*node)))).await;

            for ((node, address), testimony) in std::mem::take(&mut awaited).into_iter().zip(testimonies) {
                match testimony {
                    Testimony::Harmless => witness = witness.filter(|witness| *witness != node),
                    Testimony::Newer => return Some(node),
                    Testimony::OtherId(other) => drop(awaited.insert(other, address)),
                    Testimony::Silent => drop(awaited.insert(node, address)),
                }
            }
            context.sleep(context.poll_interval() / 4).await;
        }

        addresses.set_awaited(Names::new());
        witness
    }

    async fn end_suspension(&self, stored_witness: Option<NodeId>, warnings: &Warnings) {
        while stored_witness.is_some() && !self.store_witness(None, warnings).await {
            self.context.sleep(self.context.poll_interval()).await;
        }

        self.membership.set_suspended(false);
        self.membership.note(Membership::OutOfContact);

        let mut activities = self.local.activities();
        let groups: Vec<_> = activities.groups().collect();
        groups.into_iter().for_each(|group| activities.wake(group));
    }

    /// Returns whether the write has succeeded.
    async fn store_witness(&self, witness: Option<NodeId>, warnings: &Warnings) -> bool {
        let change = move |transaction: &mut Transaction<'_>| {
            transaction.store_witness(witness);
            Ok(())
        };

        let result = self.storage.unblock(move |store| store.write_durably(change)).await;
        result.inspect_err(|error| warnings.log(&format!("cannot store whether this is an old copy: {error}"))).is_ok()
    }

    /// Returns `None` if the log has further voters. Only the store is old then, and it catches up like any other.
    async fn lone_catalog(&self) -> Option<LoneCatalog> {
        let context = &self.context;
        let head = self.bootstrap.catalog.view().head.clone()?;

        let logged = loop {
            match self.node.group(CATALOG).status().await {
                Ok(status) => break Some(status),
                Err(Unavailable::NoSuchGroup) => break None,
                Err(_) => context.sleep(context.poll_interval()).await,
            }
        };

        let mut configured_at = head.members.index;
        if let Some(status) = logged.filter(|status| status.configuration_index > head.members.index) {
            if status.configuration.voters().any(|voter| voter.node != context.node_id()) {
                return None;
            }
            configured_at = status.configuration_index;
        }
        Some(LoneCatalog { head, configured_at })
    }

    async fn ask(&self, node: NodeId, lone: &LoneCatalog, is_witness: bool) -> Testimony {
        if let Ok(reply) = self.bootstrap.send_greeting(node, &self.question(lone)).await {
            let has_same_identity = reply.identity.is_some() && reply.identity == self.membership.identity();
            let is_newer = |head: &Head| {
                // The witness may have shown changes of the catalog that have left its configuration alone.
                let still_knows_more = is_witness && (head.version > lone.head.version || !lone.head.knows(node));
                let knows_more = still_knows_more || head.members.index > lone.configured_at;

                knows_more && (has_same_identity || head.descends_from(&lone.head))
            };
            return if reply.head.as_ref().is_some_and(is_newer) { Testimony::Newer } else { Testimony::Harmless };
        }

        // An address in `join` is first dialled with a placeholder id, and the rejection names the real id.
        match self.membership.conflicts().get(&node) {
            Some(Conflict::RejectedByPeer(Refusal::Node(other))) => {
                let is_empty = Ticket::of(*other).is_some();
                let is_exempt = is_empty || *other == self.local.node_id() || lone.head.removed.contains(other);
                if is_exempt { Testimony::Harmless } else { Testimony::OtherId(*other) }
            }
            // A node that is not a member has another directory than at an earlier wait, so it has no history to show.
            Some(Conflict::RejectedHere(Refusal::Store)) if !lone.head.knows(node) => Testimony::Harmless,
            // Unless the settings confirm the stored cluster, a foreign node shows that the store is the wrong one.
            Some(Conflict::Identity(_) | Conflict::RejectedByPeer(Refusal::Cluster(_)))
                if self.bootstrap.addresses.unknown_seeds.is_empty() =>
            {
                Testimony::Harmless
            }
            _ => Testimony::Silent,
        }
    }

    /// A greeting without a head, which an empty node could join. Its plan only carries the address for the reply.
    fn question(&self, lone: &LoneCatalog) -> Introduction {
        let Bootstrap { addresses, config, .. } = &*self.bootstrap;
        let own = self.context.node_id();

        let address = addresses.announcement().or(lone.head.nodes.get(&own).map(|node| node.spec.address));
        let plan = address.map(|address| BootstrapPlan::new(config, &[NodeSpec::new(own, address)]));

        Introduction { head: None, plan, intent: Intent::None, ..self.bootstrap.introduction() }
    }

    fn explain_wait(&self, node: NodeId, address: &HostPort) -> String {
        let own = self.context.node_id();
        let is_outdated = |conflict: &Conflict| matches!(conflict, Conflict::RejectedByPeer(Refusal::Outdated(_)));
        if self.membership.conflicts().values().any(is_outdated) {
            return format!(
                "node {own} runs on an old copy of its directories, because a member has seen a later start; mount the \
                 current volumes, or start the node empty under a new id and run `replace {own} NEW`"
            );
        }

        let setting = if self.bootstrap.config.is_join_only() { "join" } else { "initial_nodes" };
        let conflict = self.bootstrap.conflicts.explain_seed(node, address).map(|text| format!(" ({text})"));

        format!(
            "node {own} waits for a reply from {address}{}, because its directories name it as the only voter and may \
             be an old copy; start the node at that address, or remove the address from {setting} if no member of \
             this cluster has it",
            conflict.unwrap_or_default()
        )
    }

    /// Resolves to a member that knows more than the catalog that this node follows.
    async fn watch_members(&self) -> NodeId {
        let catalog = &self.bootstrap.catalog;

        loop {
            self.context.sleep(self.context.poll_interval()).await;

            let met = self.membership.members_met();
            let greeted = *lock(&self.bootstrap.newest_greeting);
            let find_newer = |head: &Head| {
                // A handshake is not confirmed, and may come from a copy. It counts only if no peer vouches for this
                // node.
                let unknown = met.iter().copied().find(|node| self.is_only_voter(head) && !head.knows(*node));
                unknown.or(greeted.filter(|(version, _)| *version > head.version).map(|(_, node)| node))
            };

            // This node's copy may merely lag. A poll that starts after the contact has everything that was committed.
            let is_suspicious = catalog.view().head.as_ref().and_then(find_newer).is_some();
            if is_suspicious
                && catalog.is_current()
                && let Ok(Some(node)) = catalog.with_current_view(|_, head| find_newer(head)).await
            {
                return node;
            }
        }
    }

    fn is_only_voter(&self, head: &Head) -> bool {
        let own = self.context.node_id();
        head.members.configuration.voters().all(|voter| voter.node == own)
    }

    /// Closes the replicas, which other nodes could still use, and rejects all requests.
    async fn stop_serving(&self, witness: NodeId, warnings: &Warnings) {
        let catalog = &self.bootstrap.catalog;
        let own = self.context.node_id();

        // A replica that is being restarted cannot be closed, but it fails to open.
        self.membership.set_suspended(true);
        for status in self.node.statuses().await.unwrap_or_default() {
            let _ = self.node.close_group(status.group).await;
        }

        // The write precedes the refusal, on which the program may exit.
        let is_only_voter = catalog.view().head.as_ref().is_some_and(|head| self.is_only_voter(head));
        if is_only_voter {
            self.store_witness(Some(witness), warnings).await;
        }

        let reason = format!(
            "node {own} runs on an old copy of its directories, because node {witness} has a newer history of the \
             cluster; mount the current volumes, or start the node empty under a new id and run `replace {own} NEW`"
        );
        self.bootstrap.conflicts.set_outdated(reason.clone());
        self.membership.note(Membership::Refused(reason));
    }
}
