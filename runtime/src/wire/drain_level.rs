//! Whether a core is willing to lead. An unwilling core reports this with every heartbeat. The report is the payload of
//! a coalescing request that belongs to no session, which older versions ignore.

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
}
