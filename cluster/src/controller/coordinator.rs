//! The work of the catalog's leader: serving polls, detecting dead nodes, and reviewing the placement.

use super::calls::{Changes, NodeNotes, Notes, PollReply, Presence};
use super::planning::{Ages, plan};
use super::view::{ClusterLink, take_message};
use crate::catalog::{CATALOG, Catalog, Charter, Command, NodeChange, NodeRecord};
use crate::config::FRESH_FOR;
use crate::lock::lock;
use crate::settings::SharedSettings;
use futures_util::future::{join, join3};
use raftyard_node::{NodeId, ReadMode};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// A review takes time in proportion to the number of partitions, so each partition adds this much to the pause between reviews.
const REVIEW_PAUSE_PER_PARTITION: Duration = Duration::from_millis(1);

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

/// The state of one period of leadership.
#[derive(Default)]
struct Tenure {
    since: Duration,
    ages: Ages,
    /// The catalog's version at the last review, unless that review has left work for later.
    reviewed_version: Option<u64>,
    next_review: Duration,
}

impl Contact {
    /// Whether the node counts as alive, so that it may be given replicas. A node of another cluster rejects the catalog, and so never
    /// finishes reading it.
    fn counts_for(&self, charter: Option<&Charter>) -> bool {
        self.presence.as_ref().map_or(charter.is_none(), |presence| {
            presence.has_read
                && presence.identity.is_none_or(|identity| charter.is_some_and(|charter| charter.identity == identity))
                && charter.is_none_or(|charter| presence.promised.covers(charter.versions))
        })
    }
}

impl ClusterLink {
    pub(super) async fn serve_poll(&self, sender: NodeId, contact: Contact) -> (PollReply, Option<Notes>) {
        let (router, now, version) = (&self.router, contact.at, contact.version);
        // Nodes delete replicas because of this reply, so it must never be older than an earlier one.
        if let Err(error) = router.node.group(CATALOG).read_barrier(ReadMode::Index).await {
            let known = router
                .local
                .routes()
                .destination(CATALOG, [].into())
                .leader
                .filter(|leader| *leader != router.local.own);
            let leader = error.leader().or(known).and_then(|leader| Some((leader, self.addresses.get(leader)?)));
            return (PollReply::NotLeader(leader), None);
        }
        let Some(catalog) = &*router.local.catalog() else { return (PollReply::NotLeader(None), None) };
        let wants_notes = contact.presence.is_some() && self.has_greetings();
        let mut contacts = lock(&self.contacts);
        if contact.counts_for(catalog.charter.as_ref()) || !self.has_greetings() {
            contacts.insert(sender, contact);
        } else if wants_notes {
            contacts.remove(&sender);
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
        now.saturating_sub(contact.at) <= self.router.config.poll_interval * FRESH_FOR
    }

    fn notes(&self, catalog: &Catalog, alive: &[NodeId], has_changed: bool) -> Notes {
        let Catalog { head, charter, .. } = catalog;
        let supported = self.common_versions(head, |presence| presence.supported).unwrap_or_default();
        let absent = head.nodes.keys().filter(|node| !alive.contains(node));
        let problems = absent.filter_map(|node| Some((*node, self.conflict_with(*node)?))).collect();
        let contacts = lock(&self.contacts);
        let describe = |node: &NodeId| {
            let Presence { release, supported, settings, .. } = contacts.get(node)?.presence.as_ref()?;
            let differing_settings = charter.as_ref().map_or(0, |charter| charter.settings.differences(*settings));
            Some((
                *node,
                NodeNotes { release: release.clone(), application_version: supported.application, differing_settings },
            ))
        };
        Notes {
            charter: charter.as_ref().filter(|_| has_changed).cloned().map(Arc::new),
            promise: charter.as_ref().map_or(supported, |charter| charter.versions.highest(supported)),
            nodes: alive.iter().filter_map(describe).collect(),
            lagging: contacts
                .iter()
                .filter(|(_, contact)| contact.version < catalog.last_listed)
                .map(|(node, _)| *node)
                .collect(),
            problems,
        }
    }

    pub(super) async fn coordinate(&self) {
        let since_format_2 = async {
            if self.has_greetings() {
                let cleanup = join(self.expire_sessions(), self.close_abandoned_exports());
                join3(self.greet_absent_nodes(), self.verify_in_background(), cleanup).await;
            }
        };
        join3(self.measure_load(), self.lead_catalog(), since_format_2).await;
    }

    /// A snapshot keeps the store from freeing old data, so it must not outlive a backup that has failed.
    async fn close_abandoned_exports(&self) {
        loop {
            self.router.environment.sleep(self.router.config.request_timeout).await;
            if !self.router.local.exports.is_empty() {
                let close = |local: &crate::local::Local| {
                    local.exports.close_abandoned();
                    Ok(())
                };
                let _ = self.router.unblock(close).await;
            }
        }
    }

    async fn measure_load(&self) {
        let environment = &self.router.environment;
        loop {
            let start = environment.now();
            environment.sleep(self.config.policy_interval).await;
            let length = environment.now().saturating_sub(start).max(self.config.policy_interval);
            let SharedSettings { split_bytes, split_load, .. } = self.settings();
            self.router.local.activities().end_window(length, (split_bytes / 16).max(1), (split_load / 16).max(1));
        }
    }

    async fn lead_catalog(&self) {
        let (environment, mut tenure) = (&self.router.environment, None);
        loop {
            environment.sleep(self.router.config.poll_interval).await;
            if self.router.local.activities().get(CATALOG).leads && self.is_current() {
                let tenure = tenure.get_or_insert_with(|| Tenure { since: environment.now(), ..Tenure::default() });
                if let Some(command) = self.next_amendment().filter(|_| self.has_greetings()) {
                    self.submit(command).await;
                }
                self.detect_failures(tenure).await;
                self.review(tenure).await;
            } else {
                tenure = None;
            }
        }
    }

    async fn detect_failures(&self, tenure: &Tenure) {
        let now = self.router.environment.now();
        let changes: Vec<(NodeId, bool)> = {
            // Another node with a shorter poll interval may have chosen the setting.
            let down_after = self.settings().down_after.max(self.router.config.poll_interval * FRESH_FOR);
            let (catalog, contacts) = (self.router.local.catalog(), lock(&self.contacts));
            let has_changed = |node: &NodeRecord| {
                let heard = contacts.get(&node.spec.id).map(|contact| contact.at).filter(|at| *at >= tenure.since);
                let is_silent = now.saturating_sub(heard.unwrap_or(tenure.since)) > down_after;
                if node.is_down { heard.is_some() && !is_silent } else { is_silent }
            };
            let nodes = catalog.iter().flat_map(|catalog| catalog.head.nodes.values());
            nodes.filter(|node| has_changed(node)).map(|node| (node.spec.id, !node.is_down)).collect()
        };
        for (node, is_down) in changes {
            if is_down {
                tracing::warn!(%node, "the node has been silent for down_after; replacing its replicas");
            } else {
                tracing::info!(%node, "the node is back");
            }
            self.submit(Command::Node(NodeChange::SetDown(node, is_down))).await;
        }
    }

    /// Reviews the catalog at once if the nodes have changed, and otherwise at intervals while it keeps changing.
    async fn review(&self, tenure: &mut Tenure) {
        let now = self.router.environment.now();
        let Some(head) = self.router.local.catalog().as_ref().map(|catalog| catalog.head.clone()) else { return };
        if head.unreviewed.is_none() && (tenure.reviewed_version == Some(head.version) || now < tenure.next_review) {
            return;
        }
        let cores = lock(&self.contacts).iter().map(|(node, contact)| (*node, contact.cores)).collect();
        let (settings, mut ages) = (self.settings(), std::mem::take(&mut tenure.ages));
        let planned = self.router.unblock(move |local| {
            let catalog = local.catalog().clone();
            Ok(catalog.map(|catalog| (plan(&catalog, &settings, &cores, now, &mut ages), catalog.entries.len(), ages)))
        });
        let Ok(Some((plan, partitions, ages))) = planned.await else { return };
        let (mut assignments, mut is_finished) = (plan.assignments.into_iter(), true);
        loop {
            let batch = take_message(self.message_bytes, || assignments.next());
            if batch.is_empty() {
                break;
            }
            is_finished &= self.submit(Command::Assign(batch)).await;
        }
        let reviewed = head.unreviewed.filter(|_| is_finished).map(Command::Reviewed);
        for command in reviewed.into_iter().chain(plan.commands) {
            is_finished &= self.submit(command).await;
        }
        let pause = self.config.policy_interval + REVIEW_PAUSE_PER_PARTITION * partitions as u32;
        (tenure.ages, tenure.next_review) = (ages, now + pause);
        tenure.reviewed_version = (is_finished && !plan.has_waiting_merges).then_some(head.version);
    }

    async fn submit(&self, command: Command) -> bool {
        self.command(&command, self.router.config.poll_interval).await.is_ok()
    }
}
