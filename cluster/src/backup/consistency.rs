//! Whether a backup is from one moment, and otherwise why not.

use std::fmt;

/// Whether the partitions of a backup are from one moment. Every variant but the first is a reason why they may not be.
/// Each partition is then still consistent in itself, and has every write that was acknowledged before the backup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Consistency {
    /// The backup has the data that the whole cluster had at one moment. If it has a write, it therefore has every
    /// write that was acknowledged before that write started.
    OneMoment,
    /// The file has no reason that this release knows. Releases before 0.2.0 store none.
    #[default]
    Unrecorded,
    /// The store of a node does not have [cheap snapshots](crate::PartitionStore::has_cheap_snapshots).
    CostlySnapshots,
    /// The cluster may still have nodes of release 0.1.5.
    UpgradeIncomplete,
    /// A partition was unavailable.
    PartitionUnavailable,
    /// A log was full, or a store's disk was fuller than [`fill_percent_max`](crate::ClusterConfig::fill_percent_max).
    SpaceShort,
    /// The partitions were still changing, or had not replied, when the writers had to resume.
    PauseExpired,
    /// The snapshot of a partition was lost or rejected, and was taken again.
    CapturedAgain,
    /// The backup has continued the partial file of an earlier call.
    Resumed,
}

/// The index of a variant is its code in a file, so this list only grows.
const BY_CODE: [Consistency; 9] = [
    Consistency::Unrecorded,
    Consistency::OneMoment,
    Consistency::CostlySnapshots,
    Consistency::UpgradeIncomplete,
    Consistency::PartitionUnavailable,
    Consistency::SpaceShort,
    Consistency::PauseExpired,
    Consistency::CapturedAgain,
    Consistency::Resumed,
];

impl Consistency {
    pub(super) fn from_code(code: usize) -> Consistency {
        BY_CODE.get(code).copied().unwrap_or_default()
    }

    pub(super) fn code(self) -> usize {
        BY_CODE.iter().position(|known| *known == self).expect("every variant has a code")
    }
}

impl fmt::Display for Consistency {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let reason = match self {
            Consistency::OneMoment => return f.write_str("from one moment"),
            Consistency::Unrecorded => "another release has written or read the file",
            Consistency::CostlySnapshots => "the store does not declare that its snapshots are cheap",
            Consistency::UpgradeIncomplete => "the upgrade from release 0.1.5 was not complete",
            Consistency::PartitionUnavailable => "a partition was unavailable",
            Consistency::SpaceShort => "a node was short of disk space",
            Consistency::PauseExpired => "the partitions were not all captured before the writers had to resume",
            Consistency::CapturedAgain => "a partition had to be captured again",
            Consistency::Resumed => "the backup was resumed",
        };
        write!(f, "not from one moment, because {reason}")
    }
}
