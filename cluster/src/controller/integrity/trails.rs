//! Sends the hashes of the recently applied commands to the leaders of their partitions, which compare them.
//!
//! One call covers all partitions of a leader's node. A node whose partitions are idle sends nothing.

use crate::codec::{Tagged, decode, encode};
use crate::controller::messages::{Message, TrailsReply};
use crate::erased::OrderedMap;
use crate::erased::concurrent::join_all;
use crate::local::{Excerpts, LocalGroups, ReplicaIntegrity};
use crate::router::Network;
use raftyard_node::entries::LogIndex;
use raftyard_node::{GroupId, NodeId};
use std::collections::VecDeque;

/// The number of poll intervals between two reports. Each report costs some time for every partition with a new entry.
const REPORT_INTERVALS: u32 = 4;
/// A hash is kept for at least this many reports, unless the node applies very many commands meanwhile.
const KEPT_FOR: u32 = 30;

pub(in crate::controller) async fn report_trails(
    network: &Network,
    local: &LocalGroups,
    integrity: &ReplicaIntegrity,
    message_bytes: usize,
) {
    let context = network.context();
    let trails = integrity.trails();

    for round in (1..=KEPT_FOR).cycle() {
        trails.wait_until_used().await;
        context.sleep(context.poll_interval() * REPORT_INTERVALS).await;

        let by_leader = group_by_leader(local, trails.uncompared());
        let report = |(leader, groups)| report_to(network, integrity, leader, groups, message_bytes);
        join_all(by_leader.into_iter().map(report)).await;

        if round == KEPT_FOR {
            trails.shorten();
        }
    }
}

/// Compares a follower's excerpts, and returns the reply. An excerpt of a partition that this node does not lead stays
/// uncompared, because only a leader can act on a difference.
pub(in crate::controller) fn compare_trails(
    local: &LocalGroups,
    integrity: &ReplicaIntegrity,
    sender: NodeId,
    excerpts: &Excerpts,
) -> TrailsReply {
    let applied: Vec<LogIndex> = {
        let partitions = local.partitions();
        let activities = local.activities();
        let led = |group| partitions.get(group).filter(|_| activities.get(group).leads);
        excerpts.groups().map(|group| led(group).map_or(LogIndex(0), |row| row.position().index)).collect()
    };

    let (ends, differing) = integrity.trails().compare(sender, excerpts, &applied);
    for group in differing {
        local.activities().wake(group);
    }
    TrailsReply { ends }
}

/// Omits the groups that have no known leader, or that this node leads.
fn group_by_leader(local: &LocalGroups, groups: Vec<GroupId>) -> OrderedMap<NodeId, VecDeque<GroupId>> {
    let routes = local.routes();
    let mut by_leader = OrderedMap::<NodeId, VecDeque<GroupId>>::new();

    for group in groups {
        if let Some(leader) = routes.leader_of(group).filter(|leader| *leader != local.node_id()) {
            by_leader.entry(leader).or_default().push_back(group);
        }
    }
    by_leader
}

async fn report_to(
    network: &Network,
    integrity: &ReplicaIntegrity,
    leader: NodeId,
    mut groups: VecDeque<GroupId>,
    message_bytes: usize,
) {
    let trails = integrity.trails();

    while let Some(&first) = groups.front() {
        let excerpts = trails.excerpts(&mut groups, message_bytes);
        let call = encode(&Message::Trails(Tagged(excerpts.clone())));
        let reply = network.call(network.context().call_timeout(), leader, call).await;
        let Some(Tagged(TrailsReply { ends })) = reply.ok().and_then(|reply| decode(&reply).ok()) else { return };

        // A long trail that the leader cannot compare yet must not hold up the other partitions.
        if !trails.note_compared(&excerpts, &ends) {
            groups.pop_front_if(|group| *group == first);
        }
    }
}
