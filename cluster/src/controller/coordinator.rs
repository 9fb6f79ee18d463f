//! The work of the catalog's leader: serving polls, detecting dead nodes, and reviewing the placement.

use super::calls::{Changes, PollReply};
use super::planning::{Ages, plan};
use super::view::{ClusterLink, FRESH_FOR, take_message};
use crate::catalog::{CATALOG, Command, NodeChange, NodeRecord};
use crate::lock;
use futures_util::future::join;
use raftyard_node::{NodeId, ReadMode};
use std::collections::BTreeMap;
use std::time::Duration;

/// A review takes time in proportion to the number of partitions, so each partition adds this much to the pause between reviews.
const REVIEW_PAUSE_PER_PARTITION: Duration = Duration::from_millis(1);

/// The last poll that this node has served for each node.
pub(super) type Contacts = BTreeMap<NodeId, Contact>;

pub(super) struct Contact {
    at: Duration,
    cores: u16,
    replicas_missing: usize,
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

impl ClusterLink {
    pub(super) async fn serve_poll(
        &self,
        sender: NodeId,
        version: u64,
        cores: u16,
        replicas_missing: usize,
    ) -> PollReply {
        let (router, now) = (&self.router, self.router.environment.now());
        // Nodes delete replicas because of this reply, so it must never be older than an earlier one.
        if let Err(error) = router.node.group(CATALOG).read_barrier(ReadMode::Index).await {
            let known = router
                .local
                .routes()
                .destination(CATALOG, [].into())
                .leader
                .filter(|leader| *leader != router.local.own);
            return PollReply::NotLeader(
                error.leader().or(known).and_then(|leader| Some((leader, self.address_of(leader)?))),
            );
        }
        let mut contacts = lock(&self.contacts);
        contacts.insert(sender, Contact { at: now, cores, replicas_missing });
        let is_alive = |at: Duration| now.saturating_sub(at) <= router.config.poll_interval * FRESH_FOR;
        let recent = contacts.iter().filter(|(_, contact)| is_alive(contact.at));
        let alive = recent.clone().map(|(node, _)| *node).collect();
        let replicas_missing =
            recent.map(|(node, contact)| (*node, contact.replicas_missing)).filter(|(_, count)| *count > 0).collect();
        drop(contacts);
        let Some(catalog) = &*router.local.catalog() else { return PollReply::NotLeader(None) };
        let head = (catalog.head.version != version).then(|| catalog.head.clone());
        let (entries, version) = catalog.changes_after(version, self.message_bytes);
        PollReply::Changes(Box::new(Changes { head, entries, version, alive, replicas_missing }))
    }

    pub(super) async fn coordinate(&self) {
        join(self.measure_load(), self.lead_catalog()).await;
    }

    async fn measure_load(&self) {
        let environment = &self.router.environment;
        loop {
            let start = environment.now();
            environment.sleep(self.config.policy_interval).await;
            let length = environment.now().saturating_sub(start).max(self.config.policy_interval);
            self.router.local.activities().end_window(
                length,
                (self.config.split_bytes / 16).max(1),
                (self.config.split_load / 16).max(1),
            );
        }
    }

    async fn lead_catalog(&self) {
        let (environment, mut tenure) = (&self.router.environment, None);
        loop {
            environment.sleep(self.router.config.poll_interval).await;
            if self.router.local.activities().get(CATALOG).leads && self.is_current() {
                let tenure = tenure.get_or_insert_with(|| Tenure { since: environment.now(), ..Tenure::default() });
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
            let contacts = lock(&self.contacts);
            let has_changed = |node: &NodeRecord| {
                let heard = contacts.get(&node.spec.id).map(|contact| contact.at).filter(|at| *at >= tenure.since);
                let is_silent = now.saturating_sub(heard.unwrap_or(tenure.since)) > self.config.down_after;
                if node.is_down { heard.is_some() && !is_silent } else { is_silent }
            };
            let catalog = self.router.local.catalog();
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
        let (config, mut ages) = (self.config.clone(), std::mem::take(&mut tenure.ages));
        let planned = self.router.unblock(move |local| {
            let catalog = local.catalog().clone();
            Ok(catalog.map(|catalog| (plan(&catalog, &config, &cores, now, &mut ages), catalog.entries.len(), ages)))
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
