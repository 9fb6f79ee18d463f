//! The consistency check, which compares the state machines of a group's replicas at one log index.

use raftyard_raft::{LogIndex, NodeId, ReplicaId};
use std::{fmt, io};

/// The checksum of a state machine's state. The checksum can be computed at once or in steps.
///
/// Equal states must have equal checksums on all nodes and in all versions of the application. The checksum must not
/// depend on anything that may differ between replicas, such as the iteration order of a hash map or the layout of
/// files.
pub struct Checksum(Box<dyn FnMut() -> io::Result<Option<u64>> + Send>);

impl Checksum {
    /// Wraps a checksum that is already computed. Use this if the state is small, or if the state machine keeps a
    /// running checksum.
    #[must_use]
    pub fn ready(checksum: u64) -> Checksum {
        Checksum::in_steps(move || Ok(Some(checksum)))
    }

    /// A checksum that is computed while the state machine continues to apply commands.
    ///
    /// `step` must read from a point-in-time view of the state, so that later commands do not affect the checksum. Each
    /// call should do about a millisecond of work. The last call returns the checksum, and all earlier calls return
    /// `None`. If `step` returns an error or panics, the replica is reported as
    /// [unavailable](ChecksumOutcome::Unavailable) and keeps running.
    pub fn in_steps(step: impl FnMut() -> io::Result<Option<u64>> + Send + 'static) -> Checksum {
        Checksum(Box::new(step))
    }

    /// Runs the next step of the computation. The last step returns the checksum. Raftyard calls this method for you,
    /// but you can also call it in tests.
    ///
    /// # Errors
    /// The step failed.
    pub fn step(&mut self) -> io::Result<Option<u64>> {
        (self.0)()
    }
}

impl fmt::Debug for Checksum {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Checksum").finish_non_exhaustive()
    }
}

/// The result of a consistency check.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize))]
#[non_exhaustive]
pub struct ConsistencyReport {
    /// Each checksum covers exactly the entries up to this index.
    pub index: LogIndex,
    /// All members of the group. The leader is first.
    pub replicas: Vec<ReplicaChecksum>,
}

impl ConsistencyReport {
    /// Returns whether all replicas, except witnesses, have reported the same checksum.
    #[must_use]
    pub fn is_consistent(&self) -> bool {
        self.differing().chain(self.unverified()).next().is_none()
    }

    /// Returns the replicas whose checksum differs from the most common checksum. In a tie, the leader's checksum is
    /// used as the reference, although the leader is not necessarily correct.
    pub fn differing(&self) -> impl Iterator<Item = &ReplicaChecksum> {
        let checksums = || self.replicas.iter().filter_map(ReplicaChecksum::checksum);
        // `max_by_key` returns the last of several maxima.
        let common = checksums().rev().max_by_key(|checksum| checksums().filter(|other| other == checksum).count());
        self.replicas.iter().filter(move |replica| replica.checksum().is_some() && replica.checksum() != common)
    }

    /// Returns the replicas that reported no checksum. Witnesses are not included.
    pub fn unverified(&self) -> impl Iterator<Item = &ReplicaChecksum> {
        self.replicas
            .iter()
            .filter(|replica| replica.checksum().is_none() && replica.outcome != ChecksumOutcome::Witness)
    }
}

/// One replica's part of a [`ConsistencyReport`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize))]
#[non_exhaustive]
pub struct ReplicaChecksum {
    /// The replica.
    pub replica: ReplicaId,
    /// The replica's node.
    pub node: NodeId,
    /// The replica's checksum, or the reason why it reported no checksum.
    pub outcome: ChecksumOutcome,
}

impl ReplicaChecksum {
    /// The checksum, if the replica reported one.
    #[must_use]
    pub const fn checksum(&self) -> Option<u64> {
        if let ChecksumOutcome::Checksum(checksum) = self.outcome { Some(checksum) } else { None }
    }
}

/// What a replica reported in a consistency check.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[cfg_attr(feature = "serde", derive(serde::Serialize), serde(rename_all = "snake_case"))]
#[non_exhaustive]
pub enum ChecksumOutcome {
    /// The checksum of its state.
    #[error("checksum {0:016x}")]
    Checksum(u64),
    /// The replica is a witness and has no state.
    #[error("a witness has no state")]
    Witness,
    /// The state machine returned no checksum.
    #[error("its state machine does not provide a checksum")]
    NotOffered,
    /// The replica could not provide a checksum. The replica may be unreachable, may have failed or moved, or may
    /// already be past the checked index. It is also possible that the checksum computation failed.
    #[error("it is unreachable or could not compute the checksum; try again")]
    Unavailable,
    /// The timeout expired before the replica had applied the log up to the checked index and computed its checksum.
    #[error("it did not reply in time; the replica may be lagging, or its engine may be stalled")]
    TimedOut,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn differing(checksums: &[u64]) -> Vec<u64> {
        let replica = |(id, checksum): (u64, &u64)| ReplicaChecksum {
            replica: ReplicaId(id),
            node: NodeId(id),
            outcome: ChecksumOutcome::Checksum(*checksum),
        };
        let report = ConsistencyReport { index: LogIndex(1), replicas: (1..).zip(checksums).map(replica).collect() };
        report.differing().map(|replica| replica.node.0).collect()
    }

    #[test]
    fn the_minority_is_reported_as_differing_and_the_leader_breaks_ties() {
        assert!(differing(&[7, 7, 7]).is_empty());
        assert_eq!(differing(&[8, 7, 7]), [1]);
        assert_eq!(differing(&[8, 7]), [2]);
    }
}
