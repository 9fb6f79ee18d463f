//! Opens a replica's state machine, either from its own storage or from the snapshot in the log.

use super::envelope::{is_empty_envelope, open_envelope, read_members};
use super::position::{applied_term, contradiction};
use super::{Machine, MachineFailed, OpenedMachine};
use raftyard_raft::{Base, ConfigurationEntry, DiskLoss, LogIndex, LogPosition, Term};
use raftyard_storage::wal::RecoveredGroup;
use std::sync::Arc;

/// The reason why a replica's state machine cannot be opened.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MachineError {
    /// The log holds a snapshot of an in-memory state machine, but the state machine does not implement `restore`.
    #[error("the log holds a snapshot, but the state machine does not restore snapshots")]
    TakesNone,
    /// This version of Raftyard cannot decode the snapshot.
    #[error("the log holds a snapshot of the state machine that this version of Raftyard can't read")]
    Unreadable,
    /// The state machine returned an error or panicked.
    #[error("its state machine can't be restored: {0}")]
    Machine(String),
}

/// Finishes opening a state machine, and notifies it of the base and term with which its replica starts.
pub(in crate::core) fn open_machine_with(
    machine: Machine,
    group: &RecoveredGroup,
    snapshot: Option<&[u8]>,
) -> Result<OpenedMachine, MachineError> {
    let mut opened = complete_machine(machine, group, snapshot)?;
    let failed = |failed: MachineFailed| MachineError::Machine(failed.reason);
    let is_new = opened.holds.as_ref().is_none_or(|holds| holds.position.index == LogIndex(0));
    opened.preloaded = is_new && !opened.machine.is_empty().map_err(failed)?;
    let is_unknown = opened.lacks_term && opened.holds.as_ref().is_some_and(|holds| holds.position.term == Term(0));
    if is_unknown || opened.contradicted_by.is_some() {
        // The replica will not start, and the state machine must not store such a base.
        return Ok(opened);
    }
    let base = opened.holds.clone().unwrap_or_else(|| log_base(group));
    let term = group.hard_state.term.max(base.position.term);
    opened.machine.on_open(&base, term).map_err(failed)?;
    Ok(opened)
}

/// The base of a recovered log: the position and members that precede its first entry.
fn log_base(group: &RecoveredGroup) -> Base {
    let (configuration, configuration_index) = (Arc::clone(&group.configuration), group.configuration_index);
    Base { position: group.base, configuration, configuration_index }
}

/// Determines the position and members of a state machine. An in-memory state machine is restored from the snapshot in the log.
fn complete_machine(
    mut machine: Machine,
    group: &RecoveredGroup,
    snapshot: Option<&[u8]>,
) -> Result<OpenedMachine, MachineError> {
    let failed = |failed: MachineFailed| MachineError::Machine(failed.reason);
    if let Machine::None = machine {
        // A witness has no state, so it never needs the entries that were compacted.
        let holds = Some(log_base(group));
        return Ok(OpenedMachine::new(machine, holds));
    }
    if let Some(mut holds) = machine.durable().map_err(failed)? {
        let lacks_term = holds.position.index > LogIndex(0) && holds.position.term == Term(0);
        let contradicted_by = contradiction(group, &holds).filter(|_| !lacks_term);
        if lacks_term {
            holds.position.term = applied_term(group, holds.position.index).unwrap_or_default();
        }
        let mut members_lost = false;
        // A state machine that stores the position of its last command may have applied a configuration after that position.
        if holds.configuration.is_empty() || holds.configuration_index > holds.position.index {
            let saved = group.snapshot.zip(snapshot).and_then(|((position, _), bytes)| read_members(position, bytes));
            // If the node crashed during an installation, the state machine is ahead of its log, and only this snapshot has the
            // members at that position.
            let saved = saved.filter(|saved| saved.position == holds.position);
            (holds.configuration, holds.configuration_index) = match saved {
                Some(saved) => (saved.configuration, saved.configuration_index),
                None => {
                    let ahead = holds.position.index > group.last.index;
                    members_lost = ahead && matches!(group.limit, DiskLoss::Bound(_));
                    members_at(group, holds.position.index)
                }
            };
        }
        return Ok(OpenedMachine {
            members_lost,
            lacks_term,
            contradicted_by,
            ..OpenedMachine::new(machine, Some(holds))
        });
    }
    // The log of a former witness contains the members of a snapshot, but no state.
    let (Some((position, _)), Some(bytes)) = (group.snapshot, snapshot.filter(|bytes| !is_empty_envelope(bytes)))
    else {
        return Ok(OpenedMachine::new(machine, None));
    };
    let (base, bytes) = open_envelope(position, bytes).ok_or(MachineError::Unreadable)?;
    let machine = machine.restored(&base, bytes).map_err(failed)?.ok_or(MachineError::TakesNone)?;
    Ok(OpenedMachine::new(machine, Some(base)))
}

/// Why a replica cannot continue with the state machine that was opened. The state machine's storage was lost, is corrupt, or is
/// an older copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(in crate::core) enum MachineMismatch {
    /// The state machine needs entries that this log has compacted. The other members have the data.
    #[error(
        "its state machine holds entries up to {applied}, but the log starts after {base}. Restore a copy of the \
         state machine's files that includes all entries up to {base}, and restart the group. If no such copy exists, \
         restart the group while the other members have a leader. The leader then re-replicates the group's data to \
         this node"
    )]
    Behind { applied: LogIndex, base: LogIndex },
    /// The state machine has applied nothing, but is not empty.
    #[error("its state machine holds data that did not come from the log: delete that data and restart the group")]
    Preloaded,
    /// The reported position cannot occur in any log.
    #[error("its state machine reports an invalid position: index {}, term {}", .0.index, .0.term)]
    Impossible(LogPosition),
    /// The state machine stores no term, and the log does not have its entry.
    #[error(
        "its state machine reports index {applied} without a term, but the log, which ends at index {last}, has lost that \
         entry or never had it. Correct the index, or delete the state machine's data so that it is replicated again, and \
         restart the group"
    )]
    TermUnknown { applied: LogIndex, last: LogIndex },
    /// Continuing from the reported position would discard acknowledged entries.
    #[error(
        "its state machine reports index {} with term {}, but entry {} of the log has term {}. Report the term of the last \
         applied entry, or term 0 if the state machine does not store it, and restart the group",
        .reported.index, .reported.term, .logged.index, .logged.term
    )]
    Contradicted { reported: LogPosition, logged: LogPosition },
}

/// Checks that a newly opened state machine is consistent with the log.
pub(in crate::core) fn check_matches_log(
    opened: &OpenedMachine,
    group: &RecoveredGroup,
) -> Result<(), MachineMismatch> {
    let base = group.base.index;
    if opened.preloaded {
        return Err(MachineMismatch::Preloaded);
    }
    let Some(holds) = &opened.holds else {
        // A compacted log without a snapshot belonged to a witness. So did a log whose snapshot contains only members. Compaction
        // and transfers would mistake such a snapshot for the state.
        let base = group.snapshot.map_or(base, |(position, _)| position.index.max(base));
        return if base > LogIndex(0) { Err(MachineMismatch::Behind { applied: LogIndex(0), base }) } else { Ok(()) };
    };
    let LogPosition { index: applied, term } = holds.position;
    if applied == LogIndex(0) && term != Term(0) {
        Err(MachineMismatch::Impossible(holds.position))
    } else if applied < base {
        // Checked before `is_valid`: the members at this position are unknown if only the log had them.
        Err(MachineMismatch::Behind { applied, base })
    } else if applied > LogIndex(0) && term == Term(0) {
        Err(MachineMismatch::TermUnknown { applied, last: group.last.index })
    } else if let Some(logged) = opened.contradicted_by {
        Err(MachineMismatch::Contradicted { reported: holds.position, logged })
    } else if holds.is_valid(Term::MAX) {
        Ok(())
    } else {
        Err(MachineMismatch::Impossible(holds.position))
    }
}

/// The members at `index` according to the log. Used for a state machine that has applied no membership change.
fn members_at(group: &RecoveredGroup, index: LogIndex) -> (Arc<raftyard_raft::Configuration>, LogIndex) {
    let changed = group.configurations.iter().rev().find(|(at, _)| *at <= index);
    let changed = changed.and_then(|(at, data)| Some((ConfigurationEntry::decode(data).ok()?.configuration, *at)));
    match changed {
        Some((configuration, at)) => (Arc::new(configuration), at),
        None => (Arc::clone(&group.configuration), group.configuration_index),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::machine::Contained;
    use crate::core::machine::envelope::{empty_envelope, envelope};
    use crate::core::testing::machine::Memory;
    use crate::group::{Commands, Responses, StateMachine};
    use raftyard_raft::{Configuration, GroupId, Member, NodeId, ReplicaId};

    /// A state machine with its own storage that reports its position but not its members.
    struct OnDisk(u64);

    impl StateMachine for OnDisk {
        fn durable(&self) -> Option<Base> {
            let nothing = Base::initial(Arc::new(Configuration::joining()));
            Some(Base { position: at(self.0), ..nothing })
        }

        fn apply(&mut self, _: Commands<'_>, _: &mut Responses) {}
    }

    fn open(
        machine: impl StateMachine + 'static,
        group: &RecoveredGroup,
        snapshot: Option<&[u8]>,
    ) -> Result<OpenedMachine, MachineError> {
        open_machine_with(Machine::OnCore(Contained::new(Box::new(machine))), group, snapshot)
    }

    fn at(index: u64) -> LogPosition {
        LogPosition { index: LogIndex(index), term: Term(1) }
    }

    fn members(nodes: u64) -> Arc<Configuration> {
        let members = (1..=nodes).map(|n| Member { replica: ReplicaId(n), node: NodeId(n) }).collect();
        Arc::new(Configuration::new(members).expect("distinct nodes"))
    }

    /// The recovered log of a group that started with two members, and the base of its snapshot at index 7, which has three
    /// members.
    fn logged() -> (RecoveredGroup, Base) {
        let mut group = RecoveredGroup::created(GroupId(1), ReplicaId(1), members(2));
        group.snapshot = Some((at(7), 0));
        (group, Base { position: at(7), configuration: members(3), configuration_index: LogIndex(5) })
    }

    #[test]
    fn in_memory_state_machine_is_restored_from_the_logs_snapshot() {
        let (group, base) = logged();
        let mut bytes = envelope(&base).to_vec();
        bytes.extend_from_slice(b"state");
        let opened = open(Memory::default(), &group, Some(&bytes)).expect("the snapshot is valid");
        let Machine::OnCore(mut machine) = opened.machine else { panic!("expected a state machine on the core") };
        assert_eq!(&machine.read(&bytes::Bytes::new())[..], b"state");
        assert_eq!(opened.holds.expect("it holds something").configuration, members(3));
        let unreadable = open(Memory::default(), &group, Some(b"?")).err();
        assert_eq!(unreadable, Some(MachineError::Unreadable));
    }

    #[test]
    fn state_machine_ahead_of_its_log_uses_the_members_of_its_snapshot() {
        let (group, base) = logged();
        let open = |holds| open(OnDisk(holds), &group, Some(&empty_envelope(&base)));
        let members_of = |holds| open(holds).expect("it opens").holds.expect("it holds something").configuration;
        assert_eq!([members_of(7), members_of(6)], [members(3), members(2)]);
    }

    #[test]
    fn replica_with_unknown_members_counts_as_lost() {
        let (mut group, _) = logged();
        let lost = |group: &RecoveredGroup, holds| open(OnDisk(holds), group, None).expect("it opens").members_lost;
        assert!(!lost(&group, 9), "its log has lost nothing");
        group.limit = DiskLoss::Bound(at(9));
        assert!(lost(&group, 9) && !lost(&group, 0));
    }

    #[test]
    fn outdated_state_machine_is_distinguished_from_an_invalid_position() {
        let mut group = RecoveredGroup::created(GroupId(1), ReplicaId(1), Arc::new(Configuration::joining()));
        (group.base, group.last, group.configuration_index) = (at(40), at(50), LogIndex(30));
        let fit = |index, term| {
            let mut opened = open(OnDisk(index), &group, None).expect("it can be opened");
            opened.holds.as_mut().expect("it has a disk").position.term = Term(term);
            check_matches_log(&opened, &group)
        };
        assert_eq!([fit(40, 1), fit(45, 1), fit(60, 1)], [Ok(()); 3]);
        let behind = |applied| Err(MachineMismatch::Behind { applied: LogIndex(applied), base: LogIndex(40) });
        assert_eq!([fit(0, 0), fit(39, 1)], [behind(0), behind(39)]);
        assert_eq!(fit(20, 0), behind(20));
        assert!(matches!(fit(0, 1), Err(MachineMismatch::Impossible(_))));
    }
}
