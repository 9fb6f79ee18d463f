//! Opens a replica's state machine, either from its own storage or from the snapshot in the log.

use super::saving::{is_empty_envelope, open_envelope, read_members};
use crate::core::context::Phase;
use crate::core::group::deadlines::Slot;
use crate::core::group::life::Life;
use crate::core::group::machine::{Machine, MachineFailed, OpenedMachine};
use crate::core::host::Host;
use crate::core::log::disk::{Loss, RETRY_INTERVAL};
use crate::core::snapshot::Snapshots;
use raftyard_raft::planted::{Bug, planted};
use raftyard_raft::{Base, ConfigurationEntry, DiskLoss, Instant, LogIndex, LogPosition, Term};
use raftyard_storage::wal::{FetchError, FetchId, FetchedData, RecoveredGroup};
use std::sync::Arc;

/// A replica whose snapshot is being read from the log.
#[derive(Debug)]
pub(super) struct Restoring {
    slot: Slot,
    recovered: RecoveredGroup,
    bytes: Vec<u8>,
    /// The number of failed reads so far.
    refusals: u32,
}

/// What to do after a chunk was read.
pub(in crate::core) enum ChunkOutcome {
    /// More chunks are being read, or the replica is gone.
    Taken,
    /// The last chunk was read. The caller opens the replica with the complete snapshot.
    Last(Slot, Box<RecoveredGroup>, Vec<u8>),
    /// The snapshot cannot be read from disk, so the replica stays stopped.
    Refused(Slot),
}

/// Maximum number of retries of a failed read, which take about five seconds. After that the group stays stopped.
const REFUSALS_MAX: u32 = 50;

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
        return Ok(OpenedMachine { machine, holds, preloaded: false, members_lost: false });
    }
    if let Some(mut holds) = machine.durable().map_err(failed)? {
        let mut members_lost = false;
        // A state machine that stores the position of its last command may have applied a configuration after that position.
        if holds.configuration.is_empty() || holds.configuration_index > holds.position.index {
            let saved = group.snapshot.zip(snapshot).and_then(|((position, _), bytes)| read_members(position, bytes));
            // If the node crashed during an installation, the state machine is ahead of its log, and only this snapshot has the
            // members at that position.
            let saved = saved.filter(|saved| saved.position == holds.position && !planted(Bug::MembersOfOldLog));
            (holds.configuration, holds.configuration_index) = match saved {
                Some(saved) => (saved.configuration, saved.configuration_index),
                None => {
                    let ahead = holds.position.index > group.last.index;
                    members_lost =
                        ahead && matches!(group.limit, DiskLoss::Bound(_)) && !planted(Bug::MembersForgotten);
                    members_at(group, holds.position.index)
                }
            };
        }
        return Ok(OpenedMachine { machine, holds: Some(holds), preloaded: false, members_lost });
    }
    // The log of a former witness contains the members of a snapshot, but no state.
    let (Some((position, _)), Some(bytes)) = (group.snapshot, snapshot.filter(|bytes| !is_empty_envelope(bytes)))
    else {
        return Ok(OpenedMachine { machine, holds: None, preloaded: false, members_lost: false });
    };
    let (base, bytes) = open_envelope(position, bytes).ok_or(MachineError::Unreadable)?;
    let machine = machine.restored(&base, bytes).map_err(failed)?.ok_or(MachineError::TakesNone)?;
    Ok(OpenedMachine { machine, holds: Some(base), preloaded: false, members_lost: false })
}

/// Why a replica cannot continue with the state machine that was opened. The state machine's storage was lost, is corrupt, or is
/// an older copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(in crate::core) enum Misfit {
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
}

/// Checks that a newly opened state machine is consistent with the log.
pub(in crate::core) fn check_fit(opened: &OpenedMachine, group: &RecoveredGroup) -> Result<(), Misfit> {
    let base = group.base.index;
    if opened.preloaded {
        return Err(Misfit::Preloaded);
    }
    let Some(holds) = &opened.holds else {
        // A compacted log without a snapshot belonged to a witness. So did a log whose snapshot contains only members. Compaction
        // and transfers would mistake such a snapshot for the state.
        let base = group.snapshot.map_or(base, |(position, _)| position.index.max(base));
        return if base > LogIndex(0) { Err(Misfit::Behind { applied: LogIndex(0), base }) } else { Ok(()) };
    };
    let LogPosition { index: applied, term } = holds.position;
    if (applied == LogIndex(0)) != (term == Term(0)) {
        Err(Misfit::Impossible(holds.position))
    } else if applied < base {
        // Checked before `is_valid`: the members at this position are unknown if only the log had them.
        Err(Misfit::Behind { applied, base })
    } else if holds.is_valid(Term::MAX) {
        Ok(())
    } else {
        Err(Misfit::Impossible(holds.position))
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

impl Snapshots {
    /// Starts reading a snapshot from the log, in order to reopen the replica with it.
    pub(in crate::core) fn begin_restoring(&mut self, host: &mut Host, slot: Slot, recovered: RecoveredGroup) {
        self.read_on(host, Restoring { slot, recovered, bytes: Vec::new(), refusals: 0 });
    }

    /// Reads the next chunk.
    fn read_on(&mut self, host: &mut Host, restoring: Restoring) {
        let id = host.log.wal.fetch_chunk(restoring.recovered.group, restoring.bytes.len() as u64);
        self.restoring.insert(id, restoring);
    }

    /// Takes the next chunk of a snapshot that is being read from the log.
    pub(in crate::core) fn take_chunk(
        &mut self,
        host: &mut Host,
        id: FetchId,
        result: Result<FetchedData, FetchError>,
    ) -> ChunkOutcome {
        let Some(mut restoring) = self.restoring.remove(&id) else { return ChunkOutcome::Taken };
        let slot = restoring.slot;
        let (group, replica) = (restoring.recovered.group, restoring.recovered.replica);
        let held = &host.groups[slot].raft;
        if host.groups.index.get(&group) != Some(&slot) || held.replica() != replica {
            return ChunkOutcome::Taken;
        }
        let total = restoring.recovered.snapshot.map_or(0, |(_, bytes)| bytes);
        match result {
            Ok(FetchedData::Chunk(chunk)) if !chunk.is_empty() => restoring.bytes.extend_from_slice(&chunk),
            Err(FetchError::Io(_)) if restoring.refusals < REFUSALS_MAX => {
                restoring.refusals += 1;
                self.refused.push(restoring);
                host.retry_later();
                return ChunkOutcome::Taken;
            }
            Err(FetchError::Io(error)) => {
                tracing::error!(%group, %error, "cannot read the group's snapshot from the log");
                host.groups[slot].life = Life::Failed(error.to_string());
                return ChunkOutcome::Refused(slot);
            }
            // The disk lost the snapshot, and with it the start of the log. The peers will re-replicate everything.
            _ => {
                host.log.losses.push((slot, group, replica, Loss::From(LogIndex(0))));
                return ChunkOutcome::Taken;
            }
        }
        let read = restoring.bytes.len() as u64;
        if read < total {
            self.read_on(host, restoring);
            return ChunkOutcome::Taken;
        }
        ChunkOutcome::Last(slot, Box::new(restoring.recovered), restoring.bytes)
    }

    pub(in crate::core) fn retry_disk(&mut self, host: &mut Host, now: Instant) {
        let full = host.log.wal.is_full();
        if host.log.retry_at > now || (!full && host.log.refused.is_empty() && self.refused.is_empty()) {
            return;
        }
        host.log.retry_at = now.after(RETRY_INTERVAL);
        if full {
            host.log.wal.retry();
        }
        host.fetch_again();
        std::mem::take(&mut self.refused).into_iter().for_each(|restoring| self.read_on(host, restoring));
    }

    /// When to retry after a full disk or a failed read.
    pub(super) fn next_retry(&self, host: &Host) -> Option<Instant> {
        let full = host.cx.phase == Phase::Running && host.log.wal.is_full();
        let refused = matches!(host.cx.phase, Phase::Running | Phase::Stopping)
            && !(host.log.refused.is_empty() && self.refused.is_empty());
        (full || refused).then_some(host.log.retry_at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::group::machine::Contained;
    use crate::core::snapshot::saving::{empty_envelope, envelope};
    use crate::core::testing::Memory;
    use crate::group::{Commands, Responses, StateMachine};
    use raftyard_raft::{Base, Configuration, GroupId, LogPosition, Member, NodeId, ReplicaId, Term};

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
            check_fit(&opened, &group)
        };
        assert_eq!([fit(40, 1), fit(45, 1), fit(60, 1)], [Ok(()); 3]);
        let behind = |applied| Err(Misfit::Behind { applied: LogIndex(applied), base: LogIndex(40) });
        assert_eq!([fit(0, 0), fit(39, 1)], [behind(0), behind(39)]);
        assert!([fit(45, 0), fit(20, 0)].iter().all(|fit| matches!(fit, Err(Misfit::Impossible(_)))));
    }
}
