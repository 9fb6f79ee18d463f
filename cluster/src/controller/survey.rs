//! Asks all nodes which groups they lead, and the catalog's leader what it is doing. Only a request for the status causes this work.

use super::calls::Message;
use super::integrity::list_quarantined;
use super::view::{ClusterLink, View, take_message};
use crate::codec::{decode, encode};
use crate::config::FRESH_FOR;
use crate::health::Diagnosis;
use crate::lock::lock;
use crate::quarantine::QuarantinedReplica;
use crate::scheduler::Overview;
use futures_util::future::{join_all, join3};
use raftyard_node::{GroupId, NodeId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;

/// The page and the metrics must get the status in time even if a node is really silent.
const VERDICTS_WAIT_MAX: Duration = Duration::from_secs(2);

/// The replies of all nodes.
#[derive(Debug, Default)]
pub(crate) struct Survey {
    /// Each group's leader, and the nodes whose replicas do not respond to it or need a snapshot.
    pub(crate) leaders: BTreeMap<GroupId, (NodeId, Vec<NodeId>)>,
    /// `None` if the catalog's leader has not replied, or has only just been elected.
    pub(crate) briefing: Option<Briefing>,
    pub(crate) quarantined: BTreeMap<(GroupId, NodeId), QuarantinedReplica>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Briefing {
    pub(crate) diagnoses: BTreeMap<NodeId, Diagnosis>,
    pub(crate) is_outage: bool,
    pub(crate) overview: Overview,
}

/// Some of the groups that a node leads, in ascending order, and whether more follow.
type Page = (Vec<(GroupId, Vec<NodeId>)>, bool);

impl ClusterLink {
    /// Waits until the nodes have had the time to poll a new leader of the catalog. They would be reported as silent before that.
    pub(crate) async fn wait_for_verdicts(&self) {
        let all_poll =
            |view: &View| view.head.iter().flat_map(|head| head.nodes.keys()).all(|id| view.alive.contains(id));
        let timeout = VERDICTS_WAIT_MAX.min(self.router.poll_interval() * FRESH_FOR);
        self.wait_for(timeout, |view| (view.is_judged || all_poll(view)).then_some(())).await;
    }

    /// Returns `None` while a node may run a release that does not know these calls.
    pub(crate) async fn survey(&self) -> Option<Survey> {
        self.router.local().manifest()?;
        let nodes = self.view().alive.clone();
        let led = join_all(nodes.clone().into_iter().map(|node| self.ask_for_led(node)));
        let (led, briefing, quarantined) = join3(led, self.ask_for_briefing(), self.ask_for_quarantined(&nodes)).await;

        let rows = nodes.iter().zip(led).flat_map(|(node, led)| led.into_iter().map(move |row| (*node, row)));
        let mut rows: Vec<_> = rows.collect();
        // A deposed leader may not know that yet, and has lost more of its followers than the new one.
        rows.sort_by_key(|(_, (_, behind))| std::cmp::Reverse(behind.len()));
        Some(Survey {
            leaders: rows.into_iter().map(|(node, (group, behind))| (group, (node, behind))).collect(),
            briefing,
            quarantined,
        })
    }

    /// A node speaks for its own replicas. The leaders speak only for the nodes that do not reply.
    async fn ask_for_quarantined(&self, nodes: &[NodeId]) -> BTreeMap<(GroupId, NodeId), QuarantinedReplica> {
        let ask = async |node: NodeId| Some((node, list_quarantined(&self.router, node, self.message_bytes).await?));
        let replies: BTreeMap<_, _> = join_all(nodes.iter().copied().map(ask)).await.into_iter().flatten().collect();

        let mut quarantined = BTreeMap::new();
        for (sender, rows) in &replies {
            let trusted = rows.iter().filter(|(_, row)| row.node == *sender || !replies.contains_key(&row.node));
            quarantined.extend(trusted.map(|(group, row)| ((*group, row.node), row.clone())));
        }
        quarantined
    }

    async fn ask_for_led(&self, node: NodeId) -> Vec<(GroupId, Vec<NodeId>)> {
        let mut rows: Vec<(GroupId, Vec<NodeId>)> = Vec::new();
        loop {
            let call = encode(&Message::Led { after: rows.last().map_or(GroupId(0), |(group, _)| *group) });
            let reply = self.router.call(self.router.call_timeout(), node, call).await;
            let (page, has_more): Page = reply.ok().and_then(|reply| decode(&reply).ok()).unwrap_or_default();
            rows.extend(page);
            if !has_more {
                return rows;
            }
        }
    }

    async fn ask_for_briefing(&self) -> Option<Briefing> {
        let leader = self.view().catalog_leader?;
        decode(&self.router.call(self.router.call_timeout(), leader, encode(&Message::Brief)).await.ok()?).ok()?
    }

    /// Returns `None` if the node cannot query its groups now.
    pub(super) async fn serve_led(&self, after: GroupId) -> Option<Page> {
        let unhealthy = self.router.node().unhealthy_groups().await.ok()?;
        let behind = unhealthy.into_iter().map(|status| {
            (status.group, status.peers.iter().filter(|peer| !peer.is_healthy()).map(|peer| peer.node).collect())
        });
        let mut behind: BTreeMap<GroupId, Vec<NodeId>> = behind.collect();
        let mut led = self.router.local().activities().led().into_iter().filter(|group| *group > after).peekable();
        let page = take_message(self.message_bytes, || {
            led.next().map(|group| (group, behind.remove(&group).unwrap_or_default()))
        });
        Some((page, led.peek().is_some()))
    }

    pub(super) fn serve_briefing(&self) -> Option<Briefing> {
        let (conclusions, mut overview) = (lock(&self.conclusions).clone()?, lock(&self.overview).clone()?);
        let mut operations = overview.operations.into_iter();
        overview.operations = take_message(self.message_bytes, || operations.next());
        let judgement = &conclusions.judgement;
        Some(Briefing { diagnoses: judgement.diagnoses.clone(), is_outage: judgement.is_outage, overview })
    }
}
