//! The identity that distinguishes two histories of one group id.

use raftyard_raft::{Configuration, LogPosition};
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use xxhash_rust::xxh3::xxh3_64;

/// Identifies one history of a group: its initial members and its initial state.
///
/// Raft assumes that two logs with the same term at an index are equal up to that index, and that they started from the
/// same state. This does not hold for a group that was created twice, or imported from different files. So replicas
/// compare their identities before they exchange votes, entries or snapshots.
///
/// Every member computes the identity for itself. Identities are stored and sent, so the computation must never change.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct GroupIdentity(u64);

impl GroupIdentity {
    /// The identity of a replica that has joined and has not been contacted by a leader yet, and of replicas that were
    /// created by a release without identities.
    pub const UNKNOWN: GroupIdentity = GroupIdentity(0);

    /// The lowest bit is not part of an identity. In the log it marks a replica that was created for an import.
    const IMPORTS: u64 = 1;

    /// The identity of a group that starts with these members and an empty state.
    #[must_use]
    pub fn created(members: &Configuration) -> GroupIdentity {
        GroupIdentity::imported(members, LogPosition::default(), 0)
    }

    /// The identity of a group that starts with these members and the state in an exported file, which is given by its
    /// position and its checksum.
    #[must_use]
    pub fn imported(members: &Configuration, position: LogPosition, checksum: u32) -> GroupIdentity {
        let state = [position.index.0, position.term.0, u64::from(checksum)];
        let learners = members.learners().map(|learner| learner.replica.0);
        let members = members.members().iter().flat_map(|member| [member.replica.0, member.node.0]);
        let bytes: Vec<u8> = state.into_iter().chain(members).chain(learners).flat_map(u64::to_le_bytes).collect();
        GroupIdentity::from_bits(xxh3_64(&bytes).max(2))
    }

    pub(crate) const fn is_known(self) -> bool {
        self.0 != 0
    }

    pub(crate) const fn from_bits(bits: u64) -> GroupIdentity {
        GroupIdentity(bits & !GroupIdentity::IMPORTS)
    }

    pub(crate) const fn to_bytes(self) -> [u8; 8] {
        self.0.to_le_bytes()
    }

    /// Reads the identity at the start of a frame's payload. A sender that does not know its identity sends none.
    pub(crate) fn read(payload: &[u8]) -> GroupIdentity {
        GroupIdentity::from_bits(payload.first_chunk().map_or(0, |bytes| u64::from_le_bytes(*bytes)))
    }

    /// The value to store in the log.
    pub(crate) const fn stored(self, imports: bool) -> u64 {
        if imports { self.0 | GroupIdentity::IMPORTS } else { self.0 }
    }

    /// Whether a stored value marks a replica that was created for an import.
    pub(crate) const fn marks_import(stored: u64) -> bool {
        stored & GroupIdentity::IMPORTS != 0
    }

    /// Whether both identities are known, and differ.
    pub(crate) const fn conflicts_with(self, other: GroupIdentity) -> bool {
        self.is_known() && other.is_known() && self.0 != other.0
    }
}

impl fmt::Display for GroupIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// Remembers the history in which a caller follows a group's log. Pass clones of one pin with all of the caller's
/// [`Request::Follow`](crate::request::Request::Follow) requests.
#[derive(Clone, Debug, Default)]
pub struct HistoryPin(Arc<AtomicU64>);

impl HistoryPin {
    /// The lowest bit is not part of an identity, so it can mark a pin that was used.
    const USED: u64 = 1;
    /// No used pin has this value.
    const REJECTED: u64 = 2;

    /// Whether the caller may read from a replica with this identity. If so, the pin remembers the identity. An unknown
    /// identity may become known later, but an imported replica has had its identity from the start.
    pub(crate) fn admits(&self, identity: GroupIdentity, imported: bool) -> bool {
        let stored = self.0.load(Ordering::Relaxed);
        let pinned = GroupIdentity::from_bits(stored);
        let differs = pinned.conflicts_with(identity) || (imported && stored == HistoryPin::USED);
        if stored == HistoryPin::REJECTED || differs {
            return false;
        }
        if !pinned.is_known() {
            self.0.store(identity.0 | HistoryPin::USED, Ordering::Relaxed);
        }
        true
    }

    /// Notes that the caller's position belongs to another history.
    pub(crate) fn reject_all(&self) {
        self.0.store(HistoryPin::REJECTED, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use raftyard_raft::{LogIndex, Member, NodeId, ReplicaId, Term};

    fn members(first_replica: u64) -> Configuration {
        let members = (0..3).map(|n| Member { replica: ReplicaId(first_replica + n), node: NodeId(1 + n) });
        Configuration::new(members.collect()).expect("distinct members")
    }

    #[test]
    fn identity_covers_members_and_state_but_not_the_preferred_leader() {
        let position = LogPosition { index: LogIndex(1), term: Term(1) };
        let all = [
            GroupIdentity::created(&members(1)),
            GroupIdentity::created(&members(11)),
            GroupIdentity::imported(&members(1), position, 7),
            GroupIdentity::imported(&members(1), position, 8),
        ];
        for (index, identity) in all.iter().enumerate() {
            assert!(all[..index].iter().all(|other| other.conflicts_with(*identity)));
        }
        assert_eq!(GroupIdentity::created(&members(1).preferring(NodeId(2))), all[0]);
    }

    #[test]
    fn the_computation_of_an_identity_does_not_change() {
        assert_eq!(GroupIdentity::created(&members(1)).to_string(), "530ccf6bcc9d658e");
    }
}
