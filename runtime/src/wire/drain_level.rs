//! Whether a core is willing to lead. An unwilling core reports this with every heartbeat. The report is the payload of
//! a coalescing request that belongs to no pairing.
//!
//! A core with free space sends the same report to each core whose disk is full, and appends the nodes that it knows to be able
//! to write.

use raftyard_raft::NodeId;

/// Maximum number of nodes that one report lists.
const WRITERS_MAX: usize = 1024;

/// The reason why a core prefers not to lead. The variants are in order of increasing reluctance. Leadership is transferred
/// only to a core that is less reluctant.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum DrainLevel {
    /// The core accepts leadership.
    #[default]
    Willing = 0,
    /// The core's node is about to stop or to be removed.
    Draining = 1,
    /// The core's disk is full, so it accepts no entries.
    DiskFull = 2,
}

impl DrainLevel {
    /// Decodes the payload of a coalescing request, or returns `None` if the payload is empty. An unknown reason from a
    /// later version counts as draining.
    #[must_use]
    pub fn read(payload: &[u8]) -> Option<DrainLevel> {
        Some(match payload.first()? {
            0 => DrainLevel::Willing,
            2 => DrainLevel::DiskFull,
            _ => DrainLevel::Draining,
        })
    }

    /// Encodes a report that lists the nodes that can write.
    pub(crate) fn encode_with_writers(self, writers: impl Iterator<Item = NodeId>) -> Vec<u8> {
        std::iter::once(self as u8).chain(writers.take(WRITERS_MAX).flat_map(|node| node.0.to_le_bytes())).collect()
    }

    /// Decodes the nodes that a report lists.
    pub(crate) fn read_writers(payload: &[u8]) -> impl Iterator<Item = NodeId> {
        let (ids, _) = payload.get(1..).unwrap_or_default().as_chunks();
        ids.iter().take(WRITERS_MAX).map(|id| NodeId(u64::from_le_bytes(*id)))
    }
}
