//! The invariants that must hold after every step and at the end of a run.

pub(crate) mod deadlines;
pub(crate) mod ledger;
mod lost_state;
mod progress;
mod recovery;

use crate::checks::lost_state::LostState;
use crate::machine::operation;
use raftyard_raft::{DiskLoss, EntryKind, GroupId, LogIndex, Raft, ReplicaId, Role, Term};
use raftyard_runtime::group::{EntryContent, LogEntry};
use std::collections::{BTreeMap, BTreeSet};

/// The facts that have been observed about all groups.
#[derive(Debug, Default)]
pub(crate) struct Checks {
    leaders: BTreeMap<(GroupId, Term), ReplicaId>,
    /// The committed entries of each group, as term and operation (0 if the entry is not a command). The operation is `None` if
    /// no replica had the entry in memory when it was committed.
    committed: BTreeMap<GroupId, Vec<(Term, Option<u64>)>>,
    /// What has been observed of each replica in its node's current incarnation, by node and group.
    compared: BTreeMap<(usize, GroupId), Observed>,
    /// Replicas that a node's disk lost. Their ids must never be reused, because one id must not have two histories.
    forgotten: BTreeSet<(usize, GroupId, ReplicaId)>,
    /// Replicas that were permanently removed from their nodes.
    removed: BTreeSet<(usize, GroupId, ReplicaId)>,
    /// Replicas whose removal was requested but has not been confirmed.
    leaving: BTreeSet<(usize, GroupId)>,
    /// Operations that were acknowledged as applied, with their group and index.
    acknowledged: BTreeMap<u64, (GroupId, LogIndex)>,
    /// Operations that were rejected and must never be applied.
    rejected: BTreeSet<u64>,
    lost_state: LostState,
    /// The replicas that were seen restricted since the last call to [`Checks::take_restricted`], by node and group.
    restricted: BTreeSet<(usize, GroupId)>,
    /// Groups that a drill gives more than one history on purpose.
    forked: BTreeSet<GroupId>,
}

/// The placeholder for a committed entry that was never observed. Real terms start at one.
const UNKNOWN: (Term, Option<u64>) = (Term(0), None);

#[derive(Clone, Copy, Debug, Default)]
struct Observed {
    replica: ReplicaId,
    /// The index up to which the replica's committed entries have been compared.
    upto: LogIndex,
    /// The index up to which the replica's log is committed and durable. It must never lose these entries.
    durable_commit: LogIndex,
    /// Whether the replica has had a term, members or a restriction. Until then it cannot have voted or acknowledged anything.
    has_history: bool,
}

impl Checks {
    /// Checks a replica after a step.
    pub(crate) fn observe(&mut self, node: usize, raft: &Raft) -> Result<(), String> {
        let group = raft.group();
        if self.forked.contains(&group) {
            return Ok(());
        }
        let location = || format!("node {} group {group}", node + 1);
        if raft.role() == Role::Leader {
            let leader = *self.leaders.entry((group, raft.term())).or_insert(raft.replica());
            if leader != raft.replica() {
                let (term, replica) = (raft.term(), raft.replica());
                return Err(format!("group {group} term {term} has two leaders: replicas {leader} and {replica}"));
            }
        }
        self.lost_state.observe(node, raft)?;
        if raft.applied() > raft.commit().min(raft.durable()) {
            return Err(format!("{}: applied beyond what is committed and durable", location()));
        }
        if self.forgotten.contains(&(node, group, raft.replica())) {
            return Err(format!("{}: replica {} was lost, but exists again", location(), raft.replica()));
        }
        if self.removed.contains(&(node, group, raft.replica())) {
            return Err(format!("{}: replica {} was removed, but exists again", location(), raft.replica()));
        }
        let known = self.compared.entry((node, group)).or_default();
        if known.replica != raft.replica() {
            // This is a new replica, so the earlier observations do not apply.
            *known = Observed { replica: raft.replica(), ..Observed::default() };
        }
        known.has_history |=
            raft.term() > Term(0) || !raft.configuration().is_empty() || raft.limit() != DiskLoss::None;
        // A snapshot from the leader replaces the log before it is durable. A durable entry after the base proves that the base
        // is durable too.
        let durable_commit = raft.commit().min(raft.durable());
        if durable_commit != known.durable_commit && raft.durable() > raft.base().position.index {
            known.durable_commit = durable_commit;
        }
        let compared = &mut known.upto;
        if raft.limit() != DiskLoss::None {
            self.restricted.insert((node, group));
            // The replica's disk lost data, and it was reopened with the rest, so its commit index may be lower.
            *compared = raft.commit().min(*compared);
        }
        if raft.commit() < *compared {
            return Err(format!("{}: the commit index went back from {compared} to {}", location(), raft.commit()));
        }
        let committed = self.committed.entry(group).or_default();
        let (left, right) = raft.entries(compared.next(), raft.commit());
        let mut held = left.iter().chain(right).peekable();
        for index in (compared.0 + 1..=raft.commit().0).map(LogIndex) {
            let entry = held.next_if(|entry| entry.index == index);
            let next = committed.len() as u64 + 1;
            let Some(term) = raft.entry_term(index) else {
                // An entry that was compacted in the same turn as it was committed cannot be observed.
                if next == index.0 {
                    committed.push(UNKNOWN);
                }
                continue;
            };
            let operation = entry.map(|e| if e.kind == EntryKind::Command { operation(&e.data) } else { 0 });
            let found = (term, operation);
            match committed.get_mut(index.0 as usize - 1) {
                None if next == index.0 => committed.push(found),
                None => return Err(format!("{}: commits skip to {index}", location())),
                Some(known) if *known == UNKNOWN => *known = found,
                Some((known, of)) if *known != term || (of.is_some() && operation.is_some() && *of != operation) => {
                    return Err(format!(
                        "{}: entry {index} was committed as {known:?} {of:?}, now as {found:?}",
                        location()
                    ));
                }
                Some((_, of)) => *of = of.or(operation),
            }
        }
        *compared = raft.commit();
        Ok(())
    }

    /// Checks a restarted node, which has lost its volatile state. `found` contains the replicas on its disk, or is `None` if the
    /// disk was replaced. If the disk is `is_intact` (not corrupt), it must still have every replica with all its committed, durable
    /// entries.
    pub(crate) fn restarted(
        &mut self,
        node: usize,
        found: Option<BTreeMap<GroupId, &Raft>>,
        is_intact: bool,
    ) -> Result<(), String> {
        for ((_, group), known) in self.compared.extract_if(.., |(of, _), _| *of == node) {
            let Some(found) = &found else {
                self.lost_state.record_loss(node, group, known.replica, known.durable_commit);
                continue;
            };
            let raft = found.get(&group).filter(|raft| raft.replica() == known.replica);
            let last = raft.map(|raft| raft.last().index);
            let is_leaving = self.leaving.contains(&(node, group));
            if is_intact && last.is_none_or(|last| last < known.durable_commit) && !(is_leaving && last.is_none()) {
                let (location, Observed { replica, durable_commit, .. }) = (node + 1, known);
                let what = last.map_or("nothing".to_owned(), |last| format!("its log up to {last}"));
                return Err(format!(
                    "node {location} group {group}: replica {replica} had its log up to {durable_commit}, committed and durable; on a disk \
                     that lost nothing, recovery finds {what}"
                ));
            }
            // A node may lose a new, empty replica before any configuration contains its id. The node then chooses the same
            // id again, which is safe because the id has no history.
            if raft.is_none() && known.has_history {
                self.forgotten.insert((node, group, known.replica));
            }
        }
        self.leaving.retain(|(of, _)| *of != node);
        if found.is_none() {
            // The replicas that the old disk lost do not apply to a new disk.
            self.forgotten.retain(|(of, ..)| *of != node);
        }
        if found.is_none() || !is_intact {
            // The record of a removal may be among the lost data.
            self.removed.retain(|(of, ..)| *of != node);
        }
        Ok(())
    }

    /// Returns the replicas that were restricted at any time since the previous call.
    pub(crate) fn take_restricted(&mut self) -> BTreeSet<(usize, GroupId)> {
        std::mem::take(&mut self.restricted)
    }

    /// Records that a node is restored from an older disk copy, which may contain replicas that the node has lost since.
    pub(crate) fn rolled_back(&mut self, node: usize) {
        self.forgotten.retain(|(of, ..)| *of != node);
    }

    /// Records that a node is asked to remove its replica of a group.
    pub(crate) fn removal_requested(&mut self, node: usize, group: GroupId) {
        self.leaving.insert((node, group));
    }

    /// Records that a node has removed its replica of a group. A later replica on that node starts from scratch.
    pub(crate) fn removed(&mut self, node: usize, group: GroupId, replica: ReplicaId) {
        self.compared.remove(&(node, group));
        self.removed.insert((node, group, replica));
    }

    /// Forgets a group that was permanently removed from all its nodes and is created again.
    pub(crate) fn reset_group(&mut self, group: GroupId) {
        self.leaders.retain(|(of, _), _| *of != group);
        self.committed.remove(&group);
        self.lost_state.reset_group(group);
        self.acknowledged.retain(|_, (of, _)| *of != group);
    }

    /// Stops checking the replicas of a group against each other.
    pub(crate) fn allow_forks(&mut self, group: GroupId) {
        self.forked.insert(group);
        self.compared.retain(|(_, of), _| *of != group);
    }

    /// Records that a replica failed. It may restart with a lower commit index.
    pub(crate) fn failed(&mut self, node: usize, group: GroupId) {
        self.compared.remove(&(node, group));
    }

    /// Checks and records an operation that was acknowledged to its client.
    pub(crate) fn acknowledged(&mut self, group: GroupId, operation: u64, index: LogIndex) -> Result<(), String> {
        let entry = self.committed.get(&group).and_then(|entries| entries.get(index.0 as usize - 1));
        if entry.is_none_or(|(_, committed)| committed.is_some_and(|committed| committed != operation)) {
            return Err(format!("operation {operation} was acknowledged at {group}/{index}, but there is {entry:?}"));
        }
        match self.acknowledged.insert(operation, (group, index)) {
            None => Ok(()),
            Some(before) => Err(format!("operation {operation} was acknowledged twice: {before:?}")),
        }
    }

    /// Requires that an operation is applied in the end, without comparing it with the entry at its index.
    pub(crate) fn expect_applied(&mut self, group: GroupId, operation: u64, index: LogIndex) {
        self.acknowledged.insert(operation, (group, index));
    }

    /// Checks the entries that a caller read from a node's log, starting at `first`.
    pub(crate) fn read(&self, group: GroupId, first: LogIndex, entries: &[LogEntry]) -> Result<(), String> {
        for (index, entry) in (first.0..).zip(entries) {
            let operation = if let EntryContent::Command(data) = &entry.content { operation(data) } else { 0 };
            let known = self.committed.get(&group).and_then(|committed| committed.get(index as usize - 1));
            // If no replica had an entry in memory when it was committed, at most its term is known.
            let same = known.is_some_and(|known| {
                *known == UNKNOWN || known.0 == entry.term && known.1.is_none_or(|committed| committed == operation)
            });
            if entry.index.0 != index || !same {
                return Err(format!("group {group}: entry {index} was read as {entry:?}, but there is {known:?}"));
            }
        }
        Ok(())
    }

    /// Records that an operation was rejected, so it must never be applied.
    pub(crate) fn rejected(&mut self, operation: u64) {
        self.rejected.insert(operation);
    }

    /// Checks that a group has committed no operation that was rejected.
    pub(crate) fn check_rejected_writes(&self, group: GroupId) -> Result<(), String> {
        let mut operations = self.committed.get(&group).into_iter().flatten().filter_map(|(_, operation)| *operation);
        match operations.find(|operation| self.rejected.contains(operation)) {
            Some(operation) => Err(format!("group {group}: operation {operation} was rejected but is committed")),
            None => Ok(()),
        }
    }

    /// Checks that all replicas of a group applied the same operations, including every acknowledged operation exactly once.
    pub(crate) fn converged(&self, group: GroupId, replicas: &[Vec<u64>]) -> Result<(), String> {
        if let Some(other) = replicas.iter().find(|other| **other != replicas[0]) {
            let same = other.iter().zip(&replicas[0]).take_while(|(a, b)| a == b).count();
            return Err(format!("group {group}: replicas applied different commands from position {same} on"));
        }
        let mut counts: BTreeMap<u64, u32> = BTreeMap::new();
        for operation in &replicas[0] {
            *counts.entry(*operation).or_default() += 1;
        }
        if let Some((operation, count)) = counts.iter().find(|(_, count)| **count > 1) {
            return Err(format!("group {group}: operation {operation} was applied {count} times"));
        }
        if let Some(operation) = counts.keys().find(|operation| self.rejected.contains(operation)) {
            return Err(format!("group {group}: operation {operation} was rejected but is applied"));
        }
        for (operation, _) in self.acknowledged.iter().filter(|(_, (of, _))| *of == group) {
            if !counts.contains_key(operation) {
                return Err(format!("group {group}: operation {operation} was acknowledged and is lost"));
            }
        }
        Ok(())
    }
}
