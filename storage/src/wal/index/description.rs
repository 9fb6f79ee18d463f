//! The description of one replica that the log hands to its caller.

use super::Tracked;
use bytes::Bytes;
use raftyard_raft::{Configuration, DiskLoss, GroupId, HardState, LogIndex, LogPosition, ReplicaId};
use std::sync::Arc;

/// The recovered state of one replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecoveredGroup {
    /// The group.
    pub group: GroupId,
    /// The replica.
    pub replica: ReplicaId,
    /// The replica's last hard state.
    pub hard_state: HardState,
    /// The restriction that applies to the replica because it lost data on disk.
    pub limit: DiskLoss,
    /// The position immediately before the first entry.
    pub base: LogPosition,
    /// The members as of the base. Empty if they are unknown.
    pub configuration: Arc<Configuration>,
    /// The index of the entry that established `configuration`.
    pub configuration_index: LogIndex,
    /// The position of the last entry, or the base if there are no entries.
    pub last: LogPosition,
    /// The first position of each term in the group's log.
    pub terms: Vec<LogPosition>,
    /// The index and data of each configuration entry.
    pub configurations: Vec<(LogIndex, Bytes)>,
    /// The position and size in bytes of the state machine snapshot that is stored in the log.
    pub snapshot: Option<(LogPosition, u64)>,
    /// The group's identity, which distinguishes unrelated groups that have the same id. It is zero if it is unknown.
    pub identity: u64,
    /// The last entry of the log that was [recorded as committed](crate::wal::Wal::record_commit).
    pub commit: Option<LogPosition>,
}

impl RecoveredGroup {
    /// Returns the state of a newly created replica.
    #[must_use]
    pub fn created(group: GroupId, replica: ReplicaId, configuration: Arc<Configuration>) -> RecoveredGroup {
        RecoveredGroup::of(&Tracked::new(group, replica, configuration))
    }

    pub(crate) fn of(tracked: &Tracked) -> RecoveredGroup {
        RecoveredGroup {
            group: tracked.group,
            replica: tracked.replica,
            hard_state: tracked.hard_state,
            limit: tracked.limit(),
            base: tracked.base,
            configuration: Arc::clone(&tracked.configuration),
            configuration_index: tracked.configuration_index,
            last: tracked.last,
            terms: tracked.terms.clone(),
            configurations: tracked.configurations().to_vec(),
            snapshot: tracked.snapshot().map(|snapshot| (snapshot.position, snapshot.bytes)),
            identity: tracked.identity,
            commit: tracked.commit(),
        }
    }
}
