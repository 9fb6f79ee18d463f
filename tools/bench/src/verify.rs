//! Verifies the cluster's guarantees by comparing the replies to clients with the commands that every replica applied.
//!
//! This module sees only operations and sequences, and has no access to nodes or clocks. The benchmark and the
//! process-kill tests call it with the data that they recorded.

use raftyard_node::entries::LogIndex;
use raftyard_node::{GroupId, NodeId};
use std::fmt;

/// Identifies an operation by its position among all operations of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct OperationId(pub u64);

/// One operation, and the outcome that its client received.
#[derive(Clone, Copy, Debug)]
pub struct Operation {
    /// The group to which the operation was proposed.
    pub group: GroupId,
    /// The outcome that the client received.
    pub outcome: Outcome,
}

/// The final outcome that a client received for an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// No reply was received. At the end of a run, this means that a future never resolved.
    Unanswered,
    /// It was applied, at this index of its group.
    Acknowledged(LogIndex),
    /// It will never be applied.
    NotProposed,
    /// It may be applied.
    Unknown,
}

/// One operation as a replica applied it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AppliedOperation {
    /// Its index in the group's log.
    pub index: LogIndex,
    /// The id that the command contains. It has not been validated.
    pub id: OperationId,
}

/// The operations that one replica applied, in order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AppliedSequence {
    /// The operations.
    pub operations: Vec<AppliedOperation>,
    /// A hash of every applied byte, so that commands with equal ids but different data do not compare as equal.
    pub digest: u64,
}

impl AppliedSequence {
    /// Adds one command. The first 8 bytes are its operation id. A shorter command gets an id that was never issued.
    pub fn push(&mut self, index: LogIndex, command: &[u8]) {
        let id = command.first_chunk::<8>().map_or(u64::MAX, |id| u64::from_le_bytes(*id));
        self.operations.push(AppliedOperation { index, id: OperationId(id) });
        self.digest = fold(self.digest, &index.0.to_le_bytes());
        self.digest = fold(self.digest, command);
    }

    /// Encodes the sequence as a state machine snapshot.
    pub fn encode(&self) -> Vec<u8> {
        let pairs = self.operations.iter().flat_map(|operation| [operation.index.0, operation.id.0]);
        [self.digest].into_iter().chain(pairs).flat_map(u64::to_le_bytes).collect()
    }

    /// Decodes the complete output of [`encode`](Self::encode).
    pub fn decode(bytes: &[u8]) -> Option<AppliedSequence> {
        let (digest, pairs) = bytes.split_first_chunk::<8>()?;
        let (pairs, rest) = pairs.as_chunks::<16>();
        let number = |bytes: &[u8]| bytes.first_chunk::<8>().map_or(0, |bytes| u64::from_le_bytes(*bytes));
        let operation = |pair: &[u8; 16]| AppliedOperation {
            index: LogIndex(number(&pair[..8])),
            id: OperationId(number(&pair[8..])),
        };
        let operations = pairs.iter().map(operation).collect();
        rest.is_empty().then_some(AppliedSequence { operations, digest: u64::from_le_bytes(*digest) })
    }
}

/// The replicas of one group, each with its node.
pub struct GroupReplicas<'a> {
    /// The group.
    pub group: GroupId,
    /// At most 32 replicas, which is the maximum number of voters in a group.
    pub replicas: Vec<(NodeId, &'a AppliedSequence)>,
}

/// Maximum number of faults that are reported individually.
const FAULTS_LISTED_MAX: usize = 20;

/// The result of the verification.
#[derive(Debug)]
pub struct Verdict<F = Fault> {
    /// The first faults, to be printed.
    pub listed: Vec<F>,
    /// The number of faults in which replicas differ or applied entries out of order.
    pub unequal: u64,
    /// The number of faults in which an operation was lost, was duplicated, or did not match its reply.
    pub broken: u64,
}

impl<F> Default for Verdict<F> {
    fn default() -> Verdict<F> {
        Verdict { listed: Vec::new(), unequal: 0, broken: 0 }
    }
}

impl<F> Verdict<F> {
    /// Whether all replicas of each group applied the same sequence.
    pub fn replicas_equal(&self) -> bool {
        self.unequal == 0
    }

    /// Whether every acknowledged operation was applied exactly once on every replica, and every other applied
    /// operation had an `Unknown` outcome.
    pub fn acknowledged_applied_once(&self) -> bool {
        self.broken == 0
    }

    /// Keeps a fault for printing, unless enough faults have been kept.
    pub fn list(&mut self, fault: F) {
        if self.listed.len() < FAULTS_LISTED_MAX {
            self.listed.push(fault);
        }
    }
}

impl Verdict {
    fn add(&mut self, fault: Fault) {
        match fault.kind {
            FaultKind::Differ { .. } | FaultKind::OutOfOrder { .. } => self.unequal += 1,
            _ => self.broken += 1,
        }
        self.list(fault);
    }
}

/// One violation of a guarantee.
#[derive(Debug, PartialEq, Eq)]
pub struct Fault {
    /// The affected group.
    pub group: GroupId,
    /// The kind of violation.
    pub kind: FaultKind,
}

/// The violations that the verification can detect.
#[derive(Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the comment of each variant explains its fields")]
pub enum FaultKind {
    /// Two replicas applied different sequences. `position` is the number of operations before they diverge.
    Differ { one: NodeId, other: NodeId, position: usize },
    /// A replica applied an index that is not greater than the previous index.
    OutOfOrder { node: NodeId, index: LogIndex },
    /// An acknowledged operation is missing on a replica.
    Lost { id: OperationId, node: NodeId },
    /// A replica applied an operation twice.
    Twice { id: OperationId, node: NodeId, index: LogIndex },
    /// An acknowledged operation was applied at a different index than its reply reported.
    Redirect { id: OperationId, node: NodeId, answered: LogIndex, applied: LogIndex },
    /// An operation was applied although its reply guaranteed that it never would be.
    AppliedButNotProposed { id: OperationId, node: NodeId },
    /// A replica applied an operation that was never proposed to this group.
    Foreign { id: OperationId, node: NodeId, index: LogIndex },
    /// An operation's future never resolved.
    Unanswered { id: OperationId },
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "group {}: ", self.group)?;
        match self.kind {
            FaultKind::Differ { one, other, position } => {
                write!(f, "nodes {one} and {other} diverge at applied operation {position}")
            }
            FaultKind::OutOfOrder { node, index } => write!(f, "node {node} applied index {index} out of order"),
            FaultKind::Lost { id: OperationId(id), node } => {
                write!(f, "operation {id} was acknowledged but is missing on node {node}")
            }
            FaultKind::Twice { id: OperationId(id), node, index } => {
                write!(f, "operation {id} was applied a second time on node {node}, at index {index}")
            }
            FaultKind::Redirect { id: OperationId(id), node, answered, applied } => {
                write!(
                    f,
                    "operation {id} was acknowledged with index {answered}, but node {node} applied it at index \
                     {applied}"
                )
            }
            FaultKind::AppliedButNotProposed { id: OperationId(id), node } => {
                write!(f, "operation {id} was reported as not proposed, but node {node} applied it")
            }
            FaultKind::Foreign { id: OperationId(id), node, index } => {
                write!(
                    f,
                    "node {node} applied operation {id} at index {index}, but it was never proposed to this group"
                )
            }
            FaultKind::Unanswered { id: OperationId(id) } => write!(f, "operation {id} never received a reply"),
        }
    }
}

/// Checks a whole run: `operations` by id, and every replica of every group.
pub fn verify(operations: &[Operation], groups: &[GroupReplicas<'_>]) -> Verdict {
    let mut verdict = Verdict::default();
    // For each operation, a bitmask of the replicas that applied it.
    let mut applied_on = vec![0_u32; operations.len()];
    for group in groups {
        compare_replicas(group, &mut verdict);
        for (bit, (node, sequence)) in group.replicas.iter().enumerate() {
            check_sequence(group.group, *node, sequence, operations, 1 << bit, &mut applied_on, &mut verdict);
        }
    }
    check_answers(operations, groups, &applied_on, &mut verdict);
    verdict
}

fn compare_replicas(group: &GroupReplicas<'_>, verdict: &mut Verdict) {
    assert!(group.replicas.len() <= 32, "one bit per replica");
    let Some(((one, first), others)) = group.replicas.split_first() else { return };
    for (other, sequence) in others {
        if first == sequence {
            continue;
        }
        let pairs = first.operations.iter().zip(&sequence.operations);
        // If no operation differs, one sequence is longer or some bytes differ.
        let position = pairs.take_while(|(a, b)| a == b).count();
        let kind = FaultKind::Differ { one: *one, other: *other, position };
        verdict.add(Fault { group: group.group, kind });
    }
}

fn check_sequence(
    group: GroupId,
    node: NodeId,
    sequence: &AppliedSequence,
    operations: &[Operation],
    bit: u32,
    applied_on: &mut [u32],
    verdict: &mut Verdict,
) {
    let mut before = LogIndex(0);
    for &AppliedOperation { index, id } in &sequence.operations {
        if index <= before {
            verdict.add(Fault { group, kind: FaultKind::OutOfOrder { node, index } });
        }
        before = index;
        let position = usize::try_from(id.0).unwrap_or(usize::MAX);
        let Some(operation) = operations.get(position).filter(|operation| operation.group == group) else {
            verdict.add(Fault { group, kind: FaultKind::Foreign { id, node, index } });
            continue;
        };
        if applied_on[position] & bit != 0 {
            verdict.add(Fault { group, kind: FaultKind::Twice { id, node, index } });
            continue;
        }
        applied_on[position] |= bit;
        match operation.outcome {
            Outcome::Acknowledged(answered) if answered != index => {
                let kind = FaultKind::Redirect { id, node, answered, applied: index };
                verdict.add(Fault { group, kind });
            }
            Outcome::NotProposed => verdict.add(Fault { group, kind: FaultKind::AppliedButNotProposed { id, node } }),
            Outcome::Acknowledged(_) | Outcome::Unknown | Outcome::Unanswered => {}
        }
    }
}

fn check_answers(operations: &[Operation], groups: &[GroupReplicas<'_>], applied_on: &[u32], verdict: &mut Verdict) {
    let positions: std::collections::HashMap<u64, &GroupReplicas<'_>> = groups.iter().map(|g| (g.group.0, g)).collect();
    for (position, operation) in operations.iter().enumerate() {
        let (group, id) = (operation.group, OperationId(position as u64));
        match operation.outcome {
            Outcome::Unanswered => verdict.add(Fault { group, kind: FaultKind::Unanswered { id } }),
            Outcome::Acknowledged(_) => {
                let replicas = positions.get(&group.0).map_or(&[][..], |g| &g.replicas);
                for (bit, (node, _)) in replicas.iter().enumerate() {
                    if applied_on[position] & (1 << bit) == 0 {
                        verdict.add(Fault { group, kind: FaultKind::Lost { id, node: *node } });
                    }
                }
            }
            Outcome::NotProposed | Outcome::Unknown => {}
        }
    }
}

/// Mixes `bytes` into `hash`, eight bytes at a time. This takes a few nanoseconds for a small value, which matters
/// because it runs on the cores that are being measured. The hash is not cryptographic.
fn fold(hash: u64, bytes: &[u8]) -> u64 {
    const ODD: u64 = 0x9E37_79B9_7F4A_7C15;
    let mix = |hash: u64, word: u64| (hash.rotate_left(5) ^ word).wrapping_mul(ODD);
    let (words, rest) = bytes.as_chunks::<8>();
    let hash = words.iter().fold(hash, |hash, word| mix(hash, u64::from_le_bytes(*word)));
    let mut last = [0; 8];
    last[..rest.len()].copy_from_slice(rest);
    mix(mix(hash, u64::from_le_bytes(last)), bytes.len() as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    const GROUP: GroupId = GroupId(7);
    const NODES: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

    fn value(id: u64) -> Vec<u8> {
        let mut value = id.to_le_bytes().to_vec();
        value.extend_from_slice(b"and more");
        value
    }

    /// Operations 0 to 3: acknowledged at 2, acknowledged at 3, unknown, not proposed.
    fn operations() -> Vec<Operation> {
        [Outcome::Acknowledged(LogIndex(2)), Outcome::Acknowledged(LogIndex(3)), Outcome::Unknown, Outcome::NotProposed]
            .map(|outcome| Operation { group: GROUP, outcome })
            .to_vec()
    }

    fn sequence(applied: &[(u64, u64)]) -> AppliedSequence {
        let mut sequence = AppliedSequence::default();
        for &(index, id) in applied {
            sequence.push(LogIndex(index), &value(id));
        }
        sequence
    }

    fn check(operations: &[Operation], sequences: &[AppliedSequence; 3]) -> Verdict {
        let replicas = NODES.into_iter().zip(sequences).collect();
        verify(operations, &[GroupReplicas { group: GROUP, replicas }])
    }

    fn kinds(verdict: &Verdict) -> Vec<&FaultKind> {
        verdict.listed.iter().map(|fault| &fault.kind).collect()
    }

    #[test]
    fn a_correct_run_passes_whether_or_not_an_unknown_operation_was_applied() {
        for applied in [&[(2, 0), (3, 1)][..], &[(2, 0), (3, 1), (9, 2)]] {
            let verdict = check(&operations(), &[applied, applied, applied].map(sequence));
            assert!(verdict.replicas_equal() && verdict.acknowledged_applied_once(), "{verdict:?}");
        }
    }

    #[test]
    fn a_lost_operation_is_found_on_the_replica_that_misses_it() {
        let whole = sequence(&[(2, 0), (3, 1)]);
        let verdict = check(&operations(), &[whole.clone(), sequence(&[(2, 0)]), whole]);
        assert!(!verdict.acknowledged_applied_once() && !verdict.replicas_equal());
        assert!(kinds(&verdict).contains(&&FaultKind::Lost { id: OperationId(1), node: NODES[1] }), "{verdict:?}");
    }

    #[test]
    fn an_operation_lost_everywhere_is_found_though_replicas_are_equal() {
        let verdict = check(&operations(), &[const { &[(2, 0)] }; 3].map(|s| sequence(s)));
        assert!(verdict.replicas_equal() && !verdict.acknowledged_applied_once());
        assert_eq!(verdict.broken, 3, "one fault per replica");
    }

    #[test]
    fn a_duplicated_operation_is_found_even_if_its_outcome_was_unknown() {
        for doubled in [[(2, 0), (3, 1), (4, 1)], [(2, 0), (3, 1), (4, 0)]] {
            let verdict = check(&operations(), &[doubled; 3].map(|s| sequence(&s)));
            assert!(verdict.replicas_equal() && !verdict.acknowledged_applied_once());
            assert!(matches!(kinds(&verdict)[0], FaultKind::Twice { index: LogIndex(4), .. }), "{verdict:?}");
        }
        let unknown = [(2, 0), (3, 1), (4, 2), (5, 2)];
        assert!(!check(&operations(), &[unknown; 3].map(|s| sequence(&s))).acknowledged_applied_once());
    }

    #[test]
    fn unequal_replicas_are_found_by_order_and_by_bytes() {
        let good = sequence(&[(2, 0), (3, 1), (4, 2)]);
        let swapped = sequence(&[(2, 0), (3, 2), (4, 1)]);
        let verdict = check(&operations(), &[good.clone(), good.clone(), swapped]);
        let differ = FaultKind::Differ { one: NODES[0], other: NODES[2], position: 1 };
        assert!(kinds(&verdict).contains(&&differ), "{verdict:?}");

        let mut other_bytes = sequence(&[(2, 0), (3, 1)]);
        other_bytes.push(LogIndex(4), &2_u64.to_le_bytes());
        let verdict = check(&operations(), &[good.clone(), other_bytes, good]);
        assert!(!verdict.replicas_equal() && verdict.acknowledged_applied_once(), "{verdict:?}");
    }

    #[test]
    fn applying_a_rejected_or_unproposed_operation_is_detected() {
        let verdict = check(&operations(), &[const { &[(2, 0), (3, 1), (4, 3)] }; 3].map(|s| sequence(s)));
        assert_eq!(kinds(&verdict)[0], &FaultKind::AppliedButNotProposed { id: OperationId(3), node: NODES[0] });

        let mut short = sequence(&[(2, 0), (3, 1)]);
        short.push(LogIndex(4), b"short");
        let foreign = sequence(&[(2, 0), (3, 1), (4, 99)]);
        for applied in [short, foreign] {
            let verdict = check(&operations(), &[applied.clone(), applied.clone(), applied]);
            assert!(matches!(kinds(&verdict)[0], FaultKind::Foreign { .. }), "{verdict:?}");
        }

        let mut elsewhere = operations();
        elsewhere[0].group = GroupId(8);
        let verdict = check(&elsewhere, &[const { &[(2, 0), (3, 1)] }; 3].map(|s| sequence(s)));
        assert!(matches!(kinds(&verdict)[0], FaultKind::Foreign { .. }), "{verdict:?}");
    }

    #[test]
    fn a_wrong_index_a_decreasing_index_and_a_missing_reply_are_detected() {
        let verdict = check(&operations(), &[const { &[(2, 0), (4, 1)] }; 3].map(|s| sequence(s)));
        assert!(matches!(kinds(&verdict)[0], FaultKind::Redirect { answered: LogIndex(3), .. }), "{verdict:?}");

        let verdict = check(&operations(), &[const { &[(3, 1), (2, 0)] }; 3].map(|s| sequence(s)));
        assert!(!verdict.replicas_equal());

        let mut unanswered = operations();
        unanswered[2].outcome = Outcome::Unanswered;
        let verdict = check(&unanswered, &[const { &[(2, 0), (3, 1)] }; 3].map(|s| sequence(s)));
        assert_eq!(kinds(&verdict), [&FaultKind::Unanswered { id: OperationId(2) }]);
    }

    #[test]
    fn all_faults_are_counted_but_only_the_first_are_listed() {
        let many = vec![Operation { group: GROUP, outcome: Outcome::Acknowledged(LogIndex(1)) }; 100];
        let verdict = check(&many, &[const { &[] }; 3].map(|s| sequence(s)));
        assert_eq!((verdict.broken, verdict.listed.len()), (300, FAULTS_LISTED_MAX));
    }
}
