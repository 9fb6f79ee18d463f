//! What must hold after every step, and at the end.

use crate::machine::operation;
use crate::memory::Memory;
use raftyard_raft::{DiskLoss, EntryKind, GroupId, LogIndex, Raft, ReplicaId, Role, Term};
use raftyard_runtime::group::{EntryContent, LogEntry};
use std::collections::{BTreeMap, BTreeSet};

/// What is known for sure of all groups.
#[derive(Debug, Default)]
pub(crate) struct Checks {
    leaders: BTreeMap<(GroupId, Term), ReplicaId>,
    /// By group: all committed entries, as term and operation (0: none), if somebody had it in memory when it was committed.
    committed: BTreeMap<GroupId, Vec<(Term, Option<u64>)>>,
    /// By node and group: what is known of its replica in this life.
    compared: BTreeMap<(usize, GroupId), Compared>,
    /// Replicas that a node's disk forgot: no id has two memories.
    forgotten: BTreeSet<(usize, GroupId, ReplicaId)>,
    /// Replicas that were removed from their nodes for good.
    removed: BTreeSet<(usize, GroupId, ReplicaId)>,
    /// Replicas that a node was told to remove, and has not said whether it did.
    leaving: BTreeSet<(usize, GroupId)>,
    /// Operations answered as applied, and where.
    acknowledged: BTreeMap<u64, (GroupId, LogIndex)>,
    /// Operations answered as never to be applied.
    refused: BTreeSet<u64>,
    memory: Memory,
    /// Groups that a drill gives more than one history on purpose.
    forked: BTreeSet<GroupId>,
}

/// A committed entry that nobody has seen: terms begin at one.
const UNKNOWN: (Term, Option<u64>) = (Term(0), None);

#[derive(Clone, Copy, Debug, Default)]
struct Compared {
    replica: ReplicaId,
    /// Up to where its commits were compared.
    upto: LogIndex,
    /// Up to here its log is committed and durable: nothing may ever take this from it.
    kept: LogIndex,
}

impl Checks {
    /// Looks at a replica after a step.
    pub(crate) fn observe(&mut self, node: usize, raft: &Raft) -> Result<(), String> {
        let group = raft.group();
        if self.forked.contains(&group) {
            return Ok(());
        }
        let place = || format!("node {} group {group}", node + 1);
        if raft.role() == Role::Leader {
            let leader = *self.leaders.entry((group, raft.term())).or_insert(raft.replica());
            if leader != raft.replica() {
                let (term, replica) = (raft.term(), raft.replica());
                return Err(format!("group {group} term {term} has two leaders: replicas {leader} and {replica}"));
            }
        }
        self.memory.observe(node, raft)?;
        if raft.applied() > raft.commit().min(raft.durable()) {
            return Err(format!("{}: applied beyond what is committed and durable", place()));
        }
        if self.forgotten.contains(&(node, group, raft.replica())) {
            return Err(format!("{}: replica {} was forgotten, and is here again", place(), raft.replica()));
        }
        if self.removed.contains(&(node, group, raft.replica())) {
            return Err(format!("{}: replica {} was removed, and is here again", place(), raft.replica()));
        }
        let known = self.compared.entry((node, group)).or_default();
        if known.replica != raft.replica() {
            // Another one than before: it knows nothing yet.
            *known = Compared { replica: raft.replica(), ..Compared::default() };
        }
        // A snapshot from its leader is in its place before it is recorded; what was recorded behind it proves that, too.
        if raft.durable() > raft.base().position.index {
            known.kept = raft.commit().min(raft.durable());
        }
        let compared = &mut known.upto;
        if raft.limit() != DiskLoss::None {
            // Its disk lost what it knew, and it was opened again with what is left.
            *compared = raft.commit().min(*compared);
        }
        if raft.commit() < *compared {
            return Err(format!("{}: the commit index went back from {compared} to {}", place(), raft.commit()));
        }
        let committed = self.committed.entry(group).or_default();
        let (left, right) = raft.entries(compared.next(), raft.commit());
        let mut held = left.iter().chain(right).peekable();
        for index in (compared.0 + 1..=raft.commit().0).map(LogIndex) {
            let entry = held.next_if(|entry| entry.index == index);
            let next = committed.len() as u64 + 1;
            let Some(term) = raft.entry_term(index) else {
                // What was compacted is known by nothing but what was made of it, if that happened in the turn of the commit.
                if next == index.0 {
                    committed.push(UNKNOWN);
                }
                continue;
            };
            let operation = entry.map(|e| if e.kind == EntryKind::Command { operation(&e.data) } else { 0 });
            let found = (term, operation);
            match committed.get_mut(index.0 as usize - 1) {
                None if next == index.0 => committed.push(found),
                None => return Err(format!("{}: commits skip to {index}", place())),
                Some(known) if *known == UNKNOWN => *known = found,
                Some((known, of)) if *known != term || (of.is_some() && operation.is_some() && *of != operation) => {
                    return Err(format!(
                        "{}: entry {index} was committed as {known:?} {of:?}, now as {found:?}",
                        place()
                    ));
                }
                Some((_, of)) => *of = of.or(operation),
            }
        }
        *compared = raft.commit();
        Ok(())
    }

    /// A node starts again and knows less. `found` are the replicas on its disk, unless that is a new one; where nothing of it
    /// went bad, each is there, with all that it kept.
    pub(crate) fn restarted(
        &mut self,
        node: usize,
        found: Option<BTreeMap<GroupId, &Raft>>,
        honest: bool,
    ) -> Result<(), String> {
        for ((_, group), known) in self.compared.extract_if(.., |(of, _), _| *of == node) {
            let Some(found) = &found else {
                self.memory.bereave(node, group, known.replica, known.kept);
                continue;
            };
            let raft = found.get(&group).filter(|raft| raft.replica() == known.replica);
            let last = raft.map(|raft| raft.last().index);
            let leaves = self.leaving.contains(&(node, group));
            if honest && last.is_none_or(|last| last < known.kept) && !(leaves && last.is_none()) {
                let (place, Compared { replica, kept, .. }) = (node + 1, known);
                let what = last.map_or("nothing".to_owned(), |last| format!("its log up to {last}"));
                return Err(format!(
                    "node {place} group {group}: replica {replica} had its log up to {kept}, committed and durable; on a disk \
                     that lost nothing a start finds {what} of it"
                ));
            }
            if raft.is_none() {
                self.forgotten.insert((node, group, known.replica));
            }
        }
        self.leaving.retain(|(of, _)| *of != node);
        if found.is_none() {
            // A new disk has nothing of what the old one forgot.
            self.forgotten.retain(|(of, ..)| *of != node);
        }
        if found.is_none() || !honest {
            // That it was removed may be what went bad.
            self.removed.retain(|(of, ..)| *of != node);
        }
        Ok(())
    }

    /// A node gets an older copy of its disk, on which replicas are that it was rid of.
    pub(crate) fn put_back(&mut self, node: usize) {
        self.forgotten.retain(|(of, ..)| *of != node);
    }

    /// A node is told to remove its replica of a group.
    pub(crate) fn leaves(&mut self, node: usize, group: GroupId) {
        self.leaving.insert((node, group));
    }

    /// A node has no replica of a group any more; another that it may get knows nothing.
    pub(crate) fn removed(&mut self, node: usize, group: GroupId, replica: ReplicaId) {
        self.compared.remove(&(node, group));
        self.removed.insert((node, group, replica));
    }

    /// A group was removed for good on all its nodes, and is created again.
    pub(crate) fn begin_anew(&mut self, group: GroupId) {
        self.leaders.retain(|(of, _), _| *of != group);
        self.committed.remove(&group);
        self.memory.begin_anew(group);
        self.acknowledged.retain(|_, (of, _)| *of != group);
    }

    /// Stops checking the replicas of a group against each other.
    pub(crate) fn allow_forks(&mut self, group: GroupId) {
        self.forked.insert(group);
        self.compared.retain(|(_, of), _| *of != group);
    }

    /// A replica failed; it comes back knowing less.
    pub(crate) fn failed(&mut self, node: usize, group: GroupId) {
        self.compared.remove(&(node, group));
    }

    /// A client was told that its operation is applied.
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

    /// Somebody read these entries from a node's log, from `first` on.
    pub(crate) fn read(&self, group: GroupId, first: LogIndex, entries: &[LogEntry]) -> Result<(), String> {
        for (index, entry) in (first.0..).zip(entries) {
            let operation = if let EntryContent::Command(data) = &entry.content { operation(data) } else { 0 };
            let known = self.committed.get(&group).and_then(|committed| committed.get(index as usize - 1));
            // What nobody had in memory when it was committed is known by its term, or not at all.
            let same = known.is_some_and(|known| {
                *known == UNKNOWN || known.0 == entry.term && known.1.is_none_or(|committed| committed == operation)
            });
            if entry.index.0 != index || !same {
                return Err(format!("group {group}: entry {index} was read as {entry:?}, but there is {known:?}"));
            }
        }
        Ok(())
    }

    /// A client was told that its operation will never be applied.
    pub(crate) fn refused(&mut self, operation: u64) {
        self.refused.insert(operation);
    }

    /// All replicas of a group hold the same, with every acknowledged operation in it once.
    pub(crate) fn converged(&self, group: GroupId, replicas: &[Vec<u64>]) -> Result<(), String> {
        if let Some(other) = replicas.iter().find(|other| **other != replicas[0]) {
            let same = other.iter().zip(&replicas[0]).take_while(|(a, b)| a == b).count();
            return Err(format!("group {group}: replicas applied different commands from the {same}. on"));
        }
        let mut counts: BTreeMap<u64, u32> = BTreeMap::new();
        for operation in &replicas[0] {
            *counts.entry(*operation).or_default() += 1;
        }
        if let Some((operation, count)) = counts.iter().find(|(_, count)| **count > 1) {
            return Err(format!("group {group}: operation {operation} was applied {count} times"));
        }
        if let Some(operation) = counts.keys().find(|operation| self.refused.contains(operation)) {
            return Err(format!("group {group}: operation {operation} was refused and is applied"));
        }
        for (operation, _) in self.acknowledged.iter().filter(|(_, (of, _))| *of == group) {
            if !counts.contains_key(operation) {
                return Err(format!("group {group}: operation {operation} was acknowledged and is lost"));
            }
        }
        Ok(())
    }
}
