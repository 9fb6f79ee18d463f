//! Asks all nodes which groups they lead, and the catalog's leader what it is doing. Only a request for the status
//! causes this work.

use super::client::CatalogClient;
use super::integrity::list_quarantined;
use super::messages::{Briefing, Message, take_message};
use super::view::View;
use crate::catalog::Head;
use crate::codec::{decode, decode_extended, encode, encode_extended};
use crate::config::FRESH_FOR;
use crate::error::RequestError;
use crate::quarantine::QuarantinedReplica;
use crate::router::Router;
use bytes::Bytes;
use futures_util::future::{join_all, join3};
use raftyard_node::{GroupId, NodeId};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The page and the metrics must get the status in time even if a node is really silent.
const VERDICTS_WAIT_MAX: Duration = Duration::from_secs(2);
/// Maximum number of surveys for one status, so that nodes that come and go cannot delay it indefinitely.
const SURVEYS_MAX: u32 = 3;

/// The replies of all nodes.
#[derive(Debug, Default)]
pub(crate) struct Survey {
    /// Each group's leader, and the nodes whose replicas do not respond to it or need a snapshot.
    pub(crate) leaders: BTreeMap<GroupId, (NodeId, Vec<NodeId>)>,
    /// `None` if the catalog's leader has not replied, or has only just been elected.
    pub(crate) briefing: Option<Briefing>,
    pub(crate) quarantined: BTreeMap<(GroupId, NodeId), QuarantinedReplica>,
    /// The partitions that are too large, and whose leaders find no key at which to split them.
    pub(crate) unsplittable: BTreeSet<GroupId>,
}

/// Some of the groups that a node leads, in ascending order, and whether more follow. If any of those groups are
/// unsplittable, their list extends the page.
type Page = (Vec<(GroupId, Vec<NodeId>)>, bool);

/// All pages of one node.
#[derive(Default)]
struct Led {
    rows: Vec<(GroupId, Vec<NodeId>)>,
    unsplittable: Vec<GroupId>,
}

/// Calls `read` with a survey, and with a copy of the catalog that includes the changes that the survey has seen.
pub(crate) async fn with_survey<T>(
    catalog: &CatalogClient,
    read: impl Fn(&View, &Head, Option<&Survey>) -> T,
) -> Result<T, RequestError> {
    catalog.with_current_view(|_, _| ()).await?;
    let mut surveys = 0;

    loop {
        wait_for_verdicts(catalog).await;
        let alive = catalog.view().alive.clone();
        let survey = take_survey(catalog, &alive).await;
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

/// Returns `None` while a node may run a release that does not know these calls.
async fn take_survey(catalog: &CatalogClient, nodes: &[NodeId]) -> Option<Survey> {
    let router = catalog.router();
    router.local().manifest()?;

    let led = join_all(nodes.iter().copied().map(|node| ask_for_led(router, node)));
    let (led, briefing, quarantined) = join3(led, ask_for_briefing(catalog), ask_for_quarantined(catalog, nodes)).await;

    let unsplittable = led.iter().flat_map(|led| &led.unsplittable).copied().collect();
    let rows = nodes.iter().zip(led).flat_map(|(node, led)| led.rows.into_iter().map(move |row| (*node, row)));
    let mut rows: Vec<_> = rows.collect();

    // A deposed leader may not know that yet, and has lost more of its followers than the new one.
    rows.sort_by_key(|(_, (_, behind))| std::cmp::Reverse(behind.len()));
    Some(Survey {
        leaders: rows.into_iter().map(|(node, (group, behind))| (group, (node, behind))).collect(),
        briefing,
        quarantined,
        unsplittable,
    })
}

/// Gives the nodes time to poll a new leader of the catalog. They would be reported as silent before that.
async fn wait_for_verdicts(catalog: &CatalogClient) {
    let all_poll = |view: &View| view.head.iter().flat_map(|head| head.nodes.keys()).all(|id| view.alive.contains(id));
    let timeout = VERDICTS_WAIT_MAX.min(catalog.router().poll_interval() * FRESH_FOR);

    catalog.wait_for(timeout, |view| (view.is_judged || all_poll(view)).then_some(())).await;
}

/// A node speaks for its own replicas. The leaders speak only for the nodes that do not reply.
async fn ask_for_quarantined(
    catalog: &CatalogClient,
    nodes: &[NodeId],
) -> BTreeMap<(GroupId, NodeId), QuarantinedReplica> {
    let ask =
        async |node: NodeId| Some((node, list_quarantined(catalog.router(), node, catalog.message_bytes()).await?));
    let replies: BTreeMap<_, _> = join_all(nodes.iter().copied().map(ask)).await.into_iter().flatten().collect();

    let mut quarantined = BTreeMap::new();
    for (sender, rows) in &replies {
        let trusted = rows.iter().filter(|(_, row)| row.node == *sender || !replies.contains_key(&row.node));
        quarantined.extend(trusted.map(|(group, row)| ((*group, row.node), row.clone())));
    }
    quarantined
}

async fn ask_for_led(router: &Router, node: NodeId) -> Led {
    let mut led = Led::default();

    loop {
        let call = encode(&Message::Led { after: led.rows.last().map_or(GroupId(0), |(group, _)| *group) });
        let reply = router.call(router.call_timeout(), node, call).await;
        let decoded = reply.ok().and_then(|reply| decode_extended::<Page, Vec<GroupId>>(&reply).ok());
        let ((rows, has_more), unsplittable) = decoded.unwrap_or_default();

        led.rows.extend(rows);
        led.unsplittable.extend(unsplittable.unwrap_or_default());
        if !has_more {
            return led;
        }
    }
}

async fn ask_for_briefing(catalog: &CatalogClient) -> Option<Briefing> {
    let router = catalog.router();
    let leader = catalog.view().catalog_leader?;

    let reply = router.call(router.call_timeout(), leader, encode(&Message::Brief)).await.ok()?;
    decode(&reply).ok()?
}

/// Returns an encoded [`Page`], or `None` if the node cannot query its groups now.
pub(super) async fn list_led(router: &Router, after: GroupId, bytes_max: usize) -> Option<Bytes> {
    let unhealthy = router.node().unhealthy_groups().await.ok()?;
    let behind = unhealthy.into_iter().map(|status| {
        (status.group, status.peers.iter().filter(|peer| !peer.is_healthy()).map(|peer| peer.node).collect())
    });
    let mut behind: BTreeMap<GroupId, Vec<NodeId>> = behind.collect();

    let mut led = router.local().activities().led().into_iter().filter(|group| *group > after).peekable();
    let rows = take_message(bytes_max, || led.next().map(|group| (group, behind.remove(&group).unwrap_or_default())));

    let is_unsplittable = |group: &GroupId| router.local().activities().get(*group).is_unsplittable;
    let unsplittable: Vec<GroupId> = rows.iter().map(|(group, _)| *group).filter(is_unsplittable).collect();

    let page: Page = (rows, led.peek().is_some());
    Some(encode_extended(&page, Some(unsplittable).filter(|groups| !groups.is_empty())))
}
