//! Chooses a copy of every key, and determines which writes that copy may lack. This module performs no I/O.
//!
//! A range is reported as complete only if the survivors prove it. Missing evidence always counts as a possible loss.

use super::coverage::Unclaimed;
use super::survivor::{Evidence, LogEnd, StoredReplica, Survivor};
use crate::catalog::round_robin;
use crate::config::{NodeSpec, REPLICAS_MAX};
use crate::erased::{OrderBy, OrderedMap};
use crate::partition::Members;
use crate::range::KeyRange;
use raftyard_raft::{GroupId, LogIndex, NodeId, Term};
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::collections::BTreeSet;

/// How much of a partition has survived.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Condition {
    /// A majority of the voters that the newest copy lists have survived. The copy has all acknowledged writes if their logs
    /// were read and no commands are skipped, or if the partition had a leader among them when they were shut down. Otherwise it may
    /// lack the latest writes.
    Majority,
    /// The chosen copy may lack acknowledged writes. Too few voters have survived with intact logs, or the keys may
    /// have moved to another partition whose later writes are unknown.
    Minority,
    /// No copy has survived. The partition starts empty.
    Lost,
}

/// A partition of the recovered cluster. See [`RecoveredRange`](super::RecoveredRange) for the fields.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Choice {
    pub(super) range: KeyRange,
    pub(super) nodes: Vec<NodeId>,
    pub(super) condition: Condition,
    pub(super) commands_skipped: u64,
    pub(super) differs: bool,
    pub(super) has_newer_quarantined_copy: bool,
}

/// One survivor's copy of a partition.
struct Candidate<'a> {
    node: NodeId,
    stored: &'a StoredReplica,
    log: LogEnd,
    evidence: Evidence,
}

/// A choice, and the copy that has its data.
type Chosen<'a> = (Choice, &'a Candidate<'a>);

impl Choice {
    pub(super) const fn new(range: KeyRange, nodes: Vec<NodeId>, condition: Condition) -> Choice {
        Choice { range, nodes, condition, commands_skipped: 0, differs: false, has_newer_quarantined_copy: false }
    }
}

impl Candidate<'_> {
    const fn group(&self) -> GroupId {
        self.stored.descriptor.group
    }

    /// The term comes before the index, as in an election, because replayed entries need not be committed.
    const fn position(&self) -> (Term, LogIndex) {
        (self.log.term, self.stored.applied)
    }

    /// Orders all copies of a key, because a key's partition gets a higher generation whenever the key changes its
    /// group.
    fn version(&self) -> (u64, (Term, LogIndex)) {
        (self.stored.descriptor.generation, self.position())
    }

    /// Any sound copy comes before a quarantined copy, and a newer copy comes before an older copy.
    fn rank(&self) -> impl Ord + use<> {
        (self.evidence.is_quarantined, Reverse((self.version(), self.group())))
    }
}

/// Returns ranges that cover all keys, in ascending order. Each copy contributes the keys that no better copy has.
pub(super) fn choose_copies(survivors: &[Survivor], ring: &[NodeSpec], replicas: usize) -> Vec<Choice> {
    let mut candidates = list_candidates(survivors);
    candidates.order_by_key(Candidate::rank);

    let mut unclaimed = Unclaimed::all();
    let mut chosen = claim_keys(&candidates, &mut unclaimed);
    chosen.order_by(|(left, _), (right, _)| left.range.start.cmp(&right.range.start));

    for quarantined in candidates.iter().filter(|candidate| candidate.evidence.is_quarantined) {
        note_passed_over(&mut chosen, quarantined);
    }
    note_merges(&mut chosen);

    let start_empty = |(index, range)| Choice::new(range, round_robin(ring, index, replicas), Condition::Lost);
    let lost = unclaimed.into_ranges().enumerate().map(start_empty);

    let mut choices: Vec<Choice> = chosen.into_iter().map(|(choice, _)| choice).chain(lost).collect();
    choices.order_by(|left, right| left.range.start.cmp(&right.range.start));
    choices
}

fn list_candidates(survivors: &[Survivor]) -> Vec<Candidate<'_>> {
    let has_terms =
        survivors.iter().all(|Survivor(inventory, details, _)| inventory.replicas.len() == details.ends.len());
    let differing: BTreeSet<_> = survivors.iter().flat_map(|Survivor(_, details, _)| &details.differing).collect();
    let quarantines = logged_quarantines(survivors);

    let mut candidates = Vec::new();
    for Survivor(inventory, details, evidence) in survivors {
        for (index, stored) in inventory.replicas.iter().enumerate() {
            let member = stored.id_on(inventory.old_id);
            let of_earlier_release = Evidence { member, may_be_merged: true, ..Evidence::default() };
            let mut evidence = evidence.get(index).cloned().unwrap_or(of_earlier_release);

            // Another log or the catalog may know of a difference that this replica has not learned.
            let quarantined_at = quarantines.get(&(stored.descriptor.group, inventory.old_id));
            evidence.is_quarantined |= quarantined_at.is_some_and(|index| *index > stored.applied);
            evidence.is_quarantined |= member.is_some_and(|id| differing.contains(&(stored.descriptor.group, id)));

            let log = if has_terms { details.ends[index].clone() } else { LogEnd::default() };
            candidates.push(Candidate { node: inventory.new_id, stored, log, evidence });
        }
    }
    candidates
}

/// Returns the index of the last entry in any log that quarantines a group's replica on an old node.
fn logged_quarantines(survivors: &[Survivor]) -> OrderedMap<(GroupId, NodeId), LogIndex> {
    let copies = survivors.iter().flat_map(|Survivor(inventory, _, evidence)| inventory.replicas.iter().zip(evidence));
    let mut quarantines = OrderedMap::new();

    for (stored, evidence) in copies {
        for (&node, &index) in &evidence.quarantines {
            let last = quarantines.entry((stored.descriptor.group, node)).or_insert(index);
            *last = index.max(*last);
        }
    }
    quarantines
}

/// Visits the candidates, which are sorted by rank. All copies of the same rank become voters.
fn claim_keys<'a>(candidates: &'a [Candidate<'a>], unclaimed: &mut Unclaimed) -> Vec<Chosen<'a>> {
    let mut by_group = OrderedMap::<GroupId, Vec<&Candidate<'_>>>::new();
    for candidate in candidates {
        by_group.entry(candidate.group()).or_default().push(candidate);
    }

    let mut chosen = Vec::new();
    for equals in candidates.chunk_by(|left, right| left.rank() == right.rank()) {
        let copy = &equals[0];
        let peers = &by_group[&copy.group()];
        let has_majority = has_majority(copy, peers);

        // The longest log need not belong to the chosen copy.
        let longer_logs = peers.iter().filter(|peer| peer.log.last > copy.position());
        let commands_skipped = longer_logs.map(|peer| peer.log.skipped).max().unwrap_or(0);

        // The rotation spreads the leaders.
        let mut nodes: Vec<NodeId> = equals.iter().map(|equal| equal.node).collect();
        nodes.rotate_left(chosen.len() % equals.len());
        nodes.truncate(REPLICAS_MAX);

        for range in unclaimed.claim(&copy.stored.descriptor.range) {
            let is_current = has_majority && range == copy.stored.descriptor.range;
            let choice = Choice {
                range,
                nodes: nodes.clone(),
                condition: if is_current { Condition::Majority } else { Condition::Minority },
                commands_skipped,
                differs: copy.evidence.is_quarantined,
                has_newer_quarantined_copy: false,
            };
            chosen.push((choice, copy));
        }
    }
    chosen
}

/// Whether `peers` are a majority of the copy's members, and of any later members that only a log lists.
fn has_majority(copy: &Candidate<'_>, peers: &[&Candidate<'_>]) -> bool {
    let has_survived = |id| peers.iter().any(|peer| peer.evidence.member == Some(id));
    let has_quorum = |members: &Members| members.configuration.has_quorum(has_survived);

    let current_logs = peers.iter().filter(|peer| peer.log.last >= copy.position());
    has_quorum(&copy.stored.members) && current_logs.filter_map(|peer| peer.log.members.as_ref()).all(has_quorum)
}

/// Lists the writes that only a quarantined copy has. `chosen` is in the order of the keys.
fn note_passed_over(chosen: &mut [Chosen<'_>], quarantined: &Candidate<'_>) {
    let range = &quarantined.stored.descriptor.range;
    let first = chosen.partition_point(|(choice, _)| choice.range.end.as_ref().is_some_and(|end| *end <= range.start));
    let overlapping = chosen[first..].iter_mut().take_while(|(choice, _)| choice.range.overlaps(range));

    for (choice, copy) in overlapping.filter(|(_, copy)| copy.version() < quarantined.version()) {
        choice.condition = Condition::Minority;
        choice.has_newer_quarantined_copy = true;

        // The indexes of different groups cannot be compared.
        if copy.group() == quarantined.group() {
            let later = quarantined.stored.applied.0.saturating_sub(copy.stored.applied.0);
            choice.commands_skipped = choice.commands_skipped.max(later + quarantined.log.skipped);
        }
    }
}

/// The log of a merge's target decides the merge, and has the later writes to the source's keys. A frozen source is
/// therefore only as complete as its left neighbour. `chosen` is in the order of the keys.
fn note_merges(chosen: &mut [Chosen<'_>]) {
    let mut left: Option<&Chosen<'_>> = None;

    for current in chosen {
        let (source, copy) = &mut *current;

        if copy.evidence.may_be_merged && !source.range.start.is_empty() {
            let target = left.filter(|(_, left)| left.stored.descriptor.next == Some(copy.group()));
            if target.is_none_or(|(target, _)| target.condition != Condition::Majority) {
                source.condition = Condition::Minority;
            }
            source.commands_skipped += target.map_or(0, |(target, _)| target.commands_skipped);
        }

        left = Some(current);
    }
}

#[cfg(test)]
mod tests;
