//! The protocol's basic types: ids, positions and entries. The terms are used as ARCHITECTURE.md defines them.

use bytes::Bytes;
use core::fmt;
use core::time::Duration;

macro_rules! newtype {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
        pub struct $name(pub u64);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }
    };
}

newtype!(
    /// Identifies a Raft group. The id is the same on every node of the cluster.
    GroupId
);
newtype!(
    /// Identifies a node, which is one process of the cluster. Zero is not a valid node id.
    NodeId
);
newtype!(
    /// Identifies a member of a group. A group never reuses a replica id, even on the same node. Zero is not a valid
    /// replica id.
    ReplicaId
);
newtype!(
    /// A Raft term (Raft paper, section 5.1). The term is zero before the first election.
    Term
);
newtype!(
    /// An index in a group's log. The first entry has index 1, and zero means "before the first entry".
    LogIndex
);

impl Term {
    /// The maximum valid term. A higher term in a message or on disk indicates corruption. The limit leaves enough
    /// headroom that additions cannot overflow.
    pub const MAX: Term = Term(u64::MAX >> 1);

    /// Returns the next term.
    #[must_use]
    pub const fn next(self) -> Term {
        Term(self.0 + 1)
    }
}

impl LogIndex {
    /// The maximum valid index. As with [`Term::MAX`], a higher value indicates corruption, and the limit prevents
    /// overflow.
    pub const MAX: LogIndex = LogIndex(u64::MAX >> 1);

    /// Returns the next index.
    #[must_use]
    pub const fn next(self) -> LogIndex {
        LogIndex(self.0 + 1)
    }

    /// Returns the previous index, or zero if this index is zero.
    #[must_use]
    pub const fn previous(self) -> LogIndex {
        LogIndex(self.0.saturating_sub(1))
    }
}

/// The index and term of a log entry. If two logs contain the same position, they are identical up to that position
/// (the Log Matching property; Raft paper, section 5.3).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct LogPosition {
    /// Index of the entry.
    pub index: LogIndex,
    /// Term of the entry.
    pub term: Term,
}

impl LogPosition {
    /// Compares two logs by their last positions. Returns whether a log that ends at this position is at least as up to
    /// date as a log that ends at `other` (Raft paper, section 5.4.1).
    #[must_use]
    pub fn at_least_as_new_as(self, other: LogPosition) -> bool {
        (self.term, self.index) >= (other.term, other.index)
    }
}

/// A point in time, in nanoseconds since an origin that the caller chooses. The protocol only compares instants and adds
/// durations to them. It never reads a clock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Instant(pub u64);

impl Instant {
    /// An instant that is never reached.
    pub const NEVER: Instant = Instant(u64::MAX);

    /// Returns this instant plus `duration`. The result saturates at the maximum, which is 584 years after the origin.
    #[must_use]
    pub const fn after(self, duration: Duration) -> Instant {
        let nanos = duration.as_secs().saturating_mul(1_000_000_000).saturating_add(duration.subsec_nanos() as u64);
        Instant(self.0.saturating_add(nanos))
    }

    /// Returns the time from `earlier` to this instant, or zero if `earlier` is later.
    #[must_use]
    pub const fn since(self, earlier: Instant) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }
}

/// The kind of a log entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[repr(u8)]
pub enum EntryKind {
    /// A command for the state machine.
    Command = 0,
    /// The empty entry that a new leader appends in order to commit the entries of earlier terms (Raft paper, section 8).
    Empty = 1,
    /// A new membership, which takes effect with this entry ([`ConfigurationEntry`](crate::ConfigurationEntry)).
    Configuration = 2,
}

impl EntryKind {
    /// Returns the kind whose discriminant is `byte`, or `None` if there is no such kind.
    #[must_use]
    pub const fn from_byte(byte: u8) -> Option<EntryKind> {
        match byte {
            0 => Some(EntryKind::Command),
            1 => Some(EntryKind::Empty),
            2 => Some(EntryKind::Configuration),
            _ => None,
        }
    }
}

/// One entry of a group's log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The term in which a leader appended the entry.
    pub term: Term,
    /// The entry's index in the log.
    pub index: LogIndex,
    /// The kind of the entry.
    pub kind: EntryKind,
    /// The command or the encoded configuration. It is empty for [`EntryKind::Empty`]. Cloning shares the bytes.
    pub data: Bytes,
}

impl Entry {
    /// Returns the index and term of this entry.
    #[must_use]
    pub const fn position(&self) -> LogPosition {
        LogPosition { index: self.index, term: self.term }
    }

    /// Returns the size that this entry counts for in every byte limit. It includes the data and the `Entry` struct itself.
    #[must_use]
    pub const fn cost(&self) -> usize {
        self.data.len() + core::mem::size_of::<Entry>()
    }
}

/// The term and the vote, which a replica must make durable before it responds to a peer (Raft paper, figure 2).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct HardState {
    /// The highest term this replica has seen.
    pub term: Term,
    /// The candidate that got this replica's vote in `term`.
    pub vote: Option<ReplicaId>,
}

/// A member of a group: a replica and the node that hosts it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize))]
pub struct Member {
    /// The replica.
    pub replica: ReplicaId,
    /// The node that hosts the replica.
    pub node: NodeId,
}
