//! Asks all nodes which groups they lead, and the catalog's leader what it is doing. Only a request for the status
//! causes this work.

mod last_known;
mod leaders;
mod node_report;

pub(crate) use last_known::survey_without_catalog;
pub(super) use leaders::groups_led_by;
pub(super) use node_report::NodeReporter;

use super::client::CatalogClient;
use super::history::BackupEvent;
use super::integrity::list_doubts;
use super::messages::{Briefing, Message, take_message};
use super::view::View;
use crate::catalog::{Head, Versions};
use crate::codec::{Tagged, decode, encode};
use crate::config::FRESH_FOR;
use crate::context::NodeContext;
use crate::controller::lag::LagSample;
use crate::erased::concurrent::join_all;
use crate::erased::{OrderBy, OrderedMap};
use crate::error::RequestError;
use crate::job_status::JobStatus;
use crate::local::LocalGroups;
use crate::quarantine::{Observation, QuarantinedReplica};
use crate::router::Network;
use crate::vitals::{NodeCondition, Space};
use bytes::Bytes;
use futures_util::future::join3;
use raftyard_node::{GroupId, Node, NodeId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::time::Duration;

/// The page and the metrics must get the status in time even if a node is really silent.
const VERDICTS_WAIT_MAX: Duration = Duration::from_secs(2);
/// Maximum number of surveys for one status, so that nodes that come and go cannot delay it indefinitely.
const SURVEYS_MAX: u32 = 3;
/// A voter is caught up if it gets and applies the committed entries within this many poll intervals.
const CAUGHT_UP_WITHIN: u32 = 2;
/// The number of checks in that time. Each check waits as long as all earlier ones together.
const LAG_CHECKS: u32 = 6;

/// What the nodes have observed about their replicas of each partition.
type Observations = OrderedMap<GroupId, Vec<(NodeId, Observation)>>;

/// The replies of all nodes.
#[derive(Debug, Default)]
pub(crate) struct Survey {
    /// Each group's leader, and the nodes whose replicas do not respond to it or need a snapshot.
    pub(crate) leaders: OrderedMap<GroupId, (NodeId, Vec<NodeId>)>,
    /// `None` if the catalog's leader has not replied, or has only just been elected.
    pub(crate) briefing: Option<Briefing>,
    pub(crate) quarantined: OrderedMap<(GroupId, NodeId), QuarantinedReplica>,
    pub(crate) observations: Observations,
    /// The partitions that are too large, and whose leaders find no key at which to split them.
    pub(crate) unsplittable: BTreeSet<GroupId>,
    pub(crate) full: BTreeSet<GroupId>,
    pub(crate) lagging: LaggingVoters,
    /// The requests per second of the groups that are not idle, by their leader.
    pub(crate) loads: OrderedMap<(GroupId, NodeId), u64>,
    pub(crate) reports: OrderedMap<NodeId, NodeReport>,
}

/// What a node reports about itself. The order of the fields is part of the wire format, so new fields belong
/// in [`ReportFields`].
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct NodeReport {
    pub(crate) release: String,
    pub(crate) supported: Versions,
    pub(crate) io_driver: Option<String>,
    pub(crate) storage: NodeCondition,
    pub(crate) space: Option<Space>,
    /// The label of each cause with which requests have recently failed, and their number.
    pub(crate) failures: Vec<(String, u64)>,
    /// The bytes that have arrived of each incoming snapshot.
    pub(crate) receiving: OrderedMap<GroupId, u64>,
    /// The learners that have their data.
    pub(crate) installed: Vec<GroupId>,
    pub(crate) jobs: Vec<JobStatus>,
    /// They travel at the end of the [`Extension`].
    #[serde(skip)]
    pub(crate) fields: ReportFields,
}

/// The tagged fields of a [`NodeReport`]. A field has its default value if the sender's release lacks the field.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct ReportFields {
    pub(crate) backups: Vec<BackupEvent>,
    /// The full partitions among the groups of a [`Page`]. Unlike the other fields, it is set on every page.
    full: Vec<GroupId>,
}

/// The voters that run, but are behind in their logs or in applying them.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct LaggingVoters {
    replicas: BTreeSet<(GroupId, NodeId)>,
    /// Any voter on these nodes may be behind, because a reply was missing or too small for all of them.
    nodes: BTreeSet<NodeId>,
}

impl LaggingVoters {
    pub(crate) fn contains(&self, group: GroupId, node: NodeId) -> bool {
        self.nodes.contains(&node) || self.replicas.contains(&(group, node))
    }

    fn extend(&mut self, other: &LaggingVoters) {
        self.replicas.extend(&other.replicas);
        self.nodes.extend(&other.nodes);
    }
}

/// Some of the groups that a node leads, in ascending order, and whether more follow.
type Page = (Vec<(GroupId, Vec<NodeId>)>, bool);

/// Follows a [`Page`].
#[derive(Default, Serialize, Deserialize)]
struct Extension {
    unsplittable: Vec<GroupId>,
    /// Only the first page has the lagging voters and the report.
    lagging: LaggingVoters,
    report: Option<NodeReport>,
    loads: Vec<(GroupId, u64)>,
    report_fields: Tagged<ReportFields>,
}

/// All pages of one node.
#[derive(Default)]
struct Led {
    rows: Vec<(GroupId, Vec<NodeId>)>,
    unsplittable: Vec<GroupId>,
    full: Vec<GroupId>,
    lagging: LaggingVoters,
    report: Option<NodeReport>,
    loads: Vec<((GroupId, NodeId), u64)>,
}

/// Calls `read` with a survey, and with a copy of the catalog that includes the changes that the survey has seen.
pub(crate) async fn with_survey<T: Send>(
    catalog: &CatalogClient,
    network: &Network,
    read: impl Fn(&View, &Head, Option<&Survey>) -> T + Sync,
) -> Result<T, RequestError> {
    catalog.with_current_view(|_, _| ()).await?;
    let mut surveys = 0;

    loop {
        wait_for_verdicts(catalog).await;
        let alive = catalog.view().alive.clone();
        let leader = catalog.view().catalog_leader;
        let survey = take_survey(catalog, network, &alive, leader).await;
        surveys += 1;

        // After an election or a stall during the survey, the leader lists only the first nodes that have polled it.
        let read_if_unchanged = |view: &View, head: &Head| {
            (view.alive == alive || surveys == SURVEYS_MAX).then(|| read(view, head, survey.as_ref()))
        };
        if let Some(result) = catalog.with_current_view(read_if_unchanged).await? {
            return Ok(result);
        }
    }
}

/// Returns `None` while the cluster has no identity.
pub(super) async fn take_survey(
    catalog: &CatalogClient,
    network: &Network,
    nodes: &[NodeId],
    leader: Option<NodeId>,
) -> Option<Survey> {
    catalog.manifest()?;

    let led = join_all(nodes.iter().copied().map(|node| ask_for_led(network, node)));
    let briefing = async { ask_for_briefing(network, leader?).await };
    let (mut led, briefing, (quarantined, observations)) =
        join3(led, briefing, ask_for_doubts(catalog, network, nodes)).await;
    let reports = nodes.iter().zip(&mut led).filter_map(|(node, led)| Some((*node, led.report.take()?))).collect();

    let mut lagging = LaggingVoters::default();
    led.iter().for_each(|led| lagging.extend(&led.lagging));

    let loads = led.iter().flat_map(|led| &led.loads).copied().collect();
    let unsplittable = led.iter().flat_map(|led| &led.unsplittable).copied().collect();
    let full = led.iter().flat_map(|led| &led.full).copied().collect();
    let rows = nodes.iter().zip(led).flat_map(|(node, led)| led.rows.into_iter().map(move |row| (*node, row)));
    let mut rows: Vec<_> = rows.collect();

    // A deposed leader may not know that yet, and has lost more of its followers than the new one.
    rows.order_by_key(|(_, (_, behind))| std::cmp::Reverse(behind.len()));
    Some(Survey {
        leaders: rows.into_iter().map(|(node, (group, behind))| (group, (node, behind))).collect(),
        briefing,
        quarantined,
        observations,
        unsplittable,
        full,
        lagging,
        loads,
        reports,
    })
}

/// Gives the nodes time to poll a new leader of the catalog. They would be reported as silent before that.
async fn wait_for_verdicts(catalog: &CatalogClient) {
    let all_poll = |view: &View| view.head.iter().flat_map(|head| head.nodes.keys()).all(|id| view.alive.contains(id));
    let timeout = VERDICTS_WAIT_MAX.min(catalog.context().poll_interval() * FRESH_FOR);

    catalog.wait_for(timeout, |view| (view.is_judged || all_poll(view)).then_some(())).await;
}

/// A node speaks for its own replicas. The leaders speak only for the nodes that do not reply.
async fn ask_for_doubts(
    catalog: &CatalogClient,
    network: &Network,
    nodes: &[NodeId],
) -> (OrderedMap<(GroupId, NodeId), QuarantinedReplica>, Observations) {
    let ask = async |node: NodeId| Some((node, list_doubts(network, node, catalog.message_bytes()).await?));
    let replies: OrderedMap<_, _> = join_all(nodes.iter().copied().map(ask)).await.into_iter().flatten().collect();

    let mut quarantined = OrderedMap::new();
    let mut observations = Observations::new();
    for (sender, doubts) in &replies {
        let trusted =
            doubts.quarantined.iter().filter(|(_, row)| row.node == *sender || !replies.contains_key(&row.node));
        quarantined.extend(trusted.map(|(group, row)| ((*group, row.node), row.clone())));

        for (group, observation) in &doubts.observations {
            observations.entry(*group).or_default().push((*sender, observation.clone()));
        }
    }
    (quarantined, observations)
}

async fn ask_for_led(network: &Network, node: NodeId) -> Led {
    let mut led = Led::default();

    loop {
        let call = encode(&Message::Led { after: led.rows.last().map_or(GroupId(0), |(group, _)| *group) });
        let reply = network
            .call(network.context().call_timeout() + network.context().poll_interval() * CAUGHT_UP_WITHIN, node, call)
            .await;
        let decoded = reply.ok().and_then(|reply| decode::<(Page, Extension)>(&reply).ok());
        let Some(((rows, has_more), extension)) = decoded else {
            led.lagging.nodes.insert(node);
            return led;
        };

        let Extension { unsplittable, lagging, report, loads, report_fields: Tagged(mut fields) } = extension;
        led.full.append(&mut fields.full);
        led.loads.extend(loads.into_iter().map(|(group, load)| ((group, node), load)));
        led.report = led.report.or(report.map(|report| NodeReport { fields, ..report }));
        led.rows.extend(rows);
        led.unsplittable.extend(unsplittable);
        led.lagging.extend(&lagging);
        if !has_more {
            return led;
        }
    }
}

async fn ask_for_briefing(network: &Network, leader: NodeId) -> Option<Briefing> {
    let reply = network.call(network.context().call_timeout(), leader, encode(&Message::Brief)).await.ok()?;
    Briefing::decode(&reply)
}

/// Returns an encoded [`Page`], or `None` if the node cannot query its groups now.
pub(super) async fn list_led(
    context: &NodeContext,
    node: &Node,
    local: &LocalGroups,
    after: GroupId,
    bytes_max: usize,
    report: impl FnOnce() -> NodeReport,
) -> Option<Bytes> {
    let is_first = after == GroupId(0);
    let lagging = if is_first { find_lagging(context, node, bytes_max).await? } else { LaggingVoters::default() };

    let unhealthy = node.unhealthy_groups().await.ok()?;
    let behind = unhealthy.into_iter().map(|status| {
        (status.group, status.peers.iter().filter(|peer| !peer.is_healthy()).map(|peer| peer.node).collect())
    });
    let mut behind: OrderedMap<GroupId, Vec<NodeId>> = behind.collect();

    let mut led = local.activities().led().into_iter().filter(|group| *group > after).peekable();
    let rows = take_message(bytes_max, || led.next().map(|group| (group, behind.remove(&group).unwrap_or_default())));

    let is_unsplittable = |group: &GroupId| local.activities().get(*group).is_unsplittable;
    let unsplittable: Vec<GroupId> = rows.iter().map(|(group, _)| *group).filter(is_unsplittable).collect();

    let loads = rows.iter().map(|(group, _)| (*group, local.activities().get(*group).load));
    let loads = loads.filter(|(_, load)| *load > 0).collect();

    let mut report = is_first.then(report);
    let mut fields = report.as_mut().map(|report| std::mem::take(&mut report.fields)).unwrap_or_default();

    let is_full = |group: &GroupId| local.partitions().get(*group).is_some_and(|row| row.record.is_full);
    fields.full = rows.iter().map(|(group, _)| *group).filter(is_full).collect();

    let page: Page = (rows, led.peek().is_some());
    let extension = Extension { unsplittable, lagging, report, loads, report_fields: Tagged(fields) };
    Some(encode(&(page, extension)))
}

/// Waits briefly for the voters that lack committed entries, and returns those that still lack the same entries.
async fn find_lagging(context: &NodeContext, node: &Node, bytes_max: usize) -> Option<LaggingVoters> {
    let sample = async || Some(LagSample::new(context.node_id(), &node.trailing_groups().await.ok()?));
    let first = sample().await?;
    let started = context.now();

    let voters_behind = |later: &LagSample| -> Vec<(GroupId, NodeId)> {
        later.behind(&first).filter(|replica| replica.is_voter).map(|replica| (replica.group, replica.node)).collect()
    };
    let mut behind = voters_behind(&first);

    for halvings in (0..LAG_CHECKS).rev() {
        if behind.is_empty() {
            break;
        }

        let due = started + context.poll_interval() * CAUGHT_UP_WITHIN / (1 << halvings);
        if let Some(pause) = due.checked_sub(context.now()) {
            context.sleep(pause).await;
            behind = voters_behind(&sample().await?);
        }
    }

    let replicas = take_message(bytes_max, || behind.pop()).into_iter().collect();
    Some(LaggingVoters { replicas, nodes: behind.into_iter().map(|(_, node)| node).collect() })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::decode_extended;

    /// The extension of release 0.1.5.
    type Released = (Vec<GroupId>, LaggingVoters, Option<NodeReport>, Vec<(GroupId, u64)>);

    #[test]
    fn a_reply_is_compatible_with_the_previous_release_in_both_directions() {
        let report = || Some(NodeReport::default());
        let loads = vec![(GroupId(2), 7)];

        let released: Released = (Vec::new(), LaggingVoters::default(), report(), loads.clone());
        let (_, received): (Page, Extension) = decode(&encode(&(Page::default(), released))).unwrap();
        assert_eq!((received.report.is_some(), &received.loads), (true, &loads));

        let reply = encode(&(Page::default(), received));
        let (_, _, report, received) = decode_extended::<Page, Released>(&reply).unwrap().1.unwrap();
        assert_eq!((report.is_some(), received), (true, loads));
    }
}
