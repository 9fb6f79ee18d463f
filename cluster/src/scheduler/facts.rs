//! The scheduler's input for one round: the state of the nodes, and the settings.

use crate::catalog::controls::Boundaries;
use crate::catalog::{CATALOG, Head, NodeState};
use crate::erased::OrderedMap;
use crate::settings::SharedSettings;
use crate::vitals::Space;
use raftyard_node::{GroupId, NodeId};
use rustc_hash::FxHashMap;
use std::collections::BTreeSet;
use std::time::Duration;

/// A node as a place for replicas.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Host {
    pub(crate) id: NodeId,
    /// Nodes share a zone if they have the same number. See [`number_zones`].
    pub(crate) zone: Option<usize>,
    pub(crate) cores: u16,
    pub(crate) state: NodeState,
    /// Whether the node's replicas count towards a majority now.
    pub(crate) is_working: bool,
    /// Whether the node has not worked for so long that its replicas are replaced.
    pub(crate) is_down: bool,
    /// Whether the node is slow, or has only just returned.
    pub(crate) is_slow: bool,
    /// Whether the node advances, but has more work than it can do at once or is catching up.
    pub(crate) is_busy: bool,
    /// The groups whose new replica on this node has recently made progress in receiving, installing or catching up.
    pub(crate) advancing: BTreeSet<GroupId>,
    /// Whether the node's store has rejected the latest snapshots.
    pub(crate) is_full: bool,
    pub(crate) is_in_maintenance: bool,
    /// The working nodes to which this node has no direct link.
    pub(crate) cut_from: BTreeSet<NodeId>,
    /// The groups whose replica on this node has kept failing for `down_after`.
    pub(crate) broken: BTreeSet<GroupId>,
    pub(crate) space: Option<Space>,
    /// The space that the node would gain from new copies, because its replicas have stopped before some deletions.
    pub(crate) outdated_bytes: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Policy {
    pub(crate) settings: SharedSettings,
    pub(crate) replicas: usize,
    /// The unit of all deadlines and backoffs.
    pub(crate) poll_interval: Duration,
    pub(crate) policy_interval: Duration,
    pub(crate) is_paused: bool,
    /// Whether so many nodes have failed at once that no data is moved.
    pub(crate) is_outage: bool,
    pub(crate) is_restoring: bool,
    pub(crate) kept: Boundaries,
}

#[derive(Clone, Debug)]
pub(crate) struct Facts {
    pub(super) hosts: Vec<Host>,
    pub(super) policy: Policy,
    positions: FxHashMap<NodeId, usize>,
    staying: usize,
    /// The number of nodes that accept replicas in each zone. No group has more members than `replicas`, which limits the numbers.
    pub(super) open_zones: OrderedMap<Option<usize>, usize>,
}

impl Host {
    /// Describes a healthy node.
    pub(crate) const fn new(id: NodeId, zone: Option<usize>) -> Host {
        Host {
            id,
            zone,
            cores: 1,
            state: NodeState::Active,
            is_working: true,
            is_down: false,
            is_slow: false,
            is_busy: false,
            advancing: BTreeSet::new(),
            is_full: false,
            is_in_maintenance: false,
            cut_from: BTreeSet::new(),
            broken: BTreeSet::new(),
            space: None,
            outdated_bytes: 0,
        }
    }

    /// Whether the node can receive a replica if no better node can.
    pub(super) fn can_receive(&self) -> bool {
        self.is_working && !self.is_down && !self.is_full && !self.is_in_maintenance && self.state != NodeState::Leaving
    }

    /// Whether the node should get its share of the replicas.
    pub(super) fn accepts_replicas(&self) -> bool {
        self.can_receive() && self.accepts_leaders()
    }

    pub(super) fn accepts_leaders(&self) -> bool {
        self.is_working && !self.is_down && !self.is_slow && !self.is_in_maintenance && self.state == NodeState::Active
    }

    /// Whether the node has a share of the replicas, even if it cannot take any at the moment.
    pub(super) fn has_share(&self) -> bool {
        !self.is_down && !self.is_full && self.state == NodeState::Active
    }

    /// Whether the node can get a current copy of `bytes` only by discarding its outdated data, and whether all of its
    /// partitions would then fit.
    pub(super) fn must_discard_for(&self, bytes: u64) -> bool {
        self.space.is_some_and(|space| {
            let would_fit = space.free.saturating_add(self.outdated_bytes) >= space.kept_from_copies();
            self.outdated_bytes > 0 && space.usable() <= bytes && would_fit
        })
    }

    pub(super) fn is_linked_to(&self, other: &Host) -> bool {
        !self.cut_from.contains(&other.id) && !other.cut_from.contains(&self.id)
    }

    /// Whether the replicas on the node may need other operations now. Space and load matter only for new copies.
    pub(super) fn differs_from(&self, old: &Host) -> bool {
        *self != Host { space: self.space, is_busy: self.is_busy, advancing: self.advancing.clone(), ..old.clone() }
    }
}

impl Policy {
    /// The weight of an empty replica. Each replica weighs this much in addition to its size.
    pub(super) fn base_weight(&self) -> u64 {
        (self.settings.split_bytes / 8).clamp(1, 1 << 32)
    }
}

impl Facts {
    pub(crate) fn new(hosts: Vec<Host>, policy: Policy) -> Facts {
        let positions = hosts.iter().enumerate().map(|(position, host)| (host.id, position)).collect();
        let staying = hosts.iter().filter(|host| host.state != NodeState::Leaving).count();
        let mut open_zones = OrderedMap::new();
        for host in hosts.iter().filter(|host| host.accepts_replicas()) {
            let count = open_zones.entry(host.zone).or_insert(0);
            *count = Head::catalog_replicas(policy.replicas).min(*count + 1);
        }
        Facts { hosts, policy, positions, staying, open_zones }
    }

    /// Whether an operation that was impossible may be possible now. The free space changes all the time, so only its percentage counts.
    pub(super) fn differ_from(&self, old: &Facts) -> bool {
        let percent = |host: &Host| host.space.map(|space| space.used_percent());
        self.policy != old.policy
            || self.hosts.len() != old.hosts.len()
            || self.hosts.iter().zip(&old.hosts).any(|(new, old)| new.differs_from(old) || percent(new) != percent(old))
    }

    pub(super) fn host(&self, node: NodeId) -> Option<&Host> {
        self.positions.get(&node).map(|position| &self.hosts[*position])
    }

    /// The number of voters that a group should have.
    pub(super) fn copies(&self, group: GroupId) -> usize {
        let replicas = self.policy.replicas;
        self.staying.min(if group == CATALOG { Head::catalog_replicas(replicas) } else { replicas })
    }

    pub(super) fn is_working(&self, node: NodeId, group: GroupId) -> bool {
        self.host(node).is_some_and(|host| host.is_working && !host.broken.contains(&group))
    }

    /// Whether a replica is given up.
    pub(super) fn is_lost(&self, node: NodeId, group: GroupId) -> bool {
        self.host(node).is_none_or(|host| host.is_down || host.broken.contains(&group))
    }

    /// Whether a replica is lost, or has stopped on a node that should not keep it anyway.
    pub(super) fn is_gone(&self, node: NodeId, group: GroupId) -> bool {
        self.is_lost(node, group) || self.state_of(node) != NodeState::Active && !self.is_working(node, group)
    }

    pub(super) fn state_of(&self, node: NodeId) -> NodeState {
        self.host(node).map_or(NodeState::Leaving, |host| host.state)
    }

    pub(super) fn zone_of(&self, node: NodeId) -> Option<usize> {
        self.host(node)?.zone
    }

    /// The number of other nodes in `nodes` that share the zone of `node`.
    pub(super) fn zone_mates(&self, node: NodeId, nodes: &[NodeId]) -> usize {
        let zone = self.zone_of(node);
        nodes.iter().filter(|other| **other != node && zone.is_some() && self.zone_of(**other) == zone).count()
    }

    /// Grows with the number of pairs of these nodes that share a zone.
    pub(super) fn crowding(&self, nodes: &[NodeId]) -> usize {
        nodes.iter().map(|node| self.zone_mates(*node, nodes)).sum()
    }

    /// Whether an active node has stopped working, and may return before it is replaced.
    /// A node that is drained or leaving gets no share of the replicas, so its return changes nothing.
    pub(super) fn is_unsettled(&self) -> bool {
        let is_in_doubt = |host: &Host| !host.is_working && !host.is_down && host.state == NodeState::Active;
        self.policy.is_outage || self.hosts.iter().any(is_in_doubt)
    }
}

/// Returns a number for the zone of each node. An empty zone has none, because no other node shares it.
pub(crate) fn number_zones(head: &Head) -> impl Fn(&str) -> Option<usize> {
    let names: BTreeSet<&str> = head.nodes.values().map(|node| node.spec.zone.as_str()).collect();
    let numbers: OrderedMap<&str, usize> = names.into_iter().filter(|name| !name.is_empty()).zip(0..).collect();
    move |zone| numbers.get(zone).copied()
}
