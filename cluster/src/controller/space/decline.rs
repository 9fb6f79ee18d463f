//! Decides when a node closes its open snapshots to get space back. This module performs no I/O.
//!
//! An open snapshot can keep every file that a compaction replaces, and so can double the size of a store. The node
//! cannot measure that cost, and only sees its free space decline.

use crate::vitals::Space;

#[derive(Debug, Default)]
pub(super) struct Decline {
    /// The highest free space since the snapshots were last closed.
    free_max: u64,
}

impl Decline {
    /// Returns whether the snapshots must be closed. A disk that is full but stable keeps them, because its data can
    /// only leave in snapshots.
    pub(super) fn handle_measurement(&mut self, space: Space) -> bool {
        self.free_max = self.free_max.max(space.free);

        let reserve = space.reserve();
        let is_due = space.free < reserve / 2 && self.free_max - space.free >= reserve / 4;
        if is_due {
            self.free_max = space.free;
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn snapshots_are_closed_for_each_lost_quarter_in_the_lower_half_of_the_reserve() {
        let mut decline = Decline::default();
        let mut is_due = |mib: &u64| decline.handle_measurement(Space::new(1000 << 20, mib << 20));

        let measurements = [40, 40, 500, 50, 49, 49, 25, 24, 0, 0, 30, 5];
        assert_eq!(measurements.into_iter().filter(&mut is_due).collect::<Vec<_>>(), [49, 24, 5]);
    }
}
