//! The former names of public items, for programs that were written for an earlier release. Those of `Wal` are in
//! `wal/log/deprecated.rs`.

use crate::incarnations::{Incarnations, StartsError};
use crate::io::Disk;
use crate::sim::{FaultCounts, SimDisk};
use crate::wal::{RecoveredGroup, StateChange, Wal, WalError, move_groups};
use raftyard_raft::GroupId;
use std::collections::BTreeSet;
use std::path::Path;

/// The former name of [`incarnations`](crate::incarnations).
pub mod starts {
    pub use crate::incarnations::{Lineage, LogMark, StartsError};

    #[doc(hidden)]
    #[deprecated(note = "renamed to `incarnations::Incarnations`")]
    pub type Starts = crate::incarnations::Incarnations;

    #[doc(hidden)]
    #[deprecated(note = "renamed to `incarnations::BootIds`")]
    pub type Names = crate::incarnations::BootIds;

    #[doc(hidden)]
    #[deprecated(note = "renamed to `incarnations::Incarnation`")]
    pub type PeerStart = crate::incarnations::Incarnation;
}

#[doc(hidden)]
#[deprecated(note = "renamed to `FaultCounts`")]
pub type Struck = FaultCounts;

#[doc(hidden)]
#[deprecated(note = "renamed to `durability_warning`")]
pub fn doubt(directory: &Path) -> Option<&'static str> {
    crate::device::durability_warning(directory)
}

#[doc(hidden)]
#[deprecated(note = "renamed to `move_groups`")]
pub fn carry(disk: &mut dyn Disk, from: &mut Wal, to: &mut Wal, groups: &BTreeSet<GroupId>) -> Result<(), WalError> {
    move_groups(disk, from, to, groups)
}

impl Incarnations {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `add_startup`")]
    pub fn begin_next(self, disk: &mut dyn Disk, boot: u64) -> Result<Incarnations, StartsError> {
        self.add_startup(disk, boot)
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `mark_outdated`")]
    pub fn outdate(disk: &mut dyn Disk, met: u64) -> Result<(), StartsError> {
        Incarnations::mark_outdated(disk, met)
    }
}

impl SimDisk {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `fault_counts`")]
    pub fn struck(&self) -> FaultCounts {
        self.fault_counts()
    }
}

impl StateChange {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `full`")]
    pub fn whole(known: &RecoveredGroup) -> StateChange {
        StateChange::full(known)
    }
}
