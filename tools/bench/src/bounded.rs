//! Verification in bounded memory, for long runs.
//!
//! The client and every replica each reduce the writes of a group to a [`Tally`], and the tallies are compared at the
//! end. A write with an unknown outcome may or may not be applied, so it must stay out of the tallies. A replica
//! therefore folds a write only after the client has published its outcome through [`SharedOutcomes`].
//!
//! This detects the same violations as [`verify`](super::verify), but it can name only the group and the replica of
//! most violations, and not the operation.

use super::verify::{AppliedOperation, AppliedSequence, Operation, OperationId, Outcome, Verdict};
use raftyard_node::entries::LogIndex;
use raftyard_node::{GroupId, NodeId};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The outcomes that the client has published to the replicas.
#[derive(Debug, Default)]
pub(super) struct SharedOutcomes {
    /// Every write with a lower id has its final outcome. If that outcome is unknown, the write is in `unknown`.
    below: AtomicU64,
    /// The group of every write with an unknown outcome. This map grows only while the cluster is failing.
    unknown: Mutex<BTreeMap<OperationId, GroupId>>,
    /// Lets the cores skip the lock while `unknown` is empty.
    any_unknown: AtomicBool,
}

impl SharedOutcomes {
    fn unknown(&self) -> MutexGuard<'_, BTreeMap<OperationId, GroupId>> {
        self.unknown.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn is_unknown(&self, id: OperationId) -> bool {
        self.any_unknown.load(Ordering::Relaxed) && self.unknown().contains_key(&id)
    }
}

/// A set of writes and their log indexes, as a count and a sum of hashes. The order of the writes does not matter.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Tally {
    count: u64,
    sum: u64,
}

impl Tally {
    fn add(&mut self, AppliedOperation { index, id }: AppliedOperation) {
        self.count += 1;
        self.sum = self.sum.wrapping_add(mix(mix(id.0) ^ index.0));
    }
}

/// A non-linear hash, so that two errors do not cancel each other in a sum.
fn mix(value: u64) -> u64 {
    const ODD: u64 = 0x9E37_79B9_7F4A_7C15;
    let round = |value: u64| (value ^ (value >> 32)).wrapping_mul(ODD);
    round(round(round(value.wrapping_add(ODD))))
}

/// The client's side: the acknowledged writes of each group.
pub(super) struct Expected {
    settled: Arc<SharedOutcomes>,
    acknowledged: Vec<Tally>,
    /// The id of the next write to fold.
    next: u64,
    unanswered: Vec<(GroupId, OperationId)>,
}

impl Expected {
    pub(super) fn new(groups: u32, settled: Arc<SharedOutcomes>) -> Expected {
        Expected { settled, acknowledged: vec![Tally::default(); groups as usize], next: 0, unanswered: Vec::new() }
    }

    /// Folds the next writes in the order of their ids, and publishes their outcomes.
    pub(super) fn fold(&mut self, writes: impl Iterator<Item = Operation>) {
        for Operation { group, outcome } in writes {
            let id = OperationId(self.next);
            self.next += 1;
            match outcome {
                Outcome::Acknowledged(index) => {
                    self.acknowledged[group.0 as usize - 1].add(AppliedOperation { index, id });
                }
                Outcome::NotProposed => {}
                Outcome::Unknown | Outcome::Unanswered => {
                    self.unanswered.extend((outcome == Outcome::Unanswered).then_some((group, id)));
                    self.settled.unknown().insert(id, group);
                    self.settled.any_unknown.store(true, Ordering::Relaxed);
                }
            }
        }
        self.settled.below.store(self.next, Ordering::Release);
    }

    /// Checks a whole run. `rest` contains the writes that have not been folded. `replicas` is ordered by node and then
    /// by group.
    pub(super) fn verify(mut self, rest: &[Operation], mut replicas: Vec<(Folded, AppliedSequence)>) -> Findings {
        self.fold(rest.iter().copied());
        for (folded, sequence) in &mut replicas {
            folded.fold_first(sequence.operations.len(), sequence, &self.settled);
        }
        let mut findings = Findings::default();
        for (group, OperationId(id)) in &self.unanswered {
            findings.broken += 1;
            findings.list(format!("group {group}: operation {id} never received a reply"));
        }
        let groups = self.acknowledged.len();
        for (index, replica) in replicas.iter().enumerate() {
            let (group, node) = (GroupId((index % groups) as u64 + 1), NodeId((index / groups) as u64 + 1));
            if *replica != replicas[index % groups] {
                findings.unequal += 1;
                findings.list(format!("group {group}: nodes 1 and {node} applied different operations"));
            }
            self.check_replica(group, node, &replica.0, &mut findings);
        }
        findings
    }

    fn check_replica(&self, group: GroupId, node: NodeId, replica: &Folded, findings: &mut Findings) {
        if replica.out_of_order > 0 {
            findings.unequal += replica.out_of_order;
            findings.list(format!("group {group}: node {node} applied {} indexes out of order", replica.out_of_order));
        }
        let (expected, applied) = (self.acknowledged[group.0 as usize - 1], replica.tally);
        if applied != expected {
            findings.broken += applied.count.abs_diff(expected.count).max(1);
            findings.list(format!(
                "group {group}: the {} operations that node {node} applied do not match the {} acknowledged operations",
                applied.count, expected.count
            ));
        }
        let (unknown, mut seen) = (self.settled.unknown(), BTreeSet::new());
        for id in replica.unknown.iter().filter(|id| !seen.insert(**id) || unknown.get(id) != Some(&group)) {
            findings.broken += 1;
            findings.list(format!("group {group}: node {node} applied operation {} twice or in the wrong group", id.0));
        }
    }
}

/// A replica's side: the operations that it has removed from the front of its [`AppliedSequence`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Folded {
    tally: Tally,
    last: u64,
    out_of_order: u64,
    /// The applied operations whose outcome the client does not know.
    unknown: Vec<OperationId>,
}

impl Folded {
    /// Moves the operations with a published outcome out of `sequence`.
    pub(super) fn fold(&mut self, sequence: &mut AppliedSequence, settled: &SharedOutcomes) {
        let below = settled.below.load(Ordering::Acquire);
        let count = sequence.operations.iter().take_while(|operation| operation.id.0 < below).count();
        self.fold_first(count, sequence, settled);
    }

    fn fold_first(&mut self, count: usize, sequence: &mut AppliedSequence, settled: &SharedOutcomes) {
        for operation in sequence.operations.drain(..count) {
            self.out_of_order += u64::from(operation.index <= LogIndex(self.last));
            self.last = operation.index.0;
            match settled.is_unknown(operation.id) {
                true => self.unknown.push(operation.id),
                false => self.tally.add(operation),
            }
        }
    }

    /// The index of the last folded operation.
    #[cfg(feature = "cluster")]
    pub(super) fn last_index(&self) -> LogIndex {
        LogIndex(self.last)
    }

    /// Encodes this as the first part of a snapshot.
    pub(super) fn encode(&self) -> Vec<u8> {
        let head = [self.tally.count, self.tally.sum, self.last, self.out_of_order, self.unknown.len() as u64];
        head.into_iter().chain(self.unknown.iter().map(|id| id.0)).flat_map(u64::to_le_bytes).collect()
    }

    /// Decodes the output of [`encode`](Self::encode), and returns the bytes that follow it.
    pub(super) fn decode(mut bytes: &[u8]) -> Option<(Folded, &[u8])> {
        let mut next = || {
            let (number, rest) = bytes.split_first_chunk::<8>()?;
            bytes = rest;
            Some(u64::from_le_bytes(*number))
        };
        let (tally, last, out_of_order) = (Tally { count: next()?, sum: next()? }, next()?, next()?);
        let unknown = (0..next()?).map(|_| next().map(OperationId)).collect::<Option<_>>()?;
        Some((Folded { tally, last, out_of_order, unknown }, bytes))
    }
}

/// The result of either kind of verification, with the faults as text.
pub(super) type Findings = Verdict<String>;

impl From<Verdict> for Findings {
    fn from(Verdict { listed, unequal, broken }: Verdict) -> Findings {
        Findings { listed: listed.iter().map(ToString::to_string).collect(), unequal, broken }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::load::History;

    /// Operations 0 to 3 of group 1: acknowledged at index 2, acknowledged at index 3, unknown, and not proposed.
    const OUTCOMES: [Outcome; 4] = [
        Outcome::Acknowledged(LogIndex(2)),
        Outcome::Acknowledged(LogIndex(3)),
        Outcome::Unknown,
        Outcome::NotProposed,
    ];

    /// Verifies two replicas that applied these pairs of index and id. Returns `unequal` and `broken`.
    fn check(outcomes: &[Outcome], applied: [&[(u64, u64)]; 2]) -> (u64, u64) {
        let writes = outcomes.iter().map(|&outcome| Operation { group: GroupId(1), outcome }).collect::<Vec<_>>();
        let replicas = applied.map(|applied| {
            let mut sequence = AppliedSequence::default();
            applied.iter().for_each(|&(index, id)| sequence.push(LogIndex(index), &id.to_le_bytes()));
            (Folded::default(), sequence)
        });
        let findings = Expected::new(1, Arc::default()).verify(&writes, replicas.into());
        assert_eq!(findings.listed.is_empty(), findings.unequal + findings.broken == 0);
        (findings.unequal, findings.broken)
    }

    #[test]
    fn a_correct_run_passes_whether_or_not_an_unknown_operation_was_applied() {
        assert_eq!(check(&OUTCOMES, [&[(2, 0), (3, 1)]; 2]), (0, 0));
        assert_eq!(check(&OUTCOMES, [&[(2, 0), (3, 1), (9, 2)]; 2]), (0, 0));
    }

    #[test]
    fn every_kind_of_violation_is_detected() {
        for (fault, applied) in [
            ("lost", &[(2, 0)][..]),
            ("replaced by an unknown operation", &[(2, 0), (3, 2)]),
            ("applied twice", &[(2, 0), (3, 1), (4, 1)]),
            ("unknown and applied twice", &[(2, 0), (3, 1), (4, 2), (5, 2)]),
            ("indexes swapped", &[(2, 1), (3, 0)]),
            ("not proposed", &[(2, 0), (3, 1), (4, 3)]),
            ("never issued", &[(2, 0), (3, 1), (4, 99)]),
        ] {
            assert_eq!(check(&OUTCOMES, [applied; 2]), (0, 2), "{fault}");
        }
        assert_eq!(check(&OUTCOMES, [&[(3, 1), (2, 0)]; 2]), (2, 0), "out of order");
        assert_eq!(check(&OUTCOMES, [&[(2, 0), (3, 1)], &[(2, 0), (3, 1), (4, 2)]]), (1, 0), "replicas differ");
        assert_eq!(check(&[Outcome::Unanswered], [&[]; 2]), (0, 1), "no reply");
    }

    #[test]
    fn memory_stays_bounded_although_writes_are_applied_before_their_outcome_is_known() {
        let settled = Arc::<SharedOutcomes>::default();
        let mut history = History::bounded(1, Arc::clone(&settled));
        let (mut folded, mut sequence) = (Folded::default(), AppliedSequence::default());
        for index in (1..=10_000).map(LogIndex) {
            let id = history.start(GroupId(1));
            sequence.push(index, &id.0.to_le_bytes());
            folded.fold(&mut sequence, &settled);
            history.settle(id, if id.0 % 3000 == 7 { Outcome::Unknown } else { Outcome::Acknowledged(index) });
            assert!(history.writes.len() <= 256 && sequence.operations.len() <= 256);
        }
        let snapshot = folded.encode();
        assert_eq!(Folded::decode(&snapshot), Some((folded.clone(), &[][..])));
        let findings = history.expected.expect("bounded").verify(&history.writes, vec![(folded, sequence)]);
        assert_eq!(findings.listed, Vec::<String>::new());
    }
}
