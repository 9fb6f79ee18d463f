//! Compares the position that a state machine reports on opening with its replica's log.
//!
//! A replica discards its log if the log does not contain the state machine's position. That is right after a crash during the
//! installation of a snapshot, but it would lose acknowledged entries if the position were merely wrong. The log distinguishes the
//! two cases, because it records a snapshot's position durably before the installation starts.

use raftyard_raft::planted::{Bug, planted};
use raftyard_raft::{Base, DiskLoss, LogIndex, LogPosition, Term};
use raftyard_storage::wal::RecoveredGroup;

/// The term of the entry that a state machine has applied at `index`, if the log proves it.
pub(super) fn applied_term(group: &RecoveredGroup, index: LogIndex) -> Option<Term> {
    let snapshot = group.snapshot.map(|(position, _)| position).filter(|_| !planted(Bug::SnapshotTermIgnored));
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
    if may_be_unrecorded_snapshot(group, reported) || planted(Bug::GuessedTermTrusted) {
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

/// The first release recorded neither identities nor the snapshots that it was about to install. A snapshot that conflicts with a
/// log comes from a later leader than the log's last entry. If the crash has lost that leader's term, only the snapshot's term and
/// members show it.
fn may_be_unrecorded_snapshot(group: &RecoveredGroup, reported: &Base) -> bool {
    let current = group.hard_state.term;
    let has_later_leader =
        group.last.term < current || reported.position.term > current && !reported.configuration.is_empty();
    group.identity == 0 && reported.position.index > group.commit.unwrap_or(group.base).index && has_later_leader
}
