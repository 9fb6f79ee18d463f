//! Combines the nodes' reports of their progress. This module performs no I/O.

use super::{COMPLAINTS_COUNT_AFTER, Fresh};
use crate::erased::OrderedMap;
use crate::vitals::{Progress, Vitals};
use raftyard_node::{GroupId, NodeId};
use std::collections::BTreeSet;
use std::time::Duration;

/// A saturated store is degraded if every other store is this many times faster.
const DEGRADED_FACTOR: u64 = 8;

/// The replicas that have advanced recently. A replica on a busy node does not advance between any two polls.
#[derive(Debug, Default)]
pub(super) struct Advances {
    /// When each replica has last advanced.
    replicas: OrderedMap<(NodeId, GroupId), Duration>,
    /// When each node has last done some of that work itself, instead of waiting for the copies of other nodes.
    nodes: OrderedMap<NodeId, Duration>,
    catching_up: BTreeSet<NodeId>,
}

impl Advances {
    pub(super) fn update(&mut self, fresh: &Fresh<'_>, poll_interval: Duration, now: Duration) {
        let holds = |node: &NodeId, test: fn(&Progress) -> bool| fresh.get(node).is_some_and(|own| test(&own.progress));

        for Vitals { progress: report, unreachable, .. } in fresh.values() {
            let reached = || report.filling.iter().filter(|(node, _)| !unreachable.contains(node));

            // The transfers of one leader wait for each other, also while a receiver installs an earlier copy.
            let is_sending = report.is_copying || reached().any(|(node, _)| holds(node, |own| own.is_copying));
            let filling = reached().filter(|(node, _)| is_sending || holds(node, |own| own.is_busy));

            self.replicas.extend(filling.chain(&report.advancing).map(|replica| (*replica, now)));
        }

        let advancing = fresh.values().flat_map(|vitals| &vitals.progress.advancing).map(|(node, _)| node);
        let active = fresh.keys().filter(|node| holds(node, |own| own.is_copying || own.is_busy));
        self.nodes.extend(advancing.chain(active).map(|node| (*node, now)));

        let is_recent = |at: Duration| now < at + poll_interval * COMPLAINTS_COUNT_AFTER;
        self.replicas.retain(|_, at| is_recent(*at));
        self.nodes.retain(|_, at| is_recent(*at));

        let behind = fresh.values().flat_map(|vitals| &vitals.progress.behind).copied();
        self.catching_up = behind.filter(|node| self.groups_on(*node).next().is_some()).collect();
    }

    pub(super) fn groups_on(&self, node: NodeId) -> impl Iterator<Item = GroupId> {
        self.replicas.range((node, GroupId(0))..=(node, GroupId(u64::MAX))).map(|((_, group), _)| *group)
    }

    pub(super) fn contains(&self, node: NodeId, group: GroupId) -> bool {
        self.replicas.contains_key(&(node, group))
    }

    pub(super) fn has_own_progress(&self, node: NodeId) -> bool {
        self.nodes.contains_key(&node)
    }

    /// Whether a node advances, and some of its replicas are behind.
    pub(super) fn is_catching_up(&self, node: NodeId) -> bool {
        self.catching_up.contains(&node)
    }
}

/// Whether a node's batches take long because of its store, and not because of its load.
pub(super) fn is_degraded(node: NodeId, fresh: &Fresh<'_>) -> bool {
    let own = &fresh[&node].progress;
    let others = fresh.iter().filter(|(other, _)| **other != node);
    let slowest = others.filter_map(|(_, vitals)| vitals.progress.bytes_per_second).min();

    own.is_saturated && own.bytes_per_second.zip(slowest).is_some_and(|(own, other)| own < other / DEGRADED_FACTOR)
}
