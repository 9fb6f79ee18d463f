//! Whether a core wants to lead. One that doesn't says so with every heartbeat, in the payload of a coalescing request of no
//! session, which older versions ignore.

/// Why a core would rather not lead. A leadership is handed only to a core that is less reluctant.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum Reluctance {
    /// It takes leaderships.
    #[default]
    Willing = 0,
    /// Its node is about to stop or to be removed.
    Draining = 1,
    /// Its disk is full, so it takes no entries.
    DiskFull = 2,
}

impl Reluctance {
    /// Reads the payload of a coalescing request; `None` if that is empty. A reason of a later version counts as draining.
    #[must_use]
    pub fn read(payload: &[u8]) -> Option<Reluctance> {
        Some(match payload.first()? {
            0 => Reluctance::Willing,
            2 => Reluctance::DiskFull,
            _ => Reluctance::Draining,
        })
    }
}
