//! Derives recent events from the changes of this node's copy of the catalog. This module performs no I/O.

use crate::catalog::{Entry, Head, Manifest, NodeRecord, NodeState, Restore};
use crate::display::{ids, named_nodes};
use crate::erased::OrderBy;
use crate::partition::Members;
use crate::settings::SharedSettings;
use raftyard_node::NodeId;
use std::cmp::Reverse;
use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

/// Maximum number of events of the cluster and its nodes.
const CLUSTER_EVENTS_MAX: usize = 60;
/// Maximum number of events of partitions. A separate limit keeps a repair from displacing its own cause.
const PARTITION_EVENTS_MAX: usize = 20;

/// A change of the cluster that a node has seen since its start.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ClusterEvent {
    /// When the node has learned of the change, according to its own clock.
    pub time: SystemTime,
    /// Whether something has failed, or the cluster has become less safe.
    pub is_warning: bool,
    /// A sentence for people, which quotes no stored key. Its wording may change in any release.
    pub text: String,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct History {
    /// The time of day of the poll that is being applied.
    now: Duration,
    /// Both lists start with their newest event.
    of_cluster: VecDeque<ClusterEvent>,
    of_partitions: VecDeque<ClusterEvent>,
    manifest: Option<Arc<Manifest>>,
    leader: Option<NodeId>,
    silent: BTreeSet<NodeId>,
}

impl History {
    /// Returns the events, the newest first.
    pub(crate) fn events(&self) -> Vec<ClusterEvent> {
        let mut events: Vec<_> = self.of_partitions.iter().chain(&self.of_cluster).cloned().collect();
        events.order_by_key(|event| Reverse(event.time));
        events
    }

    /// Call this before the other methods, for each reply to a poll.
    pub(super) fn handle_reply(&mut self, leader: NodeId, timestamp_micros: u64) {
        self.now = Duration::from_micros(timestamp_micros);

        if self.leader.replace(leader) != Some(leader) {
            self.note(format!("Node {leader} leads the catalog."));
        }
    }

    pub(super) fn handle_head(&mut self, old: &Head, new: &Head) {
        for (id, node) in &new.nodes {
            match old.nodes.get(id) {
                Some(before) => self.handle_node(before, node),
                None => {
                    // A new node needs a moment for its first poll, which is no failure.
                    self.silent.insert(*id);
                    self.note(format!("Node {id} was added."));
                }
            }
        }
        for id in old.nodes.keys().filter(|id| !new.nodes.contains_key(id)) {
            self.note(format!("Node {id} was removed."));
        }

        if old.replicas != new.replicas {
            let text = format!("The number of replicas has changed from {} to {}.", old.replicas, new.replicas);
            self.record(new.replicas < old.replicas, text);
        }
        if let Some(change) = describe_move(&old.members, &new.members) {
            self.note(format!("The catalog {change}."));
        }
    }

    fn handle_node(&mut self, old: &NodeRecord, new: &NodeRecord) {
        let id = new.spec.id;

        if old.state != new.state {
            let state = match new.state {
                NodeState::Active => "active again",
                NodeState::Drained => "being drained",
                NodeState::Leaving => "being removed",
            };
            self.note(format!("Node {id} is {state}."));
        }
        if old.is_down != new.is_down {
            let state = if new.is_down { "down, so its replicas are due for replacement" } else { "no longer down" };
            self.record(new.is_down, format!("Node {id} is {state}."));
        }
        if old.spec.address != new.spec.address {
            self.note(format!("Node {id} has a new address."));
        }
    }

    /// `alive` must come from a leader that has given all nodes the time to poll.
    pub(super) fn handle_contacts(&mut self, head: &Head, alive: &[NodeId]) {
        self.silent.retain(|id| head.nodes.contains_key(id));

        for id in head.nodes.keys() {
            let is_alive = alive.contains(id);
            if is_alive && self.silent.remove(id) {
                self.note(format!("Node {id} is in contact."));
            } else if !is_alive && self.silent.insert(*id) {
                self.record(true, format!("Node {id} is silent."));
            }
        }
    }

    pub(super) fn handle_manifest(&mut self, new: &Arc<Manifest>) {
        let Some(old) = self.manifest.replace(Arc::clone(new)) else { return };

        for id in new.controls.maintenance.symmetric_difference(&old.controls.maintenance) {
            let change = if new.controls.maintenance.contains(id) { "started" } else { "ended" };
            self.note(format!("The maintenance of node {id} has {change}."));
        }
        if old.controls.is_balancing_paused != new.controls.is_balancing_paused {
            let change = if new.controls.is_balancing_paused { "paused" } else { "resumed" };
            self.note(format!("Balancing was {change}."));
        }
        for name in SharedSettings::names(old.settings.differences(new.settings)) {
            self.note(format!("The setting {name} has changed."));
        }

        if old.versions != new.versions {
            let format = new.versions.format;
            let application = new.versions.application;
            self.note(format!("The cluster now has format {format} and application version {application}."));
        }
        if old.is_restoring() != new.is_restoring() {
            let change = match new.restore {
                Restore::Done(_) => "has completed",
                Restore::Cancelled(_) => "was cancelled",
                _ => "has started",
            };
            self.note(format!("A restore {change}."));
        }
    }

    /// `replaced` has the entries that `new` has replaced in a complete copy of the catalog.
    pub(super) fn handle_entry(&mut self, new: &Entry, replaced: &[Entry]) {
        let group = new.descriptor.group;

        if replaced.iter().all(|old| old.descriptor.group != group) {
            self.note_partition(format!("A split has created partition {group}."));
            return;
        }

        for old in replaced {
            if old.descriptor.group != group {
                self.note_partition(format!("Partition {} was merged into partition {group}.", old.descriptor.group));
            } else if let Some(change) = describe_move(&old.members, &new.members) {
                self.note_partition(format!("Partition {group} {change}."));
            }
        }
    }

    fn note(&mut self, text: String) {
        self.record(false, text);
    }

    fn record(&mut self, is_warning: bool, text: String) {
        self.of_cluster.push_front(ClusterEvent { time: SystemTime::UNIX_EPOCH + self.now, is_warning, text });
        self.of_cluster.truncate(CLUSTER_EVENTS_MAX);
    }

    fn note_partition(&mut self, text: String) {
        let time = SystemTime::UNIX_EPOCH + self.now;
        self.of_partitions.push_front(ClusterEvent { time, is_warning: false, text });
        self.of_partitions.truncate(PARTITION_EVENTS_MAX);
    }
}

/// Returns `None` if a group has kept its voters.
fn describe_move(old: &Members, new: &Members) -> Option<String> {
    let only_in = |one: &Members, other: &Members| -> Vec<NodeId> {
        let voters = one.configuration.voters().filter(|voter| other.configuration.voters().all(|own| own != *voter));
        voters.map(|voter| voter.node).collect()
    };
    let removed = only_in(old, new);
    let added = only_in(new, old);

    Some(match (removed.is_empty(), added.is_empty()) {
        (true, true) => return None,
        (false, true) => format!("no longer has a replica on {}", named_nodes(&removed)),
        (false, false) if removed != added => format!("has moved from {} to {}", named_nodes(&removed), ids(&added)),
        (_, false) => format!("has a new replica on {}", named_nodes(&added)),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::bootstrap;
    use crate::controller::fixtures::{config, head};

    #[test]
    fn a_new_node_is_not_silent_before_its_first_poll() {
        let mut history = History::default();
        history.handle_head(&head(&[1]), &head(&[1, 2]));
        history.handle_contacts(&head(&[1, 2]), &[NodeId(1)]);

        assert!(history.events().iter().all(|event| !event.is_warning));
    }

    #[test]
    fn the_events_of_many_partitions_do_not_displace_those_of_a_node() {
        let catalog = bootstrap(&config(&[1, 2]));
        let mut history = History::default();

        history.handle_contacts(&catalog.head, &[NodeId(1)]);
        for _ in 0..1000 {
            history.handle_entry(catalog.entries.values().next().unwrap(), &[]);
        }

        let events = history.events();
        assert_eq!(events.len(), PARTITION_EVENTS_MAX + 1);
        assert_eq!(events[PARTITION_EVENTS_MAX].text, "Node 2 is silent.");
    }
}
