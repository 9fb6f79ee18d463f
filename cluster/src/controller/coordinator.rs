//! Serves the polls of the other nodes while this node leads the catalog, and runs a cluster's periodic work.

use super::calls::{Changes, NodeNotes, Notes, PollReply, Presence};
use super::view::ClusterLink;
use crate::catalog::{CATALOG, Catalog, Manifest};
use crate::config::FRESH_FOR;
use crate::lock::lock;
use crate::settings::SharedSettings;
use futures_util::future::{join, join3};
use raftyard_node::{NodeId, ReadMode};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// A sweep over the sizes of all partitions takes at least this many policy intervals.
const SWEEP_WINDOWS_MIN: u32 = 16;

/// The last poll that this node has served for each node.
pub(super) type Contacts = BTreeMap<NodeId, Contact>;

pub(super) struct Contact {
    pub(super) at: Duration,
    /// The version of the catalog that the node had read.
    pub(super) version: u64,
    pub(super) cores: u16,
    pub(super) replicas_missing: usize,
    /// `None` if the node runs version 0.1.3.
    pub(super) presence: Option<Presence>,
}

impl Contact {
    /// Whether the node counts as alive, so that it may be given replicas. A node of another cluster rejects the catalog, and so never
    /// finishes reading it.
    fn counts_for(&self, manifest: Option<&Manifest>) -> bool {
        self.presence.as_ref().map_or(manifest.is_none(), |presence| {
            presence.has_read
                && presence
                    .identity
                    .is_none_or(|identity| manifest.is_some_and(|manifest| manifest.identity == identity))
                && manifest.is_none_or(|manifest| presence.promised.covers(manifest.versions))
        })
    }
}

impl ClusterLink {
    pub(super) async fn serve_poll(&self, sender: NodeId, contact: Contact) -> (PollReply, Option<Notes>) {
        let (router, now, version) = (&self.router, contact.at, contact.version);
        // Nodes delete replicas because of this reply, so it must never be older than an earlier one.
        if let Err(error) = router.node().group(CATALOG).read_barrier(ReadMode::Index).await {
            let known = router
                .local()
                .routes()
                .destination(CATALOG, [].into())
                .leader
                .filter(|leader| *leader != router.node_id());
            let leader = error.leader().or(known).and_then(|leader| Some((leader, self.addresses.get(leader)?)));
            return (PollReply::NotLeader(leader), None);
        }
        let Some(catalog) = &*router.local().catalog() else { return (PollReply::NotLeader(None), None) };
        let wants_notes = contact.presence.is_some() && self.has_greetings();
        let mut contacts = lock(&self.contacts);
        if contact.counts_for(catalog.manifest.as_ref()) || !self.has_greetings() {
            contacts.insert(sender, contact);
            lock(&self.newcomers).remove(&sender);
        } else if wants_notes {
            contacts.remove(&sender);
            lock(&self.newcomers).insert(sender, contact);
        } else {
            return (PollReply::NotLeader(None), None);
        }
        let recent = contacts.iter().filter(|(_, contact)| self.is_recent(contact, now));
        let alive: Vec<NodeId> = recent.clone().map(|(node, _)| *node).collect();
        let replicas_missing =
            recent.map(|(node, contact)| (*node, contact.replicas_missing)).filter(|(_, count)| *count > 0).collect();
        drop(contacts);
        let head = (catalog.head.version != version).then(|| catalog.head.clone());
        let notes = wants_notes.then(|| self.notes(catalog, &alive, head.is_some()));
        let (entries, version) = catalog.changes_after(version, self.message_bytes);
        (PollReply::Changes(Box::new(Changes { head, entries, version, alive, replicas_missing })), notes)
    }

    pub(super) fn is_recent(&self, contact: &Contact, now: Duration) -> bool {
        now.saturating_sub(contact.at) <= self.router.poll_interval() * FRESH_FOR
    }

    fn notes(&self, catalog: &Catalog, alive: &[NodeId], has_changed: bool) -> Notes {
        let Catalog { head, manifest, .. } = catalog;
        let supported = self.common_versions(head, |presence| presence.supported).unwrap_or_default();
        let absent = head.nodes.keys().filter(|node| !alive.contains(node));
        let problems = absent
            .filter_map(|node| {
                Some((*node, self.conflict_with(*node).or_else(|| self.explain_newcomer(*node, manifest.as_ref()))?))
            })
            .collect();
        let contacts = lock(&self.contacts);
        let describe = |node: &NodeId| {
            let Presence { release, supported, settings, .. } = contacts.get(node)?.presence.as_ref()?;
            let differing_settings = manifest.as_ref().map_or(0, |manifest| manifest.settings.differences(*settings));
            Some((
                *node,
                NodeNotes { release: release.clone(), application_version: supported.application, differing_settings },
            ))
        };
        Notes {
            manifest: manifest.as_ref().filter(|_| has_changed).cloned().map(Arc::new),
            promise: manifest.as_ref().map_or(supported, |manifest| manifest.versions.highest(supported)),
            nodes: alive.iter().filter_map(describe).collect(),
            lagging: contacts
                .iter()
                .filter(|(_, contact)| contact.version < catalog.last_listed)
                .map(|(node, _)| *node)
                .collect(),
            problems,
            verdicts: lock(&self.conclusions)
                .as_ref()
                .filter(|own| own.judgement.is_complete)
                .map(|own| own.judgement.verdicts.clone()),
        }
    }

    /// Returns why the polls of a node do not count.
    fn explain_newcomer(&self, node: NodeId, manifest: Option<&Manifest>) -> Option<String> {
        let router = &self.router;
        let newcomers = lock(&self.newcomers);

        // Each of its polls may wait for a timeout, and it also tries the other nodes.
        let is_recent = |contact: &&Contact| router.now() < contact.at + router.call_timeout() * 16;
        let presence = newcomers.get(&node).filter(is_recent)?.presence.as_ref()?;
        if manifest.is_some_and(|manifest| presence.supported.format < manifest.versions.format) {
            return Some(format!("its release {} is too old for this cluster; upgrade it", presence.release));
        }

        // A node that has restarted on a wrong address never receives the catalog.
        let address = self.addresses.get(node).filter(|_| router.reach().is_unreachable(node))?;
        Some(format!(
            "it polls, but the catalog's leader cannot connect to it at {address}; check its address and the network"
        ))
    }

    pub(super) async fn coordinate(&self) {
        let since_format_2 = async {
            if self.has_greetings() {
                let cleanup = join(self.expire_sessions(), self.close_abandoned_captures());
                let upkeep = join3(self.greet_absent_nodes(), self.resolve_names(), self.verify_in_background());
                join(upkeep, cleanup).await;
            }
        };
        join3(join(self.measure_load(), self.watch_health()), self.lead_catalog(), since_format_2).await;
    }

    /// A snapshot keeps the store from freeing old data, so it must not outlive a backup that has failed.
    async fn close_abandoned_captures(&self) {
        loop {
            self.router.sleep(self.router.request_timeout()).await;
            if !self.router.local().captures().is_empty() {
                let close = |local: &crate::local::Local| {
                    local.captures().close_abandoned();
                    Ok(())
                };
                let _ = self.router.unblock(close).await;
            }
        }
    }

    async fn measure_load(&self) {
        let environment = self.router.environment();
        loop {
            let start = environment.now();
            environment.sleep(self.config.policy_interval).await;
            let length = environment.now().saturating_sub(start).max(self.config.policy_interval);
            let SharedSettings { split_bytes, split_load, merge_after, .. } = self.settings();
            let mut activities = self.router.local().activities();
            activities.sweep(
                self.config
                    .policy_interval
                    .div_duration_f64(merge_after.max(self.config.policy_interval * SWEEP_WINDOWS_MIN)),
            );
            activities.end_window(length, (split_bytes / 16).max(1), (split_load / 16).max(1));
        }
    }
}
