//! Polls the catalog's leader, and passes its changes on to the rest of the node. Every node does this, including the
//! leader itself and the nodes without a replica of the catalog. A poll is also the node's heartbeat.

mod peers;
mod polling;
mod writer;

pub(super) use writer::MetadataWriter;

use super::client::CatalogClient;
use super::conflicts::different_clusters;
use super::faults::ReplicaFaults;
use super::messages::{Changes, Message, Notes, PollReply, Presence};
use super::warnings::Warnings;
use super::watchdog::Watchdog;
use crate::addresses::Addresses;
use crate::addresses::names::{format_names, parse_names};
use crate::catalog::{CATALOG, Head, Manifest};
use crate::codec::encode;
use crate::context::NodeContext;
use crate::local::LocalGroups;
use crate::router::{Membership, MembershipTracker, Network, NodeViews};
use crate::settings::SharedSettings;
use bytes::Bytes;
use peers::Peers;
use polling::{LeaderSearch, Outcome, OwnCluster, Sender};
use raftyard_node::{Node, NodeId};
use std::sync::Arc;
use std::time::Duration;

pub(super) struct CatalogFollower {
    context: NodeContext,
    node: Arc<Node>,
    network: Arc<Network>,
    membership: Arc<MembershipTracker>,
    local: LocalGroups,
    catalog: Arc<CatalogClient>,
    addresses: Arc<Addresses>,
    faults: Arc<ReplicaFaults>,
    warnings: Arc<Warnings>,
    writer: Arc<MetadataWriter>,
    initial_nodes: Vec<NodeId>,
    peers: Peers,
    /// The settings that this node has warned about.
    differing_settings: u32,
}

impl CatalogFollower {
    pub(super) fn new(
        views: &NodeViews,
        catalog: &Arc<CatalogClient>,
        addresses: &Arc<Addresses>,
        faults: &Arc<ReplicaFaults>,
        warnings: &Arc<Warnings>,
        writer: &Arc<MetadataWriter>,
        initial_nodes: Vec<NodeId>,
    ) -> CatalogFollower {
        CatalogFollower {
            context: views.context.clone(),
            node: Arc::clone(&views.node),
            network: Arc::clone(&views.network),
            membership: Arc::clone(&views.membership),
            local: views.local.clone(),
            catalog: Arc::clone(catalog),
            addresses: Arc::clone(addresses),
            faults: Arc::clone(faults),
            warnings: Arc::clone(warnings),
            writer: Arc::clone(writer),
            initial_nodes,
            peers: Peers::default(),
            differing_settings: 0,
        }
    }

    /// Polls until this node has seen its own removal.
    pub(super) async fn run(&mut self, watchdog: &Watchdog) {
        let catalog = Arc::clone(&self.catalog);
        let mut search = LeaderSearch::default();

        loop {
            let target = search.next_target(catalog.view().head.as_ref(), self.addresses.nodes());
            let outcome = self.poll(target, watchdog).await;
            if matches!(outcome, Outcome::Complete(_)) && self.membership.state() == Membership::Removed {
                break;
            }

            if let Some(pause) = search.handle_outcome(outcome, self.context.poll_interval()) {
                self.membership.note(if catalog.is_current() { Membership::Member } else { Membership::OutOfContact });
                self.membership.pause_between_polls(pause).await;
            }
        }

        tracing::warn!("{}", self.membership.permanent_failure().map(|problem| problem.details).unwrap_or_default());
    }

    async fn poll(&mut self, target: NodeId, watchdog: &Watchdog) -> Outcome {
        let sent_at = self.context.now();
        let poll = self.encode_poll(target, watchdog);
        let reply = self.network.call(self.context.call_timeout(), target, poll).await;

        match reply.ok().and_then(|reply| PollReply::decode(&reply)) {
            Some((PollReply::Changes(changes), Some(notes))) => match self.check_sender(target, &changes, &notes) {
                Ok(()) => self.handle_changes(target, *changes, notes, sent_at).await,
                Err(conflict) => {
                    self.warnings.log(&conflict);
                    Outcome::Foreign
                }
            },
            Some((PollReply::NotLeader(hint), _)) => {
                // The sender may follow another cluster's catalog, whose leader has the id of a node of this cluster.
                let unknown = hint.filter(|(leader, _)| !self.catalog.view().knows(*leader));
                self.addresses.extend(unknown);
                Outcome::NotLeader(hint.map(|(leader, _)| leader))
            }
            Some((PollReply::Changes(_), None)) | None => Outcome::NoReply(target),
        }
    }

    fn encode_poll(&self, target: NodeId, watchdog: &Watchdog) -> Bytes {
        let supported = self.catalog.supported();
        let has_read = self.catalog.view().complete_at.is_some();

        // An older version makes this cluster's catalog send its head, which confirms the node.
        let version = self.catalog.view().version;
        let version = if self.network.is_confirmed(target) { version } else { version.saturating_sub(1) };

        let poll = Message::Poll { version, cores: self.node.cores(), replicas_missing: self.faults.missing_count() };
        let presence = Presence {
            identity: self.membership.identity(),
            release: env!("CARGO_PKG_VERSION").to_owned(),
            supported,
            promised: self.writer.promised(),
            settings: self.catalog.configured(),
            has_read,
            vitals: watchdog.vitals(),
        };

        encode(&(poll, presence.with_extensions()))
    }

    /// Checks that the changes come from this node's cluster, and not from an old copy of it.
    fn check_sender(&self, node: NodeId, changes: &Changes, notes: &Notes) -> Result<(), String> {
        let ours = self.membership.identity();
        let theirs = notes.manifest.as_ref().map(|manifest| manifest.identity);
        let is_confirmed = self.network.is_confirmed(node);
        let sender = Sender { node, is_confirmed, head: changes.head.as_ref(), identity: theirs };

        let view = self.catalog.view();
        let own = OwnCluster {
            node: self.context.node_id(),
            identity: ours,
            initial_nodes: &self.initial_nodes,
            view: &view,
        };
        if own.is_foreign(&sender) {
            return Err(different_clusters(own.node, ours, &format!("node {node}"), theirs));
        }
        if own.is_ahead_of(&sender) {
            return Err(format!(
                "node {node} leads an older catalog than node {} has seen, so it runs on an old copy of its \
                 directories; mount its current volumes, or replace it",
                own.node
            ));
        }
        Ok(())
    }

    async fn handle_changes(&mut self, leader: NodeId, changes: Changes, notes: Notes, sent_at: Duration) -> Outcome {
        let catalog = Arc::clone(&self.catalog);

        self.network.confirm(changes.alive.iter().copied().chain([leader]));
        self.local.routes().set_leader(CATALOG, Some(leader));

        let is_first_manifest = notes.manifest.is_some() && catalog.manifest().is_none();
        let is_first_read = catalog.view().complete_at.is_none();
        self.follow_versions(&notes);
        self.follow_nodes(&changes, &notes);
        if is_first_manifest {
            self.writer.wait_for_identity().await;
        }

        // The next poll must count the absent replicas, even if they have not been visited by then.
        let update = catalog.handle_changes(leader, changes, notes, sent_at);
        for group in update.absent {
            self.faults.set_missing(group, true);
        }
        for group in update.affected {
            self.local.activities().wake(group);
        }
        if !update.is_complete {
            return Outcome::Partial(leader);
        }

        // The leader waits for this fact before it counts this node as alive.
        if is_first_read && self.membership.state() != Membership::Removed {
            self.membership.request_refresh();
        }
        Outcome::Complete(leader)
    }

    /// Adopts the manifest, and starts to store it together with the requested promise.
    fn follow_versions(&mut self, notes: &Notes) {
        if let Some(manifest) = &notes.manifest {
            self.warn_of_ignored_settings(manifest.settings);
            self.adopt_manifest(Arc::clone(manifest));
        }

        self.writer.start_writes(notes.promise);
    }

    fn warn_of_ignored_settings(&mut self, settings: SharedSettings) {
        let differences = settings.differences(self.catalog.configured());
        let previous = std::mem::replace(&mut self.differing_settings, differences);

        if differences != previous && differences != 0 {
            let names = SharedSettings::names(differences).join(", ");
            tracing::warn!(
                ?settings,
                "this node ignores its own values of {names}, because the cluster has other values; run \
                 `set NAME VALUE`, or restart all nodes with the new values"
            );
        }
    }

    fn adopt_manifest(&self, manifest: Arc<Manifest>) {
        let has_differing_changed = self.catalog.manifest().is_some_and(|known| known.differing != manifest.differing);
        let has_new_settings = manifest.settings != self.catalog.settings();
        let has_restore_ended = self.catalog.is_restoring() && !manifest.is_restoring();
        self.membership.set_manifest(manifest);

        if has_new_settings || has_restore_ended {
            self.local.activities().note_new_limits();
        }
        if has_new_settings || has_restore_ended || has_differing_changed {
            self.local.activities().wake_leaders();
        }
    }

    /// Passes the changes of the nodes to the transport and to the store.
    fn follow_nodes(&mut self, changes: &Changes, notes: &Notes) {
        if let Some(head) = &changes.head
            && self.peers.handle_head(self.context.node_id(), head)
        {
            self.update_transport(head);
            self.writer.queue_head(head.clone(), format_names(&self.addresses.stored_names()));
        }
        if let Some(manifest) = &notes.manifest {
            self.addresses.set_names(&parse_names(&manifest.controls.names));
        }

        self.doubt_nodes(&changes.alive, notes);
        for node in self.peers.take_banned(&changes.alive) {
            self.addresses.remove(node);
            drop(self.node.begin_retire_node(node));
        }
    }

    fn update_transport(&self, head: &Head) {
        let own = self.context.node_id();

        let removed = self.peers.departing().filter_map(|node| Some((node, self.addresses.host_port(node)?)));
        self.addresses.note_removed(removed.collect());
        self.membership.set_listed(head.knows(own));

        let departing = self.peers.departing().filter_map(|node| Some((node, self.addresses.get(node)?)));
        self.addresses.set_members(departing.chain(head.addresses()).collect());
        self.addresses.check_listen(own);

        if head.removed.contains(&own) {
            self.membership.end(Membership::Removed);
        }
        self.network.reach().set_peers(head.nodes.keys().copied().filter(|node| *node != own).collect());
    }

    /// Checks the nodes that other nodes cannot reach, and those that have just stopped polling.
    fn doubt_nodes(&self, alive: &[NodeId], notes: &Notes) {
        let view = self.catalog.view();
        let suspected = notes.verdicts.iter().flat_map(|verdicts| &verdicts.suspected);
        let silent = view.alive.iter().filter(|node| !alive.contains(node));

        self.network.reach().doubt(suspected.chain(silent).copied());
    }
}
