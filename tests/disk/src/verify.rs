//! Compares the contents of the reopened data directories with the ledger, to check that acknowledged writes survived.

use crate::ledger::Entry;
use crate::nodes::{Nodes, Sequence};
use raftyard::errors::ReadError;
use raftyard::{GroupId, ReadMode};
use std::collections::{BTreeMap, HashMap};
use std::fmt;
use std::time::{Duration, Instant};

/// Maximum time for the replicas to apply all committed entries.
const WITHIN: Duration = Duration::from_secs(60);
/// Delay before retrying a read.
const BACK_OFF: Duration = Duration::from_millis(5);

/// The results of the check, summed over all replicas.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Verdict {
    pub(crate) acknowledged: u64,
    /// Acknowledged values that a replica lacks or has at a different index.
    pub(crate) lost: u64,
    /// Values that a replica applied twice.
    pub(crate) doubled: u64,
    /// Applied values whose bytes were never proposed.
    pub(crate) wrong: u64,
    /// Groups in which a replica did not respond or the replicas differ.
    pub(crate) broken_groups: u64,
}

impl Verdict {
    /// Whether all guarantees held.
    pub(crate) fn is_good(&self) -> bool {
        (self.lost, self.doubled, self.wrong, self.broken_groups) == (0, 0, 0, 0)
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Verdict { acknowledged, lost, doubled, wrong, broken_groups } = self;
        write!(
            f,
            "acknowledged={acknowledged} lost={lost} doubled={doubled} wrong={wrong} broken_groups={broken_groups}"
        )
    }
}

/// Waits until every replica has applied all committed entries, and compares the replicas with the ledger.
pub(crate) fn verify(nodes: &Nodes, ledger: &[Entry]) -> Verdict {
    let mut verdict = Verdict { acknowledged: ledger.len() as u64, ..Verdict::default() };
    let mut by_group = BTreeMap::<u64, Vec<Entry>>::new();
    for entry in ledger {
        by_group.entry(entry.group.0).or_default().push(*entry);
    }
    let started = Instant::now();
    for group in nodes.groups() {
        let acknowledged = by_group.remove(&group.0).unwrap_or_default();
        let mut replicas = Vec::new();
        for node_index in 0..nodes.hosts_of(group) {
            replicas.extend(sequence_of(nodes, node_index, group, started));
        }
        if replicas.is_empty() && acknowledged.is_empty() {
            // The node failed before the group was created.
            continue;
        }
        let differ = replicas.len() != nodes.hosts_of(group) || replicas.iter().any(|other| *other != replicas[0]);
        verdict.broken_groups += u64::from(differ);
        check_group(&acknowledged, &replicas, &mut verdict);
    }
    verdict
}

/// Returns the commands that a replica has applied, or `None` if the replica is missing or cannot serve a read.
fn sequence_of(nodes: &Nodes, node_index: usize, group: GroupId, started: Instant) -> Option<Sequence> {
    nodes.sequence(node_index, group)?;
    loop {
        match nodes.group(node_index, group).read(ReadMode::Follower, "").wait() {
            Ok(_) => return nodes.sequence(node_index, group),
            Err(ReadError::Unavailable(error)) => {
                eprintln!("group {group} on node {}: {error}", node_index + 1);
                return None;
            }
            Err(error) if started.elapsed() > WITHIN => {
                eprintln!("group {group} on node {}: no read within {} s: {error}", node_index + 1, WITHIN.as_secs());
                return None;
            }
            Err(_) => std::thread::sleep(BACK_OFF),
        }
    }
}

/// Counts the violations in one group. If the group has no replica, all its acknowledged values are lost.
fn check_group(acknowledged: &[Entry], replicas: &[Sequence], verdict: &mut Verdict) {
    if replicas.is_empty() {
        verdict.lost += acknowledged.len() as u64;
    }
    for sequence in replicas {
        let mut indexes = HashMap::new();
        for &(index, number) in sequence {
            match number {
                None => verdict.wrong += 1,
                Some(number) => verdict.doubled += u64::from(indexes.insert(number, index).is_some()),
            }
        }
        let kept = acknowledged.iter().filter(|entry| indexes.get(&entry.number) == Some(&entry.index)).count();
        verdict.lost += (acknowledged.len() - kept) as u64;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use raftyard::entries::LogIndex;

    fn verdict_for(acknowledged: &[(u64, u64)], replicas: &[Sequence]) -> Verdict {
        let entry = |&(number, index): &(u64, u64)| Entry { group: GroupId(1), number, index: LogIndex(index) };
        let mut verdict = Verdict::default();
        check_group(&acknowledged.iter().map(entry).collect::<Vec<_>>(), replicas, &mut verdict);
        verdict
    }

    fn sequence(applied: &[(u64, Option<u64>)]) -> Sequence {
        applied.iter().map(|&(index, number)| (LogIndex(index), number)).collect()
    }

    #[test]
    fn unacknowledged_values_may_be_present() {
        let replica = sequence(&[(2, Some(7)), (3, Some(8)), (4, Some(9))]);
        assert!(verdict_for(&[(7, 2), (8, 3)], &[replica.clone(), replica]).is_good());
    }

    #[test]
    fn every_kind_of_violation_is_counted() {
        let lost = verdict_for(&[(7, 2), (8, 3)], &[sequence(&[(2, Some(7))])]);
        assert_eq!(lost, Verdict { lost: 1, ..Verdict::default() });
        let elsewhere = verdict_for(&[(7, 2)], &[sequence(&[(3, Some(7))])]);
        assert_eq!(elsewhere, Verdict { lost: 1, ..Verdict::default() });
        let everything = verdict_for(&[(7, 2), (8, 3)], &[]);
        assert_eq!(everything, Verdict { lost: 2, ..Verdict::default() });
        let doubled = verdict_for(&[], &[sequence(&[(2, Some(7)), (3, Some(7))])]);
        assert_eq!(doubled, Verdict { doubled: 1, ..Verdict::default() });
        let wrong = verdict_for(&[], &[sequence(&[(2, None)])]);
        assert_eq!(wrong, Verdict { wrong: 1, ..Verdict::default() });
    }
}
