//! Derives recent events from the changes of this node's copy of the catalog. This module performs no I/O.

use crate::catalog::{Entry, Head, Manifest, NodeRecord, NodeState, Restore};
use crate::display::{duration, ids, named_nodes, printable};
use crate::erased::OrderBy;
use crate::partition::Members;
use crate::range::map::RangeMap;
use crate::settings::SharedSettings;
use raftyard_node::NodeId;
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

/// Maximum number of events of the cluster and its nodes.
const CLUSTER_EVENTS_MAX: usize = 60;
/// Maximum number of events of partitions. A separate limit keeps a repair from displacing its own cause.
const PARTITION_EVENTS_MAX: usize = 20;
/// Maximum number of events of backups, which run regularly and must not displace the other events either.
const BACKUP_EVENTS_MAX: usize = 10;

/// A node has lost contact with the catalog once it has had no reply for this long. An election takes less time.
pub(crate) const CONTACT_TIMEOUT: Duration = Duration::from_secs(4);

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

/// The end of a backup, which only the node that has run it knows of. The names of the fields are part of the wire
/// format.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct BackupEvent {
    /// The clocks of two nodes may differ, so a report has no time of day.
    age: Duration,
    is_warning: bool,
    text: String,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct History {
    /// The time of day of the poll that is being applied.
    now: Duration,
    /// The lists start with their newest event.
    of_cluster: VecDeque<ClusterEvent>,
    of_partitions: VecDeque<ClusterEvent>,
    /// The backups of this node, each with the time of its end on the monotonic clock.
    of_backups: VecDeque<(Duration, BackupEvent)>,
    /// When the last reply has arrived, on the monotonic clock.
    replied_at: Option<Duration>,
    /// The drained nodes that have no replicas left. It is `None` until the copy of the catalog is complete.
    emptied: Option<BTreeSet<NodeId>>,
    manifest: Option<Arc<Manifest>>,
    leader: Option<NodeId>,
    silent: BTreeSet<NodeId>,
}

impl History {
    /// Returns the events, the newest first. `backups` has the reports that the nodes have sent at the time `now`.
    pub(crate) fn events(&self, backups: Vec<&BackupEvent>, now: SystemTime) -> Vec<ClusterEvent> {
        let convert = |event: &BackupEvent| ClusterEvent {
            time: now.checked_sub(event.age).unwrap_or(now),
            is_warning: event.is_warning,
            text: printable(&event.text),
        };
        let mut events: Vec<_> = backups.into_iter().map(convert).collect();
        events.order_by_key(|event| Reverse(event.time));
        events.truncate(BACKUP_EVENTS_MAX);

        events.extend(self.of_partitions.iter().chain(&self.of_cluster).cloned());
        events.order_by_key(|event| Reverse(event.time));
        events
    }

    /// Returns the events of this node's backups, for its report.
    pub(super) fn backups(&self, now: Duration) -> Vec<BackupEvent> {
        let with_age =
            |(at, event): &(Duration, BackupEvent)| BackupEvent { age: now.saturating_sub(*at), ..event.clone() };
        self.of_backups.iter().map(with_age).collect()
    }

    pub(super) fn handle_backup_end(&mut self, now: Duration, is_warning: bool, text: String) {
        self.of_backups.push_front((now, BackupEvent { age: Duration::ZERO, is_warning, text }));
        self.of_backups.truncate(BACKUP_EVENTS_MAX);
    }

    /// Dates the event back to the last reply. It is recorded when the contact returns, and until then only in the
    /// copies that a status makes.
    pub(super) fn handle_lost_contact(&mut self) {
        if self.replied_at.is_some() {
            self.record(true, "This node has lost contact with the catalog.".to_owned());
        }
    }

    /// Call this before the other methods, for each reply to a poll. A reply is expected within `fresh_for`.
    pub(super) fn handle_reply(&mut self, leader: NodeId, timestamp_micros: u64, now: Duration, fresh_for: Duration) {
        let gap = self.replied_at.replace(now).map(|before| now.saturating_sub(before));
        let absence = gap.filter(|gap| *gap > fresh_for.max(CONTACT_TIMEOUT));
        if absence.is_some() {
            self.handle_lost_contact();
        }

        self.now = Duration::from_micros(timestamp_micros);
        if let Some(absence) = absence {
            self.note(format!("The catalog is reachable again, after {}.", duration(absence)));
        }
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

    /// Call this when a complete copy of the catalog has changed.
    pub(super) fn handle_placement(&mut self, head: &Head, entries: &RangeMap<Entry>) {
        let was_emptied = |id: &NodeId| self.emptied.as_ref().is_some_and(|emptied| emptied.contains(id));
        let drained = head.nodes.iter().filter(|(_, node)| node.state == NodeState::Drained).map(|(id, _)| *id);
        let emptied: BTreeSet<NodeId> = drained.filter(|id| was_emptied(id) || head.is_unused(*id, entries)).collect();

        let Some(earlier) = self.emptied.replace(emptied.clone()) else { return };
        for id in emptied.difference(&earlier) {
            self.note(format!("The drain of node {id} is complete."));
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

        assert!(history.events(Vec::new(), SystemTime::UNIX_EPOCH).iter().all(|event| !event.is_warning));
    }

    #[test]
    fn the_events_of_many_partitions_do_not_displace_those_of_a_node() {
        let catalog = bootstrap(&config(&[1, 2]));
        let mut history = History::default();

        history.handle_contacts(&catalog.head, &[NodeId(1)]);
        for _ in 0..1000 {
            history.handle_entry(catalog.entries.values().next().unwrap(), &[]);
        }

        let events = history.events(Vec::new(), SystemTime::UNIX_EPOCH);
        assert_eq!(events.len(), PARTITION_EVENTS_MAX + 1);
        assert_eq!(events[PARTITION_EVENTS_MAX].text, "Node 2 is silent.");
    }
}
