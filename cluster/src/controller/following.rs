//! Polls the catalog, and passes its changes on to the rest of the node.

use super::calls::{Changes, Message, Notes, PollReply};
use super::greeting::different_clusters;
use super::view::ClusterLink;
use crate::catalog::{CATALOG, Entry, Head};
use crate::codec::{decode_extended, encode_extended};
use crate::lock::lock;
use crate::router::Membership;
use crate::vitals::Verdicts;
use raftyard_node::{GroupId, NodeId};
use raftyard_raft::planted::{Bug, planted};
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

impl ClusterLink {
    /// Polls the catalog's leader for changes, until this node has seen its own removal.
    pub(super) async fn follow_catalog(&self) {
        self.enter().await;
        let node = self.router.node();
        let local = self.router.local();
        let environment = self.router.environment();
        let config = self.router.config();
        let (mut leader, mut turn, mut applied, mut departing) = (None, 0, None, BTreeSet::new());
        let unstored = Arc::new(Mutex::new(None));
        loop {
            let (nodes, version, sent_at) = (self.catalog_nodes(), self.view().version, environment.now());
            let target = leader.take().unwrap_or(nodes[turn % nodes.len()]);
            // An older version makes this cluster's catalog send its head, which confirms the node.
            let version = if self.router.is_confirmed(target) { version } else { version.saturating_sub(1) };
            let replicas_missing = self.view().missing.len();
            let poll =
                encode_extended(&Message::Poll { version, cores: node.cores(), replicas_missing }, self.presence());
            let reply = self.router.call(self.router.call_timeout(), target, poll).await;
            let mut pause = config.poll_interval;
            match reply.ok().and_then(|reply| decode_extended::<_, Notes>(&reply).ok()) {
                Some((PollReply::Changes(changes), notes)) if self.is_foreign(target, &changes, notes.as_ref()) => {
                    let theirs = notes.and_then(|notes| notes.manifest).map(|manifest| manifest.identity);
                    self.warn_once(&different_clusters(local.node_id(), local.identity(), target, theirs));
                    turn += 1;
                }
                Some((PollReply::Changes(changes), notes)) => {
                    leader = Some(target);
                    self.router.confirm(changes.alive.iter().copied().chain(leader));
                    local.routes().set_leader(CATALOG, leader);
                    if notes.as_ref().is_none_or(|notes| notes.nodes.len() < changes.alive.len()) {
                        // A node runs the previous release, so no manifest is coming.
                        self.router.stop_expecting_manifest();
                    }
                    self.view().has_scheduler = notes.is_some();
                    // A leader of the previous release would never withdraw the verdicts of its predecessor.
                    let notes = notes.unwrap_or(Notes { verdicts: Some(Verdicts::default()), ..Notes::default() });
                    let has_news = self.keep_metadata(&notes).await || self.view().complete_at.is_none();
                    if let Some(head) =
                        changes.head.as_ref().filter(|head| self.apply_head(head, &mut applied, &mut departing))
                    {
                        *lock(&unstored) = Some(head.clone());
                    }
                    self.store_head(&unstored).await;
                    self.doubt_nodes(&changes.alive, &notes);
                    self.view().catalog_leader = leader;
                    self.retire_silent_nodes(&mut departing, &changes.alive);
                    if !self.apply_changes(*changes, notes, sent_at) {
                        continue;
                    }
                    if self.router.membership() == Membership::Removed {
                        return tracing::warn!(
                            "{}",
                            self.router.permanent_failure().map(|problem| problem.details).unwrap_or_default()
                        );
                    } else if has_news {
                        self.router.request_refresh();
                    }
                }
                Some((PollReply::NotLeader(known), _)) => {
                    // The sender may follow another cluster's catalog, whose leader has the id of one of this cluster's nodes.
                    let is_new = |(id, _): &(NodeId, _)| self.view().head.as_ref().is_none_or(|head| !head.knows(*id));
                    self.addresses.extend(known.filter(is_new));
                    (leader, turn, pause) = (known.map(|(leader, _)| leader), turn + 1, pause / 4);
                }
                None => (turn, pause) = (turn + 1, pause / 2),
            }
            self.router.note_membership(if self.is_current() { Membership::Member } else { Membership::OutOfContact });
            self.router.pause_between_polls(pause).await;
        }
    }

    /// Whether the changes come from another cluster. That cluster has other groups with the same ids, so its catalog could make this
    /// node delete its data, and this node's reports could make its nodes delete theirs.
    fn is_foreign(&self, sender: NodeId, changes: &Changes, notes: Option<&Notes>) -> bool {
        let manifest = notes.and_then(|notes| notes.manifest.as_ref());
        match self.router.local().identity() {
            _ if planted(Bug::ForeignStoreAccepted) => false,
            // The manifest is sent together with the head.
            Some(own) if changes.head.is_some() => manifest.is_none_or(|manifest| manifest.identity != own),
            _ if changes.head.is_none() && !self.router.is_confirmed(sender) => true,
            _ if changes.head.as_ref().is_some_and(|head| !self.is_expected(head)) => true,
            _ => !self.view().can_follow(sender, changes.head.as_ref()),
        }
    }

    /// Whether a catalog can be the first one that this node accepts. One node in the settings may have a foreign store, so the catalog
    /// must know this node, or most of the other nodes in the settings.
    fn is_expected(&self, head: &Head) -> bool {
        let own = self.router.node_id();
        let others = self.config.initial_nodes.iter().map(|node| node.id).filter(|node| *node != own);
        let (known, unknown): (Vec<NodeId>, Vec<NodeId>) = others.partition(|node| head.knows(*node));
        self.view().head.is_some() || head.knows(own) || unknown.is_empty() || known.len() > unknown.len()
    }

    /// Bans the removed nodes that no longer poll. An earlier ban would keep a node from learning that it was removed.
    fn retire_silent_nodes(&self, departing: &mut BTreeSet<NodeId>, alive: &[NodeId]) {
        while let Some(node) = departing.iter().copied().find(|node| !alive.contains(node)) {
            departing.remove(&node);
            self.addresses.remove(node);
            self.router.node().retire_node(node);
        }
    }

    /// Warns if the other nodes have another address than `listen` for this node. A new node learns that address from the catalog.
    pub(crate) fn expect_address(&self, listen: SocketAddr) {
        *lock(&self.unchecked_listen) = Some(listen);
        self.check_address();
    }

    /// A difference is not an error, because address translation may forward one address to the other.
    fn check_address(&self) {
        let node = self.router.node_id();
        if let Some(listed) = self.addresses.get(node)
            && let Some(listen) = lock(&self.unchecked_listen).take()
            && !is_same_address(listen, listed)
        {
            tracing::warn!(
                "node {node} listens on {listen}, but the other nodes connect to it at {listed}. Unless that address is \
                 forwarded, restart the node on {listed}. To change the address, call set_node_address"
            );
        }
    }

    /// The nodes that may know the catalog's leader, its members first.
    fn catalog_nodes(&self) -> Arc<[NodeId]> {
        let view = self.view();
        let members = view.head.as_ref().map(|head| head.members.nodes()).unwrap_or_default();
        let others = self.addresses.nodes().into_iter().filter(|node| !members.contains(node));
        members.iter().copied().chain(others).collect()
    }

    /// Passes changes of the nodes to this node's transport, and returns whether there were any. `departing` has the removed nodes
    /// that are not banned yet.
    fn apply_head(&self, head: &Head, applied: &mut Option<Head>, departing: &mut BTreeSet<NodeId>) -> bool {
        if applied
            .as_ref()
            .is_some_and(|old| (&old.nodes, &old.members, &old.wanted) == (&head.nodes, &head.members, &head.wanted))
        {
            return false;
        }
        let node = self.router.node();
        let is_new = |id: &&NodeId| applied.as_ref().is_none_or(|old| !old.removed.contains(id));
        departing.extend(head.removed.iter().filter(is_new).filter(|id| **id != node.id()));
        let listed = head.nodes.values().map(|node| (node.spec.id, node.spec.address));
        let addresses = departing.iter().filter_map(|id| Some((*id, self.addresses.get(*id)?))).chain(listed).collect();
        self.addresses.set_members(addresses);
        self.check_address();
        if head.removed.contains(&node.id()) {
            self.router.end_membership(Membership::Removed);
        }
        self.router.reach().set_peers(head.nodes.keys().copied().filter(|id| *id != node.id()).collect());
        *applied = Some(head.clone());
        true
    }

    /// Stores the addresses of the nodes for the next start. A write that fails is repeated after the next poll.
    async fn store_head(&self, unstored: &Arc<Mutex<Option<Head>>>) {
        let Some(head) = lock(unstored).clone() else { return };
        let unstored = Arc::clone(unstored);
        let store = move |local: &crate::local::Local| {
            local.write_durably(|transaction| {
                transaction.store_seen_head(&head);
                Ok(())
            })?;
            lock(&unstored).take_if(|newest| *newest == head);
            Ok(())
        };
        if let Some(Err(error)) = self.store_durably(store).await {
            tracing::debug!(%error, "cannot store the addresses of the nodes");
        }
    }

    /// Checks the nodes that other nodes cannot reach, and those that have just stopped polling.
    fn doubt_nodes(&self, alive: &[NodeId], notes: &Notes) {
        let suspected = notes.verdicts.iter().flat_map(|verdicts| &verdicts.suspected);
        let view = self.view();
        self.router.reach().doubt(suspected.chain(view.alive.iter().filter(|node| !alive.contains(node))).copied());
    }

    /// Returns whether the copy is complete.
    fn apply_changes(&self, changes: Changes, mut notes: Notes, sent_at: Duration) -> bool {
        let Changes { head, entries, version, alive, replicas_missing } = changes;
        let (local, mut view, mut affected) = (self.router.local(), self.view(), BTreeSet::new());
        let is_complete = head.as_ref().is_none_or(|head| head.version <= version);
        if let Some(head) = head {
            if view.head.as_ref().is_none_or(|old| (&old.members, &old.wanted) != (&head.members, &head.wanted)) {
                affected.insert(CATALOG);
            }
            view.head = Some(head);
        }
        for entry in entries {
            local.routes().learn(&entry.descriptor, &entry.members);
            // A group that is stored here may have been merged away, although this copy has never listed it.
            affected.extend(local.table().overlapping(&entry.descriptor.range));
            let is_relevant = |entry: &Entry| entry.members.configuration.member_on(local.node_id()).is_some();
            let group = entry.descriptor.group;
            affected.extend((is_relevant(&entry) || local.activities().is_known(group)).then_some(group));
            let replaced = view.entries.insert(entry).into_iter().flatten().map(|old| old.descriptor.group);
            affected.extend(replaced.filter(|old| local.activities().is_known(*old)));
        }
        view.is_judged = notes.verdicts.is_some();
        notes.verdicts.take().into_iter().for_each(|verdicts| view.verdicts = verdicts);
        (view.version, view.alive, view.replicas_missing, view.notes) = (version, alive, replicas_missing, notes);
        if is_complete && view.complete_at.replace(sent_at).is_none() {
            // The visits before the first complete poll have seen no placement.
            let listed =
                view.entries.values().filter(|entry| entry.members.configuration.member_on(local.node_id()).is_some());
            affected.extend(listed.map(|entry| entry.descriptor.group).chain([CATALOG]));
            affected.extend(local.activities().groups());
        }
        // The next poll must count these replicas, even if they have not been visited by then.
        let is_new_voter = |group: &&GroupId| {
            let members = view.entries.get(**group).map(|entry| &entry.members.configuration);
            members.is_some_and(|members| members.voters().any(|voter| voter.node == local.node_id()))
                && !local.activities().get(**group).has_data
        };
        let absent: Vec<GroupId> = affected.iter().filter(is_new_voter).copied().collect();
        view.missing.extend(absent);
        drop(view);
        affected.into_iter().for_each(|group| local.activities().wake(group));
        is_complete
    }
}

/// Whether a connection to `listed` reaches `listen` without address translation.
pub(super) fn is_same_address(listen: SocketAddr, listed: SocketAddr) -> bool {
    listen.port() == listed.port() && (listen.ip() == listed.ip() || listen.ip().is_unspecified())
}
