//! Compares the position that a state machine reports on opening with its replica's log.
//!
//! A replica discards its log if the log does not contain the state machine's position. That is right after a crash during the
//! installation of a snapshot, but it would lose acknowledged entries if the position were merely wrong. The log distinguishes the
//! two cases, because it records a snapshot's position durably before the installation starts.

use raftyard_raft::{Base, DiskLoss, LogIndex, LogPosition, Term};
use raftyard_storage::wal::RecoveredGroup;

/// The term of the entry that a state machine has applied at `index`, if the log proves it.
pub(super) fn applied_term(group: &RecoveredGroup, index: LogIndex) -> Option<Term> {
    let snapshot = group.snapshot.map(|(position, _)| position);
    if let Some(committed) = snapshot.into_iter().chain([group.base]).find(|position| position.index == index) {
        return Some(committed.term);
    }
    let is_proven = is_current(group) || group.commit.is_some_and(|commit| index <= commit.index);
    let run = group.terms.iter().rfind(|first| first.index <= index)?;
    (is_proven && index <= group.last.index).then_some(run.term)
}

/// The entry of the log that rules out the reported position, if there is one.
pub(super) fn contradiction(group: &RecoveredGroup, reported: &Base) -> Option<LogPosition> {
    let LogPosition { index, term } = reported.position;
    if may_be_unrecorded_snapshot(group, reported) {
        return None;
    }
    match applied_term(group, index) {
        Some(logged) => (logged != term).then_some(LogPosition { index, term: logged }),
        None => (is_current(group) && index > group.last.index && term < group.last.term).then_some(group.last),
    }
}

/// Whether the log cannot contain an entry that was overwritten. Such an entry can reappear after a loss, but not in a log that
/// ends with an entry of the latest leader.
fn is_current(group: &RecoveredGroup) -> bool {
    match group.limit {
        DiskLoss::None => true,
        DiskLoss::Bound(_) => group.last.term == group.hard_state.term,
        DiskLoss::Amnesia => false,
    }
}

/// A group without an identity may have been written by a release that did not record a snapshot before installing it.
/// A snapshot that conflicts with a log comes from a later leader than the log's last entry. If the crash has lost that leader's
/// term, only the snapshot's term and members show it.
fn may_be_unrecorded_snapshot(group: &RecoveredGroup, reported: &Base) -> bool {
    let current = group.hard_state.term;
    let has_later_leader =
        group.last.term < current || reported.position.term > current && !reported.configuration.is_empty();
    group.identity == 0 && reported.position.index > group.commit.unwrap_or(group.base).index && has_later_leader
}

#[cfg(test)]
mod tests {
    use super::*;
    use raftyard_raft::{Configuration, GroupId, Member, NodeId, ReplicaId};
    use std::sync::Arc;

    fn at(index: u64, term: u64) -> LogPosition {
        LogPosition { index: LogIndex(index), term: Term(term) }
    }

    /// A log in term 4 with the entries 11 to 14 of term 2, and 15 to 20 of term 4.
    fn log() -> RecoveredGroup {
        let members = Configuration::new(vec![Member { replica: ReplicaId(1), node: NodeId(1) }]).expect("one voter");
        let mut group = RecoveredGroup::created(GroupId(1), ReplicaId(1), Arc::new(members));
        (group.base, group.terms, group.last) = (at(10, 1), vec![at(11, 2), at(15, 4)], at(20, 4));
        (group.hard_state.term, group.identity) = (Term(4), 2);
        group
    }

    fn terms(group: &RecoveredGroup) -> [u64; 6] {
        [9, 10, 14, 15, 20, 21].map(|index| applied_term(group, LogIndex(index)).unwrap_or_default().0)
    }

    #[test]
    fn a_recorded_snapshot_takes_precedence_over_a_conflicting_entry() {
        assert_eq!(terms(&log()), [0, 1, 2, 4, 4, 0]);
        let group = RecoveredGroup { snapshot: Some((at(15, 3), 0)), ..log() };
        assert_eq!(terms(&group), [0, 1, 2, 3, 4, 0]);
        assert_eq!([3, 4].map(|term| contradiction(&group, &Base::at(at(15, term)))), [None, Some(at(15, 3))]);
    }

    #[test]
    fn after_a_loss_only_entries_that_cannot_have_been_overwritten_prove_a_term() {
        let mut group = RecoveredGroup { limit: DiskLoss::Bound(at(30, 4)), ..log() };
        assert_eq!(terms(&group), [0, 1, 2, 4, 4, 0]);
        group.hard_state.term = Term(5);
        assert_eq!(terms(&group), [0, 1, 0, 0, 0, 0]);
        assert_eq!(contradiction(&group, &Base::at(at(15, 5))), None);
        group.commit = Some(at(14, 2));
        assert_eq!(terms(&group), [0, 1, 2, 0, 0, 0]);
    }

    #[test]
    fn an_unrecorded_snapshot_opens_only_in_a_group_without_an_identity_that_has_a_later_leader() {
        let opens = |identity, current, has_members: bool| {
            let mut group = RecoveredGroup { identity, ..log() };
            group.hard_state.term = Term(current);
            let mut reported = Base::at(at(15, 5));
            if has_members {
                reported.configuration = Arc::clone(&group.configuration);
            }
            contradiction(&group, &reported).is_none()
        };
        assert!(opens(0, 5, false) && opens(0, 4, true));
        assert!(!opens(0, 4, false) && !opens(2, 5, true));
    }
}
