//! What a leader knows about the doubtful replicas of its partition, and when it compares them. This module performs
//! no I/O. Nothing here is stored, because the replicas report to each new leader.

use super::comparison::Comparison;
use crate::controller::messages::Condition;
use crate::erased::OrderedMap;
use crate::quarantine::{Mark, QuarantinedReplica};
use raftyard_node::{Configuration, Member, NodeId, ReplicaId};
use std::collections::BTreeSet;
use std::time::Duration;

/// The number of poll intervals for which a replacement must have been possible before it starts. The partition has one
/// voter fewer during a replacement, so it should not start one while nodes are still failing or returning.
const REPLACE_AFTER: u32 = 20;
/// The number of poll intervals for which a comparison can justify a change of the members.
const COMPARISON_VALID_FOR: u32 = 16;
/// The number of poll intervals within which a doubtful voter repeats its report several times.
const REPORTS_DUE_AFTER: u32 = 32;
/// The pause between two comparisons, and between two copies that fail, doubles at most this many times.
const COMPARISON_BACKOFF_MAX: u32 = 10;
const COPY_BACKOFF_MAX: u32 = 6;

#[derive(Debug, Default)]
pub(super) struct Case {
    /// The members whose data is not trusted.
    marks: OrderedMap<ReplicaId, (NodeId, Mark)>,
    failed_copies: OrderedMap<NodeId, u32>,
    /// The members that could take part in a comparison at the last visit.
    available: Vec<ReplicaId>,
    /// The faulty replica that is next to be replaced, and since when that has been possible.
    replaceable: Option<(ReplicaId, Duration)>,
    /// The last comparison, and when it expires. The first visit after the comparison sets that time.
    comparison: Option<Comparison>,
    expires_at: Option<Duration>,
    /// The number of comparisons since anything has changed, and the earliest time of the next comparison.
    attempts: u32,
    retry_at: Duration,
    /// The replicas that have reported in the period that ends at `reports_due_at`.
    reporters: BTreeSet<ReplicaId>,
    reports_due_at: Duration,
}

/// A replica with a lower rank is the better leader, and so the better source of copies.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Rank {
    pub(super) is_quarantined: bool,
    failed_copies: u32,
}

impl Case {
    pub(super) fn note(&mut self, node: NodeId, condition: &Condition) {
        if condition.failed_copies > self.failed_copies_of(node) {
            self.failed_copies.insert(node, condition.failed_copies);
        }

        self.reporters.insert(condition.replica);
        self.note_mark(Member { replica: condition.replica, node }, &condition.mark);
    }

    /// Forgets the former members. A member that has returned may decide an open comparison, so it ends the backoff.
    pub(super) fn note_members(&mut self, members: &Configuration, available: &[ReplicaId]) {
        self.marks.retain(|replica, (node, _)| members.node_of(*replica) == Some(*node));

        if self.available != available {
            self.available = available.to_vec();
            self.end_backoff();
        }
    }

    /// Notes the end of a comparison, which has no result if it has failed.
    pub(super) fn note_comparison(&mut self, result: Option<Comparison>, now: Duration, interval: Duration) {
        for (member, mark) in result.iter().flat_map(Comparison::marks) {
            self.note_mark(member, &mark);
        }

        self.comparison = result;
        self.expires_at = None;
        self.reports_due_at = now + interval * REPORTS_DUE_AFTER;
        self.retry_at = now + interval * (1 << self.attempts);
        self.attempts = COMPARISON_BACKOFF_MAX.min(self.attempts + 1);
    }

    /// Starts the lifetime of a new comparison. The previous visit may have spent longer than that on a measurement.
    pub(super) fn note_visit(&mut self, now: Duration, interval: Duration) {
        self.expires_at.get_or_insert(now + interval * COMPARISON_VALID_FOR);
    }

    /// Discards a futile comparison if one of its copies no longer reports. The comparison of a merged or split
    /// partition may have released that copy in the meantime, and only a doubtful replica keeps reporting.
    pub(super) fn expire_futility(&mut self, members: &Configuration, now: Duration, interval: Duration) {
        if now < self.reports_due_at {
            return;
        }
        self.reports_due_at = now + interval * REPORTS_DUE_AFTER;

        let reporters = std::mem::take(&mut self.reporters);
        let is_silent = |replica: &ReplicaId| {
            members.is_voter(*replica) && self.available.contains(replica) && !reporters.contains(replica)
        };
        if self.marks.keys().any(is_silent) {
            self.comparison.take_if(|comparison| comparison.is_futile());
        }
    }

    pub(super) fn forget_failed_copies(&mut self) {
        self.failed_copies.clear();
    }

    pub(super) fn has_marks(&self) -> bool {
        !self.marks.is_empty()
    }

    pub(super) fn quarantined(&self) -> impl Iterator<Item = QuarantinedReplica> {
        self.marks.values().filter_map(|(node, mark)| mark.describe(*node))
    }

    pub(super) fn faulty(&self) -> impl Iterator<Item = Member> {
        let faulty = self.marks.iter().filter(|(_, (_, mark))| mark.is_faulty());
        faulty.map(|(replica, (node, _))| Member { replica: *replica, node: *node })
    }

    pub(super) fn rank(&self, node: NodeId) -> Rank {
        let is_quarantined = self.marks.values().any(|(marked, mark)| *marked == node && mark.is_quarantined());
        Rank { is_quarantined, failed_copies: self.failed_copies_of(node) }
    }

    /// Whether an available voter is disputed or is an unchecked copy, and a comparison may change that.
    pub(super) fn has_undecided_voter(&self, members: &Configuration) -> bool {
        if self.attempts > 0 && self.comparison.as_ref().is_some_and(Comparison::is_futile) {
            return false;
        }

        let mut undecided = self.marks.iter().filter(|(_, (_, mark))| !mark.is_faulty());
        undecided.any(|(replica, _)| members.is_voter(*replica) && self.available.contains(replica))
    }

    /// Notes which replica could be replaced now, and returns whether that has been possible for long enough.
    pub(super) fn is_replacement_due(&mut self, replica: Option<ReplicaId>, now: Duration, interval: Duration) -> bool {
        self.replaceable.take_if(|(known, _)| Some(*known) != replica);
        let Some(replica) = replica else { return false };

        let (_, since) = *self.replaceable.get_or_insert((replica, now));
        let failures: u32 = self.failed_copies.values().sum();
        now >= since + interval * (REPLACE_AFTER << failures.min(COPY_BACKOFF_MAX))
    }

    pub(super) fn recent_comparison(&self, now: Duration) -> Option<&Comparison> {
        self.comparison.as_ref().filter(|_| self.expires_at.is_none_or(|expires_at| now < expires_at))
    }

    /// Returns the number of earlier attempts, if the next comparison may start.
    pub(super) fn next_attempt(&self, now: Duration) -> Option<u32> {
        (now >= self.retry_at).then_some(self.attempts)
    }

    fn note_mark(&mut self, member: Member, mark: &Mark) {
        let old = match mark.is_trusted() {
            true => self.marks.remove(&member.replica),
            false => self.marks.insert(member.replica, (member.node, mark.clone())),
        };
        let old = old.map(|(_, old)| old).unwrap_or_default();

        let has_changed = old.reason != mark.reason || old.is_unchecked_copy != mark.is_unchecked_copy;
        let was_futile = self.comparison.as_ref().is_some_and(Comparison::is_futile);
        if has_changed && (was_futile || !mark.is_trusted()) {
            self.comparison = None;
            self.end_backoff();
        }
    }

    fn failed_copies_of(&self, node: NodeId) -> u32 {
        self.failed_copies.get(&node).copied().unwrap_or(0)
    }

    const fn end_backoff(&mut self) {
        self.attempts = 0;
        self.retry_at = Duration::ZERO;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::controller::integrity::comparison::Reading;
    use crate::local::Digest;
    use crate::quarantine::DataVersion;
    use crate::steps::tests::status;
    use raftyard_node::entries::LogIndex;

    const INTERVAL: Duration = Duration::from_secs(1);

    #[test]
    fn a_futile_comparison_is_repeated_only_if_a_copy_stops_reporting() {
        let members = status(&[1, 2, 3], &[], 0).configuration;
        let copy = Mark::unchecked_copy(DataVersion::default());
        let read = |member: &Member| {
            let mark = if member.node == NodeId(1) { Mark::default() } else { copy.clone() };
            Reading { member: *member, is_voter: true, mark: Some(mark), digest: Digest::Value(7) }
        };

        let mut case = Case::default();
        case.note_members(&members, &Vec::from_iter(members.members().iter().map(|member| member.replica)));
        let comparison = Comparison::new(DataVersion::default(), members.members().iter().map(read).collect());
        case.note_comparison(Some(comparison), Duration::ZERO, INTERVAL);

        for (period, reporters) in [(1, &[2, 3][..]), (2, &[2, 3]), (3, &[2])] {
            for node in reporters.iter().copied().map(NodeId) {
                let condition = Condition {
                    replica: members.member_on(node).unwrap().replica,
                    mark: copy.clone(),
                    applied: LogIndex(1),
                    is_running: true,
                    is_draining: false,
                    failed_copies: 0,
                };
                case.note(node, &condition);
            }

            case.expire_futility(&members, INTERVAL * REPORTS_DUE_AFTER * period, INTERVAL);
            assert_eq!(case.has_undecided_voter(&members), reporters.len() == 1, "period {period}");
        }
    }
}
