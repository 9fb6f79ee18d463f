//! The values that describe how far a replica's data can be trusted.

use raftyard_node::entries::LogIndex;
use raftyard_node::{Configuration, NodeId};
use serde::{Deserialize, Serialize};
use std::fmt;

/// A store's error is cut to this many characters, because it is stored and is sent with every report.
const ERROR_CHARS_MAX: usize = 200;

/// Why a replica is quarantined. A later variant is stronger evidence against the replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[non_exhaustive]
pub enum QuarantineReason {
    /// The checksums of the replicas disagree, and no checksum has a majority. This replica may be the correct one.
    Disputed,
    /// The replica's checksum differs from that of a majority, or the operator has trusted another replica.
    Differs,
    /// The store keeps failing on a call that succeeds on the other replicas.
    Unreadable,
    /// The store has reported [corruption](crate::StoreErrorKind::Corrupt).
    Corrupt,
}

/// A replica that serves no reads, responses, snapshots or backups. It still votes and replicates its log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct QuarantinedReplica {
    /// The replica's node.
    pub node: NodeId,
    /// The evidence against the replica.
    pub reason: QuarantineReason,
    /// The start of the store's error. It is empty if a comparison has caused the quarantine.
    pub error: String,
}

/// What a node knows about one of its replicas, apart from a quarantine. It is sent in tagged fields, so the names
/// of the variants and of their fields are part of the wire format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Observation {
    Stopped(Stop),
    /// See [`Mark::is_unchecked_copy`]. The replica may also be quarantined.
    UncheckedCopy,
    Diverged(Divergence),
}

/// The first entry that is known to have had another effect on a second replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Divergence {
    pub(crate) index: LogIndex,
    /// The node of the second replica.
    pub(crate) other: NodeId,
    /// Whether a comparison has lacked the checksum of one of the two replicas.
    pub(crate) is_unconfirmed: bool,
}

/// An entry that a replica has failed to apply, and has not applied since.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Stop {
    pub(crate) index: LogIndex,
    /// The start of the store's error.
    pub(crate) error: String,
}

/// A point in the history of a key. The order holds across splits and merges.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct DataVersion {
    pub(crate) generation: u64,
    pub(crate) index: LogIndex,
}

/// What a node knows against its own data in a range. The default value means that the data is trusted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Mark {
    pub(crate) reason: Option<QuarantineReason>,
    pub(crate) error: String,
    /// Whether the data has come from a snapshot, and has not passed a comparison since. Such a replica serves. It has
    /// no say in a comparison, because it would only repeat any error of its source.
    pub(crate) is_unchecked_copy: bool,
    /// Only a comparison of a later version can remove the mark.
    pub(crate) since: DataVersion,
}

/// A decision about one replica, which travels through the partition's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Ruling {
    Quarantine(QuarantineReason),
    /// The replica has agreed with the sound replicas at this version.
    Release(DataVersion),
    /// The operator has chosen this replica, whatever its mark is.
    Trust,
}

impl Observation {
    pub(crate) fn stop(self) -> Option<Stop> {
        if let Observation::Stopped(stop) = self { Some(stop) } else { None }
    }

    pub(crate) const fn divergence(&self) -> Option<Divergence> {
        if let Observation::Diverged(divergence) = self { Some(*divergence) } else { None }
    }
}

impl Stop {
    pub(crate) fn new(index: LogIndex, error: &str) -> Stop {
        Stop { index, error: error.chars().take(ERROR_CHARS_MAX).collect() }
    }
}

/// What a voter's data can prove in a comparison.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Origin {
    /// The data has come from a snapshot, and is unchecked. It may also be quarantined.
    Copy,
    /// The data is not such a copy, and may be sound.
    Independent,
    Faulty,
}

impl Origin {
    pub(crate) fn new(is_unchecked_copy: bool, reason: Option<QuarantineReason>) -> Origin {
        if is_unchecked_copy {
            Origin::Copy
        } else if reason > Some(QuarantineReason::Disputed) {
            Origin::Faulty
        } else {
            Origin::Independent
        }
    }
}

/// Whether snapshots have replaced the data of so many voters that no comparison can check their source.
pub(crate) fn is_beyond_checking(voters: &[Origin]) -> bool {
    let count = |origin| voters.iter().filter(|voter| **voter == origin).count();
    count(Origin::Copy) >= 2 && count(Origin::Independent) < 2
}

impl Ruling {
    /// The operator's decision that all other members differ from the member on `chosen`.
    pub(crate) fn in_favour_of(chosen: NodeId, members: &Configuration) -> Vec<(NodeId, Ruling)> {
        let rule = |node| if node == chosen { Ruling::Trust } else { Ruling::Quarantine(QuarantineReason::Differs) };
        members.members().iter().map(|member| (member.node, rule(member.node))).collect()
    }
}

impl Mark {
    pub(crate) fn quarantined(reason: QuarantineReason, error: &dyn fmt::Display) -> Mark {
        let error = error.to_string().chars().take(ERROR_CHARS_MAX).collect();
        Mark { reason: Some(reason), error, ..Mark::default() }
    }

    pub(crate) fn unchecked_copy(since: DataVersion) -> Mark {
        Mark { is_unchecked_copy: true, since, ..Mark::default() }
    }

    pub(crate) const fn is_trusted(&self) -> bool {
        !self.is_quarantined() && !self.is_unchecked_copy
    }

    pub(crate) const fn is_quarantined(&self) -> bool {
        self.reason.is_some()
    }

    /// Whether the data is known to be faulty. Disputed data is not.
    pub(crate) fn is_faulty(&self) -> bool {
        self.reason > Some(QuarantineReason::Disputed)
    }

    /// Whether the store has failed on the data. An equal checksum does not disprove that, because a store may keep a
    /// running checksum without reading the data.
    pub(crate) fn has_store_failed(&self) -> bool {
        self.reason > Some(QuarantineReason::Differs)
    }

    /// Returns the mark of data to which both marks apply.
    pub(crate) fn combine(mut self, other: &Mark) -> Mark {
        if other.reason > self.reason {
            self.reason = other.reason;
            self.error.clone_from(&other.error);
        }

        self.is_unchecked_copy |= other.is_unchecked_copy;
        self.since = self.since.max(other.since);
        self
    }

    /// Returns the mark after a ruling that is applied at the version `now`.
    pub(crate) fn after(self, ruling: Ruling, now: DataVersion) -> Mark {
        match ruling {
            Ruling::Quarantine(reason) => self.combine(&Mark { reason: Some(reason), since: now, ..Mark::default() }),
            Ruling::Release(compared) if compared <= self.since || self.has_store_failed() => self,
            Ruling::Release(_) | Ruling::Trust => Mark::default(),
        }
    }

    /// Returns the entry for the status, if the data is quarantined.
    pub(crate) fn describe(&self, node: NodeId) -> Option<QuarantinedReplica> {
        Some(QuarantinedReplica { node, reason: self.reason?, error: self.error.clone() })
    }
}

impl fmt::Display for QuarantineReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Disputed => "disputed",
            Self::Differs => "differs",
            Self::Unreadable => "unreadable",
            Self::Corrupt => "corrupt",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn version(index: u64) -> DataVersion {
        DataVersion { generation: 1, index: LogIndex(index) }
    }

    #[test]
    fn a_comparison_does_not_release_a_newer_mark() {
        let differing = Mark::default().after(Ruling::Quarantine(QuarantineReason::Differs), version(5));

        for mark in [differing, Mark::unchecked_copy(version(5))] {
            assert_eq!(mark.clone().after(Ruling::Release(version(5)), version(9)), mark);
            assert!(mark.after(Ruling::Release(version(6)), version(9)).is_trusted());
        }
    }

    #[test]
    fn only_the_operator_releases_data_on_which_the_store_has_failed() {
        let corrupt = Mark::quarantined(QuarantineReason::Corrupt, &"bad block");
        let disputed = corrupt.after(Ruling::Quarantine(QuarantineReason::Disputed), version(1));
        let compared = disputed.after(Ruling::Release(version(2)), version(3));

        assert_eq!(compared.reason, Some(QuarantineReason::Corrupt));
        assert!(compared.after(Ruling::Trust, version(4)).is_trusted());
    }
}
