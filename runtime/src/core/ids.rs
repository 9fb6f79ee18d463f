//! The ids of cores, connections and replica rows.

use std::fmt;

/// The core that multiplexes the heartbeats of its node.
pub(super) const MULTIPLEXER: CoreId = CoreId(0);

/// The number of a core within its node, starting at 0.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct CoreId(pub u16);

/// The id of one connection of this core. Ids are never reused. A connection carries frames in one direction, from the
/// dialling core to the accepting core. Only the reply to the handshake travels in the other direction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LinkId(u64);

impl LinkId {
    /// Returns the id of the `n`-th connection that this core dialled. The core assigns these numbers.
    #[must_use]
    pub const fn dialled(n: u64) -> LinkId {
        LinkId(n << 1)
    }

    /// Returns the id of the `n`-th connection that this core accepted. The driver assigns these numbers.
    #[must_use]
    pub const fn accepted(n: u64) -> LinkId {
        LinkId(n << 1 | 1)
    }

    /// Whether this core accepted the connection.
    #[must_use]
    pub const fn is_accepted(self) -> bool {
        self.0 & 1 == 1
    }
}

impl fmt::Display for LinkId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let side = if self.is_accepted() { "in" } else { "out" };
        write!(f, "{side}-{}", self.0 >> 1)
    }
}

/// The index of a replica in its core's table.
pub(super) type Row = u32;
