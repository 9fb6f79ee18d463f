//! Sends the hashes of the recently applied commands to the leaders of their partitions, which compare them.
//!
//! One call covers all partitions of a leader's node. A node whose partitions are idle sends nothing.

use super::client::CatalogClient;
use super::messages::Message;
use crate::codec::{decode, encode};
use crate::local::{Excerpt, Local};
use futures_util::future::join_all;
use raftyard_node::entries::LogIndex;
use raftyard_node::{GroupId, NodeId};
use std::collections::{BTreeMap, VecDeque};

/// A hash is kept for at least this many poll intervals, unless the node applies very many commands meanwhile.
const KEPT_FOR: u32 = 120;

pub(super) async fn report_trails(catalog: &CatalogClient) {
    let router = catalog.router();
    let trails = router.local().trails();

    for round in (1..=KEPT_FOR).cycle() {
        trails.wait_until_used().await;
        router.sleep(router.poll_interval()).await;

        let mut by_leader = BTreeMap::<NodeId, VecDeque<GroupId>>::new();
        for group in trails.uncompared() {
            let leader = router.local().routes().locate_group(group).and_then(|destination| destination.leader);
            if let Some(leader) = leader.filter(|leader| *leader != router.node_id()) {
                by_leader.entry(leader).or_default().push_back(group);
            }
        }
        join_all(by_leader.into_iter().map(|(leader, groups)| report_to(catalog, leader, groups))).await;

        if round == KEPT_FOR {
            trails.shorten();
        }
    }
}

/// Compares a follower's excerpts, and returns the reply. An excerpt of a partition that this node does not lead stays
/// uncompared, because only a leader can act on a difference.
pub(super) fn compare_trails(local: &Local, sender: NodeId, excerpts: Vec<Excerpt>) -> Vec<LogIndex> {
    let with_applied_index = |excerpt: Excerpt| {
        let hosted = local.hosted(excerpt.group).filter(|_| local.activities().get(excerpt.group).leads);
        (excerpt, hosted.map_or(LogIndex(0), |hosted| hosted.position.index))
    };
    let excerpts: Vec<_> = excerpts.into_iter().map(with_applied_index).collect();

    let (ends, differing) = local.trails().compare(sender, &excerpts);
    for group in differing {
        local.activities().wake(group);
    }
    ends
}

async fn report_to(catalog: &CatalogClient, leader: NodeId, mut groups: VecDeque<GroupId>) {
    let router = catalog.router();
    let trails = router.local().trails();

    while let Some(&first) = groups.front() {
        let excerpts = trails.excerpts(&mut groups, catalog.message_bytes());
        let reply = router.call(router.call_timeout(), leader, encode(&Message::Trails(excerpts.clone()))).await;
        let Some(ends) = reply.ok().and_then(|reply| decode::<Vec<LogIndex>>(&reply).ok()) else { return };

        // A long trail that the leader cannot compare yet must not hold up the other partitions.
        if !trails.note_compared(&excerpts, &ends) {
            groups.pop_front_if(|group| *group == first);
        }
    }
}
