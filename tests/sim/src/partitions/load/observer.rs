//! Checks that load and the cluster's own work never cause a verdict of failure, an outage or a discarded copy, and
//! that no move lowers the spread over zones. It sees every judgement, every configuration and every copy.

use super::{STALL_TIMEOUT, TIMEOUTS};
use crate::partitions::checks::Ownership;
use crate::partitions::node_spec;
use crate::partitions::timing::StoreEvent;
use crate::shape::PROPOSAL_TIMEOUT;
use crate::world::World;
use raftyard_cluster::simulation::Finding;
use raftyard_cluster::{KeyRange, NodeCondition, PartitionEvent, PartitionStore};
use raftyard_raft::{Configuration, GroupId, Instant, NodeId, Raft, Term};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::mpsc::Receiver;
use std::time::Duration;

/// The time that a node has to connect and to poll, after its start or its addition.
const ARRIVAL_TIME: Duration = Duration::from_secs(4);

/// The truth about a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Presence {
    /// The node has run as a member since this time.
    Since(Instant),
    /// The node is stopped for maintenance, or is being added.
    Absent,
    Dead,
}

pub(in crate::partitions) struct Observer {
    events: Receiver<(usize, StoreEvent)>,
    presence: BTreeMap<NodeId, Presence>,
    /// The node that has died, or that the operator removes.
    leaving: Option<NodeId>,
    drained: Option<NodeId>,
    /// The node that has stopped, or that hands over its leaders in order to stop.
    stopping: Option<NodeId>,
    /// The key at which the operator is merging two partitions.
    merge_key: Option<u8>,
    /// The latest configuration of each group that is not joint, and the node that has last led the group.
    groups: BTreeMap<GroupId, (Configuration, NodeId)>,
    /// The latest term in which each group had a leader.
    terms: BTreeMap<GroupId, Term>,
    /// The replicas that have installed a copy, each with whether it has become a voter.
    copies: BTreeMap<(NodeId, GroupId), bool>,
    /// The learners whose own node or whose leader was stopping, or that the operator's merge has made useless.
    excused: BTreeSet<(NodeId, GroupId)>,
    /// The former voters whose nodes have not become members again.
    replaced: BTreeSet<(NodeId, GroupId)>,
}

impl Observer {
    pub(super) fn new(nodes: usize, events: Receiver<(usize, StoreEvent)>) -> Observer {
        Observer {
            events,
            presence: (1..=nodes as u64).map(|id| (NodeId(id), Presence::Since(Instant(0)))).collect(),
            leaving: None,
            drained: None,
            stopping: None,
            merge_key: None,
            groups: BTreeMap::new(),
            terms: BTreeMap::new(),
            copies: BTreeMap::new(),
            excused: BTreeSet::new(),
            replaced: BTreeSet::new(),
        }
    }

    pub(super) fn set_presence(&mut self, node: NodeId, presence: Presence) {
        self.presence.insert(node, presence);
    }

    pub(super) const fn note_leaving(&mut self, node: NodeId) {
        self.leaving = Some(node);
    }

    pub(super) const fn note_drained(&mut self, node: NodeId) {
        self.drained = Some(node);
    }

    pub(super) const fn set_merge_key(&mut self, key: Option<u8>) {
        self.merge_key = key;
    }

    /// A node that stops may need new copies when it returns.
    pub(super) fn set_stopping(&mut self, node: Option<NodeId>) {
        self.stopping = node;
        self.copies.retain(|(host, _), _| Some(*host) != node);
        self.excuse_interrupted_copies();
    }

    fn excuse_interrupted_copies(&mut self) {
        let Some(node) = self.stopping else { return };

        for (group, (members, leader)) in &self.groups {
            let affected = members.learners().filter(|learner| learner.node == node || *leader == node);
            self.excused.extend(affected.map(|learner| (learner.node, *group)));
        }
    }

    /// The source of a merge must move to the target's nodes, so the operator's request cancels its other moves.
    fn excuse_superseded_copies(&mut self, ownership: &Ownership) {
        let Some(key) = self.merge_key else { return };

        let targets = ownership.newest().filter(|own| own.descriptor.range().end.as_deref() == Some(&[key]));
        let target = targets.max_by_key(|own| own.descriptor.generation());
        let Some((target, source)) = target.zip(ownership.group_at(&[key])) else { return };
        let Some((members, _)) = self.groups.get(&source) else { return };

        let superseded = members.learners().filter(|learner| target.members.member_on(learner.node).is_none());
        self.excused.extend(superseded.map(|learner| (learner.node, source)));
    }

    pub(in crate::partitions) fn observe_leader(&mut self, raft: &Raft) -> Result<(), String> {
        let group = raft.group();

        // A leader that has not heard of its successor yet still has an earlier configuration.
        let latest_term = self.terms.entry(group).or_insert_with(|| raft.term());
        if raft.term() < *latest_term {
            return Ok(());
        }
        *latest_term = raft.term();

        let members: &Configuration = raft.configuration();
        let Some(leader) = members.node_of(raft.replica()) else { return Ok(()) };
        if members.is_joint() || self.groups.get(&group).is_some_and(|known| (&known.0, known.1) == (members, leader)) {
            return Ok(());
        }

        for voter in members.voters() {
            self.copies.entry((voter.node, group)).and_modify(|has_voted| *has_voted = true);
            self.excused.remove(&(voter.node, group));
        }

        let Some((before, _)) = self.groups.insert(group, (members.clone(), leader)) else { return Ok(()) };
        self.replaced.extend(before.voters().map(|voter| (voter.node, group)));
        self.replaced.retain(|(node, own)| *own != group || members.member_on(*node).is_none());

        self.excuse_interrupted_copies();
        self.check_spread(group, &before, members)
    }

    fn check_spread(&self, group: GroupId, before: &Configuration, after: &Configuration) -> Result<(), String> {
        // The replacement of a dead voter is not voluntary, and a zone ends with its last node.
        let living = before.voters().map(|voter| voter.node).filter(|node| self.presence[node] != Presence::Dead);
        let staying = self.presence.keys().copied().filter(|node| Some(*node) != self.leaving);
        let required = count_zones(living).min(count_zones(staying));

        if count_zones(after.voters().map(|voter| voter.node)) < required {
            return Err(format!("a move lowers the spread over zones: group {group} from {before:?} to {after:?}"));
        }
        Ok(())
    }

    fn check_finding(&self, finding: Finding, now: Instant) -> Result<(), String> {
        let (node, verdict) = match finding {
            Finding::Outage => return Err("an outage is declared".to_owned()),
            Finding::Failed(node, condition) => (node, condition.to_string()),
            Finding::Down(node) => (node, "down".to_owned()),
            Finding::Impaired(node) => (node, "impaired".to_owned()),
        };

        let is_about_contact =
            matches!(finding, Finding::Failed(_, NodeCondition::Silent | NodeCondition::Unreachable));
        let is_true = match self.presence[&node] {
            Presence::Since(arrival) => is_about_contact && now < arrival.after(ARRIVAL_TIME),
            Presence::Absent => is_about_contact,
            Presence::Dead => true,
        };
        is_true.then_some(()).ok_or_else(|| format!("a healthy node is judged {verdict}: node {node}"))
    }

    fn observe_partition(&mut self, node: NodeId, event: &PartitionEvent) -> Result<(), String> {
        match event {
            PartitionEvent::Replaced { partition, .. } => {
                let group = partition.group();

                // A voter may finish its installation just after a move has replaced it.
                let has_voted = self.is_voter(node, group) || self.replaced.contains(&(node, group));
                if self.copies.insert((node, group), has_voted).is_some() {
                    self.check_excused(node, group, "a copy is repeated")?;
                }
            }
            PartitionEvent::Removed { partition, .. } => {
                let has_voted = self.copies.remove(&(node, partition.group()));
                if has_voted == Some(false) {
                    self.check_excused(node, partition.group(), "a copy is removed before it has voted")?;
                }
            }
            PartitionEvent::Split { left, right, .. } if self.copies.get(&(node, left.group())) == Some(&false) => {
                self.copies.insert((node, right.group()), self.is_voter(node, right.group()));
            }
            PartitionEvent::Merged { absorbed, .. } => _ = self.copies.remove(&(node, *absorbed)),
            _ => {}
        }

        Ok(())
    }

    fn is_voter(&self, node: NodeId, group: GroupId) -> bool {
        self.groups.get(&group).is_some_and(|(members, _)| members.voters().any(|voter| voter.node == node))
    }

    /// A voter must catch up for as long as it votes, but the move that replaces it must not wait for its snapshot.
    fn check_abort(&self, node: NodeId, group: GroupId) -> Result<(), String> {
        if self.replaced.contains(&(node, group)) {
            return Ok(());
        }
        self.check_excused(node, group, "a transfer is aborted")
    }

    fn check_excused(&self, node: NodeId, group: GroupId, problem: &str) -> Result<(), String> {
        let is_unwanted = [self.leaving, self.drained].contains(&Some(node));
        let is_excused = is_unwanted || self.excused.contains(&(node, group));
        is_excused.then_some(()).ok_or_else(|| format!("{problem}: group {group} on node {node}"))
    }
}

fn count_zones(nodes: impl Iterator<Item = NodeId>) -> usize {
    nodes.map(|node| node_spec(node).zone).collect::<BTreeSet<_>>().len()
}

impl World {
    pub(super) const fn observer(&mut self) -> &mut Observer {
        self.partitions.observer.as_mut().expect("the schedule has an observer")
    }

    /// Checks the findings of the judgements that a node has just made.
    pub(in crate::partitions) fn check_judgements(
        &mut self,
        judge: usize,
        all: Vec<Vec<Finding>>,
    ) -> Result<(), String> {
        let Some(observer) = &self.partitions.observer else { return Ok(()) };
        self.coverage.record_many("judgement checked", all.len() as u64);

        for finding in all.into_iter().flatten() {
            observer.check_finding(finding, self.now).map_err(|problem| format!("{problem}: by node {}", judge + 1))?;
            self.coverage.record_many("stopped node found", matches!(finding, Finding::Down(_)).into());
        }
        Ok(())
    }

    /// Checks what has happened to the copies since the last call.
    pub(in crate::partitions) fn check_copies(&mut self) -> Result<(), String> {
        if let Some(observer) = &mut self.partitions.observer {
            observer.excuse_superseded_copies(&self.partitions.ownership);
        }

        while let Some((node, event)) = self.partitions.observer.as_ref().and_then(|own| own.events.try_recv().ok()) {
            let id = self.nodes[node].id;
            self.log(|_| format!("the store of node {id} reports {event:?}"));

            match event {
                StoreEvent::Installed(time) => self.record_installation(time),
                StoreEvent::AppliedDuringChunk => self.coverage.record("command applied during a chunk's read"),
                StoreEvent::Aborted(range) => {
                    let group = self.partitions.ownership.group_at(&range.start).ok_or("a copy has no partition")?;
                    self.observer().check_abort(id, group)?;
                }
                // A restore may move an empty partition before it fills that partition.
                StoreEvent::Partition(PartitionEvent::Replaced { partition, .. })
                    if self.is_empty(node, partition.range()) => {}
                StoreEvent::Partition(event) => {
                    let is_merge = matches!(event, PartitionEvent::Merged { .. });
                    let is_automatic = self.cluster_config().merge_bytes > 0;
                    self.coverage.record_many("automatic merge", (is_merge && is_automatic).into());

                    self.observer().observe_partition(id, &event)?;
                }
            }
        }

        Ok(())
    }

    fn is_empty(&self, node: usize, range: &KeyRange) -> bool {
        self.nodes[node].machines.lock().store.current().measure(range).is_ok_and(|size| size.bytes == 0)
    }

    fn record_installation(&mut self, time: Duration) {
        for (class, is_hit) in [
            ("instant installation", time.is_zero()),
            ("install > stall timeout", time > STALL_TIMEOUT),
            ("install > proposal_timeout", time > PROPOSAL_TIMEOUT),
            ("install > snapshot_timeout", time > TIMEOUTS.snapshot),
            ("install > down_after", time > self.cluster_config().down_after),
        ] {
            self.coverage.record_many(class, is_hit.into());
        }
    }
}
