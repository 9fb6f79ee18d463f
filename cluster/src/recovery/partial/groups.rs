//! What the survivors know about each group, and whether they can still elect its leader.

use crate::catalog::Entry;
use crate::erased::OrderedMap;
use crate::partition::{Attempt, INITIAL_POSITION, Members, Phase, Record};
use crate::range::Descriptor;
use raftyard_node::entries::{LogIndex, Term};
use raftyard_node::{GroupId, NodeId, ReplicaId};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// The term comes first, as in an election.
type Position = (Term, LogIndex);

/// The replicas of all survivors, and the catalog as it was afterwards. The reports are from different moments.
#[derive(Debug, Default)]
pub(crate) struct Census {
    pub(crate) survivors: OrderedMap<NodeId, Vec<ReplicaReport>>,
    pub(crate) entries: Vec<Entry>,
    /// The survivors that should get the ranges without a copy. There is at least one.
    pub(crate) hosts: Vec<NodeId>,
    /// The time of day in microseconds.
    pub(crate) micros: u64,
}

/// What one node has of a group. The order of the fields is part of the wire format.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ReplicaReport {
    pub(crate) group: GroupId,
    pub(crate) copy: Option<StoredCopy>,
    pub(crate) log: Option<LogReport>,
    /// Whether the replica is applying committed entries or is receiving a snapshot.
    pub(crate) is_busy: bool,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct StoredCopy {
    pub(crate) record: Arc<Record>,
    pub(crate) applied: LogIndex,
    /// The position that the copy would have after a replay of its log.
    pub(crate) replayed: Position,
    /// The number of commands after that position.
    pub(crate) commands_skipped: u64,
    pub(crate) is_quarantined: bool,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct LogReport {
    pub(crate) replica: ReplicaId,
    /// The newest members in the log, which need not be committed.
    pub(crate) members: Option<Members>,
    /// `None` if the replica has failed.
    pub(crate) last: Option<Position>,
    pub(crate) leads: bool,
}

#[derive(Default)]
pub(super) struct Group<'a> {
    pub(super) entry: Option<&'a Entry>,
    pub(super) replicas: OrderedMap<NodeId, &'a ReplicaReport>,
    /// If this is false, the group will never have another leader.
    pub(super) is_electable: bool,
}

impl Census {
    pub(super) fn groups(&self) -> OrderedMap<GroupId, Group<'_>> {
        let mut groups = OrderedMap::<GroupId, Group<'_>>::new();
        for entry in &self.entries {
            groups.entry(entry.descriptor.group).or_default().entry = Some(entry);
        }
        for (node, reports) in &self.survivors {
            for report in reports {
                groups.entry(report.group).or_default().replicas.insert(*node, report);
            }
        }

        for group in groups.values_mut() {
            group.is_electable = group.replicas.values().any(|candidate| group.may_elect(candidate, self));
        }
        groups
    }
}

impl<'a> Group<'a> {
    pub(super) fn copies(&self) -> impl Iterator<Item = (NodeId, &'a StoredCopy)> {
        self.replicas.iter().filter_map(|(node, report)| Some((*node, report.copy.as_ref()?)))
    }

    pub(super) fn descriptors(&self) -> impl Iterator<Item = &'a Descriptor> {
        let stored = self.copies().map(|(_, copy)| &copy.record.descriptor);
        stored.chain(self.entry.map(|entry| &entry.descriptor))
    }

    pub(super) fn newest_record(&self) -> Option<&'a Record> {
        self.copies().max_by_key(|(_, copy)| copy.applied).map(|(_, copy)| &*copy.record)
    }

    /// Returns the merge for which the group is frozen, unless a log has later entries that may end the freeze.
    pub(super) fn lasting_freeze(&self) -> Option<Attempt> {
        let Phase::Frozen(attempt) = self.newest_record()?.phase else { return None };
        let applied = self.copies().map(|(_, copy)| copy.applied).max()?;

        let mut logs = self.replicas.values().filter_map(|report| report.log.as_ref());
        logs.all(|log| log.last.is_some_and(|(_, last)| last <= applied)).then_some(attempt)
    }

    /// Returns a node on which the group's state may change without an election.
    pub(super) fn active_node(&self) -> Option<NodeId> {
        self.find_node(|report| report.is_busy || report.log.as_ref().is_some_and(|log| log.leads))
    }

    /// Whether a replica is receiving or applying data, although no survivor knows the group's range.
    pub(super) fn is_arriving(&self) -> bool {
        self.descriptors().next().is_none() && self.find_node(|report| report.is_busy).is_some()
    }

    pub(super) fn failed_node(&self) -> Option<NodeId> {
        self.find_node(|report| report.copy.is_some() && report.log.as_ref().is_some_and(|log| log.last.is_none()))
    }

    fn find_node(&self, matches: impl Fn(&ReplicaReport) -> bool) -> Option<NodeId> {
        self.replicas.iter().find(|(_, report)| matches(report)).map(|(node, _)| *node)
    }

    /// Whatever is unknown counts in favour of the candidate.
    fn may_elect(&self, candidate: &ReplicaReport, census: &Census) -> bool {
        let Some(copy) = &candidate.copy else { return false };
        let (members, last) = match &candidate.log {
            Some(log) => (log.members.as_ref(), log.last.map(|last| last.max(copy.replayed))),
            // The node is about to create this replica.
            None if copy.applied == INITIAL_POSITION.index => (None, Some(copy.replayed)),
            None => return false,
        };

        let configuration = &members.unwrap_or(&copy.record.members).configuration;
        configuration.has_quorum(|voter| {
            let node = configuration.node_of(voter).filter(|node| census.survivors.contains_key(node));
            node.is_some_and(|node| self.may_vote(node, voter, last))
        })
    }

    fn may_vote(&self, node: NodeId, voter: ReplicaId, candidate: Option<Position>) -> bool {
        match self.replicas.get(&node).and_then(|report| report.log.as_ref()) {
            Some(log) if log.replica == voter => candidate.is_none() || log.last <= candidate,
            Some(log) if log.replica > voter => false,
            // The node may still create the replica, unless the group has removed it.
            _ => self
                .entry
                .map(|entry| &entry.members.configuration)
                .is_none_or(|listed| listed.node_of(voter).is_some() || voter > listed.highest_replica()),
        }
    }
}
